// Overwrites a few keys as fast as several clients can, producing many times the quota in history
// while all cores are busy. Auto-maintenance must reclaim space in time. No put may be rejected,
// and afterward there must be no alarm and the file must be smaller than the quota.
//
//   npm run test:e2e -- flood [NAME …]  one, small, many, tight, three, large, steady; default: all
//
// `steady` writes 20 MB/s for five minutes on an otherwise idle host, to measure the worst put
// latency. `hour` does the same for an hour, and runs only if named. As a baseline, each minute's
// report includes the slowest synchronous 4 KB write to the same disk.

import { type ChildProcess, spawn } from "node:child_process";
import { constants, mkdtempSync, readFileSync, rmSync, statSync } from "node:fs";
import { open } from "node:fs/promises";
import { availableParallelism, tmpdir } from "node:os";
import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { bytes } from "../../src/client/rpc/bytes.ts";
import { Client } from "../../src/client/rpc/client.ts";
import { killOnExit } from "../support/kill-on-exit.ts";
import { OUR_ETCD } from "../support/member-process.ts";
import { type MemberConfig, ProcessCluster } from "../support/process-cluster.ts";
import { atIntervals, until } from "../support/until.ts";

const KB = 1000;
const MIB = 1 << 20;
const START_TIMEOUT_MS = 120_000;
/** How long an alarm may last after the writes stop. */
const ALARM_MS = 5000;
/** How long the file may exceed the quota after the writes stop. Rest begins after a minute. */
const SHRINK_MS = 120_000;

interface Flood {
  readonly members: number;
  readonly quotaBytes: number;
  readonly clients: number;
  readonly keys: number;
  readonly valueBytes: number;
  readonly puts: number;
  /** The interval between puts. By default, clients write as fast as they can on busy cores. */
  readonly everyMs?: number;
}

const defaults = { members: 1, quotaBytes: 100 * MIB, clients: 10, keys: 100 };
const steady = {
  members: 1,
  quotaBytes: 2048 * MIB,
  clients: 20,
  keys: 2000,
  valueBytes: 100 * KB,
  everyMs: 5,
};
const FLOODS: Readonly<Record<string, Flood>> = {
  one: { ...defaults, quotaBytes: 24 * MIB, clients: 1, keys: 1, valueBytes: 250 * KB, puts: 600 },
  small: { ...defaults, valueBytes: 10 * KB, puts: 40_000 },
  many: { ...defaults, valueBytes: 100 * KB, puts: 6000 },
  tight: { ...defaults, quotaBytes: 24 * MIB, keys: 10, valueBytes: 250 * KB, puts: 6000 },
  three: { ...defaults, members: 3, valueBytes: 100 * KB, puts: 6000 },
  large: { ...defaults, members: 3, keys: 10, valueBytes: 1000 * KB, puts: 600 },
  steady: { ...steady, puts: 60_000 },
  hour: { ...steady, puts: 720_000 },
};

/** Keeps two threads per core busy. */
function startBusyLoops(): ChildProcess[] {
  return Array.from({ length: 2 * availableParallelism() }, () => {
    const loop = spawn(process.execPath, ["-e", "for (;;);"], { stdio: "ignore" });
    killOnExit(loop);
    return loop;
  });
}

/** Appends each put's latency to `latenciesMs`. Returns the error counts by message. */
async function write(load: Flood, endpoints: readonly string[], latenciesMs: number[]) {
  const { clients, keys, valueBytes, puts, everyMs = 0 } = load;
  const errors = new Map<string, number>();
  let next = 0;
  const connect = async (at: number): Promise<Client> => {
    const client = new Client({ endpoints: [endpoints[at % endpoints.length]!] });
    await client.maintenance.status({});
    return client;
  };
  // The first puts would otherwise include the time that all clients need to connect.
  const connected = await Promise.all(Array.from({ length: clients }, (_, at) => connect(at)));
  const firstMs = performance.now();
  const writer = async (client: Client): Promise<void> => {
    while (next < puts) {
      const dueMs = firstMs + next * everyMs;
      const key = bytes(`key${next++ % keys}`);
      if (dueMs > performance.now()) await sleep(dueMs - performance.now());
      const startMs = performance.now();
      try {
        await client.kv.put({ key, value: new Uint8Array(valueBytes).fill(next) });
      } catch (error) {
        const { message } = error as Error;
        errors.set(message, (errors.get(message) ?? 0) + 1);
      }
      latenciesMs.push(performance.now() - startMs);
    }
    client.close();
  };
  await Promise.all(connected.map(writer));
  return errors;
}

/** Appends the latencies of small synchronous writes to `latenciesMs` until aborted. */
async function probeDisk(
  directory: string,
  latenciesMs: number[],
  signal: AbortSignal,
): Promise<void> {
  const { O_CREAT, O_DSYNC, O_WRONLY } = constants;
  const file = await open(join(directory, "probe"), O_CREAT | O_DSYNC | O_WRONLY);
  const page = new Uint8Array(4096);
  for (; !signal.aborted; await sleep(20)) {
    const startMs = performance.now();
    await file.write(page, 0, page.length, 0);
    latenciesMs.push(performance.now() - startMs);
  }
  await file.close();
}

