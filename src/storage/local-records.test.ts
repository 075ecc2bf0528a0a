import assert from "node:assert/strict";
import { test } from "node:test";
import { contentOfRecord, overwriteFile } from "../../test/simulation/corruption.ts";
import { SimWorld } from "../../test/simulation/world.ts";
import { silentLogger } from "../base/log.ts";
import { UnusableDataError } from "../base/unusable-data-error.ts";
import { ALL_RECORDS, Records } from "./local-record-table.ts";
import { LocalRecords } from "./local-records.ts";

const DIRECTORY = "/data/member";
const LOG = { clusterId: 0xcn, memberId: 0xan, lastIndex: 10, durableIndex: () => 10 };
const ADMISSIONS = { unverified: [2n ** 64n - 1n], excluded: [], removalIndex: 0, tokens: ["t"] };

/** Returns a directory with one record of each scope. */
function filled(seed = 1) {
  const machine = new SimWorld(seed).machine(1n);
  const { disk } = machine;
  disk.makeDirectory(DIRECTORY);
  for (const directory of ["/", "/data"]) disk.syncDirectory(directory);
  const records = new LocalRecords(disk, DIRECTORY);
  records.attach(LOG);
  records.write(Records.owner, "m1=http://m1:2380");
  records.write(Records.incarnation, ADMISSIONS);
  records.write(Records.timeline, "0123456789ab");
  records.write(Records.lastBackup, "/backups/ä\n.db");
  const names = (): string[] => disk.list(DIRECTORY).map((name) => name.replace("quorate-", ""));
  return { machine, disk, records, names };
}

test("values survive a power failure, including 64-bit IDs", () => {
  const { machine, records } = filled();
  machine.crash();
  assert.deepEqual(records.read(Records.incarnation), ADMISSIONS);
  assert.equal(records.read(Records.lastBackup), "/backups/ä\n.db");
  assert.equal(records.read(Records.restored), undefined);
});

test("every record has its own file", () => {
  assert.equal(new Set(ALL_RECORDS.map(({ fileName }) => fileName)).size, ALL_RECORDS.length);
});

test("every flipped bit and every truncation is detected", () => {
  const { disk, records } = filled();
  for (const record of [Records.owner, Records.timeline]) {
    const path = records.pathOf(record);
    const bytes = contentOfRecord(disk, record)!;
    for (let bit = 0; bit < 8 * bytes.length; bit++) {
      disk.flipBit(path, bit);
      assert.equal(records.inspect(record).kind, "corrupted", `bit ${bit}`);
      disk.flipBit(path, bit);
    }
    for (let length = 0; length < bytes.length; length++) {
      overwriteFile(disk, path, bytes.subarray(0, length));
      assert.equal(records.inspect(record).kind, "corrupted", `${length} bytes`);
    }
  }
});

test("an interrupted write leaves the old or the new value, and startup cleans up", () => {
  for (const operation of ["open", "write", "sync", "rename", "syncDirectory"] as const) {
    const { machine, disk, records, names } = filled();
    disk.failAt(operation, 1, "EIO");
    assert.throws(() => records.write(Records.timeline, "new"), operation);
    machine.crash();
    assert.match(records.read(Records.timeline)!, /^(0123456789ab|new)$/);
    records.recover(silentLogger);
    assert.deepEqual(names(), ["incarnation", "last-backup", "owner", "timeline"]);
  }
});

test("a corrupted record is discarded, replaced with an assumption, or prevents the startup", () => {
  const { disk, records, names } = filled();
  for (const record of [Records.owner, Records.timeline]) disk.flipBit(records.pathOf(record), 0);
  const paths: unknown[] = [];
  records.recover({ ...silentLogger, warn: (_, fields) => void paths.push(fields?.["path"]) });
  assert.deepEqual(paths, [`${DIRECTORY}/quorate-owner`, `${DIRECTORY}/quorate-timeline`]);
  assert.deepEqual(names(), ["incarnation", "last-backup", "owner"]);
  assert.equal(records.read(Records.owner), "(unknown)");

  disk.flipBit(records.pathOf(Records.incarnation), 0);
  assert.throws(() => records.recover(silentLogger), /quorate-incarnation: .*delete the file/);
  assert.throws(() => records.read(Records.incarnation), UnusableDataError);
});

test("a record with another version is not interpreted", () => {
  const { records } = filled();
  records.write({ ...Records.incarnation, version: 2 }, ADMISSIONS);
  assert.throws(() => records.read(Records.incarnation), /has version 2/);
});

test("a read error hides only a dispensable record", () => {
  const { disk, records } = filled();
  disk.failAt("open", 1, "EIO");
  assert.equal(records.read(Records.timeline), undefined);
  overwriteFile(disk, records.pathOf(Records.peerTls), Buffer.from("written by root"));
  disk.failAt("open", 1, "EACCES");
  assert.equal(records.read(Records.peerTls), undefined);
  disk.failAt("open", 1, "EIO");
  assert.throws(() => records.read(Records.incarnation), { code: "EIO" });
});

test("an operator can write the owner by hand, but no other record", () => {
  const { disk, records } = filled();
  for (const record of [Records.owner, Records.timeline]) {
    overwriteFile(disk, records.pathOf(record), Buffer.from("m2=http://a:2380,http://b:2380\n"));
  }
  assert.equal(records.read(Records.owner), "m2=http://a:2380,http://b:2380");
  assert.equal(records.read(Records.timeline), undefined);
});

test("a reset deletes the records of that scope and of the shorter-lived ones", () => {
  const { records, names } = filled();
  records.reset("database");
  assert.deepEqual(names(), ["incarnation", "owner", "timeline"]);
  records.write(Records.lastBackup, "");
  records.reset("history");
  assert.deepEqual(names(), ["incarnation", "owner"]);
  records.reset("log");
  assert.deepEqual(names(), ["owner"]);
});

test("a record is foreign to a log that has other IDs, or is older than it is", () => {
  const { records } = filled();
  assert.ok(!records.isForeign(Records.timeline, { ...LOG, lastIndex: 11 }));
  for (const change of [{ clusterId: 1n }, { memberId: 1n }, { lastIndex: 9 }]) {
    assert.ok(records.isForeign(Records.timeline, { ...LOG, ...change }));
    assert.ok(!records.isForeign(Records.owner, { ...LOG, ...change }));
  }
});
