// Checks the six promises in docs/guides/database-space.md. A run has these phases, with the quota
// in force throughout:
//
//   load ─► churn with faults ─► fill the memory ─► fill some disks ─► fill the quota ─► rest
//
// After each of the three shortages, it follows the advice, and churns again.
//
// The checks use `Ledger` and the public API, and none of the policy's constants.

import assert from "node:assert/strict";
import type { FullMember } from "../../../src/additions/member.ts";
import type { AutoCompaction } from "../../../src/server/options.ts";
import { Column } from "../../../src/state/accounting/prefix-tree.ts";
import { WatchFlag } from "../../../src/state/watch/watcher.ts";
import { Errors } from "../../../src/wire/errors.ts";
import { decodeUsageResponse } from "../../../src/wire/generated/messages/quorate.ts";
import { encodeRangeRequest } from "../../../src/wire/generated/messages/rpc-kv.ts";
import {
  encodeLeaseGrantRequest,
  encodeLeaseRevokeRequest,
} from "../../../src/wire/generated/messages/rpc-lease.ts";
import {
  encodeTxnRequest,
  type RequestOpInit,
} from "../../../src/wire/generated/messages/rpc-txn.ts";
import { decodeWatchResponse } from "../../../src/wire/generated/messages/rpc-watch.ts";
import { Paths } from "../../../src/wire/generated/services.ts";
import type { FakeUnary } from "../../support/fake-call.ts";
import { setLimits } from "../../support/limits.ts";
import { FakeWatchSink } from "../../support/watch-sink.ts";
import { require } from "../cluster/violation.ts";
import { SimRandom } from "../sim-random.ts";
import { TestCluster } from "../test-cluster.ts";
import { Ledger } from "./ledger.ts";

const QUOTA_BYTES = 1_000_000;
/** The WAL, the guide's smallest volume and related limits, at 1/256 of their real size. */
const SEGMENT_BYTES = 250_000;
/** Pages keep their real size, so the reserve is scaled less. The volume makes up for that. */
const MIN_RESERVE_BYTES = 2 ** 24 / 64;
const MIN_VOLUME_BYTES = 1e9 / 256 + 2 * (MIN_RESERVE_BYTES - 2 ** 24 / 256);
const DEBT_ALLOWANCE_BYTES = 2 ** 25 / 256;
const SCALED_LIMITS = {
  "log-snapshots.ts:SNAPSHOT_BYTES": 1 << 20,
  "store.ts:GROWTH_BYTES": 1 << 16,
  WAL_RESERVE_BYTES: 1 << 18,
  "raft-node.ts:MAX_MESSAGE_BYTES": 1 << 12,
  "raft-node.ts:MAX_INFLIGHT_BYTES": 1 << 16,
  MAX_UNAPPLIED_BYTES: 1 << 20,
  MAX_APPLY_QUEUE_BYTES: 1 << 18,
  "compactor.ts:MIN_COMMIT_BYTES": 1 << 14,
  "receiver.ts:SYNC_EVERY_BYTES": 1 << 14,
  MAX_STARTUP_READ_BYTES: 1 << 18,
  ALWAYS_HASHED_LIVE_BYTES: 1 << 12,
  "slot-blocks.ts:BLOCK_BITS": 6,
  "key-history.ts:NODE_BITS": 7,
  "revision-heap.ts:SEGMENT_BITS": 6,
  MAX_SUMMARY_INTERVAL_COUNT: 8,
  REMEASURE_GROWTH_BYTES: 1 << 13,
  MAX_DEAD_BYTES: 1 << 7,
  MAX_CHECK_INTERVAL_BYTES: 1 << 12,
  "store.ts:MIN_RESERVE_BYTES": MIN_RESERVE_BYTES,
  // The larger reserve counts as space, and is about one segment too large.
  LOW_DISK_SEGMENTS: 6,
  MIN_EXTENT_PAGES: 1,
};
/** The guide's smallest memory limit, and what an empty member uses, at the same scale. */
const MIN_MEMORY_BYTES = 2 ** 28 / 256;
const BASE_MEMORY_BYTES = 60e6 / 256;
const KEY_MEMORY_BYTES = 75;
/** The initial size of the key index's hash table, which is not scaled. */
const EMPTY_TABLE_BYTES = 1 << 16;
const MAX_TXN_PUTS = 100;
/** An upper bound on what a record adds to its value and to the padding of its key. */
const RECORD_OVERHEAD_BYTES = 48;
/** The errors for a lack of quota, disk space or memory. */
const SHORTAGE_ERROR = /space exceeded|no space left|not enough memory/;
const WINDOW_MS = 300_000;
/** Covers an election, and the timeout of a request to the alarm's member. */
const DISARM_WITHIN_MS = 10_000;
const REST_MS = 3600_000;
const MAX_FILE_MULTIPLE = 3.5;
/** The free pages that a file keeps for its next commits, and as many for moving large leaves. */
const FILE_HEADROOM_BYTES = 140_000;

/** A member learns that a peer's disk is full from reports, which it requests at this interval. */
const REPORT_INTERVAL_MS = 10_000;

/** How long a follower may need after a fault to apply what it has missed, and to trim its WAL. */
const CATCH_UP_MS = 1000;

