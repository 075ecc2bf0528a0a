// SIGINT and SIGTERM handling for etcdctl and etcdutl.
//
// Commands such as `lock` must clean up before they exit, but we do not know which command will run
// until it is loaded. The handlers are therefore installed first, replacing the handlers of
// bin/load.cjs, and an early signal is deferred until the command has started. If the command has
// called `wait` by then, the promise from `wait` resolves. Otherwise the signal kills the process.

const SIGNALS = ["SIGINT", "SIGTERM"] as const;

/** The exit code if we are PID 1, which cannot kill itself with a signal. Matches Go's runtime. */
const PID_1_EXIT_CODE = 2;

export class Interrupts {
  readonly #firstSignal: Promise<void>;
  #receivedSignal: NodeJS.Signals | undefined;
  #wasWaitCalled = false;
  #hasStarted = false;

  constructor() {
    this.#firstSignal = new Promise((resolve) => {
      for (const signal of SIGNALS) {
        // Add our handler before removing the old ones. Without any handler, a signal would kill
        // the process.
        const previousListeners = process.listeners(signal);
        process.on(signal, () => {
          const isSecond = this.#receivedSignal !== undefined;
          this.#receivedSignal = signal;
          // A second signal skips the cleanup.
          if (isSecond || (this.#hasStarted && !this.#wasWaitCalled)) exitWithSignal(signal);
          else resolve();
        });
        for (const listener of previousListeners) process.removeListener(signal, listener);
      }
    });
  }

  /** Resolves at the first signal, even if it arrived before this call. */
  readonly wait = (): Promise<void> => {
    this.#wasWaitCalled = true;
    return this.#firstSignal;
  };

  /** Marks the command as started. Unless it has called `wait`, signals now kill the process. */
  readonly markStarted = (): void => {
    this.#hasStarted = true;
    if (this.#receivedSignal !== undefined && !this.#wasWaitCalled)
      exitWithSignal(this.#receivedSignal);
  };
}

/** Re-raises the signal with its default action, so that the parent sees the real cause. */
function exitWithSignal(signal: NodeJS.Signals): void {
  process.removeAllListeners(signal);
  if (process.pid === 1) process.exit(PID_1_EXIT_CODE);
  process.kill(process.pid, signal);
}
