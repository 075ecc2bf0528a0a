// Measures put latency while 10,000 leases with ten keys each expire together, relative to the
// latency before they expire.

import { type Bench, type Row, rowsFor } from "../analysis/rows.ts";
import { capture } from "../harness/loads.ts";
import { type ServerKind, startServer } from "../harness/servers.ts";

const PORT = 25290;
const LEASES = 10_000;
const TTL_SECONDS = 20;

/** In seconds: the p99 put latency before and during expiry, and the time to delete all keys. */
interface Measured {
  readonly before: number;
  readonly during: number;
  readonly took: number;
}

export async function measureLeases(bench: Bench): Promise<Row[]> {
  const measured = {} as Record<ServerKind, Measured>;
  for (const kind of ["stock", "quorate"] as const) {
    process.stderr.write(`expiry of ${LEASES} leases, ${kind} …\n`);
    const server = await startServer({ kind, binaries: bench.binaries, port: PORT });
    const loadFlags = [`--total=${LEASES}`, `--ttl=${TTL_SECONDS}`, "--conns=10", "--val-size=64"];
    const args = ["expire", `--endpoint=${server.endpoint}`, ...loadFlags];
    measured[kind] = JSON.parse(await capture(bench.tools.load, args)) as Measured;
    await server.stop();
  }
  const increase = (kind: ServerKind): number => measured[kind].during / measured[kind].before;
  const row = rowsFor("10,000 leases with 10 keys each expire");
  return [
    row("p99 put latency", "ms", (kind) => measured[kind].during * 1000),
    row("p99 relative to idle", "×", increase, { max: 3 }),
    row("time to delete all keys", "s", (kind) => measured[kind].took),
  ];
}
