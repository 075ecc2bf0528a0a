// Watch coalescing: many client watchers on the same keys share one upstream watch. The proxy opens
// that watch on a cluster member.
//
// Each watcher starts with a dedicated upstream watch, so that a member validates its permissions
// and start revision. Once it has caught up, it merges with the watchers that have the same request
// and auth token, and each event is encoded once for all of them. Events that a watcher has already
// received are filtered out. A client watcher moves between these states:
//
//   create ─► dedicated ── caught up ──► coalesced ──┐
//                 ▲                                  │ the client falls behind
//                 └──── its send queue has drained ◄─┘
//
// No event is stored. A new watcher gets its start revision from a member, never from the proxy.
// If a member fails, the client library's `Watcher` resumes on another member.

import { bufferPool } from "../base/buffer-pool.ts";
import { copyOf } from "../base/copy-bytes.ts";
import { KeyedMap } from "../base/keyed-map.ts";
import { latin1 } from "../base/latin1.ts";
import { Counter, Gauge } from "../base/metrics.ts";
import type { CallEngine, CallOptions } from "../client/rpc/call-engine.ts";
import type { WatchCreate } from "../client/rpc/watch.ts";
import { Watcher } from "../client/rpc/watcher.ts";
import { parseWatchRequest } from "../wire/element-limits.ts";
import { Errors } from "../wire/errors.ts";
import {
  encodeWatchCreateRequest,
  encodeWatchResponse,
  sizeWatchResponse,
  type WatchCreateRequest,
  type WatchRequest,
  type WatchResponse,
  type WatchResponseInit,
  writeWatchResponse,
} from "../wire/generated/codecs/rpc-watch.ts";
import { sizeBig, writeBig } from "../wire/protobuf/writer.ts";
import type { StreamCall, StreamHandler } from "../wire/rpc.ts";
import { Code, RpcError } from "../wire/status.ts";

/** The protobuf tag of WatchResponse.watch_id. */
const WATCH_ID_TAG = 2 << 3;
/** The watch ID in responses that apply to no watcher or to all of them. */
const NO_WATCHER = -1n;
const DUPLICATE_ID = "mvcc: duplicate watch ID provided on the WatchStream";
/**
 * Limits the requests that wait on one stream while a watcher is being created. The limit is high
 * because clients create or cancel all their watchers in one burst. The memory budget limits the
 * total size of these requests.
 */
const MAX_QUEUED_REQUESTS = 100_000;
/** The memory charged per queued request, in addition to its size. */
const REQUEST_OVERHEAD_BYTES = 1024;
/** How often to poll a lagging watch with a progress request. */
const PROGRESS_POLL_MS = 500;
/**
 * Backpressure threshold. A client whose unsent bytes exceed it gets no more messages until they
 * drain.
 */
export const MAX_QUEUED_BYTES: number = 1 << 20;

export class WatchCoalescer {
  /** The number of upstream watchers saved by coalescing. */
  readonly coalescedWatchers: Gauge = new Gauge();
  readonly coalescedResponses: Counter = new Counter();
  readonly upstream: CallEngine;
  /** Strips the namespace prefix from events. */
  readonly translate: (response: WatchResponse) => void;
  /** The shared upstream watches that other watchers can merge into, by request and token. */
  readonly #coalesced = new KeyedMap<string, UpstreamWatch>();

  constructor(upstream: CallEngine, translate: (response: WatchResponse) => void) {
    this.upstream = upstream;
    this.translate = translate;
  }

  /**
   * Serves a client's stream. `translateRequest` adds the namespace prefix to the keys in each
   * encoded request.
   */
  open(
    call: StreamCall,
    options: CallOptions,
    translateRequest: (bytes: Uint8Array) => Uint8Array,
  ): StreamHandler {
    return new ClientStream(this, call, options, translateRequest);
  }

  /** Starts a dedicated upstream watch from the client's next revision. */
  start(client: ClientWatcher): void {
    const watch = new UpstreamWatch(this, client);
    watch.run().catch((error: unknown) => watch.fail(error));
  }

