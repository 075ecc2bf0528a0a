// Entry point of `npm run bench`, whose arguments README.md describes. Builds etcd, the release
// binaries and the load generators, and runs groups of benchmarks against both servers.

import { execFileSync, fork, spawnSync } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync, rmSync } from "node:fs";
import { cpus, tmpdir, totalmem } from "node:os";
import { join, resolve } from "node:path";
import { parseArgs } from "node:util";
import { ETCD_VERSION } from "../src/base/etcd-version.ts";
import { ROOT, TYPESCRIPT_ARGS } from "../tools/paths.ts";
import { hostArchitecture, runtimeFile } from "../tools/release/binaries.ts";
import { stockBinaries } from "../tools/stock.ts";
import { overloadedServers, readResults, renderGroup, writeReport } from "./analysis/report.ts";
import { type Results, replaceGroup } from "./analysis/results.ts";
import type { Row } from "./analysis/rows.ts";
import { GROUPS, type Group, type GroupRequest, REPORT_GROUPS } from "./groups.ts";
import { buildTools } from "./harness/scenarios.ts";
import { type Binaries, makeCertificate } from "./harness/servers.ts";

const SOURCE_BINARIES = join(ROOT, "bin");
const DEFAULT_ROUNDS = 5;
const DEFAULT_ROUND_SECONDS = 1.2;
/** The settings of `--small`. */
const SMALL = { rounds: 1, seconds: 0.5, scale: 0.1 };
/** A group of the report is killed after twice its usual duration and this much more. */
const TIMEOUT_MARGIN_SECONDS = 120;
/** Changes to these paths do not change the binaries that are measured. */
const NOT_BUILT = ["bench", "docs", "test", "*.md"];

const { values: options, positionals } = parseArgs({
  allowPositionals: true,
  options: {
    repeat: { type: "boolean" },
    rounds: { type: "string" },
    seconds: { type: "string" },
    binaries: { type: "string" },
    small: { type: "boolean" },
    proxy: { type: "boolean" },
    "range-stream": { type: "boolean" },
  },
});

async function main(): Promise<void> {
  if (positionals.includes("report")) return writeReport(readResults());
  let results = resultsToUpdate();
  const groups = selectGroups(results?.missing ?? REPORT_GROUPS.map(({ name }) => name));
  const directory = mkdtempSync(join(tmpdir(), "quorate-bench-"));
  process.once("exit", () => rmSync(directory, { recursive: true, force: true }));
  // Exit handlers do not run if a signal terminates the process.
  for (const signal of ["SIGINT", "SIGTERM", "SIGHUP"]) process.once(signal, () => process.exit(1));

  const tools = buildTools(directory);
  const certificate = makeCertificate(directory);
  const release = resolve(options.binaries ?? buildRelease(join(directory, "release")));
  const defaults = options.small ? SMALL : undefined;
  const switches = Object.entries(options).flatMap(([name, value]) =>
    value === true ? `--${name}` : [],
  );
  const failed: string[] = [];
  const durations: string[] = [];
  for (const [index, group] of groups.entries()) {
    const { name } = group;
    log(`${name} (${index + 1} of ${groups.length}${describeTimeLeft(groups.slice(index))})`);
    const bench = {
      binaries: binariesIn(group.usesSourceBuild ? SOURCE_BINARIES : release),
      tools,
      rounds: Number(options.rounds ?? defaults?.rounds ?? group.rounds ?? DEFAULT_ROUNDS),
      seconds: Number(
        options.seconds ?? defaults?.seconds ?? group.seconds ?? DEFAULT_ROUND_SECONDS,
      ),
      scale: defaults?.scale ?? 1,
    };
    const startMs = performance.now();
    const request = { name, bench, certificate, args: [...positionals, ...switches] };
    const timeoutMs = results && 1000 * (2 * group.usualSeconds! + TIMEOUT_MARGIN_SECONDS);
    const { rows, isComplete } = await runGroup(request, timeoutMs);
    if (rows.length > 0) process.stdout.write(`\n${renderGroup(rows)}\n`);
    // Saved after each group, so that an interrupted run keeps its results.
    if (results && isComplete) {
      results = replaceGroup(results, name, rows, REPORT_GROUPS);
      writeReport(results);
    }
    const isGood = isComplete && rows.every((row) => overloadedServers(row).length === 0);
    if (!isGood) failed.push(name);
    const seconds = Math.round((performance.now() - startMs) / 1000);
    durations.push(`${name} ${isGood ? "took" : "FAILED after"} ${seconds} s`);
    log(durations.at(-1)!);
  }
  log(`finished after ${(performance.now() / 60_000).toFixed(1)} min: ${durations.join(", ")}`);
  if (failed.length === 0) return;
  const command = `npm run bench -- ${results ? "--repeat " : ""}${failed.join(" ")}`;
  log(`To measure the groups that failed again, run: ${command}`);
  process.exitCode = 1;
}

