// Runs the in-process tests and the simulator with probes (limits/probes.js), and lists the limits
// that no run has exceeded. Tests of real processes are not measured, because they run the bundles.
//
//     node --import ./tools/register.js tools/limit-coverage.ts [DIRECTORY]
//
// With a directory, it only reports on the earlier runs that had it in QUORATE_LIMIT_COVERAGE.

import { execFileSync, spawnSync } from "node:child_process";
import { mkdirSync, readdirSync, readFileSync, rmSync } from "node:fs";
import { join } from "node:path";
import { transformSync } from "@swc/wasm-typescript";
import { publishTable } from "./jobs.ts";
import { findDeclarations, hasLimits } from "./limits/declarations.js";
import { findChecks } from "./limits/probes.js";
import { ROOT } from "./paths.ts";

const COMMANDS = [
  "npm test",
  "npm test -- test/integration/{auth,client,limits,proxy,simulation}/",
  "npm run sim -- --minutes 5 --quiet",
];
const BOTH_OUTCOMES = 0b11;

/** A limit is "not measured" if it is only passed to other functions, where no probe can see it. */
const RESULTS = ["exceeded", "never exceeded", "not measured", "fixed"] as const;
type Result = (typeof RESULTS)[number];

function runTests(): string {
  const directory = join(ROOT, "reports", "limit-coverage");
  rmSync(directory, { recursive: true, force: true });
  mkdirSync(directory, { recursive: true });
  const env = { ...process.env, QUORATE_LIMIT_COVERAGE: directory };
  for (const command of COMMANDS) {
    const { status } = spawnSync("bash", ["-c", command], { cwd: ROOT, env, stdio: "inherit" });
    if (status !== 0) process.exitCode = 1;
  }
  return directory;
}

/** Returns the result for each limit, by ID. */
function evaluate(directory: string): Map<string, Result> {
  const runs: Record<string, number[]>[] = readdirSync(directory).map((name) =>
    JSON.parse(readFileSync(join(directory, name), "utf8")),
  );
  const files = execFileSync("git", ["ls-files"], { cwd: ROOT, encoding: "utf8" }).split("\n");
  const results = new Map<string, Result>();
  const measured = new Map<string, Result>();
  for (const file of files.filter(hasLimits)) {
    const source = readFileSync(join(ROOT, file), "utf8");
    for (const { name, kind } of findDeclarations(source)) {
      if (kind === "derived") continue;
      results.set(`${file}:${name}`, kind === "fixed" ? "fixed" : "not measured");
    }
    const { code } = transformSync(source, { mode: "strip-only" });
    for (const [at, { ids }] of findChecks(code, file).entries()) {
      const outcomes = runs.reduce((bits, run) => bits | (run[file]?.[at] ?? 0), 0);
      for (const id of ids) {
        if (outcomes === BOTH_OUTCOMES) measured.set(id, "exceeded");
        else if (!measured.has(id)) measured.set(id, "never exceeded");
      }
    }
  }
  for (const [id, result] of measured) {
    if (results.get(id) === "not measured") results.set(id, result);
  }
  return results;
}

const results = [...evaluate(process.argv[2] ?? runTests())];
const rowsOf = (wanted: Result) => results.filter(([, result]) => result === wanted);
publishTable(["Limit", "Result"], [...rowsOf("never exceeded"), ...rowsOf("not measured")]);
publishTable(
  ["Result", "Limits"],
  RESULTS.map((result) => [result, `${rowsOf(result).length}`]),
);
