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
import { CorruptionError } from "../../base/corruption-error.ts";
import { countOf } from "../../base/english.ts";
import type { Steps } from "../../base/job.ts";
import type { File } from "../../io/io.ts";
import { runInSlices, type Task } from "../../io/task.ts";
import { ROOT } from "../../state/auth/auth-store.ts";
import type { State } from "../../state/state.ts";
import type { Backend } from "../../storage/backend.ts";
import { memberPaths } from "../../storage/data-dir.ts";
import { checkDiskSpace } from "../../storage/disk-space.ts";
import { Bucket, MetaKey, readRevision } from "../../storage/schema.ts";
import type { WalEntry } from "../../storage/wal/record.ts";
import { reachFrom, readEntries, termAt } from "../../storage/wal/scan.ts";
import { ProtoError } from "../../wire/protobuf/reader.ts";
import { applyOffline } from "../backup/replayer.ts";
import { type Commit, type Inspection, readCommits, verifyCommit } from "../damage/inspection.ts";
import { findLoss } from "../damage/plan.ts";
import {
  type Base,
  findBases,
  loadOffline,
  type RebuildDeps,
  rebuildDatabase,
  withBackend,
} from "../damage/rebuild.ts";
import {
  commit,
  commitIfLarge,
  contradicts,
  copyRecords,
  copySmallBuckets,
  surveyRecords,
} from "./copy-pages.ts";
import { LenientReplay } from "./lenient-replay.ts";
import { LogEvidence } from "./log-evidence.ts";
import { type PageScan, scanPages } from "./page-scan.ts";
import { Doubts, type SalvageReport } from "./report.ts";
import { verifiedRecordsChecksum } from "./roots.ts";

export interface SalvageDeps extends Pick<RebuildDeps, "disk" | "clock" | "random"> {
  /** `total` is 0 if it is not known. */
  readonly onProgress?: ((done: number, total: number, text: string) => void) | undefined;
}

