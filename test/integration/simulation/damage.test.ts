// Damages the files of stopped members in the ways that users report after power cuts, and checks
// which of them need an operator. test/simulation/damage/ combines the same faults at random.

import assert from "node:assert/strict";
import { test } from "node:test";
import { setImmediate } from "node:timers/promises";
import { Job } from "../../../src/base/job.ts";
import { runEtcdutl } from "../../../src/cmd/etcdutl/root.ts";
import { MemoryDisk } from "../../../src/io/memory-disk.ts";
import { NodeClock } from "../../../src/io/node-clock.ts";
import { toPromise } from "../../../src/io/task.ts";
import { findObstacle, probeMembers } from "../../../src/salvage/quorum-probe.ts";
import { hasLosses } from "../../../src/salvage/report.ts";
import type { MemberOptions } from "../../../src/server/options.ts";
import { newestSnapshotsSteps } from "../../../src/storage/wal/log-summary.ts";
import { readLog } from "../../../src/storage/wal/read-log.ts";
import { RecordEncoder } from "../../../src/storage/wal/record.ts";
import { DATABASE } from "../../simulation/corruption.ts";
import {
  FAULTS,
  type FaultName,
  type Image,
  imageOf,
  segmentsOf,
  WAL,
  writeImage,
} from "../../simulation/damage/faults.ts";
import { Rule } from "../../simulation/features/auto-join.ts";
import {
  backupOf,
  restoreMember,
  runForceNewCluster,
  runRecover,
} from "../../simulation/restoring.ts";
import { PowerLoss } from "../../simulation/sim-disk.ts";
import { TestCluster } from "../../simulation/test-cluster.ts";
import { MemoryConsole } from "../../support/fake-etcdctl.ts";
import { scaled } from "../../support/scale.ts";

const KEY_COUNT = 90;
const valueAt = (n: number): string => `<value ${n}>`.padEnd(900, "x");
const SMALL = { snapshotCount: 30, walSegmentBytes: 131_072 };
/** The WAL keeps only the segment with the last third of the writes. */
const PURGED = { walSegmentBytes: 50_000, maxWals: 1, snapshotCount: 20 };

/** A cluster that has lost power after some writes. */
class Outage {
  readonly cluster: TestCluster;
  /** Why members have exited, by number. */
  readonly errors = new Map<number, string>();
  /** Member 1's files after the first few writes. */
  early: Image | undefined;
  readonly #unixMs: number;

  constructor(
    config: ConstructorParameters<typeof TestCluster>[0],
    prepare?: (cluster: TestCluster) => void,
  ) {
    const cluster = new TestCluster({ ...config, options: { ...SMALL, ...config.options } });
    this.cluster = cluster;
    prepare?.(cluster);
    cluster.startAll();
    assert.ok(cluster.awaitReady());
    for (let n = 0; n < KEY_COUNT; n++) {
      cluster.put(cluster.leader!, `k${n}`, valueAt(n));
      assert.ok(cluster.awaitResponses());
      if (n % 10 === 0) cluster.world.runFor(200);
      if (n === 10) this.early = imageOf(cluster.diskOf(1));
    }
    // The WAL is purged every 30 s.
    cluster.world.runFor(config.options?.maxWals === 1 ? 61_000 : 500);
    this.#unixMs = cluster.member(1).clock.wallMs();
    for (const { number } of cluster.nodes) cluster.crash(number);
    cluster.onFatal = (at, error) => {
      if (error instanceof PowerLoss) return;
      this.errors.set(at, error.message);
      cluster.kill(at);
    };
  }

  /** Aims a fault at the value of one key. */
  damage(name: FaultName, n = 5, at = 1): void {
    const disk = this.cluster.diskOf(at);
    const image = imageOf(disk);
    const marker = `<value ${n}>`;
    const aim = (paths: readonly string[]): [Buffer, number] => {
      const bytes = paths.map((path) => image.get(path)!).findLast((one) => one.includes(marker))!;
      return [bytes, bytes.lastIndexOf(marker) + 1];
    };
    // Free pages may have copies of the value.
    do FAULTS[name]({ image, aim, history: [this.early!], random: disk.random });
    while (/db-(bit|page)/.test(name) && image.get(DATABASE)!.includes(marker));
    writeImage(disk, image);
  }

