// Builds the best database that a member's files still allow, and reports how good it is. Each step
// runs only if the previous ones have left something unexplained:
//
//   1. Replay the WAL on a verified base, as far as it is unbroken (damage/rebuild.ts).
//   2. Add the records that a scan of the database's pages finds (page-scan.ts, leaf-merge.ts).
//   3. Fill the remaining gaps from the WAL, key by key (lenient-replay.ts).
//
// Only checksums make a result exact. Heuristics may choose between the possible states of a key,
// but then the key is listed, or the revisions in question are reported as a gap.
//
// A database that etcd wrote is no base if the disk is under suspicion, because a lost write can
// leave a well-formed tree with the wrong contents. Steps 2 and 3 check it against the WAL instead.

import { dirname } from "node:path/posix";
import { countOf } from "../../base/english.ts";
import type { Steps } from "../../base/job.ts";
import { latin1 } from "../../base/latin1.ts";
import type { Disk, File } from "../../io/io.ts";
import { attempt, runInSlices, type Task } from "../../io/task.ts";
import { ROOT } from "../../state/auth/auth-store.ts";
import type { State } from "../../state/state.ts";
import type { Backend } from "../../storage/backend.ts";
import { memberPaths } from "../../storage/data-dir.ts";
import { checkDiskSpace, DiskSpaceError } from "../../storage/disk-space.ts";
import { Bucket, MetaKey, readRevision } from "../../storage/schema.ts";
import type { WalEntry } from "../../storage/wal/record.ts";
import { reachFrom, readEntries, termAt } from "../../storage/wal/scan.ts";
import { applyOffline } from "../backup/replayer.ts";
import {
  type Commit,
  type Inspection,
  isIoError,
  readCommits,
  verifyCommit,
} from "../damage/inspection.ts";
import { findLoss } from "../damage/plan.ts";
import {
  type Base,
  findBases,
  loadOffline,
  type RebuildDeps,
  rebuildDatabase,
  withBackend,
} from "../damage/rebuild.ts";
import { BROKEN_SUFFIX, type MergedLog } from "./broken-segments.ts";
import {
  commit,
  commitIfLarge,
  contradicts,
  copyRecords,
  copySmallBuckets,
  surveyRecords,
} from "./copy-pages.ts";
import { LenientReplay } from "./lenient-replay.ts";
import { LogEvidence, operationOf, possibleWrites, requestOf } from "./log-evidence.ts";
import { type PageScan, scanPages } from "./page-scan.ts";
import { Doubts, type SalvageReport } from "./report.ts";
import {
  hasStoredChecksums,
  isAuthEnabledIn,
  type Root,
  verifiedRecordsChecksum,
} from "./roots.ts";

export interface SalvageDeps extends Pick<RebuildDeps, "disk" | "clock" | "random"> {
  /** `total` is 0 if it is not known. */
  readonly onProgress?: ((done: number, total: number, text: string) => void) | undefined;
}

/** Another copy of the database: the operator's snapshot, or the member's own backup. */
export interface Copy {
  /** What the report calls it. */
  readonly name: string;
  readonly commit: Commit;
  /** True if it is known to be from this member's history. */
  readonly isOwn: boolean;
}

interface SalvageOptions {
  /** The database to create. The caller removes it after an error. */
  readonly path: string;
  /** Later entries are ignored. */
  readonly lastIndex: number;
  /** False if nothing suggests that the disk has lost writes. */
  readonly isSuspect: boolean;
  readonly copies: readonly Copy[];
  /** True if the member's backups may have entries that neither the WAL nor `copies` have. */
  readonly mayLackBackedUpEntries: boolean;
  readonly overwritten: MergedLog["overwritten"];
  /** Accepts a result whose users are lost. */
  readonly disablesAuth: boolean;
}

type LocalBase = Exclude<Base, { kind: "backup" }>;

/** The state of the new database after step 1. */
interface Position {
  readonly index: number;
  readonly revision: number;
}

/** A lost record costs a key, whereas few of the revisions after an old base are deletes. */
const LOST_RECORD_WEIGHT = 10;
const EMPTY: Position = { index: 0, revision: 1 };

