// Multiplexes a client's watchers on one gRPC stream, as etcd's client does. Servers and proxies
// limit the streams per connection (nginx to 128), so a stream per watcher would exhaust them.
//
// Each `Watcher` gets a `WatchSubscription`, which behaves like a stream that carries only that
// watcher. `Watcher` therefore handles resuming, retrying and token renewal in the same way for a
// shared stream as for a dedicated stream.
//
// - A slow consumer must not stall the others, and must not buffer without limit. When its buffer
//   is full its subscription ends, and its `Watcher` resumes from the next revision after it has
//   drained the buffer.
// - A stream keeps the token with which it was opened. When the server rejects that token, new
//   watchers go to a new stream.
// - Progress requests are not supported. A progress response applies to the whole stream. It can
//   arrive before the past events of a watcher that was created after the request. That watcher
//   would consider itself up to date, and would skip those events if it had to resume.

import { Fifo } from "../../base/fifo.ts";
import { offAbort, onAbort } from "../../base/on-abort.ts";
import { CONTEXT_CANCELED } from "../../net/grpc/client-errors.ts";
import type { WatchResponse } from "../../wire/generated/codecs/rpc-watch.ts";
import type { CallEngine } from "./call-engine.ts";
import { parseTokenError, type WatchCreate, type WatchStream, watchMethod } from "./watch.ts";

/**
 * The maximum size of a watcher's unread responses. It equals the flow-control window of a
 * dedicated stream.
 */
const MAX_BUFFERED_BYTES = 4 << 20;
/**
 * Estimated memory overheads. Each response retains the read buffer from which it was decoded, and
 * each event consists of several objects.
 */
const RESPONSE_OVERHEAD_BYTES = 4096;
const EVENT_OVERHEAD_BYTES = 256;

/**
 * The first watch ID that we request. Responses are matched to create requests by their order.
 * etcd's grpc-proxy may reorder them, so create requests are sent one at a time until we know that
 * the server is not that proxy. We detect the proxy by its watch IDs: it ignores the large IDs that
 * we choose and counts from 0.
 */
const FIRST_WATCH_ID = 2n ** 30n;
/** The maximum number of in-flight create requests if the server is not that proxy. */
const MAX_PIPELINED_CREATES = 100;

/**
 * The maximum number of retired streams. A stream is retired when the server rejects its token: it
 * keeps its existing watchers but accepts no new watchers. We avoid moving the existing watchers to
 * a new stream, because a watcher that rarely gets events would resume from an old revision, which
 * may have been compacted.
 */
const MAX_RETIRED_STREAMS = 8;

/** The streams of one client. */
interface StreamPool {
  /** The stream that accepts new watchers. */
  current: SharedStream | undefined;
  /** The streams whose token was rejected, oldest first. */
  readonly retired: Set<SharedStream>;
}

const pools = new WeakMap<CallEngine, StreamPool>();

/** One watcher on the shared stream of a client. */
export class WatchSubscription {
  readonly createRequest: WatchCreate;
  /** Undefined until the server has created the watcher. */
  watchId: bigint | undefined;
  readonly #stream: SharedStream;
  readonly #signal: AbortSignal | undefined;
  readonly #buffer = new Fifo<WatchResponse>();
  #bufferedBytes = 0;
  #isEnded = false;
  #error: unknown;
  #wake: () => void = () => {};

  constructor(engine: CallEngine, create: WatchCreate, signal: AbortSignal | undefined) {
    const pool = pools.get(engine) ?? { current: undefined, retired: new Set() };
    pools.set(engine, pool);
    pool.current ??= new SharedStream(engine, pool);
    this.createRequest = create;
    this.#stream = pool.current;
    this.#signal = signal;
    this.#stream.add(this);
    if (signal?.aborted) this.cancel();
    else if (signal !== undefined) onAbort(signal, this.cancel);
  }

  get isFull(): boolean {
    return this.#bufferedBytes >= MAX_BUFFERED_BYTES;
  }