  launch(options?: Partial<MemberOptions>): void {
    this.errors.clear();
    for (const { number } of this.cluster.nodes.filter(({ isRunning }) => !isRunning)) {
      try {
        this.cluster.launch(number, options);
      } catch (error) {
        this.cluster.onFatal(number, error as Error);
      }
    }
  }

  /** Starts the members. Returns "serves" once all have every key, and otherwise m1's reason. */
  async start(options?: Partial<MemberOptions>): Promise<string> {
    const { cluster } = this;
    this.launch(options);
    for (let ms = 0; ms < 30_000 && !this.errors.has(1); ms += 100) {
      cluster.world.runFor(100);
      await setImmediate();
      if (!cluster.nodes.every(({ isReady, member }) => isReady && !member!.status.isQuarantined))
        continue;
      for (const member of cluster.running) {
        for (let n = 0; n < KEY_COUNT; n++) assert.equal(cluster.read(member, `k${n}`), valueAt(n));
      }
      return "serves";
    }
    return (
      this.errors.get(1) ??
      cluster.node(1).waitReason ??
      cluster.member(1).integrity.report().repairError
    );
  }

  async doctor(): Promise<string> {
    const console = new MemoryConsole();
    const clock = Object.assign(new NodeClock(), { wallMs: () => this.#unixMs });
    await runEtcdutl(["doctor", "/data"], { console, clock, disk: this.cluster.diskOf(1) });
    return console.output.toString();
  }

  get repairs(): string {
    const events = this.cluster.member(1).additions.events.list();
    return events.flatMap(({ kind, text }) => (kind === "repair" ? text : [])).join("\n");
  }
}

const ROWS: readonly (readonly [FaultName, number])[] = [
  ["wal-bit", 68],
  ["wal-bit", 87],
  ["wal-hole", 70],
  ["wal-tail-lost", 85],
  ["wal-empty", 0],
  ["snap-empty", 0],
  ["db-missing", 0],
  ["db-empty", 0],
  ["db-truncated", 5],
  ["db-page-zeroed", 5],
  ["db-bit", 5],
  ["db-old", 0],
];
const VARIANTS = {
  "one member": { size: 1 },
  "three members": { size: 3, autoJoin: true },
  "purged WAL": { size: 1, options: PURGED },
};

for (const [variant, config] of Object.entries(VARIANTS)) {
  for (const [name, n] of ROWS) {
    test(`${variant}: ${name} ${n || ""}`, async () => {
      const outage = new Outage(config);
      const disk = outage.cluster.diskOf(1);
      assert.equal(/0{16}-/.test(segmentsOf(imageOf(disk))[0]!), !variant.startsWith("purged"));
      outage.damage(name, n);
      const damaged = imageOf(disk);
      const result = await outage.start();
      const isWalDamaged = name.startsWith("wal-");
      if (config.size === 1 && name !== "snap-empty") {
        assert.match(result, /; run "etcdutl recover --data-dir \/data"/);
        assert.deepEqual(imageOf(disk), damaged);
        const { report } = await runRecover(outage.cluster, 1);
        // Neither file has the first keys any longer.
        if (variant === "purged WAL" && name.startsWith("db-")) assert.ok(hasLosses(report));
        else assert.equal(await outage.start(), "serves");
        return;
      }
      assert.equal(result, "serves");
      assert.match(outage.repairs, /^Repaired: .*$/);
      assert.equal(/new ID/.test(outage.repairs), isWalDamaged);
      assert.match([...disk.contentsOf("/data").keys()].join(), /\.broken|\.corrupted|\.evicted/);
      outage.cluster.stop(1);
      assert.equal(await outage.start(), "serves");
    });
  }
}

test("with --auto-repair=false, damaged files stay as they are", async () => {
  const outage = new Outage({ size: 3, autoJoin: true });
  const disk = outage.cluster.diskOf(1);
  const intact = imageOf(disk);
  for (const [name, n] of ROWS.filter(([name]) => name !== "snap-empty")) {
    writeImage(disk, intact);
    outage.damage(name, n);
    const damaged = imageOf(disk);
    assert.match(await outage.start({ autoRepair: false }), /with --auto-repair|member replace/);
    assert.deepEqual(imageOf(disk), damaged, name);
  }
});

test("a hole in unapplied entries is not taken for a torn write", async () => {
  const outage = new Outage({ size: 1, options: { snapshotCount: 1000 } });
  outage.damage("db-old");
  outage.damage("wal-hole", 70);
  assert.match(await outage.start(), /had been synced are missing.*etcdutl recover/);
});

test("a corrupted database still proves that the WAL has lost its end", async () => {
  const outage = new Outage({ size: 1 });
  outage.damage("db-bit");
  outage.damage("wal-tail-lost", 85);
  assert.match(await outage.start(), /etcdutl recover/);
  outage.cluster.diskOf(1).rename(DATABASE, `${DATABASE}.corrupted`);
  assert.match(await outage.start(), /etcdutl recover/);
});

test("a restored member without its database logs etcd's message", async () => {
  const outage = new Outage({ size: 1 }, (cluster) => {
    restoreMember(cluster.world, cluster.node(1).machine, backupOf(20), cluster.optionsOf(1));
  });
  outage.damage("db-missing");
  assert.match(await outage.start(), /failed to find database snapshot file.*etcdutl recover/);
});

test("--force-new-cluster does not change the WAL of a member without a database", async () => {
  const outage = new Outage({ size: 3 });
  outage.damage("db-missing");
  await assert.rejects(runForceNewCluster(outage.cluster, 1), /no database.*etcdutl recover/);
  outage.cluster.kill(1);
  assert.equal(await outage.start(), "serves");
});

test("an empty data directory beside a WAL is taken for a missing mount", async () => {
  const outage = new Outage({ size: 1, options: { walDir: "/wal" } });
  outage.cluster.diskOf(1).remove("/data");
  for (const _ of [1, 2]) assert.match(await outage.start(), /mount the volumes that hold \/data/);
});

test("without a quorum, damaged members keep their data in place", async () => {
  const outage = new Outage({ size: 3, autoJoin: true });
  for (const at of [1, 2]) outage.damage("wal-tail-lost", 85, at);
  assert.match(await outage.start(), /no quorum.*etcdutl recover/);
  assert.deepEqual(outage.cluster.diskOf(1).list("/data"), ["member"]);
});

for (const autoJoin of [true, false]) {
  test(`a reverted follower never votes under its old ID (auto-join: ${autoJoin})`, async () => {
    const outage = new Outage({ size: 3, autoJoin });
    const { cluster } = outage;
    cluster.checks.allow(Rule.NoRemoval, "m1 has lost entries");
    await outage.start();
    cluster.elect(2);
    cluster.world.runFor(500);
    const { id } = cluster.member(1);
    const image = cluster.diskOf(1).image();
    cluster.writeFor(1000, cluster.member(2));
    cluster.crash(1);
    cluster.diskOf(1).mount(image);
    const result = await outage.start();
    if (autoJoin) {
      assert.ok(result === "serves" && cluster.autoJoin.awaitHealed());
      assert.notEqual(cluster.member(1).id, id);
      return;
    }
    const expected = new RegExp(`tocommit.*"etcdctl member replace ${id.toString(16)}"`);
    assert.match(result, expected);
    cluster.elect(3);
    assert.match(await outage.start(), expected);
  });
}

test("members that were all reverted on purpose return after the printed command", async () => {
  const outage = new Outage({ size: 3 });
  const { cluster } = outage;
  cluster.checks.failsTest = false;
  await outage.start();
  cluster.elect(3);
  cluster.world.runFor(500);
  const images = [1, 2, 3].map((at) => cluster.diskOf(at).image());
  cluster.writeFor(1000, cluster.member(3));
  for (const at of [1, 2, 3]) {
    cluster.crash(at);
    cluster.diskOf(at).mount(images[at - 1]!);
    cluster.launch(at);
    cluster.world.runFor(300);
  }
  assert.deepEqual([...outage.errors.keys()], [1, 2]);
  const command = /reverted every member on purpose, run "rm (\S+)"/;
  assert.match(outage.errors.get(1)!, command);
  assert.match(await outage.doctor(), command);
  const [, path] = command.exec(await outage.start())!;
  cluster.world.runFor(100);
  for (const at of [1, 2]) cluster.diskOf(at).remove(path!);
  assert.equal(await outage.start(), "serves");
});

test("a live copy of the only member starts, although its database is ahead of its WAL", async () => {
  const outage = new Outage({ size: 1 });
  revertWal(outage, () => {});
  assert.match(await outage.doctor(), /continues from the database.*healthy/s);
  assert.match(await outage.start({ autoRepair: false }), /start the member with --auto-repair/);
  assert.equal(await outage.start({ autoRepair: true }), "serves");
  assert.match(outage.repairs, /the WAL ended before the database's entry/);
  const { cluster } = outage;
  cluster.put(cluster.member(1), "later", "value");
  assert.ok(cluster.awaitResponses());
  cluster.crash(1);
  assert.equal(await outage.start(), "serves");
  assert.equal(cluster.read(cluster.member(1), "later"), "value");
});

test("the first startup of a live copy survives a power loss at any file operation", async () => {
  const outage = new Outage({ size: 1 });
  const { cluster } = outage;
  const disk = cluster.diskOf(1);
  revertWal(outage, () => {});
  const copy = disk.image();
  for (let call = 1, isInterrupted = true; isInterrupted; call += scaled(3, 1)) {
    cluster.checks.beginHistory();
    disk.losePowerAt(call);
    try {
      outage.launch();
      cluster.until(() => disk.hasLostPower || cluster.node(1).isUp || outage.errors.size > 0);
    } catch (error) {
      if (!(error instanceof PowerLoss)) throw error;
    }
    isInterrupted = !cluster.node(1).isUp;
    cluster.crash(1);
    assert.equal(await outage.start(), "serves", `call ${call}`);
    cluster.crash(1);
    disk.mount(copy.afterCrash(disk.random, ["kept"]));
  }
});

test("a single member's database does not make one of three members leave its cluster", async () => {
  const [alone, outage] = [new Outage({ size: 1 }), new Outage({ size: 3 })];
  revertWal(outage, (image) =>
    image.set(DATABASE, imageOf(alone.cluster.diskOf(1)).get(DATABASE)!),
  );
  assert.match(await outage.start(), /the log is older than the database/);
});

test("a backup that was copied over the only member's database is not taken for a live copy", async () => {
  const outage = new Outage({ size: 1 });
  revertWal(outage, (image) =>
    image.set(DATABASE, Buffer.concat([image.get(DATABASE)!, Buffer.alloc(32, 1)])),
  );
  for (const _ of [1, 2])
    assert.match(await outage.start(), /is a backup that was copied there.*runbook restore/);
});

for (const size of [2, 3]) {
  test(`a live copy of one of ${size} members does not start, because it may have lost a vote`, async () => {
    const outage = new Outage({ size });
    revertWal(outage, () => {});
    assert.match(await outage.start(), /the log is older than the database/);
  });
}

/** Loses the WAL's later writes without a torn record, as a disk that ignores flushes does. */
function revertWal(outage: Outage, change: (image: Image) => unknown): void {
  const disk = outage.cluster.diskOf(1);
  const image = imageOf(disk);
  for (const path of segmentsOf(image)) image.delete(path);
  for (const path of segmentsOf(outage.early!)) image.set(path, outage.early!.get(path)!);
  change(image);
  writeImage(disk, image);
  outage.cluster.checks.beginHistory();
}

test("recover does not drop writes that only the database's pages still have", async () => {
  const outage = new Outage({ size: 1, options: { snapshotCount: 1000 } });
  revertWal(outage, (image) => image.get(DATABASE)!.fill(0, 0, 8192));
  assert.match(await outage.start(), /etcdutl recover/);
  await runRecover(outage.cluster, 1);
  assert.equal(await outage.start(), "serves");
});

test("a .snap file proves that a single member's WAL has lost its end", async () => {
  const outage = new Outage({ size: 1 });
  revertWal(outage, (image) => image.get(DATABASE)!.fill(0));
  assert.match(await outage.start(), /etcdutl recover/);
  assert.match((await runRecover(outage.cluster, 1)).report.losses.join(), /there is a .snap file/);
});

test("a quarantined member without its WAL does not start a new cluster", async () => {
  const outage = new Outage({ size: 1, options: { walDir: "/wal" } });
  const disk = outage.cluster.diskOf(1);
  disk.rename(DATABASE, `${DATABASE}.corrupted`);
  disk.rename("/wal", "/unmounted");
  assert.match(await outage.start(), /mount the volumes that hold .*\/wal/);
  disk.rename("/unmounted", "/wal");
  assert.match(await outage.start(), /etcdutl recover/);
});

test("a snapshot of an earlier cluster with the same IDs is rejected", async () => {
  const earlier = TestCluster.started({ size: 1, seed: 2 });
  earlier.putMany(earlier.leader!, KEY_COUNT - 5);
  assert.ok(earlier.awaitResponses());
  earlier.stop(1);
  const snapshot = new MemoryDisk().open("/snapshot", { mode: "create" });
  snapshot.writeBlocking(imageOf(earlier.diskOf(1)).get(DATABASE)!, 0);
  const outage = new Outage({ size: 1, options: PURGED });
  outage.damage("db-missing");
  await assert.rejects(
    runRecover(outage.cluster, 1, { snapshot }),
    /the snapshot does not belong.*without --snapshot.*runbook restore/,
  );
});

test("recover does not take members whose URLs are lost for dead", async () => {
  const outage = new Outage({ size: 3, options: PURGED });
  outage.damage("db-missing");
  outage.damage("snap-empty");
  const plan = await runRecover(outage.cluster, 1);
  const probed = await toPromise(probeMembers({ request: () => assert.fail() }, plan));
  assert.match(findObstacle(plan, probed) ?? "", /cannot tell whether the cluster has a quorum/);
});

test("one of two members is not told to recover from its own damaged files", async () => {
  const outage = new Outage({ size: 2 });
  outage.damage("wal-empty");
  assert.match(await outage.start(), /on the member with the best data/);
});

test("a snapshot supplies the damaged records of a restored member", async () => {
  const outage = new Outage({ size: 1 }, (cluster) => {
    restoreMember(cluster.world, cluster.node(1).machine, backupOf(20), cluster.optionsOf(1));
  });
  const snapshot = new MemoryDisk().open("/snapshot", { mode: "create" });
  snapshot.writeBlocking(outage.early!.get(DATABASE)!, 0);
  outage.damage("db-bit");
  const { report } = await runRecover(outage.cluster, 1, { snapshot });
  assert.deepEqual([report.start, hasLosses(report)], ["pages", false]);
  assert.equal(await outage.start(), "serves");
});

test("a .snap file reveals lost entries even if the WAL has no snapshot record", async () => {
  const outage = new Outage({ size: 1 });
  revertWal(outage, (image) => image.delete(DATABASE));
  assert.match(await outage.start(), /etcdutl recover/);
});

test("a page that reveals lost entries keeps a member from voting", async () => {
  const outage = new Outage({ size: 3 });
  revertWal(outage, (image) => image.get(DATABASE)!.fill(0, 0, 8192));
  assert.match(await outage.start(), /member replace/);
});

test("pages reveal lost entries to startup, doctor and recover after the WAL was purged", async () => {
  const outage = new Outage({ size: 3, options: PURGED });
  const { cluster } = outage;
  outage.early = imageOf(cluster.diskOf(1));
  assert.doesNotMatch(segmentsOf(outage.early)[0]!, /0{16}-/);
  await outage.start();
  cluster.stop(1);
  revertWal(outage, (image) => image.get(DATABASE)!.fill(0, 0, 8192));
  assert.match(await outage.doctor(), /has applied entry.*\n.*member replace/);
  assert.match(await outage.start(), /has applied entry.*member replace/);
  assert.equal((await runRecover(cluster, 1)).diagnosis.action, "replace");
});

test("the pages of a quarantined database reveal lost entries that created no revision", async () => {
  const outage = new Outage({ size: 1, options: { snapshotCount: 1000 } });
  const { cluster } = outage;
  outage.early = imageOf(cluster.diskOf(1));
  await outage.start();
  cluster.grant(cluster.member(1), 7n, 1000);
  assert.ok(cluster.awaitResponses());
  cluster.stop(1);
  revertWal(outage, (image) => image.get(DATABASE)!.fill(0, 0, 8192));
  cluster.diskOf(1).rename(DATABASE, `${DATABASE}.corrupted`);
  assert.match(await outage.start(), /has applied entry.*etcdutl recover/);
});

for (const hasLoss of [true, false]) {
  test(`pages show whether a restored member has lost entries (${hasLoss})`, async () => {
    const outage = new Outage({ size: 3 }, (cluster) => {
      const backup = backupOf(300);
      for (const at of [1, 2, 3])
        restoreMember(cluster.world, cluster.node(at).machine, backup, cluster.optionsOf(at));
    });
    if (hasLoss) revertWal(outage, (image) => image.get(DATABASE)!.fill(0, 0, 8192));
    else outage.damage("db-bit");
    assert.match(await outage.start(), hasLoss ? /a page of.*member replace/ : /^serves$/);
  });
}

for (const isQuarantined of [false, true]) {
  test(`a damaged database is not combined with another cluster's WAL (quarantined: ${isQuarantined})`, async () => {
    const [other, outage] = ["one", "two"].map((value, seed) => {
      const made = new Outage({ size: 1, seed });
      const member = made.cluster.start(1);
      assert.ok(made.cluster.awaitReady());
      made.cluster.put(member, "key", value);
      assert.ok(made.cluster.awaitResponses());
      made.cluster.world.runFor(10_000);
      made.cluster.crash(1);
      return made;
    }) as [Outage, Outage];
    const disk = outage.cluster.diskOf(1);
    outage.early = imageOf(other.cluster.diskOf(1));
    revertWal(outage, () => {});
    outage.damage("db-bit");
    if (isQuarantined) disk.rename(DATABASE, `${DATABASE}.corrupted`);
    assert.match(await outage.start(), /etcdutl recover/);
    outage.cluster.kill(1);
    await assert.rejects(runRecover(outage.cluster, 1), /does not belong to the WAL/);
  });
}

for (const [name, survivors] of [
  ["db-old", 8],
  ["db-missing", 0],
] as const) {
  test(`a hole of 3 MB is not taken for the end of the WAL (${name})`, async () => {
    const outage = new Outage({ size: 1, options: { snapshotCount: 1000, walSegmentBytes: 8e6 } });
    const disk = outage.cluster.diskOf(1);
    const large = Array.from({ length: survivors }, () => Buffer.alloc(40_000, 1));
    const small = Array.from({ length: 4 }, () => Buffer.of(1));
    appendToWal(outage, [...large, ...small], /* holeBytes */ 3_000_000);
    outage.damage(name);
    const [segment] = segmentsOf(imageOf(disk));
    const damaged = imageOf(disk).get(segment!)!;
    assert.match(await outage.start(), /etcdutl recover/);
    assert.ok(imageOf(disk).get(segment!)!.equals(damaged));
  });
}

/** Appends each entry to member 1's WAL as a write of its own. */
function appendToWal({ cluster }: Outage, entries: readonly Uint8Array[], holeBytes = 0): void {
  const disk = cluster.diskOf(1);
  const snapshot = Job.runSync(newestSnapshotsSteps(disk, WAL)).at(-1)!;
  const { contents, tail } = readLog(disk, WAL, snapshot);
  const encoder = new RecordEncoder(tail.crc);
  const state = contents.hardState!;
  for (const [at, data] of entries.entries()) {
    const index = contents.lastIndex + 1 + Math.sign(holeBytes) + at;
    encoder.addEntry({ type: 0, term: state.term, index, data });
    encoder.addState(state);
  }
  const image = imageOf(disk);
  image.get(`${WAL}/${tail.segment.name}`)!.set(encoder.view(), tail.offset + holeBytes);
  writeImage(disk, image);
}

test("a repair does not drop v2 keys", async () => {
  const outage = new Outage({ size: 3 });
  appendToWal(outage, [Buffer.from("\x08\x01\x12\x03PUT\x1a\x06/1/old")]);
  outage.damage("db-missing");
  assert.match(await outage.doctor(), /1 v2 key would be lost/);
  for (const _ of [1, 2]) assert.match(await outage.start(), /1 v2 key would be lost/);
  assert.equal(await outage.start({ discardsV2Data: true }), "serves");
});

test("a member stops joining again until its old copies are deleted", async () => {
  const outage = new Outage({ size: 3, autoJoin: true });
  const disk = outage.cluster.diskOf(1);
  for (const n of [1, 2, 3, 4, 5]) disk.makeDirectory(`/data/member.evicted-${n}`);
  outage.damage("wal-empty");
  assert.match(await outage.start(), /aside 5 times.*delete \/data\/member.evicted-1/);
  disk.remove("/data/member.evicted-1");
  assert.equal(await outage.start(), "serves");
});

test("with --auto-repair=false, a member starts without a .snap file, and leaves it", async () => {
  const outage = new Outage({ size: 1 });
  outage.damage("snap-empty");
  assert.equal(await outage.start({ autoRepair: false }), "serves");
  assert.doesNotMatch([...outage.cluster.diskOf(1).contentsOf("/data").keys()].join(), /\.broken/);
});

test("doctor gives the same next step as the log if all members are quarantined", async () => {
  const outage = new Outage({ size: 3, options: PURGED });
  for (const at of [1, 2, 3]) outage.damage("db-bit", 5, at);
  const [step] = /run "etcdctl member replace.*etcdutl recover.*/.exec(await outage.start())!;
  outage.cluster.stop(1);
  assert.ok((await outage.doctor()).includes(step));
});
