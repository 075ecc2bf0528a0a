// Derives a run's plan from its seed: the cluster size, member options, features, and the kinds of
// faults and operations. Each run enables only a random subset (swarm testing), which explores
// their combinations more deeply than enabling everything. Limits are small, so that rare paths run
// often.

import {
  type BackupOptions,
  DEFAULT_AUTH,
  type MemberOptions,
} from "../../../src/server/options.ts";
import type { LimitSettings, LimitValues } from "../../support/limits.ts";
import { type NetworkFaults, NO_FAULTS, RTT_20_MS } from "../sim-network.ts";
import { SimRandom } from "../sim-random.ts";
import type { Fate } from "../sim-tree.ts";

/**
 * Optional parts of the product, and two procedures that follow the run: "restore"
 * (disaster-recovery.ts) and "recover" (quorum-recovery.ts). Repair is always on. Auth, throttles
 * and revert are among the operations.
 */
export const FEATURES = [
  "autoJoin",
  "autoMaintenance",
  "backups",
  "archive",
  "restore",
  "recover",
] as const;
type Feature = (typeof FEATURES)[number];

export const FAULTS = [
  "crash",
  "crashAll",
  "kill",
  "stop",
  "pause",
  "skew",
  "slowDisk",
  "slowDisks",
  "slowMember",
  "diskFull",
  "diskError",
  "bitRot",
  "isolate",
  "halves",
  "bridge",
  "oneWay",
  "loss",
  "duplicate",
  "reorder",
  "clog",
  "snapshotCut",
  "laggard",
  "corruption",
  "pauseIsolated",
  "interrupt",
  "lateStart",
  "divergence",
  "historyRot",
  "removalDuringRepair",
  "wipe",
  "lateMount",
  "clone",
  "deadLearner",
  "targetFull",
  "targetEmptied",
  "hungDisk",
  "lossyLink",
  "starvation",
  "smallPackets",
] as const;
export type FaultKind = (typeof FAULTS)[number];

/** The faults that make sense only with a feature. */
const FAULT_NEEDS: Readonly<Partial<Record<FaultKind, Feature>>> = {
  wipe: "autoJoin",
  lateMount: "autoJoin",
  clone: "autoJoin",
  deadLearner: "autoJoin",
  targetFull: "backups",
  targetEmptied: "backups",
};

/**
 * The faults that take a copy of the data away, possibly forever. They are excluded from runs with
 * the "members" operation, whose concurrent changes could then legitimately cause quorum loss.
 */
const NEED_FIXED_MEMBERSHIP: readonly FaultKind[] = [
  "bitRot",
  "divergence",
  "removalDuringRepair",
  "wipe",
  "lateMount",
  "deadLearner",
];

export const OPERATIONS = [
  "put",
  "range",
  "serializable",
  "past",
  "slowList",
  "txn",
  "delete",
  "compact",
  "grant",
  "revoke",
  "keepAlive",
  "lock",
  "watch",
  "defragment",
  "hash",
  "moveLeader",
  "members",
  "edgeCases",
  "auth",
  "quotas",
  "throttles",
  "revert",
  "reclaim",
  "status",
] as const;
export type OperationKind = (typeof OPERATIONS)[number];

/**
 * Backend quotas that values of a few kilobytes can fill, which triggers automatic compaction,
 * defragmentation, backpressure and NOSPACE.
 */
const QUOTAS_BYTES: readonly number[] = [40_000, 70_000, 150_000];

/** The relative frequency of each operation in runs that include it. */
const WEIGHTS: Readonly<Record<OperationKind, number>> = {
  put: 30,
  range: 16,
  serializable: 6,
  past: 4,
  slowList: 2,
  txn: 10,
  delete: 6,
  compact: 3,
  grant: 3,
  revoke: 2,
  keepAlive: 3,
  lock: 8,
  watch: 5,
  defragment: 1,
  hash: 1,
  moveLeader: 1,
  members: 1,
  edgeCases: 4,
  auth: 3,
  quotas: 2,
  throttles: 3,
  revert: 2,
  reclaim: 1,
  status: 1,
};

/**
 * The longest duration covers the slowest events: the 7-second request timeout and outages of up to
 * 15 seconds. Beyond that, more seeds find more bugs per CPU second than longer runs do.
 */
const DURATIONS_MS: readonly number[] = [4000, 8000, 20_000];
/**
 * Backup schedules and grace periods take minutes, so some runs are long. They have a light load
 * and the default timers, which makes a virtual second about ten times cheaper.
 */
