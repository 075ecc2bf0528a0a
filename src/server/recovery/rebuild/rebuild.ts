// Builds the best database that a member's files still allow, and collects the facts for its
// verdict. Startup, `etcdutl doctor` and `etcdutl recover` all run this code:
//
//   1. Replay the WAL on a base, which is an intact earlier state of the same history (replay.ts).
//   2. Only for an operator: add the old file's pages and the rest of the WAL (salvage.ts).
//
// A database that etcd wrote is no base if the disk is under suspicion, because a lost write can
// leave a well-formed tree with the wrong contents. Step 2 checks it against the WAL instead.

import { dirname } from "node:path/posix";
import type { Steps } from "../../../base/job.ts";
import { removeQuietly } from "../../../io/io.ts";
import { attempt, isProgrammingError, runInSlices, type Task } from "../../../io/task.ts";
import { ROOT } from "../../../state/auth/auth-store.ts";
import { checkDiskSpace, DiskSpaceError, WAL_RESERVE_BYTES } from "../../../storage/disk-space.ts";
import { reachFrom, termAt } from "../../../storage/wal/scan.ts";
import {
  type Commit,
  type Inspection,
  type Position,
  readCommits,
  verifyCommit,
} from "../inspect/inspection.ts";
import { pageEvidence } from "../inspect/leaf-merge.ts";
import { type Leaf, type PageScan, scanPages } from "../inspect/page-scan.ts";
import {
  findHole,
  findLoss,
  findStrayFile,
  isForeign,
  isRejected,
  uncommittedRemovals,
} from "../judge/plan.ts";
import {
  CONFIRMED,
  contradictedIf,
  type Fact,
  type Facts,
  unknownIf,
  weakest,
} from "../judge/verdict.ts";
import { Doubts } from "./doubts.ts";
import { checkArchive, fetchOwnBackup } from "./own-backup.ts";
import { compareRequestId, compareWithLog, compareWithPages, replay } from "./replay.ts";
import { type Draft, salvage } from "./salvage.ts";
import { copyFile, loadOffline, type RebuildDeps, withBackend } from "./scratch.ts";

const OTHER_HISTORY = "it is not from the same history as the WAL";
const NO_DATA =
  'there is no data left, or the member has never caught up with its cluster; use another member, or see "etcdctl runbook restore"';
/** The suffixes of the other scratch files. */
const [BACKUP, BASE, REJECTED] = ["-backup", "-base", "-rejected"];

interface Base {
  readonly name: string;
  /** Undefined for an empty store. */
  readonly commit?: Commit;
  readonly index: number;
  /** True if the WAL or a local record names it, or if a startup would run on it. */
  readonly isOwn: boolean;
}

interface RebuildOptions {
  /** The database to create. The caller removes it. */
  readonly path: string;
  /** Later entries are not needed. */
  readonly lastIndex: number;
  /**
   *   replay    only step 1
   *   salvage   both steps
   *   intact    both steps, but nothing suggests that the disk has lost writes
   */
  readonly mode: "replay" | "salvage" | "intact";
  /** A scratch copy of the operator's snapshot. */
  readonly snapshotPath?: string | undefined;
}

export interface Rebuilt extends Draft {
  readonly facts: Facts;
  /** The keys whose damaged record has lost against a verified one. */
  readonly correctedKeys: readonly string[];
  /** Why sources were not used, as clauses. */
  readonly failures: readonly string[];
  /** False if the latest database's pages are lost, or if other members may be ahead. */
  readonly hasCurrentPages: boolean;
}

/**
 * Changes no file other than those whose names begin with `options.path`.
 * @throws Error if there is no result, or the disk is full or failing
 */
export function* rebuild(
  deps: RebuildDeps,
  inspection: Inspection,
  options: RebuildOptions,
): Task<Rebuilt> {
  try {
    return yield* new Rebuild(deps, inspection, options).run();
  } finally {
    for (const suffix of [BACKUP, BASE, REJECTED]) removeQuietly(deps.disk, options.path + suffix);
  }
}

