// Runs the jobs of `.ci/run` and `npm run nightly`: shell commands, each with its own log file.

import { execFileSync, spawn, spawnSync } from "node:child_process";
import { once } from "node:events";
import { appendFileSync, closeSync, existsSync, mkdirSync, openSync, readFileSync } from "node:fs";
import { join } from "node:path";
import type { Readable } from "node:stream";
import { text } from "node:stream/consumers";
import { ROOT } from "./paths.ts";

export interface Job {
  readonly name: string;
  /** A Bash command. It runs in the repository root. */
  readonly command: string;
  /** Executables that the job needs, each with the Debian package that provides it. */
  readonly needs?: Readonly<Record<string, string>>;
}

interface JobResult {
  readonly name: string;
  readonly outcome: "passed" | "FAILED" | "NOT RUN";
  readonly commit: string;
  readonly wallSeconds: number;
  readonly cpuSeconds: number;
}

/** Test runners repeat their failures at the end of the log. */
const FAILURE_TAIL_LINES = 300;

const NODE_PACKAGE = `node-linux-${process.arch}`;
const releaseManifest = JSON.parse(readFileSync(join(ROOT, "tools/release/package.json"), "utf8"));

/** Returns a command prefix that puts this version of Node.js first in PATH. */
const withNode = (version: string): string =>
  `npm exec --yes --package=${NODE_PACKAGE}@${version} --`;

/** Runs a command on the newest supported Node.js. */
export const WITH_NEWEST_NODE: string = withNode("26");
/** Runs a command on the Node.js that the release executable embeds. */
export const WITH_EMBEDDED_NODE: string = withNode(
  releaseManifest.optionalDependencies[NODE_PACKAGE],
);

export class JobRunner {
  readonly #name: string;
  readonly #results: JobResult[] = [];
  readonly #startMs = performance.now();
  readonly #commit = git("describe", "--always", "--dirty") ?? "unknown";
  readonly #source = sourceId();
  readonly #recordPath: string;

  /** Logs are written to reports/`name`/JOB.log, and every result is added to results.jsonl. */
  constructor(name: string) {
    this.#name = name;
    mkdirSync(join(ROOT, "reports", name), { recursive: true });
    this.#recordPath = join(ROOT, "reports", name, "results.jsonl");
  }

  /** Builds bin/, and the release binaries that later jobs test, unless QUORATE_PROGRAMS is set. */
  async buildPrograms(): Promise<void> {
    await this.run({ name: "build", command: "npm run build" });
    if (process.env["QUORATE_PROGRAMS"] !== undefined) return;
    const folder = `dist/${this.#name}-programs`;
    await this.run({ name: "build-release", command: `npm run release -- --programs ${folder}` });
    process.env["QUORATE_PROGRAMS"] = join(ROOT, folder);
  }