/**
 * Returns the results that this run adds to, or undefined if it only prints.
 * @throws Error if the results would not describe one commit and one environment
 */
function resultsToUpdate(): Results | undefined {
  const { repeat, ...settings } = options;
  const hasSettings = Object.keys(settings).length > 0;
  if (repeat && hasSettings) throw new Error("--repeat cannot be combined with other options");
  if (!repeat && (hasSettings || positionals.length > 0)) return undefined;
  const environment = describeEnvironment();
  const results = repeat
    ? readResults()
    : {
        commit: execFileSync("git", ["rev-parse", "--short", "HEAD"]).toString().trim(),
        date: new Date().toISOString().slice(0, 10),
        environment,
        missing: REPORT_GROUPS.map(({ name }) => name),
        rows: [],
      };
  const paths = [".", ...NOT_BUILT.map((path) => `:!${path}`)];
  const diff = ["--no-pager", "diff", "--stat", "--exit-code", results.commit, "--", ...paths];
  if (spawnSync("git", diff, { cwd: ROOT, stdio: "inherit" }).status !== 0) {
    const problem = `the working tree differs from ${results.commit}, which the results would name`;
    throw new Error(`${problem}; commit the changes and measure all groups, or undo them`);
  }
  if (results.environment !== environment) {
    throw new Error(`results.tsv is from ${results.environment}; measure all groups on this host`);
  }
  return results;
}

/** Returns the groups that the arguments name, or else those in `defaultNames`. */
function selectGroups(defaultNames: readonly string[]): Group[] {
  // The arguments after these groups select their scenarios or features.
  const last = positionals.findIndex((name) => name === "sustained" || name === "features");
  const named = positionals.slice(0, last + 1 || undefined);
  if (options.repeat && named.length < positionals.length) {
    throw new Error("--repeat measures whole groups, and features must be named last");
  }
  const known = options.repeat ? REPORT_GROUPS : GROUPS;
  return (named.length > 0 ? named : defaultNames).map((name) => {
    const group = known.find((group) => group.name === name);
    if (group !== undefined) return group;
    throw new Error(`unknown group ${name}; use ${known.map(({ name }) => name).join(", ")}`);
  });
}

/**
 * Runs a group in its own process group. Thus a crash or a hang affects only that group, and no
 * server or load generator that it leaves behind can disturb the next one.
 */
async function runGroup(
  request: GroupRequest,
  timeoutMs: number | undefined,
): Promise<{ rows: Row[]; isComplete: boolean }> {
  const child = fork(new URL("run-group.ts", import.meta.url), [JSON.stringify(request)], {
    detached: true,
    // JSON has no NaN.
    serialization: "advanced",
    stdio: ["ignore", "inherit", "inherit", "ipc"],
  });
  const kill = (): void => {
    try {
      process.kill(-child.pid!, "SIGKILL");
    } catch (error) {
      if ((error as NodeJS.ErrnoException).code !== "ESRCH") throw error;
    }
  };
  const timeOut = (): void => {
    log(`${request.name} timed out`);
    kill();
  };
  const timer = timeoutMs === undefined ? undefined : setTimeout(timeOut, timeoutMs);
  process.prependOnceListener("exit", kill);
  let rows: Row[] = [];
  child.once("message", (message: Row[]) => {
    rows = message;
  });
  const [status] = await once(child, "close");
  clearTimeout(timer);
  process.off("exit", kill);
  kill();
  return { rows, isComplete: status === 0 && rows.length > 0 };
}

function log(text: string): void {
  process.stderr.write(`== ${new Date().toTimeString().slice(0, 8)} ${text}\n`);
}

function describeTimeLeft(groups: readonly Group[]): string {
  const seconds = groups.reduce((sum, { usualSeconds = Number.NaN }) => sum + usualSeconds, 0);
  const isKnown = !Number.isNaN(seconds) && !(options.small || options.rounds || options.seconds);
  return isKnown ? `, about ${Math.ceil(seconds / 60)} min left` : "";
}

function describeEnvironment(): string {
  const node = execFileSync(runtimeFile(hostArchitecture(), "node"), ["--version"]).toString();
  const cpu = `${cpus().length} cores ${cpus()[0]!.model.trim()}`;
  const memory = `${Math.round(totalmem() / 2 ** 30)} GiB`;
  return `etcd ${ETCD_VERSION}, Node.js ${node.trim()}, ${cpu}, ${memory}`;
}

function buildRelease(outdir: string): string {
  log("building the release binaries");
  const script = join(ROOT, "tools", "release.ts");
  execFileSync(process.execPath, [...TYPESCRIPT_ARGS, script, "--programs", outdir]);
  return outdir;
}

function binariesIn(directory: string): Binaries {
  return {
    stockEtcd: stockBinaries("3.7")["etcd"]!,
    quorateEtcd: join(directory, "etcd"),
    node:
      directory === SOURCE_BINARIES ? process.execPath : runtimeFile(hostArchitecture(), "node"),
  };
}

await main();