/** Returns the intact states in the data directory. */
export function* findBases(inspection: Inspection): Steps<Base[]> {
  const { disk, wal, database, received } = inspection;
  const bases: Base[] = [];
  for (const commit of [received, ...(isRejected(inspection) ? [] : database.commits)]) {
    if (!commit?.appliedIndex) continue;
    const isVerified = commit === database.commits[0] && !database.corruption;
    if (!isVerified && (yield* verifyCommit(disk, commit)).problem) continue;
    const name = commit === database.commits[1] ? "its previous commit" : commit.path;
    const isOwn = commit === received || (isVerified && !database.isOutdated);
    bases.push({ name, commit, index: commit.appliedIndex, isOwn });
    break;
  }
  if (!wal.mayBeRestored && (reachFrom(wal, 0) > 0 || (wal.isEndIntact && wal.lastIndex === 0)))
    bases.push({ name: "an empty store", index: 0, isOwn: true });
  return bases;
}

/** Adds an intact state of the same history to a scan. The newer of the two supplies the tree. */
function withState(scan: PageScan, intact: PageScan): PageScan {
  const root = intact.roots[0]!;
  const later = scan.roots.filter(({ index }) => index > root.index);
  const [newer, older] = later.length > 0 ? [scan, intact] : [intact, scan];
  const free = older.leaves.map((leaf): Leaf => ({ ...leaf, standing: "free" }));
  const merged = { ...newer, roots: [...later, root], leaves: [...newer.leaves, ...free] };
  // A scan has checked only the tree of its first root, which need not be its latest.
  const isChecked = merged.roots[0] === newer.roots[0];
  return isChecked ? merged : { ...merged, isWellFormed: false, treeRevision: undefined };
}

/** Each remaining entry creates at most one revision. */
function maxRevisionAfter(state: Pick<Draft, "index" | "revision">, { wal }: Inspection): number {
  return state.revision + Math.max(0, wal.lastIndex - state.index);
}

function hasNoData({ wal }: Inspection, { roots, leaves }: PageScan): boolean {
  return wal.runs.length === 0 && !roots[0]?.index && leaves.every(({ page }) => !page);
}

class Rebuild {
  readonly #deps: RebuildDeps;
  readonly #inspection: Inspection;
  readonly #options: RebuildOptions;
  readonly #failures: string[] = [];
  readonly #correctedKeys = new Set<string>();
  /** The databases that may have records that the pages lack, by path. */
  readonly #donors = new Map<string, Base>();
  /** True if the WAL provably leads to other records than the database has. */
  #hasForked = false;
  /** True if a replay by the original rules has failed to reproduce the database. */
  #isRefuted = false;

  constructor(deps: RebuildDeps, inspection: Inspection, options: RebuildOptions) {
    this.#deps = deps;
    this.#inspection = inspection;
    this.#options = options;
  }

