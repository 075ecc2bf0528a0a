// The scenarios of `npm run bench -- sustained`. Each one measures a server, and turns the
// measurements of both servers into rows.

import { rmSync } from "node:fs";
import { setTimeout as sleep } from "node:timers/promises";
import { eventually } from "../../test/support/until.ts";
import { round, type Target } from "../analysis/rows.ts";
import { type BenchCluster, sumMetric } from "../harness/cluster-servers.ts";
import { median } from "../harness/loads.ts";
import {
  type Cost,
  type ListMethod,
  type LoadedCluster,
  largest,
  type Period,
  sum,
} from "../harness/sustained-cluster.ts";

/** The settings of one run of a scenario on one server. */
export interface Settings {
  /** The duration of the traffic. */
  readonly seconds: number;
  readonly periodSeconds: number;
  readonly lists: ListMethod;
  /** 1, or less in a trial run. It scales the amount of data and the rates. */
  readonly scale: number;
}

/** One server's result for a row. The target applies to Quorate's. */
type Measurement = readonly [metric: string, unit: string, value: number, target?: Target];

export interface Outcome {
  /** The primary metric comes first. */
  readonly measurements: readonly Measurement[];
}

export interface Scenario {
  readonly name: string;
  readonly workload: string;
  /** One member uses mutual TLS, and three use plaintext. */
  readonly members: 1 | 3;
  /** The default duration of the traffic. Absent if the scenario has a fixed number of rounds. */
  readonly seconds?: number;
  /** The default is 30 s, which compresses Kubernetes' five minutes tenfold. */
  readonly periodSeconds?: number;
  /** True if the traffic includes lists. */
  readonly hasLists?: boolean;
  /** True if the next scenario may use the same cluster, because it is still as it was loaded. */
  readonly leavesClusterReusable?: boolean;
  readonly needsCgroups?: boolean;
  readonly isQuorateOnly?: boolean;
  readonly quotaBytes?: number;
  /** The free disk space that it needs at full scale, if that is more than a few GB. */
  readonly diskBytes?: number;
  measure(loaded: LoadedCluster, settings: Settings): Promise<Outcome>;
}

const ROUNDS = 3;
const MEMORY_LIMIT_BYTES = 512 << 20;
const LIMITED_MEMORY_RATE = 600;
/** Without a history to begin with, the third period has the first compaction of typical size. */
const RAMP_UP_PERIODS = 2;
/** The first backup and scrub begin at startup, so only a second one shows that load permits it. */
const MIN_COMPLETIONS = 2;
/** Each backup pins pages, so frequent ones bring out the largest size of the database. */
const MAX_BACKUP_INTERVAL_SECONDS = 300;
/** The bound that docs/guides/sizing.md states. */
const MAX_FILE_TO_IN_USE_RATIO = 2;
const LARGE_LIVE_BYTES = 16e9;
const LARGE_TOTAL_BYTES = 30e9;
/** Above half of the quota, auto-maintenance would compact ahead of the API servers. */
const LARGE_QUOTA_BYTES = 80e9;
/**
 * Kubernetes retains up to two periods of history, so the rate determines the database size. This
 * rate, 25 MB/s, is the highest at which the history takes about half of `LARGE_TOTAL_BYTES`.
 */
const LARGE_MAX_RATE = 2500;

