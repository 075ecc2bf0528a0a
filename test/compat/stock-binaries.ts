// Returns the paths of the reference programs, and builds missing ones (tools/stock.mjs).

import { spawnSync } from "node:child_process";
import { join } from "node:path";
import { findRoot } from "../support/repository.ts";

type StockSet =
  | "3.7"
  | "3.6"
  | "3.5"
  | "h2spec"
  | "clients"
  | "benchmark"
  | "kwok"
  | "tests"
  | "proxied-tests";

const found = new Map<StockSet, Record<string, string>>();

/** @throws Error without a Go toolchain */
export function stockBinaries(set: StockSet): Record<string, string> {
  const known = found.get(set);
  if (known !== undefined) return known;
  const script = join(findRoot(), "tools", "stock.mjs");
  const built = spawnSync(process.execPath, [script, "--only", set], { encoding: "utf8" });
  if (built.status !== 0) throw new Error(`the reference programs: ${built.stderr}`);
  const paths = (JSON.parse(built.stdout) as Record<string, Record<string, string>>)[set]!;
  found.set(set, paths);
  return paths;
}
