// SIGINT and SIGTERM handling for etcdctl and etcdutl.
//
// Commands such as `lock` must clean up before they exit, but we do not know which command will run
// until it is loaded. The handlers are therefore installed first, replacing those from
// bin/load.cjs, and an early signal is deferred until the command has started. If the command has
// called `wait` by then, the promise resolves. Otherwise the signal kills the process.

const SIGNALS = ["SIGINT", "SIGTERM"] as const;

/** The exit code if we are PID 1, which cannot kill itself with a signal. Matches Go's runtime. */
const UNKILLABLE_EXIT = 2;

export class Interrupts {
  readonly #first: Promise<void>;
  #received: NodeJS.Signals | undefined;
  #isAwaited = false;
  #hasBegun = false;

  constructor() {
    this.#first = new Promise((resolve) => {
      for (const signal of SIGNALS) {
        // Add ours before removing the old handlers, so that the default action never applies.
        const early = process.listeners(signal);
        process.on(signal, () => {
          const isSecond = this.#received !== undefined;
          this.#received = signal;
          // A second signal skips the cleanup.
          if (isSecond || (this.#hasBegun && !this.#isAwaited)) endBy(signal);
          else resolve();
        });
        for (const listener of early) process.removeListener(signal, listener);
      }
    });
  }

  /** Resolves at the first signal, even if it arrived before this call. */
  readonly wait = (): Promise<void> => {
    this.#isAwaited = true;
    return this.#first;
  };

  /** Marks the command as started. Unless it has called `wait`, signals now kill the process. */
  readonly begin = (): void => {
    this.#hasBegun = true;
    if (this.#received !== undefined && !this.#isAwaited) endBy(this.#received);
  };
}

/** Re-raises the signal with its default action, so that the parent sees the real cause. */
function endBy(signal: NodeJS.Signals): void {
  process.removeAllListeners(signal);
  if (process.pid === 1) process.exit(UNKILLABLE_EXIT);
  process.kill(process.pid, signal);
}
