// Converts a source map to the line table that src/base/source-lines.ts reads and documents.

import { basename, dirname, relative, resolve } from "node:path";
import { decode } from "@jridgewell/sourcemap-codec";
import { LINE_TABLES } from "../../src/base/source-lines.ts";
import { ROOT } from "../paths.ts";

/** Frames in dependencies and generated code name only the file, to keep the npm package small. */
const FILE_ONLY = /(^|\/)(node_modules|generated)\//;

/** Returns a one-line statement that registers the bundle's line table. */
export function lineTableStatement(bundlePath: string, sourceMap: string): string {
  const { sources, mappings } = JSON.parse(sourceMap) as { sources: string[]; mappings: string };
  const files = sources.map((source) => relative(ROOT, resolve(dirname(bundlePath), source)));
  const rows = decode(mappings).map((segments) => {
    const entries: string[] = [];
    let previous = { column: 0, line: 0, file: -1 };
    for (const segment of segments) {
      if (segment.length === 1) continue;
      // Source maps count from 0, stack traces from 1.
      const line = FILE_ONLY.test(files[segment[1]]!) ? 0 : segment[2] + 1;
      const current = { column: segment[0] + 1, line, file: segment[1] };
      const fields = [current.column - previous.column, current.line - previous.line];
      if (current.file !== previous.file) fields.push(current.file);
      else if (fields[1] === 0) continue;
      else if (fields[1] === 1) fields.pop();
      entries.push(fields.map((field) => field.toString(36)).join(","));
      previous = current;
    }
    return entries.join(" ");
  });
  const registry = `(globalThis[Symbol.for("${LINE_TABLES.description}")] ??= {})`;
  const table = JSON.stringify({ files, rows: rows.join(";") });
  return `${registry}["${basename(bundlePath)}"] = () => (${table});`;
}