  /**
   * Merges a caught-up watch with the watch that has the same request and token, if there is one.
   * The watch at the lower revision takes over the other's clients, so that none of them misses
   * events. The other watch is closed.
   */
  coalesce(watch: UpstreamWatch): void {
    const other = this.#coalesced.get(watch.coalescingKey);
    if (other === watch) return;
    if (other === undefined) {
      this.#coalesced.set(watch.coalescingKey, watch);
      return;
    }
    const [survivor, merged] =
      other.nextRevision <= watch.nextRevision ? [other, watch] : [watch, other];
    this.#coalesced.set(watch.coalescingKey, survivor);
    const isProgressAwaited = watch.isProgressAwaited || merged.isProgressAwaited;
    for (const client of merged.clients) {
      client.nextRevision = Math.max(client.nextRevision, merged.nextRevision);
      survivor.add(client);
    }
    // Only one more upstream watch is saved, however many clients the closed watch had.
    this.coalescedWatchers.add(1);
    merged.close();
    // Repeat the closed watch's progress request. A request after every merge would take quadratic
    // time, because each response visits all clients.
    if (isProgressAwaited) survivor.requestProgress();
  }

  stopAcceptingMerges(watch: UpstreamWatch): void {
    if (this.#coalesced.get(watch.coalescingKey) === watch)
      this.#coalesced.delete(watch.coalescingKey);
  }
}

/** One upstream watch, which serves one or more client watchers. */
class UpstreamWatch {
  readonly coalescingKey: string;
  readonly clients: Set<ClientWatcher> = new Set();
  /** All events before this revision have been delivered. */
  nextRevision: number;
  readonly #coalescer: WatchCoalescer;
  readonly #watcher: Watcher;
  #isLagging = false;

  constructor(coalescer: WatchCoalescer, client: ClientWatcher) {
    this.#coalescer = coalescer;
    this.coalescingKey = client.coalescingKey;
    this.nextRevision = client.nextRevision;
    const create = { ...client.create, startRevision: client.nextRevision };
    this.#watcher = new Watcher(coalescer.upstream, create, client.stream.options);
    this.add(client);
  }

  get isProgressAwaited(): boolean {
    return [...this.clients].some((client) => client.stream.awaitsProgressOf(client));
  }

  add(client: ClientWatcher): void {
    client.watch = this;
    this.clients.add(client);
  }

  remove(client: ClientWatcher): void {
    this.clients.delete(client);
    client.watch = undefined;
    if (this.clients.size === 0) this.close();
    else this.#coalescer.coalescedWatchers.add(-1);
  }

  close(): void {
    this.clients.clear();
    this.#coalescer.stopAcceptingMerges(this);
    this.#watcher.close();
  }

  fail(error: unknown): void {
    for (const { stream } of [...this.clients]) stream.fail(error);
  }

  requestProgress(): void {
    this.#watcher.requestProgress();
  }

  async run(): Promise<void> {
    this.#watcher.created
      .then((response) => this.#onCreated(response))
      .catch((error: unknown) => this.fail(error));
    for (;;) {
      const response = await this.#watcher.next();
      if (response === undefined) return;
      for (const { stream } of this.clients) stream.header = response.header;
      if (response.canceled) this.#end(response);
      else if (response.events.length === 0) this.#forwardProgress(response);
      else this.#deliver(response);
      await this.#applyBackpressure();
    }
  }

  #onCreated(response: WatchResponse): void {
    const upcomingRevision = response.header!.revision + 1;
    const hasCaughtUp = this.nextRevision === 0 || this.nextRevision >= upcomingRevision;
    if (this.nextRevision === 0) this.nextRevision = upcomingRevision;
    for (const client of this.clients) {
      client.nextRevision = this.nextRevision;
      client.onCreated(response);
    }
    if (this.clients.size === 0) return;
    if (hasCaughtUp) this.#coalescer.coalesce(this);
    else this.#catchUp();
  }

