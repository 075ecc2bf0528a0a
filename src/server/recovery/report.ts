// Sums up a rebuilt database for the operator: its verdict, its keys and the extent of any loss.

import { assert } from "../../base/assert.ts";
import type { Task } from "../../io/task.ts";
import { ROOT } from "../../state/auth/auth-store.ts";
import type { State } from "../../state/state.ts";
import { CONFIRMED, type Fact, type Judgment, judge, unknownIf, weakest } from "./judge/verdict.ts";
import type { KeyDoubt, RevisionRange } from "./rebuild/doubts.ts";
import type { Rebuilt } from "./rebuild/rebuild.ts";
import {
  commit,
  liveSlots,
  loadOffline,
  type RebuildDeps,
  withBackend,
} from "./rebuild/scratch.ts";

/** Bounds the memory for the counts, because every key may have a prefix of its own. */
const MAX_PREFIXES = 10_000;
/** The first level of a key, or the first two if it begins with a slash, as in /registry/pods/. */
const PREFIX = /^(\/[^/]*)?(\/?[^/]*\/)|^/;

export interface RecoveryReport
  extends Judgment,
    Pick<Rebuilt, "facts" | "index" | "revision" | "sources" | "correctedKeys" | "failures"> {
  /**
   *   none    no loss is known
   *   last    the last moments
   *   later   any of the writes after `revision`, and the listed keys
   *   some    changes of any age
   *   most    every key that the WAL does not have
   */
  readonly loss: "none" | "last" | "later" | "some" | "most";
  readonly access: Fact;
  readonly isAuthEnabled: boolean;
  /** Keys and prefixes are latin1 strings. The empty prefix counts the remaining keys. */
  readonly keyCounts: ReadonlyMap<string, number>;
  /** A key may be wrong if it is listed here, or was changed in one of the `gaps`. */
  readonly keys: ReadonlyMap<string, KeyDoubt>;
  readonly gaps: readonly RevisionRange[];
  readonly notes: readonly string[];
}

/**
 * Settles whether the database at `path` has authentication enabled, and describes the result.
 * @throws Error if the cluster would come back open, or without an administrator
 */
export function reportOn(
  deps: RebuildDeps,
  rebuilt: Rebuilt,
  { path, disablesAuth }: { readonly path: string; readonly disablesAuth?: boolean },
): Task<RecoveryReport> {
  return withBackend(deps, path, function* (backend) {
    const state = yield* loadOffline(deps, backend);
    const { authStore } = state;
    if (disablesAuth) authStore.disable();
    else if ((authStore.isEnabled || rebuilt.needsAuth) && !authStore.isRoot(ROOT)) {
      throw new Error(
        "authentication was enabled, but the root user is lost; pass --disable-auth, and keep " +
          "clients away until you have created the users and enabled it again",
      );
    }
    yield* commit(backend);
    return describe(rebuilt, state);
  });
}

function describe(rebuilt: Rebuilt, state: State): RecoveryReport {
  const { mvcc, authStore } = state;
  const { facts, doubts, revision, hasCurrentPages } = rebuilt;
  const judgment = judge(facts);
  assert(
    judgment.verdict === "inexact" || !doubts.hasSignOfLoss,
    "the verdict ignores a sign of loss",
    judgment.verdict,
  );
  if (judgment.verdict !== "inexact") doubts.clear();
  else for (const key of doubts.unrecorded) doubts.addKeyIfNew(key, "stale");
  if (facts.history.status === "contradicted" || doubts.unlisted.size > 0)
    doubts.gaps.add(2, Infinity);
  const isEndOpen = weakest(facts.end, facts.backup) !== CONFIRMED;
  const isPieced = facts.continuity !== CONFIRMED;
  let loss: RecoveryReport["loss"] = "none";
  if (isPieced && revision <= 1) loss = "most";
  else if (
    doubts.gaps.ranges.length > 0 ||
    (facts.history !== CONFIRMED && (judgment.verdict === "inexact" || isEndOpen)) ||
    (facts.rules !== CONFIRMED && isEndOpen && !rebuilt.hasCurrentBase)
  )
    loss = "some";
  else if (isEndOpen || isPieced) loss = hasCurrentPages && !isPieced ? "last" : "later";
  if (isEndOpen) doubts.gaps.add(revision + 1, Infinity);

  const keyCounts = new Map<string, number>();
  for (const slot of liveSlots(state, "\0")) {
    const [found] = PREFIX.exec(mvcc.index.keyOf(slot))!;
    const prefix = keyCounts.size < MAX_PREFIXES || keyCounts.has(found) ? found : "";
    keyCounts.set(prefix, (keyCounts.get(prefix) ?? 0) + 1);
  }
  // Authentication may also have been set up in the part that is lost.
  const mayHaveUsers = authStore.revision > 1 || facts.history !== CONFIRMED || isEndOpen;
  const isUnsure = mayHaveUsers && judgment.verdict !== "exact";
  return {
    ...rebuilt,
    ...judgment,
    loss,
    access: weakest(facts.access, unknownIf(isUnsure, "they may be outdated or lost")),
    isAuthEnabled: authStore.isEnabled,
    keyCounts,
    keys: doubts.keys,
    gaps: doubts.gaps.ranges,
    notes: doubts.notes,
  };
}