/** The only cases in which a run accepts what would otherwise break a promise. */
const EXEMPTIONS = [
  "a write fails during a fault, but not for a shortage",
  "a writer uses a lease that another writer has revoked",
  "a previous value is missing beyond the retention",
  "a member with a full disk exits while a quorum has space",
  "a member exits for writes that were admitted before full disks were reported",
  "a follower exits while it catches up on a volume that a retention has filled",
  "a follower cannot store a snapshot on a volume that a retention has filled",
  "a write is lost with a member that exits",
  "a write is rejected because no quorum has disk space",
  "history is compacted because a full disk is part of every quorum",
] as const;
type Exemption = (typeof EXEMPTIONS)[number];

/** How often each exemption has been used in this process. */
export const exemptionCounts: Map<Exemption, number> = new Map(EXEMPTIONS.map((name) => [name, 0]));

/** Returns `applies`, and counts the exemption if it does. */
function excuse(exemption: Exemption, applies: boolean): boolean {
  if (applies) exemptionCounts.set(exemption, exemptionCounts.get(exemption)! + 1);
  return applies;
}

const FAULTS = [
  "crash",
  "restart",
  "isolate",
  "pause",
  "slow disk",
  "hung disk",
  "slow link",
] as const;

export interface SpacePlan {
  readonly size: number;
  /** Live data as a fraction of `QUOTA_BYTES`. */
  readonly liveRatio: number;
  /** Each group of keys has values of one of these sizes. */
  readonly valueBytes: readonly number[];
  readonly pattern: "hot key" | "scattered" | "queue" | "leases";
  readonly retention: AutoCompaction | undefined;
  /** What is added to the length of every key. */
  readonly keyPaddingBytes: number;
  /** The fraction of the writes that create keys with new names, and delete the previous ones. */
  readonly deleteRatio: number;
  /** The number of concurrent transactions, and about how much each writes. */
  readonly writers: number;
  readonly batchBytes: number;
  /** The memory limit as a multiple of the smallest that the guide allows. */
  readonly memoryFactor: number;
  readonly pauseMs: number;
  readonly hasFaults: boolean;
  /** All disks are too small for the default quota, or the last member's is always nearly full. */
  readonly disk: "ample" | "small" | "low";
  /** The members whose disks another program fills for a while, and the space that it leaves. */
  readonly filledMembers: readonly number[];
  readonly leftBytes: number;
  /** What happens to the member that raises NOSPACE. */
  readonly overfill: "never" | "stays up" | "stays down" | "returns";
}

function drawPlan(seed: number): SpacePlan {
  const random = new SimRandom(seed).fork("plan");
  const sizes = [50, 300, 1000, 1000, 1400, 2100, 2100, 3000, 4200, 4200, 9000, 20_000];
  const disk = random.pick(["ample", "ample", "ample", "ample", "small", "low"] as const);
  const highRatio = random.oneIn(3) ? 0.89 : random.between(0.1, 0.89);
  const size = random.pick([1, 1, 3, 3, 3]);
  const memoryFactor = random.pick([1, 1, 2, Infinity, Infinity, Infinity]);
  const [writers, batchBytes] = random.pick([
    [1, 10_000],
    [1, 40_000],
    [4, 10_000],
    [4, 10_000],
    [3, 40_000],
    [16, 4000],
  ] as const);
  const fillings = size === 1 ? [[], [1]] : [[], [], [1], [2], [3], [1, 2], [1, 2, 3]];
  return {
    size,
    liveRatio: disk === "ample" && memoryFactor > 1 ? highRatio : random.between(0.05, 0.3),
    keyPaddingBytes: random.pick([0, 0, 200, 900, 2000]),
    deleteRatio: random.pick([0, 0, 0.3, 1]),
    writers,
    batchBytes,
    memoryFactor,
    filledMembers: disk === "low" ? [] : random.pick(fillings),
    leftBytes: random.pick([0, 0.3, 1.5]) * SEGMENT_BYTES,
    valueBytes: Array.from({ length: random.pick([1, 1, 3]) }, () => random.pick(sizes)),
    pattern: random.pick(["hot key", "scattered", "scattered", "queue", "leases"] as const),
    retention: random.pick<AutoCompaction | undefined>([
      undefined,
      undefined,
      { mode: "periodic", periodMs: random.pick([20_000, 86_400_000]) },
      { mode: "revision", retention: random.pick([10, 10_000]) },
    ]),
    pauseMs: random.pick([2, 2, 2, 20, 20, 20, 200, 200, 2500]),
    hasFaults: !random.oneIn(4),
    disk,
    overfill:
      disk === "ample"
        ? random.pick(["never", "stays up", "stays down", "returns"] as const)
        : "never",
  };
}

/** @throws Violation */
export function simulateSpace(seed: number, plan: SpacePlan = drawPlan(seed)): void {
  setLimits({ values: SCALED_LIMITS });
  try {
    new SpaceSimulation(seed, plan).run();
  } finally {
    setLimits();
  }
}

/** The keys that one transaction creates. Rewriting them does not change the live size. */
interface Group {
  readonly prefix: string;
  readonly padding: string;
  readonly count: number;
  readonly value: Uint8Array;
  lease: bigint;
}

