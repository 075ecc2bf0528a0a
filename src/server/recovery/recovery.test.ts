// Cases in which a member once took the lack of evidence for proof.
// test/compat/damaged-past.test.ts has those that need etcd's files.
//
// @slow

import assert from "node:assert/strict";
import { test } from "node:test";
import { setImmediate } from "node:timers/promises";
import { replaceFile } from "../../../test/simulation/content-of.ts";
import { DATABASE, readFile } from "../../../test/simulation/corruption.ts";
import {
  type Image,
  imageOf,
  segmentsOf,
  writeImage,
} from "../../../test/simulation/damage/faults.ts";
import { backupOf, restoreMember, runRecover } from "../../../test/simulation/restoring.ts";
import type { SimFile } from "../../../test/simulation/sim-disk.ts";
import { TestCluster } from "../../../test/simulation/test-cluster.ts";
import { MemoryConsole } from "../../../test/support/fake-etcdctl.ts";
import { overrideLimits } from "../../../test/support/override-limits.ts";
import { InvariantError } from "../../base/assert.ts";
import { CorruptionError } from "../../base/corruption-error.ts";
import { reportText } from "../../cmd/etcdutl/recovery-report.ts";
import { runEtcdutl } from "../../cmd/etcdutl/root.ts";
import { MemoryDisk } from "../../io/memory-disk.ts";
import { NodeClock } from "../../io/node-clock.ts";
import { encodeAuthUserGrantRoleRequest } from "../../wire/generated/messages/rpc-auth.ts";
import { encodePutRequest } from "../../wire/generated/messages/rpc-kv.ts";
import { Paths } from "../../wire/generated/services.ts";
import { RequestField } from "../../wire/internal-raft-request.ts";
import { unlessDamaged } from "./inspect/damaged-reads.ts";
import { readCommits } from "./inspect/inspection.ts";

const SMALL = { snapshotCount: 10, walSegmentBytes: 65_536 };
const valueFor = (key: string): string => `<${key}>`.padEnd(500, "x");

function write(cluster: TestCluster, prefix: string, count: number): void {
  for (let at = 0; at < count; at++) {
    cluster.put(cluster.leader!, `${prefix}/${at}`, valueFor(`${prefix}/${at}`));
    assert.ok(cluster.awaitResponses());
  }
}

/** Returns the error with which member 1 exits, or "" if it starts. */
async function startupError(cluster: TestCluster): Promise<string> {
  let message = "";
  cluster.onFatal = (at, error) => {
    message = error.message;
    cluster.kill(at);
  };
  try {
    cluster.launch(1);
  } catch (error) {
    cluster.onFatal(1, error as Error);
  }
  while (message === "" && !cluster.node(1).isUp) {
    cluster.world.runFor(10);
    await setImmediate();
  }
  return message;
}

function spoil(cluster: TestCluster, path: string, key: string): void {
  const offset = Buffer.from(readFile(cluster.diskOf(1), path)).lastIndexOf(`<${key}>`);
  const file = cluster.diskOf(1).open(path, { mode: "read" }) as SimFile;
  file.spoilBlock(offset);
  file.close();
}

test("a bug is not taken for damage", () => {
  assert.equal(
    unlessDamaged(() => JSON.parse("{")),
    undefined,
  );
  for (const error of [new TypeError(), new RangeError(), new InvariantError()])
    assert.throws(() => unlessDamaged(() => assert.fail(error)), error);
});

for (const snapshotCount of [10, 1000]) {
  test(`a restore without --wal-dir is not undone (--snapshot-count ${snapshotCount})`, async () => {
    const cluster = TestCluster.started({
      size: 1,
      options: { ...SMALL, snapshotCount, walDir: "/wal" },
    });
    write(cluster, "new", 15);
    cluster.stop(1);
    cluster.diskOf(1).remove("/data");
    restoreMember(cluster.world, cluster.node(1).machine, backupOf(20), cluster.optionsOf(1));
    assert.match(await startupError(cluster), /repeat the restore with --wal-dir \/wal/);
    await assert.rejects(runRecover(cluster, 1), /different histories/);
  });
}

