// Runs tests from source with `node:test`. test/README.md describes the tiers.
//
//     npm test                          the unit tier
//     npm test -- --tier integration    the integration tier
//     npm test -- --tier compat         the compatibility tier
//     npm test -- PATH... [-t PATTERN]  test files whose path starts with PATH, in any tier
//     npm test -- --watch PATH...       the same, again after every change

import { type ChildProcess, spawn } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync, readdirSync, readFileSync, rmSync, watch, writeFileSync } from "node:fs";
import { availableParallelism, tmpdir } from "node:os";
import { join, relative, resolve } from "node:path";
import { run } from "node:test";
import { spec } from "node:test/reporters";
import { parseArgs } from "node:util";
import { IS_FULL } from "../test/support/scale.ts";
import { SEED } from "../test/support/seed.ts";
import { build } from "./build.ts";
import { ROOT } from "./paths.ts";

type Tier = "unit" | "integration" | "compat";

interface TestResult {
  readonly name: string;
  readonly file?: string | undefined;
  readonly nesting: number;
  readonly skip?: string | boolean;
  readonly details: { readonly duration_ms: number; readonly type?: string };
}

const SOURCE_FOLDERS = ["src", "packages/client/src", "test", "tools", "bench"];
/** A test file that runs longer fails, and the remaining files continue. */
const FILE_TIMEOUT_MINUTES = Number(process.env["QUORATE_TEST_MINUTES"] ?? 15);
/** The slowest files start early, so that none of them runs alone at the end. */
const SLOW_FILES =
  /\b(golden|membership|mixed-cluster|startup-failures|migration|rounds|runbooks|pages|auto-maintenance[\w-]*)\.test\.ts$/;
/**
 * A file belongs to the first batch that matches it; see test-batch.ts. Each tier runs its
 * simulated clusters in few batches, because optimizing the server takes seconds in every process.
 */
const BATCHES = [
  /^(test\/simulation|src\/(additions|api|server|cmd))\//,
  /^(packages|src\/(net|io|client|proxy|daemon|cli|console))\//,
  /^(?!test\/(integration|compat)\/)/,
  // As one batch, these would come close to the timeout.
  /^test\/integration\/simulation\/[a-d]/,
  /^test\/integration\/(simulation|auth)\//,
];
/** A test file with this comment runs in its own process instead of a batch. */
const ISOLATE = /^\/\/ @isolate\b/m;
/** A test file with this comment runs only with QUORATE_TEST_FULL=1, or if a path selects it. */
const NIGHTLY = /^\/\/ @nightly\b/m;
/** This comment moves a file that is next to its source from the unit to the integration tier. */
const SLOW = /^\/\/ @slow\b/m;
/** Editors and formatters write several times per save. */
const WATCH_DEBOUNCE_MS = 100;

const { values: options, positionals: paths } = parseArgs({
  allowPositionals: true,
  options: {
    tier: { type: "string", default: "unit" },
    "test-name-pattern": { type: "string", short: "t" },
    watch: { type: "boolean" },
  },
});

// The test processes and their servers inherit it. See src/base/loans.ts.
process.env["QUORATE_TEST_OVERWRITE"] ??= "1";

if (options.watch) watchTests();
else await runTests(selectFiles());

function tierOf(file: string): Tier {
  if (file.startsWith("test/compat/")) return "compat";
  return file.startsWith("test/integration/") || hasComment(file, SLOW) ? "integration" : "unit";
}

function hasComment(file: string, comment: RegExp): boolean {
  return comment.test(readFileSync(join(ROOT, file), "utf8"));
}

function listTestFiles(): string[] {
  return SOURCE_FOLDERS.flatMap(listEntries).filter((path) => path.endsWith(".test.ts"));
}

/** Returns the test files to run, relative to the repository root. */
function selectFiles(): string[] {
  const all = listTestFiles();
  if (paths.length === 0) {
    const tier = all.filter((file) => tierOf(file) === options.tier);
    return IS_FULL ? tier : tier.filter((file) => !hasComment(file, NIGHTLY));
  }
  const selected = paths.flatMap((path) => {
    // "src/a/b.ts" also selects "src/a/b.test.ts".
    const prefix = relative(ROOT, resolve(path)).replace(/\.ts$/, "");
    const matches = all.filter((file) => file.startsWith(prefix));
    if (matches.length === 0) {
      console.error(`no test file matches ${path}`);
      process.exit(1);
    }
    return matches;
  });
  return [...new Set(selected)];
}

/** Lists a folder recursively. Folders end in a slash. Skips hidden entries and node_modules. */
function listEntries(folder: string): string[] {
  const children = readdirSync(join(ROOT, folder), { withFileTypes: true })
    .filter(({ name }) => !name.startsWith(".") && name !== "node_modules")
    .flatMap((entry) => {
      const path = `${folder}/${entry.name}`;
      return entry.isDirectory() ? listEntries(path) : [path];
    });
  return [`${folder}/`, ...children];
}

