// Replays the WAL with the state machine, and collects the evidence that the result is right.
//
// Apply is deterministic, but older versions of etcd differ in authentication, during alarms, and
// in which transactions they reject (docs/guides/migration.md). Our rules were in force if the
// cluster version was ours, because no member is older, and throughout the term of the leader that
// raised it. They also were for the rest of a term in which Quorate has written the database.

import { dirname } from "node:path/posix";
import { ETCD_VERSION } from "../../../base/etcd-version.ts";
import type { Steps } from "../../../base/job.ts";
import { latin1 } from "../../../base/latin1.ts";
import type { Disk } from "../../../io/io.ts";
import { SLICE_MS } from "../../../io/job-queue.ts";
import { nextIteration, type Task } from "../../../io/task.ts";
import { compareMajorMinor, encodeConfState } from "../../../state/members.ts";
import type { State } from "../../../state/state.ts";
import type { Backend } from "../../../storage/backend.ts";
import { View } from "../../../storage/bolt/db.ts";
import { readValidMetas } from "../../../storage/bolt/meta.ts";
import { storedChecksums } from "../../../storage/checksum.ts";
import { checkDiskSpace, WAL_RESERVE_BYTES } from "../../../storage/disk-space.ts";
import { Bucket } from "../../../storage/schema.ts";
import type { WalEntry } from "../../../storage/wal/record.ts";
import { reachFrom, readEntries, termAt } from "../../../storage/wal/scan.ts";
import { decodeKeyValue } from "../../../wire/generated/codecs/kv.ts";
import { AlarmType } from "../../../wire/generated/enums/rpc-maintenance.ts";
import { ConfChangeType, EntryType } from "../../../wire/generated/messages/raft.ts";
import { decodeLegacyRequest } from "../../../wire/legacy-request.ts";
import { applyOffline, NO_CONF_STATE } from "../../backup/replayer.ts";
import { confChangeOf } from "../../conf-change.ts";
import { withFile } from "../inspect/damaged-reads.ts";
import type { Inspection, Position } from "../inspect/inspection.ts";
import { mergeLeaves } from "../inspect/leaf-merge.ts";
import type { PageScan } from "../inspect/page-scan.ts";
import {
  AUTH_BUCKETS,
  type Root,
  readBucket,
  SMALL_BUCKETS,
  type SmallBucket,
  verifiedRecordsChecksum,
} from "../inspect/roots.ts";
import { type Fact, unknownIf, weakest } from "../judge/verdict.ts";
import { MAX_LISTED_KEYS } from "./doubts.ts";
import { isAuthChange, isAuthorized, possibleWrites, requestOf } from "./log-evidence.ts";
import { commit, type RebuildDeps, recordOf } from "./scratch.ts";

/** @fixed because it decides which foreign databases are noticed */
const COMPARED_ENTRIES = 10_000;
/** @fixed Only elections and membership changes write such entries. */
const MAX_ENTRIES_WITHOUT_ID = 100;

export interface Replayed {
  readonly index: number;
  readonly revision: number;
  readonly rules: Fact;
  /** How the state compared with the witness. Only one with a valid checksum gives "mismatch". */
  readonly comparison: "match" | "mismatch" | "other users" | "none";
  readonly hasChangedUsers: boolean;
  /** True if a request was authorized by users that the state never had. */
  readonly lacksUsers: boolean;
  /** True if a request was authorized at the state's auth revision. */
  readonly confirmsUsers: boolean;
}

interface ReplayTarget {
  readonly path: string;
  readonly backend: Backend;
  readonly state: State;
  readonly lastIndex: number;
  /** Where the state is from. It has checksums if Quorate has applied its last entry. */
  readonly base: { readonly hasChecksums: boolean } | undefined;
  /** A root of the old database, whose state the replay should reproduce on its way. */
  readonly witness?: Root | undefined;
}