const LONG_RUN_ONE_IN = 6;
const LONG_DURATIONS_MS: readonly number[] = [120_000, 300_000, 600_000];

/** The share of runs that check `etcdctl status` instead of combining faults (status-oracle.ts). */
const DIAGNOSIS_RUN_ONE_IN = 5;
/** The share of the other runs that check that outages are reported (outages.ts). */
const OUTAGE_RUN_ONE_IN = 10;
const OUTAGE_RUN_MS = 120_000;
/** Most faults outlast the oracle's 30 s, and two or three are active at a time. */
const OUTAGE_FAULT_MS: readonly [number, number] = [20_000, 80_000];
const OUTAGE_FAULT_EVERY_MS = 15_000;
/** These operations change what `status` should say, so only the oracle may cause such changes. */
const NOT_IN_DIAGNOSIS_RUNS = [
  "members",
  "moveLeader",
  "edgeCases",
  "quotas",
  "throttles",
  "restore",
];
/** With small values, these limits cause real problems, which `status` would rightly report. */
const REAL_IN_DIAGNOSIS_RUNS: LimitValues = {
  MAX_ARCHIVE_QUEUE_BYTES: undefined,
  MIN_BUDGET_BYTES: undefined,
  MAX_COMPARISONS: undefined,
  "archive-directory.ts:PAGE_SIZE": undefined,
  "raft-node.ts:MAX_MESSAGE_BYTES": undefined,
  MAX_INFLIGHT_MESSAGES: undefined,
  MAX_INFLIGHT_BYTES: undefined,
  // A member that keeps waiting to apply writes its WAL too rarely to measure its disk.
  "apply-queue.ts:MAX_QUEUED_ENTRIES": undefined,
  MAX_APPLY_QUEUE_BYTES: undefined,
  MAX_UNAPPLIED_BYTES: undefined,
};
/**
 * If nothing compacts, the clients' history grows by about 30 MB a day. This quota lasts longer
 * than the four days that raise a warning, but not if an import is mistaken for growth.
 */
const DIAGNOSIS_QUOTA_BYTES = 160_000_000;

const PRIORITIES_ONE_IN = 4;
const PARTIAL_PARTITION_ONE_IN = 5;
/** Short enough for transfers to coincide with faults, and for a run to outlast every hold. */
const PLACEMENT_WAITS_MS: readonly number[] = [1000, 10_000];

/** Time for `etcd init` to create the cluster. */
const AUTO_JOIN_BOOTSTRAP_MS = 6000;

/** The backup directory of runs that keep their backups on each member's data disk. */
export const LOCAL_BACKUP_DIRECTORY = "/backups";

export interface Plan {
  readonly seed: number;
  /** If true, the status oracle injects the faults and decides how long the run lasts. */
  readonly checksDiagnosis: boolean;
  /** If true, the run checks that `etcdctl status` and the alerts report every long outage. */
  readonly checksOutages: boolean;
  /** The --leader-priority of each member, starting with m1. Any further member has the default. */
  readonly leaderPriorities: readonly number[];
  /** If true, the run ends with a partial partition (leader-placement.ts). */
  readonly endsWithPartialPartition: boolean;
  readonly memberCount: number;
  /** Virtual time with workload and faults, not counting recovery and the final checks. */
  readonly durationMs: number;
  readonly clientCount: number;
  readonly keyCount: number;
  /** A client's maximum think time between a response and its next request. */
  readonly thinkMs: number;
  /**
   * The lowest key that the clients' ranges and watches cover. If it is not "\0", the keys below it
   * are reserved for faults that make a member return wrong values without noticing.
   */
  readonly firstKey: string;
  readonly features: ReadonlySet<Feature>;
  readonly faults: ReadonlySet<FaultKind>;
  /** The mean time between two faults. */
  readonly faultEveryMs: number;
  /** If set, replaces the range from which each fault draws its duration. */
  readonly faultMs?: readonly [number, number];
  readonly operations: readonly OperationKind[];
  /** The operations to draw from, each repeated according to its weight. */
  readonly weightedOperations: readonly OperationKind[];
  /** True if clients write mostly large values. */
  readonly hasLargeValues: boolean;
  /** If not 0, the members are restored from a backup with this number of revisions. */
  readonly restoredRevisions: number;
  readonly options: Partial<MemberOptions>;
  readonly limits: LimitSettings;
  readonly network: NetworkFaults;
  /** The possible outcomes of an unsynced write on power loss. */
  readonly fates: readonly Fate[];
  /** True if database reads miss the OS page cache. */
  readonly hasColdCache: boolean;
  readonly writeMs: readonly [number, number];
  readonly syncMs: readonly [number, number];
  /** The range of fsync latencies on the lagging member, if the run has one. */
  readonly laggardSyncMs: readonly [number, number];
}

