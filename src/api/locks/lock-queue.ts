// The server side of the lock protocol in wire/lock-queue.ts, shared by Lock, Campaign and Observe.
// A lock is a queue of keys under a prefix, ordered by create revision. The oldest key holds the
// lock.
//
// A member that was paused may see its client at the front of the queue even though the client's
// lease has expired and another client holds the lock. A client that had to wait is therefore
// granted the lock only after a read barrier (the ReadIndex check of a linearizable read).
//
// As in etcd, the lock and election services report errors with the gRPC code Unknown.

import { STEP_US, type Steps } from "../../base/job.ts";
import { latin1, latin1Bytes } from "../../base/latin1.ts";
import { runJob, sleep, type Task, type TaskScope } from "../../io/task.ts";
import type { WriteAdmission } from "../../server/admission/admission.ts";
import { withUnknownCode } from "../../server/admission/lock-errors.ts";
import type { Authentication } from "../../server/auth/authentication.ts";
import type {
  AuthorizedCall,
  AuthorizedRange,
  Reauthorizer,
} from "../../server/auth/reauthorizer.ts";
import type { Waiter } from "../../server/replication/proposals.ts";
import type { ReadBarrier } from "../../server/replication/reads.ts";
import type { Mvcc } from "../../state/mvcc/mvcc.ts";
import type { ApplyOutcome } from "../../state/outcome.ts";
import { openRange, RangeResult } from "../../state/range/range.ts";
import type { KeyListener } from "../../state/watch/listeners.ts";
import type { WatchableStore } from "../../state/watch/watchable-store.ts";
import { Errors } from "../../wire/errors.ts";
import {
  encodeDeleteRangeRequest,
  encodeRangeRequest,
} from "../../wire/generated/messages/rpc-kv.ts";
import { encodeLeaseGrantRequest } from "../../wire/generated/messages/rpc-lease.ts";
import { encodeTxnRequest, type TxnRequestInit } from "../../wire/generated/messages/rpc-txn.ts";
import { Paths } from "../../wire/generated/services.ts";
import { RequestField } from "../../wire/internal-raft-request.ts";
import { KeyValueView, viewKeyValue } from "../../wire/key-value.ts";
import { RangeView, viewRange } from "../../wire/kv-requests.ts";
import {
  awaitLock,
  joinQueueTxn,
  type QueueReader,
  queueRangeRequest,
  SESSION_EXPIRED,
} from "../../wire/lock-queue.ts";
import type { Caller, Method, UnaryCall } from "../../wire/rpc.ts";
import type { RpcError } from "../../wire/status.ts";
import { hasElectionTimeoutElapsed, type ServiceContext } from "../common/context.ts";
import { type FailableCall, runStepsForCall } from "../common/run-for-call.ts";
import { unaryRpc } from "../common/send.ts";

/** What the Lock and Election services need from the member. */
export interface LockBackend extends ServiceContext {
  readonly tasks: TaskScope;
  readonly reads: ReadBarrier;
  readonly admission: WriteAdmission;
  readonly auth: Authentication;
  /** Returns an unused positive lease ID. */
  nextLeaseId(): bigint;
  /** Subscribes to the changes of a key range. */
  readonly listen: WatchableStore["listen"];
  /** Proposes a DeleteRangeRequest with the member's own permissions. */
  deleteAsRoot(request: Uint8Array, waiter: Waiter): void;
}

/** TTL of a lease that is created for the caller. */
const SESSION_TTL_SECONDS = 60;
/** How often to check for clients that have disconnected, to remove them from the queue. */
const DISCONNECT_CHECK_MS = 250;
/** The cost of checking whether one waiting call is canceled. */
const CHECK_COST_US = 0.1;
/** The cost of removing a call from the queue, which is high because it proposes a delete. */
const LEAVE_COST_US = 10;
/** Keys searched per step (about 0.5 ms). */
const KEYS_PER_STEP = 1000;

interface EnterRequest {
  readonly name: Uint8Array;
  /** The lease for the key, or 0n to grant a new lease. */
  readonly lease: bigint;
  /** The key's value. If undefined, a new key is empty and an existing key keeps its value. */
  readonly value?: Uint8Array;
}

