import assert from "node:assert/strict";
import { test } from "node:test";
import { SmallCluster } from "../../../test/simulation/small-cluster.ts";
import { type Fields, silentLogger } from "../../base/log.ts";
import type { Clock, Disk } from "../../io/io.ts";
import type { Member } from "../member.ts";
import { Backups, backupName, readBackupName } from "./backups.ts";
import { tryRestoreHere } from "./care.ts";

const HOUR_MS = 3600_000;
const YEAR_MS = 365 * 24 * HOUR_MS;

class Bench {
  readonly cluster: SmallCluster;
  readonly member: Member;
  readonly disk: Disk;
  readonly lines: string[] = [];
  /** What the trial restore of the next backups returns. */
  verdict: string | null | undefined;
  /** True while the directory of backups does not respond; what waits for it. */
  isHanging = false;
  readonly waiting: (() => void)[] = [];
  /** How far the machine's wall clock is ahead. */
  aheadMs = 0;

  constructor(seed: number) {
    this.cluster = new SmallCluster(seed, 1);
    this.member = this.cluster.start(1);
    assert.ok(this.cluster.awaitReady());
    this.disk = this.cluster.world.machine(1n).disk;
    this.write("first");
  }

  write(value: string): void {
    this.cluster.put(this.member, "key", value);
    assert.ok(this.cluster.awaitResponses());
  }

  backups(clusterId = 0xcn, keepCount = 3): Backups {
    const { member, disk } = this;
    const tell = (message: string, fields: Fields = {}): void => {
      this.lines.push(`${message} ${fields["error"] ?? ""}`.trim());
    };
    const clock: Clock = {
      monotonicMs: () => member.clock.monotonicMs(),
      wallMs: () => member.clock.wallMs() + this.aheadMs,
      after: (delayMs, task) => member.clock.after(delayMs, task),
      endOfTurn: (task) => member.clock.endOfTurn(task),
    };
    return new Backups({
      ...{ clock, disk, backend: member.backend, clusterId, memberId: 0xan },
      log: { ...silentLogger, info: tell, warn: tell, error: tell },
      revision: () => member.revision,
      options: { directory: "/backups", intervalMs: HOUR_MS, keepCount },
      tryRestore: (path, done) => {
        done(this.verdict === undefined ? tryRestoreHere(disk, path) : this.verdict);
      },
      whenReachable: (_, done) => {
        if (this.isHanging) this.waiting.push(done);
        else done();
      },
    });
  }

  run(backups: Backups): string | null {
    let result: string | null | undefined;
    backups.run((failure) => {
      result = failure;
    });
    assert.ok(this.cluster.until(() => result !== undefined));
    return result!;
  }

  names(): string[] {
    return this.disk.list("/backups").filter((name) => name !== "quorate-cluster");
  }
}

test("the first backup is made at once, then one per interval, and old ones are removed", () => {
  const bench = new Bench(1);
  const backups = bench.backups();
  assert.ok(Number.isNaN(backups.ageSeconds));
  backups.start();
  for (let hour = 0; hour < 5; hour++) {
    bench.cluster.world.runFor(HOUR_MS / 2);
    bench.write(`of hour ${hour}`);
    assert.ok(backups.ageSeconds <= 1801, `${backups.ageSeconds}`);
    bench.cluster.world.runFor(HOUR_MS / 2);
  }
  bench.cluster.world.runFor(HOUR_MS / 4);
  const revisions = bench.names().map((name) => /-r(\d+)\.db$/.exec(name)?.[1]);
  assert.equal(revisions.length, 3, "the oldest are gone");
  assert.deepEqual(revisions, [...revisions].sort());
  assert.equal(backups.results.with("good").value, 6);
  for (const name of bench.names()) {
    assert.match(name, /^c-a-\d{8}T\d{6}Z-r\d+\.db$/);
    assert.equal(tryRestoreHere(bench.disk, `/backups/${name}`), null);
  }
});

test("after a restart the next backup is made when it is due", () => {
  const bench = new Bench(2);
  assert.equal(bench.run(bench.backups()), null);
  bench.cluster.world.runFor(HOUR_MS / 4);
  const again = bench.backups();
  again.start();
  assert.ok(again.ageSeconds >= 900 && again.ageSeconds < 905, `${again.ageSeconds}`);
  bench.cluster.world.runFor(HOUR_MS / 2);
  assert.equal(bench.names().length, 1);
  bench.cluster.world.runFor(HOUR_MS / 2);
  assert.equal(bench.names().length, 2);
});

test("after the clock was ahead, new backups are kept and the wrongly dated ones go first", () => {
  const bench = new Bench(8);
  bench.aheadMs = YEAR_MS;
  const backups = bench.backups(0xcn, 2);
  backups.start();
  bench.cluster.world.runFor(1.5 * HOUR_MS);
  const ahead = bench.names();
  assert.equal(ahead.length, 2);
  bench.aheadMs = 0;
  const newest = (): string => {
    bench.write("new");
    bench.cluster.world.runFor(HOUR_MS);
    const added = bench.names().filter((name) => name.endsWith(`-r${bench.member.revision}.db`));
    assert.equal(added.length, 1, `the new backup is there: ${bench.names()}`);
    assert.ok(backups.ageSeconds > 1000 && backups.ageSeconds < 3600, `${backups.ageSeconds}`);
    return added[0]!;
  };
  const first = newest();
  assert.deepEqual(bench.names().sort(), [first, ahead[1]].sort());
  const second = newest();
  assert.deepEqual(bench.names().sort(), [first, second].sort());
});

