// What the WAL says about the records of a damaged database.
//
// Entries have checksums but no revisions, and records have revisions but no checksums. If a
// record's key and value occur in exactly one entry, the two match, which gives that entry's
// revision. An entry creates at most one revision, so the matches bound those of all other entries.

import { crc32 } from "../base/crc32.ts";
import type { Steps } from "../base/job.ts";
import type { OfflineDeps } from "../server/offline.ts";
import { unlessDamaged } from "../server/repair/inspect/damaged-reads.ts";
import type { Inspection } from "../server/repair/inspect/inspection.ts";
import { ROOT } from "../state/auth/auth-store.ts";
import { requiresAdmin } from "../state/auth/requests.ts";
import type { State } from "../state/state.ts";
import type { WalEntry } from "../storage/wal/record.ts";
import { reachFrom, readEntries, type WalScan } from "../storage/wal/scan.ts";
import { EntryType } from "../wire/generated/messages/raft.ts";
import {
  decodeInternalRaftRequest,
  type InternalRaftRequest,
} from "../wire/generated/messages/raft-internal.ts";
import type { RequestOp } from "../wire/generated/messages/rpc-txn.ts";
import { Proposal, readProposal } from "../wire/internal-raft-request.ts";
import { decodeLegacyRequest } from "../wire/legacy-request.ts";
import { RpcError } from "../wire/status.ts";
import { partitionPoint, type RevisionRange } from "./losses.ts";

/** Stands for the value of a put with `ignore_value`. */
const KEPT_VALUE = Buffer.from("\0the previous value\0");
const proposal = new Proposal();

interface LoggedPut {
  /** The last entry with this key and value. */
  readonly index: number;
  readonly isUnique: boolean;
  /** True if the entry cannot have written anything else. */
  readonly isOnlyWrite: boolean;
}

/** Reports whether the WAL seems to begin with the cluster's creation, on an empty store. */
export function beginsAtCreation(wal: WalScan): boolean {
  return !wal.mayBeRestored && reachFrom(wal, 0) > 0;
}

/** Yields the readable entries in (`after`, `last`], and reports the progress. */
export function* entriesOf(
  { onProgress }: OfflineDeps,
  { disk, wal }: Inspection,
  { after, last }: { readonly after: number; readonly last: number },
): Generator<WalEntry, void> {
  const first = Math.max(after, wal.runs[0]?.firstIndex ?? 0);
  for (const entry of readEntries(disk, wal, { after, last })) {
    if (entry.index % 64 === 0) onProgress?.(entry.index - first, last - first, "reading the WAL");
    yield entry;
  }
}

/** Returns undefined for a membership change, an empty entry, and etcd 3.5's v2 requests. */
export function requestOf({ type, data }: WalEntry): InternalRaftRequest | undefined {
  if (type !== EntryType.EntryNormal || data.length === 0 || decodeLegacyRequest(data))
    return undefined;
  return unlessDamaged(() => decodeInternalRaftRequest(data));
}

/** The entry must be one that `requestOf` accepts. */
export function isAuthChange({ data }: WalEntry): boolean {
  readProposal(data, proposal);
  return requiresAdmin(proposal.field);
}

export function isAuthorized(state: State, { data }: WalEntry): boolean {
  readProposal(data, proposal);
  const { field, start, end } = proposal;
  return !(state.authorizer.check(proposal, field, data, start, end) instanceof RpcError);
}

/** Returns the puts and deletes in all branches. */
export function possibleWrites({
  put,
  deleteRange,
  txn,
}: InternalRaftRequest): Partial<RequestOp>[] {
  const flatten = ({ requestTxn: nested, ...op }: Partial<RequestOp>): Partial<RequestOp>[] => {
    if (nested !== undefined) return [...nested.success, ...nested.failure].flatMap(flatten);
    return op.requestPut || op.requestDeleteRange ? [op] : [];
  };
  return flatten({ requestPut: put, requestDeleteRange: deleteRange, requestTxn: txn });
}

export class LogSummary {
  /** The TTLs in seconds of the leases that the WAL grants and does not revoke. */
  readonly leaseTtls: Map<bigint, number> = new Map();
  /** The highest auth revision that a request was made under. */
  authRevision = 0;
  /** The last entry that suggests that authentication is enabled. */
  lastAuthIndex = 0;
  /** By user or role, the last request that would have reduced its access. */
  readonly authChanges: Map<string, number> = new Map();
  /** The entries that may have changed users or roles. */
  readonly authChangeIndexes: number[] = [];
  readonly #wal: WalScan;
  /** A hash table with linear probing. A cell is a fingerprint and a packed `LoggedPut`. */
  #cells = new Float64Array(64);
  #putCount = 0;
  /** The matches, in ascending order. */
  #indexes: number[] = [];
  #revisions: number[] = [];

  constructor(wal: WalScan) {
    this.#wal = wal;
  }

  *read(entries: Iterable<WalEntry>): Steps {
    for (const entry of entries) {
      yield 1;
      const request = requestOf(entry);
      if (request === undefined) continue;
      const writes = possibleWrites(request);
      for (const { requestPut: put } of writes) {
        if (put === undefined) continue;
        const fingerprint = fingerprintOf(put.key, put.ignoreValue ? KEPT_VALUE : put.value);
        this.#addPut(fingerprint, entry.index, writes.length === 1);
      }
      const { leaseGrant, leaseRevoke } = request;
      if (leaseGrant) this.leaseTtls.set(leaseGrant.id, leaseGrant.ttl);
      if (leaseRevoke) this.leaseTtls.delete(leaseRevoke.id);
      if (isAuthChange(entry) && !request.authUserList && !request.authRoleList)
        this.authChangeIndexes.push(entry.index);
      this.#readAuth(request, entry.index);
    }
  }

