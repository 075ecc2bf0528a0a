// Sums up a recovered database for the operator: its sources, its keys and the losses that were
// found. It has no verdict, because a disk can lose writes without a trace.

import { assert } from "../base/assert.ts";
import type { Task } from "../io/task.ts";
import type { OfflineDeps } from "../server/offline.ts";
import type { Inspection } from "../server/repair/inspect/inspection.ts";
import { findHole } from "../server/repair/plan.ts";
import { ROOT } from "../state/auth/auth-store.ts";
import type { State } from "../state/state.ts";
import { reachFrom } from "../storage/wal/scan.ts";
import { beginsAtCreation } from "./log-summary.ts";
import type { KeyProblem, RevisionRange } from "./losses.ts";
import { commit, liveSlots, withScratch } from "./scratch.ts";
import type { RebuildResult } from "./sources.ts";

/** Bounds the memory for the counts, because every key may have a prefix of its own. */
const MAX_PREFIXES = 10_000;
/** The first level of a key, or the first two if it begins with a slash, as in /registry/pods/. */
const PREFIX = /^(\/[^/]*)?(\/?[^/]*\/)|^/;

export interface RecoveryReport
  extends Pick<RebuildResult, "start" | "sources" | "index" | "revision"> {
  /** Keys and prefixes are latin1 strings. The empty prefix counts the remaining keys. */
  readonly keyCounts: ReadonlyMap<string, number>;
  /** The losses that were found, as sentences, besides those in `keys` and `gaps`. */
  readonly losses: readonly string[];
  /** A key may be wrong if it is listed here, or was changed in one of the `gaps`. */
  readonly keys: ReadonlyMap<string, KeyProblem>;
  readonly gaps: readonly RevisionRange[];
  readonly isAuthEnabled: boolean;
  /** What may be wrong with the users and roles, as a clause. Undefined if no file shows any. */
  readonly accessProblem: string | undefined;
  /** What else the operator should know, as sentences. */
  readonly notes: readonly string[];
}

interface ReportOptions {
  /** The recovered database. */
  readonly path: string;
  readonly disablesAuth?: boolean;
  readonly isDamaged: boolean;
  readonly hasSnapshot: boolean;
  /** False for a lone file, whose missing WAL is no loss. */
  readonly expectsWal: boolean;
  /** True if the cluster had other members, which may have accepted later writes. */
  readonly hasOthers: boolean;
}

export function hasLosses({ losses, keys, gaps }: RecoveryReport): boolean {
  return losses.length > 0 || keys.size > 0 || gaps.length > 0;
}

/**
 * Settles whether the recovered database has authentication enabled, and describes it.
 * @throws Error if the cluster would come back open, or without an administrator
 */
export function reportOn(
  deps: OfflineDeps,
  inspection: Inspection,
  rebuilt: RebuildResult,
  options: ReportOptions,
): Task<RecoveryReport> {
  return withScratch(deps, options.path, function* ({ backend, state }) {
    const { authStore } = state;
    const hasUsers = authStore.revision > 1 || rebuilt.access.needsAuth;
    if (options.disablesAuth) authStore.disable();
    else if ((authStore.isEnabled || rebuilt.access.needsAuth) && !authStore.isRoot(ROOT)) {
      throw new Error(
        "authentication was enabled, but the root user is lost. Unless you have a snapshot with that " +
          "user, pass --disable-auth, and keep clients away until you have created the users " +
          `and enabled it again. ${walAloneAdvice(inspection, rebuilt) ?? ""}`.trimEnd(),
      );
    }
    const isOpen = rebuilt.access.needsAuth && !authStore.isEnabled;
    assert(!isOpen || options.disablesAuth === true, "the recovery disabled authentication");
    yield* commit(backend);
    const { start, sources, index, revision, losses } = rebuilt;
    const lostEnd = findLostEnd(inspection, rebuilt, options);
    if (lostEnd !== undefined) {
      losses.sentences.push(`Writes after revision ${revision} may be lost: ${lostEnd}.`);
      losses.gaps.add(revision + 1, Infinity);
    }
    losses.finish();
    return {
      start,
      sources,
      index,
      revision,
      keyCounts: countKeys(state),
      losses: losses.sentences,
      keys: losses.keys,
      gaps: losses.gaps.ranges,
      isAuthEnabled: authStore.isEnabled,
      accessProblem:
        rebuilt.access.problem ??
        (hasUsers
          ? whyUsersMayDiffer(rebuilt, lostEnd !== undefined || options.hasOthers)
          : undefined),
      notes: notesOn(inspection, rebuilt, options),
    };
  });
}

