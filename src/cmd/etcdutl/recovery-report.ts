// The report of `etcdutl recover`, for someone under stress. It begins with what was saved, what
// may be lost and what to do, and leaves the evidence for the end.

import { countOf, numberText } from "../../base/english.ts";
import { latin1Bytes } from "../../base/latin1.ts";
import { printable } from "../../base/printable.ts";
import { quote } from "../../cli/go-text.ts";
import { KEY_PROBLEMS } from "../../salvage/losses.ts";
import { hasLosses, type RecoveryReport } from "../../salvage/report.ts";
import { encodeBase64 } from "../../wire/json/base64.ts";

/** `next` is a clause that says how to use the result. Each list has at most `maxLines` items. */
export function reportText(report: RecoveryReport, next: string, maxLines: number): string {
  const { accessProblem } = report;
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
  const auth = report.isAuthEnabled
    ? "stays enabled"
    : "is disabled in this data, so clients need no password";
  const lines = [
    ...(accessProblem
      ? [`CHECK THE USERS AND ROLES before clients connect: ${accessProblem}.`]
      : []),
    `${countOf(total, "key")} can be recovered.`,
    ...report.losses,
    hasLosses(report)
      ? "The lists below show what was found to be lost or doubtful. Other losses can go unnoticed."
      : `No loss was found up to revision ${report.revision}, where the files end, but losses can go unnoticed.`,
    ...report.notes,
    `Next, ${next}, then check the data that matters most.`,
    "",
    ...list(
      "Keys by prefix:",
      counts.map(
        ([prefix, count]) =>
          `${numberText(count).padStart(9)}  ${prefix ? quote(latin1Bytes(prefix)) : "(other)"}`,
      ),
    ),
    `Authentication ${auth}.`,
    ...list("Sources:", report.sources),
    ...list(
      "Revisions that are not accounted for. Keys that they changed may be stale, missing or resurrected:",
      report.gaps.map(({ from, to }) =>
        to === Infinity ? `${from} and later` : `${from} to ${to}`,
      ),
    ),
    ...Object.entries(KEY_PROBLEMS).flatMap(([kind, meaning]) =>
      keyList(
        meaning,
        [...report.keys].flatMap(([key, problem]) => (problem === kind ? key : [])),
      ),
    ),
  ];
  return `${lines.map(printable).join("\n")}\n`;
}

/** Returns the report for `-w json`. Keys are in base64, as in etcd's JSON. */
export function reportJson(report: RecoveryReport): object {
  const { revision, sources, losses, notes, accessProblem } = report;
  return {
    lastRevision: revision,
    keys: [...report.keyCounts.values()].reduce((sum, count) => sum + count, 0),
    foundLosses: hasLosses(report),
    losses,
    // JSON has no Infinity, so a gap without an end has no `to`.
    gaps: report.gaps.map(({ from, to }) => (to === Infinity ? { from } : { from, to })),
    doubtfulKeys: [...report.keys].map(([key, problem]) => ({
      key: encodeBase64(latin1Bytes(key)),
      problem,
    })),
    authEnabled: report.isAuthEnabled,
    accessProblem,
    sources,
    notes,
  };
}
