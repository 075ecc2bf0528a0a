// Decorators that report when a call completes and otherwise delegate to the wrapped call. They are
// used by the audit log, tracing and per-client limits.

import { parseWatchRequest } from "../wire/element-limits.ts";
import { decodeWatchResponse } from "../wire/generated/messages/rpc-watch.ts";
import { ProtoError, Reader } from "../wire/protobuf/reader.ts";
import type {
  Caller,
  ClientInfo,
  ResponseBuffer,
  ResponseSource,
  ResponseStream,
  StreamCall,
  StreamHandler,
  UnaryCall,
} from "../wire/rpc.ts";
import { Code, RpcError } from "../wire/status.ts";

const canceledError: RpcError = new RpcError(Code.Canceled, "context canceled");

export interface CallResult {
  /** null means success. */
  readonly error: RpcError | null;
  /**
   * True if the handler produced this result after the client had disconnected, so the client never
   * received it. False if the result is the cancellation itself.
   */
  readonly isUnanswered: boolean;
}

type OnEnded = (result: CallResult) => void;

abstract class ObservedCall<Inner extends Caller & ResponseBuffer>
  implements Caller, ResponseBuffer
{
  protected readonly inner: Inner;
  #onEnded: OnEnded | undefined;

  constructor(inner: Inner, onEnded: OnEnded) {
    this.inner = inner;
    this.#onEnded = onEnded;
  }

  get remoteAddress(): string {
    return this.inner.remoteAddress;
  }

  get clientInfo(): ClientInfo {
    return this.inner.clientInfo;
  }

  get transport(): "grpc" | "gateway" {
    return this.inner.transport;
  }

  /**
   * If the call was canceled, reading this property also reports its end to `onEnded`. A handler
   * that sees the cancellation sends no response, so nothing else would report it.
   */
  get isCanceled(): boolean {
    const { isCanceled } = this.inner;
    if (isCanceled) this.reportEnd(canceledError);
    return isCanceled;
  }

  get mayHaveWritten(): boolean {
    return this.inner.mayHaveWritten;
  }

  set mayHaveWritten(mayHaveWritten: boolean) {
    this.inner.mayHaveWritten = mayHaveWritten;
  }

  get buffer(): Uint8Array {
    return this.inner.buffer;
  }

  metadata(name: string): string | undefined {
    return this.inner.metadata(name);
  }

  reserve(sizeBytes: number): number {
    return this.inner.reserve(sizeBytes);
  }

  /** Reports the call's completion. Only the first invocation has an effect. */
  reportEnd(error: RpcError | null): void {
    const onEnded = this.#onEnded;
    if (onEnded === undefined) return;
    this.#onEnded = undefined;
    onEnded({ error, isUnanswered: error !== canceledError && this.inner.isCanceled });
  }
}

export class ObservedUnaryCall extends ObservedCall<UnaryCall> implements UnaryCall {
  readonly sendFrom?: (sizeBytes: number, source: ResponseSource) => ResponseStream;
  readonly onEffect: Caller["onEffect"];

  constructor(inner: UnaryCall, onEnded: OnEnded, onEffect: Caller["onEffect"] = inner.onEffect) {
    super(inner, onEnded);
    this.onEffect = onEffect;
    // Expose the optional method only if the transport has it, because handlers test for it.
    if (inner.sendFrom !== undefined) {
      this.sendFrom = (sizeBytes, source) => {
        this.reportEnd(null);
        return inner.sendFrom!(sizeBytes, source);
      };
    }
  }

  get isCongested(): boolean {
    return this.inner.isCongested === true;
  }

  send(): void {
    this.reportEnd(null);
    this.inner.send();
  }

  fail(error: RpcError): void {
    this.reportEnd(error);
    this.inner.fail(error);
  }
}

/** Requires the optional members too, so that the compiler rejects a decorator that drops one. */
type ForwardedStreamCall = Required<Omit<StreamCall, "beginMessage" | "sendPart" | "onEffect">>;

export class ObservedStreamCall extends ObservedCall<StreamCall> implements ForwardedStreamCall {
  readonly beginMessage?: (sizeBytes: number) => void;
  readonly sendPart?: (bytes: Uint8Array) => void;
  readonly #onMessage: ((bytes: Uint8Array, start: number, end: number) => void) | undefined;
  /** The bounds in `buffer` of the message that was reserved last. */
  #messageStart = 0;
  #messageEnd = 0;

  /**
   * `onMessage` sees each response message before it is sent, except for those sent with
   * `sendPart` or `trySendParts`.
   */
  constructor(
    inner: StreamCall,
    onEnded: OnEnded,
    onMessage?: (bytes: Uint8Array, start: number, end: number) => void,
  ) {
    super(inner, onEnded);
    this.#onMessage = onMessage;
    if (inner.sendPart !== undefined) {
      this.beginMessage = (sizeBytes) => inner.beginMessage!(sizeBytes);
      this.sendPart = (bytes) => inner.sendPart!(bytes);
    }
  }