  /** Polls with progress requests, which a member ignores until the watch has caught up. */
  #catchUp(): void {
    this.#isLagging = true;
    const poll = (): void => {
      if (!this.#isLagging || this.clients.size === 0) return;
      this.requestProgress();
      this.#coalescer.upstream.clock.after(PROGRESS_POLL_MS, poll).unref?.();
    };
    poll();
  }

  #deliver(response: WatchResponse): void {
    const firstRevision = response.events[0]!.kv!.modRevision;
    this.nextRevision = response.events.at(-1)!.kv!.modRevision + 1;
    this.#coalescer.translate(response);
    this.#coalescer.coalescedResponses.add(this.clients.size - 1);
    // Encode once, without a watch ID (protobuf omits 0). `sendEncoded` appends each client's ID.
    const shared = { ...response, watchId: 0n };
    const buffer = bufferPool.acquire(sizeWatchResponse(shared));
    const message = buffer.subarray(0, writeWatchResponse(shared, buffer, 0));
    for (const client of this.clients) {
      if (firstRevision >= client.nextRevision) client.stream.sendEncoded(client.id, message);
      else client.sendUnseen(response);
    }
    bufferPool.release(buffer);
  }

  /** Forwards a progress notification. */
  #forwardProgress(response: WatchResponse): void {
    const { revision } = response.header!;
    this.nextRevision = Math.max(this.nextRevision, revision + 1);
    const isRequested = response.watchId === NO_WATCHER;
    for (const client of this.clients) {
      const seen = Math.max(revision, client.nextRevision - 1);
      if (isRequested) client.stream.recordProgress(client, seen);
      else {
        const header = { ...response.header!, revision: seen };
        client.stream.send({ header, watchId: client.id });
      }
    }
    if (!isRequested) return;
    this.#isLagging = false;
    this.#coalescer.coalesce(this);
  }

  /** Forwards the member's rejection or cancellation of the watch. */
  #end(response: WatchResponse): void {
    for (const client of [...this.clients]) {
      this.remove(client);
      client.onEnded(response);
    }
  }

  /**
   * Applies backpressure to slow clients. A dedicated watch is paused. A client that shares a watch
   * is detached from it, and gets a dedicated watch once its send queue has drained.
   */
  async #applyBackpressure(): Promise<void> {
    for (const client of [...this.clients]) {
      const { stream } = client;
      if (stream.call.queuedBytes <= MAX_QUEUED_BYTES) continue;
      if (this.clients.size === 1) {
        this.#coalescer.stopAcceptingMerges(this);
        await stream.drained();
        this.#catchUp();
        return;
      }
      client.nextRevision = Math.max(client.nextRevision, this.nextRevision);
      this.remove(client);
      void stream.drained().then(() => {
        if (stream.has(client)) this.#coalescer.start(client);
      });
    }
  }
}

/** A watcher as its client sees it. */
class ClientWatcher {
  readonly stream: ClientStream;
  readonly create: WatchCreate;
  /** Identifies the request and its call options. Watchers with the same value can be coalesced. */
  readonly coalescingKey: string;
  /** Resolves when the response to the create request was sent, or the stream was closed. */
  readonly createResponseSent: Promise<void>;
  onCreateResponseSent: () => void = () => {};
  #isCreated = false;
  id: bigint;
  /**
   * The client has received all events before this revision. 0 means that the watch starts from
   * now, and that its revision is not known yet.
   */
  nextRevision: number;
  watch: UpstreamWatch | undefined;

  constructor(stream: ClientStream, request: WatchCreateRequest) {
    this.stream = stream;
    this.id = request.watchId;
    this.nextRevision = request.startRevision;
    // The client library reassembles fragments.
    this.create = { ...request, watchId: 0n, startRevision: 0, fragment: false };
    const { token = "", requireLeader = false } = stream.options;
    const bytes = encodeWatchCreateRequest(this.create);
    this.coalescingKey = `${token} ${requireLeader} ${latin1(bytes)}`;
    this.createResponseSent = new Promise((resolve) => {
      this.onCreateResponseSent = resolve;
    });
  }

