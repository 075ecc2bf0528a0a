// Measures the cost of auto-maintenance: usage accounting per put, and put latency while 1 GB is
// defragmented. Accounting is measured in-process and compared with the server's total CPU time per
// put, because a difference of a few percent between two servers would be lost in the noise.

import { accountingMicros } from "./accounting-cost.ts";
import { capture, median, runLoad } from "./loads.ts";
import { withDataCopies } from "./measure-maintenance.ts";
import { type Bench, type Row, rowsFor, slowdownRow } from "./rows.ts";
import { type ServerKind, startServer } from "./servers.ts";

const PORT = 25690;
const PUTS = 100_000;
const KEYS = 20_000;
const WARM_UP_SECONDS = 2;
/** Duration of one put load. The load is repeated until defragmentation finishes. */
const PUT_SECONDS = 12;
const MAX_ACCOUNTING_PERCENT = 3;
const MAX_PUT_LATENCY_MS = 50;

export async function measureAutoMaintenance(bench: Bench): Promise<Row[]> {
  return [await accountingRow(bench), ...(await defragmentationRows(bench))];
}

async function accountingRow(bench: Bench): Promise<Row> {
  process.stderr.write("accounting …\n");
  const overheadMicros = accountingMicros();
  const server = await startServer({ kind: "quorate", binaries: bench.binaries, port: PORT });
  const load = {
    binary: bench.tools.benchmark,
    args: [
      "--precise",
      `--endpoints=${server.endpoint}`,
      "put",
      "--clients=100",
      "--conns=10",
      `--total=${PUTS}`,
      "--key-size=8",
      "--val-size=256",
      `--key-space-size=${KEYS}`,
    ],
    requests: PUTS,
  };
  await runLoad(server, load);
  const { cpuMicros } = await runLoad(server, load);
  await server.stop();
  const percent = { stock: Number.NaN, quorate: (100 * overheadMicros) / cpuMicros };
  const row = rowsFor("Usage accounting");
  return row("share of the CPU time of a put", "%", percent, { max: MAX_ACCOUNTING_PERCENT });
}

async function defragmentationRows(bench: Bench): Promise<Row[]> {
  const longest = { stock: 0, quorate: 0 };
  const longestIdle = { stock: 0, quorate: 0 };
  const p99 = { idle: { stock: 0, quorate: 0 }, busy: { stock: 0, quorate: 0 } };
  const data = { keys: 950_000, rounds: 1, valueBytes: 1024 };
  await withDataCopies(bench, data, async (kind: ServerKind, dataDir) => {
    process.stderr.write(`puts during defragmentation of 1 GB, ${kind} …\n`);
    const server = await startServer({ kind, binaries: bench.binaries, port: PORT, dataDir });
    await put(bench, server.endpoint, WARM_UP_SECONDS);
    const idle = await put(bench, server.endpoint, PUT_SECONDS);
    p99.idle[kind] = idle.p99Ms;
    longestIdle[kind] = idle.maxMs;
    let isDone = false;
    const defragmented = fetch(`http://${server.endpoint}/v3/maintenance/defragment`, {
      method: "POST",
      body: "{}",
    }).finally(() => {
      isDone = true;
    });
    // Measure until the defragmentation finishes, because its last step may block the longest.
    const busyP99s: number[] = [];
    while (!isDone) {
      const during = await put(bench, server.endpoint, PUT_SECONDS);
      if (kind === "quorate" && during.failed > 0) throw new Error(`${during.failed} puts failed`);
      busyP99s.push(during.p99Ms);
      longest[kind] = Math.max(longest[kind], during.maxMs);
    }
    if (!(await defragmented).ok) throw new Error("the defragmentation failed");
    p99.busy[kind] = median(busyP99s);
    await server.stop();
  });
  const workload = "Puts during defragmentation of 1 GB";
  const row = rowsFor(workload);
  return [
    row("max latency", "ms", longest, { max: MAX_PUT_LATENCY_MS }),
    row("max latency when idle", "ms", longestIdle),
    row("p99 latency", "ms", p99.busy),
    slowdownRow(workload, p99.idle, p99.busy, /* max */ 2),
  ];
}

/** Runs ten closed-loop writers. Puts to etcd may fail while defragmentation blocks it. */
async function put(
  bench: Bench,
  endpoint: string,
  seconds: number,
): Promise<{ p99Ms: number; maxMs: number; failed: number }> {
  const loadFlags = ["--clients=10", "--conns=10", "--keys=1000", `--seconds=${seconds}`];
  const output = await capture(bench.tools.load, ["put", `--endpoint=${endpoint}`, ...loadFlags]);
  const line = JSON.parse(output) as Record<string, number>;
  return { p99Ms: line["p99"]! * 1000, maxMs: line["max"]! * 1000, failed: line["failed"]! };
}
