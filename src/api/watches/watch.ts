// The etcdserverpb.Watch service. One stream multiplexes many watchers. This file handles control
// requests, and state/watch sends the events on the same stream. The requests and their responses
// are:
//
//   create   → created. A rejected watcher is reported as created and canceled, with ID -1 and a
//              reason. Permissions are checked here, and again whenever a permission is revoked.
//   cancel   → canceled. Unknown IDs are ignored.
//   progress → the revision up to which all of the stream's watchers are synced (ID -1)
//
// A restore can move the revision backward, and a watch that resumes in the future would skip every
// change up to its start. So after a restore, a watch that starts too far ahead is canceled as
// after a compaction. In any other cluster, it waits for its revision, as in etcd.

import { copyOf } from "../../base/copy-bytes.ts";
import { Fifo } from "../../base/fifo.ts";
import { KeyedSet } from "../../base/keyed-map.ts";
import { latin1 } from "../../base/latin1.ts";
import type { Timer } from "../../io/io.ts";
import type { MemoryAdmission } from "../../server/admission/memory-admission.ts";
import type { Authentication } from "../../server/auth/authentication.ts";
import type { AuthorizedCall, Reauthorizer } from "../../server/auth/reauthorizer.ts";
import type { ActivityRecorder } from "../../server/recorders.ts";
import { toInternalError } from "../../server/replication/internal-error.ts";
import type { ReadBarrier } from "../../server/replication/reads.ts";
import type { WatchScheduler } from "../../server/watch-scheduler.ts";
import type { PermissionChecker } from "../../state/auth/permissions.ts";
import type { WatchableStore } from "../../state/watch/watchable-store.ts";
import { type Watcher, WatchFlag, type WatchStream } from "../../state/watch/watcher.ts";
import { parseWatchRequest } from "../../wire/element-limits.ts";
import { Errors } from "../../wire/errors.ts";
import {
  FilterType,
  sizeWatchResponse,
  type WatchCreateRequest,
  type WatchRequest,
  type WatchResponseInit,
  writeWatchResponse,
} from "../../wire/generated/messages/rpc-watch.ts";
import { Paths } from "../../wire/generated/services.ts";
import type { ClientInfo, Method, StreamCall, StreamHandler } from "../../wire/rpc.ts";
import { Code, RpcError } from "../../wire/status.ts";
import { statusText } from "../../wire/status-text.ts";
import type { ServiceContext } from "../common/context.ts";
import { type Encoder, sendStreamMessage } from "../common/send.ts";

/** What the Watch service needs from the member. */
interface WatchBackend extends ServiceContext {
  readonly reads: ReadBarrier;
  readonly auth: Authentication;
  readonly permissions: Pick<PermissionChecker, "checkKeys">;
  readonly watch: WatchableStore;
  readonly watchScheduler: WatchScheduler;
  readonly memory: Pick<MemoryAdmission, "checkWatcher">;
  /** Returns by how many revisions the start of a watch may exceed the current revision. */
  readonly maxWatchLead: () => number;
  readonly activity: Pick<ActivityRecorder, "watchCalls">;
}

/** The watch ID in responses that apply to no watcher or to all watchers. */
const NO_WATCHER = -1n;

const EMPTY_RANGE = "mvcc: watcher range is empty";
const DUPLICATE_ID = "mvcc: duplicate watch ID provided on the WatchStream";
const COMPACTED = "etcdserver: mvcc: required revision has been compacted";

const interrupted = new RpcError(
  Code.Unavailable,
  "etcdserver: a large watch response was interrupted, because its history had to be released",
);

const encoder: Encoder<WatchResponseInit> = { size: sizeWatchResponse, write: writeWatchResponse };

/**
 * If a create request fails its permission check on a lagging member, the member catches up and
 * checks again. This is the maximum number of later requests that the stream queues in the
 * meantime. The limit is high because clients create or cancel all their watchers in one burst. The
 * queued bytes are limited separately, by the client's memory budget.
 */
