// Abort callbacks for signals that are shared by many calls. Node warns of a leak when a signal has
// more than ten listeners, so we register one listener per signal and fan out from there.

const tasksBySignal = new WeakMap<AbortSignal, Set<() => void>>();

function runAll(this: AbortSignal): void {
  const tasks = tasksBySignal.get(this) ?? [];
  tasksBySignal.delete(this);
  for (const task of tasks) task();
}

/** Runs `task` when the signal aborts. Does nothing if it has aborted already. */
export function onAbort(signal: AbortSignal, task: () => void): void {
  const tasks = tasksBySignal.get(signal);
  if (tasks !== undefined) tasks.add(task);
  else if (!signal.aborted) {
    tasksBySignal.set(signal, new Set([task]));
    signal.addEventListener("abort", runAll, { once: true });
  }
}

/** Unregisters a task that was passed to `onAbort`. */
export function offAbort(signal: AbortSignal, task: () => void): void {
  const tasks = tasksBySignal.get(signal);
  if (tasks?.delete(task) !== true || tasks.size > 0) return;
  tasksBySignal.delete(signal);
  signal.removeEventListener("abort", runAll);
}

/**
 * A signal that aborts when any of its source signals does. Call `release` when done.
 *
 * We avoid `AbortSignal.any` because on Node 20 it leaks 90 bytes per call in each source signal,
 * and an application may pass the same signal to all of its calls.
 */
export class CombinedAbort {
  readonly #controller = new AbortController();
  readonly #signals: readonly AbortSignal[];
  readonly #task = (): void => {
    this.#controller.abort(this.#signals.find(({ aborted }) => aborted)?.reason);
  };

  constructor(signals: readonly AbortSignal[]) {
    this.#signals = signals;
    if (signals.some(({ aborted }) => aborted)) this.#task();
    else for (const signal of signals) onAbort(signal, this.#task);
  }

  get signal(): AbortSignal {
    return this.#controller.signal;
  }

  release(): void {
    for (const signal of this.#signals) offAbort(signal, this.#task);
  }
}
