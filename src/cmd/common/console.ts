// Standard input, output and error for commands. Most output is synchronous. We use file
// descriptors directly because loading Node's stream classes would slow down startup.

import { write, writeSync } from "node:fs";
import { bytesOf, byteText } from "../../base/byte-text.ts";
import { OutputWriter, WRITE_BYTES } from "./output-writer.ts";

/**
 * A chunk of command output. Control characters in strings are escaped, because strings may include
 * user agents, certificate names or key prefixes chosen by another client. Bytes are written as is.
 *
 * Output that grows with the data must be a `Formatter`, because V8 limits a string to 512 MiB.
 */
export type OutputChunk = string | Uint8Array | Formatter | readonly OutputChunk[];

/** Appends output to `out`, and yields whenever `out` is full, so that it can be written. */
export type Formatter = (out: OutputWriter) => Iterable<void>;

/** Marks a control sequence as our own. It is written as bytes, which are not escaped. */
export function terminalControl(sequence: string): OutputChunk {
  return bytesOf(sequence);
}

export interface Console {
  out(output: OutputChunk): void;
  /** Like `out`, but a full pipe does not block the event loop. Calls are written in order. */
  outAsync(output: readonly OutputChunk[]): Promise<void>;
  err(output: OutputChunk): void;
  /** Returns the next line, including its newline. At EOF, returns any remaining text, then "". */
  readLine(): Promise<string>;
  /** Returns the rest of standard input. */
  readAll(): Promise<Uint8Array>;
  /** Yields the rest of standard input as it arrives. */
  readChunks(): AsyncIterable<Uint8Array>;
  readonly isInputTerminal: boolean;
  readonly isOutputTerminal: boolean;
  readonly isStderrTerminal: boolean;
}

/** How long to sleep before retrying a pipe that is full or empty. */
const RETRY_MS = 2;

/** How many bytes to read from standard input at a time. */
const READ_BYTES = 64 << 10;

/** The exit code for a broken pipe: 128 + SIGPIPE. */
const BROKEN_PIPE_EXIT_CODE = 141;

function sleepBeforeRetry(): void {
  Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, RETRY_MS);
}

function writeAll(descriptor: number, bytes: Uint8Array): void {
  for (let at = 0; at < bytes.length; ) {
    try {
      at += writeSync(descriptor, bytes, at);
    } catch (error) {
      const { code } = error as NodeJS.ErrnoException;
      if (code === "EPIPE") process.exit(BROKEN_PIPE_EXIT_CODE);
      if (code !== "EAGAIN") throw error;
      sleepBeforeRetry();
    }
  }
}

async function writeAllAsync(descriptor: number, bytes: Uint8Array): Promise<void> {
  for (let at = 0; at < bytes.length; ) {
    at += await new Promise<number>((resolve, reject) => {
      write(descriptor, bytes, at, (error, count) => {
        if (error === null) resolve(count);
        else if (error.code === "EPIPE") process.exit(BROKEN_PIPE_EXIT_CODE);
        else if (error.code === "EAGAIN") setTimeout(resolve, RETRY_MS, 0);
        else reject(error);
      });
    });
  }
}

export function toBytes(output: OutputChunk): Uint8Array {
  const all = new OutputWriter();
  for (const bytes of toWrites(output)) all.raw(bytes);
  return all.take();
}

/**
 * Encodes the output incrementally, as buffers that are each worth a system call. A buffer is valid
 * until the next one is requested.
 */
export function* toWrites(output: OutputChunk): Generator<Uint8Array> {
  const out = new OutputWriter();
  // One long string is much faster to encode than many short ones.
  let text = "";
  for (const chunk of flatten([output], [])) {
    if (typeof chunk === "string") {
      text += chunk;
      if (text.length < WRITE_BYTES) continue;
    }
    if (text !== "") out.text(text);
    text = "";
    if (typeof chunk === "function") for (const _ of chunk(out)) yield out.take();
    else if (chunk instanceof Uint8Array) {
      if (chunk.length < WRITE_BYTES) out.raw(chunk);
      else yield* [out.take(), chunk];
    }
    if (out.isFull) yield out.take();
  }
  out.text(text);
  yield out.take();
}

type Leaf = string | Uint8Array | Formatter;

function flatten(chunks: readonly OutputChunk[], leaves: Leaf[]): Leaf[] {
  for (const chunk of chunks) {
    if (typeof chunk === "object" && !(chunk instanceof Uint8Array)) flatten(chunk, leaves);
    else leaves.push(chunk);
  }
  return leaves;
}

/** Buffered, asynchronous access to standard input. */
class Input {
  #buffer: Uint8Array = new Uint8Array(0);
  #hasEnded = false;

  async #fill(): Promise<boolean> {
    if (this.#hasEnded) return false;
    const chunk = await readChunk();
    if (chunk.length === 0) {
      this.#hasEnded = true;
      return false;
    }
    this.#buffer = this.#buffer.length === 0 ? chunk : Buffer.concat([this.#buffer, chunk]);
    return true;
  }

  async line(): Promise<string> {
    for (;;) {
      const end = this.#buffer.indexOf(/* newline */ 10);
      if (end >= 0 || !(await this.#fill())) {
        const line = end < 0 ? this.#buffer : this.#buffer.subarray(0, end + 1);
        this.#buffer = this.#buffer.subarray(line.length);
        return byteText(line);
      }
    }
  }

  async rest(): Promise<Uint8Array> {
    while (await this.#fill());
    const all = this.#buffer;
    this.#buffer = new Uint8Array(0);
    return all;
  }

  async *chunks(): AsyncGenerator<Uint8Array> {
    while (this.#buffer.length > 0 || (await this.#fill())) {
      const chunk = this.#buffer;
      this.#buffer = new Uint8Array(0);
      yield chunk;
    }
  }
}

/** Reads on the thread pool, so that signals and RPCs are handled while input is pending. */
async function readChunk(): Promise<Uint8Array> {
  const { read } = await import("node:fs");
  const target = new Uint8Array(READ_BYTES);
  for (;;) {
    // -1 means that no input is available yet, and 0 means EOF.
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

/** Loads node:tty lazily, because it pulls in Node's stream and socket modules. */
function isTerminal(descriptor: number): boolean {
  return process.getBuiltinModule("node:tty").isatty(descriptor);
}

export function processConsole(): Console {
  const input = new Input();
  let written = Promise.resolve();
  return {
    out(output) {
      for (const bytes of toWrites(output)) writeAll(1, bytes);
    },
    outAsync(output) {
      written = written.then(async () => {
        for (const bytes of toWrites(output)) await writeAllAsync(1, bytes);
      });
      return written;
    },
    err: (output) => writeAll(2, toBytes(output)),
    readLine: () => input.line(),
    readAll: () => input.rest(),
    readChunks: () => input.chunks(),
    get isInputTerminal() {
      return isTerminal(0);
    },
    get isOutputTerminal() {
      return isTerminal(1);
    },
    get isStderrTerminal() {
      return isTerminal(2);
    },
  };
}