/** In the order in which they run. */
export const SUSTAINED_SCENARIOS: readonly Scenario[] = [
  {
    name: "idle-compaction",
    workload: "Compaction of 1% of 1 GB, no other load",
    members: 1,
    leavesClusterReusable: true,
    measure: measureIdleCompaction,
  },
  {
    name: "lists",
    workload: "List of 1 GB",
    members: 1,
    leavesClusterReusable: true,
    measure: measureLists,
  },
  {
    name: "paced-1",
    workload: "1,000 updates/s, 1 member",
    members: 1,
    seconds: 90,
    hasLists: true,
    leavesClusterReusable: true,
    measure: (loaded, settings) =>
      measurePaced(loaded, settings, { rate: 1000, cpu: 0.45, p99: 0.15, compaction: 1 }),
  },
  {
    name: "unlimited-1",
    workload: "Unlimited rate, 1 member",
    members: 1,
    seconds: 1200,
    hasLists: true,
    diskBytes: 20e9,
    measure: (loaded, settings) => measureUnlimited(loaded, settings, 2.5),
  },
  {
    name: "paced-3",
    workload: "500 updates/s, 3 members",
    members: 3,
    seconds: 90,
    hasLists: true,
    leavesClusterReusable: true,
    measure: (loaded, settings) =>
      measurePaced(loaded, settings, { rate: 500, cpu: 0.65, p99: 0.4 }),
  },
  {
    name: "unlimited-3",
    workload: "Unlimited rate, 3 members",
    members: 3,
    seconds: 1200,
    hasLists: true,
    diskBytes: 35e9,
    measure: (loaded, settings) => measureUnlimited(loaded, settings, 1.5),
  },
  {
    name: "replacement",
    workload: "Replacing a member at 600 updates/s, 512 MiB each",
    members: 3,
    seconds: 180,
    needsCgroups: true,
    measure: measureReplacement,
  },
  {
    name: "low-memory",
    workload: "600 updates/s, 1 member with 512 MiB",
    members: 1,
    seconds: 60,
    needsCgroups: true,
    measure: measureLowMemory,
  },
  {
    name: "compaction-scaling",
    workload: "Compaction of scattered garbage, cold page cache, no other load",
    members: 1,
    isQuorateOnly: true,
    quotaBytes: LARGE_QUOTA_BYTES,
    diskBytes: 20e9,
    measure: measureCompactionScaling,
  },
  {
    name: "large",
    workload: "30 GB, half of it history, at most 2,500 updates/s",
    members: 1,
    seconds: 900,
    periodSeconds: 300,
    hasLists: true,
    isQuorateOnly: true,
    quotaBytes: LARGE_QUOTA_BYTES,
    diskBytes: 42e9,
    measure: measureLarge,
  },
];

/** Returns the median cost of `ROUNDS` rounds. */
async function medianCost(
  loaded: LoadedCluster,
  what: string,
  run: () => Promise<Cost>,
): Promise<Cost> {
  const costs: Cost[] = [];
  while (costs.length < ROUNDS) {
    const cost = await run();
    loaded.print(`${what}: ${round(cost.seconds)} s, CPU ${round(cost.cpuSeconds)} s`);
    costs.push(cost);
  }
  return {
    seconds: median(costs.map((cost) => cost.seconds)),
    cpuSeconds: median(costs.map((cost) => cost.cpuSeconds)),
  };
}

async function measureIdleCompaction(loaded: LoadedCluster): Promise<Outcome> {
  const compact = () => loaded.timeCompaction(loaded.objects / 100);
  const { seconds, cpuSeconds } = await medianCost(loaded, "compaction", compact);
  return {
    measurements: [
      ["time", "ms", 1000 * seconds, { maxRatio: 0.2 }],
      ["CPU time", "ms", 1000 * cpuSeconds, { maxRatio: 0.2 }],
    ],
  };
}

/**
 * Compacts the same amounts of garbage, scattered over the whole database, at two sizes. The page
 * cache is cold at both, because otherwise only the larger database would be read from the disk.
 */
async function measureCompactionScaling(
  loaded: LoadedCluster,
  { scale }: Settings,
): Promise<Outcome> {
  const amounts = [loaded.objects / 100, loaded.objects / 10];
  const timeCompactions = async (): Promise<number[]> => {
    const gigabytes = round((await loaded.databaseBytes()) / 1e9);
    const times: number[] = [];
    for (const garbage of amounts) {
      const what = `compaction of ${garbage} revisions in ${gigabytes} GB`;
      const compact = () => loaded.timeCompaction(garbage, "cold");
      times.push((await medianCost(loaded, what, compact)).seconds);
    }
    return times;
  };
  const bytesPerObject = (await loaded.databaseBytes()) / loaded.objects;
  const small = await timeCompactions();
  await loaded.growTo(Math.round((scale * LARGE_LIVE_BYTES) / bytesPerObject));
  const large = await timeCompactions();
  const measurements = amounts.flatMap((garbage, at): Measurement[] => {
    const amount = `${garbage.toLocaleString("en-US")} revisions`;
    return [
      [`${amount} in 1 GB`, "ms", 1000 * small[at]!],
      [`${amount} in 16 GB`, "ms", 1000 * large[at]!],
      [`${amount}, 16 GB relative to 1 GB`, "×", large[at]! / small[at]!, { max: 1.5 }],
    ];
  });
  return { measurements };
}