function stoppedWithoutDatabase(prefix: string, snapshotCount: number): TestCluster {
  const cluster = TestCluster.started({ size: 1, options: { ...SMALL, snapshotCount } });
  write(cluster, prefix, 180);
  cluster.stop(1);
  cluster.diskOf(1).remove(DATABASE);
  return cluster;
}

test("a WAL that has lost its last segment is not taken for complete", async () => {
  const cluster = stoppedWithoutDatabase("k", 1000);
  cluster.diskOf(1).remove(segmentsOf(imageOf(cluster.diskOf(1))).at(-1)!);
  assert.match(await startupError(cluster), /the end of the WAL may be missing/);
});

test("a shortened last segment is not taken for complete, even if it ends with zeros", async () => {
  const cluster = stoppedWithoutDatabase("k", 1000);
  const disk = cluster.diskOf(1);
  const path = segmentsOf(imageOf(disk)).at(-1)!;
  replaceFile(disk, path, readFile(disk, path).slice(0, -8));
  assert.match(await startupError(cluster), /the end of the WAL may be missing/);
});

test("a startup in quarantine does not hide that the last segment is lost", async () => {
  const cluster = stoppedWithoutDatabase("k", 1000);
  cluster.diskOf(1).remove(segmentsOf(imageOf(cluster.diskOf(1))).at(-1)!);
  replaceFile(cluster.diskOf(1), `${DATABASE}.corrupted`, new Uint8Array(0));
  assert.match(await startupError(cluster), /WAL may be missing/);
  assert.match((await runRecover(cluster, 1)).report.reasons.join(), /WAL may be missing/);
});

test("a segment from another cluster with the same IDs is not replayed automatically", async () => {
  const [cluster, other] = [stoppedWithoutDatabase("a", 50), stoppedWithoutDatabase("b", 50)];
  const path = segmentsOf(imageOf(other.diskOf(1)))[0]!;
  replaceFile(cluster.diskOf(1), path, readFile(other.diskOf(1), path));
  assert.match(await startupError(cluster), /do not continue each other/);
});

test("a restore without --wal-dir is not undone even if its database is destroyed", async () => {
  const cluster = TestCluster.started({ size: 1, options: { ...SMALL, walDir: "/wal" } });
  write(cluster, "new", 15);
  cluster.stop(1);
  cluster.diskOf(1).remove("/data");
  restoreMember(cluster.world, cluster.node(1).machine, backupOf(20), cluster.optionsOf(1));
  replaceFile(cluster.diskOf(1), DATABASE, readFile(cluster.diskOf(1), DATABASE).slice(0, 8192));
  assert.match(await startupError(cluster), /a second WAL/);
});

test("a restored database that was copied in alone is not rebuilt over, even if damaged", async () => {
  const cluster = TestCluster.started({ size: 1, options: { snapshotCount: 1000 } });
  const disk = cluster.diskOf(1);
  const bytes = writeTwice(cluster, "k", 15).get(DATABASE)!;
  const other = new TestCluster({ size: 1 });
  restoreMember(other.world, other.node(1).machine, { bytes }, other.optionsOf(1));
  replaceFile(disk, DATABASE, readFile(other.diskOf(1), DATABASE));
  replaceInDatabase(cluster, "\x03k/0", "\xffk/0");
  assert.match(await startupError(cluster), /restored without its WAL/);
});

test("a second WAL prevents an automatic rebuild", async () => {
  const cluster = TestCluster.started({ size: 1, options: { ...SMALL, walDir: "/wal" } });
  write(cluster, "k", 15);
  cluster.stop(1);
  const disk = cluster.diskOf(1);
  disk.makeDirectory("/data/member/wal");
  for (const name of disk.list("/wal"))
    replaceFile(cluster.diskOf(1), `/data/member/wal/${name}`, readFile(disk, `/wal/${name}`));
  replaceInDatabase(cluster, "<k/0>", "<k/1>");
  assert.match(await startupError(cluster), /a second WAL/);
});

function replaceInDatabase(cluster: TestCluster, from: string, to: string): void {
  const text = Buffer.from(readFile(cluster.diskOf(1), DATABASE)).toString("latin1");
  assert.ok(text.includes(from));
  replaceFile(cluster.diskOf(1), DATABASE, Buffer.from(text.replaceAll(from, to), "latin1"));
}

