// Copies what a page scan has found into a new database, and notes what is missing or doubtful.

import type { Steps } from "../../base/job.ts";
import { latin1 } from "../../base/latin1.ts";
import { type Task, waitFor } from "../../io/task.ts";
import type { Backend } from "../../storage/backend.ts";
import { recordChecksum } from "../../storage/checksum.ts";
import { Bucket, MetaKey, revisionBytes, uint64Bytes } from "../../storage/schema.ts";
import { decodeKeyValue } from "../../wire/generated/messages/kv.ts";
import { encodeLease } from "../../wire/generated/messages/lease.ts";
import { mergeLeaves, type RecordCopy } from "./leaf-merge.ts";
import { LOST_LEASE_TTL_SECONDS } from "./lenient-replay.ts";
import type { LogEvidence } from "./log-evidence.ts";
import { compareRevisions, type PageScan } from "./page-scan.ts";
import { type Doubts, type KeyDoubt, RevisionSet } from "./report.ts";
import { type Root, readBucket, SMALL_BUCKETS, type SmallBucket, valueIn } from "./roots.ts";

const MAX_UNCOMMITTED_BYTES = 8 << 20;

/** What the operator has to check if a bucket is incomplete. The others repair themselves. */
const LOSS_NOTES: Partial<Record<SmallBucket, string>> = {
  alarm: "Alarms may be missing or outdated.",
  auth: 'It is not certain whether authentication was enabled. Check "etcdctl auth status".',
  authRoles: "Roles may be missing, or have outdated permissions.",
  authUsers:
    "Users may be missing, or have outdated passwords and roles. Deleted users may be back.",
  lease: "Leases may be missing or outdated.",
  members: "The list of members may be incomplete or outdated.",
};

interface PageSources {
  readonly scan: PageScan;
  readonly evidence: LogEvidence;
  readonly onProgress: ((done: number, total: number, text: string) => void) | undefined;
}

export function* commit(backend: Backend): Task {
  // The backend commits records only at the end of an entry.
  backend.resetApplied(backend.appliedIndex, backend.term);
  yield* waitFor((resume) => backend.commit(resume));
}

export function* commitIfLarge(backend: Backend): Task {
  if (backend.uncommittedBytes >= MAX_UNCOMMITTED_BYTES) yield* commit(backend);
}

/**
 * Takes each bucket other than `key` from the newest root in which it is complete, unless the
 * backend, which is at `baseIndex`, has a better one. Returns the index that the buckets are at.
 */
export function copySmallBuckets(
  backend: Backend,
  roots: readonly Root[],
  baseIndex: number,
  doubts: Doubts,
): { index: number; hasAuth: boolean } {
  const [newest] = roots;
  const isComplete = (root: Root | undefined, name: SmallBucket): boolean =>
    root !== undefined && root.index > 0 && readBucket(root, name).isComplete;
  const isBetter =
    (newest?.index ?? 0) > baseIndex && SMALL_BUCKETS.every((name) => isComplete(newest, name));
  if (baseIndex > 0 && !isBetter) return { index: baseIndex, hasAuth: true };
  for (const name of SMALL_BUCKETS) {
    const note = LOSS_NOTES[name];
    if (note !== undefined && !isComplete(newest, name)) doubts.notes.push(note);
    const root =
      roots.find((one) => isComplete(one, name)) ??
      roots.find((one) => readBucket(one, name).entries.length > 0);
    if (root === undefined) continue;
    const contents = readBucket(root, name);
    if (name === Bucket.meta) {
      const version = valueIn(contents, MetaKey.storageVersion);
      if (version !== undefined) backend.put(name, MetaKey.storageVersion, version);
      continue;
    }
    // The base's keys may still need its leases, which expire by themselves.
    if (name !== Bucket.lease)
      backend.forEach(name, (key) => void backend.delete(name, key.slice()));
    for (const [key, value] of contents.entries) backend.put(name, key, value);
  }
  if (newest?.compactRevision) {
    backend.put(Bucket.meta, MetaKey.scheduledCompactRev, revisionBytes(newest.compactRevision, 0));
  }
  return { index: newest?.index ?? 0, hasAuth: isComplete(newest, Bucket.auth) };
}

/**
 * Reports whether most of the tree's last revisions belong to other keys in `backend`. etcd can
 * keep running after its WAL has lost applied entries, and the two then tell different histories.
 */