async function measureLists(loaded: LoadedCluster): Promise<Outcome> {
  const measurements: Measurement[] = [];
  for (const method of ["paged Range", "RangeStream"] as const) {
    const { seconds, cpuSeconds } = await medianCost(loaded, method, () => loaded.timeList(method));
    measurements.push(
      [`${method}, time`, "ms", 1000 * seconds],
      [`${method}, CPU time`, "ms", 1000 * cpuSeconds],
    );
  }
  return { measurements };
}

/**
 * Writes two periods of history, `updates` each, so that the traffic begins in its steady state.
 * Returns the revision for the first compaction.
 */
async function writeHistory(
  loaded: LoadedCluster,
  updates: number,
  lastBatch?: number,
): Promise<number> {
  const compactTo = await loaded.rewrite(Math.round(updates));
  await loaded.rewrite(Math.round(updates), lastBatch);
  return compactTo;
}

const column = (periods: readonly Period[], field: keyof Period): number[] =>
  periods.map((period) => period[field]);
const mean = (values: readonly number[]): number => sum(values) / values.length;

interface TrafficTargets {
  readonly rate?: Target;
  /** Upper bounds for the ratio to etcd. */
  readonly cpu?: number | undefined;
  readonly p99?: number | undefined;
  readonly compaction?: number | undefined;
}

/**
 * Latencies, compaction times and RSS are medians over the periods. Rates and CPU times are means.
 */
function summarize(periods: readonly Period[], targets: TrafficTargets = {}): Measurement[] {
  const typical = (field: keyof Period): number => median(column(periods, field));
  return [
    ["throughput", "updates/s", mean(column(periods, "rate")), targets.rate ?? {}],
    // A server that starves lists has more time for updates, so the two rates belong together.
    ["list throughput", "objects/s", mean(column(periods, "listRate"))],
    ["CPU per period", "s", mean(column(periods, "cpuSeconds")), { maxRatio: targets.cpu }],
    ["update p99", "ms", typical("p99Ms"), { maxRatio: targets.p99 }],
    ["lease update p99", "ms", typical("leaseP99Ms")],
    ["compaction time", "s", typical("compactionSeconds"), { maxRatio: targets.compaction }],
    ["max watch lag", "s", largest(column(periods, "watchLagSeconds"))],
    ["max database size", "MB", largest(column(periods, "databaseMegabytes"))],
    ["peak RSS per period", "MB", typical("rssMegabytes")],
  ];
}

function countErrors(periods: readonly Period[]): Measurement[] {
  const { leadershipTransfers, clientSheds } = periods.at(-1)!;
  const failovers: Measurement[] = [
    ["automatic leadership transfers", "", leadershipTransfers, { max: 0 }],
    ["client sheds", "", clientSheds, { max: 0 }],
  ];
  return [
    ["failed requests", "", sum(column(periods, "failed")), { max: 0 }],
    ["canceled watches", "", sum(column(periods, "canceledWatches")), { max: 0 }],
    ["leader changes", "", sum(column(periods, "leaderChanges"))],
    ...failovers.filter(([, , count]) => !Number.isNaN(count)),
  ];
}

async function measurePaced(
  loaded: LoadedCluster,
  settings: Settings,
  { rate: fullRate, ...targets }: Omit<TrafficTargets, "rate"> & { readonly rate: number },
): Promise<Outcome> {
  const rate = Math.round(fullRate * settings.scale);
  const compactTo = await writeHistory(loaded, rate * settings.periodSeconds);
  const periods = await loaded.sustain({ ...settings, rate, compactTo });
  return { measurements: [...summarize(periods, targets), ...countErrors(periods)] };
}

