// Damages data directories that have a random past, and checks what startup, `doctor` and `recover`
// make of them. The truth is the database that the last server left after a clean shutdown.
//
// DAMAGE_PASTS and DAMAGE_SEEDS set the number of pasts, and of damaged copies of each.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { readFileSync, rmSync, writeFileSync } from "node:fs";
import { test } from "node:test";
import { compareSync } from "bcryptjs";
import { latin1 } from "../../src/base/latin1.ts";
import { silentLogger } from "../../src/base/log.ts";
import { UnusableDataError } from "../../src/base/unusable-data-error.ts";
import { reportText } from "../../src/cmd/etcdutl/recovery-report.ts";
import { runEtcdutl } from "../../src/cmd/etcdutl/root.ts";
import type { Disk, File } from "../../src/io/io.ts";
import { MemoryDisk } from "../../src/io/memory-disk.ts";
import { NodeClock } from "../../src/io/node-clock.ts";
import { NodeDisk } from "../../src/io/node-disk.ts";
import { attempt, runInSlices, toPromise } from "../../src/io/task.ts";
import { Recovery, type RecoveryOptions } from "../../src/salvage/recovery.ts";
import { hasLosses, type RecoveryReport } from "../../src/salvage/report.ts";
import { boot } from "../../src/server/bootstrap/boot.ts";
import { DRY_RUN_OPTIONS } from "../../src/server/bootstrap/dry-run.ts";
import type { MemberOptions } from "../../src/server/options.ts";
import { repairAtStartup } from "../../src/server/repair/at-startup.ts";
import { FileRecords } from "../../src/state/mvcc/file-records.ts";
import { openDatabase } from "../../src/storage/backup/backup.ts";
import type { DataDirOptions } from "../../src/storage/data-dir.ts";
import { AuthKey, type BucketName } from "../../src/storage/schema.ts";
import { decodeUser } from "../../src/wire/generated/codecs/auth.ts";
import { decodeKeyValue } from "../../src/wire/generated/codecs/kv.ts";
import { decodeLease } from "../../src/wire/generated/codecs/lease.ts";
import { etcdBinary } from "../../tools/stock.ts";
import { SimRandom } from "../simulation/sim-random.ts";
import { type Image, readImage, writeImage } from "../support/damage/images.ts";
import { createPast, type Past } from "../support/damage/past.ts";
import { FAST_FLAGS } from "../support/damage/writer.ts";
import { MemoryConsole } from "../support/fake-etcdctl.ts";
import { ROOT_LOGIN } from "../support/large-fixture.ts";
import { MemberProcess, OUR_ETCD } from "../support/member-process.ts";
import { freePorts } from "../support/ports.ts";
import { programPath } from "../support/programs.ts";
import { scaled, variants } from "../support/scale.ts";
import { SEED } from "../support/seed.ts";
import { temporaryDirectory } from "../support/temporary-directory.ts";
import { eventually } from "../support/until.ts";

const PAST_COUNT = Number(process.env["DAMAGE_PASTS"] ?? scaled(2, 40));
const SEED_COUNT = Number(process.env["DAMAGE_SEEDS"] ?? 25);
const VERSIONS = variants(["3.6", "3.7", "3.5", "3.5.16", "3.4"] as const, 2);
/** In these pasts, the revision once went backward, or the loss was understated. */
const KEPT_SEEDS = [487177966, 487177974, 487177978, 556611431, 917715519];
const DB = "snap/db";
/** The most keys that one page holds. */
const PAGE_KEYS = 12;
/** The time in which the clock's revision overtakes a bump of a billion. */
const CATCH_UP_MS = 6 * 3600_000;
const root = temporaryDirectory("damaged-past");
const clock = new NodeClock();

/**
 * A fixed bump after a recovery leads ahead of the clock, and a lost database takes the evidence
 * with it. Until the clock has caught up, the revision can therefore go backward.
 */
