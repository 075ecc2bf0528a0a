// Computes a line diff between two versions of a value.

import { diffLines } from "diff";

export interface DiffLine {
  readonly sign: "+" | "-" | " " | "…";
  readonly text: string;
}

/** Unchanged lines to show around each change. */
const CONTEXT_LINES = 3;
/**
 * Limits the work of computing a diff, which takes quadratic time in the worst case and blocks the
 * web page while it runs. `timeout` is in ms.
 */
const LIMITS = { maxEditLength: 5000, timeout: 500 };

/** Returns the changed lines with their context, or undefined if the diff exceeds `LIMITS`. */
export function diffWithContext(before: string, after: string): DiffLine[] | undefined {
  const hunks = diffLines(before, after, LIMITS);
  if (hunks === undefined) return undefined;
  return hunks.flatMap(({ value, added, removed }, i): DiffLine[] => {
    const lines = value.replace(/\n$/, "").split("\n");
    if (added || removed) return lines.map((text) => ({ sign: added ? "+" : "-", text }));
    const head = i === 0 ? 0 : CONTEXT_LINES;
    const tail = i === hunks.length - 1 ? 0 : CONTEXT_LINES;
    const unchanged = (text: string): DiffLine => ({ sign: " ", text });
    if (lines.length <= head + tail + 1) return lines.map(unchanged);
    return [
      ...lines.slice(0, head).map(unchanged),
      { sign: "…", text: `${lines.length - head - tail} unchanged lines` },
      ...lines.slice(lines.length - tail).map(unchanged),
    ];
  });
}