  #readAuth(request: InternalRaftRequest, index: number): void {
    const { authRevision = 0, username } = request.header ?? {};
    this.authRevision = Math.max(this.authRevision, authRevision);
    // A certificate's name is logged even without authentication, but then with revision 1.
    if (request.authEnable || request.authenticate || authRevision > 1) this.lastAuthIndex = index;
    if (request.authDisable && username === ROOT) this.lastAuthIndex = 0;
    const user =
      request.authUserDelete ?? request.authUserChangePassword ?? request.authUserRevokeRole;
    const name = user?.name ?? (request.authRoleDelete ?? request.authRoleRevokePermission)?.role;
    if (name !== undefined) this.authChanges.set(`${user ? "user" : "role"} "${name}"`, index);
  }

  findPut(key: Uint8Array, value: Uint8Array): LoggedPut | undefined {
    const packed = this.#cells[this.#cellOf(fingerprintOf(key, value)) + 1]!;
    if (packed === 0) return undefined;
    return {
      index: Math.floor(packed / 4),
      isUnique: packed % 4 >= 2,
      isOnlyWrite: packed % 2 === 1,
    };
  }

  hasPutWithoutValue(key: Uint8Array): boolean {
    return this.findPut(key, KEPT_VALUE) !== undefined;
  }

  /** Candidates must be added in revision order, and be followed by `selectMatches`. */
  addMatch(index: number, revision: number): void {
    if (this.#revisions.at(-1) === revision) return;
    this.#indexes.push(index);
    this.#revisions.push(revision);
  }

  /**
   * A record can match a request that merely repeated it. True matches agree with each other, in
   * that `index - revision` never decreases, so we keep the longest such subsequence.
   */
  selectMatches(): void {
    const [indexes, revisions] = [this.#indexes, this.#revisions];
    const offsetAt = (at: number): number => indexes[at]! - revisions[at]!;
    const tails: number[] = [];
    const previous = new Int32Array(indexes.length);
    for (let at = 0; at < indexes.length; at++) {
      const length = partitionPoint(tails.length, (n) => offsetAt(tails[n]!) <= offsetAt(at));
      previous[at] = tails[length - 1] ?? -1;
      tails[length] = at;
    }
    for (let n = tails.length - 1; n > 0; n--) tails[n - 1] = previous[tails[n]!]!;
    this.#indexes = tails.map((at) => indexes[at]!);
    this.#revisions = tails.map((at) => revisions[at]!);
  }

  get matchCount(): number {
    return this.#indexes.length;
  }

  get lastMatchedIndex(): number {
    return this.#indexes.at(-1) ?? 0;
  }

  hasMatchBefore(revision: number): boolean {
    return (this.#revisions[0] ?? Infinity) < revision;
  }

  /** Returns the revisions that an entry can have created, which may be none. */
  revisionsOf(index: number): RevisionRange {
    const [indexes, revisions] = [this.#indexes, this.#revisions];
    const next = partitionPoint(indexes.length, (at) => indexes[at]! < index);
    if (indexes[next] === index) return { from: revisions[next]!, to: revisions[next]! };
    const projected = (at: number): number => revisions[at]! + index - indexes[at]!;
    let [from, to] = next > 0 ? [revisions[next - 1]! + 1, projected(next - 1)] : [2, Infinity];
    if (next < indexes.length) {
      from = Math.max(from, projected(next));
      to = Math.min(to, revisions[next]! - 1);
    }
    return { from, to };
  }

  /**
   * Reports whether the WAL has the entry that created a revision.
   * @param latestIndex the last entry that can have created it, if no later record matches one
   */
  covers(revision: number, latestIndex: number): boolean {
    const revisions = this.#revisions;
    const next = partitionPoint(revisions.length, (at) => revisions[at]! < revision);
    const previous = revisions[next] === revision ? next : next - 1;
    const first = this.#indexes[previous] ?? (beginsAtCreation(this.#wal) ? 0 : undefined);
    return (
      first !== undefined && reachFrom(this.#wal, first) >= (this.#indexes[next] ?? latestIndex)
    );
  }

  /**
   * Returns the lowest revision that a lost entry up to `lastIndex` can have created, or Infinity
   * if there is none. The entries before the WAL's first one count as purged, not as lost.
   */
  firstLostRevision(lastIndex: number): number {
    const lost = reachFrom(this.#wal, this.#wal.runs[0]?.firstIndex ?? Infinity) + 1;
    return lost <= lastIndex ? this.revisionsOf(lost).from : Infinity;
  }

  #addPut(fingerprint: number, index: number, isOnlyWrite: boolean): void {
    const at = this.#cellOf(fingerprint);
    const isNew = this.#cells[at] === 0;
    this.#cells[at] = fingerprint;
    this.#cells[at + 1] = 4 * index + (isNew ? 2 + Number(isOnlyWrite) : 0);
    if (!isNew || ++this.#putCount < 0.4 * this.#cells.length) return;
    const old = this.#cells;
    this.#cells = new Float64Array(2 * old.length);
    for (let from = 0; from < old.length; from += 2) {
      if (old[from] !== 0) this.#cells.set(old.subarray(from, from + 2), this.#cellOf(old[from]!));
    }
  }

  #cellOf(fingerprint: number): number {
    const cells = this.#cells;
    let at = (2 * fingerprint) % cells.length;
    while (cells[at] !== 0 && cells[at] !== fingerprint) at = (at + 2) % cells.length;
    return at;
  }
}

/** Returns 52 bits, and never 0. */
function fingerprintOf(key: Uint8Array, value: Uint8Array): number {
  const keyCrc = crc32(key);
  return 1 + ((keyCrc + value.length) & 0xfffff) * 2 ** 32 + crc32(value, 0, value.length, keyCrc);
}