function clockAfter({ steps }: Past): NodeClock {
  const sinceRecovery = steps.includes("recover") ? steps.slice(steps.indexOf("recover")) : [];
  const bumpCount = sinceRecovery.filter((step) => step.includes("--bump-revision")).length;
  return new (class extends NodeClock {
    override wallMs(): number {
      return super.wallMs() + bumpCount * CATCH_UP_MS;
    }
  })();
}

function fileOf(bytes: Uint8Array): File {
  const file = new MemoryDisk().open("/file", { mode: "create" });
  file.writeBlocking(bytes, 0);
  return file;
}

const checkedHashes = new Map<string, boolean>();

/** The hashes cannot be compared, because etcd 3.4 does not log their salt. */
function hasOwnPassword(name: string, hash: string): boolean {
  if (!checkedHashes.has(hash))
    checkedHashes.set(hash, compareSync(name === "root" ? ROOT_LOGIN.password : name, hash));
  return checkedHashes.get(hash)!;
}

function contentsOf(file: File) {
  const records = new FileRecords(openDatabase(file));
  const keys = new Map<string, string>();
  let revision = 0;
  records.scanRecords(1, 0, (main, _, isTombstone, bytes, start, end) => {
    const key = latin1(decodeKeyValue(bytes, start, end).key);
    const { value, lease } = decodeKeyValue(bytes, start, end);
    if (isTombstone) keys.delete(key);
    else if (key !== "") keys.set(key, `${lease} ${latin1(value)}`);
    revision = main;
    return true;
  });
  const list = (bucket: BucketName, describe: (value: Uint8Array) => string): string[] => {
    const items: string[] = [];
    records.forEach(bucket, (_, value) => void items.push(describe(value)));
    return items;
  };
  const access = {
    isEnabled: records.get("auth", AuthKey.enabled)?.[0] === 1,
    roles: list("authRoles", latin1),
    users: list("authUsers", (value) => {
      const { name, roles, password } = decodeUser(value);
      return `${latin1(name)} ${roles} ${hasOwnPassword(latin1(name), latin1(password))}`;
    }),
  };
  return {
    revision,
    state: { keys, access, leases: list("lease", (value) => `${decodeLease(value).id}`) },
  };
}

/** Each changes the image, and returns how many keys that may cost. */
const FAULTS: Record<string, (image: Image, past: Past, random: SimRandom) => number> = {
  "db deleted": (image) => (image.delete(DB) ? Infinity : 0),
  "db emptied": (image) => image.set(DB, Buffer.alloc(0)) && Infinity,
  "meta pages zeroed": (image) => image.get(DB)!.fill(0, 0, 8192) && 0,
  "page zeroed"(image, _, random) {
    const { view, cache } = openDatabase(fileOf(image.get(DB)!)).db;
    const top = view.bucket("key")!.rootPage();
    const leaf = cache.page(top.child(random.below(top.count))).id;
    const id = random.pick([
      leaf,
      leaf,
      top.id,
      view.meta.root,
      view.bucket("lease")!.rootPage().id || leaf,
    ]);
    image.get(DB)!.fill(0, id * 4096, (id + 1) * 4096);
    // Without the tree, compaction leaves no way to tell an outdated page from a current one.
    return id === top.id || id === view.meta.root ? 3 * PAGE_KEYS : PAGE_KEYS;
  },
  "backup copied in": (image, { images }, random) =>
    image.set(DB, random.pick(images.slice(0, -1)).get(DB)!) && Infinity,
  "half of a restore"(image, { restored }) {
    for (const name of image.keys()) if (!name.startsWith("wal/")) image.delete(name);
    for (const [name, bytes] of restored) if (!name.startsWith("wal/")) image.set(name, bytes);
    return Infinity;
  },
  "WAL deleted"(image) {
    for (const name of image.keys()) if (name.endsWith(".wal")) image.delete(name);
    return 0;
  },
};

