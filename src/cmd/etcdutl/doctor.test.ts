// @slow

import assert from "node:assert/strict";
import { test } from "node:test";
import { memberOptions } from "../../../test/simulation/member-options.ts";
import { backupOf, restoreMember } from "../../../test/simulation/restoring.ts";
import type { SimDisk } from "../../../test/simulation/sim-disk.ts";
import { SimRandom } from "../../../test/simulation/sim-random.ts";
import { TestCluster } from "../../../test/simulation/test-cluster.ts";
import { MemoryConsole } from "../../../test/support/fake-etcdctl.ts";
import { ManualClock } from "../../../test/support/manual-clock.ts";
import { scaled } from "../../../test/support/scale.ts";
import { Job } from "../../base/job.ts";
import { silentLogger } from "../../base/log.ts";
import { MemoryDisk } from "../../io/memory-disk.ts";
import { NodeClock } from "../../io/node-clock.ts";
import { boot } from "../../server/bootstrap/boot.ts";
import { summarize } from "../../state/mvcc/content-summary.ts";
import { runEtcdutl } from "./root.ts";

interface RunResult {
  readonly code: number;
  readonly out: string;
  readonly err: string;
}

async function doctor(disk: SimDisk, ...words: string[]): Promise<RunResult> {
  const console = new MemoryConsole();
  const clock = new NodeClock();
  const timers = (): string[] =>
    process.getActiveResourcesInfo().filter((kind) => kind === "Timeout");
  const before = timers();
  const code = await runEtcdutl(["doctor", ...words], { console, disk, clock });
  assert.deepEqual(timers(), before, "a timer would keep the process alive");
  return { code, out: console.output.toString(), err: console.errors };
}

/** Returns the disk of a member that was stopped after some writes. */
function stoppedMember(seed = 1): SimDisk {
  const cluster = new TestCluster({
    seed,
    size: 1,
    options: { snapshotCount: 100, snapshotCatchupEntries: 20 },
  });
  const member = cluster.start(1);
  assert.ok(cluster.awaitReady());
  for (let round = 0; round < 10; round++) {
    cluster.putMany(member, 30, "/registry/pods/default/pod-");
    cluster.put(member, "/service/status", `round ${round}`);
  }
  assert.ok(cluster.awaitResponses());
  cluster.stop(1);
  return cluster.world.machine(1n).disk;
}

const DATABASE = "/data/member/snap/db";

function segmentOf(disk: SimDisk): string {
  const names = disk.list("/data/member/wal").filter((name) => name.endsWith(".wal"));
  return `/data/member/wal/${names[0]}`;
}