const MAX_QUEUED_REQUESTS = 100_000;
/**
 * The bytes that each queued request counts against the memory budget, in addition to its encoded
 * size.
 */
export const QUEUED_REQUEST_OVERHEAD_BYTES = 512;
/** Queued requests handled per event-loop iteration. */
const REPLAY_BATCH_SIZE = 1000;

/** The number of watchers that a stream remembers after the member has canceled them. */
const MAX_CANCELED_IDS = 1000;

/** Progress requests are coalesced on a stream whose number of watchers exceeds this threshold. */
const PROGRESS_COALESCING_THRESHOLD = 100;
/** Maximum watchers checked for a progress notification per event-loop iteration. */
const PROGRESS_BATCH_SIZE = 4000;

export function watchMethods(member: WatchBackend, reauthorizer: Reauthorizer): [string, Method][] {
  const open = (call: StreamCall): StreamHandler => new WatchCall(member, call, reauthorizer);
  return [[Paths.Watch.Watch, { kind: "bidi-stream", open }]];
}

interface QueuedRequest {
  readonly request: WatchRequest;
  readonly sizeBytes: number;
  /** How many catch-ups (see `#catchUp`) had been started when the request arrived. */
  readonly catchUpCount: number;
}

class WatchCall implements StreamHandler, AuthorizedCall {
  readonly stream: WatchStream;
  username = "";
  readonly #member: WatchBackend;
  readonly #call: StreamCall;
  readonly #reauthorizer: Reauthorizer;
  /**
   * The latest watchers that the member has canceled. etcd keeps a compacted watcher until its
   * client cancels it too, so a client may wait for the response to that request.
   */
  #canceledIds: Set<bigint> | undefined;
  #timer: Timer | undefined;
  #isProgressScheduled = false;
  /** True if the current round of periodic notifications has found a watcher that wants them. */
  #isProgressWanted = false;
  /**
   * Requests queued while a create request waits for the member to catch up; otherwise undefined.
   */
  #queued: Fifo<QueuedRequest> | undefined;
  #queuedBytes = 0;
  /** The responses that wait for the end of `WatchStream.transfer`. */
  readonly #heldResponses: WatchResponseInit[] = [];
  /** The request that waits in `#catchUp`. It is a field, so that canceling frees its memory. */
  #deniedRequest: WatchCreateRequest | undefined;
  /** The number of catch-ups started so far, which is also the latest one's sequence number. */
  #catchUpCount = 0;
  /** The sequence number of the last catch-up that succeeded. */
  #lastSuccessfulCatchUp = 0;