class SpaceSimulation {
  readonly #plan: SpacePlan;
  readonly #random: SimRandom;
  readonly #cluster: TestCluster;
  readonly #ledger = new Ledger();
  readonly #groups: Group[] = [];
  /** The revisions that clients have read, and will read again within the window. */
  readonly #reads: { member: FullMember; revision: number; atMs: number }[] = [];
  #watcher: { member: FullMember; sink: FakeWatchSink } | undefined;
  #mayBeFull = false;
  /** The members whose disks are full now. */
  #filled: readonly number[] = [];
  #quorumHadSpaceAtMs = 0;
  /** The members that have exited during a churn, and are restarted at its end. */
  readonly #exited: number[] = [];
  /** The most pages that any member has had in use since each of the last two evictions. */
  #peakInUseBytes: [number, number] = [0, 0];
  #memoryLimitBytes = Infinity;
  #sequence = 0;
  #endFault: (() => void) | undefined;
  /** The follower whose fault has ended last, and when. */
  #returned = { at: 0, atMs: 0 };
  /** The size of history at the last two evictions. */
  #peakBytes: [number, number] = [0, 0];
  /** The same for the memory of history. */
  #peakMemoryBytes: [number, number] = [0, 0];

  constructor(seed: number, plan: SpacePlan) {
    this.#plan = plan;
    this.#random = new SimRandom(seed).fork("space");
    const cluster = TestCluster.started({
      seed,
      size: plan.size,
      depsFor: (node) => ({
        memory: {
          read: () => {
            const usedBytes = memoryOf(node.member);
            const limitBytes = Math.min(this.#memoryLimitBytes, 1e12);
            return { usedBytes, limitBytes, heapUsedBytes: 0, heapLimitBytes: 1e12 };
          },
          collectGarbage: () => {},
        },
      }),
      options: {
        autoMaintenance: "on",
        quotaBackendBytes: plan.disk === "small" ? 8 * QUOTA_BYTES : QUOTA_BYTES,
        autoCompaction: plan.retention,
        walSegmentBytes: SEGMENT_BYTES,
        debtAllowanceBytes: DEBT_ALLOWANCE_BYTES,
        snapshotCatchupEntries: this.#random.pick([20, 5000]),
      },
    });
    this.#cluster = cluster;
    const checkSafety = cluster.checks.applied.bind(cluster.checks);
    cluster.checks.applied = (node, entry) => {
      checkSafety(node, entry);
      if (node.member !== undefined) this.#onApplied(node.member);
    };
    const disk = cluster.diskOf(plan.size);
    if (plan.disk === "low") disk.availableBytes = 3 * SEGMENT_BYTES;
    if (plan.disk !== "small") return;
    // The guide requires equal volumes, because a member has to store the history of its peers.
    for (const { machine } of cluster.nodes) {
      machine.disk.capacityBytes = MIN_VOLUME_BYTES + 5 * plan.liveRatio * QUOTA_BYTES;
    }
    cluster.onFatal = (at, error) => {
      const { member, machine } = cluster.node(at);
      const isCatchingUp =
        at === this.#returned.at && cluster.world.nowMs - this.#returned.atMs < CATCH_UP_MS;
      const isAllowed = excuse(
        "a follower exits while it catches up on a volume that a retention has filled",
        plan.retention !== undefined && isCatchingUp && /ENOSPC/.test(error.message),
      );
      require(isAllowed, "5: history does not fill the disk", () => `${error}`);
      if (this.#watcher?.member === member) this.#watcher = undefined;
      cluster.kill(at);
      // The operator enlarges the volume.
      machine.disk.capacityBytes *= 2;
      this.#exited.push(at);
    };
  }

  run(): void {
    const { liveRatio, disk, overfill, memoryFactor, filledMembers } = this.#plan;
    this.#load();
    this.#churn(disk === "small" ? 4 : 0.5 + 1.5 * (1 - liveRatio));
    if (memoryFactor === 1) this.#exhaustMemory();
    if (filledMembers.length > 0) this.#fillDisks();
    if (overfill !== "never") this.#overfill();
    this.#rest();
  }

  // --- Clients and faults

  #load(): void {
    const { liveRatio, valueBytes, deleteRatio, writers, batchBytes, memoryFactor } = this.#plan;
    // Each writer can leave a batch of temporary keys.
    const temporaryCount = deleteRatio > 0 ? writers : 0;
    const maxBytes = 0.89 * QUOTA_BYTES - temporaryCount * Math.max(batchBytes, ...valueBytes);
    const groups = this.#groups;
    for (let leftBytes = Math.min(liveRatio * QUOTA_BYTES, maxBytes); ; ) {
      const group = this.#newGroup(`/${groups.length}/`, this.#random.pick(valueBytes));
      leftBytes -= group.count * this.#recordBytesOf(group.value.length);
      if (leftBytes < 0 && groups.length > 0) break;
      groups.push(group);
      const { error } = this.#await(this.#txn(this.#cluster.leader!, putsOf(group, 0)));
      assert.equal(error, undefined);
      if (this.#plan.disk === "low") this.#pause();
    }
    const keyCount = groups.reduce(
      (sum, { count }) => sum + count,
      temporaryCount * groups[0]!.count,
    );
    const keyBytes = keyCount * (KEY_MEMORY_BYTES + 10 + this.#plan.keyPaddingBytes);
    this.#memoryLimitBytes =
      memoryFactor * Math.max(MIN_MEMORY_BYTES, 2 * (BASE_MEMORY_BYTES + keyBytes));
    // A real limit is there from the start, whereas this one must first be measured.
    if (memoryFactor < Infinity) this.#cluster.world.runFor(10_000);
  }

  #newGroup(prefix: string, valueBytes: number): Group {
    const { batchBytes, keyPaddingBytes } = this.#plan;
    const fitting = Math.floor(batchBytes / this.#recordBytesOf(valueBytes));
    const count = Math.max(1, Math.min(MAX_TXN_PUTS, fitting));
    const padding = "x".repeat(keyPaddingBytes);
    return { prefix, padding, count, value: new Uint8Array(valueBytes), lease: 0n };
  }

  #recordBytesOf(valueBytes: number): number {
    return valueBytes + this.#plan.keyPaddingBytes + RECORD_OVERHEAD_BYTES;
  }

  /** Writes about `quotas` times the quota. */
  #churn(quotas: number): void {
    const cluster = this.#cluster;
    const { writers, hasFaults } = this.#plan;
    const rounds = (quotas * QUOTA_BYTES) / this.#roundBytes;
    for (let round = 0; round < rounds; round++) {
      if (hasFaults && this.#random.oneIn(Math.ceil(rounds / 6))) this.#toggleFault();
      const calls = Array.from({ length: writers }, () => this.#write(this.#pickMember()));
      for (const call of calls) {
        const message = `${this.#await(call).error?.message}`;
        const isAllowed =
          isServed(call) ||
          excuse(
            "a write fails during a fault, but not for a shortage",
            hasFaults && !SHORTAGE_ERROR.test(message),
          );
        require(isAllowed, "2: no write fails for space or memory", () => message);
      }
      if (this.#random.oneIn(8)) this.#readAndWatch(this.#pickMember());
      this.#pause();
      const volume = cluster.diskOf(cluster.size);
      require(volume.freeBytes() > 0, "5: history does not fill the disk", () =>
        [...volume.contentsOf("/data")]
          .map(([path, { length }]) => `${path.slice(-12)} ${length}`)
          .join(", "));
    }
    if (this.#endFault !== undefined) this.#toggleFault();
    this.#watcher?.sink.drain();
    cluster.world.runFor(15_000);
    for (const at of this.#exited.splice(0)) if (!cluster.node(at).isRunning) cluster.start(at);
    this.#awaitCatchUp(cluster.nodes.map(({ number }) => number));
  }

  /** Waits until all members have applied everything. Only those in `away` may need a snapshot. */
  #awaitCatchUp(away: readonly number[]): void {
    const cluster = this.#cluster;
    if (cluster.awaitReady() && cluster.awaitApplied()) return;
    for (const { member, machine } of away.map((at) => cluster.node(at))) {
      const isExcused = excuse(
        "a follower cannot store a snapshot on a volume that a retention has filled",
        this.#plan.retention !== undefined &&
          member !== undefined &&
          member.mvcc.currentRevision < this.#ledger.revision &&
          machine.disk.freeBytes() <
            cluster.leader!.backend.sizeBytes + SCALED_LIMITS.WAL_RESERVE_BYTES,
      );
      // The operator enlarges the volume.
      if (isExcused) machine.disk.capacityBytes *= 2;
    }
    assert.ok(cluster.awaitReady() && cluster.awaitApplied());
  }

  /** About how much all writers together write at a time. */
  get #roundBytes(): number {
    const { writers, batchBytes, valueBytes } = this.#plan;
    return writers * Math.max(batchBytes, ...valueBytes);
  }

  /** Space is scaled down and time is not, so a faster pace would mean gigabytes per second. */
  #pause(): void {
    const { pauseMs, disk, memoryFactor } = this.#plan;
    const isTight = disk !== "ample" || memoryFactor < Infinity || this.#filled.length > 0;
    this.#cluster.world.runFor(Math.max(pauseMs, isTight ? 0.003 * this.#roundBytes : 0));
  }

  /** Clients mostly move away from a member that is out of touch. */
  #pickMember(): FullMember {
    const cluster = this.#cluster;
    const ready = (): FullMember[] => cluster.running.filter((member) => cluster.isReady(member));
    assert.ok(cluster.until(() => ready().length > 0));
    const current = ready().filter(({ status }) => status.revision === this.#ledger.revision);
    return this.#random.pick(current.length === 0 || this.#random.oneIn(10) ? ready() : current);
  }

  #write(member: FullMember): FakeUnary {
    const groups = this.#groups;
    const sequence = ++this.#sequence;
    const group = groups[sequence % groups.length]!;
    if (this.#random.between(0, 1) < this.#plan.deleteRatio) {
      const prefix = `/t/${`${sequence}`.padStart(5, "0")}/`;
      const requestDeleteRange = { key: Buffer.from("/t/"), rangeEnd: Buffer.from(prefix) };
      const puts = putsOf({ ...groups[0]!, prefix, lease: 0n }, 0);
      return this.#txn(member, [{ requestDeleteRange }, ...puts]);
    }
    switch (this.#plan.pattern) {
      case "hot key":
        return this.#txn(member, putsOf(groups[0]!, 0));
      case "scattered": {
        const puts = new Map<string, RequestOpInit>();
        for (let bytes = 0; bytes < this.#plan.batchBytes && puts.size < MAX_TXN_PUTS; ) {
          const { prefix, padding, count, value } = this.#random.pick(groups);
          const key = `${prefix}0${this.#random.below(count)}${padding}`;
          puts.set(key, { requestPut: { key: Buffer.from(key), value } });
          bytes += this.#recordBytesOf(value.length);
        }
        return this.#txn(member, [...puts.values()]);
      }
      case "queue": {
        const generation = Math.ceil(sequence / groups.length) % 2;
        const old = deletionOf(`${group.prefix}${1 - generation}`);
        return this.#txn(member, [old, ...putsOf(group, generation)]);
      }
      case "leases": {
        const api = this.#cluster.api(member);
        api.call(Paths.Lease.LeaseRevoke, encodeLeaseRevokeRequest({ id: group.lease }));
        group.lease = BigInt(sequence);
        const request = encodeLeaseGrantRequest({ id: group.lease, ttl: 100_000 });
        const grant = this.#await(api.call(Paths.Lease.LeaseGrant, request));
        return grant.response === undefined ? grant : this.#txn(member, putsOf(group, 0));
      }
    }
  }

  #txn(member: FullMember, success: RequestOpInit[]): FakeUnary {
    return this.#cluster.api(member).call(Paths.KV.Txn, encodeTxnRequest({ success }));
  }

  /** Waits for as long as etcdctl does. */
  #await(call: FakeUnary): FakeUnary {
    this.#cluster.world.runUntil(() => call.isDone, 5000);
    return call;
  }