test("after the clock was ahead and a restart, the next backup does not wait for that time", () => {
  const bench = new Bench(9);
  bench.aheadMs = YEAR_MS;
  assert.equal(bench.run(bench.backups()), null);
  bench.aheadMs = 0;
  const again = bench.backups();
  again.start();
  assert.ok(Number.isNaN(again.ageSeconds), "nobody knows how old that backup is");
  bench.cluster.world.runFor(HOUR_MS / 2);
  assert.equal(bench.names().length, 2);
  assert.ok(again.ageSeconds > 1000 && again.ageSeconds < 3600, `${again.ageSeconds}`);
});

test("the directory of another cluster is not touched", () => {
  const bench = new Bench(3);
  assert.equal(bench.run(bench.backups()), null);
  const before = bench.names();
  const failure = bench.run(bench.backups(0xdn));
  assert.match(failure ?? "", /is that of cluster c, this is another/);
  assert.deepEqual(bench.names(), before);
});

test("a backup that cannot be restored is removed, and the good ones are kept", () => {
  const bench = new Bench(4);
  const backups = bench.backups();
  assert.equal(bench.run(backups), null);
  const before = bench.names();
  bench.verdict = "page 7 is damaged";
  assert.equal(bench.run(backups), "the trial restore failed: page 7 is damaged");
  assert.deepEqual(bench.names(), before);
  assert.equal(backups.results.with("failed").value, 1);
  assert.ok(bench.lines.includes("backup failed the trial restore failed: page 7 is damaged"));
});

test("a full disk: the failure is reported, the partial file removed, and a retry works", () => {
  const bench = new Bench(5);
  const backups = bench.backups();
  const open = bench.disk.open.bind(bench.disk);
  bench.disk.open = (path, options) => {
    const file = open(path, options);
    if (path.endsWith(".part")) {
      file.write = (_bytes, _position, done) => done(new Error("ENOSPC: no space left on device"));
    }
    return file;
  };
  assert.match(bench.run(backups) ?? "", /no space left/);
  assert.deepEqual(bench.names(), []);
  assert.ok(Number.isNaN(backups.ageSeconds));
  bench.disk.open = open;
  assert.equal(bench.run(backups), null);
  assert.equal(bench.names().length, 1);
});

test("no backup is begun without room for it and its trial restore", () => {
  const bench = new Bench(7);
  const backups = bench.backups();
  bench.cluster.world.machine(1n).disk.roomBytes = 64 << 20;
  assert.match(bench.run(backups) ?? "", /no room for a backup and its trial restore: it takes /);
  assert.deepEqual(bench.names(), []);
  bench.cluster.world.machine(1n).disk.roomBytes = 65 << 20;
  assert.equal(bench.run(backups), null);
});

test("the partial file of a crash is removed before the next backup", () => {
  const bench = new Bench(6);
  bench.disk.makeDirectory("/backups");
  bench.disk.open("/backups/c-a-20200101T000000Z-r9.db.part", { mode: "create" }).close();
  assert.equal(bench.run(bench.backups()), null);
  assert.equal(bench.names().length, 1);
});

test("a backup's name contains its member and its time", () => {
  const unixMs = Date.UTC(2026, 10, 28, 3, 15, 7);
  const name = backupName("cdf8-8e9e-", unixMs, 4711);
  assert.equal(name, "cdf8-8e9e-20261128T031507Z-r4711.db");
  assert.deepEqual(readBackupName(name, "cdf8-8e9e-"), { name, unixMs, revision: 4711 });
  for (const other of ["cdf8-8e9e-other.db", `${name}.part`, name.replace("2026", "20x6")]) {
    assert.equal(readBackupName(other, "cdf8-8e9e-"), undefined, other);
  }
});

test("while the directory does not respond, nothing touches it", () => {
  const bench = new Bench(9);
  bench.isHanging = true;
  const backups = bench.backups();
  backups.start();
  bench.cluster.world.runFor(2 * HOUR_MS);
  assert.ok(!bench.disk.exists("/backups"));
  bench.isHanging = false;
  for (const done of bench.waiting.splice(0)) done();
  bench.cluster.world.runFor(HOUR_MS / 2);
  assert.equal(bench.names().length, 1);
});

test("a member without access to the directory goes on, and makes its backup when it has it", () => {
  const bench = new Bench(10);
  const backups = bench.backups();
  const { disk } = bench;
  const list = disk.list.bind(disk);
  const refuse = (): never => {
    throw new Error("open /backups: permission denied");
  };
  disk.makeDirectory("/backups");
  disk.list = refuse;
  backups.start();
  bench.cluster.world.runFor(HOUR_MS / 4);
  assert.ok(bench.lines.includes("backup failed open /backups: permission denied"));
  disk.list = list;
  bench.cluster.world.runFor(HOUR_MS / 4);
  assert.equal(bench.names().length, 1);
});

test("a file that cannot be closed is no backup, and the member goes on", () => {
  const bench = new Bench(11);
  const open = bench.disk.open.bind(bench.disk);
  bench.disk.open = (path, options) => {
    const file = open(path, options);
    if (!path.endsWith(".part")) return file;
    const close = file.close.bind(file);
    file.close = () => {
      close();
      throw new Error("EDQUOT: disk quota exceeded");
    };
    return file;
  };
  assert.match(bench.run(bench.backups()) ?? "", /quota exceeded/);
  assert.deepEqual(bench.names(), []);
});

test("an unreadable page fails the backup, and the member goes on", () => {
  const bench = new Bench(1);
  const { world } = bench.cluster;
  const backups = bench.backups();
  world.runFor(10_000);
  // The first read is that of the directory's mark.
  world.machine(1n).disk.failAt("read", 2, "EIO");
  assert.match(bench.run(backups) ?? "", /EIO.*snap\/db/);
  assert.deepEqual(bench.names(), []);
  bench.write("second");
  assert.equal(bench.run(backups), null);
});
