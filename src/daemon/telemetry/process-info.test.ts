import assert from "node:assert/strict";
import { writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { test } from "node:test";
import { ManualClock } from "../../../test/support/manual-clock.ts";
import { temporaryDirectory } from "../../../test/support/temporary-directory.ts";
import { atIntervals, until } from "../../../test/support/until.ts";
import { LockedFile } from "../../io/locked-file.ts";
import { DiskMonitor, fileBackedRssBytes } from "./process-info.ts";

const root = temporaryDirectory("process-info");

test("each file system is listed once, and missing directories are omitted", async () => {
  const monitor = new DiskMonitor([tmpdir(), "", `${tmpdir()}/.`, "/does/not/exist"]);
  await until(() => monitor.poll().length > 0, atIntervals);
  const disks = monitor.poll();
  assert.deepEqual(
    disks.map(({ path }) => path),
    [tmpdir()],
  );
  assert.ok(disks[0]!.usedBytes > 0 && disks[0]!.usedBytes < disks[0]!.totalBytes);
});

test("locked file pages count as used memory, because the kernel cannot reclaim them", async () => {
  const lock = async (name: string, sizeBytes: number): Promise<LockedFile> => {
    const path = join(root, name);
    writeFileSync(path, new Uint8Array(sizeBytes));
    const file = new LockedFile(path, new ManualClock(), assert.fail);
    await new Promise<void>((done) => file.lock(done));
    return file;
  };
  // The first lock loads a native library, whose pages are reclaimable.
  const small = await lock("small", 4096);
  const beforeBytes = fileBackedRssBytes();
  const large = await lock("large", 6 << 20);
  assert.ok(fileBackedRssBytes() - beforeBytes < 3 << 20);
  large.close();
  small.close();
});

test("a hung backup mount is called once, and does not freeze the data disk's usage", async () => {
  const calls: string[] = [];
  const monitor = new DiskMonitor(["/data", "/backups"], async (path) => {
    calls.push(path);
    if (path === "/backups") await new Promise(() => {});
    return { device: 1, path, usedBytes: calls.length, totalBytes: 100 };
  });
  for (let count = 0; count < 3; count++) {
    await new Promise(setImmediate);
    monitor.poll();
  }
  await new Promise(setImmediate);
  assert.deepEqual(calls, ["/data", "/backups", "/data", "/data", "/data"]);
  assert.equal(monitor.poll()[0]!.usedBytes, 5);
});