  /** Reads an old revision, and stalls or resumes a watcher that wants previous values. */
  #readAndWatch(member: FullMember): void {
    const { world } = this.#cluster;
    const revision = Math.max(1, this.#ledger.revision - this.#random.below(20));
    const request = encodeRangeRequest({ key: Buffer.from("/"), revision });
    const read = { member, revision, atMs: world.nowMs };
    const { response } = this.#await(this.#cluster.api(member).call(Paths.KV.Range, request));
    if (response !== undefined) this.#reads.push(read);

    if (this.#watcher !== undefined && this.#cluster.running.includes(this.#watcher.member)) {
      const { sink } = this.#watcher;
      if (sink.queuedBytes > 0) sink.drain();
      else sink.queuedBytes = 1e9;
      return;
    }
    const sink = new FakeWatchSink((bytes) => {
      for (const { kv, prevKv } of decodeWatchResponse(bytes).events) {
        // The compactions of the retention flags are etcd's, and can drop a previous value.
        const isComplete = prevKv !== undefined || kv!.version === 1;
        const isAllowed =
          isComplete ||
          excuse(
            "a previous value is missing beyond the retention",
            this.#isBeyondRetention(kv!.modRevision),
          );
        require(isAllowed, "4: a spared watcher misses nothing", () => {
          return `revision ${kv!.modRevision} has no previous value`;
        });
      }
    });
    const stream = member.watch.openStream(sink, () => {
      this.#watcher = undefined;
    });
    const range = { from: "", to: undefined };
    member.watch.create(stream, { ...range, flags: WatchFlag.PrevKv, startRevision: 0, id: 0n });
    this.#watcher = { member, sink };
  }

