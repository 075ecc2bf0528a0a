// The report of `etcdutl recover`, for someone under stress. It begins with what was saved, what
// may be lost and what to do, and leaves the evidence for the end.

import { assert } from "../../base/assert.ts";
import { countOf, numberText } from "../../base/english.ts";
import { latin1Bytes } from "../../base/latin1.ts";
import { printable } from "../../base/printable.ts";
import { quote } from "../../cli/go-text.ts";
import type { Task } from "../../io/task.ts";
import { ROOT } from "../../state/auth/auth-store.ts";
import type { State } from "../../state/state.ts";
import { CONFIRMED, type Fact, type Judgment, judge, unknownIf, weakest } from "./judge/verdict.ts";
import { KEY_DOUBTS, type KeyDoubt, type RevisionRange } from "./rebuild/doubts.ts";
import type { Rebuilt } from "./rebuild/rebuild.ts";
import { commit, loadOffline, type RebuildDeps, withBackend } from "./rebuild/scratch.ts";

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
  readonly hasHadUsers: boolean;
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
    else if (authStore.isEnabled || rebuilt.needsAuth) {
      if (!authStore.isRoot(ROOT)) {
        throw new Error(
          "authentication was enabled, but the root user is lost; pass --disable-auth, and keep " +
            "clients away until you have created the users and enabled it again",
        );
      }
      authStore.enable();
    }
    yield* commit(backend);
    return describe(rebuilt, state);
  });
}

function describe(rebuilt: Rebuilt, { mvcc, authStore }: State): RecoveryReport {
  const { facts, doubts, revision, hasCurrentPages } = rebuilt;
  const judgment = judge(facts);
  assert(
    judgment.verdict === "inexact" || !doubts.hasSignOfLoss,
    "the verdict ignores a sign of loss",
    judgment.verdict,
  );
  if (judgment.verdict !== "inexact") doubts.clear();
  if (facts.history.status === "contradicted" || doubts.unlisted.size > 0)
    doubts.gaps.add(2, Infinity);
  const isEndOpen = weakest(facts.end, facts.backup) !== CONFIRMED;
  const isPieced = facts.continuity !== CONFIRMED;
  let loss: RecoveryReport["loss"] = "none";
  if (isPieced && revision <= 1) loss = "most";
  else if (
    doubts.gaps.ranges.length > 0 ||
    (facts.history !== CONFIRMED && judgment.verdict === "inexact")
  )
    loss = "some";
  else if (isEndOpen || isPieced) loss = hasCurrentPages && !isPieced ? "last" : "later";
  if (isEndOpen) doubts.gaps.add(revision + 1, Infinity);

  const keyCounts = new Map<string, number>();
  const slots = new Uint32Array(mvcc.index.countLive("\0", undefined));
  for (const slot of slots.subarray(
    0,
    mvcc.index.collectLive("\0", undefined, slots, slots.length),
  )) {
    const [found] = PREFIX.exec(mvcc.index.keyOf(slot))!;
    const prefix = keyCounts.size < MAX_PREFIXES || keyCounts.has(found) ? found : "";
    keyCounts.set(prefix, (keyCounts.get(prefix) ?? 0) + 1);
  }
  const mayLackChanges = authStore.revision > 1 && (isEndOpen || facts.history !== CONFIRMED);
  return {
    ...rebuilt,
    ...judgment,
    loss,
    access: weakest(
      facts.access,
      unknownIf(mayLackChanges, "the last changes to them may be lost"),
    ),
    isAuthEnabled: authStore.isEnabled,
    hasHadUsers: authStore.revision > 1,
    keyCounts,
    keys: doubts.keys,
    gaps: doubts.gaps.ranges,
    notes: doubts.notes,
  };
}

/** `next` is a clause that says how to use the result. Each list has at most `maxLines` items. */
export function reportText(report: RecoveryReport, next: string, maxLines: number): string {
  const { verdict, loss, revision, access } = report;
  const list = (title: string, items: readonly string[]): string[] => {
    const more = items.length > maxLines ? [`and ${numberText(items.length - maxLines)} more`] : [];
    const shown = [...items.slice(0, maxLines), ...more].map((item) => `  ${item}`);
    return items.length === 0 ? [] : [title, ...shown];
  };
  const keyList = (meaning: string, keys: readonly string[]): string[] =>
    list(
      `${countOf(keys.length, "key")} ${meaning}:`,
      keys.toSorted().map((key) => quote(latin1Bytes(key))),
    );
  const counts = [...report.keyCounts].sort(([, a], [, b]) => b - a);
  const total = counts.reduce((sum, [, count]) => sum + count, 0);
  const extent = {
    none:
      verdict === "exact"
        ? `They have every write up to revision ${revision}, where the files end.`
        : "They could not be verified, so keys may be missing or outdated without any sign of it.",
    last: `The last moments before the failure may be lost (after revision ${revision}).`,
    later: `The older data was found, but an unknown part of the writes after revision ${revision} may be lost.`,
    some: "An unknown part of the data, of any age, may be missing or outdated.",
    most: "ALL OTHER KEYS ARE LOST, and their number is unknown, because only the recent writes in the WAL are left.",
  }[loss];
  const check = verdict === "exact" ? "" : ", then check the data that matters most";
  const accessReason = access.status === "confirmed" ? undefined : access.reason;
  const auth = report.isAuthEnabled
    ? "stays enabled"
    : "will be disabled, so clients need no password";
  const lines = [
    ...(accessReason ? [`CHECK THE USERS AND ROLES before clients connect: ${accessReason}.`] : []),
    `Result: ${verdict.toUpperCase()}. ${countOf(total, "key")} can be recovered.`,
    extent,
    `${loss !== "some" && loss !== "most" ? "Next," : 'Prefer a recent backup if you have one ("etcdctl runbook restore"). Otherwise,'} ${next}${check}.`,
    "",
    ...list(
      "Keys by prefix:",
      counts.map(
        ([prefix, count]) =>
          `${numberText(count).padStart(9)}  ${prefix ? quote(latin1Bytes(prefix)) : "(other)"}`,
      ),
    ),
    ...(report.hasHadUsers || accessReason ? [`Authentication ${auth}.`] : []),
    ...list(
      "Why the result is not exact:",
      report.reasons.filter((reason) => reason !== accessReason),
    ),
    ...list("Sources:", report.sources),
    ...list("Sources that could not be used:", report.failures),
    ...list(
      "Revisions that are not accounted for. Keys that they changed may be stale, missing or resurrected:",
      report.gaps.map(({ from, to }) =>
        to === Infinity ? `${from} and later` : `${from} to ${to}`,
      ),
    ),
    ...Object.entries(KEY_DOUBTS).flatMap(([kind, meaning]) =>
      keyList(
        meaning,
        [...report.keys].flatMap(([key, doubt]) => (doubt === kind ? key : [])),
      ),
    ),
    ...keyList("had a damaged record, which a verified copy has replaced", report.correctedKeys),
    ...report.notes,
  ];
  return `${lines.map(printable).join("\n")}\n`;
}
