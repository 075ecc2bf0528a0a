import assert from "node:assert/strict";
import { createHash } from "node:crypto";
import { describe, it } from "node:test";
import { PowerLoss, type SimDisk } from "../../../test/simulation/sim-disk.ts";
import { SimWorld } from "../../../test/simulation/world.ts";
import { silentLogger } from "../../base/log.ts";
import type { Io } from "../../io/io.ts";
import { toPromise } from "../../io/task.ts";
import { decodeMetadata } from "../../wire/generated/messages/etcdserver.ts";
import { decodeConfChange } from "../../wire/generated/messages/raft.ts";
import { writeKeyValueOf } from "../../wire/key-value.ts";
import { Backend } from "../backend.ts";
import { Bucket, MetaKey, readRevision } from "../schema.ts";
import { listSnapshots, readSnapshot } from "../snapshot/snapshots.ts";
import { validSnapshots } from "../wal/log-summary.ts";
import { NO_SNAPSHOT, readLog } from "../wal/read-log.ts";
import { backupStatus, openDatabase } from "./backup.ts";
import { type RestoredMember, type RestoreOptions, restoreDataDir } from "./restore.ts";

const text = (bytes: Uint8Array | undefined): string => new TextDecoder().decode(bytes);
const bytesOf = (value: string): Uint8Array => new TextEncoder().encode(value);

function member(id: bigint, name: string): RestoredMember {
  const peerUrls = [`http://${name}:2380`];
  const json = bytesOf(`{"id":${id},"peerURLs":["${peerUrls[0]}"],"name":"${name}"}`);
  return { id, name, peerUrls, json };
}

class Fixture {
  readonly world: SimWorld;
  readonly disk: SimDisk;
  readonly io: Io;

  constructor(seed = 1) {
    this.world = new SimWorld(seed);
    this.io = this.world.machine(1n).start();
    this.disk = this.world.machine(1n).disk;
    this.disk.fates = ["kept", "lost", "torn"];
    this.disk.makeDirectory("/b");
  }

  open(path: string): Backend {
    const { clock, disk } = this.io;
    const batch = { batchIntervalMs: 100, batchLimit: 1000 };
    const onFatal = (error: Error): never => {
      throw error;
    };
    return Backend.open({ clock, disk, log: silentLogger, path, ...batch, onFatal });
  }

  close(backend: Backend): void {
    let closed = false;
    backend.close(() => (closed = true));
    this.world.runUntil(() => closed);
  }

  /** Creates a backup with its hash, containing key a, deleted key b, and one old member. */
  makeBackup(path: string, options: { hash?: boolean } = {}): void {
    const backend = this.open(path);
    const put = (main: number, key: string, value: string, tombstone = false): void => {
      const buffer = new Uint8Array(100);
      const [keyBytes, valueBytes] = [bytesOf(key), bytesOf(value)];
      const length = writeKeyValueOf(
        ...([buffer, 0, keyBytes, 0, keyBytes.length, main, main, 1] as const),
        ...([valueBytes, 0, valueBytes.length, 0n] as const),
      );
      const at = backend.reserveRecord(main, 0, tombstone, length);
      backend.recordBuffer.set(buffer.subarray(0, length), at);
    };
    put(2, "a", "1");
    put(3, "b", "2");
    put(4, "b", "", /* tombstone */ true);
    backend.put(Bucket.members, bytesOf("abc"), bytesOf("old"));
    backend.put(Bucket.membersRemoved, bytesOf("def"), bytesOf("removed"));
    backend.put(Bucket.meta, MetaKey.storageVersion, bytesOf("3.7.0"));
    backend.setApplied(77, 5);
    this.close(backend);
    const file = this.disk.open(path, { mode: "write" });
    const { sizeBytes } = openDatabase(file).db;
    file.truncate(sizeBytes);
    if (options.hash === false) return;
    const content = new Uint8Array(sizeBytes);
    file.read(content, 0);
    file.writeBlocking(createHash("sha256").update(content).digest(), content.length);
    file.syncBlocking();
    file.close();
    this.disk.syncDirectory("/b");
  }

  async restore(changes: Partial<RestoreOptions> = {}): Promise<void> {
    let outcome: Error | true | undefined;
    const { clock, disk } = this.io;
    const { path = "/b/backup" } = changes;
    const task = restoreDataDir({
      clock,
      disk,
      log: silentLogger,
      path,
      source: disk.open(path, { mode: "read" }),
      dataDir: "/r",
      walDir: undefined,
      skipHashCheck: false,
      memberId: 2n,
      clusterId: 9n,
      bumpRevision: 0,
      members: [member(1n, "m1"), member(2n, "m2")],
      ...changes,
    });
    toPromise(task).then(
      () => (outcome = true),
      (error: Error) => (outcome = error),
    );
    await this.world.runUntilAsync(() => outcome !== undefined);
    if (outcome !== true) throw outcome;
  }
}

