// Measures long-running operations: large ranges, counts, defragmentation and startup. Quorate
// fills a data directory once, and each server runs on its own copy.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { cpSync, mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { dirname, join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { bytes } from "../../src/client/rpc/bytes.ts";
import { Client } from "../../src/client/rpc/client.ts";
import { type Bench, type Row, rowsFor } from "../analysis/rows.ts";
import { alternate, capture, median, runLoad, startPacedPuts } from "../harness/loads.ts";
import { binaryOf, KINDS, type Server, type ServerKind, startServer } from "../harness/servers.ts";

const PORT = 25590;
const STARTS = 3;
const RANGES = 5;
const COUNTS = 200;
const PARALLEL = 100;
/** Keeps Quorate from defragmenting by itself before the measurement. */
const NO_MAINTENANCE = "--auto-maintenance=off";
const MAINTENANCE_TIMEOUT_MS = 60_000;
/** The time for which puts run before an online defragmentation. */
const HEAD_START_MS = 1000;

type PerKind = Record<ServerKind, number[]>;

const emptySamples = (): PerKind => ({ stock: [], quorate: [] });
const medianOf = (values: PerKind) => (kind: ServerKind) => median(values[kind]);

interface Data {
  readonly keys: number;
  /** The number of writes per key. */
  readonly rounds: number;
  readonly valueBytes: number;
  /** If true, a scattered half of the keys is deleted and compacted. */
  readonly isFragmented?: boolean;
}

/** Calls `measure` with a fresh copy of a filled data directory. */
type WithCopy = <Result>(measure: (dataDir: string) => Promise<Result>) => Promise<Result>;

async function withData<Result>(
  bench: Bench,
  data: Data,
  use: (withCopy: WithCopy) => Promise<Result>,
): Promise<Result> {
  const templateDir = mkdtempSync(join(tmpdir(), "quorate-bench-full-"));
  const { binaries, tools } = bench;
  const flags = data.isFragmented ? [NO_MAINTENANCE] : [];
  const server = await startServer({
    kind: "quorate",
    binaries,
    port: PORT,
    dataDir: templateDir,
    flags,
  });
  const { keys, rounds, valueBytes } = data;
  const loadFlags = [`--keys=${keys}`, `--rounds=${rounds}`, `--val-size=${valueBytes}`];
  const target = [`--endpoint=${server.endpoint}`, "--clients=10", "--conns=10"];
  if (data.isFragmented) loadFlags.push("--scatter");
  await capture(tools.load, ["fill", ...target, ...loadFlags]);
  if (data.isFragmented) await fragment(server);
  await server.stop();
  const withCopy: WithCopy = (measure) => {
    const dataDir = `${templateDir}-copy`;
    cpSync(templateDir, dataDir, { recursive: true });
    execFileSync("sync");
    return measure(dataDir).finally(() => rmSync(dataDir, { recursive: true }));
  };
  return use(withCopy).finally(() => rmSync(templateDir, { recursive: true }));
}

/** The load generator writes consecutive keys to the 50 directories ns0 to ns49. */
async function fragment({ endpoint }: Server): Promise<void> {
  const client = new Client({ endpoints: [endpoint] });
  const options = { timeoutMs: MAINTENANCE_TIMEOUT_MS };
  try {
    for (let directory = 0; directory < 50; directory += 2) {
      const [key, rangeEnd] = ["/", "0"].map((end) => bytes(`/registry/fill/ns${directory}${end}`));
      const { deleted } = await client.kv.deleteRange({ key: key!, rangeEnd: rangeEnd! }, options);
      assert.ok(deleted > 0, `ns${directory} has no keys`);
    }
    // A compaction keeps the tombstones of its own revision.
    const { header } = await client.kv.put({ key: bytes("/last") });
    await client.kv.compact({ revision: header!.revision, physical: true }, options);
  } finally {
    client.close();
  }
}

/** Fills a data directory, and calls `measure` for each kind of server with a fresh copy. */
function withDataCopies(
  bench: Bench,
  data: Data,
  measure: (kind: ServerKind, dataDir: string) => Promise<void>,
): Promise<void> {
  return withData(bench, data, async (withCopy) => {
    for (const kind of KINDS) await withCopy((dataDir) => measure(kind, dataDir));
  });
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
  const { bytes: sizeBytes, p50, failed } = JSON.parse(output) as Record<string, number>;
  if (failed !== 0) throw new Error("a range failed");
  return sizeBytes! / p50! / 1e6;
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

export async function measureDefragmentation(bench: Bench): Promise<Row[]> {
  const data = { keys: 200_000, rounds: 1, valueBytes: 1024, isFragmented: true };
  const samplesOf = await withData(bench, data, (withCopy) =>
    alternate(bench.rounds, async (kind) => ({
      ...(await withCopy((dataDir) => defragmentOnline(bench, kind, dataDir))),
      offlineMs: await withCopy((dataDir) => defragmentOffline(bench, kind, dataDir)),
    })),
  );
  const row = rowsFor("Defragmentation of 200,000 keys of 1 KB, half of them deleted");
  return [
    row("online duration at 200 puts/s", "ms", samplesOf("onlineMs"), { maxRatio: 1.2 }),
    row("p99 put latency", "ms", samplesOf("p99Ms")),
    row("database size afterward", "MB", samplesOf("megabytes")),
    row("offline duration", "ms", samplesOf("offlineMs"), { maxRatio: 1.2 }),
  ];
}

async function defragmentOffline({ binaries }: Bench, kind: ServerKind, dataDir: string) {
  const etcdutl = join(dirname(binaryOf(kind, binaries)), "etcdutl");
  const startMs = performance.now();
  await capture(etcdutl, ["defrag", "--data-dir", join(dataDir, "data")]);
  return performance.now() - startMs;
}

async function defragmentOnline({ binaries, tools }: Bench, kind: ServerKind, dataDir: string) {
  const flags = kind === "quorate" ? [NO_MAINTENANCE] : [];
  const server = await startServer({ kind, binaries, port: PORT, dataDir, flags });
  const client = new Client({ endpoints: [server.endpoint] });
  const stopPuts = await startPacedPuts(tools.load, [
    `--endpoint=${server.endpoint}`,
    "--rate=200",
  ]);
  await sleep(HEAD_START_MS);
  const startUnixMs = Date.now();
  await client.maintenance.defragment({ timeoutMs: MAINTENANCE_TIMEOUT_MS });
  const endUnixMs = Date.now();
  const p99Ms = await stopPuts(startUnixMs, endUnixMs);
  const { dbSize } = await client.maintenance.status();
  client.close();
  await server.stop();
  return { onlineMs: endUnixMs - startUnixMs, p99Ms, megabytes: dbSize / 1e6 };
}