/** Returns "started", "reset WAL", or the error with which a member would exit. */
async function startUp(disk: Disk, directories: DataDirOptions): Promise<string> {
  const deps = {
    io: { disk, clock, random: new SimRandom(1), network: undefined as never },
    log: silentLogger,
    options: { ...DRY_RUN_OPTIONS, ...directories } as MemberOptions,
    onFatal: assert.fail,
  };
  const booted = await toPromise(attempt(runInSlices(clock, boot(deps))));
  if (!(booted instanceof Error)) {
    booted.backend.freeze();
    await booted.disk.release();
    return "started";
  }
  assert.ok(booted instanceof UnusableDataError, booted);
  const repair = repairAtStartup({ ...deps, markOnceReplaceable: undefined }, booted);
  const result = await toPromise(attempt(repair));
  if (!(result instanceof Error)) return "reset WAL";
  assert.ok(result instanceof UnusableDataError, result);
  return result.remedy!;
}

async function trial(past: Past, random: SimRandom, trace: string[]): Promise<string> {
  const { images } = past;
  const truth = contentsOf(fileOf(images.at(-1)!.get(DB)!));
  const image = new Map([...images.at(-1)!].map(([name, bytes]) => [name, Buffer.from(bytes)]));
  const fault = random.pick([...Object.keys(FAULTS), "page zeroed", "page zeroed"]);
  const maxLostKeys = FAULTS[fault]!(image, past, random);
  const segment = [...image].findLast(([name]) => name.endsWith(".wal"))?.[1];
  const hasHole = segment !== undefined && random.oneIn(4);
  if (hasHole)
    segment[Math.max(0, segment.indexOf("><", random.below(segment.lastIndexOf("><") + 2)))]! ^= 1;
  const snapshotNumber = random.below(6);
  const directories = { dataDir: "/d", walDir: random.pick([undefined, "/wal"]) };
  trace.push(`${fault}, hole: ${hasHole}, snapshot ${snapshotNumber}`);
  const newDisk = (): Disk => {
    const disk = new MemoryDisk();
    writeImage(disk, "/d", image);
    if (directories.walDir) disk.rename("/d/member/wal", directories.walDir);
    return disk;
  };
  const read = (disk: Disk) => contentsOf(disk.open(`/d/member/${DB}`, { mode: "read" }));

  let disk = newDisk();
  const console = new MemoryConsole();
  await runEtcdutl(["doctor", "/d", `--wal-dir=${directories.walDir ?? ""}`], {
    disk,
    clock,
    console,
  });
  const startup = await startUp(disk, directories);
  trace.push(startup, `${console.output}${console.errors}`);
  if (startup === "started") {
    // Startup's cheap checks cannot tell this from a crash, and the scrub finds a bad page later.
    const isUndetectable =
      fault === "half of a restore" ? past.firstOwn > 0 : /copied|^page/.test(fault);
    assert.ok(isUndetectable, "startup has noticed nothing");
  } else if (startup === "reset WAL") {
    // A database from before a restore can be ahead of the WAL. etcd starts on it too.
    assert.equal(fault, "backup copied in");
  } else assert.ok(console.output.includes(startup), "doctor gives another next step");

  disk = newDisk();
  const snapshot = images.slice(0, -1)[snapshotNumber]?.get(DB);
  let options: RecoveryOptions = {
    ...directories,
    bumpRevision: 1e9,
    snapshot: snapshot && fileOf(snapshot),
  };
  for (;;) {
    const recovery = new Recovery({ disk, clock: clockAfter(past), random }, options);
    const plan = await toPromise(attempt(recovery.plan()));
    if (!(plan instanceof Error)) await toPromise(recovery.run());
    recovery.close();
    if (!(plan instanceof Error)) {
      const { report } = plan;
      if (plan.isNeedless || plan.isRepeat) return "needless";
      trace.push(reportText(report, "", 10));
      check(report, read(disk), { truth, maxLostKeys, options });
      return hasLosses(report) ? "losses found" : "no loss found";
    }
    if (options.snapshot && /^the snapshot/.test(plan.message))
      options = { ...options, snapshot: undefined };
    else if (/--disable-auth/.test(plan.message) && maxLostKeys > PAGE_KEYS)
      options = { ...options, disablesAuth: true };
    else if (/does not belong to the WAL/.test(plan.message) && /copied|restore/.test(fault))
      return "rejected";
    else throw plan;
  }
}