/** Applies and commits the entries up to `lastIndex` or the first gap. */
export function* replay(
  deps: RebuildDeps,
  sources: Inspection,
  target: ReplayTarget,
): Task<Replayed> {
  const { disk, clock, onProgress } = deps;
  const { path, backend, state, witness } = target;
  const after = backend.appliedIndex;
  const last = Math.min(target.lastIndex, reachFrom(sources.wal, after));
  const hasOurVersion = (): boolean =>
    compareMajorMinor(state.members.clusterVersion ?? "3.0", ETCD_VERSION) >= 0;
  let ourTerm = target.base?.hasChecksums ? termAt(sources.wal, after) : undefined;
  let hasOurRules = hasOurVersion();
  /** The first request that other rules may have applied, unless it has been confirmed since. */
  let doubtful: WalEntry | undefined;
  let [hasChangedUsers, lacksUsers, confirmsUsers, dependsOnFlags] = [false, false, false, false];
  let comparison =
    after === witness?.index ? yield* compare(disk, sources, target, witness) : "none";
  // A starting member must keep responding to probes and signals.
  let pauseAtMs = clock.monotonicMs() + SLICE_MS;
  for (const entry of readEntries(sources.disk, sources.wal, { after, last })) {
    // The WAL has lost the entries that overwrote this one.
    if (entry.term < backend.term) break;
    const { isEnabled: wasEnabled, revision: oldAuthRevision } = state.authStore;
    const isRejected = yield* applyOffline(state, backend, entry);
    if (entry.type !== EntryType.EntryNormal) {
      const { type, nodeId } = confChangeOf(entry);
      const { learners } = state.members.confState();
      const isOnlyLearner = learners.length === 1 && learners[0] === nodeId;
      dependsOnFlags ||= type === ConfChangeType.ConfChangeAddLearnerNode && !isOnlyLearner;
    }
    const request = requestOf(entry);
    const { isEnabled, revision } = state.authStore;
    hasChangedUsers ||= revision !== oldAuthRevision || isEnabled !== wasEnabled;
    confirmsUsers ||= isEnabled && request?.header?.authRevision === oldAuthRevision;
    lacksUsers ||= (request?.header?.authRevision ?? 0) > revision;
    if (request?.authenticate) lacksUsers ||= !state.authStore.user(request.authenticate.name);
    const isRestricted = isEnabled || state.alarms.list(AlarmType.NONE).length > 0;
    const mayDiffer =
      request && (isRestricted || isAuthChange(entry) || (request.txn && isRejected));
    // Only etcd 3.5 and older write these, whatever version a restored database names.
    if (decodeLegacyRequest(entry.data)) hasOurRules = false;
    else if (request?.clusterVersionSet) hasOurRules = hasOurVersion();
    else if (mayDiffer && !request.clusterMemberAttrSet && !hasOurRules && entry.term !== ourTerm)
      doubtful ??= entry;
    if (entry.index === witness?.index) comparison = yield* compare(disk, sources, target, witness);
    const isConfirmed = entry.index === witness?.index && comparison === "match";
    if (isConfirmed) dependsOnFlags = false;
    if (isConfirmed && witness.hasChecksums) ourTerm = entry.term;
    if (isConfirmed || (hasOurRules && doubtful?.term === entry.term)) doubtful = undefined;
    if (clock.monotonicMs() < pauseAtMs) continue;
    // The size of a lost database is unknown, so check as the result grows.
    checkDiskSpace(disk, dirname(path), "the rebuild", backend.uncommittedBytes, WAL_RESERVE_BYTES);
    onProgress?.(entry.index - after, last - after, "replaying the WAL");
    yield* nextIteration(clock);
    pauseAtMs = clock.monotonicMs() + SLICE_MS;
  }
  backend.setConfState(encodeConfState({ ...NO_CONF_STATE, ...state.members.confState() }));
  yield* commit(backend);
  return {
    index: backend.appliedIndex,
    revision: state.mvcc.currentRevision,
    rules: weakest(
      unknownIf(
        doubtful,
        `an older etcd may have applied the entries from ${doubtful?.index} on differently`,
      ),
      unknownIf(dependsOnFlags, "the members depend on what --max-learners was at the time"),
    ),
    comparison,
    hasChangedUsers,
    confirmsUsers,
    lacksUsers,
  };
}

/** Compares all replicated state, except for the values that depend on a member's flags. */
function* compare(
  disk: Disk,
  { database }: Inspection,
  { path, backend }: ReplayTarget,
  witness: Root,
): Task<Replayed["comparison"]> {
  yield* commit(backend);
  const replayed = (name: SmallBucket): [Uint8Array, Uint8Array][] => {
    const pairs: [Uint8Array, Uint8Array][] = [];
    backend.forEach(name, (key, value) => void pairs.push([Buffer.from(key), Buffer.from(value)]));
    return pairs;
  };
  const isEqual = (name: SmallBucket): boolean => {
    const { entries, isComplete } = readBucket(witness, name);
    return (
      (replayed(name).length === entries.length || !isComplete) &&
      entries.every(([key, value]) => {
        const found = backend.get(name, key);
        return found && (!AUTH_BUCKETS.includes(name) || Buffer.compare(found, value) === 0);
      })
    );
  };
  // The stored checksum can confirm the replayed users even if the witness's own are damaged.
  const withReplayedUsers = verifiedRecordsChecksum(witness, (name) =>
    AUTH_BUCKETS.includes(name) ? replayed(name) : undefined,
  );
  const stored = withReplayedUsers ?? verifiedRecordsChecksum(witness);
  const hasSameUsers = withReplayedUsers !== undefined || AUTH_BUCKETS.every(isEqual);
  const isSameLog = witness.requestId === backend.requestId || witness.requestId === 0;
  const isWhole =
    stored !== undefined || SMALL_BUCKETS.every((name) => readBucket(witness, name).isComplete);
  if (
    isWhole &&
    isSameLog &&
    hasSameUsers &&
    [Bucket.lease, Bucket.alarm, Bucket.members, Bucket.membersRemoved].every(isEqual)
  ) {
    const sums = withFile(disk, path, (file) =>
      storedChecksums(View.open(file, readValidMetas(file)[0]!)),
    );
    // If the stored checksum is what is damaged, the old records still add up to the right one.
    if (sums && (sums.records === stored || sums.records === database.checksum)) return "match";
    // The replay finishes each compaction immediately.
    if (witness.isCompacting) return "none";
  }
  if (stored !== undefined) return "mismatch";
  return hasSameUsers ? "none" : "other users";
}