/** Overrides for a run: `--without crash,compact`, `--members 3`. */
export interface PlanOverrides {
  readonly without?: readonly string[];
  readonly members?: number;
  readonly durationMs?: number;
  /** Replaces the faults that the seed draws. */
  readonly faults?: readonly FaultKind[];
  readonly faultEveryMs?: number;
  readonly options?: Partial<MemberOptions>;
  readonly limits?: LimitValues;
  /** Makes the run check `etcdctl status`. No run with other overrides does so by chance. */
  readonly diagnosis?: boolean;
  /** Replaces the incidents that such a run draws. */
  readonly incidents?: readonly string[];
  /** Makes the run check that outages are reported. As for `diagnosis`, it is otherwise drawn. */
  readonly outages?: boolean;
}

export function drawPlan(seed: number, overrides: PlanOverrides = {}): Plan {
  const root = new SimRandom(seed).fork("swarm");
  const isDrawn = (name: string, oneIn: number): boolean =>
    Object.keys(overrides).length === 0 && root.fork(name).oneIn(oneIn);
  const checksDiagnosis = overrides.diagnosis ?? isDrawn("diagnosis", DIAGNOSIS_RUN_ONE_IN);
  const checksOutages = overrides.outages ?? isDrawn("outages", OUTAGE_RUN_ONE_IN);
  if (!checksDiagnosis && !checksOutages) return drawFrom(root, seed, overrides);
  const without = [...(overrides.without ?? []), ...NOT_IN_DIAGNOSIS_RUNS];
  const members = overrides.members ?? root.fork("diagnosis members").pick([3, 3, 3, 5]);
  const options = {
    quotaBackendBytes: DIAGNOSIS_QUOTA_BYTES,
    // A tiny budget would be a fault of its own, which keeps a new member from catching up.
    walCatchupBytes: undefined,
    ...overrides.options,
  };
  const limits = { ...REAL_IN_DIAGNOSIS_RUNS, ...overrides.limits };
  // `diagnosis` selects the light load of a long run.
  const common = { diagnosis: true, without, members, options, limits };
  if (checksDiagnosis)
    return { ...drawFrom(root, seed, { ...common, faults: [] }), checksDiagnosis };
  const timing = { durationMs: OUTAGE_RUN_MS, faultEveryMs: OUTAGE_FAULT_EVERY_MS };
  const plan = drawFrom(root, seed, { ...timing, ...overrides, ...common });
  return { ...plan, checksOutages, faultMs: OUTAGE_FAULT_MS };
}

