// A cluster that holds Kubernetes objects, and the traffic that load/sustained.go sends to it.

import { spawn } from "node:child_process";
import { once } from "node:events";
import { createInterface } from "node:readline";
import { round } from "../analysis/rows.ts";
import { type BenchCluster, sumMetric } from "./cluster-servers.ts";
import { capture } from "./loads.ts";
import { type Certificate, cpuSeconds, dropPageCache, untilIdle } from "./servers.ts";

export const OBJECT_BYTES = 10_000;
const API_SERVERS = 3;
const WRITERS = 50;
/** Puts per transaction when loading. The largest objects then stay below the request limit. */
const BULK_BATCH = 50;
const BULK_WRITERS = 8;
/** Writing 15 GB takes minutes. */
const TIMEOUT_MS = 1800_000;

/** One period of traffic. Sizes and counts of leader changes are the largest of any member. */
export interface Period {
  /** When the period ended, counted from the start of the traffic. */
  readonly seconds: number;
  /** Updates per second. */
  readonly rate: number;
  readonly p99Ms: number;
  readonly leaseP99Ms: number;
  /** The longest compaction that ended in this period, or the age of one that is still running. */
  readonly compactionSeconds: number;
  /** The longest time from an update's response to its event, with a resolution of 0.1 s. */
  readonly watchLagSeconds: number;
  /** Completed lists of all objects. */
  readonly lists: number;
  /** The objects in those lists, per second. */
  readonly listRate: number;
  readonly failed: number;
  readonly canceledWatches: number;
  /** The sum over all members. */
  readonly cpuSeconds: number;
  readonly rssMegabytes: number;
  readonly databaseMegabytes: number;
  /** The database without its free pages, just before the period's history is compacted. */
  readonly inUseMegabytes: number;
  readonly leaderChanges: number;
  /** Completed since the traffic began, by the member that has completed the fewest. */
  readonly backups: number;
  readonly scrubs: number;
  /** Since the traffic began, on all members. */
  readonly failedBackups: number;
  /** Likewise. NaN for etcd, and for a single member. */
  readonly leadershipTransfers: number;
  readonly clientSheds: number;
}

interface Traffic {
  /** Updates per second; 0 means unlimited. */
  readonly rate: number;
  readonly periodSeconds: number;
  readonly seconds: number;
  readonly lists: ListMethod | "none";
  /** The revision of the first compaction. If absent, the first period has none. */
  readonly compactTo?: number;
  /** The indexes of the members that clients connect to and that are observed. Default: all. */
  readonly members?: readonly number[];
}

export type ListMethod = "paged Range" | "RangeStream";

export class LoadedCluster {
  readonly cluster: BenchCluster;
  /** The number of objects. */
  objects = 0;
  readonly #generator: string;
  readonly #tls: Certificate | undefined;
  #rewriteCount = 0;

  constructor(cluster: BenchCluster, generator: string, tls: Certificate | undefined) {
    this.cluster = cluster;
    this.#generator = generator;
    this.#tls = tls;
  }

  /** Prints a progress line. */
  print(text: string): void {
    process.stderr.write(`  ${this.cluster.kind === "stock" ? "etcd   " : "Quorate"} ${text}\n`);
  }

  /** Creates objects until there are `objects`. */
  async growTo(objects: number): Promise<void> {
    const startMs = performance.now();
    await this.#write(this.objects, objects - this.objects, BULK_BATCH, []);
    this.objects = objects;
    this.print(`has ${objects} objects after ${round((performance.now() - startMs) / 1000)} s`);
  }

  /** Rewrites `count` scattered objects, `batch` per transaction. Returns the last revision. */
  rewrite(count: number, batch: number = BULK_BATCH): Promise<number> {
    this.#rewriteCount += count;
    return this.#write(this.#rewriteCount - count, count, batch, ["--scatter"]);
  }

  async #write(from: number, total: number, batch: number, more: string[]): Promise<number> {
    const clients = batch === 1 ? WRITERS : BULK_WRITERS;
    const args = [`--from=${from}`, `--total=${total}`, `--batch=${batch}`, `--clients=${clients}`];
    return (await this.#run("pods", [...args, ...more]))["revision"]!;
  }

  async databaseBytes(): Promise<number> {
    return sumMetric(await this.cluster.metrics(0), DATABASE_SIZE);
  }

  /** Lists all objects once. */
  timeList(method: ListMethod): Promise<Cost> {
    const flags = [`--range-stream=${method === "RangeStream"}`];
    return this.#cost(async () => (await this.#run("list-pods", flags))["seconds"]!);
  }

