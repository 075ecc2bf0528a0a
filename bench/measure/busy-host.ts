// Measures the write latency of a young, lightly loaded cluster whose host is shared with other
// processes. Linux shares the CPU among threads, so this depends on the work of a member's busiest
// thread. Each round starts new members, because V8 has optimized little of their code.

import { spawn } from "node:child_process";
import { availableParallelism } from "node:os";
import { setTimeout as sleep } from "node:timers/promises";
import { type Bench, type Row, rowsFor } from "../analysis/rows.ts";
import { BenchCluster } from "../harness/cluster-servers.ts";
import { alternate, startPacedPuts } from "../harness/loads.ts";
import type { ServerKind } from "../harness/servers.ts";

const BUSY_PROCESSES_PER_CORE = 4;
/** 400 writes, of which the four slowest are above the p99. */
const ROUND_SECONDS = 20;

export async function measureBusyHost(bench: Bench): Promise<Row[]> {
  const samplesOf = await alternate(bench.rounds, (kind) => measureRound(bench, kind));
  const row = rowsFor(
    `20 puts/s of 2 KB beside ${BUSY_PROCESSES_PER_CORE} busy processes per core`,
  );
  return [
    row("p50 latency", "ms", samplesOf("p50Ms"), { maxRatio: 2 }),
    row("p99 latency", "ms", samplesOf("p99Ms"), { maxRatio: 2 }),
  ];
}

async function measureRound({ binaries, tools, scale }: Bench, kind: ServerKind) {
  process.stderr.write(`busy host, ${kind} …\n`);
  const cluster = await BenchCluster.start(kind, binaries);
  // The timeout ends them even if this process is killed.
  const neighbors = Array.from({ length: BUSY_PROCESSES_PER_CORE * availableParallelism() }, () =>
    spawn("timeout", [`${3 * ROUND_SECONDS}`, "sh", "-c", "while :; do :; done"], {
      stdio: "ignore",
    }),
  );
  try {
    const leader = cluster.endpoints[await cluster.leaderIndex()];
    const flags = [`--endpoint=${leader}`, "--rate=20", "--val-size=2000"];
    const stopPuts = await startPacedPuts(tools.load, flags);
    await sleep(1000 * ROUND_SECONDS * scale);
    const endUnixMs = Date.now();
    return { p50Ms: await stopPuts(0, endUnixMs, 0.5), p99Ms: await stopPuts(0, endUnixMs) };
  } finally {
    for (const neighbor of neighbors) neighbor.kill();
    await cluster.stop();
  }
}