  *run(): Task<Rebuilt> {
    const inspection = this.#inspection;
    const { wal, database, dropped, members, ids } = inspection;
    const { path, mode, lastIndex } = this.#options;
    const scan =
      (database.corruption && inspection.pages) ||
      (yield* this.#scan(database.path, !database.corruption));
    const pages = pageEvidence(scan);
    const loss = findLoss({ ...inspection, pages: scan });
    const backup = yield* checkArchive(this.#deps, inspection);
    const isEndLost = loss !== undefined || backup.status === "contradicted";
    const isBehindPages = (one: Draft) => maxRevisionAfter(one, inspection) < pages.revision;

    let draft = yield* this.#replayBestBase(scan, isEndLost);
    const isOutdated =
      draft && mode === "salvage" && (draft.index < pages.index || isBehindPages(draft));
    if (mode !== "replay" && (!draft || draft.index < lastIndex || isOutdated))
      draft = yield* this.#salvage(scan, draft);
    if (draft === undefined)
      throw new Error(
        this.#failures.join("; ") || "the WAL does not reach back to an intact state or backup",
      );
    yield* this.#verify(path, "the rebuilt database");
    // The segment that a recovery has just written has no predecessor and no spare room.
    const isNew = mode === "intact" && wal.snapshots.at(-1)?.index === wal.lastIndex;
    const ahead = [...this.#donors.values()].find(({ index }) => index > draft.index);
    const [newest, previous] = database.commits;
    const hasLastCommit = newest
      ? previous && newest.hasRoot && scan.maxIndex <= wal.lastIndex
      : !database.corruption;
    // A member that rebuilds at startup catches up, unless it then removes the others. Learners
    // count too, because a replay with the wrong --max-learners can miss a promotion.
    const mayLag =
      uncommittedRemovals(inspection).length > 0 ||
      (mode !== "replay" && members.some(({ id }) => id !== ids?.memberId));
    const end = weakest(
      contradictedIf(loss, loss?.problem ?? ""),
      draft.facts.end,
      contradictedIf(draft.index > wal.lastIndex, `the WAL lacks entry ${draft.index}`),
      unknownIf(ahead, `${ahead?.name} is ahead of the WAL, so consider restoring it instead`),
      unknownIf(
        (database.isOutdated || database.isLeftover) && !inspection.received,
        "no current database confirms the WAL's end",
      ),
      yield* this.#checkOtherFiles(scan),
      unknownIf(!hasLastCommit, "the database's last commit is unreadable, so it may be ahead"),
      contradictedIf(
        isBehindPages(draft),
        `the database's pages have revision ${pages.revision}, which the WAL does not reach`,
      ),
      unknownIf(
        inspection.records.hasDoubtfulEnd,
        "no scrub has passed since the files were last opened, which may have erased signs of lost writes",
      ),
      unknownIf(wal.mayBeTruncated && !isNew, "the end of the WAL may be missing"),
      // A crash alone does not damage a database, so this write may have been acknowledged.
      unknownIf(
        mode !== "intact" && wal.tornOffset !== undefined,
        "the WAL ends with an incomplete write",
      ),
      unknownIf(
        inspection.truncatedIndex >= (inspection.received?.appliedIndex || pages.index || 1),
        "the WAL was truncated (*.wal.broken), and the database has not been used since",
      ),
      unknownIf(findHole(inspection), "the WAL is damaged, so it may have lost its end too"),
      unknownIf(mayLag, "the other members may have continued without this member"),
    );
    const stray = findStrayFile(inspection);
    const history = weakest(
      unknownIf(stray, `the data directory has ${stray}`),
      unknownIf(wal.hasChainBreak && !isNew, "the WAL's segments do not continue each other"),
      draft.facts.history,
      contradictedIf(
        mode !== "intact" &&
          dropped.term < (termAt(wal, Math.min(dropped.index, wal.lastIndex)) ?? 0),
        "an earlier startup dropped committed entries, which are in a *.wal.broken file",
      ),
    );
    return {
      ...draft,
      facts: { ...draft.facts, history, end, backup },
      correctedKeys: [...this.#correctedKeys],
      failures: this.#failures,
      hasCurrentPages: !mayLag && (scan.roots[0]?.index ?? 0) >= (wal.snapshots.at(-1)?.index || 1),
    };
  }

  /** Every file must be understood, and must show neither a later write nor another log. */
  *#checkOtherFiles({ roots }: PageScan): Task<Fact> {
    const inspection = this.#inspection;
    const { disk, database, records, unknownFile } = inspection;
    const compare = (position: Position) =>
      runInSlices(this.#deps.clock, compareRequestId(inspection, position));
    const mayBeAhead = (name: string): Fact =>
      unknownIf(true, `${name} may have writes that the WAL lacks`);
    if (unknownFile) return mayBeAhead(unknownFile);
    for (const [path, { name }] of this.#donors) {
      if (path === this.#options.path + REJECTED) continue;
      const [commit] = readCommits(disk, path);
      if ((yield* compare(commit!.position)) !== "proven") return mayBeAhead(name);
    }
    // A root beyond the last commit is left over from a crash, or from before a restore.
    const last = database.commits[0]?.position;
    if (last?.index && last.index < (roots[0]?.index ?? 0) && (yield* compare(last)) !== "proven")
      return unknownIf(true, `${database.path} may have been restored without its WAL`);
    for (const position of [...records.stamps, last]) {
      if (position && (yield* compare(position)) === "differs")
        return unknownIf(true, "the database or a local record was written beside another WAL");
    }
    return CONFIRMED;
  }

  /**
   * Tries the bases in the order of how far a replay gets. An empty store precedes a backup,
   * because its replay verifies the whole WAL. Backups are fetched only if they may be needed.
   */
  *#replayBestBase(scan: PageScan, isEndLost: boolean): Task<Draft | undefined> {
    const { wal, records } = this.#inspection;
    const { mode, lastIndex, snapshotPath } = this.#options;
    const found = yield* runInSlices(this.#deps.clock, findBases(this.#inspection));
    const bases = found.filter(({ commit }) => commit?.hasChecksums !== false || mode === "intact");
    if (snapshotPath !== undefined)
      bases.push(yield* this.#addCopy(snapshotPath, "the snapshot", false));
    // A backup spares the entries of an older etcd, but only the old file can confirm it.
    const isEnough = ({ isOwn, commit, index }: Base): boolean =>
      isOwn && (commit !== undefined || !scan.roots[0]) && reachFrom(wal, index) >= lastIndex;
    if (
      (records.lastBackup ?? records.timeline) !== undefined &&
      (isEndLost || !bases.some(isEnough))
    ) {
      const backup = yield* this.#unlessUnusable("the backups", this.#fetchBackup());
      if (backup !== undefined) bases.push(backup);
    }
    bases.sort(
      (a, b) =>
        reachFrom(wal, b.index) - reachFrom(wal, a.index) || Number(b.isOwn) - Number(a.isOwn),
    );
    for (const base of bases) {
      const draft = yield* this.#unlessUnusable(base.name, this.#replayOn(base, scan));
      if (draft !== undefined) return draft;
    }
    return undefined;
  }

  *#unlessUnusable<Result>(name: string, task: Task<Result>): Task<Result | undefined> {
    const result = yield* attempt(task);
    if (!(result instanceof Error)) return result;
    // A bug, or a full or failing local disk, is no reason to settle for a worse result.
    const isLocal =
      "path" in result && `${result.path}`.startsWith(this.#inspection.options.dataDir);
    if (isProgrammingError(result as unknown) || isLocal || result instanceof DiskSpaceError)
      throw result;
    this.#failures.push(`${name}: ${result.message}`);
    return undefined;
  }

  *#fetchBackup(): Task<Base> {
    const path = this.#options.path + BACKUP;
    yield* fetchOwnBackup(this.#deps, this.#inspection, path);
    return yield* this.#addCopy(path, "a backup", true);
  }

  *#addCopy(path: string, name: string, isOwn: boolean): Task<Base> {
    const commit = yield* this.#verify(path, name);
    const index = commit.appliedIndex ?? 0;
    this.#donors.set(path, { name, index, isOwn: false });
    return { name, commit, isOwn, index };
  }

  *#verify(path: string, name: string): Task<Commit> {
    const { disk, clock } = this.#deps;
    const [commit] = readCommits(disk, path);
    if (commit === undefined) throw new Error(`${name} is not a database`);
    const { problem } = yield* runInSlices(clock, verifyCommit(disk, commit));
    if (problem !== undefined) throw new Error(`${name} is corrupted: ${problem}`);
    return commit;
  }

  /** Step 1. @throws Error if the base is unusable, or another source contradicts the result */
  *#replayOn({ name, commit, index, isOwn }: Base, scan: PageScan): Task<Draft> {
    const [deps, inspection] = [this.#deps, this.#inspection];
    const { disk, clock } = deps;
    const { wal, database, received, records } = inspection;
    const { path, mode, lastIndex } = this.#options;
    if (
      commit &&
      (isForeign(inspection, commit) ||
        (commit.hasChecksums && commit.term < (termAt(wal, index) ?? 0)))
    )
      throw new Error(OTHER_HISTORY);
    disk.remove(path);
    const { pageCount = 0, pageSize = 0 } = (commit ?? database.commits[0])?.meta ?? {};
    checkDiskSpace(disk, dirname(path), "the rebuild", pageCount * pageSize, WAL_RESERVE_BYTES);
    if (commit) yield* copyFile(inspection.disk, commit.path, path, commit);
    const isCurrent =
      commit && (commit === received || (mode === "intact" && commit === database.commits[0]));
    const isByEtcd = commit?.hasChecksums === false;
    // Comparing a commit with its own copy would prove nothing.
    const [root] = scan.roots;
    const after = commit?.path === database.path || database.isOutdated ? index : 0;
    const witness = !isCurrent && root && root.index > after ? root : undefined;
    const { tie, replayed, overlap } = yield* withBackend(deps, path, function* (backend) {
      const state = yield* loadOffline(deps, backend);
      const { authStore, mvcc } = state;
      if (commit && mvcc.currentRevision < (records.restored?.revision ?? 0))
        throw new Error(OTHER_HISTORY);
      // One flipped bit would look like this, and would let every denied request through.
      if (isByEtcd && !authStore.isEnabled && authStore.isRoot(ROOT))
        throw new Error("no checksum confirms that authentication was disabled");
      const position = { index, requestId: backend.requestId };
      const tie = yield* runInSlices(clock, compareWithLog(inspection, state, backend, position));
      // A member that has been running on its database has no better one.
      if (tie === "differs" && !(mode === "intact" && isOwn)) throw new Error(OTHER_HISTORY);
      const target = { path, backend, state, lastIndex, witness, base: commit };
      const replayed = yield* replay(deps, inspection, target);
      const overlap = isCurrent
        ? undefined
        : yield* runInSlices(clock, compareWithPages(scan, backend));
      return { tie, replayed, overlap };
    });
    const { comparison, rules, hasChangedUsers, lacksUsers, confirmsUsers } = replayed;
    const isMatch = comparison === "match";
    // etcd can start a new log on existing data, so even an empty store needs a proof. Like etcd,
    // trust a WAL without a database only until its first snapshot.
    const hasPast =
      root?.index || records.lastBackup || records.timeline || wal.snapshots.at(-1)?.index;
    const { revision } = pageEvidence(scan);
    const explainsPages =
      revision <= 1
        ? this.#donors.size === 0
        : overlap?.sharedRevision !== 0 &&
          !overlap?.keys.size &&
          revision <= maxRevisionAfter(replayed, inspection);
    const isLogBase = commit
      ? tie === "proven" || commit === received
      : isMatch || (explainsPages && (confirmsUsers || !(hasPast || database.corruption)));
    const seemsToFit =
      isOwn || isMatch || (tie === "agrees" && termAt(wal, index)) || hasNoData(inspection, scan);
    if (!isLogBase && (hasChangedUsers || !seemsToFit))
      throw new Error("nothing shows that the WAL continues it");
    const isProven = isOwn && rules === CONFIRMED;
    if (
      comparison === "mismatch" ||
      (!isMatch && (overlap?.hasForked || (lacksUsers && tie !== "proven"))) ||
      (comparison === "other users" && !(isProven && tie === "proven"))
    ) {
      this.#isRefuted ||= isProven;
      this.#hasForked ||= isProven && overlap?.hasForked === true;
      disk.rename(path, path + REJECTED);
      this.#donors.set(path + REJECTED, { name: "a replay of the WAL", index, isOwn: false });
      throw new Error("a replay does not reproduce the database's checksum or contents");
    }
    if (commit && this.#donors.has(commit.path))
      this.#donors.set(commit.path, { name, index, isOwn: true });
    for (const key of overlap?.keys ?? []) this.#correctedKeys.add(key);
    const proof = isMatch ? ", which reproduce the database's checksum" : "";
    // A match ties the base to the old file, but no file can vouch for its own previous commit.
    const isConfirmed = isMatch && isLogBase && commit?.path !== database.path && !this.#isRefuted;
    // Otherwise the base must be the only state that there is.
    const isAlone = commit ? commit === database.commits[0] && wal.holes.length === 0 : !hasPast;
    const isOnlyState = isOwn && this.#donors.size === 0 && (isAlone || isCurrent);
    const fits = tie !== "doubtful" && tie !== "differs";
    const needsNoProof = isByEtcd || replayed.index === index;
    const isTied = isConfirmed || (isOnlyState && fits && (isLogBase || needsNoProof));
    return {
      ...replayed,
      doubts: new Doubts(),
      hasCurrentBase: isCurrent === true,
      sources: [
        commit ? `${name}, as of entry ${index}` : name,
        ...(replayed.index > index
          ? [`WAL entries ${index + 1} to ${replayed.index}${proof}`]
          : []),
      ],
      facts: {
        access: CONFIRMED,
        rules,
        integrity: unknownIf(isByEtcd, `etcd wrote ${name} without checksums`),
        history: unknownIf(!isTied, `nothing proves that the WAL continues from ${name}`),
        continuity: contradictedIf(
          replayed.index < lastIndex,
          `the WAL lacks entry ${replayed.index + 1}`,
        ),
        end: CONFIRMED,
      },
    };
  }

  /** Step 2. */
  *#salvage(scan: PageScan, base: Draft | undefined): Task<Draft> {
    const [deps, inspection] = [this.#deps, this.#inspection];
    const { wal, database } = inspection;
    const { path, snapshotPath } = this.#options;
    const [root] = scan.roots;
    const donated: Leaf[] = [];
    const sources: string[] = [];
    let merged = scan;
    if (base?.index) {
      deps.disk.rename(path, path + BASE);
      merged = withState(scan, yield* this.#scanCopy(path + BASE));
    }
    if (hasNoData(inspection, merged)) throw new Error([NO_DATA, ...this.#failures].join("; "));
    for (const [donor, { name, isOwn }] of this.#donors) {
      // A record that both have shows that they share their history up to its revision.
      const { sharedRevision, keys, hasForked } = yield* withBackend(deps, donor, (backend) =>
        runInSlices(deps.clock, compareWithPages(scan, backend)),
      );
      if (!isOwn && sharedRevision === 0 && donor === snapshotPath) {
        throw new Error(
          "nothing shows that the snapshot is from this member's history; repeat without " +
            '--snapshot, or restore the snapshot alone with "etcdutl snapshot restore"',
        );
      }
      for (const leaf of (yield* this.#scanCopy(donor)).leaves) {
        if (isOwn || (leaf.page && leaf.lastMain <= sharedRevision))
          donated.push({ ...leaf, standing: "free" });
      }
      for (const key of hasForked ? [] : keys) this.#correctedKeys.add(key);
      if (sharedRevision > 0) sources.push(`${name}, for records that the database has lost`);
    }
    const isOnBase = merged.roots[0] !== root;
    const usable = { ...inspection };
    if (this.#hasForked) usable.wal = { ...wal, runs: [] };
    if (isOnBase) usable.database = { ...database, isOutdated: false, corruption: undefined };
    deps.disk.remove(path);
    const draft = yield* withBackend(deps, path, (backend) =>
      salvage(deps, usable, { ...this.#options, backend, scan: merged, donated }),
    );
    // The base's checksum is our own, and does not vouch for what it was made from.
    const { facts } = base && isOnBase ? base : draft;
    const history = weakest(
      contradictedIf(
        this.#hasForked,
        "the WAL leads to other data than the database, and was not used",
      ),
      contradictedIf(
        isRejected(inspection) && root,
        "the database is intact but quarantined, so it may have diverged from the other members",
      ),
      contradictedIf(
        root && root.term > (termAt(wal, root.index) ?? Infinity),
        "the WAL ends with entries that a later leader had overwritten",
      ),
      facts.history,
      unknownIf(
        this.#donors.has(path + REJECTED),
        `a replay of the WAL differs from ${database.path}, which is preferred`,
      ),
    );
    return {
      ...draft,
      hasCurrentBase: !isOnBase && !database.isOutdated,
      facts: { ...draft.facts, history, rules: facts.rules },
      sources: [...(base?.sources ?? []), ...draft.sources.slice(Number(isOnBase)), ...sources],
    };
  }

  *#scanCopy(path: string): Task<PageScan> {
    const scan = yield* this.#scan(path, /* isWellFormed */ true);
    const tree = scan.leaves.filter(({ standing }) => standing === "current");
    return { ...scan, leaves: tree.map((leaf) => ({ ...leaf, isVerified: true })) };
  }

  *#scan(path: string, isWellFormed: boolean): Task<PageScan> {
    const { disk, wal } = this.#inspection;
    const { clock, onProgress } = this.#deps;
    return yield* runInSlices(clock, scanPages(path, { disk, isWellFormed, wal, onProgress }));
  }
}
