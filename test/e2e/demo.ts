// Runs `npm run cluster -- --demo` twice: to its end, and until Ctrl-C. Neither run may leave a
// process or a file behind. PATH contains only Node.js, npm and the shell that npm needs.
//
//   npm run test:e2e -- demo

import assert from "node:assert/strict";
import { execFileSync, spawn } from "node:child_process";
import { once } from "node:events";
import { mkdirSync, mkdtempSync, readdirSync, rmSync, symlinkSync } from "node:fs";
import { createServer } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { findRoot, readTextFile } from "../support/repository.ts";
import { atIntervals, until, within } from "../support/until.ts";

const DEMO_TIMEOUT_MS = 600_000;
const DEFAULT_PORTS = [2379, 2380];

const root = mkdtempSync(join(tmpdir(), "quorate-demo-test-"));
const env = { PATH: join(root, "path"), TMPDIR: join(root, "tmp"), HOME: join(root, "home") };
for (const directory of Object.values(env)) mkdirSync(directory);
for (const name of ["node", "npm", "sh"]) {
  const path = execFileSync("sh", ["-c", `command -v ${name}`], { encoding: "utf8" });
  symlinkSync(path.trim(), join(env.PATH, name));
}
// An error means that another process has the port, which serves the purpose too.
for (const port of DEFAULT_PORTS) {
  createServer()
    .on("error", () => {})
    .listen(port, "127.0.0.1")
    .unref();
}

/** Starts the demo in its own process group, as a shell does. */
function startDemo() {
  const args = ["run", "--silent", "cluster", "--", "--demo"];
  const child = spawn("npm", args, { cwd: findRoot(), env, detached: true });
  const demo = {
    output: "",
    closed: once(child, "close"),
    /** Returns false if the group has no process left. */
    signal(signal: NodeJS.Signals | 0): boolean {
      try {
        return process.kill(-child.pid!, signal);
      } catch {
        return false;
      }
    },
  };
  for (const stream of [child.stdout, child.stderr]) {
    stream.setEncoding("utf8").on("data", (chunk: string) => {
      demo.output += chunk;
      process.stdout.write(chunk);
    });
  }
  process.once("exit", () => demo.signal("SIGKILL"));
  return demo;
}

type Demo = ReturnType<typeof startDemo>;

async function assertCleanedUp(demo: Demo): Promise<void> {
  await until(() => !demo.signal(0), { ...atIntervals, what: "the members to exit" });
  // npm keeps a compile cache in the temporary directory.
  const left = readdirSync(env.TMPDIR).filter((name) => name !== "node-compile-cache");
  assert.deepEqual(left, []);
}

/** Masks what differs between runs: numbers, member names, and the padding of columns. */
function masked(text: string): string {
  return text.replace(/[\d.]+/g, "0").replace(/ +/g, " ");
}

const complete = startDemo();
const [exitCode] = await within(complete.closed, "the demo to end", DEMO_TIMEOUT_MS);
assert.equal(exitCode, 0);
assert.match(
  complete.output,
  /== 1\. .*== 2\. .*== 3\. .*== 4\. .*\nHEALTHY: .*All checks passed/s,
);
await assertCleanedUp(complete);

// The guide quotes the demo's status. A busy host can add problems, and change the first line.
const guide = readTextFile("docs/guides/monitoring.md").text;
const [, quoted] = /\$ bin\/etcdctl status\n.*\n([^`]*)```/.exec(guide)!;
const stableLines = quoted!.split("\n").filter((line) => /^[A-Z]{4}|^ +Runbook:/.test(line));
assert.notEqual(stableLines.length, 0);
for (const line of stableLines) {
  assert.ok(masked(complete.output).includes(masked(line)), `the guide is out of date: ${line}`);
}

const interrupted = startDemo();
const isWriting = () => interrupted.output.includes("\n.");
await until(isWriting, { ...atIntervals, what: "the demo's first large write" });
const [consoleUrl] = /http:\S+\/console/.exec(interrupted.output)!;
assert.match(await (await fetch(consoleUrl)).text(), /<html/i);
assert.ok(interrupted.signal("SIGINT"));
await within(interrupted.closed, "the demo to exit after Ctrl-C");
assert.doesNotMatch(interrupted.output, /The demo failed|All checks passed/);
await assertCleanedUp(interrupted);

rmSync(root, { recursive: true });
console.log("\nThe demo passed, and cleaned up after both runs.");
process.exit(0);
