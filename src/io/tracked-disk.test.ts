import assert from "node:assert/strict";
import { mkdirSync, mkdtempSync, readdirSync, renameSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { test } from "node:test";
import { temporaryDirectory } from "../../test/support/temporary-directory.ts";
import { NodeDisk } from "./node-disk.ts";
import { TrackedDisk } from "./tracked-disk.ts";

/** Large enough that a prefetch takes several reads. */
const FILE_BYTES = 8 << 20;

test("release closes a file after its I/O, and its owner can no longer use it", async (t) => {
  const directory = mkdtempSync(join(tmpdir(), "quorate-tracked-disk-"));
  t.after(() => rmSync(directory, { recursive: true }));
  const path = join(directory, "file");
  const disk = new TrackedDisk(new NodeDisk());
  // An embedded member wraps the disk once more when it boots.
  const file = new TrackedDisk(disk).open(path, { mode: "create" });
  const calls: string[] = [];
  file.truncate(FILE_BYTES);
  file.write(Uint8Array.of(1), 0, () => calls.push("write"));
  file.prefetch(0, FILE_BYTES, () => calls.push("prefetch"));

  const released = [disk.release(), disk.release()];
  file.write(Uint8Array.of(2), 0, () => calls.push("late write"));
  file.close();
  assert.deepEqual(disk.openPaths, [path]);
  await Promise.all(released);

  assert.deepEqual([disk.openPaths, calls], [[], []]);
  const once = { started: 1, completed: 1 };
  assert.deepEqual(disk.activityIn(directory), { writes: once, reads: once });
  assert.throws(() => file.read(new Uint8Array(1), 0), /has stopped/);
  assert.throws(() => disk.open(path, { mode: "read" }), /has stopped/);
});

test("a file counts as deleted only if another program has removed its last name", (t) => {
  const root = temporaryDirectory("deleted", t);
  const path = join(root, "db");
  const disk = new TrackedDisk(new NodeDisk());
  t.after(() => disk.release());
  const create = (name: string) => disk.open(join(root, name), { mode: "create" });
  create("db");
  disk.remove(path);
  assert.ok(!disk.wasDeleted(path), "removed by its owner");
  create("db");
  create("copy");
  disk.rename(join(root, "copy"), path);
  assert.ok(!disk.wasDeleted(path), "replaced by its owner");
  renameSync(path, `${path}.moved`);
  assert.ok(!disk.wasDeleted(path), "moved");
  writeFileSync(path, "another file");
  renameSync(path, `${path}.moved`);
  assert.ok(disk.wasDeleted(path));
});

test("a guarded disk changes nothing in a directory that has taken the place of its own", (t) => {
  const parent = temporaryDirectory("guard", t);
  const root = join(parent, "member");
  const disk = new TrackedDisk(new NodeDisk());
  disk.makeDirectory(root);
  disk.guard(root);
  t.after(() => disk.unguard());
  disk.open(`${root}/db`, { mode: "create" }).close();

  renameSync(root, `${root}.hidden`);
  mkdirSync(root);
  writeFileSync(`${root}/db`, "the volume's data");
  const changes = [
    () => disk.open(`${root}/db`, { mode: "write" }),
    () => disk.open(`${root}/new`, { mode: "create" }),
    () => disk.makeDirectory(`${root}/new`),
    () => disk.rename(`${root}/db`, `${root}/new`),
    () => disk.remove(`${root}/db`),
  ];
  for (const change of changes) assert.throws(change, /no longer this member's directory/);
  assert.deepEqual(readdirSync(root), ["db"]);
  // Backups go elsewhere.
  disk.open(`${parent}/backup`, { mode: "create" }).close();
});