  /** Returns the next response; undefined if the watcher must be recreated. @throws RpcError */
  async next(): Promise<WatchResponse | undefined> {
    while (this.#buffer.length === 0) {
      if (this.#error !== undefined) throw this.#error;
      if (this.#isEnded) return undefined;
      await new Promise<void>((resolve) => {
        this.#wake = resolve;
      });
    }
    const response = this.#buffer.shift();
    this.#bufferedBytes -= estimateResponseBytes(response);
    this.#stream.resumeReading();
    return response;
  }

  readonly cancel = (): void => this.end(CONTEXT_CANCELED);

  push(response: WatchResponse): void {
    this.#buffer.push(response);
    this.#bufferedBytes += estimateResponseBytes(response);
    this.#wake();
  }

  /**
   * Removes this subscription from the shared stream. Buffered responses are still delivered, then
   * the error if there is one.
   */
  end(error?: unknown): void {
    if (this.#isEnded) return;
    this.#isEnded = true;
    this.#error = error;
    if (this.#signal !== undefined) offAbort(this.#signal, this.cancel);
    this.#stream.remove(this);
    this.#wake();
  }
}

/** A gRPC stream that stays open for as long as it has subscriptions. */
class SharedStream {
  /**
   * Resumes reading from the stream if it was paused because its only watcher's buffer was full.
   */
  resumeReading: () => void = () => {};
  readonly #engine: CallEngine;
  readonly #pool: StreamPool;
  readonly #closed = new AbortController();
  readonly #subscriptions = new Set<WatchSubscription>();
  readonly #byWatchId = new Map<bigint, WatchSubscription>();
  readonly #unsentCreates = new Set<WatchSubscription>();
  /** Create requests that await a response, even if their subscription has ended. */
  readonly #inFlightCreates = new Fifo<WatchSubscription>();
  #maxInFlight = 1;
  #nextWatchId = FIRST_WATCH_ID;
  #stream: WatchStream | undefined;

  constructor(engine: CallEngine, pool: StreamPool) {
    this.#engine = engine;
    this.#pool = pool;
    this.#receive().then(
      () => this.#close(),
      (error: unknown) => this.#close(error),
    );
  }

  add(subscription: WatchSubscription): void {
    this.#subscriptions.add(subscription);
    this.#unsentCreates.add(subscription);
    this.#sendCreates();
    // Reading may be paused for a single slow watcher, which must not stall the new one.
    this.resumeReading();
  }

  remove(subscription: WatchSubscription): void {
    if (this.#closed.signal.aborted) return;
    this.#subscriptions.delete(subscription);
    this.#unsentCreates.delete(subscription);
    if (this.#subscriptions.size === 0) this.#close();
    else if (subscription.watchId !== undefined) this.#cancel(subscription.watchId);
  }

  async #receive(): Promise<void> {
    const { signal } = this.#closed;
    const stream = await this.#engine.stream(watchMethod, { signal });
    this.#stream = stream;
    this.#sendCreates();
    for (
      let response = await stream.next();
      response && !signal.aborted;
      response = await stream.next()
    ) {
      const subscription = this.#byWatchId.get(response.watchId);
      if (response.created) this.#onCreated(response);
      else if (subscription?.isFull) subscription.end();
      else subscription?.push(response);
      // If the stream has only one watcher, pausing it stalls no other. So when that watcher's
      // buffer is full, stop reading instead of ending its subscription. HTTP/2 flow control then
      // slows the server down.
      while (subscription?.isFull && this.#isAlone(subscription)) {
        await new Promise<void>((resolve) => {
          this.resumeReading = resolve;
        });
      }
    }
  }

  #isAlone(subscription: WatchSubscription): boolean {
    return this.#subscriptions.size === 1 && this.#subscriptions.has(subscription);
  }

  #sendCreates(): void {
    for (const subscription of this.#unsentCreates) {
      if (this.#stream === undefined || this.#inFlightCreates.length >= this.#maxInFlight) return;
      this.#unsentCreates.delete(subscription);
      this.#inFlightCreates.push(subscription);
      const watchId = this.#nextWatchId++;
      this.#stream.send({ createRequest: { ...subscription.createRequest, watchId } });
    }
  }

  #onCreated(response: WatchResponse): void {
    if (this.#inFlightCreates.length === 0) return;
    const subscription = this.#inFlightCreates.shift();
    const { watchId, canceled, cancelReason } = response;
    if (watchId >= FIRST_WATCH_ID) this.#maxInFlight = MAX_PIPELINED_CREATES;
    if (!this.#subscriptions.has(subscription)) {
      if (!canceled) this.#cancel(watchId);
    } else {
      subscription.push(response);
      if (!canceled) {
        subscription.watchId = watchId;
        this.#byWatchId.set(watchId, subscription);
      } else if (this.#engine.discardTokenIfRejected(parseTokenError(cancelReason))) this.#retire();
    }
    this.#sendCreates();
  }

  #cancel(watchId: bigint): void {
    this.#byWatchId.delete(watchId);
    this.#stream?.send({ cancelRequest: { watchId } });
  }

  /** Keeps the established watchers, and moves pending and future watchers to a new stream. */
  #retire(): void {
    const { retired } = this.#pool;
    this.#pool.current = undefined;
    retired.add(this);
    for (const subscription of this.#subscriptions)
      if (subscription.watchId === undefined) subscription.end();
    const [oldest] = retired;
    if (retired.size > MAX_RETIRED_STREAMS) oldest!.#close();
  }

  #close(error?: unknown): void {
    if (this.#pool.current === this) this.#pool.current = undefined;
    this.#pool.retired.delete(this);
    this.#closed.abort();
    for (const subscription of this.#subscriptions) subscription.end(error);
    this.#subscriptions.clear();
    this.resumeReading();
  }
}

/** Returns the memory that a decoded response retains. */
export function estimateResponseBytes({ events }: WatchResponse): number {
  let bytes = RESPONSE_OVERHEAD_BYTES;
  for (const { kv, prevKv } of events) {
    bytes += EVENT_OVERHEAD_BYTES + (kv?.key.length ?? 0) + (kv?.value.length ?? 0);
    bytes += prevKv?.value.length ?? 0;
  }
  return bytes;
}
