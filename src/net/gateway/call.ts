// The server side of one JSON gateway call. RPC handlers ("methods") encode their responses as
// protobuf, as for gRPC, and the gateway converts them to JSON, incrementally if they are large
// (messages.ts). The memory for a partially received request and for unsent responses is charged to
// the call's account in a shared memory budget (io/shared-budget.ts).

import type { Evictable, MemoryAccount } from "../../io/shared-budget.ts";
import { Errors, LEARNER_UNAVAILABLE } from "../../wire/errors.ts";
import type { ServiceMethod } from "../../wire/generated/services.ts";
import { type JsonDialect, JsonMessageReader } from "../../wire/json/message-reader.ts";
import { JsonError } from "../../wire/json/scanner.ts";
import { JsonMessagePrinter, toJson } from "../../wire/json/to-json.ts";
import type { MessageDescriptor } from "../../wire/protobuf/descriptor.ts";
import { ProtoError } from "../../wire/protobuf/reader.ts";
import {
  type ClientInfo,
  MAX_MESSAGE_BYTES,
  type Method,
  type ResponseSource,
  type ResponseStream,
  type StreamCall,
  type StreamHandler,
  type UnaryCall,
} from "../../wire/rpc.ts";
import { Code, RpcError, reportedError } from "../../wire/status.ts";
import { ChunkGate } from "../backpressure.ts";
import { closeAfterError, containErrors } from "../grpc/error-boundary.ts";
import type { GatewayCallMetrics } from "../grpc/metrics.ts";
import { messageTooLarge, tooLargeToSend, unmarshalError } from "../grpc/text.ts";
import type { GatewayOutput } from "./http-output.ts";
import {
  BufferedResponse,
  type GatewayContext,
  GatewayMessages,
  LargeMessageConverter,
  MAX_UNCHUNKED_BYTES,
} from "./messages.ts";

export interface GatewayPeer {
  readonly clientInfo: ClientInfo;
  /**
   * The client's IPv4 address or IPv6 /64 prefix, by which clients are grouped to share the memory
   * budget fairly.
   */
  readonly network: string;
  metadata(name: string): string | undefined;
}

/**
 * A stream's message is held whole, along with its JSON, which is usually up to twice as large. A
 * message that overflows the budget would have its client evicted each time that it tries again.
 */
const STREAM_MESSAGE_FACTOR = 4;

const malformedResponse = new RpcError(
  Code.Internal,
  "etcdserver: malformed response; see the member's log",
);

export class GatewayCall implements UnaryCall, StreamCall, Evictable {
  static {
    containErrors(GatewayCall.prototype, ["reserve", "sendFrom"]);
  }

  readonly transport = "gateway";
  mayHaveWritten = false;
  readonly metrics: GatewayCallMetrics;
  readonly memoryAccount: MemoryAccount;
  readonly #peer: GatewayPeer;
  readonly #output: GatewayOutput;
  readonly #context: GatewayContext;
  readonly #responseDescriptor: MessageDescriptor;
  readonly #isUnary: boolean;
  readonly #onDone: (endedByMethod: boolean) => void;
  #buffer: Uint8Array = new Uint8Array(0);
  #isDone = false;
  #hasThrown = false;
  /** Converts a stream's messages to JSON and sends them. */
  readonly #messages: GatewayMessages;
  /** A large unary response that is still being converted to JSON. */
  #largeResponse: LargeMessageConverter | null = null;

  /**
   * `onDone` is called once. Its argument is true if the RPC handler ended the call, and false if
   * the call ended for another reason and the handler must still be canceled.
   */
  constructor(options: {
    metrics: GatewayCallMetrics;
    peer: GatewayPeer;
    output: GatewayOutput;
    context: GatewayContext;
    response: MessageDescriptor;
    isUnary: boolean;
    onDone: (endedByMethod: boolean) => void;
  }) {
    this.metrics = options.metrics;
    this.#peer = options.peer;
    this.#output = options.output;
    this.#context = options.context;
    this.#responseDescriptor = options.response;
    this.#isUnary = options.isUnary;
    this.#onDone = options.onDone;
    this.memoryAccount = options.context.budget.open(options.peer.network, this);
    this.#messages = new GatewayMessages({ ...options, account: this.memoryAccount, call: this });
  }