  /** Rewrites `garbage` objects, and then compacts the whole history. */
  async timeCompaction(garbage: number, pageCache: "warm" | "cold" = "warm"): Promise<Cost> {
    const revision = await this.rewrite(garbage, 1);
    const member = this.cluster.members[0]!;
    if (pageCache === "cold") dropPageCache(member.config.dataDir);
    const client = member.connect();
    const compact = async (): Promise<number> => {
      const startMs = performance.now();
      await client.kv.compact({ revision, physical: true }, { timeoutMs: TIMEOUT_MS });
      return (performance.now() - startMs) / 1000;
    };
    return this.#cost(compact).finally(() => client.close());
  }

  /** The CPU time includes work that the server defers until after its response. */
  async #cost(measureSeconds: () => Promise<number>): Promise<Cost> {
    await untilIdle(this.cluster);
    const before = this.cluster.cpuSeconds();
    const seconds = await measureSeconds();
    await untilIdle(this.cluster);
    return { seconds, cpuSeconds: this.cluster.cpuSeconds() - before };
  }

  /**
   * Sends traffic, and prints and yields each period. The traffic stops when the caller does.
   * @throws Error if the generator fails or an observed member exits
   */
  async *periods(traffic: Traffic): AsyncGenerator<Period> {
    const { rate, periodSeconds, seconds, lists, compactTo = 0 } = traffic;
    const members = traffic.members ?? [...this.cluster.members.keys()];
    const args = [
      ...this.#commonArgs(members),
      `--clients=${WRITERS}`,
      `--rate=${rate}`,
      `--period=${periodSeconds}s`,
      `--periods=${Math.ceil(seconds / periodSeconds)}`,
      `--compact-to=${compactTo}`,
      `--lists=${lists !== "none"}`,
      `--range-stream=${lists === "RangeStream"}`,
    ];
    const observer = await Observer.start(this.cluster, members);
    const child = spawn(this.#generator, ["sustained", ...args], {
      stdio: ["ignore", "pipe", "inherit"],
    });
    const closed = once(child, "close");
    // The generator waits for a member that has exited, so it has to be stopped.
    const hasExited = () => members.some((index) => !this.cluster.members[index]!.isRunning);
    const timer = setInterval(() => hasExited() && child.kill(), 1000);
    try {
      let elapsedSeconds = 0;
      for await (const line of createInterface({ input: child.stdout })) {
        if (hasExited()) break;
        const usage = observer.takeUsage();
        if (line === "started") continue;
        elapsedSeconds += periodSeconds;
        const fromServers = { ...usage, ...(await observer.scrape()) };
        const fromClients = JSON.parse(line);
        const listRate = (fromClients.lists * this.objects) / periodSeconds;
        const period: Period = {
          seconds: elapsedSeconds,
          listRate,
          ...fromClients,
          ...fromServers,
        };
        this.print(describe(period));
        yield period;
      }
      if (hasExited()) throw new Error("a member has exited");
      const [status] = await closed;
      if (status !== 0) throw new Error(`the load generator exited with ${status}`);
    } finally {
      clearInterval(timer);
      child.kill();
    }
  }

  /** Sends traffic until it ends, and returns its periods. */
  async sustain(traffic: Traffic): Promise<Period[]> {
    const periods: Period[] = [];
    for await (const period of this.periods(traffic)) periods.push(period);
    return periods;
  }

  async #run(command: string, args: readonly string[]): Promise<Record<string, number>> {
    const common = this.#commonArgs([...this.cluster.members.keys()]);
    return JSON.parse(await capture(this.#generator, [command, ...common, ...args], TIMEOUT_MS));
  }

  #commonArgs(members: readonly number[]): string[] {
    const tls = this.#tls;
    const endpoints = members.map((index) => this.cluster.members[index]!.endpoint);
    return [
      `--endpoint=${endpoints.join()}`,
      `--conns=${API_SERVERS}`,
      "--prefix=/registry/pods/",
      `--keys=${this.objects}`,
      `--val-size=${OBJECT_BYTES}`,
      ...(tls
        ? [`--cacert=${tls.certFile}`, `--cert=${tls.certFile}`, `--key=${tls.keyFile}`]
        : []),
    ];
  }
}

export type Cost = Record<"seconds" | "cpuSeconds", number>;

const DATABASE_SIZE = "etcd_mvcc_db_total_size_in_bytes";
const SIZE_IN_USE = "etcd_mvcc_db_total_size_in_use_in_bytes";
const LEADER_CHANGES = "etcd_server_leader_changes_seen_total";
const LAST_SCRUB = "quorate_scrub_last_success_timestamp_seconds";
const LEADERSHIP_TRANSFERS = "quorate_leadership_transfers_total";
const CLIENT_SHEDS = "quorate_client_sheds_total";

/** Reads the servers' side of each period from /proc and from their metrics. */
class Observer {
  readonly #cluster: BenchCluster;
  readonly #members: { index: number; first: string; latest: string; scrubs: number }[] = [];
  readonly #cpuSecondsByPid = new Map<number, number>();