/** Tracks the calls on this member that are waiting for a lock or an election. */
export class LockQueue {
  readonly member: LockBackend;
  readonly reauthorizer: Reauthorizer;
  readonly #waiting = new Set<Contender>();
  #isChecking = false;

  constructor(member: LockBackend, reauthorizer: Reauthorizer) {
    this.member = member;
    this.reauthorizer = reauthorizer;
  }

  /**
   * Appends the call to the queue, and calls `onGranted` when it reaches the front. If the lease
   * already has a key in the queue, that key keeps its position.
   */
  enter(
    call: UnaryCall,
    { name, lease, value }: EnterRequest,
    onGranted: (contender: Contender) => void,
  ): void {
    const { member } = this;
    const arrivedAtMs = member.clock.monotonicMs();
    const prefix = queuePrefix(name);
    // The caller can observe the whole queue, so it must be allowed to read it.
    const rejection = authorizeQueueRead(member, call, prefix);
    if (rejection !== null) {
      call.fail(rejection);
      return;
    }
    this.ensureLease(lease, call, (lease) => {
      const key = latin1Bytes(prefix + lease.toString(16));
      this.propose(joinQueueTxn({ key, lease, value }), call, (outcome) => {
        const contender = new Contender(this, call, { prefix, lease, arrivedAtMs }, outcome);
        if (call.isCanceled) return contender.leave();
        this.#waiting.add(contender);
        this.reauthorizer.add(contender);
        this.#scheduleDisconnectCheck();
        awaitLock(/* reader */ contender, /* position */ contender, () => {
          this.untrack(contender);
          onGranted(contender);
        });
      });
    });
  }

  /** Calls `then` with the given lease, or with a newly granted lease if `lease` is 0n. */
  ensureLease(lease: bigint, call: UnaryCall, then: (lease: bigint) => void): void {
    if (lease !== 0n) {
      then(lease);
      return;
    }
    const id = this.member.nextLeaseId();
    const body = encodeLeaseGrantRequest({ id, ttl: SESSION_TTL_SECONDS });
    this.proposeEncoded(RequestField.LeaseGrant, body, call, () => then(id));
  }

  propose(txn: TxnRequestInit, call: UnaryCall, then: (outcome: ApplyOutcome) => void): void {
    const body = encodeTxnRequest(txn);
    this.proposeEncoded(RequestField.Txn, body, call, then);
  }

  /** Proposes on the caller's behalf. Calls `then` on success, and otherwise fails the call. */
  proposeEncoded(
    field: number,
    body: Uint8Array,
    call: UnaryCall,
    then: (outcome: ApplyOutcome) => void,
  ): void {
    const waiter: Waiter = {
      settle: (outcome) => {
        if (outcome.error === null) then(outcome);
        else call.fail(withUnknownCode(outcome.error));
      },
      fail: (error) => call.fail(withUnknownCode(error)),
    };
    this.member.admission.writeMessage(call, field, body, waiter);
  }

  /** Stops tracking a call that was granted the lock or has left. Does not delete its key. */
  untrack(contender: Contender): void {
    this.#waiting.delete(contender);
    contender.stopObserving();
  }

