// Environment variables meant for other Node.js applications must not affect a member.

import "./source-build.ts";
import assert from "node:assert/strict";
import { spawnSync } from "node:child_process";
import { readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";
import { MemberProcess, OUR_ETCD } from "../../support/member-process.ts";
import { freePorts } from "../../support/ports.ts";
import { programPath } from "../../support/programs.ts";
import { temporaryDirectory } from "../../support/temporary-directory.ts";
import { atIntervals, until } from "../../support/until.ts";
import { writeWrapperScript } from "../process/wrapper-script.ts";

const root = temporaryDirectory("environment");

test("NODE_OPTIONS and similar variables neither open a debugger nor disable checks", async () => {
  const seen = join(root, "seen.json");
  const hook = join(root, "hook.cjs");
  // Records what the server process sees at run time.
  writeFileSync(
    hook,
    `setTimeout(() => {
      const { NODE_TLS_REJECT_UNAUTHORIZED: unchecked = "unset" } = process.env;
      const inspector = require("node:inspector").url() ?? "closed";
      require("node:fs").writeFileSync("${seen}", JSON.stringify({ unchecked, inspector }));
    }, 100).unref();
    setInterval(() => process.emitWarning("a test"), 100).unref();`,
  );
  const program = writeWrapperScript(
    join(root, "etcd"),
    `export NODE_TLS_REJECT_UNAUTHORIZED=0 NODE_OPTIONS="--inspect=127.0.0.1:0 --require ${hook}"`,
  );
  const dataDir = join(root, "m");
  const member = await MemberProcess.start(program, dataDir, await freePorts());
  const log = (): string[] => readFileSync(`${dataDir}.log`, "utf8").trim().split("\n");
  const isLogged = (): boolean => log().some((line) => line.includes('"message":"a test"'));
  await until(isLogged, { ...atIntervals, what: "Node's warning in the log" });
  await member.stop();
  const unexpected = log().filter(
    (line) => !/^\{.*\}$|^Starting inspector on .* failed/.test(line),
  );
  assert.deepEqual(unexpected, []);
  assert.deepEqual(JSON.parse(readFileSync(seen, "utf8")), {
    unchecked: "unset",
    inspector: "closed",
  });
});

test("the member explains what to do when executable memory is denied", async () => {
  // Simulates a unit with MemoryDenyWriteExecute=yes, in which V8 aborts unless it is jitless.
  const abort = '[ "$NODE_OPTIONS" = --jitless ] || kill -KILL $$';
  writeWrapperScript(join(root, "node"), abort, `'${process.execPath}'`);
  const run = (options: string): ReturnType<typeof spawnSync> => {
    const PATH = `${root}:${process.env["PATH"]}`;
    const env = { ...process.env, PATH, INVOCATION_ID: "1", NODE_OPTIONS: options };
    return spawnSync(OUR_ETCD, ["--version"], { env, encoding: "utf8" });
  };
  const denied = run("");
  assert.deepEqual([denied.status, denied.stdout], [1, ""]);
  assert.match(String(denied.stderr), /^etcd: .*MemoryDenyWriteExecute=yes.*--jitless.*\n$/);
  const jitless = run("--jitless");
  assert.equal(jitless.status, 0);
  assert.match(String(jitless.stdout), /^etcd Version: /);
});

test("the binaries do not read OpenSSL's configuration", () => {
  const file = join(root, "openssl.cnf");
  writeFileSync(file, "[unused]\nname = $ENV::NOT_SET_ANYWHERE\n");
  const env = { ...process.env, OPENSSL_CONF: file, INVOCATION_ID: "1" };
  assert.notEqual(spawnSync(process.execPath, ["-e", "0"], { env }).status, 0);
  for (const name of ["etcd", "etcdctl", "etcdutl"] as const) {
    const args = [name === "etcd" ? "--version" : "version"];
    const { status, stderr } = spawnSync(programPath(name), args, { env, encoding: "utf8" });
    assert.deepEqual([status, stderr], [0, ""], name);
  }
});

test("the binaries report an unsupported Node.js version in one line", () => {
  const hook = join(root, "older.cjs");
  writeFileSync(hook, "process.getBuiltinModule = undefined;");
  const env = { ...process.env, NODE_OPTIONS: `--require ${hook}` };
  for (const name of ["etcd", "etcdctl", "etcdutl"] as const) {
    const { status, stderr } = spawnSync(programPath(name), ["version"], { env, encoding: "utf8" });
    assert.equal(status, 1);
    assert.match(stderr, new RegExp(`^${name}: requires Node\\.js 20\\.19 or later.*\\n$`));
  }
});
