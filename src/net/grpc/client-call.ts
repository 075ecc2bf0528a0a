// The client side of one gRPC call: reads the messages and the status from an HTTP/2 stream.
//
//   request   headers ─► messages ─► END_STREAM (sent with the only message in a unary call)
//   response  headers (:status, content-type) ─► messages ─► trailers (grpc-status, grpc-message)
//
// Each message has a prefix: a compression flag (one byte, always 0) and its length (four bytes).
//
// A call settles exactly once, with status OK or with an error. Whether a retry is safe depends on
// whether the server may have seen the call. An `Unprocessed` error guarantees that it has not.

import { offAbort, onAbort } from "../../base/on-abort.ts";
import { monotonicMs } from "../../io/system-clock.ts";
import { Code, RpcError, reportedError } from "../../wire/status.ts";
import type {
  ClientSession,
  RequestStream,
  ResponseHead,
  ResponseSink,
} from "../http2/client/client-session.ts";
import type { RequestHead } from "../http2/client/request-encoder.ts";
import { ErrorCode, errorName } from "../http2/frames.ts";
import { CONTEXT_CANCELED, CONTEXT_DEADLINE_EXCEEDED, Unprocessed } from "./client-errors.ts";
import { Deframer } from "./deframer.ts";
import type { ReceiveMemory } from "./receive-memory.ts";

export interface CallOptions {
  readonly metadata?: Readonly<Record<string, string>> | undefined;
  readonly timeoutMs?: number | undefined;
  readonly signal?: AbortSignal | undefined;
  /** The call is registered in this set while it is open, so that its owner can abort it. */
  readonly openCalls?: Set<OpenCall> | undefined;
  /** See `OpenCall`. */
  readonly isRetryable?: boolean | undefined;
  /** True for a unary call that can change something. Only the server can report its rejection. */
  readonly isWrite?: boolean | undefined;
  /**
   * Owns the response's reservation in `CallLimits.receiveMemory`, and must release it. By default,
   * the reservation ends when the message is complete.
   */
  readonly responseOwner?: object | undefined;
}

export interface OpenCall {
  /** True if the call is safe to retry on another member, even if this member processed it. */
  readonly isRetryable: boolean;
  /** Aborts the call with this error. */
  abort(error: RpcError): void;
}

/** A call with any number of messages in both directions. */
export interface ClientStream {
  send(message: Uint8Array): void;
  /** Half-closes the stream. */
  end(): void;
  cancel(): void;
  /** Returns the next message, or undefined after the last. @throws RpcError | Unprocessed */
  next(): Promise<Uint8Array | undefined>;
}

/** Backpressure: the stream is paused while its unread messages are at one of these limits. */
const MAX_QUEUED_MESSAGES = 64;
const MAX_QUEUED_BYTES = 2 << 20;
/** Messages up to this size need no reservation, because they take only a few frames. */
const SMALL_MESSAGE_BYTES = 64 << 10;

/**
 * The server also enforces the deadline, and may reset the stream just before the client's timer
 * fires. A reset within this margin is reported as a timeout.
 */
const DEADLINE_MARGIN_MS = 20;

const codeOfHttpStatus: Readonly<Record<number, Code>> = {
  400: Code.Internal,
  401: Code.Unauthenticated,
  403: Code.PermissionDenied,
  404: Code.Unimplemented,
  429: Code.Unavailable,
  502: Code.Unavailable,
  503: Code.Unavailable,
  504: Code.Unavailable,
};

const codeOfReset: Readonly<Record<number, Code>> = {
  [ErrorCode.RefusedStream]: Code.Unavailable,
  [ErrorCode.Cancel]: Code.Canceled,
  [ErrorCode.EnhanceYourCalm]: Code.ResourceExhausted,
  [ErrorCode.FlowControlError]: Code.ResourceExhausted,
  [ErrorCode.InadequateSecurity]: Code.PermissionDenied,
};

