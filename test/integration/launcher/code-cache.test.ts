// Tests the V8 code cache (bin/load.cjs). Without it, compilation would dominate the run time of
// every command.

import assert from "node:assert/strict";
import { spawnSync } from "node:child_process";
import { cpSync, readdirSync, readFileSync, statSync, symlinkSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { type TestContext, test } from "node:test";
import { ETCD_VERSION } from "../../../src/base/etcd-version.ts";
import { MemberProcess } from "../../support/member-process.ts";
import { freePorts } from "../../support/ports.ts";
import { findRoot } from "../../support/repository.ts";
import { temporaryDirectory } from "../../support/temporary-directory.ts";

interface Installation {
  readonly folder: string;
  readonly programs: string;
  /** Runs etcdctl. */
  run(...args: string[]): { status: number | null; stdout: string; stderr: string };
  /** Returns the path of the cache, which must be the only file besides the bundles. */
  cache(): string;
}

/** Copies bin/ and the given bundles to an empty directory. */
function installBundles(t: TestContext, ...bundles: string[]): Installation {
  const folder = temporaryDirectory("code", t);
  cpSync(join(findRoot(), "bin"), join(folder, "bin"), { recursive: true });
  const programs = join(folder, "dist", "programs");
  for (const name of bundles) {
    cpSync(join(findRoot(), "dist/programs", name), join(programs, name));
  }
  return {
    folder,
    programs,
    run: (...args) => {
      const { status, stdout, stderr } = spawnSync(join(folder, "bin/etcdctl"), args, {
        encoding: "utf8",
      });
      return { status, stdout, stderr };
    },
    cache: () => {
      const [cache, ...more] = readdirSync(programs).filter((name) => !bundles.includes(name));
      assert.ok(cache !== undefined && more.length === 0, "expected exactly one cache file");
      return join(programs, cache);
    },
  };
}

test("the second run of a command uses the code compiled by the first", (t) => {
  const copy = installBundles(t, "etcdctl.cjs");
  /** Runs etcdctl and returns the cache's inode number, which changes when it is rewritten. */
  const run = (...args: string[]): number => {
    const { status, stderr } = copy.run(...args);
    assert.equal(status, 0, stderr);
    return statSync(copy.cache()).ino;
  };
  const first = run("version");
  assert.equal(run("version"), first, "the cache was rejected and rewritten");
  const second = run("completion", "bash");
  assert.notEqual(second, first, "the second command was not added to the cache");
  assert.equal(run("version"), second, "the first command was dropped from the cache");
  const third = run("--help");
  assert.equal(run(), third, "the root help was not cached as a command");

  // V8 validates a cache only by source length, which a new release may leave unchanged. The
  // loader therefore also compares the digest at the end of the bundle.
  const program = join(copy.programs, "etcdctl.cjs");
  const next = readFileSync(program, "latin1").replaceAll(ETCD_VERSION, "9.9.9");
  writeFileSync(program, next.replace(/[0-9a-f]{16}$/, "0".repeat(16)), "latin1");
  assert.match(copy.run("version").stdout, /etcdctl version: 9\.9\.9/);
});

test("the cache records command names, but no other arguments", (t) => {
  const copy = installBundles(t, "etcdctl.cjs");
  assert.equal(copy.run("--password", "hunter", "--user", "root:hunter", "version").status, 0);
  const [names] = readFileSync(copy.cache(), "latin1").split(" ", 1);
  assert.match(names!, /^[0-9a-f]{16},version$/);
});

test("the server reuses its code cache on the second startup", async (t) => {
  const copy = installBundles(t, "etcd.cjs", "passwords.cjs", "bulk-worker.cjs");
  symlinkSync(join(findRoot(), "node_modules"), join(copy.folder, "node_modules"));
  const ports = await freePorts();
  const startAndStop = async (): Promise<number> => {
    const data = join(copy.folder, "data");
    const member = await MemberProcess.start(join(copy.folder, "bin/etcd"), data, ports);
    await member.stop();
    return statSync(copy.cache()).ino;
  };
  const first = await startAndStop();
  // The server deletes a cache that V8 rejects.
  assert.equal(await startAndStop(), first);
});
