// Compares two versions of a value line by line.

import { diffLines } from "diff";

export interface DiffLine {
  readonly sign: "+" | "-" | " " | "…";
  readonly text: string;
}

/** Unchanged lines that are shown around each change. */
const AROUND = 3;
/** Give up if the versions have little in common, or are too long to compare at once. */
const LIMITS = { maxEditLength: 5000, timeout: 500 };

/** Returns the changed lines and some around them; undefined if too much has changed. */
export function differences(before: string, after: string): DiffLine[] | undefined {
  const parts = diffLines(before, after, LIMITS);
  if (parts === undefined) return undefined;
  return parts.flatMap(({ value, added, removed }, at): DiffLine[] => {
    const lines = value.replace(/\n$/, "").split("\n");
    if (added || removed) return lines.map((text) => ({ sign: added ? "+" : "-", text }));
    const head = at === 0 ? 0 : AROUND;
    const tail = at === parts.length - 1 ? 0 : AROUND;
    const same = (text: string): DiffLine => ({ sign: " ", text });
    if (lines.length <= head + tail + 1) return lines.map(same);
    return [
      ...lines.slice(0, head).map(same),
      { sign: "…", text: `${lines.length - head - tail} equal lines` },
      ...lines.slice(lines.length - tail).map(same),
    ];
  });
}
