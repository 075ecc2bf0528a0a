// A gRPC client that sends pre-encoded requests and only counts response bytes, so that the time to
// decode a million keys is not attributed to the server.

import {
  type ClientHttp2Session,
  type ClientHttp2Stream,
  connect,
  type OutgoingHttpHeaders,
} from "node:http2";
import { Paths } from "../../src/wire/generated/services.ts";

const WINDOW_BYTES = 64 << 20;
const PREFIX_BYTES = 5;
const WATCHERS_PER_STREAM = 100;

export class RawClient {
  readonly #endpoint: string;
  readonly #session: ClientHttp2Session;

  constructor(endpoint: string) {
    this.#endpoint = endpoint;
    this.#session = connect(`http://${endpoint}`, {
      settings: { initialWindowSize: WINDOW_BYTES },
    });
    this.#session.on("connect", () => this.#session.setLocalWindowSize(WINDOW_BYTES));
  }

  /** Calls a method, waits for the call to complete, and returns the response size in bytes. */
  call(path: string, request: Uint8Array): Promise<number> {
    return this.#send(path, request, Number.POSITIVE_INFINITY);
  }

  /** Calls a method that may block indefinitely, and cancels the call after `timeoutMs`. */
  async callWithTimeout(path: string, request: Uint8Array, timeoutMs: number): Promise<void> {
    const signal = AbortSignal.timeout(timeoutMs);
    await this.#send(path, request, Number.POSITIVE_INFINITY, signal).catch((error: unknown) => {
      if (!signal.aborted) throw error;
    });
  }

  /** Opens a stream and closes it after receiving `maxBytes` bytes. */
  listen(path: string, request: Uint8Array, maxBytes: number): Promise<number> {
    return this.#send(path, request, maxBytes);
  }

  /**
   * Creates `count` watchers, calls `change` to trigger one event for each, and waits until all
   * events have arrived.
   */
  async watchers(
    request: Uint8Array,
    count: number,
    change: () => Promise<unknown>,
  ): Promise<void> {
    const frames = Buffer.concat(Array<Buffer>(WATCHERS_PER_STREAM).fill(frameOf(request)));
    const streams = Array.from({ length: count / WATCHERS_PER_STREAM }, () => {
      const stream = this.#session.request(headersOf(Paths.Watch.Watch));
      stream.write(frames);
      return { stream, messages: new MessageCounter(stream) };
    });
    const untilEachHas = (each: number): Promise<unknown> => {
      return Promise.all(
        streams.map(({ messages }) => messages.untilCount(each * WATCHERS_PER_STREAM)),
      );
    };
    // Each watcher receives two messages: the creation response, and then its event.
    await untilEachHas(1);
    await change();
    await untilEachHas(2);
    for (const { stream } of streams) stream.close();
  }

  async get(path: string): Promise<void> {
    await (await fetch(`http://${this.#endpoint}${path}`)).arrayBuffer();
  }

  async post(path: string, body: object): Promise<void> {
    const request = { method: "POST", body: JSON.stringify(body) };
    const response = await fetch(`http://${this.#endpoint}${path}`, request);
    for await (const chunk of response.body!) void chunk;
  }

  close(): void {
    this.#session.destroy();
  }

  #send(
    path: string,
    request: Uint8Array,
    maxBytes: number,
    signal?: AbortSignal,
  ): Promise<number> {
    const frame = frameOf(request);
    return new Promise((resolve, reject) => {
      const options = signal === undefined ? {} : { signal };
      const stream = this.#session.request(headersOf(path), options);
      let bytes = 0;
      let status = "";
      const recordStatus = (fields: Record<string, unknown>): void => {
        if (fields["grpc-status"] === undefined) return;
        status = `${String(fields["grpc-status"])} ${String(fields["grpc-message"] ?? "")}`;
      };
      stream.on("response", recordStatus);
      stream.on("trailers", recordStatus);
      stream.on("data", (chunk: Buffer) => {
        bytes += chunk.length;
        if (bytes < maxBytes) return;
        stream.close();
        resolve(bytes);
      });
      stream.on("end", () => {
        if (status.startsWith("0 ") || bytes >= maxBytes) resolve(bytes);
        else reject(new Error(`${path} failed: ${status}`));
      });
      stream.on("error", reject);
      if (maxBytes === Number.POSITIVE_INFINITY) stream.end(frame);
      else stream.write(frame);
    });
  }
}

function headersOf(path: string): OutgoingHttpHeaders {
  return {
    ":method": "POST",
    ":path": path,
    "content-type": "application/grpc",
    te: "trailers",
  };
}

function frameOf(request: Uint8Array): Buffer {
  const frame = Buffer.alloc(PREFIX_BYTES + request.length);
  frame.writeUInt32BE(request.length, 1);
  frame.set(request, PREFIX_BYTES);
  return frame;
}

/** Counts the messages that a stream receives. */
class MessageCounter {
  #count = 0;
  #rest: Buffer = Buffer.alloc(0);
  #wanted = Number.POSITIVE_INFINITY;
  #reached = (): void => {};

  constructor(stream: ClientHttp2Stream) {
    stream.on("data", (chunk: Buffer) => this.#consume(Buffer.concat([this.#rest, chunk])));
  }

  untilCount(count: number): Promise<void> {
    return new Promise((resolve) => {
      this.#wanted = count;
      this.#reached = resolve;
      this.#consume(this.#rest);
    });
  }

  #consume(bytes: Buffer): void {
    let at = 0;
    while (at + PREFIX_BYTES <= bytes.length) {
      const end = at + PREFIX_BYTES + bytes.readUInt32BE(at + 1);
      if (end > bytes.length) break;
      at = end;
      this.#count++;
    }
    this.#rest = bytes.subarray(at);
    if (this.#count >= this.#wanted) this.#reached();
  }
}
