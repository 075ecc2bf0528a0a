// Measures the effect of a million free pages on startup, which rebuilds the freelist, and on puts,
// whose commits allocate and free pages. Runs once for each --backend-bbolt-freelist-type.

import { join } from "node:path";
import { median, runLoad } from "./loads.ts";
import { withDataCopies } from "./measure-maintenance.ts";
import { type Bench, type Row, rowsFor } from "./rows.ts";
import { put } from "./scenarios.ts";
import { type ServerKind, startServer } from "./servers.ts";
import { spreadPages } from "./spread-pages.ts";

const PORT = 25790;
/** About 20,000 pages of records, which `STRIDE` spreads over a million pages. */
const DATA = { keys: 100_000, rounds: 1, valueBytes: 512 };
const STRIDE = 64;
const PUTS = 40_000;
const TYPES = ["map", "array"] as const;

export async function measureFreelist(bench: Bench): Promise<Row[]> {
  const emptySamples = (): Record<ServerKind, number[]> => ({ stock: [], quorate: [] });
  const started = { map: emptySamples(), array: emptySamples() };
  const rates = { map: emptySamples(), array: emptySamples() };
  let freeCount = 0;
  await withDataCopies(bench, DATA, async (kind, dataDir) => {
    freeCount = spreadPages(join(dataDir, "data/member/snap/db"), STRIDE);
    for (const type of TYPES) {
      process.stderr.write(`${freeCount} free pages, ${type} freelist, ${kind} …\n`);
      const flags = ["--backend-bbolt-freelist-type", type, "--quota-backend-bytes=-1"];
      const server = await startServer({
        kind,
        binaries: bench.binaries,
        port: PORT,
        dataDir,
        flags: kind === "quorate" ? [...flags, "--auto-maintenance=off"] : flags,
      });
      started[type][kind].push(server.startedAfterMs);
      const load = put(bench.tools, server.endpoint, /* clients */ 100, /* conns */ 10, PUTS);
      await runLoad(server, load);
      rates[type][kind].push((await runLoad(server, load)).requestsPerSecond);
      await server.stop();
    }
  });
  const millions = (freeCount / 1e6).toFixed(1);
  return TYPES.flatMap((type) => {
    const row = rowsFor(`${millions}M free pages, ${type} freelist`);
    return [
      row("put throughput", "ops/s", (kind) => median(rates[type][kind])),
      row("startup time", "ms", (kind) => median(started[type][kind])),
    ];
  });
}
