// Moves a data directory with a varied history from Quorate to etcd and back. After each move, the
// new server must return the same hashes as the previous one.

import assert from "node:assert/strict";
import { spawnSync } from "node:child_process";
import { join } from "node:path";
import { test } from "node:test";
import type { Client } from "../../src/client/rpc/client.ts";
import { stockBinaries } from "../../tools/stock.ts";
import { MemberProcess, OUR_ETCD } from "../support/member-process.ts";
import { runMixedLoad } from "../support/mixed-load.ts";
import { freePorts } from "../support/ports.ts";
import { scaled } from "../support/scale.ts";
import { temporaryDirectory } from "../support/temporary-directory.ts";
import { atIntervals, until } from "../support/until.ts";

const OPERATIONS = scaled(3000, 10_000);
const root = temporaryDirectory("swap");

/** Returns the current revision and hash, and the hashes of a few uncompacted older revisions. */
async function hashes(client: Client): Promise<unknown[]> {
  const now = await client.maintenance.hashKV({ revision: 0 });
  const all: unknown[] = [now.header!.revision, now.hash, now.compactRevision];
  for (const back of [1, 5, 17]) {
    const revision = now.header!.revision - back;
    if (revision <= now.compactRevision) continue;
    all.push((await client.maintenance.hashKV({ revision })).hash);
  }
  return all;
}

test("a data directory moves from Quorate to etcd 3.7 and back with the same hashes", {
  timeout: 600_000,
}, async () => {
  const { etcd, bbolt } = stockBinaries("3.7");
  const dataDir = join(root, "three-seven");
  const ports = await freePorts();
  let expected: unknown[] | undefined;
  for (const [round, program] of [OUR_ETCD, etcd!, OUR_ETCD].entries()) {
    const member = await MemberProcess.start(program, dataDir, ports);
    if (expected !== undefined) assert.deepEqual(await hashes(member.client), expected);
    if (round < 2) await runMixedLoad(member.client, round + 1, OPERATIONS);
    expected = await hashes(member.client);
    await member.stop();
    const check = spawnSync(bbolt!, ["check", join(dataDir, "member/snap/db")]);
    assert.equal(check.status, 0, check.stdout.toString());
  }
});

test("etcd 3.6 can use a data directory after a downgrade, and Quorate can use it again", {
  timeout: 600_000,
}, async () => {
  const { etcd: older } = stockBinaries("3.6");
  const { etcdctl } = stockBinaries("3.7");
  const dataDir = join(root, "three-six");
  const ports = await freePorts();
  const ours = await MemberProcess.start(OUR_ETCD, dataDir, ports, ["--snapshot-count", "500"]);
  await runMixedLoad(ours.client, 3, OPERATIONS / 5);
  const expected = await hashes(ours.client);
  const args = ["--endpoints", ours.endpoint, "downgrade", "enable", "3.6"];
  const enable = spawnSync(etcdctl!, args, { encoding: "utf8" });
  assert.equal(enable.status, 0, enable.stderr);
  await untilStorageVersion(ours.client, "3.6.0");
  await ours.stop();

  const theirs = await MemberProcess.start(older!, dataDir, ports);
  assert.deepEqual(await hashes(theirs.client), expected);
  await runMixedLoad(theirs.client, 4, OPERATIONS / 5);
  const after36 = await hashes(theirs.client);
  await theirs.stop();

  const again = await MemberProcess.start(OUR_ETCD, dataDir, ports);
  assert.deepEqual(await hashes(again.client), after36);
  await again.stop();
});

async function untilStorageVersion(client: Client, version: string): Promise<void> {
  const isReached = async (): Promise<boolean> =>
    (await client.maintenance.status()).storageVersion === version;
  await until(isReached, { ...atIntervals, what: `storage version ${version}` });
}
