// Benchmarks of a three-member cluster: throughput across all endpoints, failover time, a follower
// that must catch up, and throughput with a 20 ms round-trip time between members.

import { setTimeout as sleep } from "node:timers/promises";
import { type Bench, type Row, rowsFor } from "../analysis/rows.ts";
import { BenchCluster } from "../harness/cluster-servers.ts";
import {
  alternate,
  alternateLoads,
  capture,
  type Load,
  runLoad,
  startPacedPuts,
  warmUp,
} from "../harness/loads.ts";
import { KINDS, type ServerKind, withBothServers } from "../harness/servers.ts";

const KEYS = 100_000;
/**
 * A cluster needs a longer warm-up than a single member, because each member receives a third of
 * the requests and V8 is slow to optimize code that runs once per batch. Quorate used 4 times as
 * much CPU as the load generator after 40,000 puts, 2.2 times after 120,000, and a steady 1.9 times
 * after 240,000.
 */
const WARM_UP_SECONDS = 15;
/** The additional warm-up before each load. */
const LOAD_WARM_UP_SECONDS = 1.5;
const CATCH_UP_KEYS = 1_000_000;
const CATCH_UP_PUT_RATE = 500;
/** The time for which the puts run before the follower starts. */
const CATCH_UP_HEAD_START_MS = 3000;
const CATCH_UP_TIMEOUT_MS = 240_000;

interface ClusterLoad {
  readonly name: string;
  readonly command: "put" | "range";
  readonly clients: number;
  readonly conns: number;
  readonly minRateRatio: number;
  readonly maxCpuRatio: number | undefined;
}

const LOADS: readonly ClusterLoad[] = [
  {
    name: "Put, 100 clients, 3 members",
    command: "put",
    clients: 100,
    conns: 10,
    minRateRatio: 3,
    maxCpuRatio: 0.4,
  },
  {
    name: "Put, 1,000 clients, 3 members",
    command: "put",
    clients: 1000,
    conns: 100,
    minRateRatio: 3,
    maxCpuRatio: 0.4,
  },
  {
    name: "Put, 1 client, 3 members",
    command: "put",
    clients: 1,
    conns: 1,
    minRateRatio: 1.2,
    maxCpuRatio: undefined,
  },
  {
    name: "Linearizable range, 100 clients, 3 members",
    command: "range",
    clients: 100,
    conns: 10,
    minRateRatio: 2.5,
    maxCpuRatio: undefined,
  },
];

export function measureCluster(bench: Bench): Promise<Row[]> {
  const start = (kind: ServerKind) => BenchCluster.start(kind, bench.binaries);
  return withBothServers(start, async (clusters) => {
    const targetOf = (load: ClusterLoad) => (kind: ServerKind) => ({
      server: clusters[kind],
      load: (total: number) => loadOf(bench, clusters[kind], load, total),
      step: Math.min(1000, 100 * load.clients),
    });
    process.stderr.write("3 members, warm-up …\n");
    for (const kind of KINDS)
      await warmUp(targetOf(LOADS[0]!)(kind), WARM_UP_SECONDS * bench.scale);
    const rows: Row[] = [];
    for (const load of LOADS) {
      process.stderr.write(`${load.name} …\n`);
      const samplesOf = await alternateLoads(bench, targetOf(load), LOAD_WARM_UP_SECONDS);
      const row = rowsFor(load.name);
      rows.push(
        row("throughput", "ops/s", samplesOf("requestsPerSecond"), { minRatio: load.minRateRatio }),
        row("CPU per request", "µs", samplesOf("cpuMicros"), { maxRatio: load.maxCpuRatio }),
        row("p99 latency", "ms", samplesOf("p99Ms")),
      );
    }
    return rows;
  });
}

export function measureFailover(bench: Bench): Promise<Row[]> {
  const start = (kind: ServerKind) => BenchCluster.start(kind, bench.binaries);
  return withBothServers(start, async (clusters) => {
    const samplesOf = await alternate(bench.rounds, (kind) => failOver(clusters[kind]));
    const row = rowsFor("Leader killed with SIGKILL");
    return [row("time to next write", "ms", samplesOf("gapMs"), { maxRatio: 1 })];
  });
}

const RTT_MS = 20;
const RENEWED_LEASES = 10_000;

