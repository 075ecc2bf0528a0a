// Commands that keep running during other steps. The output of a step with `background: NAME` is
// available after `do: interrupt NAME` has stopped it, or `do: await NAME` has waited for its exit.

/**
 * Runs the command and calls `untilSignal` once it has started. That call resolves with the signal
 * to send to the command, or with undefined to let the command exit by itself.
 */
type Run = (untilSignal: () => Promise<string | undefined>) => Promise<string[]>;

interface Command {
  readonly end: (signal: string | undefined) => void;
  readonly output: Promise<string[]>;
}

export class Background {
  readonly #commands = new Map<string, Command>();

  /** Resolves when the command is running, or has already exited. */
  async begin(name: string, run: Run): Promise<{ readonly output: Promise<string[]> }> {
    let end: (signal: string | undefined) => void = () => {};
    const signaled = new Promise<string | undefined>((resolve) => {
      end = resolve;
    });
    let output: Promise<string[]> = Promise.resolve([]);
    await new Promise<void>((resolve) => {
      output = run(() => {
        resolve();
        return signaled;
      });
      output.then(() => resolve(), resolve);
    });
    this.#commands.set(name, { end, output });
    return { output };
  }

  /**
   * Sends `signal`, if given, to the named command, and waits for the command to exit.
   * @throws Error if there is no such command
   */
  async end(name: string, signal?: string): Promise<void> {
    const command = this.#commands.get(name);
    if (command === undefined) throw new Error(`nothing named ${name} is in the background`);
    command.end(signal);
    await command.output;
    this.#commands.delete(name);
  }

  /** Kills the commands that are still running at the end of a transcript. */
  async close(): Promise<void> {
    for (const name of [...this.#commands.keys()]) await this.end(name, "SIGKILL").catch(() => {});
  }
}