type Contents = ReturnType<typeof contentsOf>;

function check(
  report: RecoveryReport,
  { state, revision }: Contents,
  {
    truth,
    maxLostKeys,
    options,
  }: { truth: Contents; maxLostKeys: number; options: RecoveryOptions },
): void {
  const { keys, access } = state;
  assert.ok(
    access.isEnabled || !truth.state.access.isEnabled || options.disablesAuth,
    "silently open",
  );
  assert.doesNotMatch(
    access.users.join("\n"),
    /^user\d root| false$/m,
    "a denied request was applied",
  );
  assert.ok(!keys.has("denied"), "a denied put was applied");
  if (report.accessProblem === undefined)
    assert.deepEqual(access, truth.state.access, "no warning about the users");
  const wrong = [...new Set([...keys.keys(), ...truth.state.keys.keys()])].filter(
    (key) => keys.get(key) !== truth.state.keys.get(key),
  );
  assert.ok(wrong.length <= maxLostKeys, `too little was recovered: ${wrong}`);
  if (report.gaps.length === 0 && !/older etcd|Nothing confirms/.test(`${report.notes}`))
    assert.deepEqual(
      wrong.filter((key) => !report.keys.has(key)),
      [],
      "the loss is understated",
    );
  assert.ok(revision > truth.revision, "the revision has gone backward");
}

for (const version of VERSIONS) {
  test(`only an operator replays the WAL of etcd ${version} into a missing database`, async () => {
    const [dataDir, ports] = [`${root}/missing-${version}`, await freePorts()];
    const member = await MemberProcess.start(etcdBinary(version), dataDir, ports, FAST_FLAGS);
    await member.client.kv.put({ key: Buffer.from("key") }).finally(() => member.stop());
    rmSync(`${dataDir}/member/${DB}`);
    const start = MemberProcess.start(OUR_ETCD, dataDir, ports, FAST_FLAGS);
    await assert.rejects(
      start.then((one) => one.stop()),
      /etcdutl recover/,
    );
    const text = reportText((await planRecovery(dataDir)).report, "", 10);
    assert.match(text, /^1 key can be recovered/);
    assert.equal(text.includes("An older etcd first applied"), version !== "3.7");
  });
}

test("after a migration, an older etcd is blamed only for the requests that it applied", async () => {
  const [dataDir, ports] = [`${root}/migrated`, await freePorts()];
  const blamesEtcd = async (): Promise<boolean> => {
    const { report } = await planRecovery(dataDir);
    assert.match(`${report.sources}`, /WAL entries/);
    return /older etcd/.test(`${report.notes}`);
  };
  /** Leaves the put only in the WAL. */
  const putAndKill = async (program: string): Promise<void> => {
    const flags = [...FAST_FLAGS, "--backend-batch-interval=1h", "--snapshot-count=10000"];
    const member = await MemberProcess.start(program, dataDir, ports, flags);
    await member.client.kv.put({ key: Buffer.from("key") }).finally(() => member.kill());
  };
  const etcd = await MemberProcess.start(etcdBinary("3.5"), dataDir, ports, FAST_FLAGS);
  const versionUrl = `http://127.0.0.1:${ports.client}/version`;
  await eventually(async () => assert.match(await (await fetch(versionUrl)).text(), /"3\.5\.0"/));
  await etcd.stop();
  await (await MemberProcess.start(OUR_ETCD, dataDir, ports, FAST_FLAGS)).stop();
  await putAndKill(OUR_ETCD);
  assert.equal(await blamesEtcd(), false, "starting from Quorate's database");
  const path = `${dataDir}/member/${DB}`;
  const database = readFileSync(path);
  rmSync(path);
  assert.equal(await blamesEtcd(), false, "starting from the cluster's creation");

  writeFileSync(path, database);
  await putAndKill(etcdBinary("3.5"));
  rmSync(path);
  assert.equal(await blamesEtcd(), true, "after a rollback");
});

