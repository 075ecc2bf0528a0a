import assert from "node:assert/strict";
import { describe, it } from "node:test";
import type { File } from "../../src/io/io.ts";
import { contentOf } from "./content-of.ts";
import { PowerLoss, SimDisk, type SimDiskOptions } from "./sim-disk.ts";
import { SimRandom } from "./sim-random.ts";
import { SimWorld } from "./world.ts";

const fill = (length: number, value: number): Uint8Array => new Uint8Array(length).fill(value);

interface Fixture {
  world: SimWorld;
  disk: SimDisk;
}

function setUp(seed: number, options: Partial<SimDiskOptions> = {}): Fixture {
  const world = new SimWorld(seed);
  const { clock } = world.machine(1n).start();
  const disk = new SimDisk({ clock, random: new SimRandom(seed), ...options });
  disk.makeDirectory("/d");
  disk.syncDirectory("/");
  return { world, disk };
}

function durableFile(disk: SimDisk, path: string, options: { durable?: boolean } = {}): File {
  const file = disk.open(path, { mode: "create", ...options });
  disk.syncDirectory("/d");
  return file;
}

/**
 * Runs `act` on a file of two zeroed sectors and crashes, once per seed. Returns the distinct
 * outcomes, with one character per sector: "0" for zeros, "1" for ones and "?" for garbage.
 */
function outcomes(act: (file: File, setUp: Fixture) => void, count = 200): Set<string> {
  const seen = new Set<string>();
  for (let seed = 0; seed < count; seed++) {
    const fixture = setUp(seed);
    const file = durableFile(fixture.disk, "/d/a");
    file.writeBlocking(fill(1024, 0), 0);
    file.syncBlocking();
    act(file, fixture);
    fixture.disk.crash();
    const bytes = contentOf(fixture.disk, "/d/a");
    const sectors = [bytes.subarray(0, 512), bytes.subarray(512)].map((sector) =>
      sector.every((byte) => byte === 1) ? "1" : sector.every((byte) => byte === 0) ? "0" : "?",
    );
    seen.add(sectors.join(""));
  }
  return seen;
}