function drawFrom(root: SimRandom, seed: number, overrides: PlanOverrides): Plan {
  const without = new Set(overrides.without ?? []);
  const features = drawFeatures(root.fork("features"), without);
  const { faults, operations } = drawFaultsAndOperations(root, features, overrides);
  const isLong =
    overrides.diagnosis === true ||
    (root.fork("long").oneIn(LONG_RUN_ONE_IN) && !without.has("long"));
  const random = root.fork("shape");
  const memberCount = random.pick([1, 3, 3, 3, 3, 5]);
  const durationMs = random.pick(isLong ? LONG_DURATIONS_MS : DURATIONS_MS);
  const clientCount = 1 + random.below(isLong ? 2 : 6);
  const keyCount = random.pick([1, 3, 8, 20]);
  const thinkMs = random.pick(isLong ? [2000, 5000] : [1, 20, 100, 500]);
  const quotaBytes = features.has("autoMaintenance") ? root.fork("quota").pick(QUOTAS_BYTES) : 0;
  const faultEveryMs = random.pick(isLong ? [5000, 20_000] : [500, 1500, 4000]);
  const restoredRevisions = root.fork("restored").pick([0, 0, 0, 1, 30]);
  const bootstrapMs =
    features.has("autoJoin") && restoredRevisions === 0 ? AUTO_JOIN_BOOTSTRAP_MS : 0;
  const leaderPriorities = without.has("priorities") ? [] : drawPriorities(root.fork("priorities"));
  return {
    seed,
    checksDiagnosis: false,
    checksOutages: false,
    leaderPriorities,
    endsWithPartialPartition:
      root.fork("partial partition").oneIn(PARTIAL_PARTITION_ONE_IN) &&
      !without.has("partialPartition"),
    memberCount: overrides.members ?? memberCount,
    durationMs: overrides.durationMs ?? bootstrapMs + durationMs,
    clientCount,
    keyCount,
    thinkMs,
    firstKey: faults.has("divergence") || faults.has("historyRot") ? "\x01" : "\0",
    features,
    faults,
    faultEveryMs: overrides.faultEveryMs ?? faultEveryMs,
    operations,
    hasLargeValues: quotaBytes > 0,
    weightedOperations: operations.flatMap((kind) =>
      Array<OperationKind>(WEIGHTS[kind]).fill(kind),
    ),
    restoredRevisions,
    options: {
      ...drawOptions(root.fork("options"), faults, isLong),
      // Without the membership workload, the edge-case workload adds learners that never start. The
      // strict check would then reject the changes under test.
      strictReconfigCheck:
        !operations.includes("edgeCases") ||
        operations.includes("members") ||
        reliesOnMembership(faults),
      leaseCheckpointIntervalMs: root.fork("lease checkpoints").pick([undefined, 1000, 3000]),
      keysPerStep: root.fork("slices").pick([1, 2, 512]),
      ...(quotaBytes > 0 ? { autoMaintenance: "on", quotaBackendBytes: quotaBytes } : {}),
      consistencyCheckMs: root.fork("agreement").pick(isLong ? [10_000] : [50, 1000, 10_000]),
      scrubIntervalMs: root.fork("scrub").pick([isLong ? 30_000 : 100, 2000, 3_600_000]),
      backup: features.has("backups")
        ? drawBackup(root.fork("backup"), features, isLong)
        : undefined,
      debtAllowanceBytes: root.fork("debt").pick([undefined, 200, 5000]),
      walSegmentBytes: root.fork("segments").pick([4096, 16_384, 65_536, 1_048_576]),
      walCatchupBytes: root.fork("catch-up").pick([undefined, undefined, 0, 100_000]),
      maxPlacementWaitMs:
        leaderPriorities.length > 0 ? root.fork("placement").pick(PLACEMENT_WAITS_MS) : undefined,
      ...(operations.includes("auth") && root.fork("root password").oneIn(3)
        ? { auth: { ...DEFAULT_AUTH, rootPassword: "root" } }
        : {}),
      ...overrides.options,
    },
    limits: {
      seed: without.has("limits") ? undefined : seed,
      values: { ...drawFavoredLimits(root.fork("favored limits")), ...overrides.limits },
    },
    network: drawNetwork(root.fork("network"), faults),
    // Garbled writes are excluded: they count as corruption, and the member would fail to start.
    fates: root.fork("fates").pick([["kept", "lost", "torn"], ["lost"], ["torn", "kept"]]),
    hasColdCache: root.fork("cold").pick([false, true]),
    writeMs: root.fork("write").pick([
      [0.01, 0.1],
      [0.1, 2],
    ]),
    syncMs: root.fork("sync").pick([
      [0.05, 0.5],
      [0.5, 5],
      [1, 30],
    ]),
    laggardSyncMs: root.fork("laggard").pick([
      [5, 50],
      [20, 200],
      [100, 400],
    ]),
  };
}

/** Reports whether learners that never start, or changed names and URLs, would defeat a check. */
export function reliesOnMembership(faults: ReadonlySet<FaultKind>): boolean {
  const kinds: FaultKind[] = ["wipe", "lateMount", "deadLearner", "removalDuringRepair"];
  return kinds.some((kind) => faults.has(kind));
}

function drawFeatures(random: SimRandom, without: ReadonlySet<string>): Set<Feature> {
  const drawn = new Set(FEATURES.filter((feature) => random.oneIn(2) && !without.has(feature)));
  if (!drawn.has("backups")) {
    drawn.delete("archive");
    drawn.delete("restore");
  }
  return drawn;
}

function drawPriorities(random: SimRandom): number[] {
  if (!random.oneIn(PRIORITIES_ONE_IN)) return [];
  return Array.from({ length: 5 }, () => random.pick([-1, 0, 0, 1]));
}

function drawBackup(
  random: SimRandom,
  features: ReadonlySet<Feature>,
  isLong: boolean,
): BackupOptions {
  return {
    directory: random.pick([LOCAL_BACKUP_DIRECTORY, "s3://bucket"]),
    intervalMs: random.pick([isLong ? 60_000 : 5000, 3_600_000]),
    keepCount: random.pick([0, 1, 3]),
    isContinuous: features.has("archive"),
    checkIntervalMs: 10_000,
  };
}

