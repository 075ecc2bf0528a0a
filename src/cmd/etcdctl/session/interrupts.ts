// Handles SIGINT and SIGTERM for the command line programs. The handlers are installed before
// anything else (first those of bin/load.cjs, then these), so that an early signal does not
// kill a command that needs to clean up, such as `lock`.
//
//   start ── a signal is held ──► the command begins ──► it called `wait`: `wait` resolves
//                                                        it did not: the signal ends the program

const SIGNALS = ["SIGINT", "SIGTERM"] as const;

/**
 * Exit code when the signal cannot kill us because we are process 1 of a container. Same as Go
 * programs.
 */
const UNKILLABLE_EXIT = 2;

export class Interrupts {
  readonly #first: Promise<void>;
  #received: NodeJS.Signals | undefined;
  #isAwaited = false;
  #hasBegun = false;

  constructor() {
    this.#first = new Promise((resolve) => {
      for (const signal of SIGNALS) {
        // Add before removing: without a handler for a moment, the signal would end the process.
        const early = process.listeners(signal);
        process.on(signal, () => {
          const isSecond = this.#received !== undefined;
          this.#received = signal;
          // A user who repeats the signal does not want to wait for the cleanup.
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

  /**
   * Called when the command has begun. If it has not called `wait` by now, signals end the program.
   */
  readonly begin = (): void => {
    this.#hasBegun = true;
    if (this.#received !== undefined && !this.#isAwaited) endBy(this.#received);
  };
}

/** Ends this process with the signal itself, so that the parent process sees why it ended. */
function endBy(signal: NodeJS.Signals): void {
  process.removeAllListeners(signal);
  if (process.pid === 1) process.exit(UNKILLABLE_EXIT);
  process.kill(process.pid, signal);
}
