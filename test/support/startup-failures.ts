// Helpers for testing that a member fails to start with a clear error and leaves its data
// unchanged.

import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { createHash } from "node:crypto";
import { readdirSync, readFileSync, statSync } from "node:fs";
import { basename, join } from "node:path";
import { silentLogger } from "../../src/base/log.ts";
import { NodeClock } from "../../src/io/node-clock.ts";
import { NodeDisk } from "../../src/io/node-disk.ts";
import { Backend } from "../../src/storage/backend.ts";
import { Bucket, MetaKey } from "../../src/storage/schema.ts";
import { BARE_ENVIRONMENT, memberFlags, OUR_ETCD } from "./member-process.ts";
import type { Ports } from "./ports.ts";

/** A process that unexpectedly keeps running is killed after this time. */
const EXIT_TIMEOUT_MS = 300_000;

interface LogLine {
  readonly level: string;
  readonly msg: string;
  readonly error?: string;
  readonly stacktrace?: string;
  readonly [field: string]: unknown;
}

/** A process's exit code or signal, and its combined stdout and stderr. */
interface ProcessResult {
  readonly exitStatus: number | NodeJS.Signals;
  readonly text: string;
}

export function runUntilExit(
  program: string,
  args: readonly string[],
  options: { cwd?: string } = {},
): Promise<ProcessResult> {
  return new Promise((resolve, reject) => {
    const child = spawn(program, args, {
      stdio: ["ignore", "pipe", "pipe"],
      env: BARE_ENVIRONMENT,
      timeout: EXIT_TIMEOUT_MS,
      killSignal: "SIGKILL",
      ...options,
    });
    let text = "";
    for (const stream of [child.stdout, child.stderr]) {
      stream.setEncoding("utf8").on("data", (chunk: string) => {
        text += chunk;
      });
    }
    child.once("error", reject);
    child.once("close", (code, signal) => resolve({ exitStatus: code ?? signal!, text }));
  });
}

export function logLines(text: string): LogLine[] {
  return text
    .split("\n")
    .filter((line) => line !== "")
    .map((line) => JSON.parse(line) as LogLine);
}

/**
 * Asserts exit code 1 and exactly one error log line, which is the last. Returns its error text.
 */
export function assertFatalError({ exitStatus, text }: ProcessResult): string {
  assert.equal(exitStatus, 1, `the process exited with ${exitStatus}: ${text}`);
  const lines = logLines(text);
  const errors = lines.filter(({ level }) => ["error", "panic", "fatal"].includes(level));
  assert.equal(errors.length, 1, `expected one error line: ${JSON.stringify(errors)}`);
  assert.equal(errors[0], lines.at(-1), "the error must be the last line");
  assert.equal(errors[0]!.stacktrace, undefined, "only bugs should log a stack trace");
  return errors[0]!.error!;
}

/** Asserts that startup fails and leaves the data directory unchanged. Returns the error text. */
export async function assertStartupFails(
  dataDir: string,
  ports: Ports,
  flags: readonly string[] = [],
  program: string = OUR_ETCD,
  localPath: string = dataDir,
): Promise<string> {
  const before = listWithChecksums(localPath);
  const error = await failedStart(dataDir, ports, flags, program);
  assert.deepEqual(listWithChecksums(localPath), before, "the data directory must be unchanged");
  return error;
}

/** Asserts that startup fails, without checking the data directory. Returns the error text. */
export async function failedStart(
  dataDir: string,
  ports: Ports,
  flags: readonly string[],
  program: string,
): Promise<string> {
  return assertFatalError(await runUntilExit(program, [...memberFlags(dataDir, ports), ...flags]));
}

/**
 * Lists all files under `directory` with their mode, size and SHA-256, or none if it is missing.
 * Ignores `tmp` files, which a shutdown may leave behind and every startup removes.
 */
export function listWithChecksums(directory: string): string[] {
  if (!isDirectory(directory)) return [];
  const names = readdirSync(directory, { recursive: true, encoding: "utf8" })
    .filter((name) => !basename(name).startsWith("tmp"))
    .sort();
  return names.map((name) => {
    const path = join(directory, name);
    const stat = statSync(path);
    const mode = stat.mode.toString(8);
    if (stat.isDirectory()) return `${name} ${mode}`;
    const digest = createHash("sha256").update(readFileSync(path)).digest("hex");
    return `${name} ${mode} ${stat.size} ${digest}`;
  });
}

function isDirectory(path: string): boolean {
  try {
    return statSync(path).isDirectory();
  } catch {
    return false;
  }
}

/** Modifies a stopped member's database directly. */
export function changeDatabase(path: string, change: (backend: Backend) => void): Promise<void> {
  const backend = Backend.open({
    clock: new NodeClock(),
    disk: new NodeDisk(),
    log: silentLogger,
    path,
    batchIntervalMs: 100,
    batchLimit: 1000,
    onFatal: (error) => {
      throw error;
    },
  });
  change(backend);
  return new Promise((resolve) => backend.close(resolve));
}

/** Sets the storage version, as if that version of etcd had written the database. */
export function setStorageVersion(path: string, version: string): Promise<void> {
  return changeDatabase(path, (backend) => {
    backend.put(Bucket.meta, MetaKey.storageVersion, Buffer.from(version));
  });
}