/**
 * Changes no file other than `options.path`.
 * @throws Error if nothing is left, if authentication cannot be restored, or after an I/O error
 */
export function salvage(
  deps: SalvageDeps,
  inspection: Inspection,
  options: SalvageOptions,
): Task<SalvageReport> {
  return new Salvage(deps, inspection, options).run();
}

/** Returns the revision at which a member would start. All changes must be committed. */
export function currentRevision(backend: Backend): number {
  const compacted = backend.get(Bucket.meta, MetaKey.scheduledCompactRev);
  return Math.max(1, backend.lastRevision, compacted ? readRevision(compacted).main : 0);
}

/** Returns the state in a copy of the database, or a clause that says why it is unusable. */
export function* verifyCopy(
  disk: Disk,
  inspection: Inspection,
  path: string,
): Steps<Commit | string> {
  const [commit] = readCommits(disk, path);
  const problem = commit ? yield* verifyCommit(disk, commit) : "it is not a database";
  if (!commit || problem) return `is corrupted: ${problem}`;
  const { appliedIndex = 0, term } = commit;
  const contradictsWal = term > 0 && term !== (termAt(inspection.wal, appliedIndex) ?? term);
  return contradictsWal || isForeign(inspection, commit)
    ? "is not from this member's history"
    : commit;
}

/** A member that is still catching up is not in its database yet, but its peers are. */
function isForeign({ ids, wal, members }: Inspection, { membership }: Commit): boolean {
  if (ids === undefined || membership === undefined || membership.members.length === 0)
    return false;
  const listed = [...membership.members.map(({ id }) => id), ...membership.removed];
  const logged = wal.snapshots.flatMap(({ confState }) => confState?.voters ?? []);
  const mayJoinLater = members.some(({ id }) => id === ids.memberId) && logged.length === 0;
  return !mayJoinLater && ![ids.memberId, ...logged].some((id) => listed.includes(id));
}

class Salvage {
  readonly #deps: SalvageDeps;
  readonly #inspection: Inspection;
  readonly #options: SalvageOptions;
  readonly #doubts = new Doubts();
  readonly #files: File[] = [];
  #sources: string[] = [];
  /** True while checksums cover everything in the new database. */
  #isProven = false;
  /** True if the new database has values that neither a checksum nor the WAL confirms. */
  #hasUnconfirmed = false;
  /** The base, if it is a copy that nothing ties to this history. */
  #doubtfulCopy: Copy | undefined;
  /** A note on how the WAL and the database disagree. Neither one's checksums can settle that. */
  #contradiction: string | undefined;
  /** The last entry in the new database, and the last revision that kept its number. */
  #position = EMPTY;
  /** True if there may have been changes after `#position`. */
  #isEndOpen = false;

  constructor(deps: SalvageDeps, inspection: Inspection, options: SalvageOptions) {
    this.#deps = deps;
    this.#inspection = inspection;
    this.#options = options;
  }

