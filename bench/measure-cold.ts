// Measures put throughput right after startup, before V8 has optimized the hot paths. Every cluster
// is in this state after a rolling restart.

import { BenchCluster } from "./cluster-servers.ts";
import { median, type Result, runLoad } from "./loads.ts";
import { type Bench, type Row, rowsFor } from "./rows.ts";
import type { ServerKind } from "./servers.ts";

const PORT: Record<ServerKind, number> = { stock: 26300, quorate: 26400 };
const PUTS = 10_000;
/** The number of consecutive loads on the same cluster. */
const LOADS = 3;

export async function measureCold(bench: Bench): Promise<Row[]> {
  const results: Record<ServerKind, Result[][]> = { stock: [], quorate: [] };
  for (let round = 0; round < bench.rounds; round++) {
    for (const kind of ["stock", "quorate"] as const) {
      process.stderr.write(`3 members without warm-up, ${kind} …\n`);
      const cluster = await BenchCluster.start(kind, bench.binaries, PORT[kind]);
      const loadFlags = ["--clients=100", "--conns=10", `--total=${PUTS}`];
      const what = [
        "put",
        ...loadFlags,
        "--key-size=8",
        "--val-size=256",
        "--key-space-size=100000",
      ];
      const args = ["--precise", `--endpoints=${cluster.endpoints.join(",")}`, ...what];
      const loads: Result[] = [];
      for (let n = 0; n < LOADS; n++) {
        loads.push(await runLoad(cluster, { binary: bench.tools.benchmark, args, requests: PUTS }));
      }
      results[kind].push(loads);
      await cluster.stop();
    }
  }
  return Array.from({ length: LOADS }, (_, n) => {
    const rate = (kind: ServerKind): number =>
      median(results[kind].map((loads) => loads[n]!.requestsPerSecond));
    const row = rowsFor(
      `Put without warm-up, 3 members, requests ${n * PUTS + 1} to ${(n + 1) * PUTS}`,
    );
    return row("throughput", "ops/s", rate, { atLeast: 2 });
  });
}