/** Exposes code paths that take one round trip per item, which loopback links would hide. */
export async function measureHighRtt(bench: Bench): Promise<Row[]> {
  const loads = [LOADS[1]!, LOADS[3]!];
  const rates: Record<ServerKind, number[]> = { stock: [], quorate: [] };
  const lost: Record<ServerKind, number[]> = { stock: [], quorate: [] };
  for (const kind of KINDS) {
    process.stderr.write(`3 members, ${RTT_MS} ms RTT, ${kind} …\n`);
    const cluster = await BenchCluster.start(kind, bench.binaries, { rttMs: RTT_MS });
    for (const load of loads) {
      const result = await runLoad(cluster, loadOf(bench, cluster, load, 100 * load.clients));
      rates[kind].push(result.requestsPerSecond);
    }
    const leader = await cluster.leaderIndex();
    for (const index of [leader, (leader + 1) % 3]) {
      const args = [
        `--endpoint=${cluster.endpoints[index]}`,
        `--total=${RENEWED_LEASES}`,
        "--ttl=10",
      ];
      const output = await capture(bench.tools.load, ["renew", ...args]);
      lost[kind].push((JSON.parse(output) as { lost: number }).lost);
    }
    await cluster.stop();
  }
  const renewal = rowsFor(`One client renews ${RENEWED_LEASES} leases, ${RTT_MS} ms RTT`);
  return [
    ...loads.map(({ name }, index) => {
      const row = rowsFor(`${name}, ${RTT_MS} ms RTT`);
      return row("throughput", "ops/s", (kind) => rates[kind][index]!, { minRatio: 0.9 });
    }),
    ...["the leader", "a follower"].map((member, index) =>
      renewal(`expired when connected to ${member}`, "leases", (kind) => lost[kind][index]!, {
        max: 0,
      }),
    ),
  ];
}

function loadOf(bench: Bench, cluster: BenchCluster, load: ClusterLoad, total: number): Load {
  const loadFlags = [`--clients=${load.clients}`, `--conns=${load.conns}`, `--total=${total}`];
  const what =
    load.command === "put"
      ? ["put", ...loadFlags, "--key-size=8", "--val-size=256", `--key-space-size=${KEYS}`]
      : ["range", "foo", "--consistency=l", ...loadFlags];
  const args = ["--precise", `--endpoints=${cluster.endpoints.join(",")}`, ...what];
  return { binary: bench.tools.benchmark, args, requests: total };
}

/** Returns the time from killing the leader to the next acknowledged write. */
async function failOver(cluster: BenchCluster): Promise<{ gapMs: number }> {
  const leader = await cluster.leaderIndex();
  const survivors = cluster.endpoints.filter((_, member) => member !== leader);
  const killedAt = performance.now();
  const dead = cluster.members[leader]!.stop("SIGKILL");
  const writes = survivors.map(writeOnce);
  await Promise.any(writes);
  const gapMs = performance.now() - killedAt;
  // A write that was still retrying when the cluster stops would never end.
  await Promise.all([dead, ...writes]);
  cluster.members[leader]!.start();
  await cluster.untilHealthy();
  return { gapMs };
}

async function writeOnce(endpoint: string): Promise<void> {
  const body = JSON.stringify({ key: btoa("gap"), value: btoa("closed") });
  for (;;) {
    try {
      const signal = AbortSignal.timeout(300);
      const response = await fetch(`http://${endpoint}/v3/kv/put`, {
        method: "POST",
        body,
        signal,
      });
      if (response.ok) return;
    } catch {
      // No leader yet.
    }
  }
}

export async function measureCatchUp(bench: Bench): Promise<Row[]> {
  const samplesOf = await alternate(bench.rounds, async (kind) => {
    process.stderr.write(`a follower catches up, ${kind} …\n`);
    const cluster = await BenchCluster.start(kind, bench.binaries);
    return catchUp(bench, cluster).finally(() => cluster.stop());
  });
  const row = rowsFor(`Follower catches up on 1M keys of 64 B at ${CATCH_UP_PUT_RATE} puts/s`);
  return [
    row("duration", "s", samplesOf("seconds")),
    row("p99 put latency", "ms", samplesOf("p99Ms"), { maxRatio: 1 }),
  ];
}

async function catchUp({ tools }: Bench, cluster: BenchCluster) {
  const stoppedIndex = ((await cluster.leaderIndex()) + 1) % 3;
  const live = `--endpoint=${cluster.endpoints.filter((_, index) => index !== stoppedIndex).join()}`;
  await cluster.members[stoppedIndex]!.stop("SIGKILL");
  await capture(tools.load, [
    "fill",
    live,
    `--keys=${CATCH_UP_KEYS}`,
    "--val-size=64",
    "--clients=20",
  ]);
  const stopPuts = await startPacedPuts(tools.load, [live, `--rate=${CATCH_UP_PUT_RATE}`]);
  await sleep(CATCH_UP_HEAD_START_MS);
  const startUnixMs = Date.now();
  cluster.members[stoppedIndex]!.start();
  await untilCaughtUp(cluster, stoppedIndex);
  const endUnixMs = Date.now();
  return {
    seconds: (endUnixMs - startUnixMs) / 1000,
    p99Ms: await stopPuts(startUnixMs, endUnixMs),
  };
}

async function untilCaughtUp(cluster: BenchCluster, laggingIndex: number): Promise<void> {
  const deadline = performance.now() + CATCH_UP_TIMEOUT_MS;
  while (performance.now() < deadline) {
    try {
      const [lagging, other] = await Promise.all([
        cluster.status(laggingIndex),
        cluster.status((laggingIndex + 1) % 3),
      ]);
      // An error response has no index, which counts as 0.
      if (other.appliedIndex > 0 && lagging.appliedIndex >= other.appliedIndex - 100) return;
    } catch {
      // Not listening yet.
    }
    await sleep(50);
  }
  throw new Error("the member did not catch up");
}