describe("backupStatus", () => {
  it("reports revision, keys, size and hash of a database", () => {
    const fixture = new Fixture();
    fixture.makeBackup("/b/backup");
    const store = openDatabase(fixture.disk.open("/b/backup", { mode: "read" }));
    const status = backupStatus(store);
    assert.equal(status.revision, 4);
    assert.equal(status.totalKey, 1);
    assert.equal(status.version, "3.7.0");
    assert.equal(status.totalSizeBytes, store.db.sizeBytes);
  });

  it("reports a different hash after a write to the cluster bucket", () => {
    const hashOf = (fixture: Fixture): number =>
      backupStatus(openDatabase(fixture.disk.open("/b/x", { mode: "read" }))).hash;
    const fixture = new Fixture();
    fixture.makeBackup("/b/x", { hash: false });
    const before = hashOf(fixture);
    const backend = fixture.open("/b/x");
    backend.put(Bucket.cluster, bytesOf("k"), bytesOf("v"));
    fixture.close(backend);
    assert.notEqual(hashOf(fixture), before);
  });

  it("rejects a file that is not a database", () => {
    const { disk } = new Fixture();
    const file = disk.open("/b/x", { mode: "create" });
    assert.throws(() => openDatabase(file), /^BackupError: write \/b\/x: bad file descriptor$/);
    file.writeBlocking(new Uint8Array(7000).fill(7), 0);
    assert.throws(() => openDatabase(file), /^BackupError: file size too small 7000$/);
    file.writeBlocking(new Uint8Array(9000).fill(7), 0);
    assert.throws(() => openDatabase(file), /is corrupted/);
  });
});