function drawFaultsAndOperations(
  root: SimRandom,
  features: ReadonlySet<Feature>,
  overrides: PlanOverrides,
): Pick<Plan, "faults" | "operations"> {
  const without = new Set(overrides.without ?? []);
  // Half of the runs have a fixed membership. See `NEED_FIXED_MEMBERSHIP`.
  if (root.fork("membership").oneIn(2)) without.add("members");
  const operations = drawOperations(root.fork("operations"), without);
  const isPossible = (kind: FaultKind): boolean => {
    const needed = FAULT_NEEDS[kind];
    if (needed !== undefined && !features.has(needed)) return false;
    return !(NEED_FIXED_MEMBERSHIP.includes(kind) && operations.includes("members"));
  };
  const drawn = overrides.faults ?? drawFaults(root.fork("faults"), without);
  return { faults: new Set([...drawn].filter(isPossible)), operations };
}

function drawFaults(random: SimRandom, without: ReadonlySet<string>): Set<FaultKind> {
  const oneIn = random.pick([2, 3, 5]);
  const none = random.oneIn(20);
  const drawn = FAULTS.filter(() => random.oneIn(oneIn));
  return new Set(none ? [] : drawn.filter((kind) => !without.has(kind)));
}

function drawOperations(random: SimRandom, without: ReadonlySet<string>): OperationKind[] {
  const most = random.oneIn(2);
  const drawn = OPERATIONS.filter(() => (most ? !random.oneIn(5) : random.oneIn(2)));
  const all = new Set<OperationKind>(["put", "range", ...drawn]);
  return [...all].filter((kind) => !without.has(kind));
}

/** The paths behind these limits need particular values or combinations, which are rarely drawn. */
function drawFavoredLimits(random: SimRandom): LimitValues {
  const favored: readonly LimitValues[] = [
    // Only the calls of the "slowList" operation can stream.
    { MAX_IN_PLACE_BYTES: 0 },
    { MAX_STARTUP_READ_BYTES: 1 },
    { MAX_BATCH_SEGMENTS: 2, MAX_DIRECTORY_FILES: 4 },
    { MAX_STREAM_BYTES: 100, MIN_STREAM_BYTES: 100 },
    // Delivery takes no simulated time, so it is made to count as always behind.
    { SMALL_WRITE_BYTES: 40, BEHIND_BYTES: -1 },
  ];
  return Object.assign({}, ...favored.filter(() => random.oneIn(3)));
}

function drawOptions(
  random: SimRandom,
  faults: ReadonlySet<FaultKind>,
  isLong: boolean,
): Partial<MemberOptions> {
  const tickMs = random.pick([isLong ? 100 : 10, 100, 100]);
  // Retain few entries if snapshots matter: for a lagging member, or to spread a divergence.
  const isLogShort = faults.has("laggard") || faults.has("divergence");
  return {
    tickMs,
    electionMs: tickMs * random.pick([5, 10, 10, 20]),
    preVote: !random.oneIn(4),
    snapshotCount: random.pick(isLogShort ? [1, 5, 20] : [5, 20, 100, 10_000]),
    snapshotCatchupEntries: random.pick(isLogShort ? [1, 5] : [1, 5, 50, 5000]),
    maxSnapshots: random.pick([1, 2, 5]),
    maxWals: random.pick([1, 2, 5]),
    backendBatchIntervalMs: random.pick([5, 30, 100]),
    backendSmallBatchIntervalMs: random.pick([undefined, 1000]),
    backendBatchLimit: random.pick([1, 10, 1000]),
    compactionBatchLimit: random.pick([1, 5, 1000]),
    compactionSleepMs: random.pick([0, 10]),
    watchProgressNotifyMs: random.pick([isLong ? 10_000 : 150, 1000, 600_000]),
    leaseCheckpoint: random.oneIn(3),
  };
}

function drawNetwork(random: SimRandom, faults: ReadonlySet<FaultKind>): NetworkFaults {
  return {
    ...NO_FAULTS,
    lossOneIn: faults.has("loss") || faults.has("laggard") ? random.pick([5, 20, 100]) : Infinity,
    duplicateOneIn: faults.has("duplicate") ? random.pick([5, 20, 100]) : Infinity,
    snapshotCutOneIn: faults.has("snapshotCut") ? random.pick([2, 4]) : Infinity,
    delayMs: random.pick([[0.1, 0.3], [0.5, 5], [1, 40], RTT_20_MS]),
    reorders: faults.has("reorder"),
    snapshotChunkBytes: random.pick([1000, 8192, 65_536]),
  };
}