export function* contradicts(
  { leaves, treeRevision = Infinity }: PageScan,
  backend: Backend,
): Steps<boolean> {
  const last = leaves.filter(
    ({ standing, lastMain }) => standing === "current" && lastMain > treeRevision - 10,
  );
  let balance = 0;
  for (const { copies } of mergeLeaves(last, () => {})) {
    const { main, sub, key } = copies[0]!;
    if (!backend.findRecord(main, sub)) continue;
    const other = decodeKeyValue(backend.foundBytes, backend.foundStart, backend.foundEnd);
    balance += Buffer.compare(key, other.key) === 0 ? -1 : 1;
    yield 1;
  }
  return balance > 0;
}

/**
 * Gives `evidence` its anchors. Returns how many of the base's revisions no leaf spans, and the
 * checksum of the records in the newest root's tree.
 */
export function* surveyRecords(
  { scan, evidence, onProgress }: PageSources,
  base: { readonly revision: number },
): Steps<{ lostRevisions: number; treeChecksum: number }> {
  let treeChecksum = 0;
  let lostCount = 0;
  let previous = 1;
  for (const { copies, coveredUntil } of mergeLeaves(scan.leaves, (done, total) =>
    onProgress?.(done, total, "reading records"),
  )) {
    const { main, sub, isTombstone } = copies[0]!;
    const bytes = copies.find(({ standing }) => standing === "current")?.bytes;
    if (bytes)
      treeChecksum =
        (treeChecksum + recordChecksum(main, sub, isTombstone, bytes, 0, bytes.length)) | 0;
    lostCount += Math.max(
      0,
      Math.min(main, base.revision + 1) - Math.max(previous + 1, coveredUntil.main),
    );
    previous = main;
    const put = isTombstone
      ? undefined
      : copies.map(({ key, value }) => evidence.findPut(key, value)).find(Boolean);
    if (put?.isUnique) evidence.addAnchor(put.index, main);
    yield 1;
  }
  evidence.selectAnchors();
  return { lostRevisions: lostCount + Math.max(0, base.revision - previous), treeChecksum };
}

interface CopyTarget {
  readonly backend: Backend;
  readonly doubts: Doubts;
  /** The backend already has the revisions up to this one. */
  readonly after: number;
}

interface CopiedRecords {
  readonly count: number;
  /** True if the WAL does not confirm every value. */
  readonly hasUnlogged: boolean;
  /** Equals the database's stored checksum if exactly its records were found. */
  readonly checksum: number;
  readonly lastRevision: number;
  /** One less than `lastRevision` if that transaction may have had further changes. */
  readonly lastWholeRevision: number;
  /** See `LenientReplayDeps`. */
  readonly unreachable: RevisionSet;
  readonly standInLeases: Set<bigint>;
}