interface SalvageOptions {
  /** The database to create. The caller removes it after an error. */
  readonly path: string;
  /** Later entries are ignored. */
  readonly lastIndex: number;
  /** False if nothing suggests that the disk has lost writes. */
  readonly isSuspect: boolean;
  /** An earlier copy of the database, which the operator has supplied. */
  readonly snapshotPath: string | undefined;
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

class Salvage {
  readonly #deps: SalvageDeps;
  readonly #inspection: Inspection;
  readonly #options: SalvageOptions;
  readonly #doubts = new Doubts();
  readonly #files: File[] = [];
  #sources: string[] = [];
  /** True while checksums cover everything in the new database. */
  #isProven = false;
  /** True if the base is the operator's snapshot, and no checksum ties it to this history. */
  #mayBeForeign = false;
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
    const { disk, clock } = this.#deps;
    const { wal } = this.#inspection;
    const { path, lastIndex, isSuspect } = this.#options;
    this.#isEndOpen =
      findLoss(disk, this.#inspection) !== undefined || wal.tornOffset !== undefined;
    disk.remove(path);
    let base = yield* runInSlices(clock, this.#chooseBase());
    try {
      if (base !== undefined) yield* this.#rebuild(base);
    } catch (error) {
      // A database can pass its verification and still have contents that cannot be loaded.
      if (![CorruptionError, ProtoError, SyntaxError].some((kind) => error instanceof kind))
        throw error;
      this.#discardBase();
      base = undefined;
    }
    try {
      if (base === undefined || isSuspect || this.#position.index < lastIndex)
        yield* this.#usePages(base);
    } finally {
      for (const file of this.#files) file.close();
    }
    return this.#report();
  }

  #report(): SalvageReport {
    const doubts = this.#doubts;
    const { index, revision } = this.#position;
    if (this.#isEndOpen) {
      doubts.gaps.add(revision + 1, Infinity);
      doubts.notes.push("The last changes to users, roles, leases and members may be lost too.");
    }
    const isProven = this.#isProven && !this.#mayBeForeign;
    const verdict = doubts.hasSignOfLoss ? "inexact" : isProven ? "exact" : "unverified";
    if (verdict !== "inexact") doubts.clear();
    if (doubts.unlisted.size > 0) {
      doubts.gaps.add(2, Infinity);
      doubts.notes.push("Too many keys are in doubt to list them all.");
    }
    if (verdict !== "exact" && !this.#isProven) {
      doubts.notes.push(
        "No checksum covers the data that is older than the WAL, so a changed byte in it would go unnoticed.",
      );
    }
    if (this.#mayBeForeign) {
      doubts.notes.push(
        "Nothing proves that the snapshot is from this cluster, and not from another with the same IDs.",
      );
    }
    const { keys, gaps, notes } = doubts;
    return { verdict, index, sources: this.#sources, keys, gaps: gaps.ranges, notes };
  }

  // Step 1

  /** Returns the base from which a replay gets furthest. */
  *#chooseBase(): Steps<LocalBase | undefined> {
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
      if (this.#isForeign(newest))
        throw new Error(
          `${database.path} and the WAL belong to different clusters; move one of them away`,
        );
      found.unshift({ kind: "database", index: newest.appliedIndex, commit: newest });
    }
    const bases = found.filter(
      (base) => base.kind === "empty" || base.commit.hasChecksums || !this.#options.isSuspect,
    );
    const { snapshotPath } = this.#options;
    if (snapshotPath !== undefined) {
      const [commit] = readCommits(disk, snapshotPath);
      const problem = commit ? yield* verifyCommit(disk, commit) : "it is not a database";
      if (!commit || problem) throw new Error(`the snapshot is corrupted: ${problem}`);
      if (this.#isForeign(commit) || this.#contradictsWal(commit))
        throw new Error("the snapshot is not from this member's history");
      bases.push({ kind: "database", index: commit.appliedIndex ?? 0, commit });
    }
    return bases.sort((a, b) => reachFrom(wal, b.index) - reachFrom(wal, a.index))[0];
  }

  /** A member that is still catching up is not in its database yet, but its peers are. */
  #isForeign({ membership }: Commit): boolean {
    const { ids, wal } = this.#inspection;
    if (ids === undefined || membership === undefined || membership.members.length === 0)
      return false;
    const listed = [...membership.members.map(({ id }) => id), ...membership.removed];
    const logged = wal.snapshots.flatMap(({ confState }) => confState?.voters ?? []);
    const mayJoinLater =
      this.#inspection.members.some(({ id }) => id === ids.memberId) && logged.length === 0;
    return !mayJoinLater && ![ids.memberId, ...logged].some((id) => listed.includes(id));
  }

  #contradictsWal({ appliedIndex = 0, term }: Commit): boolean {
    return term > 0 && term !== (termAt(this.#inspection.wal, appliedIndex) ?? term);
  }

  *#rebuild(base: LocalBase): Task {
    const { path, snapshotPath } = this.#options;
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
    this.#isEndOpen ||= isOverwritten;
    // A cluster that was restored or created again has the same IDs, indexes and terms.
    this.#mayBeForeign =
      commit !== undefined && commit.path === snapshotPath && rebuilt.checksum !== "match";
    this.#isProven = (commit?.hasChecksums ?? true) || rebuilt.checksum === "match";
    if (rebuilt.checksum === "mismatch") {
      this.#doubts.gaps.add(2, Infinity);
      this.#doubts.notes.push("Replaying the WAL does not reproduce the database's checksum.");
    }
    if (commit !== undefined) {
      const name = commit.path === snapshotPath ? "the snapshot" : commit.path;
      this.#sources.push(`${name}, as of entry ${base.index}`);
    }
    if (rebuilt.index > base.index) {
      const proof = rebuilt.checksum === "match" ? ", which reproduce the database's checksum" : "";
      this.#sources.push(`WAL entries ${base.index + 1} to ${rebuilt.index}${proof}`);
    }
  }

  #discardBase(): void {
    this.#deps.disk.remove(this.#options.path);
    this.#position = EMPTY;
    this.#sources = [];
    this.#isProven = this.#mayBeForeign = false;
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
      this.#doubts.notes.push("The WAL leads to other data than the database, which is preferred.");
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

  *#scan(path: string | undefined, isWellFormed: boolean): Task<PageScan> {
    const { disk, clock, onProgress } = this.#deps;
    if (path === undefined || !disk.exists(path))
      return { roots: [], leaves: [], isWellFormed, treeRevision: undefined };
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

  *#addPages(found: PageScan): Task {
    const { disk, clock, onProgress } = this.#deps;
    const { wal } = this.#inspection;
    const { path, lastIndex, snapshotPath } = this.#options;
    if (
      this.#position === EMPTY &&
      wal.runs.length === 0 &&
      !found.roots[0]?.index &&
      found.leaves.every(({ page }) => page === undefined)
    ) {
      throw new Error(
        'this member has no data left, or has never caught up with its cluster; use another member, or see "etcdctl runbook restore"',
      );
    }
    const evidence = new LogEvidence(wal);
    yield* runInSlices(clock, evidence.read(this.#entries(0, lastIndex, "reading the WAL")));
    // A snapshot that is too old to be the base still has the records that have not changed since.
    const older = (yield* this.#scan(snapshotPath, /* isWellFormed */ true)).leaves
      .filter(({ standing }) => standing === "current")
      .map((leaf) => ({ ...leaf, standing: "free" as const }));
    const scan = { ...found, leaves: found.leaves.concat(older) };
    const survey = surveyRecords({ scan, evidence, onProgress }, this.#position);
    const lostRevisions = yield* runInSlices(clock, survey);
    // Compaction has removed the tombstones that follow an old base, so the pages alone may be the
    // smaller loss.
    const [root] = scan.roots;
    if (
      (root?.compactRevision ?? 0) - this.#position.revision >
      LOST_RECORD_WEIGHT * lostRevisions
    ) {
      this.#discardBase();
      if (older.length > 0)
        this.#sources.push("the snapshot, for records that the database has lost");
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
      const proof = isMatch ? ", which match its checksum" : "";
      this.#sources.push(
        `${countOf(copied.count, "record")} in the pages of ${database.path}${proof}`,
      );
    }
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
    const isIntact = isAligned && !doubts.hasSignOfLoss;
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
    if (base === EMPTY && isWellFormed && database.path === memberPaths(options).corrupted) {
      doubts.gaps.add(2, Infinity);
      doubts.notes.push(
        "The database is intact but quarantined, so it may have diverged from the other members.",
      );
    }
    const isGarbled =
      index > base.index && database.commits[0]?.hasChecksums === true && stored === undefined;
    if (isGarbled) doubts.notes.push("The users, roles, leases or members fail their checksum.");
    this.#secureAuth(state, evidence.suggestsAuth && (isGarbled || !hasAuth || !isUnbroken));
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
    this.#doubts.notes.push("Authentication is enabled, because requests in the WAL have used it.");
  }
}
