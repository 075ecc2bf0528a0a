// Writes the responses of a JSON gateway call over HTTP. websocket.ts implements the same interface
// for WebSockets. A unary call has one response. A stream has one JSON object per message, and an
// error is sent as its last object. Headers are deferred until the first response, so that an early
// error still gets its own HTTP status.

import type { JsonDialect } from "../../wire/json/message-reader.ts";
import { type JsonStyle, quoteJson } from "../../wire/json/to-json.ts";
import { Code, RpcError } from "../../wire/status.ts";
import { TIMEOUT_UNIT_MS } from "../grpc/text.ts";
import { httpStatusText } from "../http1/connection.ts";
import { type HeaderList, type HttpExchange, sendPlainError } from "../http1/exchange.ts";
import type { HttpHeaders } from "../http1/http-reader.ts";

export interface GatewayOutput {
  /** Bytes that were written but not yet accepted by the kernel. */
  readonly queuedBytes: number;
  whenDrained(lowWaterBytes: number, task: () => void): void;
  /** Sends the response of a unary call. */
  respond(json: string): void;
  /** If it is present, it must be told the size of a large response before the first part. */
  readonly announceSize?: ((sizeBytes: number) => void) | undefined;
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
  /** As in etcd, a response is one HTTP/1.1 chunk, because some clients read only the first. */
  readonly announceSize: ((sizeBytes: number) => void) | undefined;
  readonly #exchange: HttpExchange;
  readonly #dialect: JsonDialect;

  constructor(exchange: HttpExchange, dialect: JsonDialect) {
    this.#exchange = exchange;
    this.#dialect = dialect;
    this.announceSize = exchange.beginChunk?.bind(exchange);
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
    const status = httpStatusOf(error.code, this.#dialect);
    this.#exchange.respond(status, [...JSON_TYPE, ...authHeaders], errorJson(error, this.#dialect));
  }

  /** Rejects a request whose path or HTTP method matches no route. */
  failRouting(error: RoutingError): void {
    if (this.#dialect === "3.7") this.fail(error.rpcError);
    else sendPlainError(this.#exchange, error.oldStatus, error.rpcError.message);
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
    const dialect = this.#dialect;
    if (!exchange.hasResponseBegun) exchange.begin(httpStatusOf(error.code, dialect), JSON_TYPE);
    exchange.write([Buffer.from(`${streamErrorJson(error, dialect)}\n`)]);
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

function httpStatusOf(code: Code, dialect: JsonDialect): number {
  return code === Code.Canceled && dialect === "3.5" ? 408 : STATUS_OF_CODE[code];
}

/**
 * The response to a failed unary call. etcd 3.5 repeats the message as "error", which is the only
 * field by which Patroni 3.0 recognizes it.
 */
export function errorJson(error: RpcError, dialect: JsonDialect): string {
  if (dialect === "3.7") return `{${statusFields(error, "spaced").join(", ")}}`;
  return `{"error":${quoteJson(error.message, "compact")},${statusFields(error, "compact").join()}}`;
}

/**
 * The last message of a failed stream. etcd 3.5 has "grpc_code" instead of "code". Its dialect gets
 * both, because newer clients may use the same cluster.
 */
export function streamErrorJson(error: RpcError, dialect: JsonDialect): string {
  const fields = statusFields(error, "compact");
  if (dialect === "3.5") {
    const status = httpStatusOf(error.code, dialect);
    fields.unshift(`"grpc_code":${error.code}`, `"http_code":${status}`);
    fields.push(`"http_status":"${httpStatusText(status)}"`);
  }
  return `{"error":{${fields.join()}}}`;
}

/** The fields of google.rpc.Status as JSON. */
function statusFields({ code, message }: RpcError, style: JsonStyle): string[] {
  const fields: string[] = [];
  if (code !== Code.OK) fields.push(`"code":${code}`);
  if (message !== "") fields.push(`"message":${quoteJson(message, style)}`);
  return fields;
}

interface RoutingError {
  readonly rpcError: RpcError;
  /** etcd 3.5 responds with this HTTP status, and with the message as plain text. */
  readonly oldStatus: number;
}

export const notFound: RoutingError = {
  rpcError: new RpcError(Code.NotFound, "Not Found"),
  oldStatus: 404,
};
export const methodNotAllowed: RoutingError = {
  rpcError: new RpcError(Code.Unimplemented, "Method Not Allowed"),
  oldStatus: 405,
};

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
