// Checks the six promises in docs/guides/database-space.md. A run has these phases, with the quota
// in force throughout:
//
//   load ─► churn with faults ─► overfill, and follow the advice ─► churn again ─► rest
//
// The checks use `Ledger` and the public API, and none of the policy's constants.

import assert from "node:assert/strict";
import type { Member } from "../../../src/server/member/member.ts";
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
const MIN_VOLUME_BYTES = 1e9 / 256;
const SCALED_LIMITS = {
  "log-snapshots.ts:SNAPSHOT_BYTES": 1 << 20,
  "store.ts:GROWTH_BYTES": 1 << 16,
  WAL_RESERVE_BYTES: 1 << 18,
  "boot.ts:MAX_MESSAGE_BYTES": 1 << 12,
  "boot.ts:MAX_INFLIGHT_BYTES": 1 << 16,
  "boot.ts:MAX_UNAPPLIED_BYTES": 1 << 20,
  "apply-queue.ts:MAX_QUEUED_BYTES": 1 << 18,
  "compactor.ts:MIN_COMMIT_BYTES": 1 << 14,
  "receiver.ts:SYNC_EVERY_BYTES": 1 << 14,
  MAX_STARTUP_READ_BYTES: 1 << 18,
  ALWAYS_HASHED_LIVE_BYTES: 1 << 12,
};
/** A transaction writes about this much, so that runs with small values stay fast. */
const BATCH_BYTES = 10_000;
/** An upper bound on what a record adds to its value here. */
const RECORD_OVERHEAD_BYTES = 48;
const WINDOW_MS = 300_000;
/** Covers an election, and the timeout of a request to the alarm's member. */
const DISARM_WITHIN_MS = 10_000;
const REST_MS = 3600_000;
const MAX_FILE_MULTIPLE = 3.5;
/** The free pages that a file keeps for its next commits. */
const FILE_HEADROOM_BYTES = 100_000;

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
  readonly writers: number;
  readonly pauseMs: number;
  readonly hasFaults: boolean;
  /** The last member's disk: too small for the default quota, or filled by another program. */
  readonly disk: "ample" | "small" | "filled";
  /** What happens to the member that raises NOSPACE. */
  readonly overfill: "never" | "stays up" | "stays down" | "returns";
}

