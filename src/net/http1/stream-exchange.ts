// An `HttpExchange` (one plain HTTP request and its response) over an HTTP/2 stream, as used by
// browsers and by curl on a TLS port.

import type { ClientInfo } from "../../wire/rpc.ts";
import { ErrorCode } from "../http2/frames.ts";
import type { RequestHead } from "../http2/request-head.ts";
import { discardSink, emptyData, type Http2Stream, type StreamSink } from "../http2/stream.ts";
import { MAX_HEADER_NAME_LENGTH } from "../limits.ts";
import {
  type BodySink,
  DrainWatcher,
  type HeaderList,
  type HttpExchange,
  ignoreBody,
  lengthAndTypeHeaders,
  mergeHeadersAndAddDate,
} from "./exchange.ts";
import type { HttpHeaders } from "./http-reader.ts";

/** The characters that HTTP/1.1 allows in a method, a path and a header value. */
const METHOD = /^[!#$%&'*+\-.^_`|~0-9A-Za-z]+$/;
const PATH = /^[!-~\x80-\xff]+$/;
const VALUE = /^[\t\x20-\x7e\x80-\xff]*$/;

/**
 * Passes the request of `stream` to `serve`, or resets the stream if the request's method, path or
 * header values are not valid in HTTP/1.1.
 */
export function openExchange(
  stream: Http2Stream,
  head: RequestHead,
  serve: (exchange: HttpExchange) => void,
): StreamSink {
  const { method, path } = head;
  const fields = head.fields.slice(0, head.fieldCount);
  const isLegal =
    METHOD.test(method?.value ?? "") &&
    PATH.test(path?.value ?? "") &&
    fields.every(({ value }) => VALUE.test(value));
  if (!isLegal) {
    stream.reset(ErrorCode.ProtocolError);
    return discardSink;
  }
  const exchange = new StreamExchange(stream, head);
  serve(exchange);
  return exchange;
}

class StreamExchange implements HttpExchange, StreamSink {
  readonly method: string;
  readonly url: string;
  readonly headers: HttpHeaders;
  body: BodySink = ignoreBody;
  hasResponseBegun = false;
  readonly #stream: Http2Stream;
  readonly #drain: DrainWatcher;
  readonly #extraHeaders: [string, string][] = [];
  #isClosed = false;

  constructor(stream: Http2Stream, head: RequestHead) {
    this.#stream = stream;
    this.#drain = new DrainWatcher({
      get writableLength() {
        return stream.queuedBytes;
      },
    });
    this.method = head.method!.value;
    this.url = head.path!.value;
    const headers: Record<string, string | undefined> = Object.create(null);
    for (let at = 0; at < head.fieldCount; at++) {
      const { name, value } = head.fields[at]!;
      if (name.length > MAX_HEADER_NAME_LENGTH) continue;
      const previous = headers[name];
      headers[name] = previous === undefined ? value : `${previous}, ${value}`;
    }
    if (head.authority !== null) headers["host"] = head.authority.value;
    this.headers = headers;
  }

  get isSecure(): boolean {
    return this.#stream.connection.isSecure;
  }

  get clientInfo(): ClientInfo {
    return this.#stream.connection.clientInfo;
  }

  /** The client's IPv4 address or IPv6 /64 prefix. */
  get network(): string {
    return this.#stream.connection.account.network;
  }

  get queuedBytes(): number {
    return this.#stream.queuedBytes;
  }

  whenDrained(lowWaterBytes: number, task: () => void): void {
    this.#drain.whenDrained(lowWaterBytes, task);
    this.#watchStream();
  }

  setHeader(name: string, value: string): void {
    this.#extraHeaders.push([name, value]);
  }

  respond(status: number, headers: HeaderList, body: string | Uint8Array): void {
    const bytes = typeof body === "string" ? Buffer.from(body) : body;
    this.#begin(status, headers, lengthAndTypeHeaders(status, headers, bytes.length));
    this.write([bytes]);
    this.end();
  }

  begin(status: number, headers: HeaderList): void {
    this.#begin(status, headers, []);
  }

  write(chunks: readonly Uint8Array[]): void {
    const stream = this.#stream;
    for (const chunk of chunks) {
      if (this.#isClosed || this.method === "HEAD" || chunk.length === 0) continue;
      stream.sender.sendData(stream, chunk);
    }
  }

  end(): void {
    if (!this.hasResponseBegun) this.#begin(200, [], lengthAndTypeHeaders(200, [], 0));
    if (!this.#isClosed) this.#stream.sender.end(this.#stream, emptyData);
  }

  abort(): void {
    this.#stream.reset(ErrorCode.InternalError);
  }

  // ── Called by the stream ──

  onData(bytes: Uint8Array, start: number, end: number): void {
    this.body.onData(bytes.subarray(start, end));
    this.#stream.topUpWindow();
  }

  onEnd(): void {
    this.body.onEnd();
  }

  onDeadline(): void {
    this.abort();
  }

  onClosed(): void {
    this.#isClosed = true;
    this.body.onClosed();
  }

  /**
   * The exchange can have several `whenDrained` callbacks waiting, but the stream supports only
   * one. This registers a single callback that runs the ones that are due and then registers itself
   * again.
   */
  #watchStream(): void {
    const { maxThresholdBytes } = this.#drain;
    // `maxThresholdBytes` is -1 if no callback is waiting.
    if (this.#isClosed || maxThresholdBytes < 0) return;
    this.#stream.whenDrained(maxThresholdBytes, () => {
      this.#drain.check();
      this.#watchStream();
    });
  }

  #begin(status: number, headers: HeaderList, bodyHeaders: HeaderList): void {
    if (this.#isClosed || this.hasResponseBegun) return;
    this.hasResponseBegun = true;
    const fields: [string, string][] = [[":status", String(status)]];
    for (const [name, value] of [
      ...mergeHeadersAndAddDate(this.#extraHeaders, headers),
      ...bodyHeaders,
    ]) {
      fields.push([name.toLowerCase(), value]);
    }
    this.#stream.sender.sendHead(this.#stream, fields);
  }
}