async function measureUnlimited(
  loaded: LoadedCluster,
  settings: Settings,
  minRatio: number,
): Promise<Outcome> {
  const { cluster } = loaded;
  const isQuorate = cluster.kind === "quorate";
  if (isQuorate) {
    // `growth` compares quarters of the run, so each quarter should have a backup.
    const backupSeconds = Math.min(MAX_BACKUP_INTERVAL_SECONDS, Math.ceil(settings.seconds / 4));
    await cluster.restart({
      flagsOf: ({ dataDir }) => [
        `--backup-dir=${dataDir}-backups`,
        `--backup-interval=${backupSeconds}s`,
        "--backup-keep=1",
        `--scrub-interval=${2 * settings.periodSeconds}s`,
      ],
    });
  }
  const periods = await loaded.sustain({ ...settings, rate: 0 });
  const steady = periods.slice(Math.min(RAMP_UP_PERIODS, periods.length - 1));
  const measurements = [...summarize(steady, { rate: { minRatio } }), ...countErrors(periods)];
  if (isQuorate) {
    const { backups, failedBackups, scrubs } = periods.at(-1)!;
    const lastQuarter = periods.slice(-Math.ceil(periods.length / 4));
    const peak = (field: keyof Period): number => largest(column(periods, field));
    measurements.push(
      [
        "max database size relative to max size in use",
        "×",
        peak("databaseMegabytes") / peak("inUseMegabytes"),
        { max: MAX_FILE_TO_IN_USE_RATIO },
      ],
      ["completed backups per member", "", backups, { min: MIN_COMPLETIONS }],
      ["failed backups", "", failedBackups, { max: 0 }],
      ["completed scrubs per member", "", scrubs, { min: MIN_COMPLETIONS }],
      ["growth of database size", "×", growth(periods, "databaseMegabytes"), { max: 1.15 }],
      ["growth of RSS", "×", growth(periods, "rssMegabytes"), { max: 1.15 }],
      ["growth of compaction time", "×", growth(periods, "compactionSeconds"), { max: 1.5 }],
      ["growth of watch lag", "×", growth(periods, "watchLagSeconds"), { max: 1.5 }],
      [
        "compaction time in the last quarter",
        "s",
        median(column(lastQuarter, "compactionSeconds")),
        { max: settings.periodSeconds },
      ],
    );
  }
  return { measurements };
}

/**
 * Returns the median of the run's last quarter divided by the median of its second quarter. Values
 * below 1 count as 1, because a ratio of two fractions of a second is noise.
 */
function growth(periods: readonly Period[], field: keyof Period): number {
  const length = Math.ceil(periods.length / 4);
  const level = (quarter: readonly Period[]): number => Math.max(1, median(column(quarter, field)));
  return level(periods.slice(-length)) / level(periods.slice(length, 2 * length));
}

/** Writes a history, and restarts the members with limited memory. Returns the traffic to send. */
async function limitMemory(loaded: LoadedCluster, settings: Settings) {
  const rate = Math.round(LIMITED_MEMORY_RATE * settings.scale);
  // etcd keeps its last 5,000 to 15,000 Raft entries in memory, however large they are. Single puts
  // push the bulk transactions out, which would otherwise exceed the limit.
  const compactTo = await writeHistory(loaded, rate * settings.periodSeconds, 1);
  await loaded.cluster.restart({ memoryLimitBytes: MEMORY_LIMIT_BYTES });
  return { ...settings, rate, compactTo, lists: "none" } as const;
}

async function measureLowMemory(loaded: LoadedCluster, settings: Settings): Promise<Outcome> {
  const periods = await loaded.sustain(await limitMemory(loaded, settings));
  return { measurements: [...summarize(periods), ...countErrors(periods)] };
}

