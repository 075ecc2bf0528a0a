// One HTTP request and its response, over HTTP/1.1 (connection.ts) or HTTP/2 (stream-exchange.ts).
// The health and metrics endpoints, the JSON gateway and the peer server all use this abstraction.

import type { ClientInfo } from "../../wire/rpc.ts";
import type { HttpHeaders } from "./http-reader.ts";

export type HeaderList = readonly (readonly [string, string])[];

/**
 * Receives the request body. The bytes remain valid, but a reference to them keeps the whole buffer
 * of that socket read in memory.
 */
export interface BodySink {
  onData(bytes: Uint8Array): void;
  /** The whole request has arrived. */
  onEnd(): void;
  /** The client disconnected or the exchange is complete. Called exactly once, last. */
  onClosed(): void;
}

export const ignoreBody: BodySink = { onData() {}, onEnd() {}, onClosed() {} };

export interface HttpExchange {
  readonly method: string;
  /** The path with its query. */
  readonly url: string;
  readonly headers: HttpHeaders;
  readonly isSecure: boolean;
  /** The client's address and, with TLS, the name in its certificate. */
  readonly clientInfo: ClientInfo;
  /**
   * The client's IPv4 address or IPv6 /64 prefix. Clients with the same value count as one when
   * server resources are shared fairly.
   */
  readonly network: string;

  body: BodySink;
  /** True once the response's status and headers have been sent. */
  readonly hasResponseBegun: boolean;
  /** Response bytes that are still buffered. */
  readonly queuedBytes: number;
  /** Runs `task` asynchronously once at most `lowWaterBytes` are queued. */
  whenDrained(lowWaterBytes: number, task: () => void): void;

  /** Sets a header on the eventual response. */
  setHeader(name: string, value: string): void;
  /** Sends the whole response. */
  respond(status: number, headers: HeaderList, body: string | Uint8Array): void;
  /** Begins a response of unknown length: `write` its parts, and then `end` it. */
  begin(status: number, headers: HeaderList): void;
  /**
   * Sends the buffers as a single HTTP/1.1 chunk, because some clients expect each chunk to be one
   * complete message.
   */
  write(chunks: readonly Uint8Array[]): void;
  /**
   * Makes the next `sizeBytes` a single chunk, however many calls of `write` they take. Absent if
   * the protocol has no chunks.
   */
  beginChunk?(sizeBytes: number): void;
  end(): void;
  /** Aborts a partially sent response that cannot be completed. */
  abort(): void;
}

/** Writes plain text with a line break, like Go's http.Error. */
export function sendPlainError(exchange: HttpExchange, status: number, text: string): void {
  const headers: HeaderList = [
    ["Content-Type", "text/plain; charset=utf-8"],
    ["X-Content-Type-Options", "nosniff"],
  ];
  exchange.respond(status, headers, `${text}\n`);
}

/**
 * Merges the headers in the order that Go's server uses: sorted by name, then Date. If a name
 * occurs more than once, its last value is used.
 */
export function mergeHeadersAndAddDate(
  baseHeaders: HeaderList,
  extraHeaders: HeaderList,
): HeaderList {
  const headers = Object.fromEntries([...baseHeaders, ...extraHeaders]);
  const sorted = Object.entries(headers).sort(([a], [b]) => (a < b ? -1 : 1));
  return [...sorted, ["Date", new Date().toUTCString()]];
}

/** Returns the headers that follow the Date header in a response of known length. */
export function lengthAndTypeHeaders(
  status: number,
  headers: HeaderList,
  sizeBytes: number,
): HeaderList {
  if (status === 204 || status === 304) return [];
  const length: HeaderList = [["Content-Length", String(sizeBytes)]];
  // If no Content-Type is set, Go's server infers one from the body and writes it after
  // Content-Length.
  const skipContentType = sizeBytes === 0 || headers.some(([name]) => name === "Content-Type");
  return skipContentType ? length : [...length, ["Content-Type", "text/plain; charset=utf-8"]];
}

/** Runs callbacks when the number of bytes queued in a writable stream falls to a threshold. */
export class DrainWatcher {
  readonly #sink: { readonly writableLength: number };
  #waiting: { lowWaterBytes: number; task: () => void }[] = [];

  constructor(sink: { readonly writableLength: number }) {
    this.#sink = sink;
  }

  get queuedBytes(): number {
    return this.#sink.writableLength;
  }

  /** The highest threshold that any task is waiting for, or -1. */
  get maxThresholdBytes(): number {
    return this.#waiting.reduce((max, { lowWaterBytes }) => Math.max(max, lowWaterBytes), -1);
  }

  whenDrained(lowWaterBytes: number, task: () => void): void {
    if (this.queuedBytes <= lowWaterBytes) {
      // Defer the task, because a task that calls `whenDrained` again would otherwise recurse.
      process.nextTick(task);
    } else {
      this.#waiting.push({ lowWaterBytes, task });
    }
  }

  /** Must be called after each completed write. */
  readonly check = (): void => {
    if (this.#waiting.length === 0) return;
    const queued = this.queuedBytes;
    const ready = this.#waiting.filter(({ lowWaterBytes }) => queued <= lowWaterBytes);
    this.#waiting = this.#waiting.filter(({ lowWaterBytes }) => queued > lowWaterBytes);
    for (const { task } of ready) task();
  };
}
