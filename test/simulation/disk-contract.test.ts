// Runs the same contract tests against the real and the simulated `Disk`, so that they cannot
// drift.

import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { mkdtempSync, rmSync, statSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { describe, it } from "node:test";
import type { Disk, File } from "../../src/io/io.ts";
import { NodeClock } from "../../src/io/node-clock.ts";
import { NodeDisk } from "../../src/io/node-disk.ts";
import { SimDisk } from "./sim-disk.ts";
import { SimRandom } from "./sim-random.ts";

const text = (value: string): Uint8Array => new TextEncoder().encode(value);
const writeAsync = (file: File, bytes: Uint8Array, position: number): Promise<void> =>
  new Promise((resolve, reject) => {
    file.write(bytes, position, (error) => (error === null ? resolve() : reject(error)));
  });
const syncAsync = (file: File): Promise<void> =>
  new Promise((resolve, reject) => {
    file.sync((error) => (error === null ? resolve() : reject(error)));
  });

function content(file: File): string {
  const target = new Uint8Array(file.sizeBytes());
  assert.equal(file.read(target, 0), target.length);
  return new TextDecoder().decode(target);
}

function diskSuite(name: string, makeDisk: () => { disk: Disk; root: string; end(): void }): void {
  const withDisk = (body: (disk: Disk, root: string) => Promise<void> | void) => async () => {
    const { disk, root, end } = makeDisk();
    try {
      await body(disk, root);
    } finally {
      end();
    }
  };

  describe(name, () => {
    it(
      "creates, writes and reads a file",
      withDisk(async (disk, root) => {
        const path = `${root}/a`;
        const file = disk.open(path, { mode: "create" });
        assert.equal(file.path, path);
        file.writeBlocking(text("hello"), 0);
        await writeAsync(file, text("world"), 7);
        await syncAsync(file);
        file.syncBlocking();
        assert.equal(content(file), "hello\0\0world");
        file.truncate(3);
        assert.equal(content(file), "hel");
        file.truncate(5);
        assert.equal(content(file), "hel\0\0");
        file.close();
        const again = disk.open(path, { mode: "read" });
        assert.equal(content(again), "hel\0\0");
        assert.equal(again.read(new Uint8Array(10), 3), 2);
        assert.equal(again.read(new Uint8Array(10), 99), 0);
        again.close();
      }),
    );

    it(
      "readCached reads from the page cache, and fails past the end of the file",
      withDisk((disk, root) => {
        const file = disk.open(`${root}/a`, { mode: "create" });
        file.writeBlocking(text("hello"), 0);
        const target = text(".....");
        assert.ok(file.readCached(target.subarray(1, 4), 2));
        assert.deepEqual(target, text(".llo."));
        assert.ok(file.readCached(target, 0, 3, 5));
        assert.deepEqual(target, text(".llhe"));
        for (const position of [1, 5, 2 ** 32]) assert.ok(!file.readCached(target, position));
        file.close();
      }),
    );

    it(
      "performs large durable writes",
      withDisk(async (disk, root) => {
        const file = disk.open(`${root}/a`, { mode: "create", durable: true });
        const large = new Uint8Array(1_000_003).map((_, at) => at * 7);
        await Promise.all([writeAsync(file, large, 10), writeAsync(file, text("0123456789"), 0)]);
        // Prefetching past the end of the file is allowed.
        await new Promise<void>((done) => file.prefetch(10, 3_000_000, done));
        const back = new Uint8Array(large.length);
        file.read(back, 10);
        assert.deepEqual(back, large);
        file.close();
      }),
    );

    it(
      "reports ENOENT and EEXIST according to the open mode",
      withDisk((disk, root) => {
        const path = `${root}/a`;
        const code = (expected: string) => (error: unknown) =>
          (error as { code?: string }).code === expected;
        assert.throws(() => disk.open(path, { mode: "read" }), code("ENOENT"));
        assert.throws(() => disk.open(path, { mode: "write" }), code("ENOENT"));
        disk.open(path, { mode: "create" }).close();
        assert.throws(() => disk.open(path, { mode: "create" }), code("EEXIST"));
        assert.throws(() => disk.list(`${root}/nowhere`), code("ENOENT"));
        assert.throws(() => disk.rename(`${root}/no`, `${root}/b`), code("ENOENT"));
        assert.throws(() => disk.open(`${root}/no/b`, { mode: "create" }), code("ENOENT"));
      }),
    );

    it(
      "creates, lists and removes directories",
      withDisk(async (disk, root) => {
        disk.makeDirectory(`${root}/x/y`);
        disk.makeDirectory(`${root}/x/y`);
        assert.ok(disk.isDirectory(`${root}/x/y`));
        for (const name of ["b", "a", "B", "a1"]) {
          disk.open(`${root}/x/y/${name}`, { mode: "create" }).close();
        }
        assert.deepEqual(disk.list(`${root}/x/y`), ["B", "a", "a1", "b"]);
        assert.ok(!disk.isDirectory(`${root}/x/y/a`));
        disk.syncDirectory(`${root}/x/y`);
        await new Promise((resolve) => disk.syncDirectory(`${root}/x`, resolve));
        disk.rename(`${root}/x/y`, `${root}/z`);
        assert.ok(!disk.exists(`${root}/x/y`));
        assert.deepEqual(disk.list(`${root}/z`), ["B", "a", "a1", "b"]);
        disk.remove(`${root}/z`);
        disk.remove(`${root}/z`);
        assert.deepEqual(disk.list(root), ["x"]);
        disk.open(`${root}/x`, { mode: "read" }).close();
      }),
    );

    it(
      "replaces a file on rename, while open handles still refer to the old file",
      withDisk((disk, root) => {
        const old = disk.open(`${root}/old`, { mode: "create" });
        old.writeBlocking(text("old"), 0);
        const fresh = disk.open(`${root}/new`, { mode: "create" });
        fresh.writeBlocking(text("fresh"), 0);
        disk.rename(`${root}/new`, `${root}/old`);
        assert.equal(content(old), "old");
        const reread = disk.open(`${root}/old`, { mode: "write" });
        assert.equal(content(reread), "fresh");
        for (const file of [old, fresh, reread]) file.close();
        assert.deepEqual(disk.list(root), ["old"]);
      }),
    );

    it(
      "truncates an open file after it has been unlinked",
      withDisk(async (disk, root) => {
        const file = disk.open(`${root}/a`, { mode: "create" });
        file.truncate(10 << 20);
        disk.remove(`${root}/a`);
        assert.equal(
          await new Promise((resolve) => file.truncateGradually(9 << 20, resolve)),
          null,
        );
        assert.equal(file.sizeBytes(), 9 << 20);
        const emptied = new Promise((resolve) => file.truncateGradually(0, resolve));
        assert.throws(() => file.close(), /in flight/);
        assert.equal(await emptied, null);
        assert.equal(file.sizeBytes(), 0);
        file.close();
      }),
    );

    it(
      "allocates the blocks of a file, and keeps its contents",
      withDisk((disk, root) => {
        const file = disk.open(`${root}/a`, { mode: "create" });
        file.writeBlocking(Uint8Array.of(7), 0);
        file.allocate(1 << 20);
        file.allocate(10);
        const read = new Uint8Array(2).fill(1);
        file.read(read, 0);
        assert.deepEqual([file.sizeBytes(), ...read], [1 << 20, 7, 0]);
        assert.ok(file.allocatedBytes() >= 1 << 20);
        file.close();
      }),
    );

    it(
      "reserves blocks beyond the end of a file, and keeps them when the file is extended",
      withDisk((disk, root) => {
        const file = disk.open(`${root}/a`, { mode: "create" });
        file.writeBlocking(Uint8Array.of(7), 0);
        assert.ok(file.reserve(0, 1 << 20));
        assert.equal(file.sizeBytes(), 1);
        file.truncate(8192);
        assert.ok(file.allocatedBytes() >= 1 << 20);
        file.truncate(4096);
        assert.ok(file.allocatedBytes() < 1 << 20);
        file.close();
      }),
    );

    it(
      "locks a file or a directory",
      withDisk((disk, root) => {
        disk.open(`${root}/a`, { mode: "create" }).close();
        for (const path of [`${root}/a`, root]) {
          const mode = path === root ? "read" : "write";
          const first = disk.open(path, { mode });
          const second = disk.open(path, { mode });
          assert.equal(first.tryLock("exclusive"), true);
          assert.equal(first.tryLock("exclusive"), true);
          assert.equal(second.tryLock("exclusive"), false);
          assert.equal(second.tryLock("shared"), false);
          assert.equal(first.tryLock("shared"), true);
          assert.equal(second.tryLock("shared"), true);
          assert.equal(second.tryLock("exclusive"), false);
          first.close();
          assert.equal(second.tryLock("exclusive"), true);
          second.close();
        }
      }),
    );

    it(
      "rejects close while a write is in flight",
      withDisk(async (disk, root) => {
        const file = disk.open(`${root}/a`, { mode: "create" });
        const pending = writeAsync(file, text("x"), 0);
        assert.throws(() => file.close(), /in flight/);
        await pending;
        file.close();
      }),
    );
  });
}

diskSuite("NodeDisk", () => {
  const root = mkdtempSync(join(tmpdir(), "disk-contract-"));
  return { disk: new NodeDisk(), root, end: () => rmSync(root, { recursive: true, force: true }) };
});

diskSuite("SimDisk", () => {
  const disk = new SimDisk({ clock: new NodeClock(), random: new SimRandom(1) });
  disk.makeDirectory("/root");
  return { disk, root: "/root", end: () => {} };
});

describe("NodeDisk on the host file system", () => {
  const disk = new NodeDisk();
  const inFolder = async (body: (root: string) => Promise<void> | void): Promise<void> => {
    const root = mkdtempSync(join(tmpdir(), "disk-contract-"));
    try {
      await body(root);
    } finally {
      rmSync(root, { recursive: true, force: true });
    }
  };

  it("includes the operation, path and reason in errors, even for open handles", () =>
    inFolder(async (root) => {
      disk.open(`${root}/a`, { mode: "create" }).close();
      const file = disk.open(`${root}/a`, { mode: "read" });
      const text = { message: `write ${root}/a: bad file descriptor` };
      assert.throws(() => file.writeBlocking(new Uint8Array(1), 0), text);
      await assert.rejects(writeAsync(file, new Uint8Array(1), 0), text);
      file.close();
      const beneathFile = `${root}/a/b`;
      const notDirectory = { message: `mkdir ${beneathFile}: not a directory` };
      assert.throws(() => disk.makeDirectory(beneathFile), notDirectory);
      assert.throws(() => disk.makeDirectory(`${root}/a`), {
        message: `mkdir ${root}/a: file exists`,
      });
    }));

  it("gives files the mode 0600 and directories 0700 by default", () =>
    inFolder((root) => {
      const mode = (path: string): number => statSync(path).mode & 0o777;
      disk.open(`${root}/a`, { mode: "create" }).close();
      disk.open(`${root}/b`, { mode: "create", permissions: 0o640 }).close();
      disk.makeDirectory(`${root}/c/d`);
      assert.equal(mode(`${root}/a`), 0o600);
      assert.equal(mode(`${root}/b`), 0o640 & ~process.umask());
      assert.equal(mode(`${root}/c`), 0o700);
      assert.equal(mode(`${root}/c/d`), 0o700);
    }));

  it("cannot lock a file that another process has locked, until that process exits", () =>
    inFolder(async (root) => {
      const path = `${root}/a`;
      const file = disk.open(path, { mode: "create" });
      const holder = spawn("flock", ["-x", path, "sh", "-c", "echo held; read line"]);
      await new Promise((resolve) => holder.stdout.once("data", resolve));
      assert.equal(file.tryLock("exclusive"), false);
      holder.stdin.end("\n");
      await new Promise((resolve) => holder.once("close", resolve));
      assert.equal(file.tryLock("exclusive"), true);
      file.close();
    }));
});
