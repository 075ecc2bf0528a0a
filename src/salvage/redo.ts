// Repeats the logged writes whose records may be lost, and reports their keys.
//
// As in a database's redo pass, a request is repeated only for keys that are older than it. The
// state machine authorizes and applies it, so it can do only what the recovered users may do now.
// A write that they cannot decide on is skipped, and its keys are listed.
// access.ts decides whether a request may change users or roles.

import { assert } from "../base/assert.ts";
import { countOf } from "../base/english.ts";
import { latin1, latin1Bytes } from "../base/latin1.ts";
import type { Task } from "../io/task.ts";
import { applyOffline } from "../server/offline.ts";
import { ROOT } from "../state/auth/auth-store.ts";
import { decodeRangeEnd } from "../state/mvcc/mvcc.ts";
import type { State } from "../state/state.ts";
import type { WalEntry } from "../storage/wal/record.ts";
import type { KeyValue } from "../wire/generated/codecs/kv.ts";
import {
  encodeInternalRaftRequest,
  type InternalRaftRequest,
} from "../wire/generated/messages/raft-internal.ts";
import { type Compare, CompareResult } from "../wire/generated/messages/rpc-txn.ts";
import type { KnownUsers } from "./access.ts";
import {
  isAuthChange,
  isAuthorized,
  type LogSummary,
  possibleWrites,
  requestOf,
} from "./log-summary.ts";
import type { Losses, RevisionRange } from "./losses.ts";
import { mayRepeatWrite, type WriteFacts } from "./rules.ts";
import { liveSlots, recordOf, type Scratch } from "./scratch.ts";

interface RedoTarget {
  readonly scratch: Scratch;
  readonly log: LogSummary;
  readonly losses: Losses;
  /** The leases, members and alarms are as of this entry. */
  readonly index: number;
  /** False if records of entries up to `index` are known to be missing at the end. */
  readonly hasLastRecord: boolean;
  readonly users: KnownUsers;
}

export function* redo(target: RedoTarget, entries: Iterable<WalEntry>): Task {
  const { scratch, losses, users } = target;
  const { authStore } = scratch.state;
  const { revision, isEnabled } = authStore;
  const redoPass = new RedoPass(target);
  for (const entry of entries) yield* redoPass.visit(entry);
  const areUsersSame = authStore.revision === revision && authStore.isEnabled === isEnabled;
  assert(users.mayChange || areUsersSame, "redo changed the users", revision, authStore.revision);
  if (redoPass.skippedCount === 0) return;
  losses.sentences.push(
    `The recovery skips ${countOf(redoPass.skippedCount, "logged write")} that may have been denied, and lists the keys as stale or missing.`,
  );
}

class RedoPass {
  /** The writes that `mayRepeatWrite` has rejected. */
  skippedCount = 0;
  readonly #target: RedoTarget;
  readonly #state: State;
  /** The last revision before any write was repeated. */
  readonly #revision: number;
  /** True if no file shows that the cluster has ever had a user. */
  readonly #hasNoUsers: boolean;
  /** For each key that was written again, a lower bound of that write's original revision. */
  readonly #redone = new Map<string, number>();
  /** False from the first write that may have been denied, because later ones can depend on it. */
  #isAuthorizationKnown = true;

  constructor(target: RedoTarget) {
    const { scratch, log } = target;
    this.#target = target;
    this.#state = scratch.state;
    this.#revision = scratch.state.mvcc.currentRevision;
    this.#hasNoUsers =
      scratch.state.authStore.revision <= 1 && log.lastAuthIndex === 0 && log.authRevision <= 1;
  }