test("users that fail their checksum do not authorize denied requests", async () => {
  const cluster = new TestCluster({ size: 1, auth: true });
  restoreMember(cluster.world, cluster.node(1).machine, backupOf(20), cluster.optionsOf(1));
  const { admission, auth } = cluster.start(1);
  assert.ok(cluster.awaitReady());
  cluster.auth.setUp();
  cluster.auth.mustCall("root", Paths.Maintenance.Defragment);
  // Unlike Quorate, an etcd member proposes the requests that will be denied.
  const ann = { ...auth.systemUser, username: "ann" };
  for (const [field, request] of [
    [RequestField.Put, encodePutRequest({ key: Buffer.from("secret") })],
    [RequestField.AuthUserGrantRole, encodeAuthUserGrantRoleRequest({ user: "ann", role: "root" })],
  ] as const) {
    let error: unknown;
    admission.writeInternal(
      field,
      request,
      { settle: (outcome) => (error = outcome.error), fail() {} },
      ann,
    );
    assert.ok(cluster.until(() => Boolean(error)));
  }
  cluster.kill(1);
  replaceInDatabase(cluster, "authEnabled\x01", "authEnabled\0");
  await runRecover(cluster, 1);
  const member = cluster.start(1);
  const { authStore } = member.state;
  assert.deepEqual(
    [authStore.isEnabled, authStore.isRoot("ann"), cluster.read(member, "secret")],
    [true, false, undefined],
  );
});

test("a request with a revoked token is not repeated in place of a lost record", async () => {
  const cluster = new TestCluster({ size: 1, auth: true });
  restoreMember(cluster.world, cluster.node(1).machine, backupOf(20), cluster.optionsOf(1));
  const { admission, auth, state } = cluster.start(1);
  assert.ok(cluster.awaitReady());
  cluster.auth.setUp();
  for (const key of ["first", "denied", "lost", "last"]) {
    const authRevision = state.authStore.revision - Number(key === "denied");
    const request = encodePutRequest({ key: Buffer.from(key), value: Buffer.from("value") });
    let isSettled = false;
    const waiter = { settle: () => (isSettled = true), fail() {} };
    admission.writeInternal(RequestField.Put, request, waiter, {
      ...auth.systemUser,
      authRevision,
    });
    assert.ok(cluster.until(() => isSettled));
  }
  cluster.auth.mustCall("root", Paths.Maintenance.Defragment);
  cluster.stop(1);
  replaceInDatabase(cluster, "\x04lost", "\x44lost");
  await runRecover(cluster, 1);
  const member = cluster.start(1);
  assert.deepEqual(
    [cluster.read(member, "lost"), cluster.read(member, "denied")],
    ["value", undefined],
  );
});

test("the WAL corrects users that fail their checksum", async () => {
  const cluster = TestCluster.started({ size: 1, auth: true });
  cluster.world.runFor(6000);
  cluster.stop(1);
  replaceInDatabase(cluster, "authEnabled\x01", "authEnabled\0");
  const { report } = await runRecover(cluster, 1);
  assert.deepEqual([report.verdict, report.isAuthEnabled], ["exact", true]);
});

test("a recovery that has lost every index is not taken for half of a restore", async () => {
  const cluster = TestCluster.started({ size: 1, options: SMALL });
  write(cluster, "k", 15);
  cluster.stop(1);
  for (const path of segmentsOf(imageOf(cluster.diskOf(1)))) cluster.diskOf(1).remove(path);
  replaceInDatabase(cluster, "consistent_index", "consistent_indey");
  assert.equal((await runRecover(cluster, 1)).report.index, 0);
  assert.equal(await startupError(cluster), "");
  assert.equal(cluster.read(cluster.member(1), "k/14"), valueFor("k/14"));
});

