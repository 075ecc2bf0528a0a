// Runs tests from source with `node:test`, one process per file.
//
//     npm test                          the unit tier
//     npm run test:integration          the integration tier
//     npm run test:compat               the compatibility tier
//     npm test -- PATH... [-t PATTERN]  test files whose path starts with PATH, in any tier
//     npm run test:watch -- PATH...     the same, again after every change

import { type ChildProcess, spawn } from "node:child_process";
import { once } from "node:events";
import { readdirSync, watch } from "node:fs";
import { availableParallelism } from "node:os";
import { join, relative, resolve } from "node:path";
import { run } from "node:test";
import { spec } from "node:test/reporters";
import { parseArgs } from "node:util";
import { build } from "./build.ts";
import { ROOT } from "./paths.ts";

type Tier = "unit" | "integration" | "compat";

const SOURCE_FOLDERS = ["src", "test", "tools", "bench"];
/** A test file that runs longer fails, and the remaining files continue. */
const FILE_TIMEOUT_MINUTES = Number(process.env["QUORATE_TEST_MINUTES"] ?? 15);
/** Files that take minutes start first, so that none of them runs alone at the end. */
const SLOW_FILES =
  /\b(golden|flags|changes|mixed-cluster|migration|rounds|auto-maintenance|pages)\.test\.ts$/;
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

if (options.watch) watchTests();
else await runTests(selectFiles());

function tierOf(file: string): Tier {
  if (file.startsWith("test/integration/")) return "integration";
  return file.startsWith("test/compat/") ? "compat" : "unit";
}

/** Returns the test files to run, relative to the repository root. */
function selectFiles(): string[] {
  const all = SOURCE_FOLDERS.flatMap(listEntries).filter((path) => path.endsWith(".test.ts"));
  if (paths.length === 0) return all.filter((file) => tierOf(file) === options.tier);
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
  // Only the integration and compatibility tiers start the binaries.
  if (files.some((file) => tierOf(file) !== "unit")) await build();
  files.sort().sort((a, b) => Number(SLOW_FILES.test(b)) - Number(SLOW_FILES.test(a)));
  // Multi-member tests mostly wait for their servers, so one more of them fits.
  const mostlyWaits = files.every((file) => /^test\/(compat|integration\/cluster)\//.test(file));
  const pattern = options["test-name-pattern"];
  // The test processes inherit this process's `--import` flag.
  const events = run({
    files: files.map((file) => join(ROOT, file)),
    timeout: FILE_TIMEOUT_MINUTES * 60_000,
    concurrency: availableParallelism() + (mostlyWaits ? 1 : 0),
    ...(pattern === undefined ? {} : { testNamePatterns: [pattern] }),
  });
  const secondsByFile = new Map<string, number>();
  const record = (test: { file?: string; nesting: number; details: { duration_ms: number } }) => {
    if (test.nesting > 0 || test.file === undefined) return;
    const seconds = test.details.duration_ms / 1000;
    secondsByFile.set(test.file, (secondsByFile.get(test.file) ?? 0) + seconds);
  };
  events.on("test:pass", record);
  events.on("test:fail", (test) => {
    record(test);
    process.exitCode = 1;
  });
  events.compose(new spec()).compose(omitFilteredTests).pipe(process.stdout);
  if (files.length > 20) process.once("exit", () => printSlowestFiles(secondsByFile));
}

/** Node.js 20 prints a line for every test that `-t` excludes. */
async function* omitFilteredTests(chunks: AsyncIterable<unknown>): AsyncIterable<string> {
  for await (const chunk of chunks) {
    const lines = `${chunk}`.split("\n");
    yield lines.filter((line) => !line.includes("# test name does not match pattern")).join("\n");
  }
}

function printSlowestFiles(secondsByFile: Map<string, number>): void {
  for (const [file, seconds] of [...secondsByFile].sort((a, b) => b[1] - a[1]).slice(0, 10)) {
    console.log(`# ${seconds.toFixed(0).padStart(4)} s  ${relative(ROOT, file)}`);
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
  restart();
}