describe("SimDisk on power loss", () => {
  it("keeps, loses, tears or garbles an unsynced write", () => {
    const seen = outcomes((file) => file.writeBlocking(fill(1024, 1), 0));
    for (const expected of ["11", "00", "10", "01", "1?", "?1", "??"]) {
      assert.ok(seen.has(expected), `${expected} never happened: ${[...seen]}`);
    }
  });

  it("keeps synced writes", () => {
    const seen = outcomes((file) => {
      file.writeBlocking(fill(1024, 1), 0);
      file.syncBlocking();
    });
    assert.deepEqual([...seen], ["11"]);
  });

  it("may lose a write until the sync that covers it has finished", () => {
    const seen = outcomes((file, { world }) => {
      file.writeBlocking(fill(1024, 1), 0);
      file.sync(() => assert.fail("the sync must not have completed yet"));
      world.runFor(0.01);
    });
    assert.ok(seen.has("00") && seen.has("11"));
    const finished = outcomes((file, { world }) => {
      file.writeBlocking(fill(1024, 1), 0);
      let done = false;
      file.sync(() => (done = true));
      assert.ok(world.runUntil(() => done));
    });
    assert.deepEqual([...finished], ["11"]);
  });

  it("may lose a write that was still in flight when the sync started", () => {
    const seen = outcomes((file, { world, disk }) => {
      disk.writeMs = [5, 6];
      disk.syncMs = [1, 2];
      file.write(fill(1024, 1), 0, () => {});
      let done = false;
      file.sync(() => (done = true));
      world.runUntil(() => done);
      world.runFor(10);
    });
    assert.ok(seen.has("00"));
  });

  it("may lose an O_DSYNC write until it has completed", () => {
    for (const [waitMs, isDurable] of [
      [0.01, false],
      [5, true],
    ] as const) {
      const seen = new Set<number>();
      for (let seed = 0; seed < 100; seed++) {
        const { world, disk } = setUp(seed);
        const file = durableFile(disk, "/d/a", { durable: true });
        file.write(fill(8, 1), 0, () => {});
        world.runFor(waitMs);
        disk.crash();
        seen.add(contentOf(disk, "/d/a")[0] ?? 0);
      }
      assert.equal(seen.has(0), !isDurable);
      assert.ok(seen.has(1));
    }
  });

  it("keeps or loses each write independently", () => {
    const seen = outcomes((file) => {
      file.writeBlocking(fill(512, 1), 0);
      file.writeBlocking(fill(512, 1), 512);
    });
    for (const expected of ["11", "00", "10", "01"]) assert.ok(seen.has(expected));
  });

  it("may lose unsynced directory entries, and keeps or loses a rename atomically", () => {
    const seen = new Set<string>();
    for (let seed = 0; seed < 100; seed++) {
      const { disk } = setUp(seed);
      durableFile(disk, "/d/old").close();
      disk.open("/d/created", { mode: "create" }).close();
      disk.rename("/d/old", "/d/new");
      disk.crash();
      seen.add(disk.list("/d").join());
    }
    const expected = ["created,new", "created,old", "new", "old"];
    assert.deepEqual([...seen].sort(), expected);
  });

  it("keeps a synced removal, and may undo an unsynced removal", () => {
    for (let seed = 0; seed < 20; seed++) {
      const { disk } = setUp(seed);
      durableFile(disk, "/d/a").close();
      durableFile(disk, "/d/b").close();
      disk.remove("/d/a");
      disk.syncDirectory("/d");
      disk.remove("/d/b");
      disk.crash();
      assert.ok(!disk.exists("/d/a"));
    }
    const survivors = new Set<boolean>();
    for (let seed = 0; seed < 50; seed++) {
      const { disk } = setUp(seed);
      durableFile(disk, "/d/b").close();
      disk.remove("/d/b");
      disk.crash();
      survivors.add(disk.exists("/d/b"));
    }
    assert.equal(survivors.size, 2);
  });

  it("keeps the entries that existed when a completed directory sync started", () => {
    const seen = new Set<string>();
    for (let seed = 0; seed < 50; seed++) {
      const { world, disk } = setUp(seed);
      disk.open("/d/before", { mode: "create" }).close();
      let done = false;
      disk.syncDirectory("/d", () => (done = true));
      disk.open("/d/after", { mode: "create" }).close();
      disk.syncDirectory("/d", () => {});
      world.runUntil(() => done, 10);
      disk.crash();
      seen.add(disk.list("/d").join());
    }
    assert.deepEqual([...seen].sort(), ["after,before", "before"]);
  });

  it("releases locks and closes files", () => {
    const { world, disk } = setUp(1);
    const file = durableFile(disk, "/d/a");
    assert.ok(file.tryLock("exclusive"));
    file.write(fill(8, 1), 0, () => assert.fail("called after a crash"));
    disk.crash();
    world.runFor(100);
    assert.throws(() => file.writeBlocking(fill(8, 1), 0), /before the crash/);
    assert.ok(disk.open("/d/a", { mode: "write" }).tryLock("exclusive"));
  });

  it("crashedCopy returns a post-crash image without affecting the disk", () => {
    const { world, disk } = setUp(1);
    const file = durableFile(disk, "/d/a");
    file.writeBlocking(fill(512, 1), 0);
    const sizes = new Set<number>();
    const { clock } = world.machine(2n).start();
    for (let seed = 0; seed < 50; seed++) {
      const copy = disk.crashedCopy(clock, new SimRandom(seed));
      sizes.add(contentOf(copy, "/d/a").length);
    }
    assert.deepEqual([...sizes].sort(), [0, 512]);
    file.writeBlocking(fill(512, 1), 512);
    assert.equal(contentOf(disk, "/d/a").length, 1024);
  });
});

