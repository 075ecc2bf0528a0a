// etcdctl exits on a signal like a Go program does, and `lock` releases the lock first.

import assert from "node:assert/strict";
import { type ChildProcess, spawn } from "node:child_process";
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { dirname, join } from "node:path";
import { after, before, test } from "node:test";
import { MemberProcess, OUR_ETCD } from "../../support/member-process.ts";
import { freePorts } from "../../support/ports.ts";
import { atIntervals, until } from "../../support/until.ts";

const OUR_ETCDCTL = join(dirname(OUR_ETCD), "etcdctl");
const root = mkdtempSync(join(tmpdir(), "quorate-interrupts-"));
let member: MemberProcess;
before(async () => {
  member = await MemberProcess.start(OUR_ETCD, join(root, "m"), await freePorts());
});
after(async () => {
  await member.stop();
  rmSync(root, { recursive: true, force: true });
});

/** Spawns etcdctl. `exited` resolves to its signal or exit code, a space, and its stderr. */
function etcdctl(endpoint: string, ...args: string[]) {
  const child = spawn(OUR_ETCDCTL, ["--endpoints", endpoint, ...args]);
  const out = collect(child.stdout);
  const err = collect(child.stderr);
  const exited = new Promise<string>((resolve) => {
    child.once("close", (code, signal) => resolve(`${signal ?? code} ${err()}`));
  });
  return { child, exited, out, err };
}

function collect(stream: ChildProcess["stdout"]): () => string {
  let text = "";
  stream!.on("data", (data: Buffer) => {
    text += data;
  });
  return () => text;
}

/** Returns the number of keys under the lock's prefix, which is the holder plus the waiters. */
async function queueLength(): Promise<number> {
  const range = { key: Buffer.from("l/"), rangeEnd: Buffer.from("l0"), countOnly: true };
  return (await member.client.kv.range(range)).count;
}

for (const signal of ["SIGINT", "SIGTERM"] as const) {
  test(`etcdctl lock leaves the queue when ${signal} arrives while it waits`, async () => {
    const holder = etcdctl(member.endpoint, "lock", "l");
    await until(() => holder.out() !== "", atIntervals);
    const waiter = etcdctl(member.endpoint, "lock", "l");
    await until(async () => (await queueLength()) === 2, atIntervals);
    waiter.child.kill(signal);
    // The log also shows the call that the signal interrupted.
    assert.match(await waiter.exited, /^1 .*Error: context canceled\n$/s);
    assert.equal(await queueLength(), 1);
    holder.child.kill(signal);
    assert.equal(await holder.exited, "0 ");
    assert.equal(await queueLength(), 0);
  });
}

test("etcdctl lock can be interrupted while it connects", async () => {
  const { client } = await freePorts();
  const waiter = etcdctl(`127.0.0.1:${client}`, "--debug", "lock", "l");
  // etcdctl logs its settings before it connects.
  await until(() => waiter.err() !== "", atIntervals);
  waiter.child.kill("SIGINT");
  // Connection log lines appear before and after the error.
  assert.match(await waiter.exited, /^1 .*\nError: context canceled\n/s);
});

test("other commands exit immediately on a signal", async () => {
  const { client } = await freePorts();
  const get = etcdctl(`127.0.0.1:${client}`, "--debug", "--command-timeout=60s", "get", "a");
  await until(() => get.err() !== "", atIntervals);
  get.child.kill("SIGTERM");
  assert.match(await get.exited, /^SIGTERM /);
});
