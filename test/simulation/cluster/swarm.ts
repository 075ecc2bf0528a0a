// Derives a run's plan from its seed: the cluster size, member options, and the kinds of faults and
// operations. Each run enables only a random subset (swarm testing), which explores those features
// more deeply than enabling everything. Limits are small, so that rare paths run often.

import type { MemberOptions } from "../../../src/server/options.ts";
import { type NetworkFaults, NO_FAULTS, RTT_20_MS } from "../sim-network.ts";
import { SimRandom } from "../sim-random.ts";
import type { Fate } from "../sim-tree.ts";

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
] as const;
export type FaultKind = (typeof FAULTS)[number];

export const OPERATIONS = [
  "put",
  "range",
  "serializable",
  "past",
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
] as const;
export type OperationKind = (typeof OPERATIONS)[number];

/**
 * Backend quotas that values of a few kilobytes can fill, which triggers automatic compaction,
 * defragmentation, backpressure and NOSPACE.
 */
const QUOTAS_BYTES: readonly number[] = [70_000, 150_000];

/** The relative frequency of each operation in runs that include it. */
const WEIGHTS: Readonly<Record<OperationKind, number>> = {
  put: 30,
  range: 16,
  serializable: 6,
  past: 4,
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
};

/**
 * The longest duration covers the slowest events: the 7-second request timeout and outages of up to
 * 15 seconds. Beyond that, more seeds find more bugs per CPU second than longer runs do.
 */
const DURATIONS_MS: readonly number[] = [4000, 8000, 20_000];

export interface Plan {
  readonly seed: number;
  readonly memberCount: number;
  /** Virtual time with workload and faults, not counting recovery and the final checks. */
  readonly durationMs: number;
  readonly clientCount: number;
  readonly keyCount: number;
  /** A client's maximum think time between a response and its next request. */
  readonly thinkMs: number;
  readonly faults: ReadonlySet<FaultKind>;
  /** The mean time between two faults. */
  readonly faultEveryMs: number;
  readonly operations: readonly OperationKind[];
  /** The operations to draw from, each repeated according to its weight. */
  readonly weightedOperations: readonly OperationKind[];
  /** True if clients write mostly large values. */
  readonly hasLargeValues: boolean;
  /** If not 0, the members are restored from a backup with this number of revisions. */
  readonly restoredRevisions: number;
  readonly options: Partial<MemberOptions>;
  readonly walSegmentBytes: number;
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
}

export function drawPlan(seed: number, overrides: PlanOverrides = {}): Plan {
  const root = new SimRandom(seed).fork("swarm");
  const without = new Set(overrides.without ?? []);
  const faults = new Set(overrides.faults ?? drawFaults(root.fork("faults"), without));
  const operations = drawOperations(root.fork("operations"), without);
  const random = root.fork("shape");
  const memberCount = random.pick([1, 3, 3, 3, 3, 5]);
  const durationMs = random.pick(DURATIONS_MS);
  const clientCount = 1 + random.below(6);
  const keyCount = random.pick([1, 3, 8, 20]);
  const thinkMs = random.pick([1, 20, 100, 500]);
  const quotaBytes = root.fork("quota").pick([0, 0, 0, ...QUOTAS_BYTES]);
  const faultEveryMs = overrides.faultEveryMs ?? random.pick([500, 1500, 4000]);
  return {
    seed,
    memberCount: overrides.members ?? memberCount,
    durationMs: overrides.durationMs ?? durationMs,
    clientCount,
    keyCount,
    thinkMs,
    faults,
    faultEveryMs,
    operations,
    hasLargeValues: quotaBytes > 0,
    weightedOperations: operations.flatMap((kind) =>
      Array<OperationKind>(WEIGHTS[kind]).fill(kind),
    ),
    restoredRevisions: root.fork("restored").pick([0, 0, 0, 1, 30]),
    options: {
      ...drawOptions(root.fork("options"), faults),
      // Without the membership workload, the edge-case workload adds learners that never start. The
      // strict check would then reject the changes under test.
      strictReconfigCheck: operations.includes("members") || !operations.includes("edgeCases"),
      keysPerStep: root.fork("slices").pick([1, 2, 512]),
      ...(quotaBytes > 0 ? { autoMaintenance: "on", quotaBackendBytes: quotaBytes } : {}),
      consistencyCheckMs: root.fork("agreement").pick([50, 1000, 10_000]),
      scrubIntervalMs: root.fork("scrub").pick([100, 2000, 3_600_000]),
      ...overrides.options,
    },
    walSegmentBytes: root.fork("segments").pick([4096, 16_384, 65_536, 1_048_576]),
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

function drawOptions(random: SimRandom, faults: ReadonlySet<FaultKind>): Partial<MemberOptions> {
  const tickMs = random.pick([10, 100, 100]);
  // With a lagging member, retain few entries, so that it repeatedly needs snapshots.
  const isLogShort = faults.has("laggard");
  return {
    tickMs,
    electionMs: tickMs * random.pick([5, 10, 10, 20]),
    preVote: !random.oneIn(4),
    snapshotCount: random.pick(isLogShort ? [1, 5, 20] : [5, 20, 100, 10_000]),
    snapshotCatchupEntries: random.pick(isLogShort ? [1, 5] : [1, 5, 50, 5000]),
    snapshotBytes: random.pick([undefined, undefined, 2000, 20_000]),
    catchupBytes: random.pick([undefined, undefined, 2000, 20_000]),
    maxStartupReadBytes: random.pick([undefined, 1, 10_000]),
    maxSnapshots: random.pick([1, 2, 5]),
    maxWals: random.pick([1, 2, 5]),
    backendBatchIntervalMs: random.pick([5, 30, 100]),
    backendSmallBatchIntervalMs: random.pick([undefined, 1000]),
    backendBatchLimit: random.pick([1, 10, 1000]),
    compactionBatchLimit: random.pick([1, 5, 1000]),
    compactionSleepMs: random.pick([1, 10]),
    watchProgressNotifyMs: random.pick([150, 1000, 600_000]),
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
