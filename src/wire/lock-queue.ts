// The queue behind locks and elections, as etcd's clients and its Lock and Election services share
// it: the keys under `<name>/` in the order of their creation, of which the first holds the lock or
// leads. A key is `<name>/<lease in hex>` and expires with its lease, so a dead session does not
// block the queue. Each session waits only for the one before it: a release wakes one, not all.
//
//   name/1f  created 12   holder
//   name/2a  created 15   waits for the deletion of name/1f
//   name/0b  created 19   waits for the deletion of name/2a, then looks again
//
// Here are the requests, and the waiting: `awaitTurn` and `awaitLeader`. A client reads the queue
// for them with calls (client/rpc/candidate.ts), a member in its store (api/locks/lock-queue.ts).

import { type RangeRequestInit, SortOrder, SortTarget } from "./generated/messages/rpc-kv.ts";
import {
  type CompareInit,
  CompareResult,
  CompareTarget,
  type RequestOpInit,
  type TxnRequestInit,
} from "./generated/messages/rpc-txn.ts";
import { Code, RpcError } from "./status.ts";

export const SESSION_EXPIRED: RpcError = new RpcError(Code.Unknown, "mutex: session is expired");
export const NOT_LEADER: RpcError = new RpcError(Code.Unknown, "election: not leader");
export const NO_LEADER: RpcError = new RpcError(Code.Unknown, "election: no leader");

/** Returns a condition that the key was created at `revision`; 0: that it does not exist. */
export function createdAt(key: Uint8Array, revision: number, rangeEnd?: Uint8Array): CompareInit {
  const { CREATE: target } = CompareTarget;
  return { target, result: CompareResult.EQUAL, key, rangeEnd, createRevision: revision };
}

/**
 * Joins at the end of the queue. A session that is in it already keeps its place; its key gets the
 * value, if there is one. `then` follows in both cases.
 */
export function joinQueue(
  { key, lease, value }: { key: Uint8Array; lease: bigint; value?: Uint8Array | undefined },
  then: readonly RequestOpInit[] = [],
): TxnRequestInit {
  const put = { requestPut: { key, lease, value: value ?? new Uint8Array(0) } };
  const isSame = { key, target: CompareTarget.VALUE, result: CompareResult.EQUAL, value };
  const replace = { requestTxn: { compare: [isSame], failure: [put] } };
  return {
    compare: [createdAt(key, 0)],
    success: [put, ...then],
    failure: value === undefined ? then : [replace, ...then],
  };
}

/** Writes another value while the key is still the one created at `revision`. */
export function changeValue(
  key: Uint8Array,
  revision: number,
  lease: bigint,
  value: Uint8Array,
): TxnRequestInit {
  return { compare: [createdAt(key, revision)], success: [{ requestPut: { key, value, lease } }] };
}

/** Deletes the key created at `revision`, but not one that a later turn has created. */
export function leaveQueue(key: Uint8Array, revision: number): TxnRequestInit {
  return { compare: [createdAt(key, revision)], success: [{ requestDeleteRange: { key } }] };
}

/** Finds the first key of the queue, or the one right before that created at `before`. */
export function searchOf(prefix: Uint8Array, before?: number): RangeRequestInit {
  const order =
    before === undefined
      ? { sortOrder: SortOrder.ASCEND }
      : { sortOrder: SortOrder.DESCEND, maxCreateRevision: before - 1 };
  const rangeEnd = endOfQueue(prefix);
  return { key: prefix, rangeEnd, limit: 1, sortTarget: SortTarget.CREATE, ...order };
}

/** Returns the end of the keys of a queue: "0" is the character after the slash. */
export function endOfQueue(prefix: Uint8Array): Uint8Array {
  const end = new Uint8Array(prefix);
  end[end.length - 1]!++;
  return end;
}

/** A key of the queue at some revision, or that there is none. */
interface Seen {
  readonly kv: object | undefined;
}

/** Each method calls `then` once, perhaps before it returns, unless the reader fails or ends. */
export interface QueueReader<One extends Seen> {
  /** Finds what `searchOf` asks for. */
  search(before: number | undefined, then: (seen: One) => void): void;
  /**
   * Waits for the next value of the key that was seen last, or for any key if the queue was empty.
   * Reports none if the key is deleted, or if changes were missed.
   */
  awaitChange(seen: One, then: (seen: One) => void): void;
  fail(error: RpcError): void;
}

interface Place {
  readonly createRevision: number;
  /** Reads the creation revision of the session's key as the cluster has it now; 0: deleted. */
  confirm(then: (createRevision: number) => void): void;
}

/** Calls `then` when all sessions before this place have left, and it is still there. */
export function awaitTurn<One extends Seen>(
  reader: QueueReader<One>,
  place: Place,
  then: () => void,
): void {
  const look = (): void =>
    reader.search(place.createRevision, (before) => {
      if (before.kv) follow(before);
      // The lease may have ended meanwhile, and a later session may hold the lock.
      else place.confirm((now) => (now === place.createRevision ? then() : expire()));
    });
  const follow = (before: One): void => (before.kv ? reader.awaitChange(before, follow) : look());
  const expire = (): void => reader.fail(SESSION_EXPIRED);
  look();
}

/** Calls `then` with the proclamation after `last`, or with the current one, once there is one. */
export function awaitLeader<One extends Seen>(
  reader: QueueReader<One>,
  last: One | undefined,
  then: (leader: One) => void,
): void {
  const look = (): void =>
    reader.search(undefined, (first) =>
      first.kv ? then(first) : reader.awaitChange(first, onChange),
    );
  const onChange = (seen: One): void => (seen.kv ? then(seen) : look());
  if (last) reader.awaitChange(last, onChange);
  else look();
}
