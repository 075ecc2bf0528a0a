// Runs go/main.go as a child process and exchanges lines with it.

import { type ChildProcessWithoutNullStreams, spawn } from "node:child_process";
import { createInterface } from "node:readline";
import { stockBinaries } from "../../tools/stock.ts";
import { within } from "../support/until.ts";

/** Returns the path of the program. @throws Error without a Go toolchain */
export function goProgram(): string {
  return stockBinaries("clients")["go"]!;
}

export class GoProgram {
  readonly #child: ChildProcessWithoutNullStreams;
  readonly #lines: AsyncIterator<string>;
  #errors = "";
  /** The lease of its session, in hex as it appears in keys. */
  lease = "";

  private constructor(child: ChildProcessWithoutNullStreams) {
    this.#child = child;
    child.stderr.on("data", (data: Buffer) => {
      this.#errors += data;
    });
    this.#lines = createInterface({ input: child.stdout })[Symbol.asyncIterator]();
  }

  /** Starts the program, which opens its own session. `user` is "NAME:PASSWORD". */
  static async start(
    program: string,
    endpoint: string,
    ttlSeconds: number,
    user = "",
  ): Promise<GoProgram> {
    const flags = [`-endpoint=${endpoint}`, `-ttl=${ttlSeconds}`, `-user=${user}`];
    const started = new GoProgram(spawn(program, flags));
    started.lease = (await started.next()).replace("session ", "");
    return started;
  }

  send(command: string): void {
    this.#child.stdin.write(`${command}\n`);
  }

  /** Returns the next line. @throws Error when there is none */
  async next(): Promise<string> {
    const { value, done } = await within(this.#lines.next(), "a line from the Go program");
    if (done === true) throw new Error(`the Go program has exited: ${this.#errors}`);
    return value;
  }

  async request(command: string): Promise<string> {
    this.send(command);
    return this.next();
  }

  /** Stops the process, so that it reads nothing from its connection. */
  freeze(): void {
    this.#child.kill("SIGSTOP");
  }

  /** Kills the program, as in a crash. Its session remains until the lease expires. */
  async kill(): Promise<void> {
    if (this.#child.exitCode !== null || this.#child.signalCode !== null) return;
    const exited = new Promise((resolve) => this.#child.once("exit", resolve));
    this.#child.kill("SIGKILL");
    await exited;
  }
}
