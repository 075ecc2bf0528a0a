// Measures long-running operations: large ranges, counts, defragmentation and startup. Quorate
// fills a data directory once, and each server runs on its own copy.

import { execFileSync, spawnSync } from "node:child_process";
import { cpSync, mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { dirname, join } from "node:path";
import { type Bench, type Row, rowsFor } from "../analysis/rows.ts";
import { capture, median, runLoad } from "../harness/loads.ts";
import { type Server, type ServerKind, startServer } from "../harness/servers.ts";

const PORT = 25590;
const KINDS = ["stock", "quorate"] as const satisfies ServerKind[];
const STARTS = 3;
const RANGES = 5;
const COUNTS = 200;
const PARALLEL = 100;

type PerKind = Record<ServerKind, number[]>;

const emptySamples = (): PerKind => ({ stock: [], quorate: [] });
const medianOf = (values: PerKind) => (kind: ServerKind) => median(values[kind]);

interface Data {
  readonly keys: number;
  /** The number of writes per key. */
  readonly rounds: number;
  readonly valueBytes: number;
}

/** Fills a data directory, and calls `measure` for each kind of server with a fresh copy. */
async function withDataCopies(
  bench: Bench,
  data: Data,
  measure: (kind: ServerKind, dataDir: string) => Promise<void>,
): Promise<void> {
  const templateDir = mkdtempSync(join(tmpdir(), "quorate-bench-full-"));
  const { binaries, tools } = bench;
  const server = await startServer({ kind: "quorate", binaries, port: PORT, dataDir: templateDir });
  const { keys, rounds, valueBytes } = data;
  const loadFlags = [`--keys=${keys}`, `--rounds=${rounds}`, `--val-size=${valueBytes}`];
  const target = [`--endpoint=${server.endpoint}`, "--clients=10", "--conns=10"];
  await capture(tools.load, ["fill", ...target, ...loadFlags]);
  await server.stop();
  for (const kind of KINDS) {
    const dataDir = `${templateDir}-${kind}`;
    cpSync(templateDir, dataDir, { recursive: true });
    execFileSync("sync");
    await measure(kind, dataDir);
    rmSync(dataDir, { recursive: true });
  }
  rmSync(templateDir, { recursive: true });
}

/** Measures the throughput and memory usage of large ranges. The client only counts bytes. */
export async function measureReads(bench: Bench): Promise<Row[]> {
  const rates = emptySamples();
  const withGrpcGo = emptySamples();
  const cpu = emptySamples();
  const resident = emptySamples();
  await withDataCopies(
    bench,
    { keys: 100_000, rounds: 1, valueBytes: 1024 },
    async (kind, dataDir) => {
      process.stderr.write(`range of 100,000 keys of 1 KB, ${kind} …\n`);
      const server = await startServer({ kind, binaries: bench.binaries, port: PORT, dataDir });
      for (let round = 0; round < RANGES; round++) {
        const before = server.cpuSeconds();
        rates[kind].push(await rangeAll(bench, server, "drain"));
        cpu[kind].push((server.cpuSeconds() - before) * 1000);
      }
      for (let round = 0; round < RANGES; round++) {
        withGrpcGo[kind].push(await rangeAll(bench, server, "range"));
      }
      resident[kind].push(server.memoryBytes().resident / 1e6);
      await server.stop();
    },
  );
  const row = rowsFor("Range of 100,000 keys of 1 KB");
  return [
    row("throughput", "MB/s", medianOf(rates), { minRatio: 2 }),
    row("CPU per request", "ms", medianOf(cpu)),
    row("throughput with etcd's Go client", "MB/s", medianOf(withGrpcGo)),
    row("RSS after ten requests", "MB", medianOf(resident)),
  ];
}

/** Returns megabytes per second. "drain" only counts bytes, and "range" uses etcd's Go client. */
async function rangeAll(bench: Bench, server: Server, kind: "drain" | "range"): Promise<number> {
  const target = [`--endpoint=${server.endpoint}`, "--clients=1", "--conns=1", "--total=1"];
  const output = await capture(bench.tools.load, [kind, ...target]);
  const { bytes, p50, failed } = JSON.parse(output) as Record<string, number>;
  if (failed !== 0) throw new Error("a range failed");
  return bytes! / p50! / 1e6;
}

/** Measures memory usage under concurrent large ranges. Skips etcd, which would need 20 GB. */
export async function measureParallelReads(bench: Bench): Promise<Row[]> {
  const rows: Row[] = [];
  await withDataCopies(
    bench,
    { keys: 100_000, rounds: 1, valueBytes: 1024 },
    async (kind, dataDir) => {
      if (kind === "stock") return;
      process.stderr.write(`${PARALLEL} parallel ranges of 100 MB, ${kind} …\n`);
      const server = await startServer({ kind, binaries: bench.binaries, port: PORT, dataDir });
      const many = [`--clients=${PARALLEL}`, `--total=${PARALLEL}`, "--conns=1"];
      const args = ["drain", `--endpoint=${server.endpoint}`, ...many];
      const { failed } = JSON.parse(await capture(bench.tools.load, args)) as { failed: number };
      const metrics = await (await fetch(`http://${server.endpoint}/metrics`)).text();
      const evictions = Number(/^quorate_client_buffer_evictions_total (\S+)/m.exec(metrics)![1]);
      if (failed !== 0) throw new Error(`${failed} ranges failed`);
      if (evictions !== 0) throw new Error(`the client buffers overflowed ${evictions} times`);
      const row = rowsFor(`${PARALLEL} concurrent ranges of 100 MB`);
      rows.push(row("peak RSS", "MB", { stock: Number.NaN, quorate: server.peakBytes() / 1e6 }));
      await server.stop();
    },
  );
  return rows;
}

/** Measures startup time and count latency with a million keys. */
export async function measureMillionKeys(bench: Bench): Promise<Row[]> {
  const started = emptySamples();
  const counted = emptySamples();
  await withDataCopies(
    bench,
    { keys: 1_000_000, rounds: 1, valueBytes: 64 },
    async (kind, dataDir) => {
      process.stderr.write(`1M keys, ${kind} …\n`);
      for (let start = 0; start < STARTS; start++) {
        const server = await startServer({ kind, binaries: bench.binaries, port: PORT, dataDir });
        started[kind].push(server.startedAfterMs);
        if (start === STARTS - 1) {
          const target = [`--endpoint=${server.endpoint}`, "--clients=1", "--conns=1"];
          const args = ["count", ...target, `--total=${COUNTS}`];
          const { p50Ms } = await runLoad(server, {
            binary: bench.tools.load,
            args,
            requests: COUNTS,
          });
          counted[kind].push(p50Ms);
        }
        await server.stop();
      }
    },
  );
  const row = rowsFor("1M keys of 64 B");
  return [
    row("count latency", "ms", medianOf(counted), { max: 1 }),
    row("startup time", "ms", medianOf(started), { maxRatio: 1 }),
  ];
}

export async function measureRevisions(bench: Bench): Promise<Row[]> {
  const started = emptySamples();
  await withDataCopies(
    bench,
    { keys: 100_000, rounds: 10, valueBytes: 64 },
    async (kind, dataDir) => {
      process.stderr.write(`1M revisions of 100,000 keys, ${kind} …\n`);
      for (let start = 0; start < STARTS; start++) {
        const server = await startServer({ kind, binaries: bench.binaries, port: PORT, dataDir });
        started[kind].push(server.startedAfterMs);
        await server.stop();
      }
    },
  );
  const row = rowsFor("1M revisions of 100,000 keys");
  return [row("startup time", "ms", medianOf(started), { maxRatio: 1 })];
}

/** Defragments 1 GB offline with etcdutl, and then online with the Defragment RPC. */
export async function measureDefragmentation(bench: Bench): Promise<Row[]> {
  const offline = emptySamples();
  const online = emptySamples();
  const data = { keys: 950_000, rounds: 1, valueBytes: 1024 };
  await withDataCopies(bench, data, async (kind, dataDir) => {
    process.stderr.write(`defragmentation of 1 GB, ${kind} …\n`);
    const { binaries } = bench;
    const binary = kind === "stock" ? binaries.stockEtcd : binaries.quorateEtcd;
    const etcdutl = join(dirname(binary), "etcdutl");
    const startMs = performance.now();
    const args = ["defrag", "--data-dir", join(dataDir, "data")];
    const { status, stderr } = spawnSync(etcdutl, args, { encoding: "utf8" });
    if (status !== 0) throw new Error(stderr);
    offline[kind].push(performance.now() - startMs);
    const server = await startServer({ kind, binaries, port: PORT, dataDir });
    const startedMs = performance.now();
    const response = await fetch(`http://${server.endpoint}/v3/maintenance/defragment`, {
      method: "POST",
      body: "{}",
    });
    if (!response.ok) throw new Error(await response.text());
    online[kind].push(performance.now() - startedMs);
    await server.stop();
  });
  const row = rowsFor("Defragmentation of 1 GB");
  return [
    row("offline duration", "ms", medianOf(offline), { maxRatio: 1.2 }),
    row("online duration", "ms", medianOf(online), { maxRatio: 1.2 }),
  ];
}