test("a matching checksum does not vouch for a later segment of another cluster", async () => {
  const [own, other] = ["a", "b"].map((prefix) => {
    const cluster = TestCluster.started({ size: 1, options: { ...SMALL, snapshotCount: 1000 } });
    const early = writeTwice(cluster, prefix, 80);
    return { cluster, early, late: imageOf(cluster.diskOf(1)) };
  });
  const { cluster, early, late } = own!;
  const path = segmentsOf(late).at(-1)!;
  late.set(path, other!.late.get(path)!).set(DATABASE, early.get(DATABASE)!.fill(0, 0, 8192));
  writeImage(cluster.diskOf(1), late);
  assert.match(await startupError(cluster), /do not continue each other/);
});

test("a damaged WAL is not trimmed to fit another cluster's database", async () => {
  const cluster = stoppedWithoutDatabase("a", 1000);
  const other = writeTwice(TestCluster.started({ size: 1 }), "b", 40);
  const image = imageOf(cluster.diskOf(1)).set(DATABASE, other.get(DATABASE)!);
  image.get(segmentsOf(image)[1]!)!.fill(0, 1024, 1536);
  writeImage(cluster.diskOf(1), image);
  assert.match(await startupError(cluster), /etcdutl recover/);
  assert.notEqual((await runRecover(cluster, 1).catch(() => undefined))?.report.verdict, "exact");
});

test("the database that an earlier repair replaced does not confirm a rebuild", async () => {
  const cluster = TestCluster.started({ size: 1 });
  writeTwice(cluster, "k", 2);
  replaceInDatabase(cluster, "<k/0>", "<k/1>");
  assert.equal(await startupError(cluster), "");
  cluster.stop(1);
  cluster.diskOf(1).remove(DATABASE);
  assert.match(await startupError(cluster), /no current database/);
  cluster.diskOf(1).remove("/data/member/wal");
  assert.match(await startupError(cluster), /no write-ahead log/);
});

test("a later periodic backup reveals that the directory was set back", async () => {
  const backup = {
    directory: "s3://bucket",
    intervalMs: 30_000,
    keepCount: 0,
    isContinuous: false,
  };
  const cluster = new TestCluster({ size: 1, archive: true, options: { backup } });
  cluster.start(1);
  assert.ok(cluster.awaitReady());
  const { files } = cluster.archive.bucket;
  const [early] = ["k", "later"].map((prefix) => {
    write(cluster, prefix, 2);
    const { size } = files;
    cluster.world.runFor(70_000);
    assert.ok(files.size > size);
    const record = "/data/member/quorate-last-backup";
    return imageOf(cluster.diskOf(1)).set(record, Buffer.from(readFile(cluster.diskOf(1), record)));
  });
  cluster.stop(1);
  writeImage(cluster.diskOf(1), early!);
  replaceInDatabase(cluster, "<k/0>", "<k/1>");
  assert.match(await startupError(cluster), /the backup \S+ may be ahead/);
  cluster.diskOf(1).remove("/data/member/quorate-last-backup");
  files.clear();
  assert.match(await startupError(cluster), /backup could not be checked/);
  assert.notEqual((await runRecover(cluster, 1)).report.facts.backup.status, "confirmed");
});

test("a snapshot is accepted if nothing is left to compare it with", async () => {
  const cluster = TestCluster.started({ size: 1 });
  const disk = cluster.diskOf(1);
  writeTwice(cluster, "k", 2);
  disk.rename(DATABASE, "/snapshot.db");
  for (const path of segmentsOf(imageOf(disk))) replaceFile(disk, path, new Uint8Array(0));
  const snapshot = disk.open("/snapshot.db", { mode: "read" });
  const { report } = await runRecover(cluster, 1, { snapshot });
  assert.deepEqual([report.verdict, report.keyCounts.get("k/")], ["inexact", 4]);
});

test("a startup in quarantine keeps the evidence that the WAL was set back", async () => {
  const cluster = new TestCluster({ size: 1, archive: true });
  const disk = cluster.diskOf(1);
  cluster.start(1);
  cluster.stop(1);
  const early = imageOf(disk);
  cluster.start(1);
  assert.ok(cluster.awaitReady());
  writeTwice(cluster, "k", 2);
  writeImage(disk, early);
  disk.rename(DATABASE, `${DATABASE}.corrupted`);
  assert.match(await startupError(cluster), /a local record was written at entry/);
});

