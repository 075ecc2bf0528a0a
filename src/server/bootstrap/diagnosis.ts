// The one diagnosis of a data directory that startup, `etcdutl doctor` and `etcdutl recover` share.
// It joins the inspection and the plan (damage/) with the evidence of a page scan (salvage/).

import type { Steps } from "../../base/job.ts";
import { latin1Bytes } from "../../base/latin1.ts";
import type { Clock, Disk } from "../../io/io.ts";
import { idText } from "../../state/members.ts";
import { type DataDirOptions, memberPaths } from "../../storage/data-dir.ts";
import { Bucket } from "../../storage/schema.ts";
import { readV2Dump } from "../../storage/snapshot/snapshots.ts";
import type { WalEntry } from "../../storage/wal/record.ts";
import { readEntries } from "../../storage/wal/scan.ts";
import { decodeLegacyRequest } from "../../wire/legacy-request.ts";
import { type Inspection, inspect, lastAppliedIndex, readCommits } from "../damage/inspection.ts";
import { type PageEvidence, type Plan, planFor } from "../damage/plan.ts";
import { scanPages } from "../salvage/page-scan.ts";
import { readBucket, valueIn, verifiedRecordsChecksum } from "../salvage/roots.ts";
import { findV2Keys } from "./v2-data.ts";

interface Diagnosis {
  readonly inspection: Inspection;
  readonly pages: PageEvidence;
  readonly plan: Plan;
  /** The keys of etcd's v2 store that would be lost if the plan replaced the database. */
  readonly v2Keys: readonly string[];
}

/** Locks and changes nothing. @throws an I/O error */
export function* diagnose(
  { disk, clock }: { readonly disk: Disk; readonly clock: Pick<Clock, "wallMs"> },
  options: DataDirOptions,
): Steps<Diagnosis> {
  const inspection = yield* inspect(disk, options);
  const pages = yield* findPageEvidence(disk, inspection);
  const plan = yield* planFor(disk, inspection, { pages, unixMs: clock.wallMs() });
  const isReplaced = plan.action === "rebuild" || plan.action === "quarantine";
  return { inspection, pages, plan, v2Keys: isReplaced ? yield* readV2Keys(disk, inspection) : [] };
}

/**
 * Returns the last entry that a quarantined database has applied, or 0. Startup must compare it
 * with the WAL, because new entries would soon take the place of lost ones.
 */
export function* findQuarantinedIndex(disk: Disk, options: DataDirOptions): Steps<number> {
  const commits = readCommits(disk, memberPaths(options).corrupted);
  const index = lastAppliedIndex(commits);
  if (commits.length === 2 && commits[0]!.appliedIndex !== undefined) return index;
  const pages = yield* findPageEvidence(disk, yield* inspect(disk, options));
  return Math.max(index, pages.index);
}

/** The pages of a corrupted database may be the only trace of writes that the WAL has lost. */
export function* findPageEvidence(
  disk: Disk,
  { database, wal, ids }: Inspection,
): Steps<PageEvidence> {
  if (database.corruption === undefined || ids === undefined) return { index: 0, revision: 0 };
  const file = disk.open(database.path, { mode: "read" });
  try {
    const { leaves, roots } = yield* scanPages(file, /* isWellFormed */ false, () => {});
    const revisions = new Set(leaves.flatMap(({ main, lastMain }) => [main, lastMain]));
    // Unless the damage is known to be elsewhere, the highest one may be due to a flipped bit.
    const skipped = database.commits[0]?.appliedIndex === undefined ? 0 : 1;
    const revision = [...revisions].sort((left, right) => right - left)[skipped] ?? 0;
    // A restore resets the index, and free pages can still have root pages of the old cluster.
    const root = roots.find(
      (one) =>
        one.compactRevision === roots[0]!.compactRevision &&
        one.term >= (wal.runs.at(-1)?.term ?? 0) &&
        verifiedRecordsChecksum(one) !== undefined &&
        valueIn(readBucket(one, Bucket.members), latin1Bytes(idText(ids.memberId))) !== undefined,
    );
    return { revision, index: wal.mayBeRestored ? 0 : (root?.index ?? 0) };
  } finally {
    file.close();
  }
}

function* readV2Keys(disk: Disk, { options, wal, database }: Inspection): Steps<string[]> {
  // A startup has already made this check if Quorate has applied entries to the database.
  if (database.commits.some(({ hasChecksums, appliedIndex }) => hasChecksums && appliedIndex))
    return [];
  const after = wal.snapshots.at(-1)?.index ?? 0;
  const entries: WalEntry[] = [];
  for (const entry of readEntries(disk, wal, { after, last: wal.lastIndex })) {
    if (decodeLegacyRequest(entry.data) !== undefined) entries.push(entry);
    yield 1 + (entry.data.length >> 10);
  }
  const { snap } = memberPaths(options);
  return findV2Keys(disk.isDirectory(snap) ? readV2Dump(disk, snap, after) : undefined, entries);
}
