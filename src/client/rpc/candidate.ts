// Locks and leader elections, compatible with Go's `concurrency` package and the Lock and Election
// services: a session that wants a lock, or wants to lead, is a candidate in the queue of
// wire/lock-queue.ts. The leader proclaims the value of its key.
//
//   const candidate = new Candidate(await Session.open(client), "scheduler");
//   await candidate.enter(bytes("host-1"));      // returns when it is this session's turn
//   try { … } finally { await candidate.leave(); }
//
// No queue can stop an owner that was paused, lost its lease and continues. So protect the data as
// well: write to etcd in a transaction that compares `isFirst()`, or pass `revision`, which grows
// from owner to owner, to a store that rejects smaller ones (fencing).

import { CombinedAbort } from "../../base/on-abort.ts";
import { CONTEXT_CANCELED } from "../../net/grpc/client-errors.ts";
import { EventType, type KeyValue } from "../../wire/generated/messages/kv.ts";
import { newResponseHeader, type ResponseHeader } from "../../wire/generated/messages/rpc.ts";
import type { RangeRequestInit } from "../../wire/generated/messages/rpc-kv.ts";
import type { CompareInit, ResponseOp } from "../../wire/generated/messages/rpc-txn.ts";
import {
  awaitLeader,
  awaitLock,
  changeValue,
  createdAt,
  joinQueue,
  leaveQueue,
  NOT_LEADER,
  type QueueReader,
  queueRangeEnd,
  queueRangeRequest,
  SESSION_EXPIRED,
} from "../../wire/lock-queue.ts";
import { Code, RpcError } from "../../wire/status.ts";
import { within } from "./balancer.ts";
import { bytes, text } from "./bytes.ts";
import type { CallEngine, CallOptions } from "./call-engine.ts";
import { Kv } from "./kv.ts";
import type { HasCaller, Session } from "./session.ts";
import type { WatchCreate } from "./watch.ts";
import { Watcher } from "./watcher.ts";

/** Limits how long a call that has failed waits for the deletion of its key, which then goes on. */
const GIVE_UP_MS = 1_000;

/** Options of the calls that are made while waiting; `signal` stops it. */
interface WaitOptions extends CallOptions {
  /** Fail instead of waiting for a key without a lease: see `refuseForeign`. */
  readonly refusesForeign?: boolean | undefined;
}

/** The first key of a queue, whose value the leader proclaims. */
export interface First {
  readonly header: ResponseHeader;
  readonly kv: KeyValue;
}

/**
 * The owner is the session: two candidates with the same session and name are the same one. Calls
 * on one object must not overlap.
 */
export class Candidate {
  /** The session's key in the queue. */
  readonly key: Uint8Array;
  readonly #session: Session;
  readonly #kv: Kv;
  readonly #prefix: Uint8Array;
  #revision = 0;
  #header: ResponseHeader | undefined;

