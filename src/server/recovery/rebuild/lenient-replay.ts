// Replays the WAL on a state that has gaps.
//
// The state machine cannot do that. After one lost write, all revisions would be off, and every
// later compare-and-swap would fail. So this replay works key by key: it applies a write only if
// that is newer than the key's record and may have fallen into a gap, and it gives a comparison
// with a lost record the benefit of the doubt. Each key that it changes is reported.

import { latin1 } from "../../../base/latin1.ts";
import { apply, applyNextPart } from "../../../state/apply.ts";
import { ROOT } from "../../../state/auth/auth-store.ts";
import { decodeRangeEnd } from "../../../state/mvcc/mvcc.ts";
import type { State } from "../../../state/state.ts";
import type { Backend } from "../../../storage/backend.ts";
import type { WalEntry } from "../../../storage/wal/record.ts";
import type { KeyValue } from "../../../wire/generated/messages/kv.ts";
import { EntryType } from "../../../wire/generated/messages/raft.ts";
import type { DeleteRangeRequest, PutRequest } from "../../../wire/generated/messages/rpc-kv.ts";
import { AlarmType } from "../../../wire/generated/messages/rpc-maintenance.ts";
import {
  type Compare,
  CompareResult,
  CompareTarget,
  type RequestOp,
} from "../../../wire/generated/messages/rpc-txn.ts";
import { RpcError } from "../../../wire/status.ts";
import { NO_CONF_STATE } from "../../backup/replayer.ts";
import { confChangeOf } from "../../conf-change.ts";
import { isAuthChange, isAuthorized, type KnownAccess } from "./access.ts";
import { LOST_LEASE_TTL_SECONDS } from "./copy-pages.ts";
import type { Doubts, RevisionRange, RevisionSet } from "./doubts.ts";
import { type LogEvidence, operationOf, possibleWrites, requestOf } from "./log-evidence.ts";
import { recordOf } from "./scratch.ts";

interface LenientReplayDeps {
  readonly state: State;
  readonly backend: Backend;
  readonly evidence: LogEvidence;
  readonly doubts: Doubts;
  readonly access: KnownAccess;
  /** The leases, members and alarms are as of this entry. */
  readonly index: number;
  /** The records up to this revision are older than every entry after `index`. */
  readonly revision: number;
  /** False if records of entries up to `index` are known to be missing at the end. */
  readonly hasLastRecord: boolean;
  /** The compacted revisions whose records come from unreachable pages. */
  readonly unreachable: RevisionSet;
  /** The leases that were created because a record refers to them. */
  readonly standInLeases: Set<bigint>;
}

export class LenientReplay {
  /** True once the replay has had to guess about a write after the last record. */
  hasGuessedAtEnd = false;
  readonly #deps: LenientReplayDeps;
  /** The revisions after this one are the replay's own, and differ from the original ones. */
  readonly #lastRevision: number;
  /** For each slot that the replay has written, a lower bound of the original revision. */
  readonly #written = new Map<number, number>();
  /** The slots whose tombstone the replay has come past. */
  readonly #passedTombstones = new Set<number>();
  readonly #revokedLeases = new Set<bigint>();
  /** The keys whose last put has no record and no later delete, each with that put's lease. */
  readonly #unrecordedPuts = new Map<string, bigint>();
  /** The current entry, and the revisions that it can have created. */
  #index = 0;
  #window: RevisionRange = { from: 0, to: 0 };
  /** The highest revision that the current entry has successfully compared with. */
  #comparedRevision = 0;
  /** True if the current entry may have been denied. */
  #isUnchecked = false;

  constructor(deps: LenientReplayDeps) {
    this.#deps = deps;
    this.#lastRevision = deps.state.mvcc.currentRevision;
  }