function decodeStatusMessage(text: string): string {
  try {
    return decodeURIComponent(text);
  } catch {
    return text;
  }
}

/** The status of a successful call. */
const OK = new RpcError(Code.OK, "");

/** Returns the status in the headers, or undefined when they have none. */
function statusOf({ grpcStatus, grpcMessage = "" }: ResponseHead): RpcError | undefined {
  if (grpcStatus === undefined) return undefined;
  if (grpcStatus === "0") return OK;
  const code = Number(grpcStatus);
  const isKnownCode = Number.isInteger(code) && code >= 0 && code <= Code.Unauthenticated;
  return new RpcError(
    (isKnownCode ? code : Code.Unknown) as Code,
    decodeStatusMessage(grpcMessage),
  );
}

/** grpc-timeout has at most eight digits. A longer timeout is treated as unlimited. */
const MAX_TIMEOUT_MS = 99_999_999;

export function timeoutHeader(timeoutMs: number): string | undefined {
  if (timeoutMs > MAX_TIMEOUT_MS) return undefined;
  if (timeoutMs < 1000) return `${Math.max(1, Math.ceil(timeoutMs * 1000))}u`;
  return `${Math.ceil(timeoutMs)}m`;
}

export interface CallLimits {
  /** Default: 2 MiB. Servers reject more than 1.5 MiB by default. */
  readonly maxSendBytes?: number | undefined;
  /** Default: 2 GiB - 1. */
  readonly maxReceiveBytes?: number | undefined;
  /** Limits the total size of large responses. Default: no limit. */
  readonly receiveMemory?: ReceiveMemory | undefined;
}

/** @fixed The default of etcd's client, on which applications rely. */
const MAX_SEND_BYTES = 2 << 20;
/** @fixed The default of etcd's client, on which applications rely. */
const MAX_RECEIVE_BYTES = 2 ** 31 - 1;

/** Returns why the connection was lost. Called when a stream closes without a status. */
type LostReason = () => string;