/** Returns why the last writes may be lost, as a clause. */
function findLostEnd(
  inspection: Inspection,
  { walLoss }: RebuildResult,
  { expectsWal, isDamaged }: ReportOptions,
): string | undefined {
  if (!expectsWal) return undefined;
  // The weaker signs below count only if the files are damaged, because a crash can leave them too.
  if (walLoss !== undefined || !isDamaged) return walLoss;
  if (inspection.wal.tornOffset !== undefined) return "the WAL ends with an incomplete write";
  return findHole(inspection)?.problem;
}

/** For users that are undamaged, and as recent as the files. */
function whyUsersMayDiffer(
  { start, hasOlderRules }: RebuildResult,
  mayLackEnd: boolean,
): string | undefined {
  if (mayLackEnd) return "their last changes may be lost";
  if (hasOlderRules) return "an older etcd may have applied their changes differently";
  return start === "empty store"
    ? "they were created again from the requests in the WAL"
    : undefined;
}

function notesOn(inspection: Inspection, rebuilt: RebuildResult, options: ReportOptions): string[] {
  const { database, records, members } = inspection;
  const { start, hasOlderRules, losses } = rebuilt;
  const isDatabaseUsed = start === "database" || start === "pages";
  const notes = [
    options.hasOthers && "The other members may have accepted writes that this member lacks.",
    hasOlderRules &&
      "An older etcd first applied some of the replayed requests. With authentication, during " +
        "alarms and for invalid transactions, their result may differ from what clients saw.",
    isDatabaseUsed &&
      database.commits[0]?.hasChecksums === false &&
      "etcd wrote the database without checksums, so a changed value cannot always be noticed.",
    isDatabaseUsed &&
      database.isSetAside &&
      database.commits.length > 0 &&
      !database.corruption &&
      members.length > 1 &&
      "The database is intact but quarantined, so it may have diverged from the other members.",
    isDatabaseUsed &&
      !rebuilt.fitsWal &&
      Boolean(database.commits[0]?.appliedIndex) &&
      "Nothing confirms that the WAL continues this database. If the file was put there by hand, keys of any age may be wrong.",
    options.hasSnapshot && snapshotNote(rebuilt),
    rebuilt.hasDiscardedReplay &&
      "The WAL's changes to users and roles were not applied, because nothing shows that they were permitted.",
    losses.hasAny && walAloneAdvice(inspection, rebuilt),
    records.lastBackup &&
      !options.hasSnapshot &&
      `This member's last backup was ${records.lastBackup}, which was not used. To use a backup, ` +
        'make a file with "etcdutl backup restore LOCATION --output FILE", and pass --snapshot FILE.',
  ];
  return notes.filter((note): note is string => Boolean(note));
}

function snapshotNote({ start, isSnapshotOfLog }: RebuildResult): string | undefined {
  if (start === "database" || start === "empty store") return "The snapshot was not needed.";
  if (isSnapshotOfLog) return undefined;
  return "Nothing confirms that the snapshot is from this cluster. If it is not, the result mixes two clusters' keys and users.";
}

/** Returns undefined unless the WAL seems to have every entry since the cluster's creation. */
function walAloneAdvice(
  { wal, database }: Inspection,
  { start, hasDiscardedReplay }: RebuildResult,
): string | undefined {
  const isWhole = beginsAtCreation(wal) && wal.isEndIntact && reachFrom(wal, 0) === wal.lastIndex;
  if (!isWhole || start !== "pages" || hasDiscardedReplay || !database.exists) return undefined;
  return `The WAL begins with the cluster's creation. To replay it alone, do not confirm this recovery, but move ${database.path} away and repeat the command.`;
}

function countKeys(state: State): Map<string, number> {
  const counts = new Map<string, number>();
  for (const slot of liveSlots(state, "\0")) {
    const [found] = PREFIX.exec(state.mvcc.index.keyOf(slot))!;
    const prefix = counts.size < MAX_PREFIXES || counts.has(found) ? found : "";
    counts.set(prefix, (counts.get(prefix) ?? 0) + 1);
  }
  return counts;
}