for (const version of VERSIONS) {
  test(`a live copy of etcd ${version} starts, and etcd can take it over`, async () => {
    const [dataDir, ports] = [`${root}/live-${version}`, await freePorts()];
    const images: Image[] = [];
    for (const [round, program] of [
      etcdBinary(version),
      etcdBinary(version),
      OUR_ETCD,
      etcdBinary(version.startsWith("3.5") || version === "3.4" ? "3.5" : "3.7"),
    ].entries()) {
      if (program === OUR_ETCD) {
        // The copy has read the WAL one write earlier than the database.
        const oldWal = [...images[0]!].filter(([name]) => name.endsWith(".wal"));
        writeImage(new NodeDisk(), dataDir, new Map([...images[1]!, ...oldWal]));
      }
      const member = await MemberProcess.start(program, dataDir, ports, FAST_FLAGS);
      const { header } = await member.client.kv
        .put({ key: Buffer.from("key") })
        .finally(() => member.stop());
      assert.equal(header!.revision, 2 + round);
      images.push(readImage(new NodeDisk(), dataDir));
    }
  });
}

test("denied requests stay denied if etcd began a new WAL on a restored database", async () => {
  const [dataDir, ports] = [`${root}/new-wal`, await freePorts()];
  const flags = [...FAST_FLAGS, "--snapshot-count=3"];
  const grantRoot = ({ client: { auth } }: MemberProcess, name: string) => [
    () => auth.userAdd({ name, password: name }),
    () => auth.userGrantRole({ user: name, role: "root" }),
    () => auth.authEnable(),
  ];
  const first = await MemberProcess.start(etcdBinary("3.6"), `${dataDir}-old`, ports, flags);
  await first.client.kv.put({ key: Buffer.from("key") });
  for (const request of grantRoot(first, "root")) await request();
  await first.stop();
  const restore = ["snapshot", "restore", `${dataDir}-old/member/${DB}`, "--skip-hash-check"];
  execFileSync(programPath("etcdutl"), [...restore, `--data-dir=${dataDir}`], { stdio: "pipe" });
  for (const name of readImage(new NodeDisk(), dataDir).keys())
    if (name !== DB) rmSync(`${dataDir}/member/${name}`);
  const second = await MemberProcess.start(etcdBinary("3.6"), dataDir, ports, flags);
  for (const request of [...grantRoot(second, "intruder"), ...grantRoot(second, "root")])
    await request().catch(() => {});
  await second.stop();

  for (const keptBytes of [0, 8192, Infinity]) {
    const image = readImage(new NodeDisk(), dataDir);
    const disk = new MemoryDisk();
    writeImage(disk, "/d", image.set(DB, image.get(DB)!.subarray(0, keptBytes)));
    const options = { dataDir: "/d", walDir: undefined, bumpRevision: 0, disablesAuth: true };
    const recovery = new Recovery({ disk, clock, random: new SimRandom(1) }, options);
    await toPromise(recovery.plan());
    await toPromise(recovery.run());
    recovery.close();
    const { access } = contentsOf(disk.open(`/d/member/${DB}`, { mode: "read" })).state;
    assert.doesNotMatch(access.users.join(), /intruder/, `${keptBytes} bytes of the database`);
  }
});