  onCreated({ header }: WatchResponse): void {
    // A slow client that was detached gets a new upstream watch, but must not see a second
    // `created` response.
    if (this.#isCreated) return;
    this.#isCreated = true;
    this.stream.header = header;
    this.stream.register(this);
    this.stream.send({ header, watchId: this.id, created: true });
    this.onCreateResponseSent();
  }

  onEnded({ header, compactRevision, cancelReason }: WatchResponse): void {
    // If the member rejected the watcher, this response also answers the create request.
    const created = !this.#isCreated;
    const watchId = created ? NO_WATCHER : this.id;
    if (cancelReason === Errors.NoLeader.message) this.stream.fail(Errors.NoLeader);
    else if (!created && compactRevision === 0) {
      // The watch could not be resumed, usually because the client's token has expired. Only the
      // client can get a new token. Fail the stream with `Unavailable`, which makes the client
      // reconnect and resume. Canceling the watcher would not work, because etcd's client would
      // take the response for the confirmation of its own cancel request.
      this.stream.fail(new RpcError(Code.Unavailable, `failed to resume watch: ${cancelReason}`));
    } else {
      const rest = { compactRevision, cancelReason };
      this.stream.send({ header, watchId, created, canceled: true, ...rest });
      this.stream.unregister(this);
    }
    this.onCreateResponseSent();
  }

  /**
   * Sends the response without the events that the client already received from its previous
   * upstream watch.
   */
  sendUnseen(response: WatchResponse): void {
    const events = response.events.filter(({ kv }) => kv!.modRevision >= this.nextRevision);
    if (events.length > 0) this.stream.send({ ...response, watchId: this.id, events });
  }
}

/** A client's watch stream. Its requests are handled sequentially. */
class ClientStream implements StreamHandler {
  readonly call: StreamCall;
  readonly options: CallOptions;
  readonly #coalescer: WatchCoalescer;
  readonly #translateRequest: (bytes: Uint8Array) => Uint8Array;
  readonly #watchers = new KeyedMap<bigint, ClientWatcher>();
  #nextId = 0n;
  /** Resolves when all requests received so far have been handled. */
  #lastRequest: Promise<void> = Promise.resolve();
  #queuedRequests = 0;
  /** The watcher that is being created. */
  #pendingWatcher: ClientWatcher | undefined;
  #isClosed = false;
  #drained: Promise<void> | undefined;
  /** The header of the latest response. */
  header: WatchResponse["header"];
  /**
   * For a pending progress request: the watchers that have not reported yet, and the lowest
   * revision reported so far.
   */
  #unreported = new Set<ClientWatcher>();
  #reportedRevision = 0;

  constructor(
    coalescer: WatchCoalescer,
    call: StreamCall,
    options: CallOptions,
    translateRequest: (bytes: Uint8Array) => Uint8Array,
  ) {
    this.#coalescer = coalescer;
    this.call = call;
    this.options = options;
    this.#translateRequest = translateRequest;
  }

