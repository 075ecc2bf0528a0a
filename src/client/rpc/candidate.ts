// Locks and leader elections, compatible with Go's `concurrency` package and the Lock and Election
// services. A session that wants a lock or leadership joins the queue defined in wire/lock-queue.ts
// as a candidate. The first candidate is the owner, and its key holds the value that it has
// published (see `proclaim`).
//
//   const candidate = new Candidate(await Session.open(client), "scheduler");
//   await candidate.enter(bytes("host-1"));      // returns when this session is the owner
//   try { … } finally { await candidate.leave(); }
//
// An owner can be paused, lose its lease and then continue, so the protected data also needs
// fencing. Either write to etcd in a transaction that has `ownershipCondition()` as a condition, or
// pass `revision` as a fencing token to a system that rejects older tokens.

import { CombinedAbort } from "../../base/on-abort.ts";
import { CONTEXT_CANCELED } from "../../net/grpc/client-errors.ts";
import { EventType, type KeyValue } from "../../wire/generated/messages/kv.ts";
import type { ResponseHeader } from "../../wire/generated/messages/rpc.ts";
import type { RangeRequestInit } from "../../wire/generated/messages/rpc-kv.ts";
import type { CompareInit, ResponseOp } from "../../wire/generated/messages/rpc-txn.ts";
import {
  awaitLeader,
  awaitLock,
  compareCreateRevision,
  joinQueueTxn,
  leaveQueueTxn,
  NOT_LEADER,
  type QueueReader,
  queueRangeEnd,
  queueRangeRequest,
  SESSION_EXPIRED,
  updateValueTxn,
} from "../../wire/lock-queue.ts";
import { Code, RpcError } from "../../wire/status.ts";
import { withTimeout } from "./balancer.ts";
import { bytes, text } from "./bytes.ts";
import type { CallEngine, CallOptions } from "./call-engine.ts";
import { CheckedKv, malformedResponse } from "./response-checks.ts";
import type { HasEngine, Session } from "./session.ts";
import type { WatchCreate } from "./watch.ts";
import { Watcher } from "./watcher.ts";

/**
 * How long a failed call waits for the deletion of the candidate's key. After this timeout, the
 * deletion continues in the background.
 */
const CLEANUP_TIMEOUT_MS = 1_000;

/** Options for the calls made while waiting. `signal` stops the wait. */
interface WaitOptions extends CallOptions {
  /**
   * Makes the call fail if the key that it would wait for has no lease. See the function
   * `throwIfUnleased`.
   */
  readonly rejectUnleased?: boolean | undefined;
}

/** The first key in a queue, which belongs to the owner. */
export interface QueueHead {
  readonly header: ResponseHeader;
  readonly kv: KeyValue;
}

/**
 * A session's position in a queue. Ownership belongs to the session, so two candidates with the
 * same session and name share one position. Calls on one instance must not overlap.
 */
export class Candidate {
  /** The session's key in the queue: `<queue name>/<lease ID in hex>`. */
  readonly key: Uint8Array;
  readonly #session: Session;
  readonly #kv: CheckedKv;
  readonly #prefix: Uint8Array;
  #revision = 0;
  #header: ResponseHeader | undefined;