  #scheduleDisconnectCheck(): void {
    if (this.#isChecking) return;
    this.#isChecking = true;
    this.member.tasks.spawn("lock disconnect check", this.#checkDisconnects());
  }

  *#checkDisconnects(): Task {
    const { clock } = this.member;
    const label = { operation: "waiting for a lock", peer: null };
    do {
      yield* sleep(clock, DISCONNECT_CHECK_MS);
      yield* runJob(clock.jobs.clients, this.#removeCanceled(), label);
    } while (this.#waiting.size > 0);
    this.#isChecking = false;
  }

  *#removeCanceled(): Steps {
    for (const contender of this.#waiting.values()) {
      const { isCanceled } = contender.call;
      if (isCanceled) contender.leave();
      yield isCanceled ? LEAVE_COST_US : CHECK_COST_US;
    }
  }
}

/** The key that a search of the queue found, if any, and the revision at which it was observed. */
export interface QueueObservation {
  readonly revision: number;
  /** The key as a Latin-1 string, and its encoded KeyValue. */
  readonly kv: { readonly key: string; readonly encoded: Uint8Array } | undefined;
}

/** A call that reads a queue from the local store. It fails if its user loses read permission. */
export abstract class QueueCall implements AuthorizedCall, QueueReader<QueueObservation> {
  readonly ranges: ReadonlySet<AuthorizedRange>;
  readonly username: string;
  protected isClosed = false;
  protected readonly queue: LockQueue;
  readonly #call: FailableCall;
  readonly #prefix: string;
  readonly #unsubscribers: (() => void)[] = [];
  #changeListener: KeyListener | undefined;
  /** True if an event has arrived during the search. The search may yield to the event loop. */
  #hasChanged = false;

  constructor(queue: LockQueue, call: FailableCall, prefix: string) {
    this.ranges = new Set([{ from: prefix, to: queueRangeEnd(prefix) }]);
    this.username = queue.member.auth.authInfoOf(call).username;
    this.queue = queue;
    this.#call = call;
    this.#prefix = prefix;
  }

  /**
   * Runs `searchQueue` and reports the found key's state as of the end of the search, so that
   * listeners miss no change.
   */
  search(beforeRevision: number | undefined, then: (observation: QueueObservation) => void): void {
    const { member } = this.queue;
    this.#hasChanged = false;
    searchQueue(member, this.#call, { prefix: this.#prefix, beforeRevision }, (found) => {
      if (this.isClosed) return;
      const { mvcc } = member;
      // Search again if the result is outdated: the found key is gone, or no key was found but the
      // queue has changed since.
      if (found === undefined ? this.#hasChanged : !stillExists(mvcc, found))
        this.search(beforeRevision, then);
      else then({ revision: mvcc.currentRevision, kv: found && currentKeyValue(mvcc, found.key) });
    });
  }

  /**
   * Calls `then` when the observed key changes or events may have been missed. If no key was
   * observed, waits for any key to be put.
   */
  awaitChange(
    { revision, kv }: QueueObservation,
    then: (observation: QueueObservation) => void,
  ): void {
    const key = kv?.key;
    this.#changeListener = (event) => {
      // A null event means that events may have been missed.
      if (event !== null) {
        if (event.revision <= revision) return;
        if (key === undefined ? event.tombstone : event.key !== key) return;
      }
      this.#changeListener = undefined;
      if (event === null || event.tombstone) then({ revision, kv: undefined });
      else {
        const encoded = event.bytes.subarray(event.start, event.end);
        then({ revision: event.revision, kv: { key: event.key, encoded } });
      }
    };
  }

  fail(error: RpcError): void {
    this.stopObserving();
    this.#call.fail(error);
  }

  onCancel(): void {
    this.stopObserving();
  }

  /** Stops observing the queue. The call stays open. */
  stopObserving(): void {
    this.isClosed = true;
    this.queue.reauthorizer.delete(this);
    this.stopListening();
  }

  /** Listens to the keys in [from, to), or to a single key if `to` equals `from`. */
  protected listen(from: string, to: string, listener: KeyListener = this.#onEvent): void {
    this.#unsubscribers.push(this.queue.member.listen(from, to, listener));
  }

  protected stopListening(): void {
    for (const stop of this.#unsubscribers.splice(0)) stop();
  }

  readonly #onEvent: KeyListener = (event) => {
    this.#hasChanged = true;
    this.#changeListener?.(event);
  };
}

/** A call that holds a position in a queue. */
class Contender extends QueueCall {
  readonly call: UnaryCall;
  readonly key: string;
  readonly lease: bigint;
  /** The fencing token, which increases with each holder. */
  readonly createRevision: number;
  /** The revision at which the call joined the queue. */
  readonly enteredRevision: number;
  /** The revision at which the call was found to be at the front of the queue. */
  revision: number;
  /** True if this call created the key. */
  readonly #didCreateKey: boolean;
  /** This member has applied everything that was committed before this time. */
  #caughtUpAtMs: number;