  onMessage(bytes: Uint8Array, start: number, end: number): void {
    // Copy, because the parsed request keeps views into the connection's buffer.
    const request = parseWatchRequest(this.#translateRequest(copyOf(bytes, start, end)));
    if (++this.#queuedRequests > MAX_QUEUED_REQUESTS) this.fail(Errors.RequestTooManyRequests);
    const sizeBytes = end - start + REQUEST_OVERHEAD_BYTES;
    this.call.charge?.(sizeBytes);
    this.#lastRequest = this.#lastRequest.then(async () => {
      if (!this.#isClosed) await this.#handle(request);
      this.#queuedRequests--;
      this.call.charge?.(-sizeBytes);
    });
  }

  /** Does nothing, because a client that has half-closed its stream still receives events. */
  onEnd(): void {}

  onCancel(): void {
    this.#isClosed = true;
    this.#pendingWatcher?.watch?.remove(this.#pendingWatcher);
    // No response will be sent. Release `#create`, which is waiting for one.
    this.#pendingWatcher?.onCreateResponseSent();
    for (const watcher of this.#watchers.values()) watcher.watch?.remove(watcher);
    this.#watchers.clear();
  }

  fail(error: unknown): void {
    if (this.#isClosed) return;
    this.onCancel();
    this.call.fail(error instanceof RpcError ? error : new RpcError(Code.Internal, `${error}`));
  }

  /**
   * Resolves when the send queue has drained. All waiters share one promise, because a call allows
   * only one drain callback.
   */
  drained(): Promise<void> {
    this.#drained ??= new Promise((resolve) => {
      this.call.whenDrained(MAX_QUEUED_BYTES / 2, () => {
        this.#drained = undefined;
        resolve();
      });
    });
    return this.#drained;
  }

  has(watcher: ClientWatcher): boolean {
    return this.#watchers.get(watcher.id) === watcher;
  }

  /** Assigns an ID to a new watcher. */
  register(watcher: ClientWatcher): void {
    if (watcher.id === 0n) {
      while (this.#watchers.has(this.#nextId)) this.#nextId++;
      watcher.id = this.#nextId++;
    }
    this.#watchers.set(watcher.id, watcher);
  }

  /** Removes a watcher after its cancellation was sent to the client. */
  unregister(watcher: ClientWatcher): void {
    if (this.has(watcher)) this.#watchers.delete(watcher.id);
    // A pending progress request must not wait for this watcher.
    this.recordProgress(watcher, Number.POSITIVE_INFINITY);
  }

  send(response: WatchResponseInit): void {
    // The ID 0 appends nothing, because `response` already contains the watch ID.
    this.sendEncoded(0n, encodeWatchResponse(response));
  }

  awaitsProgressOf(watcher: ClientWatcher): boolean {
    return this.#unreported.has(watcher);
  }

  /** Records a watcher's progress. Sends one notification when all watchers have reported. */
  recordProgress(watcher: ClientWatcher, revision: number): void {
    if (!this.#unreported.delete(watcher)) return;
    this.#reportedRevision = Math.min(this.#reportedRevision, revision);
    if (this.#unreported.size > 0 || this.#reportedRevision === Number.POSITIVE_INFINITY) return;
    const header = { ...this.header!, revision: this.#reportedRevision };
    this.send({ header, watchId: NO_WATCHER });
  }

  /**
   * Sends a shared, pre-encoded response to one watcher. Protobuf allows any field order, so the
   * watch ID is appended.
   */
  sendEncoded(id: bigint, message: Uint8Array): void {
    const offset = this.call.reserve(message.length + (id === 0n ? 0 : 1 + sizeBig(id)));
    const { buffer } = this.call;
    buffer.set(message, offset);
    if (id !== 0n) {
      buffer[offset + message.length] = WATCH_ID_TAG;
      writeBig(buffer, offset + message.length + 1, id);
    }
    this.call.sendMessage();
  }

  async #handle({ createRequest, cancelRequest, progressRequest }: WatchRequest): Promise<void> {
    if (createRequest !== undefined) await this.#create(createRequest);
    else if (cancelRequest !== undefined) this.#cancel(cancelRequest.watchId);
    else if (progressRequest !== undefined) {
      this.#unreported = new Set(this.#watchers.values());
      this.#reportedRevision = Number.POSITIVE_INFINITY;
      for (const { watch } of this.#unreported) watch?.requestProgress();
    }
  }

  /**
   * Creates a watcher. Later requests wait for it, because clients match responses to create
   * requests by their order.
   */
  async #create(request: WatchCreateRequest): Promise<void> {
    if (request.watchId !== 0n && this.#watchers.has(request.watchId)) {
      const rejection = { created: true, canceled: true, cancelReason: DUPLICATE_ID };
      this.send({ header: this.header, watchId: NO_WATCHER, ...rejection });
      return;
    }
    this.#pendingWatcher = new ClientWatcher(this, request);
    this.#coalescer.start(this.#pendingWatcher);
    await this.#pendingWatcher.createResponseSent;
    this.#pendingWatcher = undefined;
  }

  #cancel(id: bigint): void {
    const watcher = this.#watchers.get(id);
    if (watcher === undefined) return;
    watcher.watch?.remove(watcher);
    this.send({ header: this.header, watchId: id, canceled: true });
    this.unregister(watcher);
  }
}
