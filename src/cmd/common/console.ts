// The three standard streams of a command. They are synchronous and avoid loading Node's stream
// classes.

import { writeSync } from "node:fs";
import { bytesOf, byteText } from "../../cli/byte-text.ts";

/**
 * Output of a command. Text has its control characters escaped, because it may quote user agents,
 * certificate names or key prefixes that another client chose. Bytes are written unchanged.
 */
export type Piece = string | Uint8Array;

// Our own terminal controls. They are lone surrogates, which decoding UTF-8 never yields, so no
// text from a server can contain them.
export const ESCAPE = "\udc1b";
export const CARRIAGE_RETURN = "\udc0d";

/** C0 and C1 controls except for tab and newline, and the two placeholders above. */
const CONTROLS = /[^\P{Cc}\t\n]|[\udc0d\udc1b]/gu;

/** Escapes controls in JSON's notation, so that JSON output keeps its meaning. */
function escapeControls(text: string): string {
  return text.replace(CONTROLS, (control) => {
    if (control === ESCAPE) return "\x1b";
    if (control === CARRIAGE_RETURN) return "\r";
    return `\\u${control.charCodeAt(0).toString(16).padStart(4, "0")}`;
  });
}

export interface Console {
  out(output: Piece | readonly Piece[]): void;
  err(text: string): void;
  /**
   * Returns the next line with its newline. At the end of the input it returns the rest, then "".
   */
  readLine(): Promise<string>;
  /** Returns the rest of standard input. */
  readAll(): Promise<Uint8Array>;
  readonly isInputTerminal: boolean;
  readonly isOutputTerminal: boolean;
  readonly isErrorTerminal: boolean;
}

/** How long to sleep before retrying a pipe that is full or empty. */
const RETRY_MS = 2;

/** How many bytes to read from standard input at a time. */
const READ_BYTES = 64 << 10;

/** Exit code if the reader of our output has exited: the same as after SIGPIPE. */
const BROKEN_PIPE_EXIT = 141;

function pause(): void {
  Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, RETRY_MS);
}

function writeAll(descriptor: number, bytes: Uint8Array): void {
  for (let at = 0; at < bytes.length; ) {
    try {
      at += writeSync(descriptor, bytes, at);
    } catch (error) {
      const { code } = error as NodeJS.ErrnoException;
      if (code === "EPIPE") process.exit(BROKEN_PIPE_EXIT);
      if (code !== "EAGAIN") throw error;
      pause();
    }
  }
}

export function toBytes(output: Piece | readonly Piece[]): Uint8Array {
  if (typeof output === "string") return bytesOf(escapeControls(output));
  if (output instanceof Uint8Array) return output;
  return Buffer.concat(output.map(toBytes));
}

/** Standard input as a stream of chunks. Reading does not block the event loop. */
class Input {
  #left: Uint8Array = new Uint8Array(0);
  #ended = false;

  async #more(): Promise<boolean> {
    if (this.#ended) return false;
    const chunk = await readChunk();
    if (chunk.length === 0) {
      this.#ended = true;
      return false;
    }
    this.#left = this.#left.length === 0 ? chunk : Buffer.concat([this.#left, chunk]);
    return true;
  }

  async line(): Promise<string> {
    for (;;) {
      const end = this.#left.indexOf(10);
      if (end >= 0 || !(await this.#more())) {
        const line = end < 0 ? this.#left : this.#left.subarray(0, end + 1);
        this.#left = this.#left.subarray(line.length);
        return byteText(line);
      }
    }
  }

  async rest(): Promise<Uint8Array> {
    while (await this.#more());
    const all = this.#left;
    this.#left = new Uint8Array(0);
    return all;
  }
}

/** Reads on the thread pool, so that signals and calls are handled meanwhile. */
async function readChunk(): Promise<Uint8Array> {
  const { read } = await import("node:fs");
  const target = new Uint8Array(READ_BYTES);
  for (;;) {
    const count = await new Promise<number>((resolve, reject) => {
      read(0, target, 0, READ_BYTES, null, (error, bytesRead) => {
        if (error === null) resolve(bytesRead);
        else if (error.code === "EAGAIN") resolve(-1);
        else if (error.code === "EOF") resolve(0);
        else reject(error);
      });
    });
    if (count >= 0) return target.subarray(0, count);
    await new Promise((resolve) => setTimeout(resolve, RETRY_MS));
  }
}

/**
 * Reports whether a descriptor is a terminal. Loads node:tty, with its streams and sockets, only
 * when a command needs it.
 */
function isTerminal(descriptor: number): boolean {
  return process.getBuiltinModule("node:tty").isatty(descriptor);
}

export function processConsole(): Console {
  const input = new Input();
  return {
    out: (output) => writeAll(1, toBytes(output)),
    err: (text) => writeAll(2, toBytes(text)),
    readLine: () => input.line(),
    readAll: () => input.rest(),
    get isInputTerminal() {
      return isTerminal(0);
    },
    get isOutputTerminal() {
      return isTerminal(1);
    },
    get isErrorTerminal() {
      return isTerminal(2);
    },
  };
}