  /** `name` identifies the queue in the whole cluster; its keys begin with `<name>/`. */
  constructor(session: Session, name: string | Uint8Array) {
    this.#session = session;
    this.#kv = new Kv(session.caller);
    this.#prefix = prefixOf(name);
    this.key = Buffer.concat([this.#prefix, bytes(session.name)]);
  }

  /** The fencing token: greater than that of every earlier owner. 0 before and after its turn. */
  get revision(): number {
    return this.#revision;
  }

  /** The header of the last response about the place in the queue. */
  get header(): ResponseHeader | undefined {
    return this.#header;
  }

  /** Returns a condition for transactions that only holds while it is this session's turn. */
  isFirst(): CompareInit {
    // Without a turn the condition must fail: no key has been created at revision -1.
    return createdAt(this.key, this.#revision === 0 ? -1 : this.#revision);
  }

  /**
   * Waits until all earlier sessions have left. A session that is in the queue already keeps its
   * place and updates its value, if there is one. Leaves again on failure, unless it had its turn
   * before. @throws RpcError `SESSION_EXPIRED`, "context canceled" when the signal aborts, …
   */
  async enter(value?: Uint8Array, options: WaitOptions = {}): Promise<void> {
    const { lease, signal } = this.#session;
    const joined = new CombinedAbort(options.signal ? [signal, options.signal] : [signal]);
    const waiting = { ...options, signal: joined.signal };
    const look = [
      { requestRange: { key: this.key } },
      { requestRange: queueRangeRequest(this.#prefix) },
    ];
    let created = 0;
    try {
      const join = joinQueue({ key: this.key, lease, value }, look);
      const { header, responses } = await this.#kv.txn(join, waiting);
      created = createdIn(responses.at(-2));
      if (createdIn(responses.at(-1)) === created) this.#header = header;
      else await this.#awaitTurn(created, waiting);
      this.#revision = created;
    } catch (error) {
      if (this.#revision === 0) await this.#giveUp(created);
      throw signal.aborted ? SESSION_EXPIRED : error;
    } finally {
      joined.release();
    }
  }

  /**
   * Takes the turn if the queue is empty; reports whether it is this session's turn now. Reads
   * first and writes nothing if another session is there, so polling adds no entries to the
   * cluster's log. @throws RpcError
   */
  async tryEnter(options: CallOptions = {}): Promise<boolean> {
    this.#revision = 0;
    const { header, kv } = await firstOf(this.#kv, queueRangeRequest(this.#prefix), options);
    this.#header = header;
    if (kv !== undefined) {
      if (Buffer.compare(kv.key, this.key) === 0) this.#revision = kv.createRevision;
      return this.#revision > 0;
    }
    if (this.#session.signal.aborted) throw SESSION_EXPIRED;
    try {
      const compare = [createdAt(this.#prefix, 0, queueRangeEnd(this.#prefix))];
      const success = [{ requestPut: { key: this.key, lease: this.#session.lease } }];
      const response = await this.#kv.txn({ compare, success }, options);
      this.#header = response.header;
      if (response.succeeded) this.#revision = response.header?.revision ?? 0;
      return response.succeeded;
    } catch (error) {
      await this.#giveUp(0);
      throw error;
    }
  }

  /** Writes a new value without another election. @throws RpcError `NOT_LEADER`, … */
  async proclaim(value: Uint8Array, options: CallOptions = {}): Promise<void> {
    if (this.#revision === 0) throw NOT_LEADER;
    const request = changeValue(this.key, this.#revision, this.#session.lease, value);
    const { succeeded, header } = await this.#kv.txn(request, options);
    if (!succeeded) {
      this.#revision = 0;
      throw NOT_LEADER;
    }
    this.#header = header;
  }

  /**
   * Ends the turn; the next session in the queue has it then. Does nothing if it is not this one's.
   * After an error it may be called again. @throws RpcError
   */
  async leave(options: CallOptions = {}): Promise<void> {
    if (this.#revision === 0) return;
    const { header } = await this.#kv.txn(leaveQueue(this.key, this.#revision), options);
    this.#header = header;
    this.#revision = 0;
  }

  #awaitTurn(createRevision: number, options: WaitOptions): Promise<void> {
    const reader = new RemoteReader(this.#session.caller, this.#prefix, options);
    const confirm = (then: (createRevision: number) => void): void =>
      reader.read({ key: this.key }, ({ header, kv }) => {
        this.#header = header;
        then(kv?.createRevision ?? 0);
      });
    return reader.run((then) => awaitLock(reader, { createRevision, confirm }, then));
  }

  /** Tries to delete the session's key; if that fails, the key expires with its lease. */
  async #giveUp(created: number): Promise<void> {
    const options = { timeoutMs: this.#session.ttlSeconds * 1000 };
    try {
      // The key may exist even if the outcome of joining is unknown.
      const remove = leaveQueue(this.key, created);
      const removed = this.#kv.txn(created > 0 ? remove : { success: remove.success }, options);
      await within(this.#session.caller.clock, removed, GIVE_UP_MS, undefined);
    } catch (error) {
      if (!(error instanceof RpcError)) throw error;
    }
  }
}

/**
 * Refuses to wait for a key that no session has made: it has no lease, so it would block the queue
 * for ever. Programs create such keys when a lock has the name of their folder. @throws RpcError
 */
export function refuseForeign({ key, lease }: KeyValue): void {
  if (lease !== 0n) return;
  const what = JSON.stringify(text(key));
  const why = "has no lease, so it belongs to no lock or election: choose another name";
  throw new RpcError(Code.FailedPrecondition, `the key ${what} ${why}`);
}

/** Returns the first key of a queue, if any, without taking part. @throws RpcError */
export async function firstInQueue(
  client: HasCaller,
  name: string | Uint8Array,
  options: CallOptions = {},
): Promise<KeyValue | undefined> {
  return (await firstOf(new Kv(client.caller), queueRangeRequest(prefixOf(name)), options)).kv;
}

/**
 * Follows an election without taking part. Yields the current leader (or waits for the first), each
 * value it proclaims, then the next leader, and so on. May skip leaders that were replaced quickly,
 * but never the latest one. Ends when the signal aborts or the client is closed. @throws RpcError
 */
export async function* observeElection(
  { caller }: HasCaller,
  name: string | Uint8Array,
  options: CallOptions = {},
): AsyncGenerator<First, void, undefined> {
  const reader = new RemoteReader(caller, prefixOf(name), options);
  let last: First | undefined;
  try {
    for (;;) {
      const leader = (await reader.run<Seen>((then) => awaitLeader(reader, last, then))) as First;
      // After a compaction it may be the same as before.
      const { key, modRevision } = leader.kv;
      if (modRevision !== last?.kv.modRevision || Buffer.compare(key, last.kv.key) !== 0)
        yield leader;
      last = leader;
    }
  } catch (error) {
    if (options.signal?.aborted !== true && !caller.closed.aborted) throw error;
  } finally {
    await reader.puts?.return(undefined);
  }
}

interface Seen {
  readonly header: ResponseHeader;
  readonly kv: KeyValue | undefined;
}

/** Reads a queue with ranges and watches. */
class RemoteReader implements QueueReader<Seen> {
  fail!: (error: unknown) => void;
  /** The watch of the key that was seen last, while it goes on. */
  puts: AsyncGenerator<First, undefined> | undefined;
  readonly #caller: CallEngine;
  readonly #prefix: Uint8Array;
  readonly #options: WaitOptions;

  constructor(caller: CallEngine, prefix: Uint8Array, options: WaitOptions) {
    this.#caller = caller;
    this.#prefix = prefix;
    this.#options = options;
  }

  /** Resolves with the result of the waiting, or rejects with the first failure. */
  run<Result>(wait: (then: (result: Result) => void) => void): Promise<Result> {
    return new Promise((resolve, reject) => {
      this.fail = reject;
      wait(resolve);
    });
  }

  read(range: RangeRequestInit, then: (seen: Seen) => void): void {
    firstOf(new Kv(this.#caller), range, this.#options).then(then).catch(this.fail);
  }

  search(before: number | undefined, then: (seen: Seen) => void): void {
    this.read(queueRangeRequest(this.#prefix, before), (seen) => {
      if (seen.kv && this.#options.refusesForeign) refuseForeign(seen.kv);
      then(seen);
    });
  }

  awaitChange({ header, kv }: Seen, then: (seen: Seen) => void): void {
    const prefix = this.#prefix;
    const keys = kv ? { key: kv.key } : { key: prefix, rangeEnd: queueRangeEnd(prefix) };
    const puts = this.puts ?? this.#watch({ ...keys, startRevision: header.revision + 1 });
    const next = async (): Promise<void> => {
      const { value } = await puts.next();
      this.puts = value && kv && puts;
      if (value && !kv) {
        await puts.return(undefined);
        // One response may cover several revisions; the watch of the new key begins after its own.
        value.header.revision = value.kv.modRevision;
      }
      then(value ?? { header, kv: undefined });
    };
    next().catch(this.fail);
  }

  /** Yields the puts until a key is deleted, or until a compaction ends the watch. */
  async *#watch(create: WatchCreate): AsyncGenerator<First, undefined> {
    const options = { ...this.#options, isShared: true };
    for await (const response of new Watcher(this.#caller, create, options)) {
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

async function firstOf(kv: Kv, range: RangeRequestInit, options: CallOptions): Promise<Seen> {
  const { header, kvs } = await kv.range(range, options);
  return { header: header ?? newResponseHeader(), kv: kvs[0] };
}

function prefixOf(name: string | Uint8Array): Uint8Array {
  return Buffer.concat([typeof name === "string" ? bytes(name) : name, bytes("/")]);
}

function createdIn(response: ResponseOp | undefined): number {
  return response?.responseRange?.kvs[0]?.createRevision ?? 0;
}