  /**
   * Adopts the job's last result for the current src/ and packages/, and returns false if there is
   * none. A failure is adopted too, because a job that passes only on a retry has failed. If
   * `seed` is given, a result with another seed does not count.
   */
  resume({ name }: Job, seed: string | undefined): boolean {
    if (this.#source === undefined || !existsSync(this.#recordPath)) return false;
    const result = readFileSync(this.#recordPath, "utf8")
      .trim()
      .split("\n")
      .map((line): JobResult & { source?: string; seed?: string } => JSON.parse(line))
      .filter((result) => seed === undefined || result.seed === seed)
      .findLast((result) => result.name === name && result.source === this.#source);
    if (result !== undefined) this.#results.push(result);
    return result !== undefined;
  }

  /** Reports a job that cannot run on this host. */
  skip({ name }: Job, advice: string): void {
    console.log(`${this.#elapsed()} skip  ${name}: ${advice}`);
    this.#results.push({ name, outcome: "NOT RUN", commit: "", wallSeconds: 0, cpuSeconds: 0 });
  }

  /** Runs a job and prints its result. A failed job does not reject, so that later jobs run. */
  async run({ name, command }: Job, niceness = 0): Promise<void> {
    const logPath = join("reports", this.#name, `${name}.log`);
    const log = openSync(join(ROOT, logPath), "w");
    console.log(`${this.#elapsed()} start ${name}: ${command}`);
    const startMs = performance.now();
    // `times` reports the CPU time of the shell and its descendants, here on file descriptor 3.
    const script = `(${command}) 3>&-; status=$?; LC_ALL=C; times >&3; exit $status`;
    const child = spawn("nice", ["-n", `${niceness}`, "bash", "-c", script], {
      cwd: ROOT,
      stdio: ["ignore", log, log, "pipe"],
    });
    closeSync(log);
    const [times, [code]] = await Promise.all([
      text(child.stdio[3] as Readable),
      once(child, "exit"),
    ]);
    const cpuSeconds = [...times.matchAll(/(\d+)m([\d.]+)s/g)]
      .map(([, minutes, seconds]) => 60 * Number(minutes) + Number(seconds))
      .reduce((sum, seconds) => sum + seconds, 0);
    const passed = code === 0;
    const wallSeconds = (performance.now() - startMs) / 1000;
    const outcome = passed ? "passed" : "FAILED";
    const result: JobResult = { name, outcome, commit: this.#commit, wallSeconds, cpuSeconds };
    this.#results.push(result);
    const record = { ...result, source: this.#source, seed: process.env["QUORATE_TEST_SEED"] };
    appendFileSync(this.#recordPath, `${JSON.stringify(record)}\n`);
    console.log(`${this.#elapsed()} ${passed ? "pass " : "FAIL "} ${name}: ${logPath}`);
    if (passed) return;
    const lines = readFileSync(join(ROOT, logPath), "utf8").split("\n");
    console.log(lines.slice(-FAILURE_TAIL_LINES).join("\n"));
  }

  /** Publishes a table of all results, and sets the exit code if a job failed. */
  finish(): void {
    const rows = this.#results.map(({ name, outcome, commit, wallSeconds, cpuSeconds }) => [
      name,
      outcome,
      commit,
      wallSeconds.toFixed(0),
      cpuSeconds.toFixed(0),
    ]);
    publishTable(["Job", "Result", "Commit", "Wall time (s)", "CPU time (s)"], rows);
    console.log(`${this.#elapsed()} done`);
    if (this.hasFailed()) process.exitCode = 1;
  }

  hasFailed(): boolean {
    return this.#results.some(({ outcome }) => outcome === "FAILED");
  }

  #elapsed(): string {
    return `[${((performance.now() - this.#startMs) / 1000).toFixed(0).padStart(4)} s]`;
  }
}

/** Returns the output, or undefined after an error, as in a copy without Git history. */
function git(...args: string[]): string | undefined {
  const { status, stdout } = spawnSync("git", args, { cwd: ROOT, encoding: "utf8" });
  return status === 0 ? stdout.trim() : undefined;
}

/** Identifies the content of src/ and packages/. Undefined if they have uncommitted changes. */
function sourceId(): string | undefined {
  if (git("status", "--porcelain", "src", "packages") !== "") return undefined;
  return git("rev-parse", "HEAD:src", "HEAD:packages")?.replace("\n", " ");
}

/** Returns the Debian packages that the jobs need and whose executables are not in PATH. */
export function missingPackages(jobs: readonly Job[]): string[] {
  const missing = jobs
    .flatMap(({ needs = {} }) => Object.entries(needs))
    .filter(([executable]) => spawnSync("sh", ["-c", `command -v ${executable}`]).status !== 0);
  return [...new Set(missing.map(([, debianPackage]) => debianPackage))];
}

/** Installs the jobs' missing Debian packages. Needs root. @throws Error if apt fails */
export function installPackages(jobs: readonly Job[]): void {
  const packages = missingPackages(jobs);
  if (packages.length === 0) return;
  const env = { ...process.env, DEBIAN_FRONTEND: "noninteractive" };
  for (const args of [["update"], ["install", "--no-install-recommends", ...packages]]) {
    execFileSync("apt-get", ["-qq", ...args], { env, stdio: ["ignore", "ignore", "inherit"] });
  }
}

/** Prints a Markdown table, and appends it to the job summary on GitHub Actions. */
export function publishTable(header: string[], rows: string[][]): void {
  const widths = header.map((title, column) =>
    Math.max(title.length, ...rows.map((row) => row[column]!.length)),
  );
  const lines = [header, widths.map((width) => "-".repeat(width)), ...rows].map(
    (row) => `| ${row.map((cell, column) => cell.padEnd(widths[column]!)).join(" | ")} |`,
  );
  const table = `\n${lines.join("\n")}\n`;
  console.log(table);
  const summary = process.env["GITHUB_STEP_SUMMARY"];
  if (summary !== undefined) appendFileSync(summary, table);
}
