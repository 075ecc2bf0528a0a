// Repeats the logged writes whose records may be lost, and reports their keys.
//
// As in a database's redo pass, a request is repeated only for keys that are older than it. The
// state machine authorizes and applies it, so it can do only what the recovered users may do now.
// A request that changes users or roles is never repeated.

import { latin1, latin1Bytes } from "../../../base/latin1.ts";
import type { Task } from "../../../io/task.ts";
import { ROOT } from "../../../state/auth/auth-store.ts";
import { decodeRangeEnd } from "../../../state/mvcc/mvcc.ts";
import type { State } from "../../../state/state.ts";
import type { Backend } from "../../../storage/backend.ts";
import type { WalEntry } from "../../../storage/wal/record.ts";
import { encodeInternalRaftRequest } from "../../../wire/generated/messages/raft-internal.ts";
import { CompareResult, type RequestOp } from "../../../wire/generated/messages/rpc-txn.ts";
import { applyOffline } from "../../backup/replayer.ts";
import type { Doubts } from "./doubts.ts";
import {
  isAuthChange,
  isAuthorized,
  type LogEvidence,
  possibleWrites,
  requestOf,
} from "./log-evidence.ts";
import { liveSlots, recordOf } from "./scratch.ts";

interface RedoTarget {
  readonly state: State;
  readonly backend: Backend;
  readonly evidence: LogEvidence;
  readonly doubts: Doubts;
  /** The leases, members and alarms are as of this entry. */
  readonly index: number;
  /** False if records of entries up to `index` are known to be missing at the end. */
  readonly hasLastRecord: boolean;
  /** Reports whether an entry was authorized by the users that `state` has. */
  readonly hasUsersOf: (index: number) => boolean;
}

export function* redo(target: RedoTarget, entries: Iterable<WalEntry>): Task {
  const { state, backend, evidence, doubts, index, hasLastRecord } = target;
  const { mvcc, authStore, leases } = state;
  const revision = mvcc.currentRevision;
  /** For each key that was written again, a lower bound of that write's original revision. */
  const redone = new Map<string, number>();
  /** False from the first write that may have been denied, because later ones can depend on it. */
  let isChecked = true;
  const slotOf = (key: string): number => mvcc.index.findLatin1(key);
  const revisionOf = (key: string, slot = slotOf(key)): number =>
    slot < 0 ? 0 : mvcc.index.history.modRevision(slot);
  const keysOf = ({ requestPut, requestDeleteRange }: Partial<RequestOp>): string[] => {
    if (!requestDeleteRange?.rangeEnd.length)
      return [latin1((requestPut ?? requestDeleteRange!).key)];
    const { key, rangeEnd } = requestDeleteRange;
    const slots = liveSlots(state, latin1(key), decodeRangeEnd(rangeEnd, 0, rangeEnd.length));
    return Array.from(slots, (slot) => mvcc.index.keyOf(slot));
  };

  for (const entry of entries) {
    const request = requestOf(entry);
    if (request && (request.compaction || isAuthChange(entry))) continue;
    backend.resetApplied(entry.index - 1, entry.term);
    const writes = request ? possibleWrites(request) : [];
    const lease = request?.leaseRevoke && leases.find(request.leaseRevoke.id);
    const keys = lease ? [...state.keysOf(lease)] : writes.flatMap(keysOf);
    if (request === undefined || keys.length === 0) {
      if (entry.index > index) yield* applyOffline(state, backend, entry);
      continue;
    }
    const { from, to } = evidence.revisionsOf(entry.index);
    const older = keys.filter((key) => {
      if (redone.has(key) || revisionOf(key) < from) return true;
      if (revisionOf(key) > to) return false;
      const record = recordOf(state, backend, slotOf(key));
      const put = record && evidence.findPut(record.key, record.value);
      return entry.index > (put?.index ?? index) || doubts.keys.get(key) === "corrupted";
    });
    // Without an anchor, any entry could be after the last record.
    const isAtEnd = to > revision && (to < Infinity || entry.index > index || !hasLastRecord);
    const isLost =
      isAtEnd || doubts.gaps.overlaps(from, to) || older.some((key) => redone.has(key));
    const isDelete = writes.every(({ requestPut }) => requestPut === undefined);
    const isCompacted = from <= mvcc.compactRevision;
    if (from > to || !(isLost || isCompacted)) continue;
    for (const key of older) {
      // An outdated page can hide a put, or undo a delete, where compaction has left no gap.
      if (isDelete && !recordOf(state, backend, slotOf(key))) doubts.unrecorded.delete(key);
      else if (isLost) doubts.addKeyIfNew(key, "stale");
      else doubts.unrecorded.add(key);
    }
    const isUndone = isDelete && older.some((key) => doubts.keys.get(key) === "resurrected");
    if (!isLost && !isUndone) continue;

    // A client has seen these revisions, so their writes took place, although they are lost.
    for (const compare of request.txn?.compare ?? []) {
      const [key, seen] = [latin1(compare.key), compare.modRevision ?? 0];
      const mayBeLost = seen > revision || doubts.gaps.overlaps(seen) || isCompacted;
      const isPlausible =
        mayBeLost && seen < to && seen >= (redone.get(key) ?? revisionOf(key) + 1);
      if (isPlausible && compare.result === CompareResult.EQUAL)
        compare.modRevision = recordOf(state, backend, slotOf(key))?.modRevision ?? 0;
    }
    // An outdated auth revision may mean a revoked token, or merely that the users changed later.
    const hasUsers = target.hasUsersOf(entry.index);
    const header = { ...request.header, ...(!hasUsers && { authRevision: authStore.revision }) };
    const before = mvcc.currentRevision;
    let data = encodeInternalRaftRequest({ ...request, header });
    if (older.length < keys.length) {
      if (!request.deleteRange || !isAuthorized(state, { ...entry, data })) continue;
      const success = older.map((key) => ({ requestDeleteRange: { key: latin1Bytes(key) } }));
      data = encodeInternalRaftRequest({ header, txn: { success } });
    }
    yield* applyOffline(state, backend, { ...entry, data });
    // Other users' permissions also depended on the keys that each lease had at that time.
    isChecked &&= hasUsers && (authStore.revision <= 1 || header.username === ROOT);
    for (const key of keys.filter((one) => revisionOf(one) > before)) {
      redone.set(key, from);
      doubts.addKey(key, isChecked ? "stale" : "unauthorized");
    }
  }
}
