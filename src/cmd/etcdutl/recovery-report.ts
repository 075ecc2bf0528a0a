// The report of `etcdutl recover`, for someone under stress. It begins with what was saved, what
// may be lost and what to do, and leaves the evidence for the end.

import { countOf, numberText } from "../../base/english.ts";
import { latin1Bytes } from "../../base/latin1.ts";
import { printable } from "../../base/printable.ts";
import { quote } from "../../cli/go-text.ts";
import { KEY_DOUBTS } from "../../server/recovery/rebuild/doubts.ts";
import type { RecoveryReport } from "../../server/recovery/report.ts";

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
    : "is disabled in this data, so clients need no password";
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
    `Authentication ${auth}.`,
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
