// Tests a fresh checkout on a host that has only Node.js and npm. PATH contains just these two and
// the shell that npm needs.

import assert from "node:assert/strict";
import { type ChildProcess, spawn, spawnSync } from "node:child_process";
import { cpSync, mkdirSync, mkdtempSync, realpathSync, rmSync, symlinkSync } from "node:fs";
import { constants, tmpdir } from "node:os";
import { basename, join, relative } from "node:path";
import { after, before, test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { ETCD_VERSION } from "../../src/base/etcd-version.ts";
import { memberFlags } from "../support/member-process.ts";
import { freePorts, type Ports } from "../support/ports.ts";
import { findRoot } from "../support/repository.ts";
import { within } from "../support/until.ts";

/** Includes installing and compiling. */
const START_TIMEOUT_MS = 300_000;
const EXCLUDED = ["node_modules", "dist", ".git"];

const root = realpathSync(mkdtempSync(join(tmpdir(), "quorate-fresh-")));
const checkout = join(root, "checkout");
const environment: NodeJS.ProcessEnv = { PATH: join(root, "path") };
let ports: Ports;
after(() => rmSync(root, { recursive: true, force: true }));

before(async () => {
  ports = await freePorts();
  const source = findRoot();
  cpSync(source, checkout, {
    recursive: true,
    filter: (path) => !EXCLUDED.includes(relative(source, path)),
  });
  mkdirSync(environment["PATH"]!);
  symlinkSync(process.execPath, join(environment["PATH"]!, "node"));
  for (const name of ["npm", "sh"]) {
    const found = spawnSync("sh", ["-c", `command -v ${name}`], { encoding: "utf8" });
    assert.equal(found.status, 0, `${name} is needed`);
    symlinkSync(realpathSync(found.stdout.trim()), join(environment["PATH"]!, name));
  }
});

interface RunningMember {
  readonly child: ChildProcess;
  output(): string;
}

/** Runs a command in the checkout, and waits until the member is serving. */
async function start(command: readonly string[], env: NodeJS.ProcessEnv): Promise<RunningMember> {
  const [program = "", ...first] = command;
  const args = [...first, ...memberFlags(join(root, "data"), ports)];
  const child = spawn(join(environment["PATH"]!, program), args, {
    cwd: checkout,
    env,
    stdio: ["ignore", "pipe", "pipe"],
  });
  let text = "";
  for (const stream of [child.stdout, child.stderr]) {
    stream.setEncoding("utf8").on("data", (chunk: string) => {
      text += chunk;
    });
  }
  const deadline = performance.now() + START_TIMEOUT_MS;
  while (performance.now() < deadline && child.exitCode === null) {
    if (await isServing()) return { child, output: () => text };
    await sleep(50);
  }
  child.kill("SIGKILL");
  throw new Error(`the member did not start: ${text.slice(-3000)}`);
}

async function isServing(): Promise<boolean> {
  try {
    return (await fetch(`http://127.0.0.1:${ports.client}/health`)).ok;
  } catch {
    return false;
  }
}

/**
 * Returns the exit status as a shell shows it: 128 plus the signal's number. Waits until all of the
 * output has arrived, which may be after the exit.
 */
async function stopWith({ child }: RunningMember, signal: "SIGTERM" | "SIGINT"): Promise<number> {
  const exited = new Promise<number>((resolve) => {
    child.once("close", (code, by) => resolve(code ?? 128 + constants.signals[by!]));
  });
  child.kill(signal);
  return await within(exited, `the exit after ${signal}`);
}

test("npm start installs, builds and runs the server, and forwards signals to it", async () => {
  // The host may reach its registry through a proxy with a private CA.
  const { NODE_EXTRA_CA_CERTS } = process.env;
  const env = { ...environment, NODE_EXTRA_CA_CERTS, HOME: join(root, "home") };
  const first = await start(["npm", "start", "--"], env);
  assert.match(first.output(), /installing dependencies\s[\s\S]*building/);
  assert.equal(await stopWith(first, "SIGTERM"), 143);
  assert.equal(await isServing(), false);
  assert.match(first.output(), /closed etcd server/);
});

test("later runs neither install nor build, and need no registry or home directory", async () => {
  const noRegistry = { npm_config_registry: "http://127.0.0.1:1/" };
  const second = await start(["npm", "start", "--"], { ...environment, ...noRegistry });
  assert.doesNotMatch(second.output(), /installing|building/);
  assert.equal(await stopWith(second, "SIGINT"), 130);
  assert.equal(await isServing(), false);
  assert.match(second.output(), /closed etcd server/);
});

test("a second signal does not interrupt the shutdown", async () => {
  const member = await start(["node", join(checkout, "bin", "etcd")], environment);
  member.child.kill("SIGINT");
  assert.equal(await stopWith(member, "SIGINT"), 130);
  assert.match(member.output(), /closed etcd server/);
});

test("the binaries run from any directory and through symlinks, with only PATH set", () => {
  const elsewhere = join(root, "elsewhere");
  mkdirSync(elsewhere);
  const link = join(elsewhere, "link");
  const programs = { etcd: "--version", etcdctl: "version", etcdutl: "version" };
  for (const [name, argument] of Object.entries(programs)) {
    const path = join(checkout, "bin", name);
    symlinkSync(relative(elsewhere, path), `${link}-${name}`);
    symlinkSync(basename(`${link}-${name}`), `${link}-to-${name}`);
    for (const program of [path, `${link}-${name}`, `${link}-to-${name}`]) {
      const options = { cwd: elsewhere, env: environment, encoding: "utf8" } as const;
      const result = spawnSync(program, [argument], options);
      assert.equal(result.status, 0, result.stderr);
      assert.match(result.stdout, new RegExp(`^${name} version: ${ETCD_VERSION}$`, "im"));
      assert.equal(result.stderr, "");
    }
  }
});