describe("SimDisk when the process is killed", () => {
  it("keeps written data, and finishes or drops operations in progress", () => {
    const sizes = new Set<number>();
    for (let seed = 0; seed < 50; seed++) {
      const { disk } = setUp(seed);
      const file = disk.open("/d/a", { mode: "create" });
      file.writeBlocking(fill(512, 1), 0);
      file.write(fill(512, 1), 512, () => assert.fail("called after a crash"));
      disk.kill();
      sizes.add(contentOf(disk, "/d/a").length);
    }
    assert.deepEqual([...sizes].sort(), [1024, 512]);
  });
});

describe("SimDisk with injected faults", () => {
  it("fails the nth call of a given operation, or of any operation, once", () => {
    const { disk } = setUp(1);
    const file = durableFile(disk, "/d/a");
    disk.failAt("write", 2, "ENOSPC");
    file.writeBlocking(fill(8, 1), 0);
    assert.throws(() => file.writeBlocking(fill(8, 1), 0), { code: "ENOSPC" });
    file.writeBlocking(fill(8, 1), 0);
    disk.failAt("any", 1, "EIO");
    assert.throws(() => file.read(new Uint8Array(1), 0), { code: "EIO" });
    assert.equal(file.read(new Uint8Array(1), 0), 1);
  });

  it("leaves a short write that ends at a sector boundary when a write fails", () => {
    const ends = new Set<number>();
    for (let seed = 0; seed < 50; seed++) {
      const { disk } = setUp(seed);
      const file = durableFile(disk, "/d/a");
      file.writeBlocking(fill(100, 1), 0);
      disk.failAt("write", 1, "ENOSPC");
      assert.throws(() => file.writeBlocking(fill(1000, 1), 100), { code: "ENOSPC" });
      ends.add(file.sizeBytes());
    }
    const ascending = [...ends].sort((a, b) => a - b);
    assert.deepEqual(ascending, [100, 512, 1024, 1100]);
  });

  it("reports asynchronous failures to the callback", () => {
    const { world, disk } = setUp(1);
    const file = durableFile(disk, "/d/a");
    const seen: string[] = [];
    disk.failAt("write", 1, "ENOSPC");
    disk.failAt("sync", 1, "EIO");
    file.write(fill(8, 1), 0, (error) => seen.push(`write ${(error as { code?: string }).code}`));
    world.runFor(10);
    file.sync((error) => seen.push(`sync ${(error as { code?: string }).code}`));
    world.runFor(10);
    assert.deepEqual(seen, ["write ENOSPC", "sync EIO"]);
  });

  it("may lose data after a failed sync, even if a later sync succeeds", () => {
    const seen = outcomes((file, { disk }) => {
      file.writeBlocking(fill(1024, 1), 0);
      disk.failAt("sync", 1, "EIO");
      assert.throws(() => file.syncBlocking(), { code: "EIO" });
      file.syncBlocking();
    });
    assert.ok(seen.has("00"));
  });

  it("fails all operations after a power loss", () => {
    const { world, disk } = setUp(1);
    const file = durableFile(disk, "/d/a");
    disk.losePowerAt(2);
    file.write(fill(8, 1), 0, () => assert.fail("called after a power loss"));
    assert.throws(() => file.writeBlocking(fill(8, 1), 0), PowerLoss);
    assert.throws(() => disk.list("/d"), PowerLoss);
    world.runFor(10);
    disk.crash();
    assert.deepEqual(disk.list("/d"), ["a"]);
  });

  it("detects buffers that change during a write, and overlapping writes", () => {
    const { world, disk } = setUp(1);
    const file = durableFile(disk, "/d/a");
    const bytes = fill(8, 1);
    file.write(bytes, 0, () => {});
    assert.throws(() => file.write(fill(8, 1), 4, () => {}), /overlap/);
    bytes[3] = 9;
    assert.throws(() => world.runFor(10), /changed/);
  });

  it("can flip a bit", () => {
    const { disk } = setUp(1);
    const file = durableFile(disk, "/d/a");
    file.writeBlocking(fill(2, 0), 0);
    file.syncBlocking();
    disk.flipBit("/d/a", 9);
    assert.deepEqual([...contentOf(disk, "/d/a")], [0, 2]);
    disk.crash();
    assert.deepEqual([...contentOf(disk, "/d/a")], [0, 2]);
  });
});
