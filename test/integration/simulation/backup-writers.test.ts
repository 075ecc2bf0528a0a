// Several copies of a cluster that share one backup destination, and changes of the encryption key.
// Each copy is a site with a world of its own, and the sites' clocks advance together. To run one
// random history, pass `-t "seed N$"`.

import assert from "node:assert/strict";
import { test } from "node:test";
import {
  readCatalog,
  selectTimeline,
  type Timeline,
} from "../../../src/additions/backup/archive-catalog.ts";
import { findRestorable } from "../../../src/additions/backup/listing.ts";
import { recover } from "../../../src/additions/backup/restore.ts";
import { attempt } from "../../../src/io/task.ts";
import type { BackupOptions } from "../../../src/server/options.ts";
import { CONTINUOUS_BACKUP, keysOf, SimBucket } from "../../simulation/features/archive.ts";
import type { SimDisk } from "../../simulation/sim-disk.ts";
import { SimRandom } from "../../simulation/sim-random.ts";
import { TestCluster } from "../../simulation/test-cluster.ts";
import { scaled } from "../../support/scale.ts";
import { SEED } from "../../support/seed.ts";

const CHECK_MS = 5000;
/** Long enough to notice another writer, agree on a timeline, and back it up. */
const SETTLE_MS = 35_000;
const BACKUP = {
  ...CONTINUOUS_BACKUP,
  intervalMs: 20_000,
  keepCount: 2,
  checkIntervalMs: CHECK_MS,
};
const RECIPIENTS = [[], ["age1qqqqaaaaaaaa"], ["age1qqqqcccccccc"]];

type Images = ReturnType<SimDisk["image"]>[];
type Keys = Map<string, string>;

/** What has happened on a set of disks. It follows them into a clone or a snapshot. */
interface History {
  /** The keys at each revision. */
  readonly states: Map<number, Keys>;
  /** The files that were stored in the bucket. */
  readonly storedPaths: Set<string>;
}

const emptyHistory = (): History => ({ states: new Map([[1, new Map()]]), storedPaths: new Set() });

class Site {
  readonly cluster: TestCluster;
  readonly members: number[];
  backup: BackupOptions;
  history = emptyHistory();
  /** Infinity while it is stopped. */
  startedMs = Infinity;

  constructor(seed: number, size: number, backup: BackupOptions, files: SimBucket["files"]) {
    this.cluster = new TestCluster({ seed, size, archive: true });
    this.members = Array.from({ length: size }, (_, at) => at + 1);
    this.backup = backup;
    Object.assign(this.cluster.archive.bucket, { files });
  }

  get isRunning(): boolean {
    return this.startedMs < Infinity;
  }

  start(): void {
    for (const at of this.members) this.cluster.start(at, { backup: this.backup });
    assert.ok(this.cluster.awaitReady());
    this.startedMs = this.cluster.world.nowMs;
  }

  stop(): void {
    for (const at of this.isRunning ? this.members : []) this.cluster.kill(at);
    this.startedMs = Infinity;
  }

  images(): Images {
    return this.members.map((at) => this.cluster.diskOf(at).image());
  }

  /** Without images, the disks are wiped. */
  mount(images: Images = []): void {
    for (const at of this.members) this.cluster.diskOf(at).mount(images[at - 1]);
    this.cluster.checks.beginHistory();
  }

  put(key: string, value: string): void {
    assert.ok(this.cluster.until(() => this.cluster.leader !== undefined));
    const leader = this.cluster.leader!;
    this.cluster.put(leader, key, value);
    assert.ok(this.cluster.awaitResponses());
    this.history.states.set(leader.mvcc.currentRevision, keysOf(leader.state));
  }

  requestBackup(): void {
    const { tasks } = this.cluster.member(1);
    const { backups } = this.cluster.member(1).additions;
    tasks.spawn("backup request", attempt(backups!.takeNow()));
  }

  health(at = 1) {
    return this.cluster.member(at).additions.backups!.health();
  }
}

/** The sites and their destination. No site may delete a file of another one that is running. */
class Fleet {
  readonly bucket = new SimBucket();
  readonly sites: Site[] = [];
  readonly #writers = new Map<string, Site>();

