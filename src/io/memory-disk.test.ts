import assert from "node:assert/strict";
import { test } from "node:test";
import { SimRandom } from "../../test/simulation/sim-random.ts";
import { MemoryDisk } from "./memory-disk.ts";

const bytes = (...values: number[]) => Uint8Array.from(values);

test("a file keeps written bytes and reads zeros in gaps", () => {
  const disk = new MemoryDisk();
  disk.makeDirectory("/a/b");
  const file = disk.open("/a/b/f", { mode: "create" });
  file.writeBlocking(bytes(1, 2), 3);
  file.truncate(8);
  const all = new Uint8Array(10).fill(9);
  assert.equal(file.read(all, 0), 8);
  assert.deepEqual(all, bytes(0, 0, 0, 1, 2, 0, 0, 0, 9, 9));
  file.truncate(4);
  file.truncate(6);
  assert.equal(file.read(all, 2), 4);
  assert.deepEqual(all.subarray(0, 4), bytes(0, 1, 0, 0));
});

test("files can be listed, renamed and removed", () => {
  const disk = new MemoryDisk();
  disk.makeDirectory("/a/b");
  disk.open("/a/b/f", { mode: "create" }).writeBlocking(bytes(7), 0);
  disk.open("/a/g", { mode: "create" }).close();
  disk.rename("/a/b", "/a/c");
  assert.deepEqual(disk.list("/a"), ["c", "g"]);
  assert.equal(disk.open("/a/c/f", { mode: "read" }).sizeBytes(), 1);
  assert.throws(() => disk.open("/a/b/f", { mode: "read" }), { code: "ENOENT" });
  assert.throws(() => disk.open("/a/g", { mode: "create" }), { code: "EEXIST" });
  disk.remove("/a/c");
  assert.deepEqual(disk.list("/a"), ["g"]);
});

test("an overlay behaves like a copy and leaves the base disk unchanged", () => {
  const original = new MemoryDisk();
  original.makeDirectory("/a/b");
  const content = Uint8Array.from({ length: 20_000 }, (_, at) => at % 251);
  original.open("/a/b/f", { mode: "create" }).writeBlocking(content, 0);
  const random = new SimRandom(1);
  for (let round = 0; round < 50; round++) {
    const disk = new MemoryDisk();
    disk.overlay(original, "/a");
    const copy = new MemoryDisk();
    const plain = copy.open("/f", { mode: "create" });
    plain.writeBlocking(content, 0);
    const overlaid = disk.open("/a/b/f", { mode: "write" });
    for (let change = 0; change < 10; change++) {
      const position = random.below(25_000);
      const data = new Uint8Array(random.below(9000)).fill(round + change);
      for (const file of [overlaid, plain]) {
        if (change % 3 === 2) file.truncate(position);
        else file.writeBlocking(data, position);
      }
      const [left, right] = [new Uint8Array(40_000), new Uint8Array(40_000)];
      assert.equal(overlaid.read(left, position % 999), plain.read(right, position % 999));
      assert.deepEqual(left, right);
    }
  }
  const after = new Uint8Array(content.length);
  original.open("/a/b/f", { mode: "read" }).read(after, 0);
  assert.deepEqual(after, content);
});

test("relative paths resolve against the current directory", () => {
  const disk = new MemoryDisk();
  disk.makeDirectory("a/b");
  assert.deepEqual(disk.list("a"), ["b"]);
});

test("a lock has either one exclusive holder or several shared holders", () => {
  const disk = new MemoryDisk();
  const one = disk.open("/f", { mode: "create" });
  const two = disk.open("/f", { mode: "write" });
  assert.deepEqual([one.tryLock("exclusive"), two.tryLock("shared")], [true, false]);
  one.close();
  assert.deepEqual([two.tryLock("shared"), two.tryLock("exclusive")], [true, true]);
});