  constructor(
    queue: LockQueue,
    call: UnaryCall,
    { prefix, lease, arrivedAtMs }: { prefix: string; lease: bigint; arrivedAtMs: number },
    joinOutcome: ApplyOutcome,
  ) {
    super(queue, call, prefix);
    this.call = call;
    this.key = prefix + lease.toString(16);
    this.lease = lease;
    this.createRevision = createRevisionOf(queue.member.mvcc, this.key);
    this.revision = this.enteredRevision = joinOutcome.revision;
    this.#didCreateKey = joinOutcome.txn!.succeeded;
    this.#caughtUpAtMs = arrivedAtMs;
  }

  /**
   * Finds the key that precedes this call's key in the queue, and listens for changes to both keys.
   */
  override search(
    beforeRevision: number | undefined,
    then: (observation: QueueObservation) => void,
  ): void {
    this.stopListening();
    super.search(beforeRevision, (observation) => {
      if (this.#failIfExpired()) return;
      then(observation);
      if (observation.kv === undefined) return;
      // The call has to wait, so `confirm` must pass a read barrier before the lock is granted.
      this.#caughtUpAtMs = Number.NEGATIVE_INFINITY;
      this.listen(observation.kv.key, observation.kv.key);
      this.listen(this.key, this.key, () => this.#failIfExpired());
    });
  }

  /**
   * Calls `then` with the current create revision of this call's key, or 0 if it was deleted. First
   * waits for a read barrier, unless the member was known to be up to date less than an election
   * timeout ago.
   */
  confirm(then: (createRevision: number) => void): void {
    const { member } = this.queue;
    if (!hasElectionTimeoutElapsed(member, this.#caughtUpAtMs)) {
      then(createRevisionOf(member.mvcc, this.key));
      return;
    }
    const requestedAtMs = member.clock.monotonicMs();
    const ready = (): void => {
      if (this.isClosed) return;
      this.#caughtUpAtMs = requestedAtMs;
      this.revision = member.mvcc.currentRevision;
      this.confirm(then);
    };
    const fail = (error: RpcError): void => {
      if (this.isClosed) return;
      // Retry unless the member is stopping, so that clients keep waiting while the cluster has no
      // leader.
      if (error === Errors.Stopped) this.fail(error);
      else this.confirm(then);
    };
    // If `readyOrWait` returns false, it calls `ready` or `fail` later.
    if (member.reads.readyOrWait({ ready, fail })) ready();
  }

  override fail(error: RpcError): void {
    this.leave();
    this.call.fail(withUnknownCode(error));
  }

  /** Deletes the key if this call created it, so that the next waiter can proceed. */
  leave(): void {
    const { member } = this.queue;
    this.queue.untrack(this);
    if (!this.#didCreateKey || !stillExists(member.mvcc, this)) return;
    const body = encodeDeleteRangeRequest({ key: latin1Bytes(this.key) });
    const waiter = { settle: () => {}, fail: () => {} };
    // Delete with the member's own permissions, because the caller's token may have expired.
    member.deleteAsRoot(body, waiter);
  }

  /** Fails the call and returns true if its key has been deleted. */
  #failIfExpired(): boolean {
    const isDeleted = !stillExists(this.queue.member.mvcc, this);
    if (isDeleted) this.fail(SESSION_EXPIRED);
    return isDeleted;
  }
}

/**
 * Returns the reason why the caller may not read the queue under `prefix`, or null if there is
 * none.
 */
export function authorizeQueueRead(
  { auth }: LockBackend,
  call: Caller,
  prefix: string,
): RpcError | null {
  const rejection = auth.checkKeys(call, "read", prefix, queueRangeEnd(prefix));
  return rejection === null ? null : withUnknownCode(rejection);
}

/** Returns the key prefix of the named queue. */
export function queuePrefix(name: Uint8Array): string {
  return `${latin1(name)}/`;
}

/**
 * Returns the end of the range of all keys that begin with `prefix`. The prefix ends with a slash,
 * and "0" is the character after it.
 */
export function queueRangeEnd(prefix: string): string {
  return `${prefix.slice(0, -1)}0`;
}

/** Returns the key's create revision, or 0 if it does not exist. */
function createRevisionOf(mvcc: Mvcc, key: string): number {
  const { index } = mvcc;
  const slot = index.findLatin1(key);
  return slot >= 0 && index.history.find(slot, mvcc.currentRevision)
    ? index.history.foundCreateRevision
    : 0;
}

/** Reports whether the key still exists and has not been recreated. */
function stillExists(
  mvcc: Mvcc,
  { key, createRevision }: Pick<QueueKey, "key" | "createRevision">,
): boolean {
  return createRevisionOf(mvcc, key) === createRevision;
}

/** Returns the current KeyValue of a key, which must exist. */
function currentKeyValue(mvcc: Mvcc, key: string): QueueObservation["kv"] {
  mvcc.findRecordOf(mvcc.index.findLatin1(key), mvcc.currentRevision);
  const { foundBytes, foundStart, foundEnd } = mvcc.records;
  return { key, encoded: foundBytes.subarray(foundStart, foundEnd) };
}

interface QueueKey {
  readonly key: string;
  readonly createRevision: number;
  /** The KeyValue at the revision of the search. */
  readonly kv: Uint8Array;
}

/**
 * Finds the oldest key under `prefix`, or the predecessor of the key created at revision
 * `beforeRevision`. Like etcd's clients, it uses a range sorted by create revision with a limit of
 * 1. Any prefix can be used as a queue, even one with very many keys, so the search runs in short
 * steps.
 *
 * Calls `then` once, usually synchronously, unless the client disconnects. The store may have
 * changed since the search began.
 */
export function searchQueue(
  member: ServiceContext,
  call: FailableCall,
  {
    prefix,
    beforeRevision,
  }: { readonly prefix: string; readonly beforeRevision?: number | undefined },
  then: (found: QueueKey | undefined) => void,
): void {
  const bytes = encodeRangeRequest(queueRangeRequest(latin1Bytes(prefix), beforeRevision));
  runStepsForCall(member, call, "lock queue search", findFirstKey(member, bytes), then);
}

function* findFirstKey({ mvcc }: ServiceContext, request: Uint8Array): Steps<QueueKey | undefined> {
  const view = new RangeView();
  viewRange(request, 0, request.length, view);
  const result = new RangeResult();
  const reader = openRange(mvcc, request, view, result, mvcc.currentRevision);
  try {
    while (!reader.step(KEYS_PER_STEP)) yield STEP_US;
  } finally {
    reader.close();
  }
  return result.kvs.count === 0 ? undefined : queueKey(result.kvs.at(0));
}

function queueKey(kv: Uint8Array): QueueKey {
  const view = new KeyValueView();
  viewKeyValue(kv, 0, kv.length, view);
  const { keyStart, keyEnd, createRevision } = view;
  return { key: latin1(kv, keyStart, keyEnd), createRevision, kv };
}

/**
 * The v3lockpb.Lock service: mutual exclusion for clients without a lock library. Lock blocks until
 * the caller holds the lock. The lock is released when its key is deleted, by Unlock or lease
 * expiry.
 */
export function lockMethods(member: LockBackend, queue: LockQueue): [string, Method][] {
  return [
    unaryRpc(Paths.Lock.Lock, (call, request, respond) => {
      queue.enter(call, request, ({ key, revision }) => {
        respond({ header: member.headers.encode(revision), key: latin1Bytes(key) });
      });
    }),
    unaryRpc(Paths.Lock.Unlock, (call, { key }, respond) => {
      if (key.length === 0) return call.fail(withUnknownCode(Errors.EmptyKey));
      const body = encodeDeleteRangeRequest({ key });
      queue.proposeEncoded(RequestField.DeleteRange, body, call, ({ revision }) => {
        respond({ header: member.headers.encode(revision) });
      });
    }),
  ];
}
