// Maps positions in our bundles back to lines of the TypeScript sources.
//
// Node's `--enable-source-maps` decodes a bundle's entire map before the first lookup, and the
// logger needs a lookup for every log line from startup on. The flag is also unavailable in an
// embedded server. So the bundles contain a line table (tools/bundle/line-table.ts): a source map
// reduced to lines, in which every row can be decoded on its own.

import { KeyedMap } from "./keyed-map.ts";

interface LineTable {
  /** Source paths, relative to the repository. */
  readonly files: readonly string[];
  /**
   * One row per bundle line, separated by semicolons. A row is a space-separated list of
   * `columnDelta[,lineDelta[,file]]` in base 36. Each entry gives the bundle column at which a
   * source line begins. The column and the source line are relative to the previous entry, and both
   * start from 0 in each row. `lineDelta` defaults to 1. `file` is an index into `files`, and
   * defaults to the previous entry's file. Source line 0 means that the line is unknown.
   */
  readonly rows: string;
}

/**
 * The property of `globalThis` that maps bundle names to their line tables. It is global because a
 * stack trace can span several bundles.
 */
export const LINE_TABLES: unique symbol = Symbol.for("quorate.lineTables");

type Registry = { [LINE_TABLES]?: Record<string, () => LineTable> };

const loadedTables = new KeyedMap<string, { files: readonly string[]; rows: readonly string[] }>();

/** Replaces each `DIR/NAME.cjs:LINE:COLUMN` of our bundles in a stack trace with `FILE.ts:LINE`. */
export function mapStackTrace(stack: string): string {
  return stack.replace(
    /(?<=\(|\bat (?:async )?)(?:[^()\n]*[/\\])?([\w-]+\.cjs):(\d+):(\d+)/g,
    (position, bundle, line, column) => lookUp(bundle, Number(line), Number(column)) ?? position,
  );
}

function lookUp(bundle: string, line: number, column: number): string | undefined {
  let table = loadedTables.get(bundle);
  if (table === undefined) {
    const encoded = (globalThis as Registry)[LINE_TABLES]?.[bundle]?.();
    if (encoded === undefined) return undefined;
    table = { files: encoded.files, rows: encoded.rows.split(";") };
    loadedTables.set(bundle, table);
  }
  const row = table.rows[line - 1];
  if (!row) return undefined;
  let position: string | undefined;
  let [start, sourceLine, file] = [0, 0, 0];
  for (const entry of row.split(" ")) {
    const fields = entry.split(",").map((digits) => Number.parseInt(digits, 36));
    start += fields[0]!;
    if (start > column) break;
    sourceLine += fields[1] ?? 1;
    file = fields[2] ?? file;
    position = sourceLine === 0 ? table.files[file] : `${table.files[file]}:${sourceLine}`;
  }
  return position;
}