/** Replaces a follower after one period. `settings.seconds` is the timeout for catching up. */
async function measureReplacement(loaded: LoadedCluster, settings: Settings): Promise<Outcome> {
  const { cluster } = loaded;
  const traffic = await limitMemory(loaded, settings);
  const leader = await cluster.leaderIndex();
  const [replaced, other] = [(leader + 1) % 3, (leader + 2) % 3];
  const members = [leader, other];
  const periods: Period[] = [];
  let replacing: Promise<Replacement> | undefined;
  let lastPeriod = Number.POSITIVE_INFINITY;
  // The loop below ends the traffic long before this.
  const seconds = 10 * (settings.seconds + settings.periodSeconds);
  for await (const period of loaded.periods({ ...traffic, seconds, members })) {
    if (periods.push(period) >= lastPeriod) break;
    if (replacing !== undefined) continue;
    replacing = replaceMember(cluster, replaced, members, settings.seconds);
    // A watcher that has fallen behind is canceled only by a later compaction.
    const finish = () => {
      lastPeriod = periods.length + 2;
    };
    replacing.then(finish, finish);
  }
  const { tookSeconds, snapshots, rate } = await replacing!;
  return {
    measurements: [
      ["time to catch up", "s", tookSeconds, { max: settings.seconds }],
      ["snapshots sent", "", snapshots, { max: 1 }],
      ["throughput meanwhile", "updates/s", rate, { min: traffic.rate / 2 }],
      ["max watch lag", "s", largest(column(periods, "watchLagSeconds"))],
      ...countErrors(periods),
    ],
  };
}

/** `tookSeconds` is NaN if the new member did not catch up. */
type Replacement = Record<"tookSeconds" | "snapshots" | "rate", number>;

const POLL_MS = 500;
async function replaceMember(
  cluster: BenchCluster,
  index: number,
  others: readonly number[],
  timeoutSeconds: number,
): Promise<Replacement> {
  const member = cluster.members[index]!;
  const { id, dataDir, proxyPort } = member.config;
  await member.stop();
  rmSync(dataDir, { recursive: true });
  const client = cluster.members[others[0]!]!.connect();
  try {
    // Membership changes are rejected until the members have been connected for five seconds.
    await eventually(() => client.cluster.memberRemove({ id }));
    const peerURLs = [`http://127.0.0.1:${proxyPort}`];
    await eventually(() => client.cluster.memberAdd({ peerURLs, isLearner: true }));
  } finally {
    client.close();
  }
  const readCounters = async () => {
    const text = (await Promise.all(others.map((other) => cluster.metrics(other)))).join("\n");
    const sends = ["success", "failures", "inflights_total"];
    return {
      updates: sumMetric(text, "grpc_server_handled_total", '"OK"', '"Txn"'),
      snapshots: sum(sends.map((name) => sumMetric(text, `etcd_network_snapshot_send_${name}`))),
      seconds: performance.now() / 1000,
    };
  };
  const before = await readCounters();
  cluster.startMember(index, ["--initial-cluster-state=existing"]);
  const applied = async (at: number) => (await cluster.status(at)).appliedIndex;
  let hasCaughtUp = false;
  while (!hasCaughtUp && performance.now() / 1000 - before.seconds < timeoutSeconds) {
    if (!member.isRunning) throw new Error("the new member has exited");
    const target = await applied(others[0]!).catch(() => Number.POSITIVE_INFINITY);
    await sleep(POLL_MS);
    hasCaughtUp = (await applied(index).catch(() => 0)) >= target;
  }
  const after = await readCounters();
  const seconds = after.seconds - before.seconds;
  return {
    tookSeconds: hasCaughtUp ? seconds : Number.NaN,
    snapshots: after.snapshots - before.snapshots,
    rate: (after.updates - before.updates) / seconds,
  };
}

async function measureLarge(loaded: LoadedCluster, settings: Settings): Promise<Outcome> {
  const { scale } = settings;
  const bytesPerObject = (await loaded.databaseBytes()) / loaded.objects;
  await loaded.growTo(Math.round((scale * LARGE_LIVE_BYTES) / bytesPerObject));
  const historyBytes = scale * LARGE_TOTAL_BYTES - (await loaded.databaseBytes());
  const compactTo = await writeHistory(loaded, historyBytes / bytesPerObject / 2);
  const rate = Math.round(scale * LARGE_MAX_RATE);
  const periods = await loaded.sustain({ ...settings, rate, compactTo });
  const longest = largest(column(periods, "compactionSeconds"));
  return {
    measurements: [
      ...summarize(periods),
      ["longest compaction", "s", longest, { max: 0.99 * settings.periodSeconds }],
      ...countErrors(periods),
    ],
  };
}
