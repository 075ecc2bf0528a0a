// One random run: write a history, cut the power, damage the files of some or all members, and
// start them again. If the cluster stays down, run `etcdutl recover`.
//
// A WAL can lose its end without a trace, and no member can defend against that. The run decides
// whether there is a trace by looking for the written values, and not with the code under test.

import assert from "node:assert/strict";
import type { FullMember } from "../../../src/additions/member.ts";
import { CorruptionError } from "../../../src/base/corruption-error.ts";
import { Job } from "../../../src/base/job.ts";
import type { Logger } from "../../../src/base/log.ts";
import { UnusableDataError } from "../../../src/base/unusable-data-error.ts";
import { hasLosses, type RecoveryReport } from "../../../src/salvage/report.ts";
import { readAppliedIndex } from "../../../src/storage/store.ts";
import { newestSnapshotsSteps } from "../../../src/storage/wal/log-summary.ts";
import { readLog } from "../../../src/storage/wal/read-log.ts";
import { encodeLeaseRevokeRequest } from "../../../src/wire/generated/messages/rpc-lease.ts";
import { encodeCompactionRequest } from "../../../src/wire/generated/messages/rpc-txn.ts";
import { RequestField } from "../../../src/wire/internal-raft-request.ts";
import { require } from "../cluster/violation.ts";
import { DATABASE } from "../corruption.ts";
import { Rule as JoinRule } from "../features/auto-join.ts";
import { runRecover } from "../restoring.ts";
import type { SimDisk } from "../sim-disk.ts";
import { SimRandom } from "../sim-random.ts";
import { TestCluster } from "../test-cluster.ts";
import {
  FAULTS,
  type FaultName,
  type Image,
  imageOf,
  segmentsOf,
  WAL,
  writeImage,
} from "./faults.ts";

export const Rule = {
  NoLostWrite: "no automatic action loses an acknowledged write that a disk still holds",
  NoWrongData: "no member serves wrong data",
  ReportsLoss: "recover reports every loss that has left a trace",
  Returns: "a member returns by itself if its peers can repair it",
} as const;

export const KEYS: readonly string[] = Array.from(
  { length: 12 },
  (_, at) => `key-${at.toString(16)}`,
);
/** A member must notice a hole if this many consecutive writes after it are intact. */
const WRITES_AS_EVIDENCE = 5;
const HEAL_MS = 40_000;
/** How long the run waits for members that need not return. */
const SETTLE_MS = 8000;
const IGNORED = { settle() {}, fail() {} };

/** The model's state at one revision. */
interface Version {
  readonly keys: ReadonlyMap<string, string>;
  /** The value that was put, if any. */
  readonly value?: string | undefined;
  /** Undefined unless the write was acknowledged. */
  index?: number;
}

export class DamageSimulation {
  /** What has happened, for statistics. */
  readonly outcomes: Set<string> = new Set();
  readonly faults: string[] = [];
  /** How many keys were compared with the model after a recovery. The report excuses the others. */
  comparedKeyCount = 0;
  /** How many faults were replaced, because they left no trace on one of three members. */
  redrawnCount = 0;
  readonly #cluster: TestCluster;
  readonly #random: SimRandom;
  readonly #numbers: readonly number[];
  readonly #hasAutoJoin: boolean;
  /** By revision. */
  readonly #versions: Version[] = [{ keys: new Map() }, { keys: new Map(), index: 0 }];
  readonly #histories: Image[][];
  /** Where each damaged member's log ended before the damage. */
  readonly #lastIndexes = new Map<number, number>();
  /** The writes after this index have vanished without a trace. */
  #traceIndex = Infinity;

  constructor(seed: number, log?: Logger) {
    const random = new SimRandom(seed).fork("damage");
    this.#random = random;
    const size = random.pick([1, 1, 3]);
    this.#numbers = [1, 2, 3].slice(0, size);
    this.#histories = this.#numbers.map(() => []);
    this.#hasAutoJoin = size > 1 && !random.oneIn(3);
    const options = {
      snapshotCount: random.pick([7, 25, 10_000]),
      snapshotCatchupEntries: 3,
      walSegmentBytes: random.pick([12_000, 32_768, 131_072]),
      maxWals: random.pick([0, 0, 1]),
      backendBatchIntervalMs: random.pick([5, 100, 2000]),
      tickMs: 200,
    };
    this.#cluster = TestCluster.started({ seed, size, options, log, autoJoin: this.#hasAutoJoin });
  }