  constructor(member: WatchBackend, call: StreamCall, reauthorizer: Reauthorizer) {
    this.#member = member;
    this.#call = call;
    this.#reauthorizer = reauthorizer;
    reauthorizer.add(this);
    member.activity.watchCalls.add(this);
    this.stream = member.watch.openStream(call, (id, compactRevision) =>
      this.#reportCompacted(id, compactRevision),
    );
    this.stream.onError = (error) => {
      const fields = { method: Paths.Watch.Watch, "remote-addr": call.remoteAddress };
      this.fail(toInternalError(member.log, error, fields));
    };
    this.stream.onInterrupted = () => this.fail(interrupted);
    this.stream.onRefused = (id, cancelReason) => {
      this.#rememberCanceled(id);
      this.#respond(id, { canceled: true, cancelReason });
    };
    this.stream.onTransferEnded = () => {
      for (const response of this.#takeHeldResponses()) this.#send(response);
    };
  }

  /** Reports a watcher that was removed because the history that it needs is gone. */
  #reportCompacted(watchId: bigint, compactRevision: number): void {
    this.#rememberCanceled(watchId);
    // As in etcd, the header has no revision.
    this.#send({
      header: this.#member.headers.encode(0),
      watchId,
      canceled: true,
      compactRevision,
    });
  }

  #rememberCanceled(id: bigint): void {
    const ids = (this.#canceledIds ??= new KeyedSet()).add(id);
    if (ids.size > MAX_CANCELED_IDS) ids.delete(ids.values().next().value!);
  }

  onMessage(bytes: Uint8Array, start: number, end: number): void {
    const startMs = this.#member.clock.monotonicMs();
    if (this.#queued === undefined) this.#handle(parseWatchRequest(bytes, start, end));
    else if (this.#queued.length === MAX_QUEUED_REQUESTS) this.fail(Errors.RequestTooManyRequests);
    else {
      const request = parseWatchRequest(copyOf(bytes, start, end));
      const sizeBytes = end - start + QUEUED_REQUEST_OVERHEAD_BYTES;
      this.#queued.push({ request, sizeBytes, catchUpCount: this.#catchUpCount });
      this.#charge(sizeBytes);
    }
    const tookMs = this.#member.clock.monotonicMs() - startMs;
    this.#member.watchScheduler.metrics.controlSeconds.observe(tookMs / 1000);
  }

  get clientInfo(): ClientInfo {
    return this.#call.clientInfo;
  }

  /** The watched ranges, which `Reauthorizer` checks again when a permission is revoked. */
  get ranges(): WatchStream["watchers"] {
    return this.stream.watchers;
  }

  /** The client has half-closed the stream and still receives events. */
  onEnd(): void {}

  onCancel(): void {
    this.#queued = undefined;
    this.#deniedRequest = undefined;
    this.#takeHeldResponses();
    this.#charge(-this.#queuedBytes);
    this.#timer?.cancel();
    this.#reauthorizer.delete(this);
    this.#member.activity.watchCalls.delete(this);
    this.#member.watch.closeStream(this.stream);
  }

  /** Ends the stream. */
  fail(error: RpcError): void {
    this.onCancel();
    this.#call.fail(error);
  }

  /**
   * Handles a request. `isCaughtUp` is true if this member has applied all entries that were
   * committed before `request` arrived.
   */
  #handle(request: WatchRequest, isCaughtUp = false): void {
    const { createRequest, cancelRequest } = request;
    if (createRequest !== undefined) {
      const rejection = this.#authorize(createRequest);
      const { reads } = this.#member;
      const mayBeWrong =
        rejection === null
          ? this.#startsInLostHistory(createRequest) && !reads.isReady
          : reads.mayBeStale;
      if (mayBeWrong && !isCaughtUp) this.#catchUp(createRequest);
      else this.#create(createRequest, rejection);
    } else if (cancelRequest !== undefined) this.#cancel(cancelRequest.watchId);
    else if (request.progressRequest !== undefined) this.#handleProgressRequest();
  }

  /** The result is final only if this member has caught up. */
  #startsInLostHistory({ startRevision }: WatchCreateRequest): boolean {
    const lead = startRevision - this.#member.mvcc.currentRevision;
    // The limit is at least 1, and reading it costs a lookup in the database.
    return lead > 1 && lead > this.#member.maxWatchLead();
  }

  /**
   * Waits until this member has applied all committed entries, as for a linearizable read (a read
   * barrier), and then repeats the permission check and handles the create request. The user or
   * role, or the start revision, may be in entries that were not applied yet. Later requests are
   * queued meanwhile.
   */
  #catchUp(request: WatchCreateRequest): void {
    // Copy the key and range end, because the decoded request points into the socket's read buffer.
    const [key, rangeEnd] = [new Uint8Array(request.key), new Uint8Array(request.rangeEnd)];
    const sizeBytes = key.length + rangeEnd.length + 8 * request.filters.length;
    this.#deniedRequest = { ...request, key, rangeEnd };
    this.#charge(sizeBytes);
    this.#queued ??= new Fifo();
    this.#catchUpCount++;
    const resume = (): void => {
      const denied = this.#deniedRequest;
      this.#deniedRequest = undefined;
      if (denied === undefined || this.stream.isClosed) return;
      this.#charge(-sizeBytes);
      this.#create(denied, this.#authorize(denied));
      this.#handleQueuedRequests();
    };
    const ready = (): void => {
      this.#lastSuccessfulCatchUp = this.#catchUpCount;
      resume();
    };
    const fail = (error: RpcError): void => {
      // Without a quorum, it is unknown whether the revision exists, so the client has to retry.
      if (this.#deniedRequest && this.#startsInLostHistory(this.#deniedRequest)) this.fail(error);
      else resume();
    };
    this.#member.reads.wait({ ready, fail });
  }

  /** Handles queued requests in order, until one of them needs another read barrier. */
  #handleQueuedRequests(): void {
    for (let count = 0; this.#queued !== undefined && this.#deniedRequest === undefined; count++) {
      if (this.#queued.length === 0) this.#queued = undefined;
      else if (count === REPLAY_BATCH_SIZE) {
        this.#member.clock.jobs.clients.enqueue(() => this.#handleQueuedRequests());
        return;
      } else {
        const { request, sizeBytes, catchUpCount } = this.#queued.shift();
        this.#charge(-sizeBytes);
        this.#handle(request, /* isCaughtUp */ catchUpCount < this.#lastSuccessfulCatchUp);
      }
    }
  }

  /** Counts queued bytes toward the client's memory budget. A negative value releases them. */
  #charge(bytes: number): void {
    this.#queuedBytes += bytes;
    this.#call.charge?.(bytes);
  }

  /**
   * Returns the reason why the stream's user may not read the range of a new watcher, or null if
   * there is none.
   */
  #authorize({ key, rangeEnd }: WatchCreateRequest): RpcError | null {
    const { auth, permissions } = this.#member;
    if (!auth.isEnabled) return null;
    const authInfo = auth.identify(this.#call);
    if (authInfo instanceof RpcError) return authInfo;
    this.username = authInfo.username;
    const from = key.length === 0 ? "\0" : latin1(key);
    const to = latin1(rangeEnd);
    return auth.checkUser(authInfo) ?? permissions.checkKeys(authInfo, "read", from, to);
  }

  #create(request: WatchCreateRequest, authError: RpcError | null): void {
    const range = watchedRange(request.key, request.rangeEnd);
    const rejection = this.#rejectionReason(request, range, authError);
    if (rejection !== undefined) {
      this.#respond(NO_WATCHER, { created: true, canceled: true, cancelReason: rejection });
      return;
    }
    const watcher = this.#member.watch.create(this.stream, {
      from: range!.from,
      to: range!.to,
      flags: watchFlags(request),
      startRevision: request.startRevision,
      id: request.watchId,
    });
    this.#send({ header: this.#member.headers.encode(), watchId: watcher.id, created: true });
    if (this.#startsInLostHistory(request)) {
      this.#member.watch.cancel(this.stream, watcher.id);
      this.#reportCompacted(watcher.id, this.#member.mvcc.currentRevision);
    } else if (request.progressNotify && this.#timer === undefined) this.#scheduleProgress();
  }

  #rejectionReason(
    request: WatchCreateRequest,
    range: KeyRange | undefined,
    authError: RpcError | null,
  ): string | undefined {
    if (request.startRevision < 0) return COMPACTED;
    if (authError !== null) return statusText(authError);
    if (range === undefined) return EMPTY_RANGE;
    const isTaken = request.watchId !== 0n && this.stream.watchers.has(request.watchId);
    if (isTaken) return DUPLICATE_ID;
    const memoryError = this.#member.memory.checkWatcher();
    return memoryError === null ? undefined : statusText(memoryError);
  }

  #cancel(id: bigint): void {
    const wasCanceled = this.#canceledIds?.delete(id) === true;
    const wasActive = this.#member.watch.cancel(this.stream, id);
    if (wasActive || wasCanceled) this.#respond(id, { canceled: true });
  }

  /**
   * Reports the stream's progress if all its watchers are synced. A stream with many watchers is
   * checked at most once per event-loop iteration.
   */
  #handleProgressRequest(): void {
    if (this.stream.watchers.size <= PROGRESS_COALESCING_THRESHOLD) {
      this.#reportStreamProgress();
    } else if (!this.#isProgressScheduled) {
      this.#isProgressScheduled = true;
      this.#member.clock.setImmediate(() => {
        this.#isProgressScheduled = false;
        this.#reportStreamProgress();
      });
    }
  }

  #reportStreamProgress(): void {
    const { watch } = this.#member;
    // Send the pending events first, so that the progress notification does not overtake them.
    watch.flush();
    if (watch.isStreamUpToDate(this.stream)) this.#reportProgress(NO_WATCHER);
  }

  #scheduleProgress(): void {
    const { clock, watchScheduler } = this.#member;
    this.#timer = clock.after(watchScheduler.nextProgressMs(), () => {
      this.#isProgressWanted = false;
      this.#notifyProgress(this.stream.watchers.values());
    });
  }

  /**
   * Notifies the watchers that requested progress notifications and have received no events since
   * the last round. Runs in batches.
   */
  #notifyProgress(watchers: Iterator<Watcher>): void {
    const { watch, watchScheduler, clock } = this.#member;
    const startMs = clock.monotonicMs();
    watch.flush();
    let isDone = false;
    for (let remaining = PROGRESS_BATCH_SIZE; remaining > 0 && !isDone; remaining--) {
      const next = watchers.next();
      if (next.done === true) isDone = true;
      else this.#notifyIfIdle(next.value);
    }
    watchScheduler.metrics.progressSeconds.observe((clock.monotonicMs() - startMs) / 1000);
    if (!isDone) {
      clock.jobs.clients.enqueue(() => this.#notifyProgress(watchers));
      return;
    }
    this.#timer = undefined;
    if (this.#isProgressWanted && !this.stream.isClosed) this.#scheduleProgress();
  }

  #notifyIfIdle(watcher: Watcher): void {
    if (!watcher.wantsProgress) return;
    this.#isProgressWanted = true;
    if (!watcher.hasRecentEvents && this.#member.watch.isUpToDate(watcher))
      this.#reportProgress(watcher.id);
    watcher.hasRecentEvents = false;
  }

  #reportProgress(watchId: bigint): void {
    const { watch } = this.#member;
    this.#send({ header: this.#member.headers.encode(watch.sentRevision), watchId });
  }

  #respond(watchId: bigint, rest: WatchResponseInit): void {
    this.#send({ header: this.#member.headers.encode(), watchId, ...rest });
  }

  #send(response: WatchResponseInit): void {
    if (this.stream.transfer === undefined) {
      sendStreamMessage(this.#call, encoder, response);
      return;
    }
    this.#heldResponses.push(response);
    this.#charge(QUEUED_REQUEST_OVERHEAD_BYTES);
  }

  #takeHeldResponses(): WatchResponseInit[] {
    this.#charge(-QUEUED_REQUEST_OVERHEAD_BYTES * this.#heldResponses.length);
    return this.#heldResponses.splice(0);
  }
}

/** [from, to). If `to` equals `from`, it is a single key. If undefined, there is no upper bound. */
interface KeyRange {
  readonly from: string;
  readonly to: string | undefined;
}

/** Returns the watched range, or undefined if it is empty. An empty key means the smallest key. */
function watchedRange(key: Uint8Array, rangeEnd: Uint8Array): KeyRange | undefined {
  const from = key.length === 0 ? "\0" : latin1(key);
  if (rangeEnd.length === 0) return { from, to: from };
  if (rangeEnd.length === 1 && rangeEnd[0] === 0) return { from, to: undefined };
  const to = latin1(rangeEnd);
  return from < to ? { from, to } : undefined;
}

function watchFlags(request: WatchCreateRequest): number {
  let flags = request.prevKv ? WatchFlag.PrevKv : 0;
  if (request.fragment) flags |= WatchFlag.Fragments;
  if (request.progressNotify) flags |= WatchFlag.Progress;
  for (const filter of request.filters) {
    if (filter === FilterType.NOPUT) flags |= WatchFlag.NoPut;
    if (filter === FilterType.NODELETE) flags |= WatchFlag.NoDelete;
  }
  return flags;
}