  apply(entry: WalEntry): void {
    const { state, evidence, index, access } = this.#deps;
    const isAccessKnown = entry.index > access.from && entry.index <= access.to;
    this.#index = entry.index;
    this.#window = evidence.revisionsOf(entry.index);
    this.#comparedRevision = 0;
    const request = requestOf(entry);
    if (request?.leaseGrant) this.#revokedLeases.delete(request.leaseGrant.id);
    if (request?.put || request?.deleteRange || request?.txn || request?.leaseRevoke) {
      if (entry.index > index) this.hasGuessedAtEnd = true;
      const { authRevision = 0, username = "" } = request.header ?? {};
      const { isEnabled, revision } = state.authStore;
      const isDecidable =
        isAccessKnown || (isEnabled && access.to > 0 && authRevision === revision);
      // Otherwise, skip only an anonymous request amid authenticated ones.
      if (
        isDecidable
          ? !isAuthorized(state, entry)
          : username === "" &&
            entry.index > evidence.firstAuthIndex &&
            (isEnabled || entry.index < evidence.lastAuthIndex)
      )
        return;
      this.#isUnchecked =
        !isDecidable && username !== ROOT && (revision > 1 || evidence.lastAuthIndex > 0);
      state.mvcc.begin();
      if (request.leaseRevoke) this.#revoke(request.leaseRevoke.id);
      else this.#execute(operationOf(request));
      if (state.mvcc.end() && this.#window.to > this.#lastRevision) this.hasGuessedAtEnd = true;
    } else if (request && isAuthChange(entry)) {
      if (isAccessKnown) this.#applyAsUsual(entry);
    } else if (entry.index > index && request?.compaction === undefined) this.#applyAsUsual(entry);
  }

  /** Removes the stand-in leases that no key needs, and reports the keys of the others. */
  settleLeases(): void {
    const { state, doubts, standInLeases, evidence } = this.#deps;
    for (const id of standInLeases) {
      const lease = state.leases.find(id);
      if (lease === undefined || evidence.leaseTtls.has(id)) continue;
      if (lease.keySlots.size === 0) state.leases.remove(lease);
      for (const key of state.keysOf(lease)) {
        if ((doubts.keys.get(key) ?? "unverified") === "unverified") doubts.addKey(key, "lease");
      }
    }
  }

  /**
   * Reports the puts that compaction seems to have removed, although nothing in the WAL supersedes
   * them. An outdated leaf can pass for its successor, and so hide the records that were added.
   */
  reportUnrecordedPuts(): void {
    const { doubts } = this.#deps;
    for (const [key, lease] of this.#unrecordedPuts) {
      if (
        !this.#revokedLeases.has(lease) &&
        (doubts.keys.get(key) ?? "unverified") === "unverified"
      )
        doubts.addKey(key, "stale");
    }
  }

  #applyAsUsual(entry: WalEntry): void {
    const { state, backend } = this.#deps;
    const { index, term } = entry;
    backend.resetApplied(index - 1, term);
    if (entry.type === EntryType.EntryNormal) {
      const outcome = apply(state, index, term, entry.data);
      while (outcome.continuation !== null) applyNextPart(state, outcome);
    } else state.applyConfChange(index, term, confChangeOf(entry), () => NO_CONF_STATE);
  }