export class Http2Call implements ClientStream, ResponseSink, OpenCall {
  readonly isRetryable: boolean;
  readonly mayHaveWritten: boolean;
  readonly #session: ClientSession;
  readonly #stream: RequestStream;
  readonly #limits: CallLimits;
  readonly #lostReason: LostReason;
  readonly #signal: AbortSignal | undefined;
  readonly #openCalls: Set<OpenCall> | undefined;
  readonly #deframer: Deframer;
  readonly #queue: Uint8Array[] = [];
  #queuedBytes = 0;
  readonly #responseOwner: object | undefined;
  /** The incomplete message's reservation in `CallLimits.receiveMemory`. */
  #reservation: "none" | "waiting" | "granted" = "none";
  #status: RpcError | undefined;
  #hasResponseHeaders = false;
  #isSettled = false;
  #failure: RpcError | Unprocessed | undefined;
  /**
   * Called when a message arrives or the call settles. For a unary call, it is called only when the
   * call settles.
   */
  #wakeReader: (() => void) | undefined;
  #isUnary = false;
  #timer: NodeJS.Timeout | undefined;
  #deadlineMs = Number.POSITIVE_INFINITY;
  readonly #onAbort = (): void => this.abort(CONTEXT_CANCELED);
  readonly #onMessage = (message: Uint8Array): void => {
    this.#queue.push(message);
    this.#queuedBytes += message.length;
    this.#endReservation();
  };

  constructor(
    session: ClientSession,
    head: RequestHead,
    limits: CallLimits,
    options: CallOptions,
    lostReason: LostReason,
  ) {
    this.#session = session;
    this.#limits = limits;
    this.#lostReason = lostReason;
    this.#responseOwner = options.responseOwner;
    this.#deframer = new Deframer(
      limits.maxReceiveBytes ?? MAX_RECEIVE_BYTES,
      limits.receiveMemory === undefined ? Number.POSITIVE_INFINITY : SMALL_MESSAGE_BYTES,
    );
    this.#stream = session.open(head, this);
    const { timeoutMs = Number.POSITIVE_INFINITY } = options;
    if (timeoutMs <= MAX_TIMEOUT_MS) {
      const onTimeout = (): void => this.abort(CONTEXT_DEADLINE_EXCEEDED);
      this.#timer = setTimeout(onTimeout, timeoutMs);
      this.#deadlineMs = monotonicMs() + timeoutMs;
    }
    this.isRetryable = options.isRetryable ?? false;
    this.mayHaveWritten = options.isWrite ?? false;
    this.#openCalls = options.openCalls;
    this.#openCalls?.add(this);
    this.#signal = options.signal;
    if (this.#signal?.aborted === true) this.#onAbort();
    else if (this.#signal !== undefined) onAbort(this.#signal, this.#onAbort);
  }

  send(message: Uint8Array): void {
    if (this.#isSettled) return;
    const error = sendLimitError(message, this.#limits);
    if (error === undefined) this.#session.send(this.#stream, message, /* isLast */ false);
    else this.abort(error);
  }

  end(): void {
    if (!this.#isSettled) this.#session.end(this.#stream);
  }

  /** Sends the only message and returns the only response. @throws RpcError | Unprocessed */
  async exchange(message: Uint8Array): Promise<Uint8Array> {
    this.#isUnary = true;
    if (!this.#isSettled) {
      this.#session.send(this.#stream, message, /* isLast */ true);
      await this.#wait();
    }
    if (this.#failure !== undefined) throw this.#failure;
    const [response] = this.#queue;
    if (response === undefined) {
      throw new RpcError(Code.Internal, "cardinality violation: received no response message");
    }
    return response;
  }

  cancel(): void {
    this.abort(CONTEXT_CANCELED);
  }

  async next(): Promise<Uint8Array | undefined> {
    for (;;) {
      const message = this.#queue.shift();
      if (message !== undefined) {
        this.#queuedBytes -= message.length;
        if (this.#stream.isPaused) this.#controlFlow();
        return message;
      }
      if (this.#isSettled) {
        if (this.#failure !== undefined) throw this.#failure;
        return undefined;
      }
      await this.#wait();
    }
  }

  get #isQueueFull(): boolean {
    return this.#queue.length >= MAX_QUEUED_MESSAGES || this.#queuedBytes >= MAX_QUEUED_BYTES;
  }

  /**
   * Pauses or resumes the stream. A message with a reservation is always received whole, so that a
   * slow reader cannot keep that memory from other calls.
   */
  #controlFlow(): void {
    if (this.#isSettled) return;
    if (this.#reservation === "none" && !this.#isQueueFull) this.#reserveIfLarge();
    const isPaused =
      this.#reservation === "none"
        ? !this.#isUnary && this.#isQueueFull
        : this.#reservation === "waiting";
    if (isPaused !== this.#stream.isPaused) this.#session.setPaused(this.#stream, isPaused);
  }

  #reserveIfLarge(): void {
    const { receiveMemory } = this.#limits;
    const sizeBytes = this.#deframer.pendingBytes;
    if (receiveMemory === undefined || sizeBytes <= SMALL_MESSAGE_BYTES) return;
    this.#reservation = "waiting";
    try {
      receiveMemory.reserve(this.#responseOwner ?? this, sizeBytes, () => {
        // A message that fits into the stream's window completes without waiting.
        if (this.#reservation !== "waiting") return;
        this.#reservation = "granted";
        this.#deframer.allocate();
        this.#controlFlow();
      });
    } catch (error) {
      if (!(error instanceof RpcError)) throw error;
      this.abort(error);
    }
  }

  #endReservation(): void {
    if (this.#reservation === "none") return;
    this.#reservation = "none";
    if (this.#responseOwner === undefined) this.#limits.receiveMemory?.release(this);
  }

  onHead(head: ResponseHead): void {
    const status = statusOf(head);
    if (this.#hasResponseHeaders) {
      this.#status ??= status;
      return;
    }
    this.#hasResponseHeaders = true;
    // In a trailers-only response, the first header block carries the status.
    this.#status = status;
    if (status !== undefined) return;
    const http = Number(head.status);
    if (http !== 200) {
      const code = codeOfHttpStatus[http] ?? Code.Unknown;
      const text = `unexpected HTTP status code received from server: ${http}`;
      this.#status = new RpcError(code, text);
    } else if (head.contentType?.startsWith("application/grpc") !== true) {
      const text = `received unexpected content-type "${head.contentType ?? ""}"`;
      this.#status = new RpcError(Code.Unknown, text);
    }
    if (this.#status !== undefined) this.abort(this.#status);
  }

  onData(bytes: Uint8Array): void {
    if (this.#isSettled) return;
    try {
      this.#deframer.push(bytes, this.#onMessage);
    } catch (error) {
      if (!(error instanceof RpcError)) throw error;
      this.abort(error);
      return;
    }
    this.#controlFlow();
    if (this.#isUnary) {
      if (this.#queue.length > 1) this.abort(TOO_MANY_RESPONSES);
      return;
    }
    if (this.#queue.length > 0) this.#wake();
  }

  onClosed(resetCode: number | undefined): void {
    if (this.#status !== undefined) {
      this.#settle(this.#status === OK ? undefined : this.#status);
      return;
    }
    const isAtDeadline = monotonicMs() >= this.#deadlineMs - DEADLINE_MARGIN_MS;
    if (resetCode === undefined) {
      const text = `error reading from server: ${this.#lostReason()}`;
      this.#settle(new RpcError(Code.Unavailable, text));
    } else if (resetCode === ErrorCode.Cancel && isAtDeadline) {
      this.#settle(CONTEXT_DEADLINE_EXCEEDED);
    } else if (resetCode === ErrorCode.RefusedStream && !this.#hasResponseHeaders) {
      this.#settle(new Unprocessed(resetError(resetCode)));
    } else this.#settle(resetError(resetCode));
  }

  abort(error: RpcError): void {
    if (this.#isSettled) return;
    this.#settle(error);
    this.#session.cancel(this.#stream);
  }

  #settle(failure: RpcError | Unprocessed | undefined): void {
    if (this.#isSettled) return;
    this.#isSettled = true;
    // A reset, or a limit on the response, ends the call although the server may have executed it.
    const isOwnError = failure instanceof RpcError && failure !== this.#status;
    this.#failure = isOwnError ? reportedError(this, failure) : failure;
    this.#endReservation();
    clearTimeout(this.#timer);
    this.#openCalls?.delete(this);
    if (this.#signal !== undefined) offAbort(this.#signal, this.#onAbort);
    this.#wake();
  }

  #wait(): Promise<void> {
    return new Promise((resolve) => {
      this.#wakeReader = resolve;
    });
  }

  #wake(): void {
    const waiting = this.#wakeReader;
    this.#wakeReader = undefined;
    waiting?.();
  }
}

const TOO_MANY_RESPONSES = new RpcError(
  Code.Internal,
  "cardinality violation: expected <EOF> for non server-streaming RPCs, " +
    "but received another message",
);

/** Returns an error if the message exceeds the send limit. */
export function sendLimitError(
  { length }: Uint8Array,
  { maxSendBytes = MAX_SEND_BYTES }: CallLimits,
): RpcError | undefined {
  if (length <= maxSendBytes) return undefined;
  return new RpcError(
    Code.ResourceExhausted,
    `trying to send message larger than max (${length} vs. ${maxSendBytes})`,
  );
}

function resetError(resetCode: number): RpcError {
  return new RpcError(
    codeOfReset[resetCode] ?? Code.Internal,
    `stream terminated by RST_STREAM with error code: ${errorName(resetCode)}`,
  );
}