  *visit(entry: WalEntry): Task {
    const { scratch, index, users } = this.#target;
    const request = requestOf(entry);
    if (request && (request.compaction || (isAuthChange(entry) && !users.mayChange))) return;
    scratch.backend.resetApplied(entry.index - 1, entry.term);
    const keys = request ? this.#keysOf(request) : [];
    if (request === undefined || keys.length === 0) {
      if (entry.index > index) yield* applyOffline(this.#state, scratch.backend, entry);
      return;
    }
    const olderKeys = keys.filter((key) => this.#isOlder(key, entry));
    if (this.#mustRepeat(entry, request, olderKeys))
      yield* this.#repeat(entry, request, { keys, olderKeys });
  }

  /** Returns the keys that a request can write in the current state. */
  #keysOf(request: InternalRaftRequest): string[] {
    const state = this.#state;
    const lease = request.leaseRevoke && state.leases.find(request.leaseRevoke.id);
    if (lease) return [...state.keysOf(lease)];
    return possibleWrites(request).flatMap(({ requestPut, requestDeleteRange }) => {
      if (!requestDeleteRange?.rangeEnd.length)
        return [latin1((requestPut ?? requestDeleteRange!).key)];
      const { key, rangeEnd } = requestDeleteRange;
      const slots = liveSlots(state, latin1(key), decodeRangeEnd(rangeEnd, 0, rangeEnd.length));
      return Array.from(slots, (slot) => state.mvcc.index.keyOf(slot));
    });
  }

  /** Reports whether a key's current record is from before an entry. */
  #isOlder(key: string, entry: WalEntry): boolean {
    const { log, losses, index } = this.#target;
    const { from, to } = log.revisionsOf(entry.index);
    if (this.#redone.has(key) || this.#revisionOf(key) < from) return true;
    if (this.#revisionOf(key) > to) return false;
    const record = this.#recordOf(key);
    const put = record && log.findPut(record.key, record.value);
    return entry.index > (put?.index ?? index) || losses.keys.get(key) === "corrupted";
  }

  /** Reports whether an entry's records may be lost. Lists the keys that may lack its write. */
  #mustRepeat(
    entry: WalEntry,
    request: InternalRaftRequest,
    olderKeys: readonly string[],
  ): boolean {
    const { log, losses, index, hasLastRecord } = this.#target;
    const { from, to } = log.revisionsOf(entry.index);
    // If no record matches an entry, any entry could be after the last record.
    const isAtEnd = to > this.#revision && (to < Infinity || entry.index > index || !hasLastRecord);
    const isLost =
      isAtEnd || losses.gaps.overlaps(from, to) || olderKeys.some((key) => this.#redone.has(key));
    if (from > to || !(isLost || from <= this.#state.mvcc.compactRevision)) return false;
    const isDelete = possibleWrites(request).every(({ requestPut }) => requestPut === undefined);
    for (const key of olderKeys) {
      // An outdated page can hide a put, or undo a delete, where compaction has left no gap.
      if (isDelete && !this.#recordOf(key)) losses.unrecorded.delete(key);
      else if (isLost) losses.addKeyIfNew(key, "stale");
      else losses.unrecorded.add(key);
    }
    return isLost || (isDelete && olderKeys.some((key) => losses.keys.get(key) === "resurrected"));
  }

  *#repeat(
    entry: WalEntry,
    request: InternalRaftRequest,
    {
      keys,
      olderKeys,
    }: { readonly keys: readonly string[]; readonly olderKeys: readonly string[] },
  ): Task {
    const { scratch, log, losses, users } = this.#target;
    const { mvcc, authStore } = this.#state;
    const revisions = log.revisionsOf(entry.index);
    for (const compare of request.txn?.compare ?? []) this.#renumber(compare, revisions);
    // An outdated auth revision may mean a revoked token, or merely that the users changed later.
    const areUsersKnown =
      this.#hasNoUsers || (users.knownFrom <= entry.index && entry.index <= users.knownUntil);
    const isFromRoot = request.header?.username === ROOT;
    if (!mayRepeatWrite({ areUsersKnown, isFromRoot, auth: this.#authOf(request) })) {
      this.skippedCount++;
      for (const key of olderKeys) losses.addKeyIfNew(key, "stale");
      return;
    }
    const header = {
      ...request.header,
      ...(!areUsersKnown && { authRevision: authStore.revision }),
    };
    let data = encodeInternalRaftRequest({ ...request, header });
    if (olderKeys.length < keys.length) {
      // Only a delete can be repeated for some of its keys.
      if (!request.deleteRange || !isAuthorized(this.#state, { ...entry, data })) return;
      const success = olderKeys.map((key) => ({ requestDeleteRange: { key: latin1Bytes(key) } }));
      data = encodeInternalRaftRequest({ header, txn: { success } });
    }
    const before = mvcc.currentRevision;
    yield* applyOffline(this.#state, scratch.backend, { ...entry, data });
    const created = mvcc.currentRevision - before;
    assert(created === 0 || created === 1, "one entry created several revisions", entry.index);
    // Other users' permissions also depended on the keys that each lease had at that time.
    this.#isAuthorizationKnown &&= areUsersKnown && (authStore.revision <= 1 || isFromRoot);
    for (const key of keys.filter((one) => this.#revisionOf(one) > before)) {
      this.#redone.set(key, revisions.from);
      losses.addKey(key, this.#isAuthorizationKnown ? "stale" : "unauthorized");
    }
  }

  #authOf({ header }: InternalRaftRequest): WriteFacts["auth"] {
    const { isEnabled, revision } = this.#state.authStore;
    if (isEnabled) return header?.authRevision === revision ? "same" : "other";
    return this.#target.log.lastAuthIndex === 0 ? "unused" : "other";
  }

  /**
   * A client has seen the revision that it compares with, so that write took place. If it is lost,
   * or was repeated under another number, the comparison gets the key's current revision instead.
   */
  #renumber(compare: Compare, { from, to }: RevisionRange): void {
    const [key, seen] = [latin1(compare.key), compare.modRevision ?? 0];
    const isCompacted = from <= this.#state.mvcc.compactRevision;
    const mayBeLost =
      seen > this.#revision || this.#target.losses.gaps.overlaps(seen) || isCompacted;
    const earliest = this.#redone.get(key) ?? this.#revisionOf(key) + 1;
    if (mayBeLost && earliest <= seen && seen < to && compare.result === CompareResult.EQUAL)
      compare.modRevision = this.#recordOf(key)?.modRevision ?? 0;
  }

  /** Returns the revision of the key's last put or delete, or 0. */
  #revisionOf(key: string): number {
    const { index } = this.#state.mvcc;
    const slot = index.findLatin1(key);
    return slot < 0 ? 0 : index.history.modRevision(slot);
  }

  #recordOf(key: string): KeyValue | undefined {
    return recordOf(this.#target.scratch, this.#state.mvcc.index.findLatin1(key));
  }
}
