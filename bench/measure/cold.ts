// Measures servers that have just started, before V8 has optimized the hot paths. Test suites run
// in this state all the time, and so does every cluster after a rolling restart.

import { mkdtempSync, readdirSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { stockBinaries } from "../../tools/stock.ts";
import { type Bench, type Row, rowsFor } from "../analysis/rows.ts";
import { BenchCluster } from "../harness/cluster-servers.ts";
import { capture, median, runLoad } from "../harness/loads.ts";
import { put, USER } from "../harness/scenarios.ts";
import { cpuSeconds, KINDS, type ServerKind, startServer } from "../harness/servers.ts";

const PORT: Record<ServerKind, number> = { stock: 26300, quorate: 26400 };
const SEQUENTIAL_PUTS = 1000;
const CLUSTER_PUTS = 10_000;
/** The number of consecutive loads on the same cluster. */
const CLUSTER_LOADS = 3;
const REBUILT_KEYS = 1_000_000;
/** The CPU limits of Bitnami's two smallest resource presets. */
const MILLICORES = [150, 375];
/** A process that has used up its CPU quota is throttled until the end of this period. */
const THROTTLING_PERIOD_MS = 100;

/** Measures the CPU time of a new member from exec to the end of 1,000 sequential puts. */
export async function measureFirstPuts(bench: Bench): Promise<Row[]> {
  const workload = "Startup and 1,000 sequential puts";
  const medianOf = await alternate(bench, workload, async (kind) => {
    const server = await startServer({ kind, binaries: bench.binaries, port: PORT[kind] });
    const startupMs = 1000 * server.cpuSeconds();
    await runLoad(
      server,
      put(bench.tools, server.endpoint, /* clients */ 1, /* conns */ 1, SEQUENTIAL_PUTS),
    );
    const sample = [1000 * server.cpuSeconds(), startupMs, server.peakBytes() / 1e6];
    await server.stop();
    return sample;
  });
  const row = rowsFor(workload);
  return [
    row("CPU time", "ms", medianOf(0), { maxRatio: 1.25 }),
    row("CPU time of startup alone", "ms", medianOf(1)),
    row("peak RSS", "MB", medianOf(2)),
  ];
}

export async function measureNewCluster(bench: Bench): Promise<Row[]> {
  const workload = "Put without warm-up, 3 members";
  const medianOf = await alternate(bench, workload, async (kind) => {
    const cluster = await BenchCluster.start(kind, bench.binaries);
    const load = put(
      bench.tools,
      cluster.endpoints.join(","),
      /* clients */ 100,
      /* conns */ 10,
      CLUSTER_PUTS,
    );
    const rates: number[] = [];
    while (rates.length < CLUSTER_LOADS)
      rates.push((await runLoad(cluster, load)).requestsPerSecond);
    await cluster.stop();
    return rates;
  });
  return Array.from({ length: CLUSTER_LOADS }, (_, n) => {
    const row = rowsFor(
      `${workload}, requests ${n * CLUSTER_PUTS + 1} to ${(n + 1) * CLUSTER_PUTS}`,
    );
    return row("throughput", "ops/s", medianOf(n), { minRatio: 1.5 });
  });
}

/** Measures what clients and operators wait for when members run in small pods. Needs root. */
export async function measureCpuLimits(bench: Bench): Promise<Row[]> {
  const rows: Row[] = [];
  for (const millicores of MILLICORES) {
    const workload = `3 new members with ${millicores} millicores each`;
    const medianOf = await alternate(bench, workload, async (kind) => {
      // Logging is a part of the cost of startup.
      const options = { millicores, flags: ["--log-level=info"] };
      const cluster = await BenchCluster.start(kind, bench.binaries, options);
      return sampleLimitedCluster(bench, cluster).finally(() => cluster.stop());
    });
    const row = rowsFor(workload);
    rows.push(
      row("p99 of the first 1,000 puts at 40/s", "ms", medianOf(0), { max: THROTTLING_PERIOD_MS }),
      row("p99 of the next 1,500", "ms", medianOf(1), { max: THROTTLING_PERIOD_MS }),
      row("restart of a follower, 2,000 entries behind", "ms", medianOf(2), { maxRatio: 2 }),
      row("CPU time of that restart", "ms", medianOf(3)),
      row("first login after the restart", "ms", medianOf(4)),
      row("CPU time of that login", "ms", medianOf(5), { maxRatio: 2 }),
    );
  }
  return rows;
}

/** @throws Error if a put fails, or the login does not succeed within etcdctl's default timeout */
async function sampleLimitedCluster({ tools }: Bench, cluster: BenchCluster): Promise<number[]> {
  const { members, endpoints } = cluster;
  const putP99Ms = async (targets: string[], total: number, ...flags: string[]) => {
    const load = put(tools, targets.join(","), /* clients */ 20, /* conns */ 2, total);
    const args = [...load.args, "--val-size=1000", "--key-space-size=500", ...flags];
    return (await runLoad(cluster, { ...load, args })).p99Ms;
  };
  const firstP99Ms = await putP99Ms(endpoints, 1000, "--rate=40");
  const nextP99Ms = await putP99Ms(endpoints, 1500, "--rate=40");
  await putP99Ms(endpoints, 6000);

  const leaderIndex = await cluster.leaderIndex();
  const leader = members[leaderIndex]!;
  const follower = members[(leaderIndex + 1) % members.length]!;
  const etcdctl = stockBinaries("3.7")["etcdctl"]!;
  await follower.stop("SIGKILL");
  await putP99Ms([leader.endpoint], 2000);
  await capture(etcdctl, [`--endpoints=${leader.endpoint}`, "user", "add", USER]);
  await capture(etcdctl, [`--endpoints=${leader.endpoint}`, "auth", "enable"]);

  const startMs = performance.now();
  follower.start();
  await follower.untilReady(async () => {
    // More frequent probes would use a noticeable part of the member's quota.
    await sleep(THROTTLING_PERIOD_MS);
    return (await follower.probe("/readyz")).status === 200;
  });
  const [readyMs, readyCpuMs] = [performance.now(), 1000 * cpuSeconds(follower.pid)];
  await capture(etcdctl, [`--endpoints=${follower.endpoint}`, `--user=${USER}`, "get", "key"]);
  const login = [performance.now() - readyMs, 1000 * cpuSeconds(follower.pid) - readyCpuMs];
  return [firstP99Ms, nextP99Ms, readyMs - startMs, readyCpuMs, ...login];
}

/** Measures startup without an index checkpoint, as after a migration from etcd or a restore. */
export async function measureIndexRebuild(bench: Bench): Promise<Row[]> {
  const dataDir = mkdtempSync(join(tmpdir(), "quorate-bench-rebuild-"));
  const start = (kind: ServerKind) =>
    startServer({ kind, binaries: bench.binaries, port: PORT[kind], dataDir });
  const writer = await start("quorate");
  const data = [`--keys=${REBUILT_KEYS}`, "--val-size=64", "--scatter", "--clients=10"];
  await capture(bench.tools.load, ["fill", `--endpoint=${writer.endpoint}`, ...data]);
  await writer.stop();
  const workload = "Index rebuild, 1M keys of 64 B";
  const medianOf = await alternate(bench, workload, async (kind) => {
    const memberDir = join(dataDir, "data", "member");
    for (const name of readdirSync(memberDir)) {
      if (name.startsWith("quorate-index-")) rmSync(join(memberDir, name));
    }
    const server = await start(kind);
    const sample = [REBUILT_KEYS / (server.startedAfterMs / 1000), 1000 * server.cpuSeconds()];
    await server.stop();
    return sample;
  });
  rmSync(dataDir, { recursive: true });
  const row = rowsFor(workload);
  return [
    row("throughput", "records/s", medianOf(0), { minRatio: 3 }),
    row("CPU time", "ms", medianOf(1)),
  ];
}

/** Runs `measure` for both servers in each round. Returns the medians, by index into its result. */
async function alternate(
  bench: Bench,
  workload: string,
  measure: (kind: ServerKind) => Promise<number[]>,
): Promise<(index: number) => (kind: ServerKind) => number> {
  process.stderr.write(`${workload} …\n`);
  const samples: Record<ServerKind, number[][]> = { stock: [], quorate: [] };
  for (let round = 0; round < bench.rounds; round++) {
    for (const kind of KINDS) samples[kind].push(await measure(kind));
  }
  return (index) => (kind) => median(samples[kind].map((sample) => sample[index]!));
}
