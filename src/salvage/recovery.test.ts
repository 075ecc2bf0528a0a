// Damage and operators' mistakes that must not end in a wrong state that starts by itself, in
// unearned access, or in a report that denies a loss.
// test/compat/damaged-past.test.ts has those that need etcd's files.
//
// @slow

import assert from "node:assert/strict";
import { test } from "node:test";
import { setImmediate } from "node:timers/promises";
import { replaceFile } from "../../test/simulation/content-of.ts";
import { DATABASE, readFile } from "../../test/simulation/corruption.ts";
import {
  type Image,
  imageOf,
  segmentsOf,
  writeImage,
} from "../../test/simulation/damage/faults.ts";
import { backupOf, restoreMember, runRecover } from "../../test/simulation/restoring.ts";
import type { SimFile } from "../../test/simulation/sim-disk.ts";
import { TestCluster } from "../../test/simulation/test-cluster.ts";
import { overrideLimits } from "../../test/support/override-limits.ts";
import { InvariantError } from "../base/assert.ts";
import { CorruptionError } from "../base/corruption-error.ts";
import { reportText } from "../cmd/etcdutl/recovery-report.ts";
import { unlessDamaged } from "../server/repair/inspect/damaged-reads.ts";
import { readCommits } from "../server/repair/inspect/inspection.ts";
import {
  encodeAuthRoleAddRequest,
  encodeAuthUserGrantRoleRequest,
} from "../wire/generated/messages/rpc-auth.ts";
import { encodePutRequest } from "../wire/generated/messages/rpc-kv.ts";
import { Paths } from "../wire/generated/services.ts";
import { RequestField } from "../wire/internal-raft-request.ts";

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
    await assert.rejects(
      runRecover(cluster, 1),
      /fresh from a restore.*To use only the WAL.*To use only the database/,
    );
  });
}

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
    admission.chain.writeInternal(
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
    admission.chain.writeInternal(RequestField.Put, request, waiter, {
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

test("without the users, only root's writes are repeated, and the others are listed", async () => {
  const cluster = new TestCluster({ size: 1, auth: true, options: SMALL });
  restoreMember(cluster.world, cluster.node(1).machine, backupOf(20), cluster.optionsOf(1));
  cluster.start(1);
  assert.ok(cluster.awaitReady());
  cluster.auth.setUp();
  const { admission, auth } = cluster.member(1);
  for (const username of ["root", "eve"]) {
    let isSettled = false;
    const waiter = { settle: () => (isSettled = true), fail() {} };
    const request = encodePutRequest({
      key: Buffer.from(`by-${username}`),
      value: Buffer.from("value"),
    });
    admission.chain.writeInternal(RequestField.Put, request, waiter, {
      ...auth.systemUser,
      username,
    });
    assert.ok(cluster.until(() => isSettled));
  }
  assert.equal(cluster.read(cluster.member(1), "by-eve"), undefined);
  cluster.stop(1);
  cluster.diskOf(1).remove(DATABASE);
  const { report } = await runRecover(cluster, 1, { disablesAuth: true });
  const member = cluster.start(1);
  assert.deepEqual(
    [cluster.read(member, "by-root"), cluster.read(member, "by-eve"), report.keys.get("by-eve")],
    ["value", undefined, "stale"],
  );
  assert.match(report.losses.join(), /skips 1 logged write that may have been denied/);
});

test("the report says whether the salvaged records match the checksum", async () => {
  const cluster = TestCluster.started({ size: 1, options: SMALL });
  write(cluster, "k", 30);
  cluster.stop(1);
  replaceInDatabase(cluster, "<k/5>", "<k/6>");
  const { report } = await runRecover(cluster, 1);
  assert.match(report.losses.join(), /do not match the database's checksum, so unlisted keys/);
  assert.match(report.sources[0]!, /which no checksum confirms$/);
});

test("a failed assertion at any step of a salvage leaves the member's files as they were", async () => {
  const cluster = TestCluster.started({ size: 1, options: SMALL });
  write(cluster, "k", 30);
  cluster.stop(1);
  replaceInDatabase(cluster, "<k/5>", "<k/6>");
  const disk = cluster.diskOf(1);
  const before = disk.contentsOf("/data");
  const open = disk.open.bind(disk);
  let [step, failingStep] = [0, 0];
  const fail = (): never => {
    throw new InvariantError("injected");
  };
  disk.open = (path, options) =>
    path.includes("db.tmp.recover") && step++ === failingStep ? fail() : open(path, options);
  for (; step >= failingStep; failingStep++) {
    step = 0;
    await assert.rejects(runRecover(cluster, 1, { onPlanned: fail }), InvariantError);
    assert.deepEqual(disk.contentsOf("/data"), before, `step ${failingStep}`);
  }
  assert.ok(step >= 4, `only ${step} steps`);
});

test("a flipped bit does not disable authentication", async () => {
  const cluster = TestCluster.started({ size: 1, auth: true });
  cluster.world.runFor(6000);
  cluster.stop(1);
  replaceInDatabase(cluster, "authEnabled\x01", "authEnabled\0");
  const { report } = await runRecover(cluster, 1);
  assert.ok(report.isAuthEnabled);
  assert.match(reportText(report, "", 10), /^CHECK THE USERS.*no checksum/);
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

test("an intact snapshot is accepted if nothing else is left, and only later writes are in doubt", async () => {
  const cluster = TestCluster.started({ size: 1 });
  const disk = cluster.diskOf(1);
  writeTwice(cluster, "k", 2);
  disk.rename(DATABASE, "/snapshot.db");
  for (const path of segmentsOf(imageOf(disk))) replaceFile(disk, path, new Uint8Array(0));
  const snapshot = disk.open("/snapshot.db", { mode: "read" });
  const { report } = await runRecover(cluster, 1, { snapshot });
  assert.deepEqual([report.keyCounts.get("k/"), report.gaps], [4, [{ from: 6, to: Infinity }]]);
  assert.match(
    reportText(report, "", 10),
    /^4 keys can be recovered.\nWrites after revision 5 may be lost/,
  );
  assert.match(report.notes.join(), /Nothing confirms that the snapshot is from this cluster/);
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

test("a survivor is told that its data and its users may be outdated", async () => {
  const cluster = TestCluster.started({ size: 3, auth: true });
  cluster.world.runFor(6000);
  cluster.stop(1);
  const { report } = await runRecover(cluster, 1);
  assert.match(reportText(report, "", 10), /^CHECK THE USERS.*other members may have accepted/s);
});

test("a clone's damaged database is recognized even with the same keys", async () => {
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
  replaceInDatabase(cluster, "<k/0>", "<k/1>");
  await assert.rejects(runRecover(cluster, 1), /its last request is not the one in the WAL/);
});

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
    const text = reportText((await runRecover(cluster, 1)).report, "", 10);
    assert.match(text, /may be lost: there is a .snap file/);
    assert.doesNotMatch(text, /CHECK THE USERS/);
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

test("a backup is mentioned but never read, and the report does not deny a loss", async () => {
  const cluster = TestCluster.started({ size: 1, archive: true });
  const early = writeTwice(cluster, "k", 5);
  early.delete(DATABASE);
  writeImage(cluster.diskOf(1), early);
  cluster.diskOf(1).remove("/data/member/quorate-timeline");
  assert.match(await startupError(cluster), /etcdutl recover/);
  cluster.archive.bucket.list = cluster.archive.bucket.read = () => assert.fail("it was read");
  const text = reportText((await runRecover(cluster, 1)).report, "", 10);
  assert.match(text, /can go unnoticed.*last backup was \S+, which was not used/s);
});

for (const [name, damage] of [
  ["lost", (cluster) => cluster.diskOf(1).remove(DATABASE)],
  ["corrupted", (cluster) => replaceInDatabase(cluster, "<k/0>", "<k/1>")],
  ["recently corrupted", (cluster) => replaceInDatabase(cluster, "<k/later/1>", "<k/later/2>")],
] satisfies [string, (cluster: TestCluster) => void][]) {
  test(`a single member never rebuilds a ${name} database, although its WAL is complete`, async () => {
    const cluster = TestCluster.started({ size: 1 });
    writeTwice(cluster, "k", 2);
    damage(cluster);
    assert.match(await startupError(cluster), /; run "etcdutl recover --data-dir \/data"/);
    const { report } = await runRecover(cluster, 1);
    assert.doesNotMatch(reportText(report, "", 10), /CHECK THE USERS/);
    const member = cluster.start(1);
    for (const key of ["k/0", "k/later/1"]) assert.equal(cluster.read(member, key), valueFor(key));
  });
}

test("users that no request confirms are not replayed into a lost database, and the report says so", async () => {
  const cluster = TestCluster.started({ size: 1 });
  const { admission } = cluster.member(1);
  const request = encodeAuthRoleAddRequest({ name: "role" });
  admission.chain.writeInternal(RequestField.AuthRoleAdd, request, { settle() {}, fail() {} });
  writeTwice(cluster, "k", 2);
  cluster.diskOf(1).remove(DATABASE);
  const text = reportText((await runRecover(cluster, 1)).report, "", 10);
  assert.match(
    text,
    /^CHECK THE USERS.*4 keys can be recovered.*users and roles were not applied/s,
  );
  assert.doesNotMatch(text, /ALL OTHER KEYS/);
});

test("another cluster's snapshot does not replace the database of a member without a WAL", async () => {
  const [cluster, other] = [
    TestCluster.started({ size: 1 }),
    TestCluster.started({ size: 1, seed: 2 }),
  ];
  cluster.stop(1);
  for (const path of segmentsOf(imageOf(cluster.diskOf(1)))) cluster.diskOf(1).remove(path);
  writeTwice(other, "other", 5);
  const snapshot = other.diskOf(1).open(DATABASE, { mode: "read" });
  await assert.rejects(runRecover(cluster, 1, { snapshot }), /ahead of the database and the WAL/);
});

test("a repeated recovery does not disable authentication without a confirmation", async () => {
  const cluster = TestCluster.started({ size: 1, auth: true });
  cluster.stop(1);
  await runRecover(cluster, 1);
  const { isRepeat, report } = await runRecover(cluster, 1, { disablesAuth: true });
  assert.deepEqual([isRepeat, report.isAuthEnabled], [true, true]);
});

test("damage after a restore brings back neither older keys nor disabled authentication", async () => {
  const cluster = TestCluster.started({ size: 1, auth: false });
  const disk = cluster.diskOf(1);
  writeTwice(cluster, "old", 40);
  // The file's free pages keep the old cluster's roots, whose indexes are higher than the new ones.
  const bytes = readFile(disk, DATABASE);
  const restored = new TestCluster({ size: 1, auth: true });
  restoreMember(restored.world, restored.node(1).machine, { bytes }, restored.optionsOf(1));
  restored.start(1);
  assert.ok(restored.awaitReady());
  write(restored, "new", 10);
  restored.auth.setUp();
  restored.stop(1);
  replaceFile(
    restored.diskOf(1),
    DATABASE,
    readFile(restored.diskOf(1), DATABASE).fill(0, 0, 8192),
  );
  assert.match(await startupError(restored), /etcdutl recover/);
  const { keyCounts, isAuthEnabled } = (await runRecover(restored, 1)).report;
  assert.deepEqual([keyCounts.get("old/"), keyCounts.get("new/"), isAuthEnabled], [80, 10, true]);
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
  assert.match(report.losses.join(), /The authentication setting is lost/);
  assert.ok(newRevision > mvcc.currentRevision);
});

test("an unreadable block is repaired from a peer", () => {
  const cluster = TestCluster.started({ size: 3, options: { ...SMALL, scrubIntervalMs: 1000 } });
  write(cluster, "k", 30);
  cluster.world.runFor(6000);
  spoil(cluster, DATABASE, "k/5");
  cluster.world.runFor(15_000);
  assert.ok(cluster.diskOf(1).exists(`${DATABASE}.corrupted.old`));
  assert.equal(cluster.read(cluster.member(1), "k/5"), valueFor("k/5"));
});

test("an unreadable block stops a single member, and recover replaces its records", async () => {
  const cluster = TestCluster.started({ size: 1, options: { ...SMALL, scrubIntervalMs: 1000 } });
  write(cluster, "k", 30);
  cluster.world.runFor(6000);
  spoil(cluster, DATABASE, "k/5");
  assert.throws(() => cluster.world.runFor(15_000), /unreadable.*etcdutl recover/);
  cluster.kill(1);
  await runRecover(cluster, 1);
  assert.equal(cluster.read(cluster.start(1), "k/5"), valueFor("k/5"));
});

test("an unreadable block is not taken for the end of the WAL", async () => {
  const cluster = TestCluster.started({ size: 1, options: { ...SMALL, snapshotCount: 1000 } });
  write(cluster, "k", 30);
  cluster.stop(1);
  cluster.diskOf(1).remove(DATABASE);
  spoil(cluster, segmentsOf(imageOf(cluster.diskOf(1))).at(-1)!, "k/29");
  assert.match(await startupError(cluster), /last records may be lost.*etcdutl recover/);
  // How many records share the unreadable block depends on their sizes.
  const { losses, keyCounts } = (await runRecover(cluster, 1)).report;
  const keyCount = [...keyCounts.values()].reduce((sum, count) => sum + count, 0);
  assert.ok(keyCount >= 20 && keyCount < 30, `${keyCount} keys`);
  assert.match(losses.join(), RegExp(`^Writes after revision ${keyCount + 1} may be lost`));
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
  assert.match(await startupError(cluster), /checksum mismatch.*etcdutl recover/);
});
