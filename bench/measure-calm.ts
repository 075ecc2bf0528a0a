// Measures CPU time at low request rates, where there is no batching to amortize the cost of a put.
// Most production clusters run in this range.

import { fork } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync, rmSync } from "node:fs";
import { connect } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { setTimeout as pause } from "node:timers/promises";
import { Client } from "../src/client/rpc/client.ts";
import { median, runLoad } from "./loads.ts";
import { type Bench, type Row, ratioRow } from "./rows.ts";
import { put as putLoad, WARM_REQUESTS } from "./scenarios.ts";
import { cpuSeconds, type Kind, startServer } from "./servers.ts";

const PORT: Record<Kind, number> = { stock: 25190, ours: 25290 };
const BARE_PORT = 25195;
const RATES = [20, 200, 1000];
const SECONDS = 10;
const VALUE_BYTES = 3000;
/** Excludes the background work that follows startup and warm-up. */
const SETTLE_MS = 3000;

/** CPU time in milliseconds: first per idle second, then per put at each of `RATES`. */
type Figures = readonly number[];

export async function measureCalm(bench: Bench): Promise<Row[]> {
  const results: Record<Kind, Figures[]> = { stock: [], ours: [] };
  const bare: Figures[] = [];
  for (let round = 0; round < bench.rounds; round++) {
    for (const kind of ["stock", "ours"] as const) {
      process.stderr.write(`little to do, ${kind} …\n`);
      results[kind].push(await measure(bench, kind));
    }
    process.stderr.write("little to do, a bare server …\n");
    bare.push(await measureBare());
  }
  const names = [
    "CPU per second without requests",
    ...RATES.map((rate) => `CPU per put at ${rate}/s`),
  ];
  return names.flatMap((name, at) => {
    const row = (title: string, of: typeof results): Row =>
      ratioRow(title, " ms", (kind) => median(of[kind].map((figures) => figures[at]!)), {});
    const least = row("… of a bare Node server (right)", { ...results, ours: bare });
    return at === 0 ? [row(name, results)] : [row(name, results), least];
  });
}

async function measure(bench: Bench, kind: Kind): Promise<Figures> {
  const server = await startServer({ kind, programs: bench.programs, port: PORT[kind] });
  const client = new Client({ endpoints: [server.endpoint] });
  const value = new Uint8Array(VALUE_BYTES).fill(120);
  const put = async (n: number): Promise<void> => {
    await client.kv.put({ key: Buffer.from(`calm/${n % 100}`), value });
  };
  await runLoad(server, putLoad(bench.tools, server.endpoint, 100, 10, WARM_REQUESTS));
  const figures = await figuresOf(() => server.cpuSeconds(), put);
  client.close();
  await server.stop();
  return figures;
}

async function measureBare(): Promise<Figures> {
  const directory = mkdtempSync(join(tmpdir(), "quorate-bench-bare-"));
  const program = new URL("bare-server.ts", import.meta.url);
  const server = fork(program, [join(directory, "log"), `${BARE_PORT}`]);
  await once(server, "message");
  const socket = connect({ host: "127.0.0.1", port: BARE_PORT, noDelay: true }).resume();
  const value = new Uint8Array(VALUE_BYTES);
  const put = async (): Promise<void> => void socket.write(value);
  await putAt(RATES.at(-1)!, put);
  const figures = await figuresOf(() => cpuSeconds(server.pid!), put);
  server.kill();
  socket.destroy();
  rmSync(directory, { recursive: true });
  return figures;
}

async function figuresOf(
  usedSeconds: () => number,
  put: (n: number) => Promise<void>,
): Promise<Figures> {
  await pause(SETTLE_MS);
  const figures: number[] = [];
  for (const rate of [0, ...RATES]) {
    const before = usedSeconds();
    const count = await putAt(rate, put);
    figures.push((1000 * (usedSeconds() - before)) / (rate === 0 ? SECONDS : count));
  }
  return figures;
}

/** Sends `rate` puts per second for ten seconds, open loop. Returns the number sent. */
async function putAt(rate: number, put: (n: number) => Promise<void>): Promise<number> {
  const beganMs = performance.now();
  const puts: Promise<void>[] = [];
  for (let nowMs = 0; nowMs < SECONDS * 1000; nowMs = performance.now() - beganMs) {
    while (puts.length < (nowMs * rate) / 1000) puts.push(put(puts.length));
    await pause(rate === 0 ? 1000 : Math.max(1, 1000 / rate));
  }
  await Promise.all(puts);
  return puts.length;
}
