// The contract between the transports in `net/`, which know nothing about etcd's methods, and the
// handlers in `api/`, which know nothing about sockets. It is zero-copy in both directions: a
// request is a view into the read buffer, valid only until its handler returns, and a response is
// encoded directly into the connection's output buffer.
//
//   const at = call.reserve(sizePutResponse(m));
//   writePutResponse(m, call.buffer, at);
//   call.send();
//
// An exception in a transport cancels the call instead of reaching the code that uses it
// (net/grpc/error-boundary.ts).

import type { RpcError } from "./status.ts";

/**
 * etcd's maximum message size. Many clients store the length in a signed 32-bit integer.
 * @fixed Clients rely on it.
 */
export const MAX_MESSAGE_BYTES: number = 2 ** 31 - 1;

/**
 * Identifies the client on a connection. All gRPC calls on the connection share one instance. Each
 * JSON gateway request has its own, because a reverse proxy mixes user agents on one connection.
 */
export class ClientInfo {
  /** "ip:port" of the client. */
  readonly remoteAddress: string;
  /**
   * The common name in the client's verified certificate, or "" if there is none. As in etcd, it
   * does not authenticate JSON gateway requests, unless `isCertificateLogin` is set.
   */
  readonly commonName: string;
  /** True for a gateway request from the console that `commonName` authenticates. */
  isCertificateLogin = false;
  /** The `user-agent` of the first request. */
  agent: string;
  /**
   * Cache the rows of the latest write and the latest read in additions/usage/client-table.ts. They
   * are the same row, unless the requests came from different users.
   */
  lastWriteRow: object | null = null;
  lastReadRow: object | null = null;
  /** Caches the result of `identifyCaller` in server/client-identity.ts. */
  identity: object | null = null;
  /**
   * The instance that represents the whole connection. Use it as the key for per-connection state.
   */
  connection: ClientInfo = this;

  constructor(remoteAddress: string, commonName = "", agent = "") {
    this.remoteAddress = remoteAddress;
    this.commonName = commonName;
    this.agent = agent;
  }
}

/** A connection that was closed during the TLS handshake. */
export interface RejectedConnection {
  readonly remoteAddress: string;
  /** The common name of the client's certificate; "" if the handshake failed before it was read. */
  readonly commonName: string;
  readonly reason: string;
}

/** What a request did to the key space. */
export interface RequestEffect {
  /**
   * The revision that the request created, or 0 if it changed no key. A response header cannot tell
   * the two apart, because without a change it has the revision of the previous writer.
   */
  readonly createdRevision: number;
  /** Whether a transaction's compares succeeded. Undefined for other requests. */
  readonly succeeded: boolean | undefined;
}

export interface Caller {
  /** Returns a metadata value by its lower-case name ("token", "hasleader", …), or undefined. */
  metadata(name: string): string | undefined;
  /** "ip:port" of the client. */
  readonly remoteAddress: string;
  readonly clientInfo: ClientInfo;
  /** "grpc" or "gateway" (JSON over HTTP/1.1). */
  readonly transport: "grpc" | "gateway";
  /**
   * True once the client has disconnected or canceled the call, the deadline has passed, or the
   * call has completed. Any further response is then dropped.
   */
  readonly isCanceled: boolean;
  /**
   * Set by the code that proposes or forwards the call's write, and cleared only if the write is
   * known to have had no effect. While it is set, the transport reports any error, eviction or
   * abort as an unknown outcome (`reportedError`), so handlers need not tell the two cases apart.
   */
  mayHaveWritten: boolean;
  /** Set only if the call is audited. Called before the response, once per executed request. */
  readonly onEffect?: ((effect: RequestEffect) => void) | undefined;
}

export interface ResponseBuffer {
  /** Contains the reserved bytes; read this property again after each `reserve`. */
  readonly buffer: Uint8Array;
  /**
   * Reserves exactly `sizeBytes` for one message and returns its offset in `buffer`. The caller
   * must write the message synchronously.
   */
  reserve(sizeBytes: number): number;
}

/** A call with one response. Finish it with exactly one `send` or `fail`, now or asynchronously. */
export interface UnaryCall extends Caller, ResponseBuffer {
  /** Sends the reserved message with status OK. */
  send(): void;
  /**
   * Streams a message of `sizeBytes` with status OK. The transport pulls each chunk from `source`
   * when flow control allows. If the transport lacks this method, use `reserve` and `send`.
   */
  sendFrom?(sizeBytes: number, source: ResponseSource): ResponseStream;
  /** True while memory for output is short. `sendFrom` then waits for it, and `send` cannot. */
  readonly isCongested?: boolean;
  fail(error: RpcError): void;
}

