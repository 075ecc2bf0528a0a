// Measures CPU time at low request rates, where there is no batching to amortize the cost of a put.
// Most production clusters run in this range.

import { connect } from "node:net";
import { setTimeout as pause } from "node:timers/promises";
import { Client } from "../../src/client/rpc/client.ts";
import { type Bench, type Row, rowsFor } from "../analysis/rows.ts";
import { median, runLoad } from "../harness/loads.ts";
import { put as putLoad } from "../harness/scenarios.ts";
import { type ServerKind, startBareServer, startServer } from "../harness/servers.ts";

const PORT: Record<ServerKind, number> = { stock: 25190, quorate: 25290 };
const BARE_PORT = 25195;
const RATES = [20, 200, 1000];
const WARM_UP_REQUESTS = 120_000;
const SECONDS = 10;
const VALUE_BYTES = 3000;
/** Excludes the background work that follows startup and warm-up. */
const SETTLE_MS = 3000;

/** CPU time in milliseconds: first per idle second, then per put at each of `RATES`. */
type Measurements = readonly number[];

export async function measureLowLoad(bench: Bench): Promise<Row[]> {
  const results: Record<ServerKind, Measurements[]> = { stock: [], quorate: [] };
  const bare: Measurements[] = [];
  for (let round = 0; round < bench.rounds; round++) {
    for (const kind of ["stock", "quorate"] as const) {
      process.stderr.write(`low load, ${kind} …\n`);
      results[kind].push(await measure(bench, kind));
    }
    process.stderr.write("low load, bare Node.js server …\n");
    bare.push(await measureBare(bench));
  }
  return [0, ...RATES].flatMap((rate, index) => {
    const cpuMs = (runs: Measurements[]): number =>
      median(runs.map((measurements) => measurements[index]!));
    const both = (kind: ServerKind): number => cpuMs(results[kind]);
    if (rate === 0) return [rowsFor("Idle after a burst of puts")("CPU per second", "ms", both)];
    const row = rowsFor(`Put, 3 KB values at ${rate}/s`);
    const lowerBound = { stock: Number.NaN, quorate: cpuMs(bare) };
    return [
      row("CPU per request", "ms", both),
      row("CPU of a bare Node.js server", "ms", lowerBound),
    ];
  });
}

async function measure(bench: Bench, kind: ServerKind): Promise<Measurements> {
  const server = await startServer({ kind, binaries: bench.binaries, port: PORT[kind] });
  const client = new Client({ endpoints: [server.endpoint] });
  const value = new Uint8Array(VALUE_BYTES).fill(120);
  const put = async (n: number): Promise<void> => {
    await client.kv.put({ key: Buffer.from(`idle/${n % 100}`), value });
  };
  await runLoad(
    server,
    putLoad(bench.tools, server.endpoint, /* clients */ 100, /* conns */ 10, WARM_UP_REQUESTS),
  );
  const measurements = await measureCpu(() => server.cpuSeconds(), put);
  client.close();
  await server.stop();
  return measurements;
}

async function measureBare({ binaries }: Bench): Promise<Measurements> {
  const sizes = { requestBytes: VALUE_BYTES, responseBytes: 60 };
  const server = await startBareServer(binaries, { port: BARE_PORT, isDurable: true, ...sizes });
  const socket = connect({ host: "127.0.0.1", port: BARE_PORT, noDelay: true }).resume();
  const value = new Uint8Array(VALUE_BYTES);
  const put = async (): Promise<void> => void socket.write(value);
  await putAt(RATES.at(-1)!, put);
  const measurements = await measureCpu(server.cpuSeconds, put);
  socket.destroy();
  await server.stop();
  return measurements;
}

async function measureCpu(
  usedSeconds: () => number,
  put: (n: number) => Promise<void>,
): Promise<Measurements> {
  await pause(SETTLE_MS);
  const measurements: number[] = [];
  for (const rate of [0, ...RATES]) {
    const before = usedSeconds();
    const count = await putAt(rate, put);
    measurements.push((1000 * (usedSeconds() - before)) / (rate === 0 ? SECONDS : count));
  }
  return measurements;
}

/** Sends `rate` puts per second for ten seconds, open loop. Returns the number sent. */
async function putAt(rate: number, put: (n: number) => Promise<void>): Promise<number> {
  const startMs = performance.now();
  const puts: Promise<void>[] = [];
  for (let nowMs = 0; nowMs < SECONDS * 1000; nowMs = performance.now() - startMs) {
    while (puts.length < (nowMs * rate) / 1000) puts.push(put(puts.length));
    await pause(rate === 0 ? 1000 : Math.max(1, 1000 / rate));
  }
  await Promise.all(puts);
  return puts.length;
}
