// etcd's lock and election recipe, which its client libraries and its Lock and Election services
// share. The keys under `<name>/`, ordered by create revision, form a queue. The session that owns
// the first key holds the lock or is the leader. Each key is `<name>/<lease in hex>` and expires
// with its lease, so a dead session cannot block the queue. Each session watches only its
// predecessor, which avoids a thundering herd on release.
//
//   name/1f  created 12   holder
//   name/2a  created 15   waits for the deletion of name/1f
//   name/0b  created 19   waits for the deletion of name/2a, then checks again
//
// This module builds the requests and implements the wait loops, `awaitLock` and `awaitLeader`.
// They read the queue through a `QueueReader`, which uses RPCs in the client
// (client/rpc/candidate.ts) and the local store in the server (api/locks/lock-queue.ts).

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

/**
 * Returns a comparison that succeeds if the key was created at `revision`. If `revision` is 0, it
 * succeeds if the key does not exist.
 */
export function compareCreateRevision(
  key: Uint8Array,
  revision: number,
  rangeEnd?: Uint8Array,
): CompareInit {
  const { CREATE: target } = CompareTarget;
  return { target, result: CompareResult.EQUAL, key, rangeEnd, createRevision: revision };
}

/**
 * Returns a transaction that appends the session's key to the queue. If the key already exists, it
 * keeps its position, and its value is updated if `value` is given. The operations in `extraOps`
 * run either way.
 */
export function joinQueueTxn(
  { key, lease, value }: { key: Uint8Array; lease: bigint; value?: Uint8Array | undefined },
  extraOps: readonly RequestOpInit[] = [],
): TxnRequestInit {
  const put = { requestPut: { key, lease, value: value ?? new Uint8Array(0) } };
  const isSame = { key, target: CompareTarget.VALUE, result: CompareResult.EQUAL, value };
  const replace = { requestTxn: { compare: [isSame], failure: [put] } };
  return {
    compare: [compareCreateRevision(key, 0)],
    success: [put, ...extraOps],
    failure: value === undefined ? extraOps : [replace, ...extraOps],
  };
}

/** Returns a transaction that updates the key's value if its create revision is `revision`. */
export function updateValueTxn(
  key: Uint8Array,
  revision: number,
  lease: bigint,
  value: Uint8Array,
): TxnRequestInit {
  return {
    compare: [compareCreateRevision(key, revision)],
    success: [{ requestPut: { key, value, lease } }],
  };
}

/** Returns a transaction that deletes the key, unless it has been re-created since `revision`. */
export function leaveQueueTxn(key: Uint8Array, revision: number): TxnRequestInit {
  return {
    compare: [compareCreateRevision(key, revision)],
    success: [{ requestDeleteRange: { key } }],
  };
}

/**
 * Returns a request for the first key in the queue or, if `before` is given, for the last key
 * created before that revision.
 */
export function queueRangeRequest(prefix: Uint8Array, before?: number): RangeRequestInit {
  const order =
    before === undefined
      ? { sortOrder: SortOrder.ASCEND }
      : { sortOrder: SortOrder.DESCEND, maxCreateRevision: before - 1 };
  const rangeEnd = queueRangeEnd(prefix);
  return { key: prefix, rangeEnd, limit: 1, sortTarget: SortTarget.CREATE, ...order };
}

/** Returns the range end for `prefix`, by incrementing its trailing "/" to "0". */
export function queueRangeEnd(prefix: Uint8Array): Uint8Array {
  const end = new Uint8Array(prefix);
  end[end.length - 1]!++;
  return end;
}

/** The result of reading the queue at some revision. `kv` is undefined if no key matched. */
interface QueueRead {
  readonly kv: object | undefined;
}

/** Each method calls `then` once, possibly synchronously, unless the reader fails or is closed. */
export interface QueueReader<Read extends QueueRead> {
  /** Executes the request that `queueRangeRequest` describes. */
  search(before: number | undefined, then: (seen: Read) => void): void;
  /**
   * Waits for the next change to the key in `seen`, or to any key in the queue if `seen` has no
   * key. The result has no `kv` if the key was deleted or if events were missed.
   */
  awaitChange(seen: Read, then: (seen: Read) => void): void;
  fail(error: RpcError): void;
}

interface QueuePosition {
  readonly createRevision: number;
  /** Reads the current create revision of the session's key, or 0 if the key has been deleted. */
  confirm(then: (createRevision: number) => void): void;
}

/**
 * Calls `then` once all earlier sessions have left the queue. Fails the reader with SESSION_EXPIRED
 * if the session's own key is gone by then.
 */
export function awaitLock<Read extends QueueRead>(
  reader: QueueReader<Read>,
  position: QueuePosition,
  then: () => void,
): void {
  const check = (): void =>
    reader.search(position.createRevision, (predecessor) => {
      if (predecessor.kv) follow(predecessor);
      // Check that our key still exists. If its lease expired, a later session may hold the lock.
      else position.confirm((current) => (current === position.createRevision ? then() : expire()));
    });
  const follow = (predecessor: Read): void =>
    predecessor.kv ? reader.awaitChange(predecessor, follow) : check();
  const expire = (): void => reader.fail(SESSION_EXPIRED);
  check();
}

/**
 * Calls `then` with the leader's key once the leader or its value has changed since the read
 * `last`. If `last` is undefined, calls it as soon as there is a leader.
 */
export function awaitLeader<Read extends QueueRead>(
  reader: QueueReader<Read>,
  last: Read | undefined,
  then: (leader: Read) => void,
): void {
  const check = (): void =>
    reader.search(undefined, (first) =>
      first.kv ? then(first) : reader.awaitChange(first, onChange),
    );
  const onChange = (seen: Read): void => (seen.kv ? then(seen) : check());
  if (last) reader.awaitChange(last, onChange);
  else check();
}