/**
 * Compares a state with the entries that should have led to it.
 *
 *   proven     it has the ID of their last request
 *   agrees     most keys that they put have such a value, which says nothing about older keys
 *   doubtful   most do not, or only a hole in the WAL could explain a missing put
 *   differs    it has another ID, or lacks their authentication or a put that cannot have failed
 *   unknown    they put nothing
 */
export function* compareWithLog(
  inspection: Inspection,
  state: State,
  backend: Backend,
  position: Position,
): Steps<"proven" | "agrees" | "doubtful" | "differs" | "unknown"> {
  const [{ disk, wal }, { index }] = [inspection, position];
  /** By key, the put that the state lacks. */
  const missing = new Map<string, number>();
  const [shared, unshared] = [new Set<string>(), new Set<string>()];
  const { isEnabled, revision } = state.authStore;
  for (const entry of readEntries(disk, wal, { after: index - COMPARED_ENTRIES, last: index })) {
    yield 5 + (entry.data.length >> 10);
    const request = requestOf(entry);
    if (request === undefined) continue;
    if (!isEnabled && (request.header?.authRevision ?? 0) > revision) return "differs";
    if (request.alarm || isAuthChange(entry)) missing.clear();
    for (const write of possibleWrites(request)) {
      const put = write.requestPut;
      const { key } = put ?? write.requestDeleteRange!;
      const name = latin1(key);
      const record = recordOf(state, backend, state.mvcc.index.find(key, 0, key.length));
      missing.delete(name);
      if (write.requestDeleteRange?.rangeEnd.length) {
        missing.clear();
        unshared.clear();
      } else if (!put || put.ignoreValue || put.ignoreLease || (put.lease && !record))
        unshared.delete(name);
      else if (record?.lease === put.lease && Buffer.compare(record.value, put.value) === 0) {
        shared.add(name);
        unshared.delete(name);
      } else if (state.alarms.list(AlarmType.NONE).length === 0) {
        if (!shared.has(name)) unshared.add(name);
        if (request.put && !put.lease && isAuthorized(state, entry)) missing.set(name, entry.index);
      }
    }
  }
  const byId = yield* compareRequestId(inspection, position);
  // A hole may hide a later write, and a later leader may have written over the last entries.
  const isCertain =
    byId === "differs" || [...missing.values()].some((at) => reachFrom(wal, at) >= index);
  if (isCertain && backend.term <= (termAt(wal, index) ?? 0)) return "differs";
  if (byId === "proven" && backend.term === termAt(wal, index)) return byId;
  if (shared.size + unshared.size === 0) return "unknown";
  return shared.size > unshared.size && missing.size === 0 ? "agrees" : "doubtful";
}

/** Compares a position's request ID with that of the WAL's last request up to the same index. */
export function* compareRequestId(
  { disk, wal }: Inspection,
  { index, requestId }: Position,
): Steps<"proven" | "differs" | "unknown"> {
  if (!requestId) return "unknown";
  let last: { id: bigint; index: number } | undefined;
  for (const entry of readEntries(disk, wal, {
    after: index - MAX_ENTRIES_WITHOUT_ID,
    last: index,
  })) {
    yield 5 + (entry.data.length >> 10);
    const request = requestOf(entry);
    const id = request?.id || request?.header?.id;
    if (id) last = { id, index: entry.index };
    else if (decodeLegacyRequest(entry.data)) last = undefined;
  }
  if (last === undefined || reachFrom(wal, last.index) < index) return "unknown";
  return Number(BigInt.asUintN(48, last.id)) === requestId ? "proven" : "differs";
}

export interface Overlap {
  /** The last revision up to which both have the same records. */
  readonly sharedRevision: number;
  /** The keys whose records differ. */
  readonly keys: ReadonlySet<string>;
  /** True if so many of the last records differ that damage cannot explain it. */
  readonly hasForked: boolean;
}

/** Compares the records that both the pages and `backend` have. */
export function* compareWithPages({ leaves }: PageScan, backend: Backend): Steps<Overlap> {
  const keys = new Set<string>();
  let [sharedRevision, balance] = [0, 0];
  for (const { copies } of mergeLeaves(leaves)) {
    yield 5;
    const { main, sub, key, mayBeTorn } = copies[0]!;
    if (!backend.findRecord(main, sub)) continue;
    const found = backend.foundBytes.subarray(backend.foundStart, backend.foundEnd);
    const isSame = copies.some(({ bytes }) => Buffer.compare(bytes, found) === 0);
    const name = isSame ? "" : latin1(decodeKeyValue(found).key);
    if (!isSame && keys.size < MAX_LISTED_KEYS) keys.add(name);
    if (isSame) balance = Math.max(0, balance - 1);
    else if (name !== latin1(key)) balance += 2;
    else if (!mayBeTorn) balance++;
    if (isSame && balance === 0 && key.length > 0) sharedRevision = main;
  }
  return { sharedRevision, keys, hasForked: balance > 2 };
}