  constructor(seed: number, size: number, backup: BackupOptions) {
    this.sites.push(new Site(seed, size, backup, this.bucket.files));
    this.act(this.sites[0]!, (site) => site.start());
  }

  get nowMs(): number {
    return Math.max(...this.sites.map(({ cluster }) => cluster.world.nowMs));
  }

  /** Runs `action`, during which only `site` is active. */
  act(site: Site, action: (site: Site) => void): void {
    action(site);
    for (const [path, writer] of this.#writers) {
      if (this.bucket.files.has(path)) continue;
      const couldObject = writer !== site && writer.startedMs < this.nowMs - 2 * CHECK_MS;
      // A clone takes over the history that the writer has lost in a wipe or a revert.
      const isSuccessor =
        site.history.storedPaths.has(path) && !writer.history.storedPaths.has(path);
      assert.ok(!couldObject || isSuccessor, `another site has deleted ${path}`);
      this.#writers.delete(path);
    }
    for (const path of this.bucket.files.keys()) {
      if (this.#writers.has(path)) continue;
      this.#writers.set(path, site);
      site.history.storedPaths.add(path);
    }
  }

  runFor(durationMs: number): void {
    for (let nowMs = this.nowMs, endMs = nowMs + durationMs; nowMs <= endMs; nowMs += 500) {
      for (const site of this.sites) {
        this.act(site, ({ cluster: { world } }) => world.runFor(Math.max(0, nowMs - world.nowMs)));
      }
    }
  }

  /** Copies the disks of `original`. The clone has not started yet. */
  clone(original: Site): Site {
    const seed = 1000 * this.sites.length + Math.floor(this.nowMs);
    const site = new Site(seed, original.members.length, original.backup, this.bucket.files);
    site.cluster.world.runFor(this.nowMs);
    site.mount(original.images());
    site.history = structuredClone(original.history);
    this.sites.push(site);
    return site;
  }

  /** Restores with only the private key whose label is `key`. */
  async restore(timeline: Timeline, revision: number | undefined, key = ""): Promise<Keys> {
    const { bucket } = this;
    const source = {
      list: (directory: string) => bucket.list(directory),
      read(path: string) {
        if (path.endsWith(".age") && !path.includes(`-e${key}`)) throw new Error("wrong key");
        return bucket.read(path);
      },
    };
    const deps = { ...this.sites[0]!.cluster.archive.recoveryDeps(), source };
    const replayer = await recover(
      deps,
      timeline,
      revision === undefined ? undefined : { revision },
    );
    const keys = keysOf(replayer.state);
    await replayer.close();
    return keys;
  }

  /** Restores what each running member reports, with the key that it names. */
  async checkReports(): Promise<void> {
    const timelines = await readCatalog(this.bucket);
    const running = this.sites.filter(({ isRunning }) => isRunning);
    for (const site of running) {
      for (const at of site.members) {
        const health = site.health(at);
        const context = `site ${this.sites.indexOf(site)}, m${at}: ${JSON.stringify(health)}`;
        assert.ok(health.ageMs >= 0 && !health.failing && !health.archive?.failing, context);
        const key = site.backup.ageRecipients?.[0]?.slice(-8);
        assert.equal(health.recipients, key === undefined ? "" : `age1...${key}`, context);
        const timeline = selectTimeline(timelines, health.timeline, undefined);
        for (const revision of new Set([
          health.revision,
          health.archive?.revision ?? health.revision,
        ])) {
          assert.deepEqual(
            await this.restore(timeline, revision, key),
            site.history.states.get(revision),
            context,
          );
        }
      }
    }
    if (running.length > 1)
      assert.throws(() => selectTimeline(timelines, undefined, undefined), /--timeline/);
  }
}

async function checkHistory(seed: number): Promise<void> {
  const random = new SimRandom(seed);
  const size = seed % 4 === 0 ? 3 : 1;
  const fleet = new Fleet(seed, size, { ...BACKUP, isContinuous: seed % 3 > 0 });
  const pastStates: [number, Keys][] = [];
  const snapshots = new Map<Site, { images: Images; history: History }>();
  const restart = (site: Site, change: () => void): void => {
    site.stop();
    change();
    site.start();
  };
  const actions: ((site: Site) => void)[] = [
    (site) => {
      if (fleet.sites.length === 3) return;
      if (random.oneIn(2)) site.stop();
      const clone = fleet.clone(site);
      if (random.oneIn(2)) fleet.act(clone, () => clone.start());
    },
    (site) => site.stop(),
    (site) => restart(site, () => site.mount(site.images())),
    (site) =>
      void snapshots.set(site, { images: site.images(), history: structuredClone(site.history) }),
    (site) => {
      const { images = [], history = emptyHistory() } = snapshots.get(site) ?? {};
      snapshots.delete(site);
      restart(site, () => site.mount(images));
      site.history = history;
    },
    (site) =>
      restart(
        site,
        () => (site.backup = { ...site.backup, ageRecipients: random.pick(RECIPIENTS) }),
      ),
    (site) => site.requestBackup(),
  ];
  for (let step = 0; step < (size === 1 ? 24 : 10); step++) {
    const site = random.pick(fleet.sites);
    fleet.act(site, site.isRunning ? random.pick(actions) : () => site.start());
    for (let count = random.below(4); count > 0; count--) {
      fleet.runFor(random.below(6000));
      const writer = random.pick(fleet.sites);
      if (!writer.isRunning) continue;
      fleet.act(writer, () => writer.put(`key${random.below(3)}`, `${step}-${count}`));
      pastStates.push(...writer.history.states);
    }
    if (!random.oneIn(3)) continue;
    fleet.runFor(SETTLE_MS);
    await fleet.checkReports();
  }
  fleet.runFor(SETTLE_MS);
  await fleet.checkReports();
  // A listed range ends at a state that some site has had.
  const { ranges } = await findRestorable(await readCatalog(fleet.bucket), async () => []);
  for (const { timeline, toRevision, firstBackup } of ranges.filter((one) => one.toRevision > 1)) {
    const restored = `${[...(await fleet.restore(timeline, toRevision, firstBackup.key))]}`;
    const isKnown = pastStates.some(
      ([revision, keys]) => revision === toRevision && `${[...keys]}` === restored,
    );
    assert.ok(isKnown, `revision ${toRevision} of ${timeline.id} is ${restored}`);
  }
}

for (let count = 0; count < scaled(4, 100); count++) {
  const seed = SEED + count;
  test(`what is reported restores exactly, seed ${seed}`, () => checkHistory(seed));
}

/** Returns an idle member whose backups have all its data. */
function production(backup: Partial<BackupOptions> = {}): { fleet: Fleet; original: Site } {
  const fleet = new Fleet(1, 1, { ...BACKUP, intervalMs: 3_600_000, ...backup });
  const original = fleet.sites[0]!;
  fleet.act(original, () => original.put("owner", "production"));
  fleet.runFor(20_000);
  return { fleet, original };
}

for (const isContinuous of [true, false]) {
  test(`a running clone and its original both leave their timeline (continuous: ${isContinuous})`, async () => {
    const { fleet, original } = production({ isContinuous });
    const { timeline } = original.health();
    const paths = [...fleet.bucket.files.keys()];
    const clone = fleet.clone(original);
    clone.backup = { ...clone.backup, intervalMs: 1000, keepCount: 1 };
    fleet.act(clone, () => clone.start());
    fleet.act(clone, () => clone.put("owner", "clone"));
    fleet.runFor(SETTLE_MS);
    await fleet.checkReports();
    assert.deepEqual(
      [original.health().closedTimeline, clone.health().closedTimeline],
      [timeline, timeline],
    );
    const { problems } = original.cluster.report(1);
    assert.deepEqual(
      problems.map(({ code }) => code),
      ["backup-timeline-closed"],
    );
    // The clone needs neither the original nor the claims to remember that.
    original.stop();
    clone.stop();
    for (const path of fleet.bucket.files.keys())
      if (path.startsWith(".")) fleet.bucket.files.delete(path);
    clone.start();
    clone.cluster.world.runFor(SETTLE_MS);
    assert.deepEqual(
      paths.filter((path) => !path.startsWith(".") && !fleet.bucket.files.has(path)),
      [],
    );
  });
}

test("segments that two writers have stored side by side are not restored", async () => {
  const { fleet, original } = production({ checkIntervalMs: 600_000 });
  const clone = fleet.clone(original);
  fleet.act(clone, () => clone.start());
  for (const value of ["clone", "again"]) clone.put("owner", value);
  fleet.runFor(5000);
  clone.stop();
  original.put("owner", "later");
  fleet.runFor(5000);
  assert.equal(original.health().closedTimeline, "", "the original has not checked yet");
  const timelines = await readCatalog(fleet.bucket);
  assert.throws(() => selectTimeline(timelines, undefined, { revision: 4 }), /two copies/);
  await assert.rejects(fleet.restore(timelines[0]!, 3), /last recoverable point is revision 2/);
  assert.deepEqual(await fleet.restore(timelines[0]!, undefined), original.history.states.get(2));
});

for (const [discarded, isContinuous, skewMs] of [
  ["a full backup", false, 0],
  ["segments", true, 0],
  ["segments, and whose clock jumps", true, 60_000],
] as const) {
  test(`a reverted VM that had stored ${discarded} starts a new timeline`, async () => {
    // With the same seed, the second process is the first one at the time of the VM's snapshot.
    const [future, { fleet, original }] = [
      production({ isContinuous }),
      production({ isContinuous }),
    ];
    const { timeline } = original.health();
    future.original.put("owner", "discarded");
    if (!isContinuous) future.original.requestBackup();
    future.fleet.runFor(10_000);
    for (const [path, bytes] of future.fleet.bucket.files) fleet.bucket.files.set(path, bytes);
    original.cluster.world.machine(1n).setWallSkew(skewMs);
    original.put("owner", "kept");
    fleet.runFor(SETTLE_MS);
    assert.equal(original.health().closedTimeline, timeline);
    await fleet.checkReports();
    const timelines = await readCatalog(fleet.bucket);
    assert.throws(() => selectTimeline(timelines, undefined, { revision: 3 }), /--timeline/);
  });
}

test("after a rolling change of the recipients, the new key alone restores the recovery point", async () => {
  const fleet = new Fleet(1, 3, { ...CONTINUOUS_BACKUP, ageRecipients: RECIPIENTS[1]! });
  const site = fleet.sites[0]!;
  site.put("key", "old");
  fleet.runFor(20_000);
  site.backup = { ...site.backup, ageRecipients: RECIPIENTS[2]! };
  for (const at of site.members) site.cluster.restart(at, { backup: site.backup });
  site.put("key", "new");
  fleet.runFor(15_000);
  await fleet.checkReports();
  const { ranges } = await findRestorable(await readCatalog(fleet.bucket), async () => []);
  const listed = ranges.map(({ toRevision, recipients }) => `${toRevision} ${recipients}`);
  assert.deepEqual(listed, ["2 age1...aaaaaaaa", "3 age1...cccccccc"]);
});

test("a member without recipients stores nothing while a peer has some, and says why", async () => {
  const cluster = new TestCluster({ size: 3, archive: true, status: true });
  const backup = { ...CONTINUOUS_BACKUP, ageRecipients: RECIPIENTS[1]! };
  for (const at of [1, 2]) cluster.configure(at, { backup });
  cluster.startAll();
  assert.ok(cluster.awaitReady());
  cluster.put(cluster.leader!, "secret", "value");
  cluster.world.runFor(15_000);
  assert.match(
    (await cluster.status.run()).out,
    /m[12] encrypts its backups, but this member has no\s+--backup-age-recipients/,
  );
  // It does not take the silence of its peers for consent.
  for (const at of [1, 2, 3]) cluster.kill(at);
  cluster.start(3);
  cluster.world.runFor(30_000);
  const plaintext = () =>
    [...cluster.archive.bucket.files.keys()].filter((path) => /\.(seg|db|gz)$/.test(path));
  assert.deepEqual(plaintext(), []);
  for (const at of [1, 2]) cluster.start(at, { backup: CONTINUOUS_BACKUP });
  cluster.archive.awaitArchived();
  assert.notDeepEqual(plaintext(), []);
});
