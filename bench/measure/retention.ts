// Shows when --auto-compaction-retention is enough for etcd. One etcd member has the flag, one
// Quorate member has the defaults, and both get the same writes at the same times. The results
// are counts, so the host does not have to be idle.
//
// What matters is how much is written within one retention period, relative to the quota. Both are
// scaled down, so that the whole run takes less than three minutes.

import { setTimeout as sleep } from "node:timers/promises";
import { bytes } from "../../src/client/rpc/bytes.ts";
import { Client } from "../../src/client/rpc/client.ts";
import { Errors } from "../../src/wire/errors.ts";
import { type Bench, type Row, rowsFor } from "../analysis/rows.ts";
import { type ServerKind, startServer, withBothServers } from "../harness/servers.ts";

const PORT: Record<ServerKind, number> = { stock: 26900, quorate: 27000 };
const QUOTA_BYTES = 20e6;
const RETENTION_MS = 10_000;
const VALUE = new Uint8Array(50_000);
/** The writes overwrite these keys in turn, so live data stays at 2.5% of the quota. */
const BUSY_KEYS = 10;
const QUIET_KEYS = 10;
/** Write rates, in quotas per retention period. */
const STEADY_RATE = 0.2;
const BURST_RATE = 1.5;

export async function measureRetention({ binaries }: Bench): Promise<Row[]> {
  process.stderr.write("etcd with --auto-compaction-retention, and Quorate …\n");
  const start = (kind: ServerKind) => {
    const flags = [`--quota-backend-bytes=${QUOTA_BYTES}`];
    if (kind === "stock") flags.push(`--auto-compaction-retention=${RETENTION_MS}ms`);
    return startServer({ kind, binaries, port: PORT[kind], flags });
  };
  const [stock, quorate] = await withBothServers(start, (servers) =>
    Promise.all([runPhases(servers.stock.endpoint), runPhases(servers.quorate.endpoint)]),
  );
  const row = (workload: string, metric: string, phase: keyof typeof stock): Row =>
    rowsFor(`Retention flag on etcd: ${workload}`)(
      `${metric}, of ${stock[phase].length}`,
      "",
      { stock: countTrue(stock[phase]), quorate: countTrue(quorate[phase]) },
      { max: 0 },
    );
  return [
    row("steady writes", "rejected writes", "steady"),
    row("quiet watches that resume", "canceled watches", "watches"),
    row("a burst", "rejected writes", "burst"),
    row("steady writes after the burst", "rejected writes", "afterBurst"),
  ];
}

const countTrue = (failures: readonly boolean[]): number => failures.filter(Boolean).length;

/** Returns whether each request of each phase failed. */
async function runPhases(endpoint: string) {
  const client = new Client({ endpoints: [endpoint] });
  try {
    const quiet: { key: Uint8Array; revision: number }[] = [];
    for (let index = 0; index < QUIET_KEYS; index++) {
      const key = bytes(`/quiet/${index}`);
      quiet.push({ key, revision: (await client.kv.put({ key })).header!.revision });
    }
    const steady = await write(client, STEADY_RATE, 9);
    const watches = await Promise.all(
      quiet.map(({ key, revision }) => isResumeCanceled(client, key, revision)),
    );
    const burst = await write(client, BURST_RATE, 1);
    const afterBurst = await write(client, STEADY_RATE, 6);
    return { steady, watches, burst, afterBurst };
  } finally {
    client.close();
  }
}

/**
 * Writes for some retention periods, and returns whether each put was rejected for space. It does
 * not wait for a response before the next put, so a slow server cannot lower the rate.
 */
async function write(client: Client, rate: number, periods: number): Promise<boolean[]> {
  const putsPerPeriod = Math.round((rate * QUOTA_BYTES) / VALUE.length);
  const puts = Array.from({ length: putsPerPeriod * periods }, async (_, index) => {
    await sleep((index * RETENTION_MS) / putsPerPeriod);
    try {
      await client.kv.put({ key: bytes(`/busy/${index % BUSY_KEYS}`), value: VALUE });
      return false;
    } catch (error) {
      if ((error as Error).message !== Errors.NoSpace.message) throw error;
      return true;
    }
  });
  return Promise.all(puts);
}

/** Watches from after the key's last event, as etcd's Go client does when it has reconnected. */
async function isResumeCanceled(client: Client, key: Uint8Array, seen: number): Promise<boolean> {
  const stream = await client.watch.watch();
  try {
    stream.send({ createRequest: { key, startRevision: seen + 1 } });
    await stream.next();
    // The next response is either this event or the cancellation.
    await client.kv.put({ key });
    return (await stream.next())!.compactRevision > 0;
  } finally {
    stream.cancel();
  }
}
