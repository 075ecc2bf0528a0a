// Writes the responses of a JSON gateway call over HTTP. websocket.ts implements the same interface
// for WebSockets. A unary call has one response. A stream has one JSON object per message, and an
// error is sent as its last object. Headers are deferred until the first response, so that an early
// error still gets its own HTTP status.

import { type JsonStyle, quoteJson } from "../../wire/json/to-json.ts";
import { Code, RpcError } from "../../wire/status.ts";
import { TIMEOUT_UNIT_MS } from "../grpc/text.ts";
import type { HeaderList, HttpExchange } from "../http1/exchange.ts";
import type { HttpHeaders } from "../http1/http-reader.ts";

export interface GatewayOutput {
  /** Bytes that were written but not yet accepted by the kernel. */
  readonly queuedBytes: number;
  whenDrained(lowWaterBytes: number, task: () => void): void;
  /** Sends the response of a unary call. */
  respond(json: string): void;
  /** Sends a part of a large response. */
  sendResponseChunk(text: string, isLast: boolean): void;
  /** Sends an error instead of the response. */
  fail(error: RpcError): void;
  /** Sends one message of a stream, whose JSON may be split into chunks. */
  sendMessage(json: readonly Uint8Array[]): void;
  /** Ends the stream with an error. */
  failStream(error: RpcError): void;
  end(): void;
  /** Aborts a partially sent response that cannot be completed. */
  abort(): void;
}

/** The envelope around each message of a stream. */
export const MESSAGE_BEGIN: Uint8Array = Buffer.from('{"result":');
export const MESSAGE_END: Uint8Array = Buffer.from("}\n");

const JSON_TYPE: HeaderList = [["Content-Type", "application/json"]];
const JSON_HEADERS: HeaderList = [...JSON_TYPE, ["Grpc-Metadata-Content-Type", "application/grpc"]];

export class HttpOutput implements GatewayOutput {
  readonly #exchange: HttpExchange;

  constructor(exchange: HttpExchange) {
    this.#exchange = exchange;
  }

  get queuedBytes(): number {
    return this.#exchange.queuedBytes;
  }

  whenDrained(lowWaterBytes: number, task: () => void): void {
    this.#exchange.whenDrained(lowWaterBytes, task);
  }

  respond(json: string): void {
    this.#exchange.respond(200, JSON_HEADERS, json);
  }

  sendResponseChunk(text: string, isLast: boolean): void {
    this.#begin();
    this.#exchange.write([Buffer.from(text)]);
    if (isLast) this.#exchange.end();
  }

  fail(error: RpcError): void {
    const isUnauthenticated = error.code === Code.Unauthenticated;
    const authHeaders: HeaderList = isUnauthenticated ? [["Www-Authenticate", error.message]] : [];
    const body = errorJson(error, "spaced");
    this.#exchange.respond(httpStatusOf(error.code), [...JSON_TYPE, ...authHeaders], body);
  }

  /**
   * Sends each message as exactly one HTTP/1.1 chunk, because clients expect each chunk to be one
   * complete message.
   */
  sendMessage(json: readonly Uint8Array[]): void {
    this.#begin();
    this.#exchange.write([MESSAGE_BEGIN, ...json, MESSAGE_END]);
  }

  failStream(error: RpcError): void {
    const exchange = this.#exchange;
    if (!exchange.hasResponseBegun) exchange.begin(httpStatusOf(error.code), JSON_TYPE);
    exchange.write([Buffer.from(`{"error":${errorJson(error, "compact")}}\n`)]);
    exchange.end();
  }

  end(): void {
    this.#exchange.end();
  }

  abort(): void {
    this.#exchange.abort();
  }

  #begin(): void {
    if (!this.#exchange.hasResponseBegun) this.#exchange.begin(200, JSON_HEADERS);
  }
}

// Gateway formats: JSON errors, their HTTP status codes, and metadata in request headers.

const STATUS_OF_CODE: Readonly<Record<Code, number>> = {
  [Code.OK]: 200,
  [Code.Canceled]: 499,
  [Code.Unknown]: 500,
  [Code.InvalidArgument]: 400,
  [Code.DeadlineExceeded]: 504,
  [Code.NotFound]: 404,
  [Code.AlreadyExists]: 409,
  [Code.PermissionDenied]: 403,
  [Code.ResourceExhausted]: 429,
  [Code.FailedPrecondition]: 400,
  [Code.Aborted]: 409,
  [Code.OutOfRange]: 400,
  [Code.Unimplemented]: 501,
  [Code.Internal]: 500,
  [Code.Unavailable]: 503,
  [Code.DataLoss]: 500,
  [Code.Unauthenticated]: 401,
};

function httpStatusOf(code: Code): number {
  return STATUS_OF_CODE[code];
}

/** google.rpc.Status as JSON. */
export function errorJson(error: RpcError, style: JsonStyle): string {
  const parts: string[] = [];
  if (error.code !== Code.OK) parts.push(`"code":${error.code}`);
  if (error.message !== "") parts.push(`"message":${quoteJson(error.message, style)}`);
  return `{${parts.join(style === "spaced" ? ", " : ",")}}`;
}

export const notFound: RpcError = new RpcError(Code.NotFound, "Not Found");
export const methodNotAllowed: RpcError = new RpcError(Code.Unimplemented, "Method Not Allowed");

/**
 * Parses a Grpc-Timeout header into milliseconds; 0 means no timeout. The gateway's syntax and
 * error message differ from the ones for native gRPC calls.
 */
export function parseGatewayTimeout(text: string): number | RpcError {
  const match = /^([+-]?[0-9]+)([HMSmun])$/.exec(text);
  if (match === null) return new RpcError(Code.InvalidArgument, `invalid grpc-timeout: ${text}`);
  return Number(match[1]) * TIMEOUT_UNIT_MS[match[2]!]!;
}

/**
 * Looks up gRPC metadata by its lowercase name in the HTTP headers. The header `Authorization`
 * provides the metadata "authorization", `Grpc-Metadata-Foo` provides "foo", and any other header
 * `Foo` provides "grpcgateway-foo".
 */
export function gatewayMetadata(headers: HttpHeaders, name: string): string | undefined {
  if (name === "authorization" && headers[name] !== undefined) return headers[name];
  if (name.startsWith("grpcgateway-")) {
    return headers[name.slice("grpcgateway-".length)];
  }
  return headers[`grpc-metadata-${name}`];
}