  #execute(op: RequestOp): void {
    const { state, doubts, index } = this.#deps;
    const writes = this.#chooseWrites(op);
    const isFull = this.#index > index && state.alarms.isActive(AlarmType.NOSPACE);
    const fails = writes.some(
      ({ requestPut: put }) => put && (isFull || this.#revokedLeases.has(put.lease)),
    );
    for (const { requestPut, requestDeleteRange } of fails ? [] : writes) {
      if (requestPut) this.#put(requestPut);
      else this.#deleteRange(requestDeleteRange!);
    }
    for (const { requestDeleteRange } of possibleWrites(op)) {
      for (const slot of requestDeleteRange ? this.#slotsOf(requestDeleteRange) : []) {
        if (this.#mayBeResurrected(slot))
          doubts.addKey(state.mvcc.index.keyOf(slot), "resurrected");
      }
    }
  }

  #chooseWrites(op: RequestOp): RequestOp[] {
    const txn = op.requestTxn;
    if (txn === undefined) return possibleWrites(op);
    const branch = txn.compare.every((compare) => this.#holds(compare)) ? txn.success : txn.failure;
    return branch.flatMap((nested) => this.#chooseWrites(nested));
  }

  #holds(compare: Compare): boolean {
    const { state, doubts } = this.#deps;
    const { key, rangeEnd, target, result } = compare;
    const slot = state.mvcc.index.find(key, 0, key.length);
    // The key's state at the time of the entry is unknown. Most transactions succeed.
    if (rangeEnd.length > 0 || !this.#isNewerThan(slot) || this.#isCorrupted(slot)) return true;
    const record = this.#recordOf(slot);
    const mayBeLost =
      slot < 0 &&
      (this.#window.from <= state.mvcc.compactRevision ||
        doubts.gaps.overlaps(0, this.#window.from) ||
        this.#lastRevision === 1);
    let order: number;
    if (target === CompareTarget.VALUE) {
      if (record === undefined) return mayBeLost;
      order = Buffer.compare(record.value, compare.value ?? new Uint8Array(0));
    } else if (target === CompareTarget.LEASE)
      order = Number((record?.lease ?? 0n) - (compare.lease ?? 0n));
    else {
      const field = (["version", "createRevision", "modRevision"] as const)[target];
      const expected = compare[field] ?? 0;
      order = (record?.[field] ?? 0) - expected;
      if (result === CompareResult.EQUAL && expected > 0) {
        if (field === "modRevision") return this.#mayHaveRevision(slot, expected);
        if (mayBeLost || (record && this.#written.has(slot))) return true;
      }
    }
    return [order === 0, order > 0, order < 0, order !== 0][result] ?? true;
  }

  /** A client has seen the key at `revision`, so that write exists even if its record is lost. */
  #mayHaveRevision(slot: number, revision: number): boolean {
    const { state, doubts } = this.#deps;
    const written = this.#written.get(slot);
    const known = written ?? this.#revisionOf(slot);
    const mayBeLost =
      revision > this.#lastRevision ||
      revision <= state.mvcc.compactRevision ||
      doubts.gaps.overlaps(revision);
    const holds =
      revision < this.#window.to && (revision === known || (revision > known && mayBeLost));
    if (holds) this.#comparedRevision = Math.max(this.#comparedRevision, revision);
    return holds;
  }

  #put({ key, value, lease, ignoreValue, ignoreLease }: PutRequest): void {
    const { state, doubts, evidence, standInLeases } = this.#deps;
    const { mvcc, leases } = state;
    const slot = mvcc.index.find(key, 0, key.length);
    if (!this.#isMissingFrom(slot)) {
      if (this.#mayBeCompacted(slot)) this.#unrecordedPuts.set(latin1(key), lease);
      return;
    }
    const old = this.#recordOf(slot);
    if (old === undefined && ignoreValue) return;
    const id = ignoreLease ? (old?.lease ?? 0n) : lease;
    if (id !== 0n && !leases.exists(id)) {
      if (
        leases.grant(id, evidence.leaseTtls.get(id) ?? LOST_LEASE_TTL_SECONDS) instanceof RpcError
      )
        return;
      standInLeases.add(id);
    }
    const bytes = ignoreValue ? old!.value : value;
    mvcc.put(key, 0, key.length, bytes, 0, bytes.length, id);
    this.#markWritten(mvcc.index.find(key, 0, key.length));
    doubts.addKey(latin1(key), this.#isUnchecked ? "unauthorized" : "stale");
  }

  #deleteRange(request: DeleteRangeRequest): void {
    for (const slot of this.#slotsOf(request)) this.#delete(slot);
    const { key, rangeEnd } = request;
    const from = latin1(key);
    if (rangeEnd.length === 0) {
      this.#unrecordedPuts.delete(from);
      return;
    }
    const to = decodeRangeEnd(rangeEnd, 0, rangeEnd.length);
    for (const put of this.#unrecordedPuts.keys()) {
      if (put >= from && (to === undefined || put < to)) this.#unrecordedPuts.delete(put);
    }
  }

  #delete(slot: number): void {
    const { state, doubts } = this.#deps;
    if (!state.mvcc.index.history.isLive(slot)) {
      if (this.#revisionOf(slot) <= this.#window.to) this.#passedTombstones.add(slot);
    } else if (this.#isMissingFrom(slot) || this.#mayBeResurrected(slot)) {
      state.mvcc.deleteSlot(slot);
      this.#markWritten(slot);
      doubts.addKey(state.mvcc.index.keyOf(slot), this.#isUnchecked ? "unauthorized" : "missing");
    } else if (this.#mayBeCompacted(slot)) {
      // The tree contradicts the WAL, and no tombstone is left to decide between them.
      doubts.addKey(state.mvcc.index.keyOf(slot), "resurrected");
    }
  }

  #revoke(id: bigint): void {
    const { state, index } = this.#deps;
    this.#revokedLeases.add(id);
    const lease = state.leases.find(id);
    if (lease === undefined) return;
    for (const slot of [...lease.keySlots.keys()]) this.#delete(slot);
    if (this.#index > index && lease.keySlots.size === 0) state.leases.remove(lease);
  }

  #markWritten(slot: number): void {
    this.#written.set(slot, Math.max(this.#window.from, this.#comparedRevision + 1));
  }

  /** Reports whether the current entry's write to this key can be one that the records lack. */
  #isMissingFrom(slot: number): boolean {
    if (this.#written.has(slot)) return true;
    const { doubts, index, hasLastRecord } = this.#deps;
    const { from, to } = this.#window;
    // Without an anchor, any entry could be after the last record.
    const isAtEnd =
      to > this.#lastRevision && (to < Infinity || this.#index > index || !hasLastRecord);
    if (!isAtEnd && !doubts.gaps.overlaps(from, to)) return false;
    return (
      this.#isNewerThan(slot) &&
      (isAtEnd || doubts.gaps.overlaps(Math.max(from, this.#revisionOf(slot)), to))
    );
  }

  /** Reports whether the current entry follows the key's last change. */
  #isNewerThan(slot: number): boolean {
    if (slot < 0 || this.#written.has(slot)) return true;
    const { evidence, index, revision } = this.#deps;
    const changed = this.#revisionOf(slot);
    if (changed < this.#window.from) return true;
    if (changed > this.#window.to) return false;
    if (this.#passedTombstones.has(slot) || this.#isCorrupted(slot)) return true;
    const record = this.#recordOf(slot);
    const put = record && evidence.findPut(record.key, record.value);
    return put ? this.#index > put.index : this.#index > index && changed <= revision;
  }

  /** Reports whether the current entry follows the key's last record, at a compacted revision. */
  #mayBeCompacted(slot: number): boolean {
    const { from, to } = this.#window;
    return from <= Math.min(to, this.#deps.state.mvcc.compactRevision) && this.#isNewerThan(slot);
  }

  #mayBeResurrected(slot: number): boolean {
    const { state, unreachable } = this.#deps;
    const isLive = state.mvcc.index.history.isLive(slot);
    return isLive && unreachable.overlaps(this.#revisionOf(slot)) && this.#isNewerThan(slot);
  }

  #isCorrupted(slot: number): boolean {
    const { state, doubts } = this.#deps;
    return slot >= 0 && doubts.keys.get(state.mvcc.index.keyOf(slot)) === "corrupted";
  }

  /** Returns the revision of the key's last put or delete, or 0. */
  #revisionOf(slot: number): number {
    if (slot < 0) return 0;
    return this.#deps.state.mvcc.index.history.modRevision(slot);
  }

  #recordOf(slot: number): KeyValue | undefined {
    return recordOf(this.#deps.state, this.#deps.backend, slot);
  }

  #slotsOf({ key, rangeEnd }: DeleteRangeRequest): Iterable<number> {
    const { index } = this.#deps.state.mvcc;
    if (rangeEnd.length === 0) return [index.find(key, 0, key.length)].filter((slot) => slot >= 0);
    const [from, to] = [latin1(key), decodeRangeEnd(rangeEnd, 0, rangeEnd.length)];
    if (to !== undefined && to <= from) return [];
    const slots = new Uint32Array(index.countLive(from, to));
    return slots.subarray(0, index.collectLive(from, to, slots, slots.length));
  }
}