export function* copyRecords(
  { scan, evidence, onProgress }: PageSources,
  { backend, doubts, after }: CopyTarget,
): Task<CopiedRecords> {
  const compacted = scan.roots[0]?.compactRevision ?? 0;
  // A recent leaf can have missed only the last compaction. The replay finds those deletes.
  const earlierCompaction = evidence.compactions.findLast((revision) => revision < compacted);
  const trustsRecent = evidence.covers(earlierCompaction ?? 0, compacted);
  const unreachable = new RevisionSet();
  const standInLeases = new Set<bigint>();
  let [count, checksum, lastReachable] = [0, 0, 0];
  let hasUnlogged = false;
  let previous = { main: after, sub: -1, isLastOfTxn: true };
  // The base's keys may have been deleted by tombstones that are gone.
  if (after > 1) doubts.gaps.add(after + 1, compacted);

  for (const { copies, isOmitted, coveredUntil } of mergeLeaves(scan.leaves, (done, total) =>
    onProgress?.(done, total, "copying records"),
  )) {
    const record = bestCopy(copies, evidence);
    const { main, sub, isTombstone, bytes, key, lease } = record;
    if (main <= after) continue;
    const logged = isTombstone ? undefined : evidence.findPut(key, record.value);
    const isCurrent = copies.some(({ standing }) => standing === "current");

    // Revisions are consecutive after the compacted one. Before it, only the spans tell.
    const isNext = main === previous.main && sub === previous.sub + 1;
    const firstMissing =
      previous.isLastOfTxn && main > previous.main ? previous.main + 1 : previous.main;
    const lastMissing = sub === 0 ? main - 1 : main;
    if (!isNext && compareRevisions(coveredUntil, record) < 0)
      doubts.gaps.add(Math.max(firstMissing, coveredUntil.main), lastMissing);
    if (!isNext && (sub > 0 || main > previous.main + 1))
      doubts.gaps.add(Math.max(firstMissing, compacted + 1), lastMissing);
    previous = { main, sub, isLastOfTxn: logged?.isOnlyWrite === true };

    const isCompacted = isOmitted && !isCurrent && main <= compacted;
    // A compacted tombstone is kept, because it cancels a put that an outdated leaf brings back.
    if (isCompacted && !isTombstone) continue;
    const isUnlogged =
      !isTombstone && !logged && bytes.length > 0 && !evidence.hasPutWithoutValue(key);
    const isContradicted = isUnlogged && evidence.covers(main, main);
    const isEntryLost =
      isUnlogged && !isContradicted && (after > 1 || evidence.hasAnchorBefore(main));
    if (
      isEntryLost &&
      (record.looksTorn || (record.mayBeTorn && !(isCurrent && scan.isWellFormed)))
    ) {
      // It was written while the disk was losing writes. An older value is better than a torn one.
      doubts.gaps.add(main, main);
      doubts.addKey(latin1(key), "stale");
      continue;
    }

    let doubt: KeyDoubt | undefined = !logged && record.mayBeTorn ? "unverified" : undefined;
    // A damaged tree can lead to an outdated leaf.
    if ((isCurrent && (scan.isWellFormed || !isOmitted)) || main > compacted) lastReachable = main;
    else if (!isTombstone) {
      unreachable.add(Math.min(main, lastReachable + 1), main);
      if (isOmitted || !trustsRecent || copies.every(({ standing }) => standing === "free"))
        doubt = "resurrected";
    }
    if (isContradicted || (isUnlogged && record.looksTorn)) doubt = "corrupted";
    if (isContradicted) doubts.gaps.add(main, main);
    // Only the last record of a key matters.
    if (doubt !== undefined && key.length > 0) doubts.addKey(latin1(key), doubt);
    else if (doubts.keys.size > 0) doubts.keys.delete(latin1(key));

    if (lease !== 0n && backend.get(Bucket.lease, uint64Bytes(lease)) === undefined) {
      const ttl = evidence.leaseTtls.get(lease) ?? LOST_LEASE_TTL_SECONDS;
      backend.put(Bucket.lease, uint64Bytes(lease), encodeLease({ id: lease, ttl }));
      standInLeases.add(lease);
    }
    const start = backend.reserveRecord(main, sub, isTombstone, bytes.length);
    backend.recordBuffer.set(bytes, start);
    if (!isCompacted)
      checksum = (checksum + recordChecksum(main, sub, isTombstone, bytes, 0, bytes.length)) | 0;
    count++;
    hasUnlogged ||= !isTombstone && !logged;
    yield* commitIfLarge(backend);
  }
  const loggedCompaction = evidence.compactions.at(-1) ?? 0;
  if (previous.main === 1 && loggedCompaction > compacted) {
    // Without any record, this is the only hint of the revisions that clients have seen.
    backend.put(Bucket.meta, MetaKey.scheduledCompactRev, revisionBytes(loggedCompaction, 0));
  }
  yield* commit(backend);
  const lastRevision = previous.main;
  const lastWholeRevision = previous.isLastOfTxn ? lastRevision : lastRevision - 1;
  if (scan.treeRevision === undefined) doubts.gaps.add(lastWholeRevision + 1, compacted);
  return {
    count,
    hasUnlogged,
    checksum,
    lastRevision,
    lastWholeRevision,
    unreachable,
    standInLeases,
  };
}

/** The copies are equal, unless one of them is damaged. */
function bestCopy(copies: readonly RecordCopy[], evidence: LogEvidence): RecordCopy {
  const score = ({ key, value, mayBeTorn, looksTorn, standing }: RecordCopy): number => {
    if (evidence.findPut(key, value)) return 6;
    const isCurrent = Number(standing === "current");
    if (!mayBeTorn) return 4 + isCurrent;
    // A lost write tears the newer copy.
    return (looksTorn ? 1 : 3) - isCurrent;
  };
  return copies.reduce((best, copy) => (score(copy) > score(best) ? copy : best));
}