  get remoteAddress(): string {
    return this.#peer.clientInfo.remoteAddress;
  }

  get clientInfo(): ClientInfo {
    return this.#peer.clientInfo;
  }

  /** True once the call has ended for any reason, including a normal response. */
  get isCanceled(): boolean {
    return this.#isDone;
  }

  get isCongested(): boolean {
    return this.#context.budget.isCongested;
  }

  get buffer(): Uint8Array {
    return this.#buffer;
  }

  get queuedBytes(): number {
    return this.#messages.queuedBytes;
  }

  get maxMessageBytes(): number {
    return Math.floor(this.#context.budget.maxBytes / STREAM_MESSAGE_FACTOR);
  }

  metadata(name: string): string | undefined {
    return this.#peer.metadata(name);
  }

  /** Allocates a new `buffer` for one message, and returns the message's offset in it. */
  reserve(sizeBytes: number): number {
    this.#buffer = new Uint8Array(sizeBytes);
    return 0;
  }

  send(): void {
    const message = this.#buffer;
    if (message.length > MAX_UNCHUNKED_BYTES) {
      this.#sendLarge(message);
    } else if (!this.#isDone) {
      const json = toJson(this.#responseDescriptor, message);
      this.metrics.sent(message.length);
      this.#finish(/* endedByMethod */ true, /* error */ null);
      this.#output.respond(json);
    }
  }

  #sendLarge(message: Uint8Array): void {
    if (this.#isDone) return;
    const sizeBytes = message.length;
    this.memoryAccount.charge(sizeBytes);
    this.sendFrom(
      sizeBytes,
      new BufferedResponse(message, () => this.memoryAccount.charge(-sizeBytes)),
    );
  }

  sendFrom(sizeBytes: number, source: ResponseSource): ResponseStream {
    if (this.#isDone || sizeBytes > MAX_MESSAGE_BYTES) {
      source.close();
      // This does nothing if the call has already ended.
      this.fail(tooLargeToSend(sizeBytes, MAX_MESSAGE_BYTES));
      return { abort() {} };
    }
    this.metrics.sent(sizeBytes);
    this.#finish(/* endedByMethod */ true, /* error */ null);
    // Released when the call is closed.
    this.memoryAccount.charge(source.heldBytes ?? 0);
    this.#largeResponse = new LargeMessageConverter({
      call: this,
      context: this.#context,
      output: this.#output,
      newPrinter: () => new JsonMessagePrinter(this.#responseDescriptor, sizeBytes, "spaced"),
      source,
      gate: new ChunkGate(this.memoryAccount),
      announceSize: this.#output.announceSize,
      write: (text, isLast) => this.#output.sendResponseChunk(text, isLast),
    });
    return this.#largeResponse;
  }

  sendMessage(): void {
    if (this.#isDone) return;
    this.metrics.sent(this.#buffer.length);
    this.#messages.send(this.#buffer);
  }

  end(): void {
    if (this.#isDone) return;
    this.#finish(/* endedByMethod */ true, /* error */ null);
    this.#messages.afterPending(() => this.#output.end());
  }

  fail(error: RpcError): void {
    if (!this.#isDone) this.#fail(error, /* endedByMethod */ true);
  }

  whenDrained(lowWaterBytes: number, task: () => void): void {
    if (!this.#isDone)
      this.#messages.afterPending(() => this.#output.whenDrained(lowWaterBytes, task));
  }

  charge(bytes: number): void {
    this.memoryAccount.charge(bytes);
  }

  /** Fails the call from outside the method, for instance after a timeout. */
  abort(error: RpcError): void {
    if (!this.#isDone) this.#fail(error, /* endedByMethod */ false);
  }

  /** Releases the call's resources. Called on HTTP completion, disconnect or eviction. */
  close(): void {
    this.#largeResponse?.close();
    this.#messages.close();
    this.memoryAccount.close();
    if (!this.#isDone) this.#finish(/* endedByMethod */ false, Errors.Canceled);
  }

  /** Called by `SharedBudget` when it needs to reclaim this call's memory. Aborts the response. */
  evict(): void {
    this.close();
    this.#output.abort();
  }

  /**
   * Converting to JSON can throw even without a bug: a response may include bytes from a peer or
   * from the disk that no one has parsed, and a 400 MB value exceeds the maximum string length.
   */
  onError(error: unknown): void {
    const wasRunning = !this.#isDone;
    const steps = [
      () => wasRunning && this.#finish(/* endedByMethod */ false, malformedResponse),
      () => this.close(),
      () =>
        wasRunning && this.#isUnary ? this.#output.fail(malformedResponse) : this.#output.abort(),
    ];
    // A cleanup step that throws can call this method again, so run the steps only the first time.
    closeAfterError(this.#context, error, this.#hasThrown ? [] : steps);
    this.#isDone = this.#hasThrown = true;
  }

  #fail(error: RpcError, endedByMethod: boolean): void {
    this.#finish(endedByMethod, error);
    // Even the newest Patroni stays with a learner after FailedPrecondition, and loses its lease.
    const isLearner = error === Errors.NotSupportedForLearner;
    const sent = reportedError(this, isLearner ? LEARNER_UNAVAILABLE : error);
    if (this.#isUnary) this.#output.fail(sent);
    else this.#messages.afterPending(() => this.#output.failStream(sent));
  }

  #finish(endedByMethod: boolean, error: RpcError | null): void {
    this.#isDone = true;
    this.metrics.end(error, endedByMethod);
    this.#onDone(endedByMethod);
  }
}

// Parses a gateway request body into messages and passes them to the method. A method with a single
// request takes only the first JSON value. A bidirectional stream takes a sequence of values, and a
// malformed value is treated as the end of the client's messages (a half-close), as in etcd.
//
//   push(bytes) ─► parse the bytes            ─► the method's handle() or onMessage()
//   end()       ─► finish the last JSON value ─► the method's handle() or onEnd()
//
// The body is parsed incrementally, so its size does not affect how long the thread is blocked.

/**
 * Allowed ratio of JSON size to message size. JSON is larger because base64 adds a third, and a
 * \uXXXX escape takes 6 bytes.
 * @fixed A lower ratio would reject valid requests.
 */
const MAX_JSON_EXPANSION = 4;

const EMPTY: Uint8Array = new Uint8Array(0);

interface RequestLimits {
  readonly maxMessageBytes: number;
}

export class GatewayRequest {
  static {
    containErrors(GatewayRequest.prototype);
  }

  readonly #call: GatewayCall;
  readonly #method: Method;
  readonly #limits: RequestLimits;
  readonly #reader: JsonMessageReader;
  /**
   * True if each message is delivered as soon as it is parsed, without waiting for the body to end.
   */
  readonly #isEager: boolean;
  #handler: { onCancel(): void } | null = null;
  /**
   * For a method with a single request: the message or its parse error, held until the body ends.
   */
  #result: Uint8Array | JsonError | undefined;
  /** Body bytes received since the last complete message. */
  #bytesSinceMessage = 0;
  #chargedBytes = 0;
  #ignoresInput = false;
  #isDone = false;

  /** `isEager` delivers the first value without waiting for the body to end. */
  constructor(options: {
    call: GatewayCall;
    method: Method;
    route: ServiceMethod;
    limits: RequestLimits;
    isEager: boolean;
    dialect: JsonDialect;
  }) {
    this.#call = options.call;
    this.#method = options.method;
    this.#limits = options.limits;
    this.#reader = new JsonMessageReader(options.route.request, options.dialect);
    this.#isEager = options.isEager || options.method.kind === "bidi-stream";
  }

  /** Invokes the handler of a bidirectional stream before the first message arrives. */
  open(): void {
    if (this.#method.kind !== "bidi-stream") return;
    // For other methods, `metrics.received` records the start when the request is delivered.
    this.#call.metrics.begin();
    this.#setHandler(this.#method.open(this.#call));
  }

  push(bytes: Uint8Array): void {
    if (this.#ignoresInput) return;
    const max = this.#limits.maxMessageBytes * MAX_JSON_EXPANSION;
    this.#bytesSinceMessage += bytes.length;
    if (this.#bytesSinceMessage > max) {
      this.#call.abort(messageTooLarge(this.#bytesSinceMessage, max));
      return;
    }
    this.#readValues(bytes);
    if (!this.#ignoresInput) this.#setChargedBytes(this.#reader.heldBytes);
  }

  /** Handles the end of the request. */
  end(): void {
    if (this.#ignoresInput) return;
    if (this.#result === undefined) this.#readEnd();
    if (this.#ignoresInput) return;
    const result = this.#result ?? EMPTY;
    this.#stopReadingInput();
    if (this.#method.kind === "bidi-stream") (this.#handler as StreamHandler).onEnd();
    else if (result instanceof JsonError) this.#reject(result);
    else this.#deliver(result);
  }

  /**
   * Handles the end of the call, and cancels the handler unless the method ended the call itself.
   */
  onDone(endedByMethod: boolean): void {
    this.#isDone = true;
    this.#stopReadingInput();
    const handler = this.#handler;
    this.#handler = null;
    if (!endedByMethod) handler?.onCancel();
  }

  onError(error: unknown): void {
    this.#ignoresInput = true;
    this.#call.onError(error);
  }

  #readValues(bytes: Uint8Array): void {
    let at = 0;
    while (at < bytes.length && !this.#ignoresInput && this.#result === undefined) {
      try {
        at = this.#reader.push(bytes, at, bytes.length);
        if (this.#reader.isDone) this.#onParsed(this.#reader.takeMessage());
      } catch (error) {
        if (!(error instanceof JsonError)) throw error;
        this.#onParseError(error);
      }
    }
    if (this.#isEager && this.#reader.isIdle) this.#bytesSinceMessage = 0;
  }

  /** Some values, such as a number, are complete only at the end of the input. */
  #readEnd(): void {
    try {
      if (this.#reader.finish()) this.#onParsed(this.#reader.takeMessage());
    } catch (error) {
      if (!(error instanceof JsonError)) throw error;
      this.#onParseError(error);
    }
  }

  #onParsed(message: Uint8Array): void {
    const { maxMessageBytes } = this.#limits;
    if (message.length > maxMessageBytes) {
      this.#call.abort(messageTooLarge(message.length, maxMessageBytes));
    } else if (!this.#isEager) {
      this.#result = message;
    } else {
      if (this.#method.kind !== "bidi-stream") this.#stopReadingInput();
      this.#deliver(message);
    }
  }

  #deliver(message: Uint8Array): void {
    this.#call.metrics.received(message.length);
    try {
      this.#dispatch(message);
    } catch (error) {
      // The message is well-formed, but it may be nested too deeply, or have too many elements.
      if (!(error instanceof ProtoError)) throw error;
      this.#call.abort(unmarshalError(error));
    }
  }

  #dispatch(message: Uint8Array): void {
    const method = this.#method;
    switch (method.kind) {
      case "unary":
        method.handle(this.#call, message, 0, message.length);
        return;
      case "server-stream":
        this.#setHandler(method.handle(this.#call, message, 0, message.length));
        return;
      case "bidi-stream":
        (this.#handler as StreamHandler).onMessage(message, 0, message.length);
    }
  }

  /** Stores the handler, unless the method has already ended the call. */
  #setHandler(handler: { onCancel(): void }): void {
    if (!this.#isDone) this.#handler = handler;
  }

  #onParseError(error: JsonError): void {
    if (!this.#isEager) {
      this.#result = error;
      return;
    }
    this.#stopReadingInput();
    if (this.#method.kind === "bidi-stream") (this.#handler as StreamHandler).onEnd();
    else this.#reject(error);
  }

  #reject(error: JsonError): void {
    this.#call.fail(new RpcError(Code.InvalidArgument, error.message));
  }

  #setChargedBytes(bytes: number): void {
    this.#call.memoryAccount.charge(bytes - this.#chargedBytes);
    this.#chargedBytes = bytes;
  }

  #stopReadingInput(): void {
    this.#ignoresInput = true;
    this.#setChargedBytes(0);
  }
}