function drawPlan(seed: number): SpacePlan {
  const random = new SimRandom(seed).fork("plan");
  const sizes = [50, 300, 1000, 1000, 1400, 2100, 2100, 3000, 4200, 4200, 9000, 20_000];
  const disk = random.pick(["ample", "ample", "ample", "ample", "small", "filled"] as const);
  const highRatio = random.oneIn(3) ? 0.89 : random.between(0.1, 0.89);
  return {
    size: random.pick([1, 1, 3, 3, 3]),
    liveRatio: disk === "ample" ? highRatio : random.between(0.05, 0.3),
    valueBytes: Array.from({ length: random.pick([1, 1, 3]) }, () => random.pick(sizes)),
    pattern: random.pick(["hot key", "scattered", "scattered", "queue", "leases"] as const),
    retention: random.pick<AutoCompaction | undefined>([
      undefined,
      undefined,
      { mode: "periodic", periodMs: random.pick([20_000, 86_400_000]) },
      { mode: "revision", retention: random.pick([10, 10_000]) },
    ]),
    writers: random.pick([1, 4]),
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
  readonly #reads: { member: Member; revision: number; atMs: number }[] = [];
  #watcher: { member: Member; sink: FakeWatchSink } | undefined;
  #mayBeFull = false;
  #sequence = 0;
  #endFault: (() => void) | undefined;
  /** The usage at the last two evictions. */
  #peakBytes: [number, number] = [0, 0];

  constructor(seed: number, plan: SpacePlan) {
    this.#plan = plan;
    this.#random = new SimRandom(seed).fork("space");
    const cluster = TestCluster.started({
      seed,
      size: plan.size,
      options: {
        autoMaintenance: "on",
        quotaBackendBytes: plan.disk === "small" ? 8 * QUOTA_BYTES : QUOTA_BYTES,
        autoCompaction: plan.retention,
        walSegmentBytes: SEGMENT_BYTES,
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
    if (plan.disk === "filled") disk.availableBytes = 1.5 * SEGMENT_BYTES;
    if (plan.disk !== "small") return;
    // A member that was away must have space for all the history that its peers have kept.
    for (const { machine } of plan.hasFaults ? cluster.nodes : cluster.nodes.slice(-1)) {
      machine.disk.capacityBytes = MIN_VOLUME_BYTES + 5 * plan.liveRatio * QUOTA_BYTES;
    }
  }

  run(): void {
    const { liveRatio, disk, overfill } = this.#plan;
    this.#load();
    this.#churn(disk === "small" ? 4 : 0.5 + 1.5 * (1 - liveRatio));
    if (overfill !== "never") this.#overfill();
    this.#rest();
  }

  // --- Clients and faults

  #load(): void {
    const { liveRatio, valueBytes } = this.#plan;
    for (let leftBytes = liveRatio * QUOTA_BYTES; ; ) {
      const value = new Uint8Array(this.#random.pick(valueBytes));
      const recordBytes = value.length + RECORD_OVERHEAD_BYTES;
      const count = Math.max(1, Math.floor(BATCH_BYTES / recordBytes));
      leftBytes -= count * recordBytes;
      if (leftBytes < 0) return;
      const group = { prefix: `/${this.#groups.length}/`, count, value, lease: 0n };
      this.#groups.push(group);
      assert.equal(
        this.#await(this.#txn(this.#cluster.leader!, putsOf(group, 0))).error,
        undefined,
      );
    }
  }

  /** Writes about `quotas` times the quota. */
  #churn(quotas: number): void {
    const cluster = this.#cluster;
    const { writers, hasFaults, disk } = this.#plan;
    // The disk is scaled down and time is not, so a faster pace would mean gigabytes per second.
    const pauseMs = Math.max(this.#plan.pauseMs, disk === "small" ? 30 * writers : 0);
    const rounds = (quotas * QUOTA_BYTES) / BATCH_BYTES / writers;
    for (let round = 0; round < rounds; round++) {
      if (hasFaults && this.#random.oneIn(Math.ceil(rounds / 6))) this.#toggleFault();
      const calls = Array.from({ length: writers }, () => this.#write(this.#pickMember()));
      for (const call of calls) {
        const { error } = this.#await(call);
        const isAllowed = hasFaults ? error !== Errors.NoSpace : call.response !== undefined;
        require(isAllowed, "2: no write fails for space", () => `${error?.message}`);
      }
      if (this.#random.oneIn(8)) this.#readAndWatch(this.#pickMember());
      cluster.world.runFor(pauseMs);
      const volume = cluster.diskOf(cluster.size);
      require(volume.freeBytes() > 0, "5: history does not fill the disk", () =>
        [...volume.contentsOf("/data")]
          .map(([path, { length }]) => `${path.slice(-12)} ${length}`)
          .join(", "));
    }
    if (this.#endFault !== undefined) this.#toggleFault();
    this.#watcher?.sink.drain();
    cluster.world.runFor(15_000);
    assert.ok(cluster.awaitReady() && cluster.awaitApplied());
  }

  /** Clients mostly move away from a member that is out of touch. */
  #pickMember(): Member {
    const cluster = this.#cluster;
    const ready = (): Member[] => cluster.running.filter((member) => cluster.isReady(member));
    assert.ok(cluster.until(() => ready().length > 0));
    const current = ready().filter(({ status }) => status.revision === this.#ledger.revision);
    return this.#random.pick(current.length === 0 || this.#random.oneIn(10) ? ready() : current);
  }

  #write(member: Member): FakeUnary {
    const groups = this.#groups;
    const sequence = ++this.#sequence;
    const group = groups[sequence % groups.length]!;
    switch (this.#plan.pattern) {
      case "hot key":
        return this.#txn(member, putsOf(groups[0]!, 0));
      case "scattered": {
        const puts = new Map<string, RequestOpInit>();
        for (let bytes = 0; bytes < BATCH_BYTES; ) {
          const { prefix, count, value } = this.#random.pick(groups);
          const key = `${prefix}0${this.#random.below(count)}`;
          puts.set(key, { requestPut: { key: Buffer.from(key), value } });
          bytes += value.length + RECORD_OVERHEAD_BYTES;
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

  #txn(member: Member, success: RequestOpInit[]): FakeUnary {
    return this.#cluster.api(member).call(Paths.KV.Txn, encodeTxnRequest({ success }));
  }

  /** Waits for as long as etcdctl does. */
  #await(call: FakeUnary): FakeUnary {
    this.#cluster.world.runUntil(() => call.isDone, 5000);
    return call;
  }

  /** Reads an old revision, and stalls or resumes a watcher that wants previous values. */
  #readAndWatch(member: Member): void {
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
        const isExcused = kv!.version === 1 || this.#isBeyondRetention(kv!.modRevision);
        require(prevKv !== undefined || isExcused, "4: a spared watcher misses nothing", () => {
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
      this.#endFault = this.#inject(
        this.#random.pick(FAULTS),
        1 + this.#random.below(cluster.size),
      );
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

  #onApplied(member: Member): void {
    const ledger = this.#ledger;
    const { currentRevision, compactRevision, spaceUsage } = member.mvcc;
    if (currentRevision > ledger.revision) ledger.append(member, this.#cluster.world.nowMs);
    const liveBytes = spaceUsage.total(Column.LiveBytes);
    const isSame = liveBytes === ledger.revisions[currentRevision]!.liveBytes;
    require(isSame, "1: usage is the same on every member", () => `${liveBytes}`);
    if (member === this.#cluster.leader && currentRevision === ledger.revision) {
      const isAllowed = this.#mayBeFull || member.state.alarms.count === 0;
      require(isAllowed, "2: no alarm is raised", () => `${liveBytes} bytes are live`);
    }
    if (compactRevision <= ledger.compactRevision) return;
    if (this.#isNeeded(compactRevision)) this.#checkEviction(compactRevision);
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
    if (this.#plan.retention !== undefined) return !this.#isBeyondRetention(revision);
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

  #checkEviction(revision: number): void {
    const ledger = this.#ledger;
    const { liveBytes, historyBytes } = ledger;
    const describe = (): string =>
      `${ledger.freedBy(revision)} of ${historyBytes} bytes of history, with ${liveBytes} live`;
    // A single revision cannot be split.
    require(ledger.freedBy(revision - 1) <=
      0.55 * historyBytes, "4: at most half is given up", describe);
    // Two members can decide at the same time, and the second then sees less than it had measured.
    const usedBytes = this.#plan.disk === "ample" ? liveBytes + historyBytes : historyBytes;
    const minBytes = this.#plan.disk === "ample" ? 0.85 * QUOTA_BYTES : 0.4 * SEGMENT_BYTES;
    const peakBytes = Math.max(usedBytes, ...this.#peakBytes);
    require(peakBytes >= minBytes, "4, 5: needed history is kept while it fits", describe);
    this.#peakBytes = [this.#peakBytes[1], usedBytes];
  }

  #rest(): void {
    const cluster = this.#cluster;
    const ledger = this.#ledger;
    const isAtRest = ({ backend, state }: Member): boolean => {
      const { quotaBytes } = state.quota;
      const usedBytes = ledger.liveBytes + ledger.historyBytes;
      const mustFit = ledger.etcdFileBytes + FILE_HEADROOM_BYTES <= quotaBytes;
      const maxBytes = MAX_FILE_MULTIPLE * usedBytes + quotaBytes / 100 + FILE_HEADROOM_BYTES;
      const isSmall = backend.sizeBytes <= Math.min(maxBytes, mustFit ? quotaBytes : Infinity);
      return isSmall && state.mvcc.spaceUsage.recordBytes === usedBytes;
    };
    // Idle time is the most expensive part of a run, so only some wait for all history to expire.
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
      const { resources } = member.health.localReport();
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

function putsOf({ prefix, count, value, lease }: Group, generation: number): RequestOpInit[] {
  return Array.from({ length: count }, (_, at) => ({
    requestPut: { key: Buffer.from(`${prefix}${generation}${at}`), value, lease },
  }));
}

function deletionOf(prefix: string): RequestOpInit {
  return { requestDeleteRange: { key: Buffer.from(prefix), rangeEnd: Buffer.from(`${prefix}~`) } };
}