test("doctor reports the contents and sizes of a healthy directory", async () => {
  const disk = stoppedMember();
  const { code, out } = await doctor(disk, "/data");
  assert.equal(code, 0, out);
  assert.match(out, /revision 311, compacted 0; 31 keys, 310 records, 0 tombstones/);
  assert.match(out, / 30 keys +300 revisions {2}\/registry\/pods\//);
  assert.match(out, /OK {4}WAL: entries/);
  assert.match(out, /OK {4}applied index: (\d+), 0 entries behind the WAL/);
  assert.match(out, /\/data: healthy\n$/);
  const json = JSON.parse((await doctor(disk, "/data", "-w", "json")).out);
  assert.equal(json.healthy, true);
  assert.equal(json.database.keys, 31);
});

test("doctor keeps no Map with an entry per key, which would fail at 2^24 keys", async (t) => {
  const keyCount = 2000;
  const cluster = TestCluster.started({ size: 1 });
  cluster.putMany(cluster.member(1), keyCount);
  assert.ok(cluster.awaitResponses());
  cluster.stop(1);
  const set = t.mock.method(Map.prototype, "set");
  const { code, out } = await doctor(cluster.world.machine(1n).disk, DATABASE);
  set.mock.restore();
  assert.equal(code, 0, out);
  assert.match(out, /2000 keys/);
  assert.ok(set.mock.calls.every((call) => (call.this as Map<unknown, unknown>).size < keyCount));
});

test("doctor verifies the local records, and fails only if the member would not start", async () => {
  const cluster = new TestCluster({ size: 1 });
  const machine = cluster.world.machine(1n);
  const { disk } = machine;
  restoreMember(cluster.world, machine, backupOf(20), cluster.optionsOf(1));
  cluster.start(1);
  assert.ok(cluster.awaitReady());
  cluster.stop(1);
  const intact = await doctor(disk, "/data");
  assert.match(intact.out, /OK {4}local records: .*quorate-restored, quorate-incarnation\b/);

  disk.flipBit("/data/member/quorate-restored", 0);
  const tolerated = await doctor(disk, "/data");
  assert.equal(tolerated.code, 0, tolerated.out);
  assert.match(tolerated.out, /NOTE {2}\S+quorate-restored\n +the checksum does not match/);
  assert.ok(disk.exists("/data/member/quorate-restored"));

  disk.flipBit("/data/member/quorate-incarnation", 0);
  const failed = await doctor(disk, "/data");
  assert.equal(failed.code, 1);
  assert.match(failed.out, /ERROR \S+quorate-incarnation\n.*\n +→ delete the file/);
});

test("doctor checks a single snapshot file", async () => {
  const { code, out } = await doctor(stoppedMember(), DATABASE);
  assert.equal(code, 0, out);
  assert.match(out, /31 keys/);
});

test("doctor finds a changed byte in the WAL and reports its position", async () => {
  const disk = stoppedMember();
  const segment = segmentOf(disk);
  disk.flipBit(segment, 8 * 5000);
  const { code, out } = await doctor(disk, "/data");
  assert.equal(code, 1);
  assert.ok(out.includes(`ERROR ${segment}`), out);
  assert.match(out, /\/data: FAILED: 1 error\n$/);
});

test("doctor finds a changed byte in a database page", async () => {
  const disk = stoppedMember();
  // Corrupts the element count of every page except the meta pages.
  const pages = disk.open(DATABASE, { mode: "read" }).sizeBytes() / 4096;
  for (let page = 2; page < pages; page++) disk.flipBit(DATABASE, 8 * (4096 * page + 11) + 6);
  const { code, out } = await doctor(disk, "/data");
  assert.equal(code, 1);
  assert.ok(out.includes(`ERROR ${DATABASE}`), out);
});

test("doctor notes that the only member's database is ahead of its WAL", async () => {
  const disk = stoppedMember();
  const other = new TestCluster({ seed: 2, size: 1 });
  const member = other.start(1);
  assert.ok(other.awaitReady());
  other.put(member, "k", "v");
  assert.ok(other.awaitResponses());
  other.stop(1);
  const newDisk = other.world.machine(1n).disk;
  const copy = new Uint8Array(disk.open(DATABASE, { mode: "read" }).sizeBytes());
  disk.open(DATABASE, { mode: "read" }).read(copy, 0);
  newDisk.remove(DATABASE);
  const file = newDisk.open(DATABASE, { mode: "create" });
  file.truncate(copy.length);
  file.writeBlocking(copy, 0);
  const { code, out } = await doctor(newDisk, "/data");
  assert.equal(code, 0);
  assert.match(out, /NOTE.*the log is older than the database.*continues from the database/s);
});

test("doctor accepts a member that was restored with --bump-revision", async () => {
  const cluster = new TestCluster({ size: 1 });
  const machine = cluster.world.machine(1n);
  restoreMember(cluster.world, machine, backupOf(20), cluster.optionsOf(1), { bumpRevision: 1e9 });
  const restored = await doctor(machine.disk, "/data");
  assert.equal(restored.code, 0, restored.out);
  assert.match(restored.out, /revision 1000000021, .* 9 keys/);
  // The dry-run start leaves its files open until etcdutl exits.
  machine.kill();

  const member = cluster.start(1);
  assert.ok(cluster.awaitReady());
  cluster.put(member, "new", "value");
  assert.ok(cluster.awaitResponses());
  cluster.world.runFor(10_000);
  cluster.stop(1);
  const { code, out } = await doctor(machine.disk, "/data", "-w", "json");
  assert.equal(code, 0, out);
  assert.deepEqual(JSON.parse(out).database.content, summarize(member.mvcc));
});

test("doctor accepts a member with a separate WAL directory", async () => {
  const cluster = TestCluster.started({ size: 1, options: { walDir: "/wal" } });
  cluster.stop(1);
  const { disk } = cluster.world.machine(1n);
  assert.match((await doctor(disk, "/data")).out, /check --wal-dir/);
  const { code, out } = await doctor(disk, "/data", "--wal-dir=/wal");
  assert.equal(code, 0, out);
});

test("doctor accepts a member that was killed while it installed a snapshot", async () => {
  const cluster = TestCluster.started({
    size: 3,
    options: { snapshotCount: 20, snapshotCatchupEntries: 5 },
  });
  const at = cluster.numberOf(cluster.running.find((member) => member !== cluster.leader)!);
  cluster.stop(at);
  cluster.putMany(cluster.leader!, 100);
  assert.ok(cluster.awaitResponses());
  cluster.world.runFor(20_000);
  const { backend } = cluster.start(at);
  let isInstalling = false;
  backend.replaceWith = () => {
    isInstalling = true;
  };
  assert.ok(cluster.until(() => isInstalling));
  cluster.kill(at);
  const { code, out } = await doctor(cluster.world.machine(BigInt(at)).disk, "/data");
  assert.equal(code, 0, out);
  assert.match(out, /stopped while it was installing this snapshot/);
});

test("doctor reports missing files", async () => {
  const disk = stoppedMember();
  disk.remove(DATABASE);
  const { code, out } = await doctor(disk, "/data");
  assert.equal(code, 1);
  assert.match(out, /is missing or empty/);
  assert.match((await doctor(disk, "/data/member")).out, /not a data directory/);
  assert.equal((await doctor(disk, "/nowhere")).code, 1);
});

/** Returns the error with which startup fails, if any. The directory is not modified. */
function startupError(disk: SimDisk): string | undefined {
  const overlayDisk = new MemoryDisk();
  overlayDisk.overlay(disk, "/data");
  const onFatal = (error: Error): never => {
    throw error;
  };
  const io = { clock: new ManualClock(), disk: overlayDisk, random: new SimRandom(1) };
  try {
    Job.runSync(boot({ io, log: silentLogger, options: memberOptions(), onFatal }));
    return undefined;
  } catch (error) {
    return (error as Error).message;
  }
}

test("doctor finds every flipped bit that prevents startup, and gives the next step", async () => {
  const cluster = TestCluster.started({
    size: 3,
    options: { snapshotCount: 100, snapshotCatchupEntries: 20 },
  });
  cluster.grant(cluster.leader!, 7n, 1000);
  for (let at = 0; at < 200; at++) cluster.put(cluster.leader!, `key${at % 20}`, `${at}`);
  assert.ok(cluster.awaitResponses() && cluster.awaitApplied());
  const { id } = cluster.member(1);
  cluster.stop(1);
  const { disk } = cluster.world.machine(1n);
  const random = new SimRandom(2);
  const files = ["wal", "snap"]
    .flatMap((name) => disk.list(`/data/member/${name}`).map((file) => `${name}/${file}`))
    .map((name) => `/data/member/${name}`)
    .filter((path) => disk.open(path, { mode: "read" }).sizeBytes() > 0);
  // Random bit flips rarely hit small buckets, so target the member records explicitly.
  const database = disk.open(DATABASE, { mode: "read" });
  const content = Buffer.alloc(database.sizeBytes());
  database.read(content, 0);
  const members: number[] = [];
  for (let at = 0; (at = content.indexOf('{"id"', at + 1)) > 0; ) members.push(at);
  let failureCount = 0;
  for (let round = 0; round < scaled(20, 80); round++) {
    const targetsMember = round % 2 === 0;
    const path = targetsMember ? DATABASE : random.pick(files);
    const size = disk.open(path, { mode: "read" }).sizeBytes();
    const bit = targetsMember
      ? 8 * random.pick(members) + random.below(800)
      : random.below(8 * Math.min(size, 40_000));
    disk.flipBit(path, bit);
    const startupFailure = startupError(disk);
    const { code, out } = await doctor(disk, "/data");
    disk.flipBit(path, bit);
    if (startupFailure === undefined) continue;
    failureCount++;
    const what = `bit ${bit} of ${path}: ${startupFailure}`;
    assert.equal(code, 1, what);
    assert.match(
      out,
      new RegExp(`→ (start the member|.*run "etcdctl member replace ${id.toString(16)}")`),
      what,
    );
  }
  assert.ok(failureCount > 5, `${failureCount}`);
});
