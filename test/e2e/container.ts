// Runs one member, then three, in cgroups limited to 256 MB. They must accept an import of large
// values at full speed, reject small keys once the index fills their memory, and restart after a
// SIGKILL, all without being OOM-killed.
//
//   npm run test:e2e -- container [MEMBERS]      needs root to create cgroups

import assert from "node:assert/strict";
import { existsSync, mkdirSync, mkdtempSync, rmdirSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { basename, join } from "node:path";
import { bytes } from "../../src/client/rpc/bytes.ts";
import { Client } from "../../src/client/rpc/client.ts";
import { memoryExhausted } from "../../src/server/admission/memory-admission.ts";
import { OUR_ETCD } from "../support/member-process.ts";
import { ProcessCluster } from "../support/process-cluster.ts";

const LIMIT_BYTES = 256 << 20;
const LARGE_VALUES = 50_000;
const WRITERS = 10;
const KEYS_PER_TXN = 100;
const START_TIMEOUT_MS = 120_000;
const IS_CGROUP_V1 = existsSync("/sys/fs/cgroup/memory");

/** Creates a cgroup, and a wrapper script that runs a member in it. */
function createCgroup(directory: string, index: number): { group: string; program: string } {
  const group = `/sys/fs/cgroup/${IS_CGROUP_V1 ? "memory/" : ""}${basename(directory)}-${index}`;
  mkdirSync(group);
  const limit = IS_CGROUP_V1 ? "memory.limit_in_bytes" : "memory.max";
  writeFileSync(join(group, limit), `${LIMIT_BYTES}`);
  const program = join(directory, `etcd-${index}`);
  const script = `#!/bin/sh\necho $$ > ${group}/cgroup.procs && exec "${OUR_ETCD}" "$@"\n`;
  writeFileSync(program, script, { mode: 0o755 });
  return { group, program };
}

/** Writes new keys until there are `maxCount` or memory is full. Returns how many were written. */
async function write(client: Client, valueBytes: number, maxCount: number): Promise<number> {
  const value = new Uint8Array(valueBytes);
  let [next, written] = [0, 0];
  const writer = async (): Promise<void> => {
    while (next < maxCount) {
      const success = Array.from({ length: KEYS_PER_TXN }, () => {
        return { requestPut: { key: bytes(`key/${valueBytes}/${next++}`), value } };
      });
      try {
        await client.kv.txn({ success });
      } catch (error) {
        if (!(error as Error).message.includes(memoryExhausted.message)) throw error;
        next = maxCount;
        return;
      }
      written += KEYS_PER_TXN;
    }
  };
  await Promise.all(Array.from({ length: WRITERS }, writer));
  return written;
}

async function runScenario(cluster: ProcessCluster, client: Client): Promise<void> {
  const start = async (): Promise<void> => {
    for (const member of cluster.members) member.start();
    await cluster.untilHealthy(START_TIMEOUT_MS);
  };
  await start();
  const large = await write(client, 10_000, LARGE_VALUES);
  assert.equal(large, LARGE_VALUES, "keys that fit were rejected");
  console.log(`  ${large} values of 10 KB were written`);
  const small = await write(client, 64, Number.POSITIVE_INFINITY);
  console.log(`  after ${small} small keys, new keys are rejected`);
  await client.kv.put({ key: bytes("key/64/0"), value: bytes("changed") });
  await cluster.untilHealthy(START_TIMEOUT_MS);
  for (const member of cluster.members) await member.stop();
  await start();
  const all = { key: bytes("key/"), rangeEnd: bytes("key0"), countOnly: true };
  assert.equal((await client.kv.range(all)).count, large + small);
  console.log("  after kill -9 all keys are present");
}

for (const size of process.argv[3] === undefined ? [1, 3] : [Number(process.argv[3])]) {
  console.log(size === 1 ? "one member" : `${size} members`);
  const directory = mkdtempSync(join(tmpdir(), "quorate-container-"));
  const containers = Array.from({ length: size }, (_, index) => createCgroup(directory, index));
  const programs = containers.map(({ program }) => program);
  const cluster = await ProcessCluster.create(directory, programs);
  const client = new Client({ endpoints: cluster.endpoints });
  try {
    await runScenario(cluster, client);
  } finally {
    client.close();
    await cluster.close();
    for (const { group } of containers) rmdirSync(group);
    rmSync(directory, { recursive: true });
  }
}