test("a freshly restored database is not provably the one that the WAL continues", async () => {
  const [cluster, other] = [20, 10].map((keyCount) => {
    const one = new TestCluster({ size: 1 });
    restoreMember(one.world, one.node(1).machine, backupOf(keyCount), one.optionsOf(1));
    return one;
  });
  other!.start(1);
  assert.ok(other!.awaitReady());
  writeTwice(other!, "k", 2);
  replaceFile(other!.diskOf(1), DATABASE, readFile(cluster!.diskOf(1), DATABASE));
  assert.equal((await runRecover(other!, 1)).report.facts.history.status, "unknown");
});

test("undoing a quarantine by hand does not make a recovery exact", async () => {
  const cluster = TestCluster.started({ size: 3 });
  const disk = cluster.diskOf(1);
  writeTwice(cluster, "k", 2);
  disk.rename(DATABASE, `${DATABASE}.corrupted`);
  cluster.start(1);
  cluster.stop(1);
  disk.rename(`${DATABASE}.corrupted`, DATABASE);
  assert.match((await runRecover(cluster, 1)).report.reasons.join(), /erased signs of lost writes/);
});

for (const isScrubbed of [false, true]) {
  test(`a lost segment passes for a crash only after a scrub (scrubbed: ${isScrubbed})`, async () => {
    const options = { ...SMALL, snapshotCount: 1000, scrubIntervalMs: isScrubbed ? 1000 : 0 };
    const cluster = TestCluster.started({ size: 1, options });
    const disk = cluster.diskOf(1);
    replaceFile(disk, DATABASE, writeTwice(cluster, "k", 80).get(DATABASE)!);
    disk.remove(segmentsOf(imageOf(disk)).at(-1)!);
    cluster.checks.beginHistory();
    cluster.start(1);
    assert.ok(cluster.awaitReady());
    writeTwice(cluster, "after", 2);
    replaceInDatabase(cluster, "<k/0>", "<k/1>");
    assert.match(await startupError(cluster), isScrubbed ? /^$/ : /erased signs of lost writes/);
  });
}

test("an offline defragmentation of a damaged database does not make a rebuild exact", async () => {
  const cluster = TestCluster.started({ size: 1 });
  writeTwice(cluster, "k", 2);
  replaceInDatabase(cluster, "<k/0>", "<k/1>");
  const disk = new MemoryDisk();
  disk.overlay(cluster.diskOf(1), "/data");
  const deps = { disk, clock: new NodeClock(), console: new MemoryConsole() };
  assert.equal(await runEtcdutl(["defrag", "--data-dir=/data"], deps), 0);
  await runEtcdutl(["doctor", "/data"], deps);
  assert.match(`${deps.console.output}`, /quorate-doubtful-end.*cannot be rebuilt/s);
});

test("a member whose files were set back while it ran remembers what it had applied", async () => {
  const cluster = TestCluster.started({ size: 1 });
  const disk = cluster.diskOf(1);
  write(cluster, "k", 2);
  cluster.world.runFor(6000);
  const early = imageOf(disk);
  write(cluster, "later", 2);
  cluster.member(1).backend.reportCorruption(new CorruptionError("injected"));
  cluster.kill(1);
  disk.remove(`${DATABASE}.corrupted`);
  writeImage(disk, early);
  replaceInDatabase(cluster, "<k/0>", "<k/1>");
  assert.match(await startupError(cluster), /has lost log entries/);
});

