// Runs the cluster of docs/getting-started.md and adds a fourth member with that page's commands.
// Only the ports differ.

import assert from "node:assert/strict";
import { type ChildProcess, execFile, spawn } from "node:child_process";
import { mkdtempSync, readFileSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { after, test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { promisify } from "node:util";
import { TYPESCRIPT_ARGS } from "../../../tools/paths.ts";
import { consecutivePorts } from "../../support/ports.ts";
import { findRoot } from "../../support/repository.ts";
import { until } from "../../support/until.ts";

/** The ports of the tutorial's members. */
const FIRST_PORT = 2379;
const LAST_PORT = 2390;
const RETRY_MS = 500;
const repository = findRoot();
const root = mkdtempSync(join(tmpdir(), "quorate-readme-cluster-"));
const started: ChildProcess[] = [];

after(async () => {
  for (const child of started) {
    const exited = new Promise((resolve) => child.once("exit", resolve));
    if (child.kill("SIGTERM")) await exited;
  }
  rmSync(root, { recursive: true, force: true });
});

test("the tutorial's commands add a fourth member to its cluster", async () => {
  const port = await consecutivePorts(LAST_PORT - FIRST_PORT + 1);
  const options = ["--port", `${port}`, "--data-dir", join(root, "cluster")];
  start(process.execPath, [
    ...TYPESCRIPT_ARGS,
    join(repository, "tools", "cluster.ts"),
    ...options,
  ]);
  const [add, run, promote] = readCommands(port);
  // A membership change is not idempotent, so the command must not time out before its response.
  const timeout = { ETCDCTL_COMMAND_TIMEOUT: "60s" };
  const env = { ...process.env, ...timeout, ETCDCTL_ENDPOINTS: `127.0.0.1:${port}` };

  const added = await retry(add!, env);
  // One ID in 16 has fewer than 16 digits, and etcdctl pads it with spaces.
  const [, id] = /^Member +(\w+) added as learner/.exec(added)!;
  start(join(repository, "bin", "etcd"), [...run!.slice(1), "--data-dir", join(root, "m4")]);
  const promoteWithId = promote!.map((word) => (word === "ID" ? id! : word));
  assert.match(await retry(promoteWithId, env), /promoted/);
});

/** Returns the tutorial's commands as argument lists, with the ports shifted to start at `port`. */
function readCommands(port: number): string[][] {
  const page = readFileSync(join(repository, "docs/getting-started.md"), "utf8");
  const [, text] = /```sh\n([^`]*member add.*?)```/s.exec(page)!;
  const moved = text!.replace(/127\.0\.0\.1:(\d+)/g, (_, documented) => {
    return `127.0.0.1:${Number(documented) - FIRST_PORT + port}`;
  });
  const lines = moved.replaceAll("\\\n", "").replace(/#.*/g, "").trim().split("\n");
  return lines.map((line) => line.trim().split(/\s+/));
}

function start(program: string, args: readonly string[]): void {
  started.push(spawn(program, args, { cwd: root, stdio: "ignore" }));
}

/**
 * Retries an etcdctl command until it succeeds, and returns its output. Retries are expected,
 * because MemberAdd needs five seconds of stable connections and a learner must catch up before it
 * is promoted.
 */
async function retry(command: readonly string[], env: NodeJS.ProcessEnv): Promise<string> {
  const [program, ...args] = command;
  let output = "";
  const succeeds = async (): Promise<boolean> => {
    try {
      output = (await promisify(execFile)(join(repository, program!), args, { env })).stdout;
      return true;
    } catch {
      return false;
    }
  };
  const next = (): Promise<void> => sleep(RETRY_MS);
  await until(succeeds, { next, what: `success of ${command.join(" ")}` });
  return output;
}