describe("restoreDataDir", () => {
  it("keeps the keys, replaces the members and starts a new WAL", async () => {
    const fixture = new Fixture();
    fixture.makeBackup("/b/backup");
    await fixture.restore();
    const backend = fixture.open("/r/member/snap/db");
    assert.deepEqual(backend.checkIntegrity(), []);
    assert.equal(backend.appliedIndex, 2);
    assert.equal(backend.term, 1);
    const members: string[] = [];
    backend.forEach(Bucket.members, (key, value) => {
      members.push(`${text(key)} ${text(value)}`);
    });
    assert.deepEqual(members, [
      '1 {"id":1,"peerURLs":["http://m1:2380"],"name":"m1"}',
      '2 {"id":2,"peerURLs":["http://m2:2380"],"name":"m2"}',
    ]);
    backend.forEach(Bucket.membersRemoved, () => assert.fail("the removed members are cleared"));
    const revisions: number[] = [];
    backend.scanRecords(0, 0, (main) => revisions.push(main) > 0);
    assert.deepEqual(revisions, [2, 3, 4]);
    assert.equal(text(backend.get(Bucket.meta, MetaKey.storageVersion)), "3.7.0");

    const snapshot = validSnapshots(fixture.disk, "/r/member/wal").at(-1)!;
    assert.equal(snapshot.index, 2);
    assert.deepEqual(snapshot.confState!.voters, [1n, 2n]);
    const { contents } = readLog(fixture.disk, "/r/member/wal", NO_SNAPSHOT);
    assert.deepEqual(decodeMetadata(contents.metadata), { nodeID: 2n, clusterID: 9n });
    assert.deepEqual(contents.hardState, { term: 1, vote: 1n, commit: 2 });
    const changes = contents.entries.map(({ data }) => decodeConfChange(data));
    assert.deepEqual(
      changes.map(({ nodeId, context }) => `${nodeId} ${text(context)}`),
      members,
    );
    const [name] = listSnapshots(fixture.disk, "/r/member/snap");
    const loaded = readSnapshot(fixture.disk, `/r/member/snap/${name}`);
    assert.deepEqual([loaded.index, loaded.term], [2, 1]);
    assert.match(text(loaded.data), /http:\/\/m2:2380/);
  });

  it("bumps the revision and schedules the compaction of all earlier revisions", async () => {
    const fixture = new Fixture();
    fixture.makeBackup("/b/backup");
    await fixture.restore({ bumpRevision: 1000, walDir: "/fast/wal" });
    const backend = fixture.open("/r/member/snap/db");
    assert.ok(backend.findRecord(1004, 0));
    assert.equal(backend.foundStart, backend.foundEnd);
    const scheduled = backend.get(Bucket.meta, MetaKey.scheduledCompactRev)!;
    assert.deepEqual(readRevision(scheduled), { main: 1004, sub: 0 });
    assert.equal(fixture.disk.exists("/r/member/wal"), false);
    assert.equal(validSnapshots(fixture.disk, "/fast/wal").length, 2);
  });

  it("checks the hash, unless that is disabled", async () => {
    const fixture = new Fixture();
    fixture.makeBackup("/b/backup");
    fixture.disk.flipBit("/b/backup", 5000 * 8);
    await assert.rejects(
      fixture.restore(),
      /^BackupError: expected sha256 \[[\d ]+\], got \[[\d ]+\]$/,
    );
    assert.equal(fixture.disk.exists("/r/member"), false);
    fixture.disk.flipBit("/b/backup", 5000 * 8);
    await fixture.restore();
  });

  it("requires a hash, unless that is disabled", async () => {
    const fixture = new Fixture();
    fixture.makeBackup("/b/backup", { hash: false });
    await assert.rejects(fixture.restore(), /missing hash but --skip-hash-check=false/);
    await fixture.restore({ skipHashCheck: true });
    const store = openDatabase(fixture.disk.open("/r/member/snap/db", { mode: "read" }));
    assert.equal(backupStatus(store).revision, 4);
  });

  it("rejects a copy whose own checksum fails, even with --skip-hash-check", async () => {
    // Field 5 (value) of the first KeyValue, and the record of the old member.
    for (const content of [Buffer.of(0x2a, 1, 0x31), Buffer.from("old")]) {
      const fixture = new Fixture();
      fixture.makeBackup("/b/backup", { hash: false });
      const file = fixture.disk.open("/b/backup", { mode: "read" });
      const bytes = Buffer.alloc(file.sizeBytes());
      file.read(bytes, 0);
      fixture.disk.flipBit("/b/backup", (bytes.indexOf(content) + 2) * 8);
      await assert.rejects(
        fixture.restore({ skipHashCheck: true }),
        /\/b\/backup is corrupted: checksum mismatch .*"etcdutl recover --snapshot \/b\/backup --output/,
      );
      assert.equal(fixture.disk.exists("/r/member"), false);
    }
  });

  it("accepts existing volume roots, and leaves them empty on failure", async () => {
    const fixture = new Fixture();
    fixture.makeBackup("/b/backup");
    for (const root of ["/w", "/r"]) fixture.disk.makeDirectory(`${root}/lost+found`);
    fixture.makeBackup("/b/bad", { hash: false });
    await assert.rejects(fixture.restore({ path: "/b/bad", walDir: "/w" }), /missing hash/);
    assert.deepEqual(fixture.disk.list("/w"), ["lost+found"]);
    await fixture.restore({ walDir: "/w" });
    assert.equal(validSnapshots(fixture.disk, "/w").at(-1)!.index, 2);
    assert.deepEqual(fixture.disk.list("/r"), ["lost+found", "member"]);
  });

  it("does not change an existing directory", async () => {
    const fixture = new Fixture();
    fixture.makeBackup("/b/backup");
    fixture.disk.makeDirectory("/w/mine");
    await assert.rejects(fixture.restore({ walDir: "/w" }), /^BackupError: wal-dir "\/w" exists$/);
    await fixture.restore();
    await assert.rejects(fixture.restore(), /data-dir "\/r" not empty or could not be read/);
  });

  it("is durable once complete, and can be retried after an earlier crash", async () => {
    let interruptedCount = 0;
    for (let seed = 0; seed < 24; seed++) {
      const fixture = new Fixture(seed);
      fixture.makeBackup("/b/backup");
      fixture.disk.syncDirectory("/");
      const machine = fixture.world.machine(1n);
      if (seed % 3 > 0) fixture.disk.losePowerAt(1 + seed * 2);
      try {
        await fixture.restore();
      } catch (error) {
        // If the power is lost in a page write, that write and thus the restore never complete.
        assert.ok(seed % 3 > 0 && (error instanceof PowerLoss || error === undefined));
        interruptedCount++;
      }
      machine.crash();
      Object.assign(fixture.io, machine.start());
      if (interruptedCount > 0 && seed % 3 > 0) {
        fixture.disk.remove("/r");
        await fixture.restore();
        machine.crash();
        Object.assign(fixture.io, machine.start());
      }
      const backend = fixture.open("/r/member/snap/db");
      assert.deepEqual(backend.checkIntegrity(), []);
      assert.equal(backend.appliedIndex, 2);
      assert.equal(validSnapshots(fixture.disk, "/r/member/wal").at(-1)!.index, 2);
    }
    assert.ok(interruptedCount > 8, `${interruptedCount}`);
  });
});

it("a restore leaves the files of another one that has started at the same time", async () => {
  const fixture = new Fixture();
  const { disk } = fixture;
  fixture.makeBackup("/b/backup");
  // This line is logged after the check that the directory is empty.
  const info = (): void => {
    disk.makeDirectory("/r/member/snap");
    disk.open("/r/member/snap/db", { mode: "create" }).close();
  };
  await assert.rejects(fixture.restore({ log: { ...silentLogger, info } }), { code: "EEXIST" });
  assert.ok(disk.exists("/r/member/snap/db"));
});