  get maxMessageBytes(): number | undefined {
    return this.inner.maxMessageBytes;
  }

  get queuedBytes(): number {
    return this.inner.queuedBytes;
  }

  get queuedAtMs(): number | undefined {
    return this.inner.queuedAtMs;
  }

  trySendParts(parts: readonly Uint8Array[], sizeBytes: number): boolean {
    return this.inner.trySendParts?.(parts, sizeBytes) ?? false;
  }

  override reserve(sizeBytes: number): number {
    this.#messageStart = this.inner.reserve(sizeBytes);
    this.#messageEnd = this.#messageStart + sizeBytes;
    return this.#messageStart;
  }

  sendMessage(): void {
    this.#onMessage?.(this.inner.buffer, this.#messageStart, this.#messageEnd);
    this.inner.sendMessage();
  }

  whenDrained(lowWaterBytes: number, task: () => void): void {
    this.inner.whenDrained(lowWaterBytes, task);
  }

  /** Counts `bytes` toward the client's memory budget. */
  charge(bytes: number): void {
    this.inner.charge?.(bytes);
  }

  end(): void {
    this.reportEnd(null);
    this.inner.end();
  }

  fail(error: RpcError): void {
    this.reportEnd(error);
    this.inner.fail(error);
  }

  /** Called when the client has disconnected. */
  markCanceled(): void {
    this.reportEnd(canceledError);
  }
}

/** Observes each request before the handler receives it, and each response before it is sent. */
export interface StreamObserver {
  onRequest(bytes: Uint8Array, start: number, end: number): void;
  /** Not called for chunked responses. */
  onResponse(bytes: Uint8Array, start: number, end: number): void;
  onEnded(result: CallResult): void;
}

export function observeStream(
  open: (call: StreamCall) => StreamHandler,
  call: StreamCall,
  observer: StreamObserver,
): StreamHandler {
  const observed = new ObservedStreamCall(
    call,
    (result) => observer.onEnded(result),
    (bytes, start, end) => observer.onResponse(bytes, start, end),
  );
  const handler = open(observed);
  return {
    onMessage(bytes, start, end) {
      observer.onRequest(bytes, start, end);
      handler.onMessage(bytes, start, end);
    },
    onEnd: () => handler.onEnd(),
    onCancel() {
      observed.markCanceled();
      handler.onCancel();
    },
  };
}

/** Reports whether a request on a watch stream creates a watcher. */
export function isCreateRequest(bytes: Uint8Array, start: number, end: number): boolean {
  try {
    return parseWatchRequest(bytes, start, end).createRequest !== undefined;
  } catch (error) {
    // The handler will reject the malformed request.
    if (error instanceof ProtoError) return false;
    throw error;
  }
}

/** A watcher's creation or cancellation. A rejected watcher has both `isCreated` and `isEnded`. */
interface WatcherChange {
  readonly watchId: bigint;
  /** True if this is the response to the oldest pending create request. */
  readonly isCreated: boolean;
  readonly isEnded: boolean;
  readonly error: RpcError | null;
}

const HEADER_FIELD = 1;
const ID_FIELD = 2;
const CREATED_FIELD = 3;
const CANCELED_FIELD = 4;

/**
 * Returns the creation or cancellation that a watch response reports, or undefined. It never parses
 * events, which may be megabytes long.
 */
export function parseWatcherChange(
  bytes: Uint8Array,
  start: number,
  end: number,
): WatcherChange | undefined {
  const r = new Reader(bytes, start, end);
  // Fields are encoded in order, and only the header and the watch ID precede the two flags.
  while (r.at < r.end) {
    const tag = r.tag();
    const field = tag >>> 3;
    if (field === CREATED_FIELD || field === CANCELED_FIELD) break;
    if (field !== HEADER_FIELD && field !== ID_FIELD) return undefined;
    r.skip(tag);
  }
  if (r.at >= r.end) return undefined;
  const { watchId, created, canceled, cancelReason } = decodeWatchResponse(bytes, start, end);
  const error = cancelReason === "" ? null : parseStatus(cancelReason);
  return { watchId, isCreated: created, isEnded: canceled, error };
}

/** Parses a gRPC status from its string form, as found in a watcher's cancel reason. */
function parseStatus(reason: string): RpcError {
  const [, name = "", message = reason] =
    /^rpc error: code = (\w+) desc = (.*)$/s.exec(reason) ?? [];
  return new RpcError(Code[name as keyof typeof Code] ?? Code.Unknown, message);
}