async function runTests(files: string[]): Promise<void> {
  // Only the tests in these folders start the binaries.
  if (files.some((file) => /^test\/(integration|compat)\//.test(file))) await build();
  const pattern = options["test-name-pattern"];
  // The test processes inherit this process's `--import` flag.
  const events = run({
    files: toEntryPoints(files.sort()),
    timeout: FILE_TIMEOUT_MINUTES * 60_000,
    // Tests that use sockets or start servers spend time waiting, so one more process fits.
    concurrency: availableParallelism() + 1,
    ...(pattern === undefined ? {} : { testNamePatterns: [pattern] }),
  });
  const secondsByFile = new Map<string, number>();
  let hasRunTests = false;
  const record = (test: TestResult) => {
    hasRunTests ||= test.skip === undefined && test.details.type !== "suite";
    if (test.nesting > 0 || test.file === undefined) return;
    // In a batch, each file is a suite that is named after it.
    const file = files.includes(test.name) ? test.name : relative(ROOT, test.file);
    secondsByFile.set(file, (secondsByFile.get(file) ?? 0) + test.details.duration_ms / 1000);
  };
  events.on("test:pass", record);
  events.on("test:fail", (test) => {
    record(test);
    process.exitCode = 1;
  });
  events.compose(new spec()).compose(omitFilteredTests).pipe(process.stdout);
  process.once("exit", (code) => {
    if (files.length > 20) printSlowestFiles(secondsByFile);
    if (paths.length === 0) printOmitted(files);
    if (code !== 0) console.log(`# To reproduce this run, set QUORATE_TEST_SEED=${SEED}`);
    if (pattern === undefined || hasRunTests) return;
    console.error(`no test name matches ${pattern}`);
    process.exitCode = 1;
  });
}

/**
 * Returns the absolute paths of the scripts to run, each in its own process: a generated script per
 * batch, followed by every other test file by itself.
 */
function toEntryPoints(files: readonly string[]): string[] {
  const directory = mkdtempSync(join(tmpdir(), "quorate-test-"));
  process.once("exit", () => rmSync(directory, { recursive: true }));
  // In a full run, a simulation is slow enough to need a process, and a timeout, of its own.
  const runsAlone = (file: string) =>
    hasComment(file, ISOLATE) || hasComment(file, NIGHTLY) || (IS_FULL && /simulation/.test(file));
  const batchOf = (file: string): number =>
    runsAlone(file) ? -1 : BATCHES.findIndex((pattern) => pattern.test(file));
  const batchByFile = new Map(files.map((file) => [file, batchOf(file)]));
  const filesOf = (batch: number) => files.filter((file) => batchByFile.get(file) === batch);
  const runner = JSON.stringify(new URL("test-batch.ts", import.meta.url));
  const batches = BATCHES.flatMap((_, batch) => {
    if (filesOf(batch).length === 0) return [];
    const path = join(directory, `batch-${batch}.mjs`);
    const list = JSON.stringify(filesOf(batch));
    writeFileSync(path, `import { runBatch } from ${runner};\nawait runBatch(${list});\n`);
    return path;
  });
  const others = filesOf(-1).sort(
    (a, b) => Number(SLOW_FILES.test(b)) - Number(SLOW_FILES.test(a)),
  );
  return [...batches, ...others.map((file) => join(ROOT, file))];
}

/** Node.js 20 prints a line for every test that `-t` excludes. */
async function* omitFilteredTests(chunks: AsyncIterable<unknown>): AsyncIterable<string> {
  for await (const chunk of chunks) {
    const lines = `${chunk}`.split("\n");
    yield lines.filter((line) => !line.includes("# test name does not match pattern")).join("\n");
  }
}

function printOmitted(selected: readonly string[]): void {
  const counts = new Map<string, number>();
  for (const file of listTestFiles().filter((file) => !selected.includes(file))) {
    const isNightly = !IS_FULL && hasComment(file, NIGHTLY);
    const command = isNightly ? "npm run nightly" : `npm test -- --tier ${tierOf(file)}`;
    counts.set(command, (counts.get(command) ?? 0) + 1);
  }
  for (const [command, count] of counts) console.log(`# Not run: ${count} files of \`${command}\``);
}

function printSlowestFiles(secondsByFile: Map<string, number>): void {
  for (const [file, seconds] of [...secondsByFile].sort((a, b) => b[1] - a[1]).slice(0, 10)) {
    console.log(`# ${seconds.toFixed(0).padStart(4)} s  ${file}`);
  }
}

/**
 * Reruns the selected tests whenever a source file changes, aborting a run in progress. Node's own
 * `--watch` does not fit, because it would not rebuild the binaries.
 */
function watchTests(): void {
  const args = [...process.execArgv, ...process.argv.slice(1).filter((arg) => arg !== "--watch")];
  let child: ChildProcess | undefined;
  let timer: NodeJS.Timeout | undefined;
  const abort = (): void => {
    // The negative PID addresses the process group, which includes the servers that tests start.
    if (child?.exitCode === null && child.signalCode === null) process.kill(-child.pid!);
  };
  const restart = async (): Promise<void> => {
    abort();
    console.clear();
    child = spawn(process.execPath, args, { stdio: "inherit", detached: true });
    const [code] = await once(child, "exit");
    if (code !== null) console.log("Waiting for changes. Press Ctrl-C to exit.");
  };
  // One watcher per folder: on Linux, `recursive` loses files that editors replace by renaming.
  for (const folder of SOURCE_FOLDERS.flatMap(listEntries).filter((path) => path.endsWith("/"))) {
    watch(join(ROOT, folder), (_, name) => {
      if (!/^[^.].*\.(tsx?|txt)$/.test(name ?? "")) return;
      clearTimeout(timer);
      timer = setTimeout(restart, WATCH_DEBOUNCE_MS);
    });
  }
  process.on("exit", abort);
  for (const signal of ["SIGINT", "SIGTERM", "SIGHUP"]) process.on(signal, () => process.exit());
  void restart();
}