test("a survivor is told that the others have backed up later writes", async () => {
  const cluster = TestCluster.started({ size: 3, archive: true });
  write(cluster, "k", 2);
  cluster.archive.awaitArchived();
  // The survivor's log is the longest, but its end was never committed.
  const { number } = cluster.nodes.find(({ member }) => member === cluster.leader)!;
  const others = [1, 2, 3].filter((other) => other !== number);
  for (const other of others) cluster.kill(other);
  for (let at = 0; at < 40; at++) cluster.put(cluster.member(number), "k", "uncommitted");
  cluster.world.runFor(20_000);
  cluster.kill(number);
  for (const other of others) cluster.start(other);
  cluster.world.runFor(6000);
  write(cluster, "later", 2);
  cluster.world.runFor(60_000);
  const { report } = await runRecover(cluster, number);
  assert.match(report.reasons.join(), /another member's continuous backup may be ahead/);
});

test("a survivor cannot prove that its data and its users are current", async () => {
  const cluster = TestCluster.started({ size: 3, auth: true });
  cluster.world.runFor(6000);
  cluster.stop(1);
  const { report } = await runRecover(cluster, 1);
  assert.deepEqual([report.verdict, report.access.status], ["unverified", "unknown"]);
});

test("truncating the WAL does not make a rebuild exact", async () => {
  const cluster = TestCluster.started({ size: 1, options: SMALL });
  const disk = cluster.diskOf(1);
  const segment = segmentsOf(writeTwice(cluster, "k", 2)).at(-1)!;
  replaceFile(disk, `${segment}.broken`, readFile(disk, segment));
  replaceInDatabase(cluster, "<k/0>", "<k/1>");
  assert.match(await startupError(cluster), /the WAL was truncated/);
});

for (const name of ["snap/db.bak", "quorate-last-backup", "quorate-lost-entries.tmp"]) {
  test(`a file that is not understood prevents an automatic rebuild: ${name}`, async () => {
    const cluster = TestCluster.started({ size: 1 });
    writeTwice(cluster, "k", 2);
    replaceFile(cluster.diskOf(1), `/data/member/${name}`, Buffer.from("unknown"));
    replaceInDatabase(cluster, "<k/0>", "<k/1>");
    assert.match(await startupError(cluster), new RegExp(`${name} may have writes`));
  });
}

test("the backup records of a cluster that was created again do not fit the earlier WAL", async () => {
  const cluster = TestCluster.started({ size: 1, archive: true });
  const disk = cluster.diskOf(1);
  const earlier = writeTwice(TestCluster.started({ size: 1, seed: 2 }), "k", 20);
  cluster.stop(1);
  writeImage(disk, earlier);
  assert.match((await runRecover(cluster, 1)).report.reasons.join(), /beside another WAL/);
});

for (const isDamaged of [false, true]) {
  test(`a clone's database is recognized even with the same keys (damaged: ${isDamaged})`, async () => {
    const cluster = TestCluster.started({ size: 1 });
    const disk = cluster.diskOf(1);
    const common = writeTwice(cluster, "k", 2);
    const [clone] = [1, 2].map(() => {
      writeImage(disk, common);
      cluster.checks.beginHistory();
      cluster.start(1);
      assert.ok(cluster.awaitReady());
      return writeTwice(cluster, "same", 2);
    });
    replaceFile(disk, DATABASE, clone!.get(DATABASE)!);
    if (isDamaged) replaceInDatabase(cluster, "<k/0>", "<k/1>");
    assert.notEqual((await runRecover(cluster, 1)).report.facts.history.status, "confirmed");
  });
}

test("a db.corrupted beside an empty database does not confirm a rebuild", async () => {
  const cluster = TestCluster.started({ size: 1 });
  const disk = cluster.diskOf(1);
  replaceFile(disk, `${DATABASE}.corrupted`, writeTwice(cluster, "k", 2).get(DATABASE)!);
  replaceFile(disk, DATABASE, new Uint8Array(0));
  assert.match(await startupError(cluster), /no current database/);
});

test("a newer db.corrupted reveals that the other files were set back", async () => {
  const cluster = TestCluster.started({ size: 1, options: SMALL });
  const early = writeTwice(cluster, "k", 2);
  const withoutMetas = readFile(cluster.diskOf(1), DATABASE).fill(0, 0, 8192);
  replaceFile(cluster.diskOf(1), `${DATABASE}.corrupted`, withoutMetas);
  writeImage(cluster.diskOf(1), early);
  replaceInDatabase(cluster, "<k/0>", "<k/1>");
  assert.match(await startupError(cluster), /db.corrupted may have writes/);
});

test("a lost meta page may have described a later commit", async () => {
  const cluster = TestCluster.started({ size: 1, options: SMALL });
  writeTwice(cluster, "k", 2);
  replaceFile(cluster.diskOf(1), DATABASE, readFile(cluster.diskOf(1), DATABASE).fill(0, 0, 4096));
  assert.equal((await runRecover(cluster, 1)).report.verdict, "unverified");
});

for (const fate of ["zeroed", "outdated"]) {
  test(`a last commit whose root page is ${fate} may be ahead of the WAL`, async () => {
    const cluster = TestCluster.started({ size: 1, options: SMALL });
    writeTwice(cluster, "k", 5);
    const disk = cluster.diskOf(1);
    const [last, previous] = readCommits(disk, DATABASE).map(({ meta }) => meta.root * 4096);
    const bytes = readFile(disk, DATABASE).fill(0, last! + 8, last! + 4096);
    if (fate === "outdated") bytes.copyWithin(last! + 8, previous! + 8, previous! + 4096);
    replaceFile(disk, DATABASE, bytes);
    assert.match((await runRecover(cluster, 1)).report.reasons.join(), /last commit is unreadable/);
  });
}

for (const witness of ["snapshot", "continuous backup"]) {
  test(`a ${witness} that no local record vouches for still reveals a lost end`, async () => {
    const cluster = TestCluster.started({ size: 1, archive: witness !== "snapshot" });
    const disk = cluster.diskOf(1);
    const early = writeTwice(cluster, "k", 5);
    const snapshot = witness === "snapshot" ? disk.open(DATABASE, { mode: "read" }) : undefined;
    early.delete(DATABASE);
    writeImage(disk, early);
    disk.remove("/data/member/quorate-timeline");
    const { report } = await runRecover(cluster, 1, { snapshot });
    assert.match(report.reasons.join(), new RegExp(`the ${witness}`));
  });
}

/** Stops the cluster, and returns member 1's files as they were after the first `count` writes. */
function writeTwice(cluster: TestCluster, prefix: string, count: number): Image {
  write(cluster, prefix, count);
  cluster.world.runFor(6000);
  const early = imageOf(cluster.diskOf(1));
  write(cluster, `${prefix}/later`, count);
  if (cluster.optionsOf(1).backup) cluster.archive.awaitArchived();
  for (const { number } of cluster.nodes) cluster.stop(number);
  return early;
}

for (const hasDatabase of [true, false]) {
  test(`a .snap file reveals that one of three members was set back (database: ${hasDatabase})`, async () => {
    const cluster = TestCluster.started({ size: 3, options: SMALL });
    const early = writeTwice(cluster, "k", 15);
    const snapFiles = [...imageOf(cluster.diskOf(1))].filter(([path]) => path.endsWith(".snap"));
    writeImage(cluster.diskOf(1), new Map([...early, ...snapFiles]));
    if (!hasDatabase) cluster.diskOf(1).remove(DATABASE);
    const { reasons, access } = (await runRecover(cluster, 1)).report;
    assert.match(reasons.join(), /there is a .snap file/);
    assert.equal(access.status, "unknown");
  });
}

for (const trace of ["local records", ".snap file"]) {
  test(`the WAL from before a restore is recognized by the ${trace}`, async () => {
    const cluster = TestCluster.started({ size: 1, options: SMALL });
    const old = writeTwice(cluster, "k", 5);
    const disk = cluster.diskOf(1);
    disk.remove("/data");
    restoreMember(cluster.world, cluster.node(1).machine, backupOf(20), cluster.optionsOf(1));
    cluster.checks.beginHistory();
    if (trace === "local records") {
      cluster.start(1);
      cluster.stop(1);
    }
    disk.remove(DATABASE);
    for (const path of segmentsOf(old)) replaceFile(disk, path, old.get(path)!);
    assert.match(await startupError(cluster), new RegExp(`${trace} of another history`));
  });
}

test("an older root does not stand in for an empty bucket that is unreadable", async () => {
  const cluster = TestCluster.started({ size: 1, options: SMALL });
  write(cluster, "k", 1);
  cluster.grant(cluster.leader!, 7n, 8);
  cluster.world.runFor(15_000);
  cluster.kill(1);
  const image = imageOf(cluster.diskOf(1));
  const { meta } = readCommits(cluster.diskOf(1), DATABASE)[0]!;
  const bytes = image.get(DATABASE)!.fill(0, 0, 8192);
  bytes.write("leasf", bytes.indexOf("lease", meta.root * meta.pageSize));
  writeImage(cluster.diskOf(1), new Map([[DATABASE, bytes]]));
  await runRecover(cluster, 1);
  assert.equal(cluster.start(1).state.leases.find(7n), undefined);
});

test("a continuous backup that cannot be read does not count as agreeing", async () => {
  const cluster = TestCluster.started({ size: 1, archive: true, options: SMALL });
  write(cluster, "k", 3);
  cluster.archive.awaitArchived();
  cluster.stop(1);
  cluster.diskOf(1).remove(DATABASE);
  cluster.archive.bucket.files.clear();
  assert.match(await startupError(cluster), /backup could not be checked.*etcdutl recover/);
  assert.equal((await runRecover(cluster, 1)).report.verdict, "unverified");
});

test("a continuous backup whose local records are lost does not count as agreeing", async () => {
  const cluster = TestCluster.started({ size: 1, archive: true, options: SMALL });
  cluster.archive.awaitArchived();
  cluster.stop(1);
  for (const path of [
    DATABASE,
    "/data/member/quorate-timeline",
    "/data/member/quorate-last-backup",
  ])
    cluster.diskOf(1).remove(path);
  assert.match(await startupError(cluster), /backup could not be checked/);
});

test("the loss of a restored database is reported as total, and the revision still rises", async () => {
  const cluster = new TestCluster({ size: 1, options: SMALL });
  restoreMember(cluster.world, cluster.node(1).machine, backupOf(20), cluster.optionsOf(1), {
    bumpRevision: 5e9,
  });
  const { mvcc } = cluster.start(1);
  assert.ok(cluster.awaitReady());
  write(cluster, "new", 10);
  cluster.stop(1);
  cluster.diskOf(1).remove(DATABASE);
  const { report, newRevision } = await runRecover(cluster, 1);
  assert.match(
    reportText(report, "", 10),
    /10 keys can be recovered.\nALL OTHER KEYS ARE LOST.* 10 {2}"new\/"/s,
  );
  assert.ok(newRevision > mvcc.currentRevision);
});

for (const [size, isRunning] of [
  [3, true],
  [1, true],
  [1, false],
] as const) {
  test(`an unreadable block is repaired (size ${size}, running: ${isRunning})`, () => {
    const cluster = TestCluster.started({ size, options: { ...SMALL, scrubIntervalMs: 1000 } });
    write(cluster, "k", 30);
    cluster.world.runFor(6000);
    if (!isRunning) cluster.stop(1);
    spoil(cluster, DATABASE, "k/5");
    if (!isRunning) cluster.launch(1);
    cluster.world.runFor(15_000);
    assert.ok(cluster.diskOf(1).exists(`${DATABASE}.corrupted.old`));
    assert.equal(cluster.read(cluster.member(1), "k/5"), valueFor("k/5"));
  });
}

test("an unreadable block is not taken for the end of the WAL", async () => {
  const cluster = TestCluster.started({ size: 1, options: { ...SMALL, snapshotCount: 1000 } });
  write(cluster, "k", 30);
  cluster.stop(1);
  cluster.diskOf(1).remove(DATABASE);
  spoil(cluster, segmentsOf(imageOf(cluster.diskOf(1))).at(-1)!, "k/29");
  assert.match(await startupError(cluster), /last records may be lost.*etcdutl recover/);
  assert.equal((await runRecover(cluster, 1)).report.verdict, "inexact");
});

test("a damaged record after the index checkpoint is not served", async () => {
  overrideLimits({ MAX_STARTUP_READ_BYTES: 1 });
  const options = { scrubIntervalMs: 0, backendBatchIntervalMs: 10 };
  const cluster = TestCluster.started({ size: 1, options });
  write(cluster, "old", 3);
  assert.ok(cluster.until(() => cluster.member(1).backend.checkpointId !== 0));
  write(cluster, "new", 1);
  cluster.world.runFor(100);
  cluster.kill(1);
  replaceInDatabase(cluster, "<new/0>", "<new/1>");
  assert.equal(await startupError(cluster), "");
  assert.equal(cluster.read(cluster.member(1), "new/0"), valueFor("new/0"));
});