test("the snapshot from which a member was restored is not taken for a state of its WAL", async () => {
  const [dataDir, ports] = [`${root}/origin`, await freePorts()];
  const put = async (program: string, count: number): Promise<void> => {
    const member = await MemberProcess.start(program, dataDir, ports, FAST_FLAGS);
    for (let at = 0; at < count; at++) await member.client.kv.put({ key: Buffer.from("key") });
    await member.stop();
  };
  await put(etcdBinary("3.7"), 5);
  const bytes = readFileSync(`${dataDir}/member/${DB}`);
  writeFileSync(`${dataDir}.db`, bytes);
  rmSync(dataDir, { recursive: true });
  const url = `http://127.0.0.1:${ports.peer}`;
  const identity = [
    "--name=m1",
    `--initial-cluster=m1=${url}`,
    `--initial-advertise-peer-urls=${url}`,
  ];
  const restore = ["snapshot", "restore", `${dataDir}.db`, "--skip-hash-check", ...identity];
  execFileSync(programPath("etcdutl"), [...restore, `--data-dir=${dataDir}`], { stdio: "pipe" });
  await put(OUR_ETCD, 10);
  rmSync(`${dataDir}/member/${DB}`);
  await assert.rejects(planRecovery(dataDir, fileOf(bytes)), /before this member was restored/);
});

async function planRecovery(dataDir: string, snapshot?: File) {
  const deps = { disk: new NodeDisk(), clock, random: new SimRandom(1) };
  const recovery = new Recovery(deps, { dataDir, walDir: undefined, bumpRevision: 0, snapshot });
  return await toPromise(recovery.plan()).finally(() => recovery.close());
}

for (const forcer of ["etcd", "Quorate"]) {
  test(`a failed --force-new-cluster by ${forcer} does not hide the other members`, async () => {
    const [dataDir, ports] = [`${root}/force-${forcer}`, await freePorts()];
    const [writer, other] =
      forcer === "etcd" ? [OUR_ETCD, etcdBinary("3.7")] : [etcdBinary("3.7"), OUR_ETCD];
    const member = await MemberProcess.start(writer, dataDir, ports, FAST_FLAGS);
    await member.client.kv.put({ key: Buffer.from("key"), value: Buffer.from("value") });
    await member.client.cluster.memberAdd({ peerURLs: ["http://127.0.0.1:9"], isLearner: true });
    await member.stop();
    // The value's length now exceeds its record.
    const path = `${dataDir}/member/${DB}`;
    writeFileSync(
      path,
      readFileSync(path, "latin1").replaceAll("\x05value", "\x45value"),
      "latin1",
    );
    await assert.rejects(MemberProcess.start(other, dataDir, ports, ["--force-new-cluster"]));
    const { others, report } = await planRecovery(dataDir);
    assert.equal(others.length, 1);
    assert.match(report.notes.join(), /The other members may have/);
  });
}

test("a crashed survivor of etcd 3.5 with authentication has no reported loss", async () => {
  const [dataDir, ports] = [`${root}/survivor`, await freePorts()];
  const flags = [...FAST_FLAGS, "--backend-batch-interval=1h"];
  const member = await MemberProcess.start(etcdBinary("3.5"), dataDir, ports, flags);
  const { kv, auth, cluster, maintenance } = member.client;
  await kv.put({ key: Buffer.from("key") });
  await maintenance.defragment();
  // Older versions may differ in any request that needs an administrator.
  await auth.userList();
  await cluster.memberAdd({ peerURLs: ["http://127.0.0.1:9"] });
  await member.kill();
  assert.equal(hasLosses((await planRecovery(dataDir)).report), false);
});

const freshSeeds = Array.from({ length: PAST_COUNT }, (_, number) => SEED + number);
for (const seed of new Set([...freshSeeds, ...variants(KEPT_SEEDS, 0)])) {
  test(`past ${seed}`, async (t) => {
    const random = new SimRandom(seed);
    const version = VERSIONS[seed % (VERSIONS.length + 1)];
    const past = await createPast(
      `${root}/${seed}`,
      version ? etcdBinary(version) : OUR_ETCD,
      random,
    );
    const counts: Record<string, number> = {};
    for (let number = 0; number < SEED_COUNT; number++) {
      const trace = [`damage ${number}: ${past.steps.join("; ")}`];
      const outcome = await trial(past, random.fork(`${number}`), trace).catch((cause: Error) => {
        throw new Error(`${cause.message}\n${trace.join("\n")}`, { cause });
      });
      counts[outcome] = (counts[outcome] ?? 0) + 1;
    }
    t.diagnostic(JSON.stringify(counts));
  });
}
