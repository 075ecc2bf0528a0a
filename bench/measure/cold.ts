// Measures servers that have just started, before V8 has optimized the hot paths. Test suites run
// in this state all the time, and so does every cluster after a rolling restart.

import { mkdtempSync, readdirSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { stockBinaries } from "../../tools/stock.ts";
import { type Bench, type Row, rowsFor } from "../analysis/rows.ts";
import { BenchCluster } from "../harness/cluster-servers.ts";
import { alternate, capture, runLoad } from "../harness/loads.ts";
import { put, USER } from "../harness/scenarios.ts";
import { cpuSeconds, type ServerKind, startServer } from "../harness/servers.ts";

const PORT: Record<ServerKind, number> = { stock: 26300, quorate: 26400 };
const SEQUENTIAL_PUTS = 1000;
const CLUSTER_PUTS = 10_000;
const REBUILT_KEYS = 1_000_000;
/** The CPU limit of Bitnami's smallest resource preset. */
const MILLICORES = 150;
/** A process that has used up its CPU quota is throttled until the end of this period. */
const THROTTLING_PERIOD_MS = 100;

/** Measures the CPU time of a new member from exec to the end of 1,000 sequential puts. */
export async function measureFirstPuts(bench: Bench): Promise<Row[]> {
  const workload = "Startup and 1,000 sequential puts";
  const samplesOf = await alternate(bench.rounds, async (kind) => {
    const server = await startServer({ kind, binaries: bench.binaries, port: PORT[kind] });
    const startupMs = 1000 * server.cpuSeconds();
    await runLoad(
      server,
      put(bench.tools, server.endpoint, /* clients */ 1, /* conns */ 1, SEQUENTIAL_PUTS),
    );
    const sample = {
      cpuMs: 1000 * server.cpuSeconds(),
      startupMs,
      peakMegabytes: server.peakBytes() / 1e6,
    };
    await server.stop();
    return sample;
  });
  const row = rowsFor(workload);
  return [
    row("CPU time", "ms", samplesOf("cpuMs"), { maxRatio: 1.25 }),
    row("CPU time of startup alone", "ms", samplesOf("startupMs")),
    row("peak RSS", "MB", samplesOf("peakMegabytes")),
  ];
}

export async function measureNewCluster(bench: Bench): Promise<Row[]> {
  const samplesOf = await alternate(bench.rounds, async (kind) => {
    const cluster = await BenchCluster.start(kind, bench.binaries);
    const load = put(
      bench.tools,
      cluster.endpoints.join(","),
      /* clients */ 100,
      /* conns */ 10,
      CLUSTER_PUTS,
    );
    const first = (await runLoad(cluster, load)).requestsPerSecond;
    const second = (await runLoad(cluster, load)).requestsPerSecond;
    await cluster.stop();
    return { first, second };
  });
  const row = rowsFor("Put without warm-up, 3 members");
  return [
    row("throughput of the first 10,000", "ops/s", samplesOf("first"), { minRatio: 1.5 }),
    row("throughput of the next 10,000", "ops/s", samplesOf("second"), { minRatio: 1.5 }),
  ];
}

/** Measures what clients and operators wait for when members run in small pods. Needs root. */
export async function measureCpuLimits(bench: Bench): Promise<Row[]> {
  const workload = `3 new members with ${MILLICORES} millicores each`;
  const samplesOf = await alternate(bench.rounds, async (kind) => {
    process.stderr.write(`${workload}, ${kind} …\n`);
    // Logging is a part of the cost of startup.
    const options = { millicores: MILLICORES, flags: ["--log-level=info"] };
    const cluster = await BenchCluster.start(kind, bench.binaries, options);
    return sampleLimitedCluster(bench, cluster).finally(() => cluster.stop());
  });
  const row = rowsFor(workload);
  return [
    row("p99 of the first 1,000 puts at 40/s", "ms", samplesOf("p99Ms"), {
      max: THROTTLING_PERIOD_MS,
    }),
    row("restart of a follower, 2,000 entries behind", "ms", samplesOf("restartMs"), {
      maxRatio: 2,
    }),
    row("CPU time of that restart", "ms", samplesOf("restartCpuMs")),
    row("first login after the restart", "ms", samplesOf("loginMs")),
    row("CPU time of that login", "ms", samplesOf("loginCpuMs"), { maxRatio: 2 }),
  ];
}

/** @throws Error if a put fails, or the login does not succeed within etcdctl's default timeout */
async function sampleLimitedCluster({ tools, scale }: Bench, cluster: BenchCluster) {
  const { members, endpoints } = cluster;
  const putP99Ms = async (targets: string[], total: number, ...flags: string[]) => {
    const load = put(tools, targets.join(","), /* clients */ 20, /* conns */ 2, total);
    const args = [...load.args, "--val-size=1000", "--key-space-size=500", ...flags];
    return (await runLoad(cluster, { ...load, args })).p99Ms;
  };
  const p99Ms = await putP99Ms(endpoints, 1000 * scale, "--rate=40");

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
  return {
    p99Ms,
    restartMs: readyMs - startMs,
    restartCpuMs: readyCpuMs,
    loginMs: performance.now() - readyMs,
    loginCpuMs: 1000 * cpuSeconds(follower.pid) - readyCpuMs,
  };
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
  const samplesOf = await alternate(bench.rounds, async (kind) => {
    const memberDir = join(dataDir, "data", "member");
    for (const name of readdirSync(memberDir)) {
      if (name.startsWith("quorate-index-")) rmSync(join(memberDir, name));
    }
    const server = await start(kind);
    const sample = {
      rate: REBUILT_KEYS / (server.startedAfterMs / 1000),
      cpuMs: 1000 * server.cpuSeconds(),
    };
    await server.stop();
    return sample;
  });
  rmSync(dataDir, { recursive: true });
  const row = rowsFor(workload);
  return [
    row("throughput", "records/s", samplesOf("rate"), { minRatio: 3 }),
    row("CPU time", "ms", samplesOf("cpuMs")),
  ];
}
