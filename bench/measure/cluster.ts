// Benchmarks of a three-member cluster: throughput across all endpoints, failover time, a follower
// that must catch up on 1 GB, and throughput with a 20 ms round-trip time between members.

import { setTimeout as sleep } from "node:timers/promises";
import { type Bench, type Row, rowsFor, slowdownRow } from "../analysis/rows.ts";
import { BenchCluster } from "../harness/cluster-servers.ts";
import { alternateLoads, capture, type Load, median, runLoad, warmUp } from "../harness/loads.ts";
import { KINDS, type ServerKind, withBothServers } from "../harness/servers.ts";

const KEYS = 100_000;
const KILLS = 15;
/**
 * A cluster needs a longer warm-up than a single member, because each member receives a third of
 * the requests and V8 is slow to optimize code that runs once per batch. Quorate used 4 times as
 * much CPU as the load generator after 40,000 puts, 2.2 times after 120,000, and a steady 1.9 times
 * after 240,000.
 */
const WARM_UP_SECONDS = 15;
/** The additional warm-up before each load. */
const LOAD_WARM_UP_SECONDS = 1.5;
const GIGABYTE_KEYS = 1_000_000;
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
    for (const kind of KINDS) await warmUp(targetOf(LOADS[0]!)(kind), WARM_UP_SECONDS);
    const rows: Row[] = [];
    for (const load of LOADS) {
      process.stderr.write(`${load.name} …\n`);
      const medianOf = await alternateLoads(bench, targetOf(load), LOAD_WARM_UP_SECONDS);
      const row = rowsFor(load.name);
      rows.push(
        row("throughput", "ops/s", medianOf("requestsPerSecond"), { minRatio: load.minRateRatio }),
        row("CPU per request", "µs", medianOf("cpuMicros"), { maxRatio: load.maxCpuRatio }),
        row("p99 latency", "ms", medianOf("p99Ms")),
      );
    }
    return rows;
  });
}

export async function measureFailover(bench: Bench): Promise<Row[]> {
  const gapMs = { stock: 0, quorate: 0 };
  for (const kind of KINDS) {
    process.stderr.write(`failover, ${kind} …\n`);
    const cluster = await BenchCluster.start(kind, bench.binaries);
    gapMs[kind] = median(await failoverTimes(cluster).finally(() => cluster.stop()));
  }
  return [
    rowsFor("Leader killed with SIGKILL")("time to next write", "ms", gapMs, { maxRatio: 1 }),
  ];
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

/** Returns the times from killing the leader to the next acknowledged write, in milliseconds. */
async function failoverTimes(cluster: BenchCluster): Promise<number[]> {
  const failoverMs: number[] = [];
  for (let index = 0; index < KILLS; index++) {
    const leader = await cluster.leaderIndex();
    const survivors = cluster.endpoints.filter((_, member) => member !== leader);
    const killedAt = performance.now();
    const dead = cluster.members[leader]!.stop("SIGKILL");
    const writes = survivors.map(writeOnce);
    await Promise.any(writes);
    failoverMs.push(performance.now() - killedAt);
    // A write that was still retrying when the cluster stops would never end.
    await Promise.all([dead, ...writes]);
    cluster.members[leader]!.start();
    await cluster.untilHealthy();
  }
  return failoverMs;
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
  const rounds: Record<ServerKind, CatchUp[]> = { stock: [], quorate: [] };
  for (let round = 1; round <= bench.rounds; round++) {
    for (const kind of KINDS) {
      process.stderr.write(`follower catch-up of 1 GB, round ${round}, ${kind} …\n`);
      const cluster = await BenchCluster.start(kind, bench.binaries);
      rounds[kind].push(await catchUp(bench, cluster).finally(() => cluster.stop()));
    }
  }
  const medians = (field: keyof CatchUp) => ({
    stock: median(rounds.stock.map((round) => round[field])),
    quorate: median(rounds.quorate.map((round) => round[field])),
  });
  const workload = "Follower catches up on 1 GB at 1,000 puts/s";
  const row = rowsFor(workload);
  return [
    row("duration", "s", medians("seconds")),
    row("p99 put latency", "ms", medians("busyP99Ms"), { maxRatio: 1 }),
    slowdownRow(workload, medians("idleP99Ms"), medians("busyP99Ms"), /* max */ 3),
  ];
}

type CatchUp = Record<"seconds" | "idleP99Ms" | "busyP99Ms", number>;

async function catchUp(bench: Bench, cluster: BenchCluster): Promise<CatchUp> {
  const stoppedIndex = ((await cluster.leaderIndex()) + 1) % 3;
  const liveEndpoints = cluster.endpoints.filter((_, index) => index !== stoppedIndex);
  await cluster.members[stoppedIndex]!.stop("SIGKILL");
  const fill = [`--endpoint=${liveEndpoints[0]}`, `--keys=${GIGABYTE_KEYS}`, "--val-size=1000"];
  await capture(bench.tools.load, ["fill", ...fill, "--clients=20"]);
  const idle = await runLoad(cluster, steadyPuts(bench, liveEndpoints, 10));
  const startedAt = performance.now();
  cluster.members[stoppedIndex]!.start();
  const [busy, seconds] = await Promise.all([
    runLoad(cluster, steadyPuts(bench, liveEndpoints, 30)),
    untilCaughtUp(cluster, stoppedIndex).then(() => (performance.now() - startedAt) / 1000),
  ]);
  return { seconds, idleP99Ms: idle.p99Ms, busyP99Ms: busy.p99Ms };
}

function steadyPuts(bench: Bench, endpoints: readonly string[], seconds: number): Load {
  const total = 1000 * seconds;
  const loadFlags = ["--clients=20", "--conns=10", "--rate=1000", `--total=${total}`];
  const keys = ["--key-size=8", "--val-size=256", `--key-space-size=${KEYS}`];
  const args = ["--precise", `--endpoints=${endpoints.join(",")}`, "put", ...loadFlags, ...keys];
  return { binary: bench.tools.benchmark, args, requests: total };
}

async function untilCaughtUp(cluster: BenchCluster, laggingIndex: number): Promise<void> {
  const deadline = performance.now() + CATCH_UP_TIMEOUT_MS;
  while (performance.now() < deadline) {
    try {
      const [lagging, other] = await Promise.all([
        cluster.status(laggingIndex),
        cluster.status((laggingIndex + 1) % 3),
      ]);
      if (lagging.appliedIndex >= other.appliedIndex - 100) return;
    } catch {
      // Not listening yet.
    }
    await sleep(50);
  }
  throw new Error("the member did not catch up");
}