  /** @throws Error if a member lacks a counter whose target is 0, which would always be met */
  static async start(cluster: BenchCluster, indexes: readonly number[]): Promise<Observer> {
    const observer = new Observer(cluster);
    for (const index of indexes) {
      const first = await cluster.metrics(index);
      for (const name of observer.#canFailOver ? [LEADERSHIP_TRANSFERS, CLIENT_SHEDS] : []) {
        if (!first.includes(`\n${name}`)) throw new Error(`the member does not export ${name}`);
      }
      observer.#members.push({ index, first, latest: first, scrubs: 0 });
    }
    return observer;
  }

  private constructor(cluster: BenchCluster) {
    this.#cluster = cluster;
  }

  /** True if the members react to a bad disk by moving their leadership and clients elsewhere. */
  get #canFailOver(): boolean {
    return this.#cluster.kind === "quorate" && this.#cluster.members.length > 1;
  }

  /** Returns the usage since the previous call. A member may have been replaced meanwhile. */
  takeUsage(): Pick<Period, "cpuSeconds" | "rssMegabytes"> {
    let usedSeconds = 0;
    for (const pid of this.#cluster.pids) {
      const total = cpuSeconds(pid);
      usedSeconds += total - (this.#cpuSecondsByPid.get(pid) ?? 0);
      this.#cpuSecondsByPid.set(pid, total);
    }
    const rssMegabytes = this.#cluster.peakBytes() / 1e6;
    this.#cluster.resetPeakBytes();
    return { cpuSeconds: usedSeconds, rssMegabytes };
  }

  async scrape() {
    let leaderChanges = 0;
    for (const member of this.#members) {
      const previous = member.latest;
      // One failed scrape of an overloaded member must not end a long run.
      member.latest = await this.#cluster.metrics(member.index).catch((error) => {
        process.stderr.write(`failed to read the metrics, so the last ones are reused: ${error}\n`);
        return previous;
      });
      const increase = (name: string) => sumMetric(member.latest, name) - sumMetric(previous, name);
      if (increase(LAST_SCRUB) > 0) member.scrubs++;
      leaderChanges = Math.max(leaderChanges, increase(LEADER_CHANGES));
    }
    const sinceStart = (name: string, ...labelTexts: string[]): number[] =>
      this.#members.map(
        ({ first, latest }) =>
          sumMetric(latest, name, ...labelTexts) - sumMetric(first, name, ...labelTexts),
      );
    const backups = (result: string) => sinceStart("quorate_backups_total", `"${result}"`);
    const megabytes = (name: string) =>
      largest(this.#members.map(({ latest }) => sumMetric(latest, name))) / 1e6;
    const failovers = (name: string) => (this.#canFailOver ? sum(sinceStart(name)) : Number.NaN);
    return {
      leaderChanges,
      leadershipTransfers: failovers(LEADERSHIP_TRANSFERS),
      clientSheds: failovers(CLIENT_SHEDS),
      databaseMegabytes: megabytes(DATABASE_SIZE),
      inUseMegabytes: megabytes(SIZE_IN_USE),
      backups: smallest(backups("good")),
      failedBackups: sum(backups("failed")),
      scrubs: smallest(this.#members.map(({ scrubs }) => scrubs)),
    };
  }
}

export const sum = (values: readonly number[]): number => values.reduce((a, b) => a + b, 0);
export const largest = (values: readonly number[]): number =>
  values.reduce((a, b) => Math.max(a, b));
const smallest = (values: readonly number[]): number => values.reduce((a, b) => Math.min(a, b));

function describe(period: Period): string {
  const show = (field: keyof Period): number => round(period[field]);
  const counts = {
    lists: period.lists,
    backups: period.backups,
    scrubs: period.scrubs,
    "FAILED REQUESTS": period.failed,
    "CANCELED WATCHES": period.canceledWatches,
    "FAILED BACKUPS": period.failedBackups,
    "LEADER CHANGES": period.leaderChanges,
    "LEADERSHIP TRANSFERS": period.leadershipTransfers,
    "CLIENT SHEDS": period.clientSheds,
  };
  return [
    `${String(period.seconds).padStart(4)} s: ${show("rate")} updates/s`,
    `p99 ${show("p99Ms")} ms`,
    `lease p99 ${show("leaseP99Ms")} ms`,
    `compaction ${show("compactionSeconds")} s`,
    `watch lag ${period.watchLagSeconds.toFixed(1)} s`,
    `CPU ${show("cpuSeconds")} s`,
    `RSS ${show("rssMegabytes")} MB`,
    `database ${show("databaseMegabytes")} MB (${show("inUseMegabytes")} MB in use)`,
    ...Object.entries(counts).flatMap(([name, count]) => (count > 0 ? [`${name} ${count}`] : [])),
  ].join(", ");
}