  *run(): Task<SalvageReport> {
    const { disk } = this.#deps;
    const { wal } = this.#inspection;
    const { path, lastIndex, isSuspect } = this.#options;
    this.#isEndOpen =
      this.#options.mayLackBackedUpEntries ||
      findLoss(disk, this.#inspection) !== undefined ||
      wal.tornOffset !== undefined;
    disk.remove(path);
    const base = yield* this.#rebuildFromBestBase();
    try {
      if (base === undefined || isSuspect || this.#position.index < lastIndex)
        yield* this.#usePages(base);
    } finally {
      for (const file of this.#files) file.close();
    }
    this.#reportBrokenSegments();
    return this.#report();
  }

  #reportBrokenSegments(): void {
    const paths = new Set(this.#inspection.wal.runs.map(({ path }) => path));
    for (const path of paths) {
      if (path.endsWith(BROKEN_SUFFIX)) this.#sources.push(`${path}, as a part of the WAL`);
    }
    const { overwritten } = this.#options;
    if (overwritten === undefined) return;
    this.#doubts.notes.push(
      `An earlier startup dropped the WAL entries from ${overwritten.after + 1} to ${overwritten.last}, and continued without them.`,
    );
    // Range deletes, lease revocations and unreadable entries do not name their keys, so a gap has
    // to cover them. Each entry since the first dropped one has created at most one revision.
    const { index, revision } = this.#position;
    const lastShared = this.#isEndOpen ? 1 : revision - Math.max(0, index - overwritten.after);
    this.#doubts.gaps.add(Math.max(2, lastShared + 1), Infinity);
    for (const entry of readEntries(this.#deps.disk, overwritten.wal, overwritten)) {
      const request = requestOf(entry);
      for (const write of request ? possibleWrites(operationOf(request)) : []) {
        const key = latin1((write.requestPut ?? write.requestDeleteRange!).key);
        if (!this.#doubts.keys.has(key)) this.#doubts.addKey(key, "stale");
      }
    }
  }

  #report(): SalvageReport {
    const doubts = this.#doubts;
    const { index, revision } = this.#position;
    if (this.#contradiction !== undefined) {
      doubts.gaps.add(2, Infinity);
      doubts.notes.push(this.#contradiction);
    }
    if (this.#isEndOpen) {
      doubts.gaps.add(revision + 1, Infinity);
      doubts.notes.push("The last changes to users, roles, leases and members may be lost too.");
    }
    const isProven = this.#isProven && this.#doubtfulCopy === undefined;
    const verdict = doubts.hasSignOfLoss ? "inexact" : isProven ? "exact" : "unverified";
    if (verdict !== "inexact") doubts.clear();
    if (doubts.unlisted.size > 0) {
      doubts.gaps.add(2, Infinity);
      doubts.notes.push("Too many keys are in doubt to list them all.");
    }
    if (this.#hasUnconfirmed) {
      doubts.notes.push(
        "Some values have no checksum and no copy in the WAL, so a changed byte in them would go unnoticed.",
      );
    }
    if (this.#doubtfulCopy !== undefined) {
      doubts.notes.push(
        `Nothing proves that ${this.#doubtfulCopy.name} is from this cluster, and not from another with the same IDs.`,
      );
    }
    const { keys, gaps, notes } = doubts;
    return { verdict, index, sources: this.#sources, keys, gaps: gaps.ranges, notes };
  }

  // Step 1

  /** Returns the base that has worked, if any. */
  *#rebuildFromBestBase(): Task<LocalBase | undefined> {
    for (const base of yield* runInSlices(this.#deps.clock, this.#rankBases())) {
      // A database can pass its verification and still have contents that cannot be loaded.
      const result = yield* attempt(this.#rebuild(base));
      if (!(result instanceof Error)) return base;
      // A full or failing disk is no reason to settle for a worse result.
      if (isIoError(result) || result instanceof DiskSpaceError) throw result;
      this.#discardBase();
    }
    return undefined;
  }

  /** The base from which a replay gets furthest comes first. */
  *#rankBases(): Steps<LocalBase[]> {
    const { disk } = this.#deps;
    const { wal, database, options } = this.#inspection;
    const found = (yield* findBases(disk, this.#inspection)).filter(
      (base) => base.kind !== "backup",
    );
    const [newest] = database.commits;
    // An intact database counts even if the WAL no longer has its last entry.
    if (
      newest?.appliedIndex &&
      !database.corruption &&
      database.path === memberPaths(options).database
    ) {
      if (isForeign(this.#inspection, newest))
        throw new Error(
          `${database.path} and the WAL belong to different clusters; move one of them away`,
        );
      found.unshift({ kind: "database", index: newest.appliedIndex, commit: newest });
    }
    const bases = found.filter(
      (base) => base.kind === "empty" || base.commit.hasChecksums || !this.#options.isSuspect,
    );
    for (const { commit } of this.#options.copies)
      bases.push({ kind: "database", index: commit.appliedIndex ?? 0, commit });
    return bases.sort((a, b) => reachFrom(wal, b.index) - reachFrom(wal, a.index));
  }

  *#rebuild(base: LocalBase): Task {
    const { path, copies } = this.#options;
    const commit = base.kind === "empty" ? undefined : base.commit;
    this.#deps.onProgress?.(0, 0, "loading the database");
    const onReplayed = (index: number, last: number): void =>
      this.#deps.onProgress?.(index - base.index, last - base.index, "replaying the WAL");
    // The WAL may have lost the entries that overwrote its last ones.
    const isOverwritten =
      (commit?.term ?? 0) > (termAt(this.#inspection.wal, base.index + 1) ?? Infinity);
    const lastIndex = isOverwritten ? base.index : this.#options.lastIndex;
    const rebuilt = yield* rebuildDatabase({ ...this.#deps, onReplayed }, this.#inspection, {
      base,
      lastIndex,
      path,
    });
    this.#position = isOverwritten ? { ...rebuilt, index: this.#options.lastIndex } : rebuilt;
    // A base that is ahead of the WAL shows that the WAL has lost its end.
    this.#isEndOpen ||= isOverwritten || base.index > this.#inspection.wal.lastIndex;
    const copy = copies.find((one) => one.commit === commit);
    // A cluster that was restored or created again has the same IDs, indexes and terms.
    this.#doubtfulCopy = copy?.isOwn || rebuilt.checksum === "match" ? undefined : copy;
    // A match covers the keys and values, but not the users, roles and leases.
    this.#isProven = commit?.hasChecksums ?? true;
    this.#hasUnconfirmed = !this.#isProven && rebuilt.checksum !== "match";
    if (rebuilt.checksum === "mismatch")
      this.#contradiction = "Replaying the WAL does not reproduce the database's checksum.";
    if (commit) this.#sources.push(`${copy?.name ?? commit.path}, as of entry ${base.index}`);
    if (rebuilt.index > base.index) {
      const isReproduced = rebuilt.checksum === "match" && rebuilt.comparedIndex > base.index;
      const proof = isReproduced ? ", which reproduce the database's checksum" : "";
      this.#sources.push(`WAL entries ${base.index + 1} to ${rebuilt.index}${proof}`);
    }
  }

  #discardBase(): void {
    this.#deps.disk.remove(this.#options.path);
    this.#position = EMPTY;
    this.#sources = [];
    this.#isProven = this.#hasUnconfirmed = false;
    this.#doubtfulCopy = undefined;
  }

  // Steps 2 and 3

  /** The pages may know more than the result of step 1, even if that has reached the WAL's end. */
  *#usePages(base: LocalBase | undefined): Task {
    const { wal, database, options } = this.#inspection;
    const { path, lastIndex } = this.#options;
    const scan = yield* this.#scan(database.path, !database.corruption);
    const [root] = scan.roots;
    const isFromElsewhere = base && (base.kind === "empty" || base.commit.path !== database.path);
    const compare = (backend: Backend) => runInSlices(this.#deps.clock, contradicts(scan, backend));
    const isQuarantined = database.path === memberPaths(options).corrupted;
    if (isFromElsewhere && !isQuarantined && (yield* withBackend(this.#deps, path, compare))) {
      this.#discardBase();
      this.#contradiction = "The WAL leads to other data than the database, which is preferred.";
    }
    const { index, revision } = this.#position;
    const hasMore =
      (root?.index ?? 0) > index || scan.leaves.some((leaf) => leaf.lastMain > revision);
    if (base === undefined || index < lastIndex || hasMore) yield* this.#addPages(scan);
    if (root && base?.kind !== "database" && root.term > (termAt(wal, root.index) ?? Infinity)) {
      this.#doubts.gaps.add(2, Infinity);
      this.#doubts.notes.push("The WAL ends with entries that a later leader had overwritten.");
    }
  }

  *#scan(path: string, isWellFormed: boolean): Task<PageScan> {
    const { disk, clock, onProgress } = this.#deps;
    if (!disk.exists(path)) return { roots: [], leaves: [], isWellFormed, treeRevision: undefined };
    const file = disk.open(path, { mode: "read" });
    this.#files.push(file);
    return yield* runInSlices(
      clock,
      scanPages(file, isWellFormed, (done, total) => onProgress?.(done, total, "scanning pages")),
    );
  }

  *#entries(after: number, last: number, text: string): Generator<WalEntry, void> {
    const { wal } = this.#inspection;
    const first = Math.max(after, wal.runs[0]?.firstIndex ?? 0);
    for (const entry of readEntries(this.#deps.disk, wal, { after, last })) {
      if (entry.index % 64 === 0) this.#deps.onProgress?.(entry.index - first, last - first, text);
      yield entry;
    }
  }

  *#addPages(scan: PageScan): Task {
    const { disk, clock, onProgress } = this.#deps;
    const { wal } = this.#inspection;
    const { path, lastIndex, copies } = this.#options;
    if (
      this.#position === EMPTY &&
      wal.runs.length === 0 &&
      !scan.roots[0]?.index &&
      scan.leaves.every(({ page }) => page === undefined)
    ) {
      throw new Error(
        'this member has no data left, or has never caught up with its cluster; use another member, or see "etcdctl runbook restore"',
      );
    }
    const evidence = new LogEvidence(wal);
    yield* runInSlices(clock, evidence.read(this.#entries(0, lastIndex, "reading the WAL")));
    // A copy that is too old to be the base still has the records that have not changed since.
    const ownLeafCount = scan.leaves.length;
    for (const { commit } of copies) {
      for (const leaf of (yield* this.#scan(commit.path, /* isWellFormed */ true)).leaves) {
        if (leaf.standing !== "current") continue;
        leaf.standing = "free";
        scan.leaves.push(leaf);
      }
    }
    const survey = surveyRecords({ scan, evidence, onProgress }, this.#position);
    const { lostRevisions, treeChecksum } = yield* runInSlices(clock, survey);
    const [root] = scan.roots;
    const { index, revision } = this.#position;
    if (root && root.index > index && treeChecksum === verifiedRecordsChecksum(root)) {
      // The tree is complete, so an older state or a free page could only add doubts.
      this.#discardBase();
      scan.leaves = scan.leaves
        .slice(0, ownLeafCount)
        .filter((leaf) => leaf.standing === "current" || leaf.lastMain > (scan.treeRevision ?? 0));
    } else if ((root?.compactRevision ?? 0) - revision > LOST_RECORD_WEIGHT * lostRevisions) {
      // Compaction has removed the tombstones that follow an old base, so the pages alone are the
      // smaller loss.
      this.#discardBase();
      for (const { name } of copies)
        this.#sources.push(`${name}, for records that the database has lost`);
    }
    if (this.#position === EMPTY) {
      const neededBytes = this.#files[0]?.sizeBytes() ?? 0;
      checkDiskSpace(disk, dirname(path), "the recovery", neededBytes, /* reserved */ 0);
    }
    yield* withBackend(this.#deps, path, (backend) => this.#fill(backend, scan, evidence));
  }

  *#fill(backend: Backend, scan: PageScan, evidence: LogEvidence): Task {
    const { wal, database, options } = this.#inspection;
    const { lastIndex } = this.#options;
    const doubts = this.#doubts;
    const base = this.#position;
    const [root] = scan.roots;
    const { index, hasAuth } = copySmallBuckets(backend, scan.roots, base.index, doubts);
    const copied = yield* copyRecords(
      { scan, evidence, onProgress: this.#deps.onProgress },
      { backend, doubts, after: base.revision },
    );
    const stored = root && verifiedRecordsChecksum(root);
    const isMatch = base === EMPTY && copied.checksum === stored;
    if (isMatch) doubts.clear();
    if (copied.count > 0 || index > base.index) {
      this.#isProven = isMatch;
      this.#hasUnconfirmed ||= !isMatch && copied.hasUnlogged;
      const proof = isMatch ? ", which match its checksum" : "";
      this.#sources.push(
        `${countOf(copied.count, "record")} in the pages of ${database.path}${proof}`,
      );
    }
    // Release the leaves, to make memory available for the key index.
    scan.leaves.length = 0;
    this.#deps.onProgress?.(0, 0, "loading the keys");
    const state = yield* loadOffline(this.#deps, backend);
    const revision = state.mvcc.currentRevision;
    const isWellFormed = base === EMPTY && scan.isWellFormed;
    /** True if the last record belongs to the same commit as the other buckets. */
    const isAligned =
      isMatch ||
      (isWellFormed &&
        evidence.lastAnchorIndex <= index &&
        copied.lastRevision <= (scan.treeRevision ?? 0));
    const replay = new LenientReplay({
      ...copied,
      state,
      backend,
      evidence,
      doubts,
      index,
      revision:
        index === base.index ? base.revision : (scan.treeRevision ?? root?.compactRevision ?? 0),
      hasLastRecord: scan.treeRevision !== undefined,
    });
    const replayLeniently = function* (entries: Iterable<WalEntry>): Task {
      for (const entry of entries) {
        replay.apply(entry);
        yield* commitIfLarge(backend);
      }
      replay.settleLeases();
    };
    yield* replayLeniently(
      isMatch ? [] : this.#entries(base.index, index, "checking against the WAL"),
    );
    const isUnbroken = reachFrom(wal, index) >= lastIndex;
    const isIntact = isAligned && !doubts.hasSignOfLoss && this.#contradiction === undefined;
    const rest = this.#entries(index, lastIndex, "replaying the WAL");
    if (isIntact && isUnbroken) {
      backend.resetApplied(index, /* term */ 0);
      for (const entry of rest) yield* applyOffline(state, backend, entry);
      if (lastIndex > index) this.#sources.push(`WAL entries ${index + 1} to ${lastIndex}`);
      this.#position = { index: backend.appliedIndex, revision: state.mvcc.currentRevision };
      this.#isEndOpen ||= index > lastIndex || copied.lastRevision > this.#position.revision;
    } else {
      const isUnexplained =
        !doubts.hasSignOfLoss &&
        base === EMPTY &&
        !isIntact &&
        copied.lastRevision === scan.treeRevision;
      yield* replayLeniently(rest);
      if (isUnexplained && database.corruption?.includes("checksum mismatch"))
        doubts.gaps.add(2, revision);
      const first = Math.max(base.index + 1, wal.runs[0]?.firstIndex ?? Infinity);
      if (first <= lastIndex)
        this.#sources.push(`the readable WAL entries from ${first} to ${lastIndex}, key by key`);
      this.#position = { index: Math.max(index, lastIndex), revision: copied.lastWholeRevision };
      const isEndKnown =
        isUnbroken &&
        index <= lastIndex &&
        !replay.hasGuessedAtEnd &&
        copied.lastRevision === scan.treeRevision;
      this.#isEndOpen ||= !isEndKnown || !doubts.hasSignOfLoss;
    }
    // A put without a record may simply have failed, so list it only if the result is inexact.
    if (this.#isEndOpen || doubts.hasSignOfLoss) replay.reportUnrecordedPuts();
    if (base === EMPTY && isWellFormed && database.path === memberPaths(options).corrupted) {
      doubts.gaps.add(2, Infinity);
      doubts.notes.push(
        "The database is intact but quarantined, so it may have diverged from the other members.",
      );
    }
    const hasChecksums = database.commits[0]?.hasChecksums ?? (root && hasStoredChecksums(root));
    const isGarbled = index > base.index && hasChecksums === true && stored === undefined;
    if (isGarbled) doubts.notes.push("The users, roles, leases or members fail their checksum.");
    // A root that is too damaged to supply the buckets may still be the last word on this setting.
    const isLater = (one: Root | undefined): boolean => (one?.index ?? 0) > reachFrom(wal, index);
    const settings = isLater(root) ? scan.roots.filter(isLater).map(isAuthEnabledIn) : [];
    const wasEnabledLater = settings.find((one) => one !== undefined) === true;
    const isUnreliable = isGarbled || !hasAuth || !isUnbroken;
    this.#secureAuth(state, wasEnabledLater || (evidence.suggestsAuth && isUnreliable));
    yield* commit(backend);
  }

  /** A cluster that had authentication must come back neither open nor without an administrator. */
  #secureAuth({ authStore }: State, mayHaveLostSetting: boolean): void {
    if (this.#options.disablesAuth || !(authStore.isEnabled || mayHaveLostSetting)) return;
    if (!authStore.isRoot(ROOT)) {
      throw new Error(
        "authentication was enabled, but the root user is lost; pass --disable-auth, and keep " +
          "clients away until you have created the users and enabled it again",
      );
    }
    if (authStore.isEnabled) return;
    authStore.enable();
    this.#doubts.notes.push(
      "Authentication is enabled, because the files show that it was in use.",
    );
  }
}