  #toggleFault(): void {
    const cluster = this.#cluster;
    if (this.#endFault !== undefined) {
      this.#endFault();
      this.#endFault = undefined;
    } else if (cluster.size === 1)
      this.#inject(this.#random.pick(["crash", "restart"] as const), 1)();
    else if (cluster.running.length === cluster.size) {
      const fault = this.#random.pick(FAULTS);
      const at = 1 + this.#random.below(cluster.size);
      const endFault = this.#inject(fault, at);
      this.#endFault = () => {
        endFault();
        this.#returned = { at, atMs: cluster.world.nowMs };
      };
    }
  }

  /** Returns the function that ends the fault. */
  #inject(fault: (typeof FAULTS)[number], at: number): () => void {
    const cluster = this.#cluster;
    const { network } = cluster.world;
    const { machine, member } = cluster.node(at);
    const { syncMs } = machine.disk;
    if (fault === "crash" || fault === "restart") {
      if (this.#watcher?.member === member) this.#watcher = undefined;
      if (fault === "crash") cluster.crash(at);
      else cluster.stop(at);
      return () => cluster.start(at);
    }
    if (fault === "isolate") network.isolate(BigInt(at));
    else if (fault === "pause") machine.pause(3000);
    else if (fault === "slow disk") machine.disk.syncMs = [20, 100];
    else if (fault === "hung disk") machine.disk.hang();
    else network.clog(BigInt(1 + (at % cluster.size)), BigInt(at), 300, 10_000);
    return () => {
      network.heal();
      machine.disk.syncMs = syncMs;
      machine.disk.resume();
    };
  }

  /** Adds long keys until one is rejected, and then deletes them. */
  #exhaustMemory(): void {
    const ledger = this.#ledger;
    const member = this.#pickMember();
    const keys: string[] = [];
    const addKey = (): string | undefined => {
      keys.push(`/long/${keys.length}/`);
      const requestPut = { key: Buffer.from(keys.at(-1)!.padEnd(8000, "x")) };
      this.#cluster.world.runFor(25);
      const call = this.#await(this.#txn(member, [{ requestPut }]));
      return call.response === undefined ? `${call.error?.message}` : undefined;
    };
    let error: string | undefined;
    while (error === undefined && ledger.liveBytes < 0.85 * QUOTA_BYTES) error = addKey();
    const { historyMemoryBytes } = ledger;
    // The ledger does not know which prefixes are shared, so it overestimates.
    const isJustified =
      error === undefined ||
      (/not enough memory/.test(error) && historyMemoryBytes < 0.05 * this.#memoryLimitBytes);
    require(isJustified, "2: compaction comes before rejection", () => {
      return `${error}, with ${historyMemoryBytes} bytes of history in memory`;
    });
    for (const key of keys) assert.ok(this.#await(this.#txn(member, [deletionOf(key)])).response);
    error = addKey();
    require(error === undefined, "2: deleting keys ends the rejections", () => `${error}`);
    assert.ok(this.#await(this.#txn(member, [deletionOf("/long/")])).response);
    this.#churn(0.3);
  }

  /** Lets another program fill some disks while clients write, and then frees them. */
  #fillDisks(): void {
    const cluster = this.#cluster;
    const { filledMembers, leftBytes, writers } = this.#plan;
    const hasQuorum = filledMembers.length < cluster.size / 2;
    const capacities = filledMembers.map((at) => {
      const disk = cluster.diskOf(at);
      const { capacityBytes } = disk;
      disk.fill(leftBytes);
      return capacityBytes;
    });
    this.#filled = filledMembers;
    this.#quorumHadSpaceAtMs = cluster.world.nowMs;
    let exitedAtMs = Number.NEGATIVE_INFINITY;
    const { onFatal } = cluster;
    cluster.onFatal = (at, error) => {
      const isFull = filledMembers.includes(at) && /ENOSPC/.test(error.message);
      // The last write may have left too little for the entries that cannot be rejected.
      const lastWriteAtMs = cluster.world.nowMs - this.#ageMs(this.#ledger.revision);
      const quorumFullForMs = lastWriteAtMs - this.#quorumHadSpaceAtMs;
      const isAllowed =
        isFull &&
        (excuse("a member with a full disk exits while a quorum has space", this.#hasQuorumSpace) ||
          excuse(
            "a member exits for writes that were admitted before full disks were reported",
            cluster.size > 1 && quorumFullForMs < REPORT_INTERVAL_MS,
          ));
      require(isAllowed, "5: a member that the quorum needs outlasts its full disk", () =>
        `${error}`);
      if (this.#watcher?.member === cluster.node(at).member) this.#watcher = undefined;
      exitedAtMs = cluster.world.nowMs;
      cluster.kill(at);
    };
    // A member measures its disk every 10 s. Until then, the end of a WAL segment can surprise it.
    if (cluster.size === 1) cluster.world.runFor(10_000);
    let rejectedRounds = 0;
    for (let bytes = 0; bytes < QUOTA_BYTES && rejectedRounds < 3; bytes += this.#roundBytes) {
      if (cluster.running.length < cluster.size / 2) break;
      const beganMs = cluster.world.nowMs;
      const calls: FakeUnary[] = [];
      while (calls.length < writers && cluster.running.length > 0)
        calls.push(this.#write(this.#pickMember()));
      const failed = calls.filter((call) => !isServed(this.#await(call)));
      for (const { error } of failed) {
        const message = `${error?.message}`;
        // That includes the election that may follow, and a quorum that is gone.
        const hasExited = exitedAtMs > beganMs - DISARM_WITHIN_MS;
        const isAllowed = SHORTAGE_ERROR.test(message)
          ? excuse(
              "a write is rejected because no quorum has disk space",
              !hasQuorum && /no space left/.test(message),
            )
          : excuse("a write is lost with a member that exits", hasExited);
        require(isAllowed, "5: a full disk does not stop the other members", () => message);
      }
      if (failed.length > 0 && !hasQuorum) rejectedRounds++;
      this.#pause();
    }
    if (cluster.size === 1) {
      const key = Buffer.from(`/0/00${this.#groups[0]!.padding}`);
      const range = encodeRangeRequest({ key });
      const calls = [
        this.#await(this.#txn(cluster.member(1), [{ requestDeleteRange: { key } }])),
        this.#await(cluster.api(1).call(Paths.KV.Range, range)),
      ];
      require(calls.every(isServed), "5: a single member serves reads and deletes", () => "");
    }
    const exited = filledMembers.filter((at) => !cluster.node(at).isRunning);
    for (const [index, at] of filledMembers.entries()) {
      cluster.diskOf(at).capacityBytes = capacities[index]!;
      if (!cluster.node(at).isRunning) cluster.start(at);
    }
    // A member reports its last measurement to its peers every 10 s.
    cluster.world.runFor(25_000);
    this.#awaitCatchUp(exited);
    cluster.onFatal = onFatal;
    this.#filled = [];
    this.#churn(0.3);
  }

  /** True if a majority is running, and can store another put by its own measurement. */
  get #hasQuorumSpace(): boolean {
    const { running, size } = this.#cluster;
    const withSpace = running.filter(({ admission }) => !admission.report().diskFull);
    return size > 1 && withSpace.length > size / 2;
  }

  /** Adds keys until a write is rejected, and then deletes them, as `status` advises. */
  #overfill(): void {
    const cluster = this.#cluster;
    const member = this.#pickMember();
    const at = cluster.numberOf(member);
    const codes = (): string[] => cluster.report(at).problems.map(({ code }) => code);
    this.#mayBeFull = true;
    let hasWarned = false;
    for (let count = 0; ; count++) {
      const requestPut = { key: Buffer.from(`/extra/${count}`), value: new Uint8Array(30_000) };
      const { liveBytes } = this.#ledger;
      hasWarned ||= liveBytes >= 0.9 * QUOTA_BYTES && codes().includes("backend-quota");
      require(liveBytes <= QUOTA_BYTES, "the quota limits live data", () => `${liveBytes}`);
      if (this.#await(this.#txn(member, [{ requestPut }])).error === Errors.NoSpace) break;
    }
    require(hasWarned, "3: status warns before a write is rejected", () =>
      `${this.#ledger.liveBytes}`);
    // Members reuse a report briefly.
    cluster.world.runFor(2000);
    require(codes().includes("no-space"), "3: status reports the alarm", () => `${codes()}`);

    const goesDown = cluster.size > 1 && this.#plan.overfill !== "stays up";
    const restart = goesDown ? this.#inject("crash", at) : undefined;
    assert.ok(cluster.until(() => cluster.leader !== undefined));
    assert.ok(this.#await(this.#txn(cluster.leader!, [deletionOf("/extra/")])).response);
    const isClear = (): boolean => cluster.running.every(({ state }) => state.alarms.count === 0);
    require(cluster.world.runUntil(isClear, DISARM_WITHIN_MS), "2: every alarm clears", () => "");
    this.#mayBeFull = false;
    if (this.#plan.overfill === "returns") restart?.();
    this.#churn(0.3);
  }

  // --- Checks

  #onApplied(member: FullMember): void {
    const ledger = this.#ledger;
    const { currentRevision, compactRevision, spaceUsage } = member.mvcc;
    if (currentRevision > ledger.revision) ledger.append(member, this.#cluster.world.nowMs);
    const liveBytes = spaceUsage.total(Column.LiveBytes);
    const isSame = liveBytes === ledger.revisions[currentRevision]!.liveBytes;
    require(isSame, "1: usage is the same on every member", () => `${liveBytes}`);
    const usedBytes = memoryOf(member);
    require(usedBytes < this.#memoryLimitBytes, "5: history does not fill the memory", () => {
      return `${usedBytes} of ${this.#memoryLimitBytes} bytes`;
    });
    if (member === this.#cluster.leader && currentRevision === ledger.revision) {
      const isAllowed = this.#mayBeFull || member.state.alarms.count === 0;
      require(isAllowed, "2: no alarm is raised", () => `${liveBytes} bytes are live`);
    }
    const inUseBytes = member.backend.sizeInUseBytes + member.backend.uncommittedBytes;
    this.#peakInUseBytes[1] = Math.max(this.#peakInUseBytes[1], inUseBytes);
    if (this.#filled.length > 0 && this.#hasQuorumSpace)
      this.#quorumHadSpaceAtMs = this.#cluster.world.nowMs;
    if (compactRevision <= ledger.compactRevision) return;
    if (!this.#isBeyondRetention(compactRevision)) this.#checkCompaction(compactRevision);
    ledger.compact(compactRevision);
  }

  #isBeyondRetention(revision: number): boolean {
    const { retention } = this.#plan;
    if (retention?.mode === "revision")
      return revision <= this.#ledger.revision - retention.retention;
    return retention !== undefined && this.#ageMs(revision) >= 0.9 * retention.periodMs;
  }

  #ageMs(revision: number): number {
    return this.#cluster.world.nowMs - this.#ledger.revisions[revision]!.atMs;
  }

  /** Reports whether a compaction to `revision` takes history that is recent, retained or read. */
  #isNeeded(revision: number): boolean {
    if (this.#plan.retention !== undefined) return true;
    const { running, world } = this.#cluster;
    const isRead = this.#reads.some(
      (read) =>
        read.revision < revision &&
        read.revision >= this.#ledger.compactRevision &&
        world.nowMs - read.atMs < WINDOW_MS &&
        running.includes(read.member),
    );
    return isRead || this.#ageMs(revision) < WINDOW_MS;
  }

  /** Checks a compaction that no retention flag has asked for. */
  #checkCompaction(revision: number): void {
    const ledger = this.#ledger;
    const { liveBytes, historyBytes } = ledger;
    const describe = (): string =>
      `${ledger.freedBy(revision)} of ${historyBytes} bytes of history, with ${liveBytes} live`;
    const { running, size } = this.#cluster;
    const { quotaBytes } = running[0]!.state.quota;
    const isNeeded = this.#isNeeded(revision);
    const inUseRatio = Math.max(...this.#peakInUseBytes) / quotaBytes;
    const expirableBytes = isNeeded ? 0 : (inUseRatio - 0.7) * quotaBytes;
    // A single revision cannot be split.
    const isStep = ledger.freedBy(revision - 1) <= Math.max(0.55 * historyBytes, expirableBytes);
    require(isStep, "4: history is given up in steps", describe);
    // Two members can decide at the same time, and the second then sees less than it had measured.
    const { historyMemoryBytes } = ledger;
    const peakBytes = Math.max(historyBytes, ...this.#peakBytes);
    const { disk, hasFaults } = this.#plan;
    // One member's disk counts only if the quorum can depend on it.
    const isDiskShort = disk === "small" || (disk === "low" && (size === 1 || hasFaults));
    const isFull =
      inUseRatio >= (isNeeded ? 0.8 : 0.75) ||
      (isDiskShort && peakBytes >= 0.4 * SEGMENT_BYTES) ||
      Math.max(historyMemoryBytes, ...this.#peakMemoryBytes) >= 0.02 * this.#memoryLimitBytes;
    const isAllowed =
      isFull ||
      excuse(
        "history is compacted because a full disk is part of every quorum",
        this.#filled.length > size / 2,
      );
    require(isAllowed, "4, 5: history is kept while it fits", describe);
    this.#peakMemoryBytes = [this.#peakMemoryBytes[1], historyMemoryBytes];
    this.#peakBytes = [this.#peakBytes[1], historyBytes];
    this.#peakInUseBytes = [this.#peakInUseBytes[1], 0];
  }

  #rest(): void {
    const cluster = this.#cluster;
    const ledger = this.#ledger;
    // A nearly full disk prevents repacking.
    cluster.diskOf(cluster.size).availableBytes = Infinity;
    // Gaps that are too short for a leaf stay empty, which matters in a file this small.
    const gapBytes = 8 * this.#recordBytesOf(Math.max(...this.#plan.valueBytes));
    const isAtRest = ({ backend, state }: FullMember): boolean => {
      const { quotaBytes } = state.quota;
      const usedBytes = ledger.liveBytes + ledger.historyBytes;
      const mustFit = ledger.etcdFileBytes + FILE_HEADROOM_BYTES + gapBytes <= quotaBytes;
      const maxBytes = MAX_FILE_MULTIPLE * usedBytes + quotaBytes / 100 + FILE_HEADROOM_BYTES;
      const isSmall = backend.sizeBytes <= Math.min(maxBytes, mustFit ? quotaBytes : Infinity);
      return isSmall && state.mvcc.spaceUsage.recordBytes === usedBytes;
    };
    // Idle time is the most expensive part of a run, so only some wait for history to expire.
    if (this.#random.oneIn(cluster.size ** 2)) cluster.world.runFor(WINDOW_MS + 20_000);
    for (let ms = 0; !cluster.running.every(isAtRest); ms += 10_000) {
      require(ms < REST_MS, "6: the file follows the data", () => {
        const sizes = cluster.running.map(
          ({ backend }) => `${backend.sizeInUseBytes}/${backend.sizeBytes}`,
        );
        return `${sizes} for ${ledger.liveBytes}+${ledger.historyBytes}; etcd: ${ledger.etcdFileBytes}`;
      });
      cluster.world.runFor(10_000);
    }
    for (const member of cluster.running) {
      assert.deepEqual(member.backend.checkIntegrity(), []);
      const { resources } = member.additions.local.report();
      const du = cluster
        .api(member)
        .invoke(Paths.Admin.Usage, new Uint8Array(0), decodeUsageResponse);
      const shown = [
        resources.find(({ kind }) => kind === "backend-quota")!.used,
        du.prefixes[0]!.liveBytes,
      ];
      require(shown.every(
        (bytes) => bytes === ledger.liveBytes,
      ), "1: status and du show the usage", () => `${shown}, not ${ledger.liveBytes}`);
    }
  }
}

/** The memory of a simulated process: a constant, plus what its key index has allocated. */
function memoryOf(member: FullMember | undefined): number {
  if (member === undefined) return BASE_MEMORY_BYTES;
  const { indexBytes, index, spaceUsage } = member.mvcc;
  const fixedBytes = spaceUsage.tree.counters.byteLength + EMPTY_TABLE_BYTES;
  return BASE_MEMORY_BYTES + indexBytes + index.longKeyBytes - fixedBytes;
}

function isServed({ response, error }: FakeUnary): boolean {
  return (
    response !== undefined ||
    excuse("a writer uses a lease that another writer has revoked", error === Errors.LeaseNotFound)
  );
}

function putsOf(
  { prefix, padding, count, value, lease }: Group,
  generation: number,
): RequestOpInit[] {
  return Array.from({ length: count }, (_, at) => ({
    requestPut: { key: Buffer.from(`${prefix}${generation}${at}${padding}`), value, lease },
  }));
}

function deletionOf(prefix: string): RequestOpInit {
  return { requestDeleteRange: { key: Buffer.from(prefix), rangeEnd: Buffer.from(`${prefix}~`) } };
}
