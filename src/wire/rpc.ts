// The interface between `net/`, which does not know the methods, and `api/`, which does not know
// sockets. A request is a view into the read buffer and valid only until its handler returns.
// Responses are written in place into the connection's output buffer.
//
//   const at = call.reserve(sizePutResponse(m));
//   writePutResponse(m, call.buffer, at);
//   call.send();

import type { RpcError } from "./status.ts";

/** etcd's limit of a message: many clients store its length in a signed 32-bit integer. */
export const MESSAGE_BYTES_MAX: number = 2 ** 31 - 1;

/** The client of a connection; all calls of the connection share this object. */
export class Origin {
  /** "ip:port" of the client. */
  readonly remoteAddress: string;
  /**
   * Common name of the client's verified certificate; "" without one. It does not identify the user
   * of a JSON gateway request, as in etcd.
   */
  readonly commonName: string;
  /** The `user-agent` of the first request. */
  agent: string;
  /** What the accounting of writers keeps for this client. */
  memo: object | null = null;

  constructor(remoteAddress: string, commonName = "", agent = "") {
    this.remoteAddress = remoteAddress;
    this.commonName = commonName;
    this.agent = agent;
  }
}

/** A connection that was closed during the TLS handshake. */
export interface RefusedConnection {
  readonly remoteAddress: string;
  /** The common name of the client's certificate; "" if the handshake failed before it was read. */
  readonly commonName: string;
  readonly reason: string;
}

export interface Caller {
  /** Returns a metadata value by its lower-case name ("token", "hasleader", …), or undefined. */
  metadata(name: string): string | undefined;
  /** "ip:port" of the client. */
  readonly remoteAddress: string;
  readonly origin: Origin;
  /** "grpc" or "gateway" (JSON over HTTP/1.1). */
  readonly transport: "grpc" | "gateway";
  /**
   * True once the client has disconnected or cancelled, or the deadline has passed: a response
   * would be dropped.
   */
  readonly isCancelled: boolean;
}

export interface ResponseBuffer {
  /** Contains the reserved bytes; read this property again after each `reserve`. */
  readonly buffer: Uint8Array;
  /**
   * Reserves space for one message of exactly `sizeBytes`; returns its offset in `buffer`. Write
   * the message at once.
   */
  reserve(sizeBytes: number): number;
}

/** A call with one response. End it with exactly one `send` or `fail`, now or in a later turn. */
export interface UnaryCall extends Caller, ResponseBuffer {
  /** Sends the reserved message with status OK. */
  send(): void;
  /**
   * Sends a message that was encoded in pieces, with status OK. The pieces must not change
   * afterwards. If the transport lacks this method, send the message in one piece.
   */
  sendPieces?(pieces: readonly Uint8Array[], sizeBytes: number): void;
  /**
   * Sends a message of `sizeBytes` with status OK while it is encoded: the transport requests each
   * part when the client can receive it. If the transport lacks this method, send the message in
   * one piece.
   */
  sendFrom?(sizeBytes: number, source: ResponseSource): ResponseStream;
  fail(error: RpcError): void;
}

/** Produces a message part by part. */
export interface ResponseSource {
  /**
   * Returns the next bytes, at most about `maxBytes`; an empty part if it needs more time. The
   * bytes are valid until the next call of any source. Not called again after the last part.
   */
  next(maxBytes: number): Uint8Array;
  /** Calls `task`, perhaps at once, when it is worth asking again after an empty part. */
  whenReady?(task: () => void): void;
  /** Called once, when everything was sent or the client has disconnected. */
  close(): void;
}

/** Lets a `ResponseSource` abort its response. */
export interface ResponseStream {
  /** Aborts the response because the rest cannot be produced: the client sees a broken stream. */
  abandon(): void;
}

export interface StreamCall extends Caller, ResponseBuffer {
  /** Sends the reserved message; the stream stays open. */
  sendMessage(): void;
  /**
   * Sends a message that was encoded in pieces. The pieces must not change afterwards, and may be
   * shared with other streams. If the transport lacks this method, send the message in one piece.
   */
  sendMessagePieces?(pieces: readonly Uint8Array[], sizeBytes: number): void;
  /** Ends the stream with status OK. */
  end(): void;
  fail(error: RpcError): void;
  /** Bytes that the transport has accepted but not sent yet. */
  readonly queuedBytes: number;
  /** Calls `task` once, when `queuedBytes` has fallen to `belowBytes` or less. */
  whenDrained(belowBytes: number, task: () => void): void;
  /**
   * Records that the method holds more, or less, for this client. Clients that hold too much lose
   * their streams. Call it also after the end, so that the sum becomes 0.
   */
  charge?(bytes: number): void;
}

export interface StreamHandler {
  onMessage(bytes: Uint8Array, start: number, end: number): void;
  /** Called when the client has sent its last message. */
  onEnd(): void;
  /** Called when the client has disconnected or cancelled; nothing can be sent any more. */
  onCancel(): void;
}

/** Handles a call whose request is `bytes[start … end)`. */
export type UnaryHandler = (call: UnaryCall, bytes: Uint8Array, start: number, end: number) => void;

export type Method =
  | { readonly kind: "unary"; readonly handle: UnaryHandler }
  | {
      readonly kind: "server-stream";
      /**
       * Handles the call. The transport calls `onCancel` of the result if the client disconnects
       * first.
       */
      handle(call: StreamCall, bytes: Uint8Array, start: number, end: number): { onCancel(): void };
    }
  | { readonly kind: "bidi-stream"; open(call: StreamCall): StreamHandler };

export function unary(handle: UnaryHandler): Method {
  return { kind: "unary", handle };
}

/** Methods by their full path, such as "/etcdserverpb.KV/Put". */
export type MethodTable = ReadonlyMap<string, Method>;

/**
 * A request to a plain HTTP endpoint (health, metrics, version …). `path` excludes the query.
 */
export interface HttpRequest {
  readonly method: string;
  readonly path: string;
  readonly query: URLSearchParams;
  readonly header: (name: string) => string | undefined;
  readonly remoteAddress: string;
  /** The reader may be a web page using DNS rebinding, so leave out key names and the like. */
  readonly mayBeRebound?: boolean;
}

export interface HttpResponse {
  readonly status: number;
  readonly headers: readonly (readonly [string, string])[];
  readonly body: string | Uint8Array;
}

/** Returns undefined if the path belongs to another handler. May answer later. */
export type HttpHandler = (
  request: HttpRequest,
) => HttpResponse | Promise<HttpResponse> | undefined;

/**
 * The payload of a ping with which `etcdctl status` begins a connection. A member that waits for a
 * majority serves such a connection, and lets other gRPC clients wait. Other servers just echo it.
 */
export const STATUS_GREETING = "q-status";