  /** `name` identifies the queue in the whole cluster; its keys begin with `<name>/`. */
  constructor(session: Session, name: string | Uint8Array) {
    this.#session = session;
    this.#kv = new CheckedKv(session.engine);
    this.#prefix = queuePrefix(name);
    // `session.name` is the lease ID in hex.
    this.key = Buffer.concat([this.#prefix, bytes(session.name)]);
  }

  /**
   * The fencing token, which increases with each owner. 0 while this candidate is not the owner.
   */
  get revision(): number {
    return this.#revision;
  }

  /** The header of the last response that reported this candidate's position. */
  get header(): ResponseHeader | undefined {
    return this.#header;
  }

  /** Returns a transaction condition that holds only while this session is the owner. */
  ownershipCondition(): CompareInit {
    // For a non-owner the condition must fail, and no key has create revision -1.
    return compareCreateRevision(this.key, this.#revision === 0 ? -1 : this.#revision);
  }

  /**
   * Joins the queue and waits until all earlier sessions have left. A session that is already
   * queued keeps its position, and its value is updated if `value` is given. If the call fails, the
   * session leaves the queue unless it was already the owner.
   * @throws RpcError, including `SESSION_EXPIRED`, and "context canceled" if the signal aborts
   */
  async enter(value?: Uint8Array, options: WaitOptions = {}): Promise<void> {
    const { lease, signal } = this.#session;
    const combinedAbort = options.signal && new CombinedAbort([signal, options.signal]);
    const waitOptions = { ...options, signal: combinedAbort?.signal ?? signal };
    const reads = [
      { requestRange: { key: this.key } },
      { requestRange: queueRangeRequest(this.#prefix) },
    ];
    let createRevision = 0;
    try {
      const join = joinQueueTxn({ key: this.key, lease, value }, reads);
      const { header, responses } = await this.#kv.txn(join, waitOptions);
      // The last two responses belong to `reads`: this session's key, then the queue's first key.
      createRevision = createRevisionOf(responses.at(-2));
      if (createRevision === 0) throw malformedResponse("lacks the key that it has just created");
      if (createRevisionOf(responses.at(-1)) === createRevision) this.#header = header;
      else await this.#awaitOwnership(createRevision, waitOptions);
      this.#revision = createRevision;
    } catch (error) {
      if (this.#revision === 0) await this.#abandon(createRevision);
      throw signal.aborted ? SESSION_EXPIRED : error;
    } finally {
      combinedAbort?.release();
    }
  }

  /**
   * Becomes the owner if the queue is empty, and returns whether this session is now the owner.
   * Writes nothing if another session is queued, so polling does not grow the raft log. The call is
   * safe to mark `idempotent`, because a repeated write finds the session's own key.
   * @throws RpcError
   */
  async tryEnter(options: CallOptions = {}): Promise<boolean> {
    this.#revision = 0;
    const requestRange = queueRangeRequest(this.#prefix);
    const { header, kv } = await readFirstKey(this.#kv, requestRange, options);
    this.#header = header;
    if (kv !== undefined) return this.#ownIfFirst(kv);
    if (this.#session.signal.aborted) throw SESSION_EXPIRED;
    try {
      const compare = [compareCreateRevision(this.#prefix, 0, queueRangeEnd(this.#prefix))];
      const success = [{ requestPut: { key: this.key, lease: this.#session.lease } }];
      const response = await this.#kv.txn(
        { compare, success, failure: [{ requestRange }] },
        options,
      );
      this.#header = response.header;
      if (!response.succeeded)
        return this.#ownIfFirst(response.responses[0]?.responseRange?.kvs[0]);
      this.#revision = response.header.revision;
      return true;
    } catch (error) {
      await this.#abandon(/* createRevision */ 0);
      throw error;
    }
  }

  /** Becomes the owner if the queue's first key is this session's, and reports whether it is. */
  #ownIfFirst(first: KeyValue | undefined): boolean {
    if (first === undefined || Buffer.compare(first.key, this.key) !== 0) return false;
    this.#revision = first.createRevision;
    return true;
  }

  /** Writes a new value without another election. @throws RpcError, including `NOT_LEADER` */
  async proclaim(value: Uint8Array, options: CallOptions = {}): Promise<void> {
    if (this.#revision === 0) throw NOT_LEADER;
    const request = updateValueTxn(this.key, this.#revision, this.#session.lease, value);
    const { succeeded, header } = await this.#kv.txn(request, options);
    if (!succeeded) {
      this.#revision = 0;
      throw NOT_LEADER;
    }
    this.#header = header;
  }

  /**
   * Passes ownership to the next session in the queue. Does nothing if this session is not the
   * owner. Safe to retry after an error.
   * @throws RpcError
   */
  async leave(options: CallOptions = {}): Promise<void> {
    if (this.#revision === 0) return;
    const { header } = await this.#kv.txn(leaveQueueTxn(this.key, this.#revision), options);
    this.#header = header;
    this.#revision = 0;
  }

  #awaitOwnership(createRevision: number, options: WaitOptions): Promise<void> {
    const reader = new RemoteReader(this.#session.engine, this.#prefix, options);
    // `awaitLock` calls `confirm` to check that this session's key still exists.
    const confirm = (then: (createRevision: number) => void): void =>
      reader.read({ key: this.key }, ({ header, kv }) => {
        this.#header = header;
        then(kv?.createRevision ?? 0);
      });
    return reader.run((then) => awaitLock(reader, { createRevision, confirm }, then));
  }

  /** Tries to delete the session's key. If that fails, the key expires with its lease. */
  async #abandon(createRevision: number): Promise<void> {
    const options = { timeoutMs: this.#session.ttlSeconds * 1000 };
    try {
      // `createRevision` is 0 if the outcome of joining the queue is unknown. The key may still
      // exist in that case, so delete it unconditionally.
      const remove = leaveQueueTxn(this.key, createRevision);
      const removed = this.#kv.txn(
        createRevision > 0 ? remove : { success: remove.success },
        options,
      );
      await withTimeout(this.#session.engine.clock, removed, CLEANUP_TIMEOUT_MS);
    } catch (error) {
      if (!(error instanceof RpcError)) throw error;
    }
  }
}

/**
 * Throws if a queue key has no lease. Such a key was not created by a session and never expires, so
 * it would block the queue forever. This happens when an application stores its own keys under the
 * lock's prefix.
 * @throws RpcError
 */
export function throwIfUnleased({ key, lease }: KeyValue): void {
  if (lease !== 0n) return;
  const what = JSON.stringify(text(key));
  const why = "has no lease, so it belongs to no lock or election. Choose another name";
  throw new RpcError(Code.FailedPrecondition, `the key ${what} ${why}`);
}

/** Returns the first key in a queue, if any, without joining it. @throws RpcError */
export async function firstInQueue(
  client: HasEngine,
  name: string | Uint8Array,
  options: CallOptions = {},
): Promise<KeyValue | undefined> {
  return (
    await readFirstKey(new CheckedKv(client.engine), queueRangeRequest(queuePrefix(name)), options)
  ).kv;
}

/**
 * Observes an election without joining it. Yields the current leader (or waits for the first), each
 * value it proclaims, then the next leader, and so on. May skip leaders that were replaced quickly,
 * but never the latest one. Ends when the signal aborts or the client is closed. @throws RpcError
 */
export async function* observeElection(
  { engine }: HasEngine,
  name: string | Uint8Array,
  options: CallOptions = {},
): AsyncGenerator<QueueHead, void, undefined> {
  const reader = new RemoteReader(engine, queuePrefix(name), options);
  let last: QueueHead | undefined;
  try {
    for (;;) {
      const leader = (await reader.run<QueueObservation>((then) =>
        awaitLeader(reader, last, then),
      )) as QueueHead;
      // After a compaction, the same leader and value may be returned again.
      const { key, modRevision } = leader.kv;
      if (modRevision !== last?.kv.modRevision || Buffer.compare(key, last.kv.key) !== 0)
        yield leader;
      last = leader;
    }
  } catch (error) {
    if (options.signal?.aborted !== true && !engine.closing.aborted) throw error;
  } finally {
    await reader.openWatch?.return(undefined);
  }
}

interface QueueObservation {
  readonly header: ResponseHeader;
  readonly kv: KeyValue | undefined;
}

/** Reads a lock or election queue through Range and Watch RPCs. */
class RemoteReader implements QueueReader<QueueObservation> {
  /** Rejects the promise that the latest call to `run` returned. */
  fail!: (error: unknown) => void;
  /** The watch on the most recently seen key, while it is open. */
  openWatch: AsyncGenerator<QueueHead, undefined> | undefined;
  readonly #engine: CallEngine;
  readonly #prefix: Uint8Array;
  readonly #options: WaitOptions;

  constructor(engine: CallEngine, prefix: Uint8Array, options: WaitOptions) {
    this.#engine = engine;
    this.#prefix = prefix;
    this.#options = options;
  }

  /** Resolves with the result of `wait`, or rejects with the first failure. */
  run<Result>(wait: (then: (result: Result) => void) => void): Promise<Result> {
    return new Promise((resolve, reject) => {
      this.fail = reject;
      wait(resolve);
    });
  }

  read(range: RangeRequestInit, then: (observation: QueueObservation) => void): void {
    readFirstKey(new CheckedKv(this.#engine), range, this.#options).then(then).catch(this.fail);
  }

  /** Reads the first key in the queue, or the last key created before the revision `before`. */
  search(before: number | undefined, then: (observation: QueueObservation) => void): void {
    this.read(queueRangeRequest(this.#prefix, before), (observation) => {
      if (observation.kv && this.#options.rejectUnleased) throwIfUnleased(observation.kv);
      then(observation);
    });
  }

  awaitChange(
    { header, kv }: QueueObservation,
    then: (observation: QueueObservation) => void,
  ): void {
    const prefix = this.#prefix;
    const keys = kv ? { key: kv.key } : { key: prefix, rangeEnd: queueRangeEnd(prefix) };
    const puts = this.openWatch ?? this.#watch({ ...keys, startRevision: header.revision + 1 });
    const next = async (): Promise<void> => {
      // `value` is undefined if the watch has ended because of a deletion or a compaction.
      const { value } = await puts.next();
      // Keep the watch for the next call only if it is still open and watches a single key.
      this.openWatch = value && kv && puts;
      if (value && !kv) {
        await puts.return(undefined);
        // A response may span several revisions, so the next watch must start right after this
        // key's mod revision rather than after the response's revision.
        value.header.revision = value.kv.modRevision;
      }
      then(value ?? { header, kv: undefined });
    };
    next().catch(this.fail);
  }

  /** Yields the puts until a key is deleted, or until a compaction ends the watch. */
  async *#watch(create: WatchCreate): AsyncGenerator<QueueHead, undefined> {
    const options = { ...this.#options, usesSharedStream: true };
    for await (const response of new Watcher(this.#engine, create, options)) {
      const { header, events, canceled, compactRevision, cancelReason } = response;
      if (this.#options.signal?.aborted) throw CONTEXT_CANCELED;
      if (canceled && compactRevision === 0) throw new RpcError(Code.Unknown, cancelReason);
      for (const { type, kv } of events) {
        if (type === EventType.DELETE || !kv) return;
        yield { header: header!, kv };
      }
    }
  }
}

async function readFirstKey(
  kv: CheckedKv,
  range: RangeRequestInit,
  options: CallOptions,
): Promise<QueueObservation> {
  const { header, kvs } = await kv.range(range, options);
  return { header, kv: kvs[0] };
}

function queuePrefix(name: string | Uint8Array): Uint8Array {
  return Buffer.concat([typeof name === "string" ? bytes(name) : name, bytes("/")]);
}

function createRevisionOf(response: ResponseOp | undefined): number {
  return response?.responseRange?.kvs[0]?.createRevision ?? 0;
}
