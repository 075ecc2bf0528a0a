// Benchmarks of large stores, in three parts that can be selected by flag:
//
//   --keys     startup time and memory with millions of keys
//   --shrink   defragmentation of a file in which half of the pages are free
//   --objects  up to 30 GB of Kubernetes objects, depending on free disk space: startup time,
//              memory, write latency, and the snapshot transfer to a new member
//
// The two servers run on the same directory in sequence, because a copy would need another 30 GB.
// `--small` reduces the total run time to five minutes.

import assert from "node:assert/strict";
import { execFileSync, spawn } from "node:child_process";
import { existsSync, mkdtempSync, readdirSync, rmSync, statfsSync, statSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { Client } from "../../src/client/rpc/client.ts";
import { type Bench, type Row, rowsFor } from "../analysis/rows.ts";
import { capture } from "../harness/loads.ts";
import {
  dropPageCache,
  type Server,
  type ServerKind,
  spawnServer,
  startServer,
} from "../harness/servers.ts";

const PARTS = ["--keys", "--shrink", "--objects"];
const PORT = 26590;
const FLAGS = ["--quota-backend-bytes=100000000000"];
/** Database bytes per object, including its share of the Lease objects. */
const OBJECT_BYTES = 13_000;
/** Database bytes per 10 KB value. */
const RECORD_BYTES = 10_300;
const MAX_DATA_BYTES = 30e9;
/** Disk space needed per byte of data: two members' databases and their WALs. */
const DISK_SPACE_FACTOR = 2.3;
const RATE = 500;
/** Writing 30 GB can take 15 minutes. */
const LOAD_TIMEOUT_MS = 3600_000;
/** With 30 GB, a new etcd member may never become ready. Its result is then left empty. */
const JOINING_TIMEOUT_MS = 900_000;

interface Size {
  readonly objects: number;
  /** Duration of the write load. A compaction starts at the same time. */
  readonly seconds: number;
}

type Both<Measurements> = Record<ServerKind, Measurements>;

export async function measureScale(bench: Bench, args: readonly string[]): Promise<Row[]> {
  const isSmall = args.includes("--small");
  const rows: Row[] = [];
  const named = PARTS.filter((part) => args.includes(part));
  const parts = named.length > 0 ? named : PARTS;
  if (parts.includes("--keys")) {
    rows.push(...(await keyRows(bench, 100_000, 10_000)), ...(await keyRows(bench, 2e6, 64)));
    if (!isSmall) rows.push(...(await keyRows(bench, 25e6, 64)));
  }
  if (parts.includes("--shrink")) rows.push(...(await shrinkRows(bench, isSmall ? 0.35 : 3.5)));
  if (!parts.includes("--objects")) return rows;
  const { bavail, bsize } = statfsSync(tmpdir());
  const objects = Math.floor(
    Math.min(MAX_DATA_BYTES, (bavail * bsize) / DISK_SPACE_FACTOR) / OBJECT_BYTES,
  );
  const size = isSmall ? { objects: 55_000, seconds: 20 } : { objects, seconds: 300 };
  return [...rows, ...(await objectRows(bench, size))];
}

async function keyRows(bench: Bench, keys: number, valueBytes: number): Promise<Row[]> {
  const fill = ["fill", `--keys=${keys}`, `--val-size=${valueBytes}`, "--clients=10"];
  const starts = await measureBoth(bench, fill, (kind, dataDir) =>
    measureStart(bench, kind, dataDir),
  );
  const name = `${keys.toLocaleString("en")} keys of ${valueBytes.toLocaleString("en")} B`;
  return startRows(name, starts);
}

async function shrinkRows(bench: Bench, gigabytes: number): Promise<Row[]> {
  const keys = Math.round((gigabytes * 1e9) / (2 * RECORD_BYTES));
  const fill = ["fill", `--keys=${keys}`, "--rounds=2", "--val-size=10000", "--clients=10"];
  const measurements = {} as Both<DefragResult>;
  for (const kind of ["quorate", "stock"] as const) {
    measurements[kind] = await withFilledDir(bench, fill, (dataDir) =>
      measureDefrag(bench, kind, dataDir),
    );
  }
  const row = fieldRowsFor(
    `Online defragmentation of ${gigabytes} GB, half of it free`,
    measurements,
  );
  return [
    row("max put latency", "ms", "maxMs"),
    row("duration", "ms", "tookMs"),
    row("extra disk space", "MB", "extraMegabytes"),
    row("final file size", "MB", "megabytes"),
  ];
}

type DefragResult = Record<"tookMs" | "maxMs" | "extraMegabytes" | "megabytes", number>;

async function measureDefrag(
  bench: Bench,
  kind: ServerKind,
  dataDir: string,
): Promise<DefragResult> {
  // Otherwise Quorate would start defragmenting automatically.
  const server = await start(
    bench,
    kind,
    dataDir,
    kind === "quorate" ? ["--auto-maintenance=off"] : [],
  );
  const client = new Client({ endpoints: [server.endpoint] });
  const directory = join(dataDir, "data/member/snap");
  const sizeBytes = (): number =>
    readdirSync(directory).reduce((sum, name) => sum + fileBytes(join(directory, name)), 0);
  try {
    const key = Buffer.from("during");
    const longTimeout = { timeoutMs: LOAD_TIMEOUT_MS };
    const { header } = await client.kv.put({ key });
    await client.kv.compact({ revision: header!.revision, physical: true }, longTimeout);
    const before = sizeBytes();
    const startMs = performance.now();
    let [peakBytes, maxMs, tookMs] = [before, 0, 0];
    const defragmented = client.maintenance.defragment(longTimeout).finally(() => {
      tookMs = performance.now() - startMs;
    });
    const write = async (): Promise<void> => {
      for (; tookMs === 0; await sleep(10)) {
        const sentMs = performance.now();
        // Puts to etcd time out while it copies the file.
        await client.kv
          .put({ key }, longTimeout)
          .catch((error) => assert.equal(kind, "stock", error));
        maxMs = Math.max(maxMs, performance.now() - sentMs);
      }
    };
    const sampleSize = async (): Promise<void> => {
      for (; tookMs === 0; await sleep(50)) peakBytes = Math.max(peakBytes, sizeBytes());
    };
    await Promise.all([defragmented, write(), sampleSize()]);
    const extraMegabytes = (peakBytes - before) / 1e6;
    return { tookMs, maxMs, extraMegabytes, megabytes: fileBytes(join(directory, "db")) / 1e6 };
  } finally {
    client.close();
    await server.stop();
  }
}

function fileBytes(path: string): number {
  return statSync(path, { throwIfNoEntry: false })?.size ?? 0;
}

async function objectRows(bench: Bench, size: Size): Promise<Row[]> {
  const smallStore = { objects: 8000, seconds: Math.min(size.seconds, 40) };
  const small = await measureBoth(
    bench,
    ["objects", `--keys=${smallStore.objects}`],
    async (kind, dataDir) => {
      const server = await start(bench, kind, dataDir);
      return measureChurn(bench, server, smallStore).finally(server.stop);
    },
  );
  const large = await measureBoth(
    bench,
    ["objects", `--keys=${size.objects}`],
    async (kind, dataDir) => {
      dropPageCache(dataDir);
      const server = await start(bench, kind, dataDir);
      try {
        const churn = await measureChurn(bench, server, size);
        const joining = await measureJoining(bench, server, size);
        return { coldMs: server.startedAfterMs, ...churn, ...joining };
      } finally {
        await server.stop();
      }
    },
  );
  const gigabytes = ((size.objects * OBJECT_BYTES) / 1e9).toPrecision(2);
  const workload = `${gigabytes} GB of Kubernetes objects`;
  const row = fieldRowsFor(workload, large);
  const slowdown = (kind: ServerKind): number => large[kind].p99Ms / small[kind].p99Ms;
  return [
    row("startup time, cold cache", "ms", "coldMs"),
    row("anonymous memory", "MB", "megabytes"),
    row(`p99 latency at ${RATE} writes/s`, "ms", "p99Ms"),
    row(`max latency at ${RATE} writes/s`, "ms", "maxMs"),
    rowsFor(workload)("p99 relative to a 0.1 GB store", "×", slowdown, { max: 1.5 }),
    row("snapshot transfer to a new member", "MB/s", "megabytesPerSecond"),
    row("disk speed during that run (dd)", "MB/s", "diskMegabytesPerSecond"),
    row("new member's first response after the transfer", "ms", "firstResponseMs"),
  ];
}

function fieldRowsFor<Name extends string>(workload: string, both: Both<Record<Name, number>>) {
  return (metric: string, unit: string, field: Name): Row =>
    rowsFor(workload)(metric, unit, (kind) => both[kind][field]);
}

/** Fills a data directory, and measures first Quorate and then etcd on it. */
function measureBoth<Measurements>(
  bench: Bench,
  fill: readonly string[],
  measure: (kind: ServerKind, dataDir: string) => Promise<Measurements>,
): Promise<Both<Measurements>> {
  return withFilledDir(bench, fill, async (dataDir) => {
    const measurements = {} as Both<Measurements>;
    for (const kind of ["quorate", "stock"] as const) {
      measurements[kind] = await measure(kind, dataDir);
      process.stderr.write(`  ${kind}: ${JSON.stringify(measurements[kind])}\n`);
    }
    return measurements;
  });
}

async function withFilledDir<Result>(
  bench: Bench,
  fill: readonly string[],
  use: (dataDir: string) => Promise<Result>,
): Promise<Result> {
  const dataDir = mkdtempSync(join(tmpdir(), "quorate-bench-scale-"));
  try {
    process.stderr.write(`${fill.join(" ")} …\n`);
    const server = await start(bench, "quorate", dataDir, ["--unsafe-no-fsync"]);
    await load(bench, server, fill).finally(server.stop);
    execFileSync("sync");
    return await use(dataDir);
  } finally {
    rmSync(dataDir, { recursive: true, force: true });
  }
}

type Start = Record<"coldMs" | "warmMs" | "megabytes", number>;

async function measureStart(bench: Bench, kind: ServerKind, dataDir: string): Promise<Start> {
  dropPageCache(dataDir);
  const cold = await start(bench, kind, dataDir);
  await cold.stop();
  const warm = await start(bench, kind, dataDir);
  // Wait until the server is idle: Quorate finishes building its hash table in the background.
  for (let before = -1; warm.cpuSeconds() - before > 0.1; await sleep(500)) {
    before = warm.cpuSeconds();
  }
  const megabytes = warm.memoryBytes().anonymous / 1e6;
  await warm.stop();
  return { coldMs: cold.startedAfterMs, warmMs: warm.startedAfterMs, megabytes };
}

function startRows(name: string, starts: Both<Start>): Row[] {
  const row = fieldRowsFor(name, starts);
  return [
    row("startup time", "ms", "warmMs"),
    row("startup time, cold cache", "ms", "coldMs"),
    row("anonymous memory", "MB", "megabytes"),
  ];
}

type ChurnResult = Record<"p99Ms" | "maxMs" | "megabytes", number>;

async function measureChurn(bench: Bench, server: Server, size: Size): Promise<ChurnResult> {
  // Warm up the JIT compiler.
  await load(bench, server, [...churnArgs({ ...size, seconds: 10 }), "--lists"]);
  const text = await load(bench, server, [...churnArgs(size), "--lists", "--compact=5m"]);
  const { failed, p99, max } = JSON.parse(text) as Record<"failed" | "p99" | "max", number>;
  if (server.kind === "quorate" && failed !== 0) throw new Error(`${failed} writes failed`);
  return { p99Ms: p99 * 1000, maxMs: max * 1000, megabytes: server.memoryBytes().anonymous / 1e6 };
}

function churnArgs({ objects, seconds }: Size): string[] {
  return ["churn", `--keys=${objects}`, "--clients=50", `--rate=${RATE}`, `--seconds=${seconds}`];
}

/** Adds a learner under write load, waits until it serves reads, and removes it again. */
async function measureJoining(bench: Bench, leader: Server, size: Size) {
  const dataDir = mkdtempSync(join(tmpdir(), "quorate-bench-scale-new-"));
  const diskMegabytesPerSecond = copySpeed(join(leader.dataDir, "data/member/snap/db"), dataDir);
  const port = PORT + 2;
  const peer = `http://127.0.0.1:${port + 1}`;
  const client = new Client({ endpoints: [leader.endpoint] });
  const { member } = await client.cluster.memberAdd({ peerURLs: [peer], isLearner: true });
  const writing = churnArgs({ ...size, seconds: LOAD_TIMEOUT_MS / 1000 });
  const writer = spawn(bench.tools.load, [...writing, `--endpoint=${leader.endpoint}`]);
  const flags = [
    ...FLAGS,
    "--name=new",
    "--initial-cluster-state=existing",
    `--initial-cluster=bench=http://127.0.0.1:${PORT + 1},new=${peer}`,
  ];
  const learner = spawnServer(
    { kind: leader.kind, binaries: bench.binaries, port, flags },
    dataDir,
  );
  try {
    const startMs = performance.now();
    let [receivedBytes, lastByteMs] = [0, startMs];
    let hasFailed = false;
    while (!(await hasObjects(port))) {
      hasFailed = !learner.isRunning || performance.now() - startMs > JOINING_TIMEOUT_MS;
      if (hasFailed && leader.kind === "quorate")
        throw new Error("the new member did not become ready");
      if (hasFailed) break;
      const sizeBytes = snapshotBytes(join(dataDir, "data/member/snap"));
      if (sizeBytes > receivedBytes) [receivedBytes, lastByteMs] = [sizeBytes, performance.now()];
      await sleep(50);
    }
    const firstResponseMs = hasFailed ? Number.NaN : performance.now() - lastByteMs;
    // Bytes per millisecond, divided by 1,000, is MB/s.
    const megabytesPerSecond = receivedBytes / 1000 / (lastByteMs - startMs);
    return { megabytesPerSecond, diskMegabytesPerSecond, firstResponseMs };
  } finally {
    writer.kill();
    await learner.kill();
    await client.cluster.memberRemove({ id: member!.id });
    client.close();
    rmSync(dataDir, { recursive: true, force: true });
  }
}

/** Returns the disk's copy speed in MB/s, measured with direct I/O on the first 2 GB of `file`. */
function copySpeed(file: string, directory: string): number {
  const copy = join(directory, "copy");
  const startMs = performance.now();
  const how = ["bs=4M", "count=500", "iflag=direct", "oflag=direct", "conv=fdatasync"];
  execFileSync("dd", [`if=${file}`, `of=${copy}`, ...how], { stdio: "ignore" });
  const speed = statSync(copy).size / 1000 / (performance.now() - startMs);
  rmSync(copy);
  return speed;
}

/** Returns the current size of the snapshot that a member is receiving into `directory`. */
function snapshotBytes(directory: string): number {
  const name =
    existsSync(directory) && readdirSync(directory).find((file) => file.startsWith("tmp"));
  return name ? fileBytes(join(directory, name)) : 0;
}

async function hasObjects(port: number): Promise<boolean> {
  const key = btoa("/registry/pods/ns-000/pod-00000000");
  const body = JSON.stringify({ key, serializable: true });
  const request = { method: "POST", body, signal: AbortSignal.timeout(200) };
  return fetch(`http://127.0.0.1:${port}/v3/kv/range`, request)
    .then(async (response) => (await response.text()).includes(key))
    .catch(() => false);
}

function start(
  bench: Bench,
  kind: ServerKind,
  dataDir: string,
  more: string[] = [],
): Promise<Server> {
  const flags = [...FLAGS, ...more];
  return startServer({ kind, binaries: bench.binaries, port: PORT, dataDir, flags });
}

function load(bench: Bench, server: Server, args: readonly string[]): Promise<string> {
  return capture(bench.tools.load, [...args, `--endpoint=${server.endpoint}`], LOAD_TIMEOUT_MS);
}