  /** @throws Violation */
  async run(): Promise<void> {
    const cluster = this.#cluster;
    const random = this.#random;
    this.#writeHistory();
    for (const at of this.#numbers) cluster.crash(at);
    const victims = this.#numbers.slice(-1 - random.below(cluster.size));
    for (const at of victims) this.#damage(at);
    const hasQuorum = victims.length === 1 && cluster.size > 1;
    const isWalIntact = this.faults.every((fault) => /db-|snap-/.test(fault));
    const mustReturn = hasQuorum && (isWalIntact || this.#hasAutoJoin);

    cluster.onFatal = (at, error) => {
      if (!(error instanceof UnusableDataError)) throw error;
      assert.match(error.message, /run "(etcdutl recover|etcdctl member replace) /);
      cluster.kill(at);
    };
    for (const at of this.#numbers) this.#launch(at);
    if (random.oneIn(3)) {
      cluster.world.runFor(random.pick([0.3, 1, 3, 300, 3300]) * random.between(0.5, 1.5));
      for (const at of victims) cluster.crash(at);
      for (const at of victims) this.#launch(at);
    }
    const serving = this.#observe(mustReturn ? HEAL_MS : SETTLE_MS);
    require(!mustReturn || serving.length === cluster.size, Rule.Returns, () => `${this.faults}`);
    for (const { kind, text } of serving.flatMap(({ additions }) => additions.events.list())) {
      if (kind === "repair") this.outcomes.add(text);
    }
    this.outcomes.add(`${serving.length} of ${cluster.size} returned`);
    if (serving.length === 0) await this.#recover(random.pick(this.#numbers));
  }

  // --- The history

  #writeHistory(): void {
    const cluster = this.#cluster;
    const random = this.#random;
    for (let round = 0; round < 5; round++) {
      const away = cluster.size > 1 && round < 2 && random.oneIn(3) ? this.#deposeLeader() : 0;
      for (const at of this.#numbers) this.#histories[at - 1]!.push(imageOf(cluster.diskOf(at)));
      for (let count = 2 + random.below(16); count > 0; count--) this.#write();
      if (away > 0) cluster.restart(away);
      cluster.world.runFor(random.pick([0, 20, 150]));
    }
    if (!random.oneIn(3)) return;
    // The power fails during this write.
    this.#put(0n);
    cluster.world.runFor(random.between(0, 1));
  }

  /** Leaves the leader down, with entries that the next leader overwrites. Returns its number. */
  #deposeLeader(): number {
    const cluster = this.#cluster;
    assert.ok(cluster.awaitApplied());
    const at = cluster.numberOf(cluster.leader!);
    const others = this.#numbers.filter((other) => other !== at);
    for (const other of others) cluster.kill(other);
    for (const key of KEYS) cluster.put(cluster.member(at), key, "never committed".repeat(20));
    cluster.world.runFor(50);
    cluster.kill(at);
    for (const other of others) cluster.start(other);
    assert.ok(cluster.awaitReady());
    return at;
  }

  #write(): void {
    const cluster = this.#cluster;
    const random = this.#random;
    const leader = cluster.leader!;
    const { admission, mvcc } = leader;
    const id = random.oneIn(8) ? BigInt(this.#versions.length) : 0n;
    const awaitApplied = (): void => {
      const isApplied = cluster.until(() => mvcc.currentRevision === this.#versions.length - 1);
      assert.ok(isApplied, `a write has failed: ${cluster.failures}`);
      this.#versions.at(-1)!.index = leader.status.appliedIndex;
    };
    if (id !== 0n) {
      cluster.grant(leader, id, 3600);
      assert.ok(cluster.until(() => leader.state.leases.find(id) !== undefined));
    }
    const key = this.#put(id);
    awaitApplied();
    if (random.oneIn(15)) {
      const request = encodeCompactionRequest({ revision: mvcc.currentRevision });
      admission.chain.writeInternal(RequestField.Compaction, request, IGNORED);
    }
    if (!random.oneIn(id === 0n ? 8 : 2)) return;
    if (id === 0n) cluster.delete(leader, key, "");
    else
      admission.chain.writeInternal(
        RequestField.LeaseRevoke,
        encodeLeaseRevokeRequest({ id }),
        IGNORED,
      );
    const keys = new Map(this.#versions.at(-1)!.keys);
    keys.delete(key);
    this.#versions.push({ keys });
    awaitApplied();
  }

  #put(lease: bigint): string {
    const key = this.#random.pick(KEYS);
    const value = `<${this.#versions.length}>`.repeat(this.#random.pick([10, 100, 100, 250, 1200]));
    const version: Version = { keys: new Map(this.#versions.at(-1)!.keys).set(key, value), value };
    this.#versions.push(version);
    const leader = this.#cluster.leader!;
    this.#cluster.put(
      leader,
      key,
      value,
      () => (version.index = leader.status.appliedIndex),
      lease,
    );
    return key;
  }

  // --- The damage

  #damage(at: number): void {
    const random = this.#random;
    const disk = this.#cluster.diskOf(at);
    const intact = imageOf(disk);
    const before = readStrictly(disk)!;
    this.#lastIndexes.set(at, before.lastIndex);
    const image = imageOf(disk);
    const aim = (paths: readonly string[]): [Buffer, number] => {
      const bytes = image.get(random.oneIn(2) ? paths.at(-1)! : random.pick(paths)) ?? Buffer.of();
      return [bytes, random.below(2 + bytes.findLastIndex((byte) => byte !== 0))];
    };
    const names = Array.from({ length: random.pick([1, 1, 2]) }, () =>
      random.oneIn(4) ? "lost-flushes" : random.pick(Object.keys(FAULTS) as FaultName[]),
    );
    for (const name of names)
      FAULTS[name]({ image, aim, random, history: this.#histories[at - 1]! });
    // Damage to an earlier segment is no trace of a loss at the end of the last one.
    const earlier = segmentsOf(image).slice(0, -1);
    writeImage(
      disk,
      new Map([...image, ...[...intact].filter(([path]) => earlier.includes(path))]),
    );
    const after = readStrictly(disk);
    writeImage(disk, image);

    const looksIntact = after !== undefined && after.end !== before.end;
    // The only member continues from a database that is ahead of its WAL, as in a live copy.
    const appliedIndex = readCredibleIndex(disk, names);
    const isLiveCopy = this.#cluster.size === 1 && appliedIndex > (after?.lastIndex ?? Infinity);
    if (looksIntact && isLiveCopy && !this.#hasLaterWrites(disk, after.lastIndex)) {
      this.#traceIndex = appliedIndex;
    } else if (
      looksIntact &&
      appliedIndex <= after.lastIndex &&
      !this.#hasLaterWrites(disk, after.lastIndex)
    ) {
      this.outcomes.add("a loss without a trace");
      if (this.#cluster.size > 1) {
        // Raft promises nothing in this case, so draw another fault.
        this.redrawnCount++;
        writeImage(disk, intact);
        this.#damage(at);
        return;
      }
      this.#traceIndex = after.lastIndex;
    }
    // If a single member accepts the shorter log, `Rule.NoLostWrite` decides whether it may.
    if (looksIntact && this.#cluster.size === 1) this.#cluster.checks.beginHistory();
    this.faults.push(...names.map((name) => `m${at} ${name}`));
    // Until its first scrub, the member's sum of checksums includes the corrupted record.
    if (names.some((name) => /db-(bit|page|trunc)|flushes/.test(name)))
      this.#cluster.checks.expectWrongData(at);
  }

  #hasLaterWrites(disk: SimDisk, lastIndex: number): boolean {
    const image = imageOf(disk);
    const lost = this.#versions.flatMap(
      ({ index = 0, value }) => (index > lastIndex && value) || [],
    );
    const segment = image.get(segmentsOf(image).at(-1)!)!;
    const found = lost.map((value) => (segment.includes(value) ? "+" : "-"));
    return found.join("").includes("+".repeat(WRITES_AS_EVIDENCE));
  }

  // --- The checks

  #launch(at: number): void {
    try {
      this.#cluster.launch(at);
    } catch (error) {
      this.#cluster.onFatal(at, error as Error);
    }
  }

  /** Checks what the members serve until all are back, and returns those that are. */
  #observe(durationMs: number): FullMember[] {
    const cluster = this.#cluster;
    const required = this.#revisionAt(this.#traceIndex);
    let serving: FullMember[] = [];
    const isDone = (): boolean =>
      (serving.length === cluster.size &&
        serving.every(({ integrity }) => integrity.scrubber.lastCompletedMs > 0)) ||
      cluster.nodes.every(({ isRunning }) => !isRunning);
    for (let ms = 0; ms < durationMs && !isDone(); ms += 100) {
      serving = cluster.running.filter(
        (member) => this.#hasRightData(member) && cluster.isReady(member),
      );
      // A member is ready once it has committed an entry, so it has applied all earlier ones.
      for (const { mvcc, options } of serving) {
        const detail = () =>
          `${options.name} is at revision ${mvcc.currentRevision} of ${required}`;
        require(mvcc.currentRevision >= required, Rule.NoLostWrite, detail);
      }
      cluster.world.runFor(100);
    }
    return serving;
  }

  /** Returns false if the member refuses to serve its data. */
  #hasRightData(member: FullMember): boolean {
    if (member.status.isQuarantined) return false;
    try {
      this.#compare(member, member.mvcc.currentRevision, Rule.NoWrongData);
      return true;
    } catch (error) {
      if (error instanceof CorruptionError) return false;
      throw error;
    }
  }

  #compare(member: FullMember, revision: number, rule: string, compared = KEYS): void {
    const keys = this.#versions[revision]?.keys;
    const wrong = compared.filter((key) => this.#cluster.read(member, key) !== keys?.get(key));
    require(wrong.length === 0, rule, () => `${member.options.name}: ${wrong} at ${revision}`);
  }

  /** Returns the revision of the last acknowledged write up to a log index. */
  #revisionAt(lastIndex: number): number {
    return this.#versions.findLastIndex(({ index }) => index !== undefined && index <= lastIndex);
  }

  async #recover(at: number): Promise<void> {
    const cluster = this.#cluster;
    for (const other of this.#numbers) cluster.kill(other);
    const plan = await runRecover(cluster, at).catch((error: Error) => error);
    if (plan instanceof Error) {
      if (!/no data left|pass --name|never caught up/.test(plan.message)) throw plan;
      this.outcomes.add(`recover refused: ${plan.message}`);
      return;
    }
    const { report, revision } = plan;
    this.outcomes.add(hasLosses(report) ? "recover: losses found" : "recover: no loss found");
    // The other hosts keep their data, and a recovery without a WAL may choose new IDs.
    cluster.checks.allow(JoinRule.OneCluster, "an operator has recovered the cluster");
    const member = cluster.start(at);
    assert.ok(cluster.awaitReady(), "the recovered member does not serve");
    if (hasLosses(report)) {
      const unaffected = KEYS.filter((key) => !this.#mayBeAffected(key, report));
      this.comparedKeyCount += unaffected.length;
      this.#compare(
        member,
        Math.min(revision, this.#versions.length - 1),
        Rule.ReportsLoss,
        unaffected,
      );
      return;
    }
    // A follower's log may lack the last acknowledged entries without any damage.
    const required = this.#revisionAt(
      Math.min(this.#traceIndex, this.#lastIndexes.get(at) ?? report.index),
    );
    require(revision >= required, Rule.ReportsLoss, () => `revision ${revision} of ${required}`);
    this.comparedKeyCount += KEYS.length;
    this.#compare(member, revision, Rule.ReportsLoss);
  }

  /** Reports whether the report lists the key, or a revision that has changed it. */
  #mayBeAffected(key: string, { keys, gaps }: RecoveryReport): boolean {
    const isChangedAt = (revision: number): boolean =>
      this.#versions[revision]!.keys.get(key) !== this.#versions[revision - 1]?.keys.get(key);
    const isInGap = (revision: number): boolean =>
      gaps.some(({ from, to }) => from <= revision && revision <= to);
    return keys.has(key) || this.#versions.some((_, at) => isInGap(at) && isChangedAt(at));
  }
}

/** Returns the database's applied index, or 0 if the faults may have changed it. */
function readCredibleIndex(disk: SimDisk, names: readonly string[]): number {
  if (names.includes("db-bit") || (imageOf(disk).get(DATABASE)?.length ?? 0) <= 16_384) return 0;
  try {
    return readAppliedIndex({ disk, path: DATABASE });
  } catch (error) {
    if (error instanceof CorruptionError || error instanceof UnusableDataError) return 0;
    throw error;
  }
}

/** Reads the WAL up to its first gap, as etcd does. Returns undefined if that reveals damage. */
function readStrictly(disk: SimDisk) {
  try {
    const snapshot = Job.runSync(newestSnapshotsSteps(disk, WAL)).at(-1);
    if (snapshot === undefined) return undefined;
    const { contents } = readLog(disk, WAL, snapshot);
    const { lastIndex, hardState } = contents;
    return { lastIndex, end: `${lastIndex} ${hardState?.term} ${hardState?.vote}` };
  } catch (error) {
    if (error instanceof UnusableDataError) return undefined;
    throw error;
  }
}
