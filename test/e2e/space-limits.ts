// Runs members in the smallest container and on the smallest volume that the space guide allows,
// with the default quota. Each workload continues until it has written three times the budget that
// made the members compact. No member may exit, and no write may fail for good.
//
//   npm run test:e2e -- space-limits [MEMBERS [WORKLOAD...]]      needs root

import assert from "node:assert/strict";
import { mkdtempSync, rmSync, statfsSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { humanSize } from "../../src/base/human-size.ts";
import { bytes } from "../../src/client/rpc/bytes.ts";
import { Client } from "../../src/client/rpc/client.ts";
import type { BackgroundProcess } from "../support/background-process.ts";
import { hold, mountDisk } from "../support/host-faults.ts";
import { OUR_ETCD } from "../support/member-process.ts";
import { ProcessCluster } from "../support/process-cluster.ts";

const MEMORY_BYTES = 256 << 20;
const MIN_VOLUME_BYTES = 1e9;
const BUDGET_MULTIPLE = 3;
const RECORD_OVERHEAD_BYTES = 30;
/** A write has failed for good if it still fails after this long. */
const RETRY_FOR_MS = 15_000;
const START_TIMEOUT_MS = 120_000;
const POLL_MS = 200;

interface Workload {
  readonly clients: number;
  /** An upper bound on the live data. */
  readonly liveBytes: number;
  /** Does one round of the client `id`. Returns the size of the records that it has written. */
  step(client: Client, id: number, round: number): Promise<number>;
}

const WORKLOADS: Readonly<Record<string, Workload>> = {
  // Every attempt to take the lock creates a key with a new name, and deletes it.
  lock: {
    clients: 200,
    liveBytes: 1e5,
    async step({ kv }, id, round) {
      const key = bytes(`/locks/${id}/${round}/`.padEnd(300, "x"));
      await kv.put({ key, lease: 1n });
      await kv.deleteRange({ key });
      return 2 * (key.length + RECORD_OVERHEAD_BYTES);
    },
  },
  queue: {
    clients: 4,
    liveBytes: 2e6,
    async step({ kv }, id, round) {
      const prefixOf = (at: number): string => `/queue/${id}/${`${at}`.padStart(9, "0")}/`;
      const keys = Array.from({ length: 100 }, (_, at) => `${prefixOf(round)}${at}`);
      await kv.txn({ success: keys.map((key) => putOf(key.padEnd(2000, "x"), 0)) });
      await kv.deleteRange({ key: bytes(prefixOf(0)), rangeEnd: bytes(prefixOf(round)) });
      return 2 * keys.length * (2000 + RECORD_OVERHEAD_BYTES);
    },
  },
  "hot-keys": {
    clients: 8,
    liveBytes: 1e5,
    async step({ kv }, id) {
      await kv.txn({ success: Array.from({ length: 100 }, (_, at) => putOf(`/${id}/${at}`, 8)) });
      return 100 * (14 + RECORD_OVERHEAD_BYTES);
    },
  },
  bursts: {
    clients: 1,
    liveBytes: 24e6,
    async step({ kv }) {
      const puts = Array.from({ length: 24 }, (_, at) => putOf(`/large/${at}`, 1e6).requestPut);
      const results = await Promise.allSettled(puts.map((put) => kv.put(put)));
      for (const result of results) if (result.status === "rejected") throw result.reason;
      return puts.length * 1e6;
    },
  },
};

function putOf(key: string, valueBytes: number) {
  return { requestPut: { key: bytes(key), value: new Uint8Array(valueBytes) } };
}

/** Returns the largest budget that a member has given as its reason to compact. */
function loggedBudget(cluster: ProcessCluster): { kind: string; sizeBytes: number } | undefined {
  const log = cluster.members.map((member) => member.log).join("");
  return [...log.matchAll(/of its (\w+) budget of ([\d.]+) ([kMG])B/g)]
    .map(([, kind, size, unit]) => ({
      kind: kind!,
      sizeBytes: Number(size) * 1000 ** (1 + "kMG".indexOf(unit!)),
    }))
    .sort((left, right) => right.sizeBytes - left.sizeBytes)[0];
}

async function runWorkload(cluster: ProcessCluster, workload: Workload): Promise<string> {
  const client = new Client({ endpoints: cluster.endpoints });
  const errors = new Map<string, number>();
  let [writtenBytes, minFreeBytes, isDone] = [0, Infinity, false];
  const write = async (id: number): Promise<void> => {
    for (let round = 0, succeededAtMs = Date.now(); !isDone; round++) {
      try {
        const sizeBytes = await workload.step(client, id, round);
        writtenBytes += sizeBytes;
        succeededAtMs = Date.now();
      } catch (error) {
        if (Date.now() - succeededAtMs > RETRY_FOR_MS) throw error;
        const { message } = error as Error;
        errors.set(message, 1 + (errors.get(message) ?? 0));
        await sleep(POLL_MS);
      }
    }
  };
  const observe = async (): Promise<void> => {
    while (!isDone) {
      await sleep(POLL_MS);
      for (const { config, isRunning } of cluster.members) {
        assert.ok(isRunning, `${config.name} has exited`);
        const { bavail, bsize } = statfsSync(config.dataDir);
        minFreeBytes = Math.min(minFreeBytes, bavail * bsize);
      }
      isDone = writtenBytes >= BUDGET_MULTIPLE * (loggedBudget(cluster)?.sizeBytes ?? Infinity);
    }
  };
  try {
    await client.lease.leaseGrant({ id: 1n, ttl: 3600 });
    const writers = Array.from({ length: workload.clients }, (_, id) => write(id));
    await Promise.all([observe(), ...writers]);
  } finally {
    isDone = true;
    client.close();
  }
  const { kind, sizeBytes } = loggedBudget(cluster)!;
  return [
    `wrote ${humanSize(writtenBytes)} with a ${kind} budget of ${humanSize(sizeBytes)}`,
    `at least ${humanSize(minFreeBytes)} stayed free`,
    ...[...errors].map(([message, count]) => `${count} retries after "${message}"`),
  ].join("; ");
}

const size = Number(process.argv[3] ?? 1);
for (const name of process.argv.length > 4 ? process.argv.slice(4) : Object.keys(WORKLOADS)) {
  const workload = WORKLOADS[name] ?? assert.fail(`unknown workload ${name}`);
  const directory = mkdtempSync(join(tmpdir(), "quorate-space-limits-"));
  const cluster = await ProcessCluster.create(directory, Array(size).fill(OUR_ETCD), {
    limits: { memoryBytes: MEMORY_BYTES },
    peerLinks: "direct",
  });
  const volumes: BackgroundProcess[] = [];
  try {
    for (const member of cluster.members) {
      const volumeBytes = MIN_VOLUME_BYTES + 5 * workload.liveBytes;
      const volume = await hold(mountDisk(member.config.dataDir, volumeBytes));
      volumes.push(volume);
      member.start();
    }
    await cluster.untilHealthy(START_TIMEOUT_MS);
    console.log(`${name}: ${await runWorkload(cluster, workload)}`);
  } finally {
    await cluster.close();
    for (const volume of volumes) await volume.end();
  }
  rmSync(directory, { recursive: true });
}
