// Measures the cost of two kinds of watchers: a slow watcher that is 500,000 revisions behind, and
// 100,000 idle watchers on keys that are never written.

import { setTimeout as sleep } from "node:timers/promises";
import {
  type BackgroundProcess,
  startBackgroundProcess,
} from "../../test/support/background-process.ts";
import { type Bench, type Row, rowsFor } from "../analysis/rows.ts";
import { median, runLoad } from "../harness/loads.ts";
import { put } from "../harness/scenarios.ts";
import { type Server, type ServerKind, startServer } from "../harness/servers.ts";

const PORT = 25390;
const REVISIONS = 500_000;
const SECONDS = 5;
const IDLE = 100_000;
const STREAMS = 1_000;

/** Time for the servers to return freed memory to the OS. */
const SETTLE_MS = 10_000;

export async function measureWatchers(bench: Bench): Promise<Row[]> {
  return [...(await measureBehind(bench)), ...(await measureIdle(bench))];
}

async function measureBehind(bench: Bench): Promise<Row[]> {
  const without = { stock: 0, quorate: 0 };
  const behind = { stock: 0, quorate: 0 };
  for (const kind of ["stock", "quorate"] as const) {
    process.stderr.write(`puts with a watcher ${REVISIONS} revisions behind, ${kind} …\n`);
    const server = await startServer({ kind, binaries: bench.binaries, port: PORT });
    await runLoad(
      server,
      put(bench.tools, server.endpoint, /* clients */ 1000, /* conns */ 100, REVISIONS),
    );
    const rates: Record<"without" | "behind", number[]> = { without: [], behind: [] };
    // Run for a fixed time, because a fixed number of puts could take very long when throttled.
    const args = ["put", `--endpoint=${server.endpoint}`, `--seconds=${SECONDS}`];
    const puts = { binary: bench.tools.load, args, requests: 0 };
    const rate = async (): Promise<number> => (await runLoad(server, puts)).requestsPerSecond;
    for (let round = 0; round < bench.rounds; round++) {
      rates.without.push(await rate());
      const watcher = await startBackgroundProcess(bench.tools.load, [
        "behind",
        `--endpoint=${server.endpoint}`,
        "--conns=1",
      ]);
      rates.behind.push(await rate());
      const left = Number(await watcher.end());
      if (left < REVISIONS / 2) throw new Error(`the watcher is only ${left} revisions behind`);
    }
    await server.stop();
    without[kind] = median(rates.without);
    behind[kind] = median(rates.behind);
  }
  const row = rowsFor("Put with a watcher 500,000 revisions behind");
  const slowdown = (kind: ServerKind): number => without[kind] / behind[kind];
  return [
    row("throughput", "ops/s", behind),
    row("slowdown caused by the watcher", "×", slowdown, { max: 1.05 }),
  ];
}

async function measureIdle(bench: Bench): Promise<Row[]> {
  const resident = { stock: 0, quorate: 0 };
  for (const kind of ["stock", "quorate"] as const) {
    process.stderr.write(`${IDLE} idle watchers, ${kind} …\n`);
    const server = await startServer({ kind, binaries: bench.binaries, port: PORT });
    const background = await openIdle(bench, server);
    await sleep(SETTLE_MS);
    resident[kind] = server.memoryBytes().resident;
    await background.end();
    await server.stop();
  }
  const row = rowsFor("100,000 idle watchers on 1,000 streams");
  return [row("RSS", "MB", (kind) => resident[kind] / 1e6, { maxRatio: 1 })];
}

function openIdle(bench: Bench, server: Server): Promise<BackgroundProcess> {
  // Each of the ten connections carries 100 streams.
  const loadFlags = [`--streams=${STREAMS}`, `--total=${IDLE}`, "--conns=10"];
  return startBackgroundProcess(bench.tools.load, [
    "idle",
    `--endpoint=${server.endpoint}`,
    ...loadFlags,
  ]);
}
