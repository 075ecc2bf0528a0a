// Measures the operations whose cost makes etcd advise against more than 8 GB, on one member with
// 10 GB of Kubernetes objects. The servers take turns, and each writes its own database,
// because two such files would compete for the page cache.

import { execFileSync } from "node:child_process";
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { dirname, join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { consecutivePorts } from "../../test/support/ports.ts";
import { eventually } from "../../test/support/until.ts";
import { type Bench, type Row, round, rowsFor } from "../analysis/rows.ts";
import { BenchCluster } from "../harness/cluster-servers.ts";
import { alternate, capture, startPacedPuts } from "../harness/loads.ts";
import {
  binaryOf,
  freeBytes,
  type ServerKind,
  startServer,
  statusBytes,
  untilIdle,
} from "../harness/servers.ts";
import { LoadedCluster, OBJECT_BYTES } from "../harness/sustained-cluster.ts";

/** With partly filled pages, an object takes 11 KB of the file. */
const OBJECTS = 900_000;
const SMALL_OBJECTS = 20_000;
/**
 * The share of the objects that have an old revision to compact. These single puts also push the
 * bulk transactions out of etcd's in-memory log, where they would take gigabytes.
 */
const REWRITTEN_FRACTION = 0.03;
/** The database and one copy, each with partly filled pages, and the WAL. */
const DISK_BYTES_PER_OBJECT = 3.2 * OBJECT_BYTES;
const QUOTA_FLAG = "--quota-backend-bytes=40000000000";
const PUT_RATE = 100;
/** The time for which the puts run before an operation. */
const HEAD_START_MS = 1000;
const TIMEOUT_MS = 600_000;

export async function measureLargeDatabase(bench: Bench): Promise<Row[]> {
  const objects = bench.scale < 1 ? SMALL_OBJECTS : OBJECTS;
  const neededBytes = objects * DISK_BYTES_PER_OBJECT;
  if (freeBytes() < neededBytes)
    throw new Error(`this group needs ${round(neededBytes / 1e9)} GB of free space in ${tmpdir()}`);
  const samplesOf = await alternate(bench.rounds, (kind) => measureServer(bench, kind, objects));
  const rows = (operation: string) =>
    rowsFor(`${objects.toLocaleString("en")} × 10 KB: ${operation}`);
  const newMember = rows(`a new member at ${PUT_RATE} puts/s`);
  const list = rows("paged list");
  const compaction = rows(`compaction of ${100 * REWRITTEN_FRACTION}% at ${PUT_RATE} puts/s`);
  const defragmentation = rows(`defragmentation at ${PUT_RATE} puts/s`);
  return [
    rows("restart")("time to first read", "s", samplesOf("restartSeconds")),
    rows("idle after the restart")("private memory", "MB", samplesOf("privateMegabytes")),
    newMember("time to first read", "s", samplesOf("joinSeconds"), { maxRatio: 0.7 }),
    newMember("p99 put latency", "ms", samplesOf("joinP99Ms")),
    list("duration", "s", samplesOf("listSeconds")),
    list("CPU time", "s", samplesOf("listCpuSeconds")),
    compaction("duration", "s", samplesOf("compactionSeconds")),
    compaction("p99 put latency", "ms", samplesOf("compactionP99Ms")),
    defragmentation("duration", "s", samplesOf("defragmentationSeconds")),
    defragmentation("p99 put latency", "ms", samplesOf("defragmentationP99Ms")),
    defragmentation("size afterward", "MB", samplesOf("defragmentedMegabytes")),
    rows("snapshot save")("duration", "s", samplesOf("saveSeconds")),
    rows("snapshot restore")("time to first read", "s", samplesOf("restoreSeconds")),
  ];
}

async function measureServer(bench: Bench, kind: ServerKind, objects: number) {
  const directory = mkdtempSync(join(tmpdir(), `quorate-bench-large-${kind}-`));
  try {
    const cluster = await BenchCluster.start(kind, bench.binaries, {
      members: 1,
      flags: [QUOTA_FLAG],
    });
    const run = new LargeRun(bench, cluster, directory);
    // Stopping deletes the database, which makes space for the restored one.
    const sample = await run.measureMember(objects).finally(() => cluster.stop());
    return { ...sample, restoreSeconds: await run.timeRestore() };
  } finally {
    rmSync(directory, { recursive: true });
  }
}

/** The measurements of one server. */
class LargeRun {
  readonly #bench: Bench;
  readonly #cluster: BenchCluster;
  readonly #loaded: LoadedCluster;
  /** Holds the copies of the database. */
  readonly #directory: string;
  readonly #backupPath: string;

  constructor(bench: Bench, cluster: BenchCluster, directory: string) {
    this.#bench = bench;
    this.#cluster = cluster;
    this.#loaded = new LoadedCluster(cluster, bench.tools.load, /* tls */ undefined);
    this.#directory = directory;
    this.#backupPath = join(directory, "backup.db");
  }

  async measureMember(objects: number) {
    const [cluster, loaded] = [this.#cluster, this.#loaded];
    const member = cluster.members[0]!;
    await loaded.growTo(objects);
    const revision = await loaded.rewrite(objects * REWRITTEN_FRACTION, /* batch */ 1);

    await member.stop("SIGTERM");
    const restartSeconds = await this.#time("restart", () => {
      member.start();
      return member.untilHealthy(TIMEOUT_MS);
    });
    await untilIdle(cluster);
    const privateMegabytes = statusBytes(member.pid, "RssAnon") / 1e6;

    const list = await loaded.timeList("paged Range");
    loaded.print(`list: ${round(list.seconds)} s`);
    const call = { timeoutMs: TIMEOUT_MS };
    const compaction = await this.#timeUnderPuts("compaction", () =>
      member.client.kv.compact({ revision, physical: true }, call),
    );
    const defragmentation = await this.#timeUnderPuts("defragmentation", () =>
      member.client.maintenance.defragment(call),
    );
    // Quorate moves pages within the file, so it is faster, but may reclaim less.
    const defragmentedMegabytes = (await loaded.databaseBytes()) / 1e6;
    // Deleting the new member's database can stall the disk for a second, even after a sync. That
    // would decide the p99 latency of a short operation, so those come first.
    const joining = await this.#timeNewMember();
    const save = [`--endpoints=${member.endpoint}`, "snapshot", "save", this.#backupPath];
    return {
      restartSeconds,
      privateMegabytes,
      listSeconds: list.seconds,
      listCpuSeconds: list.cpuSeconds,
      joinSeconds: joining.seconds,
      joinP99Ms: joining.p99Ms,
      compactionSeconds: compaction.seconds,
      compactionP99Ms: compaction.p99Ms,
      defragmentationSeconds: defragmentation.seconds,
      defragmentationP99Ms: defragmentation.p99Ms,
      defragmentedMegabytes,
      saveSeconds: await this.#time("snapshot save", () => this.#runTool("etcdctl", save)),
    };
  }

  /** Adds a learner, waits until it is healthy, and removes it again. */
  async #timeNewMember() {
    const { client, config } = this.#cluster.members[0]!;
    const port = await consecutivePorts(2);
    const peerUrl = `http://127.0.0.1:${port + 1}`;
    const added = await eventually(() =>
      client.cluster.memberAdd({ peerURLs: [peerUrl], isLearner: true }),
    );
    const flags = [
      `--initial-cluster=${config.name}=${config.peerUrl},bench=${peerUrl}`,
      "--initial-cluster-state=existing",
    ];
    let learner: { stop(): Promise<void> } | undefined;
    try {
      return await this.#timeUnderPuts("new member", async () => {
        learner = await this.#startServer({ port, flags });
      });
    } finally {
      await learner?.stop();
      await client.cluster.memberRemove({ id: added.member!.id });
    }
  }

  /** Restores the backup that `measureMember` has saved, and starts a member on it. */
  async timeRestore(): Promise<number> {
    const port = await consecutivePorts(2);
    const restore = ["snapshot", "restore", this.#backupPath, `--data-dir=${this.#directory}/data`];
    let restored: { stop(): Promise<void> } | undefined;
    return this.#time("snapshot restore", async () => {
      await this.#runTool("etcdutl", restore);
      restored = await this.#startServer({ port, dataDir: this.#directory, flags: [] });
    }).finally(() => restored?.stop());
  }

  #startServer(options: { port: number; dataDir?: string; flags: readonly string[] }) {
    const [{ kind }, { binaries }] = [this.#cluster, this.#bench];
    return startServer({ ...options, kind, binaries, flags: [QUOTA_FLAG, ...options.flags] });
  }

  /** Runs the server's own command-line tool. */
  #runTool(name: string, args: readonly string[]): Promise<string> {
    const directory = dirname(binaryOf(this.#cluster.kind, this.#bench.binaries));
    return capture(join(directory, name), args, TIMEOUT_MS);
  }

  /** Returns the seconds that `operation` takes, once earlier writes have reached the disk. */
  async #time(what: string, operation: () => Promise<unknown>): Promise<number> {
    execFileSync("sync");
    const startMs = performance.now();
    await operation();
    const seconds = (performance.now() - startMs) / 1000;
    this.#loaded.print(`${what}: ${round(seconds)} s`);
    return seconds;
  }

  async #timeUnderPuts(what: string, operation: () => Promise<unknown>) {
    const stopPuts = await startPacedPuts(this.#bench.tools.load, [
      `--endpoint=${this.#cluster.endpoints[0]}`,
      `--rate=${PUT_RATE}`,
      `--val-size=${OBJECT_BYTES}`,
    ]);
    await sleep(HEAD_START_MS);
    const seconds = await this.#time(what, operation);
    const endUnixMs = Date.now();
    // A short operation still covers one put.
    const startUnixMs = endUnixMs - 1000 * (seconds + 2 / PUT_RATE);
    return { seconds, p99Ms: await stopPuts(startUnixMs, endUnixMs) };
  }
}