/** Produces a response message chunk by chunk, on demand. */
export interface ResponseSource {
  /** The memory that the source keeps until `close`. The transport charges it to the client. */
  readonly heldBytes?: number;
  /**
   * Returns the next chunk, of at most roughly `maxBytes`, or an empty chunk if none is ready yet.
   * The bytes are valid until `next` is called on any source. Not called again after the last
   * chunk.
   */
  next(maxBytes: number): Uint8Array;
  /** After an empty chunk, calls `task` (possibly synchronously) when `next` should be retried. */
  whenReady?(task: () => void): void;
  /** After the last chunk, makes `next` start over. See `ResponseStream.willRewind`. */
  rewind?(): void;
  /** Called once, when everything was sent or the client has disconnected. */
  close(): void;
}

/** Lets a `ResponseSource` abort its response. */
export interface ResponseStream {
  /** True while the transport reads the message only to compute the size of its own encoding. */
  readonly willRewind?: boolean;
  /** Aborts a response that cannot be completed. The client sees a broken stream. */
  abort(): void;
  /**
   * Makes the call end with `error` after the message, which gRPC clients then discard. The source
   * must still produce the announced number of bytes, as a well-formed message. Absent if the
   * transport has no status after the message.
   */
  failAfterMessage?(error: RpcError): void;
}

export interface StreamCall extends Caller, ResponseBuffer {
  /** Sends the reserved message; the stream stays open. */
  sendMessage(): void;
  /**
   * Starts a message whose bytes follow in calls of `sendPart`. Until the last of them, nothing
   * else may be sent, and a failure breaks the stream instead of reporting its error. If the
   * transport lacks these two methods, use `reserve` and `sendMessage`.
   */
  beginMessage?(sizeBytes: number): void;
  /** `bytes` must not be modified afterward, and may be shared with other streams. */
  sendPart?(bytes: Uint8Array): void;
  /** The largest message that the transport can send. Default: `MAX_MESSAGE_BYTES`. */
  readonly maxMessageBytes?: number | undefined;
  /**
   * Copies a large message straight from `parts` to the transport, which saves the copy into
   * `buffer`. Returns false, having sent nothing, if the message would have to be queued.
   */
  trySendParts?(parts: readonly Uint8Array[], sizeBytes: number): boolean;
  /** Ends the stream with status OK. */
  end(): void;
  fail(error: RpcError): void;
  /** Bytes that the transport has accepted but not sent yet. */
  readonly queuedBytes: number;
  /** When the oldest of those bytes was queued, on the monotonic clock, if that is known. */
  readonly queuedAtMs?: number | undefined;
  /** Calls `task` once, when `queuedBytes` has fallen to `lowWaterBytes` or less. */
  whenDrained(lowWaterBytes: number, task: () => void): void;
  /**
   * Counts memory that the handler holds toward this client's memory budget, or subtracts it if
   * `bytes` is negative. A client that holds too much has its streams evicted. The handler must
   * eventually subtract everything that it added, even if the stream has ended.
   */
  charge?(bytes: number): void;
}

export interface StreamHandler {
  onMessage(bytes: Uint8Array, start: number, end: number): void;
  /** Called when the client has sent its last message. */
  onEnd(): void;
  /** Called when the client has disconnected or canceled the call. Nothing more can be sent. */
  onCancel(): void;
}

/** Handles a call whose request is `bytes[start … end)`. */
export type UnaryHandler = (call: UnaryCall, bytes: Uint8Array, start: number, end: number) => void;

export interface UnaryMethod {
  readonly kind: "unary";
  readonly handle: UnaryHandler;
}

export type Method =
  | UnaryMethod
  | {
      readonly kind: "server-stream";
      /**
       * Handles the call. The transport calls `onCancel` on the returned object if the client
       * disconnects before the call ends.
       */
      readonly handle: (
        call: StreamCall,
        bytes: Uint8Array,
        start: number,
        end: number,
      ) => { onCancel(): void };
    }
  | { readonly kind: "bidi-stream"; readonly open: (call: StreamCall) => StreamHandler };

export function unary(handle: UnaryHandler): UnaryMethod {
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
  /**
   * True if the request may come from a DNS rebinding attack. The handler must then omit sensitive
   * data such as key names.
   */
  readonly mayBeDnsRebinding?: boolean;
}

export interface HttpResponse {
  readonly status: number;
  readonly headers: readonly (readonly [string, string])[];
  readonly body: string | Uint8Array;
}

/** Returns a response, or undefined if the path belongs to another handler. */
export type HttpHandler = (
  request: HttpRequest,
) => HttpResponse | Promise<HttpResponse> | undefined;

/**
 * The HTTP/2 PING payload with which `etcdctl status` opens a connection. A member that is still
 * waiting for a quorum serves such connections, but makes other gRPC clients wait. Other servers
 * just echo the PING.
 */
export const STATUS_PING_PAYLOAD = "q-status";