const formatMax = (latenciesMs: readonly number[]): string =>
  `${latenciesMs.reduce((a, b) => Math.max(a, b), 0).toFixed()} ms`;

/** Prints the largest file size, put latency and disk latency once a minute. */
function reportMinutes(
  cluster: ProcessCluster,
  latenciesMs: readonly number[],
  diskMs: number[],
): NodeJS.Timeout {
  let [seconds, fileBytes, reported] = [0, 0, 0];
  return setInterval(() => {
    for (const { config } of cluster.members) {
      fileBytes = Math.max(fileBytes, statSync(join(config.dataDir, "member/snap/db")).size);
    }
    if (++seconds % 60 !== 0) return;
    const [put, disk] = [latenciesMs.slice(reported), diskMs.splice(0)].map(formatMax);
    console.log(`  minute ${seconds / 60}: file ${toMib(fileBytes)} MiB, put ${put}, disk ${disk}`);
    [fileBytes, reported] = [0, latenciesMs.length];
  }, 1000);
}

async function flood(name: string, load: Flood): Promise<boolean> {
  const directory = mkdtempSync(join(tmpdir(), "quorate-flood-"));
  const cluster = await ProcessCluster.create(directory, Array(load.members).fill(OUR_ETCD));
  for (const member of cluster.members) {
    member.start([`--quota-backend-bytes=${load.quotaBytes}`]);
  }
  const client = new Client({ endpoints: cluster.endpoints });
  try {
    await cluster.untilHealthy(START_TIMEOUT_MS);
    const startMs = performance.now();
    const latenciesMs: number[] = [];
    const diskMs: number[] = [];
    const end = new AbortController();
    const reports = reportMinutes(cluster, latenciesMs, diskMs);
    const [errors] = await Promise.all([
      write(load, cluster.endpoints, latenciesMs).finally(() => end.abort()),
      probeDisk(directory, diskMs, end.signal),
    ]);
    clearInterval(reports);
    latenciesMs.sort((a, b) => a - b);
    const seconds = (performance.now() - startMs) / 1000;
    await sleep(ALARM_MS);
    const { alarms } = await client.maintenance.alarm({});
    const isSmall = await until(
      async () => (await sizesOf(cluster)).every((size) => size < load.quotaBytes),
      { ...atIntervals, waitMs: SHRINK_MS },
    ).then(
      () => true,
      () => false,
    );
    const percentile = (fraction: number): string =>
      latenciesMs[Math.floor(fraction * (latenciesMs.length - 1))]!.toFixed();
    console.log(
      `${name}: ${load.puts} puts of ${load.valueBytes / KB} KB in ${seconds.toFixed(1)} s, ` +
        `p50 ${percentile(0.5)}, p99 ${percentile(0.99)}, longest ${percentile(1)} ms; ` +
        `files ${(await sizesOf(cluster)).map(toMib)} MiB; ${alarms.length} alarms`,
    );
    for (const [message, count] of errors) console.log(`  ${count} × ${message}`);
    for (const { config } of cluster.members) console.log(`  ${config.name}: ${actionsOf(config)}`);
    return errors.size === 0 && alarms.length === 0 && isSmall;
  } finally {
    client.close();
    await cluster.close();
    rmSync(directory, { recursive: true });
  }
}

/** Returns the size of each member's database. */
function sizesOf({ endpoints }: ProcessCluster): Promise<number[]> {
  const sizes = endpoints.map(async (endpoint) => {
    const client = new Client({ endpoints: [endpoint] });
    try {
      return (await client.maintenance.status({})).dbSize;
    } finally {
      client.close();
    }
  });
  return Promise.all(sizes);
}

/** Returns what auto-maintenance has done, as "12 × compact done, 1 × disarm done". */
function actionsOf({ dataDir }: MemberConfig): string {
  const log = readFileSync(`${dataDir}.log`, "utf8");
  const counts = new Map<string, number>();
  const lines = log.matchAll(/"msg":"auto-maintenance","action":"([a-z]+)".*?"result":"([^"]+)"/g);
  for (const [, action, result] of lines) {
    const label = `${action} ${result}`;
    counts.set(label, (counts.get(label) ?? 0) + 1);
  }
  return [...counts].map(([label, count]) => `${count} × ${label}`).join(", ");
}

const toMib = (size: number): string => (size / MIB).toFixed();

const names =
  process.argv.length > 3
    ? process.argv.slice(3)
    : Object.keys(FLOODS).filter((name) => name !== "hour");
for (const name of names) {
  const load = FLOODS[name]!;
  const loops = load.everyMs === undefined ? startBusyLoops() : [];
  if (!(await flood(name, load))) process.exitCode = 1;
  for (const loop of loops) loop.kill();
}
