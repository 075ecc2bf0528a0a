// Operators archive and copy a member's files with ordinary tools. The member must not overwrite or
// truncate what they are reading. These tests need a real file system.

import assert from "node:assert/strict";
import * as fs from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { type TestContext, test } from "node:test";
import { silentLogger } from "../../../src/base/log.ts";
import { NodeClock } from "../../../src/io/node-clock.ts";
import { NodeDisk } from "../../../src/io/node-disk.ts";
import { Backend } from "../../../src/storage/backend.ts";
import { listSegments } from "../../../src/storage/wal/segment.ts";
import { Wal } from "../../../src/storage/wal/wal.ts";
import { openStore } from "../../support/run-storage.ts";
import { until } from "../../support/until.ts";

const disk = new NodeDisk({ isTemporary: true });
const clock = new NodeClock();
const onLinux = { skip: process.platform !== "linux" };

function scratch(t: TestContext): string {
  const directory = fs.mkdtempSync(join(tmpdir(), "quorate-copies-"));
  t.after(() => fs.rmSync(directory, { recursive: true }));
  return directory;
}

for (const how of ["hard-linked", "open"]) {
  test(`WAL segments that are ${how} are not reused`, onLinux, async (t) => {
    const root = scratch(t);
    const directory = join(root, "wal");
    const options = { disk, clock, log: silentLogger, directory, segmentBytes: 16_384 };
    const wal = Wal.create(options, /* metadata */ Uint8Array.of(8, 1, 16, 2));
    wal.purge(/* maxSegments */ 2);
    const archived = new Map<string, { file: string | number; content: Buffer }>();
    for (let index = 1; archived.size < 10; index++) {
      const entry = { index, term: 1, type: 0, data: new Uint8Array(1000).fill(index) } as const;
      assert.ifError(
        await new Promise((done) => wal.append([entry], undefined, /* mustSync */ true, done)),
      );
      for (const { name } of listSegments(disk, directory).slice(0, -1)) {
        if (archived.has(name)) continue;
        const path = join(directory, name);
        const file = how === "open" ? fs.openSync(path, "r") : join(root, name);
        if (typeof file === "string") fs.linkSync(path, file);
        else t.after(() => fs.closeSync(file));
        archived.set(name, { file, content: fs.readFileSync(path) });
      }
      wal.release(index);
    }
    wal.close();
    assert.ok(listSegments(disk, directory).length < archived.size, "old segments were released");
    for (const [name, { file, content }] of archived) {
      assert.ok(fs.readFileSync(file).equals(content), `${name} has changed`);
    }
  });
}

for (const when of ["before", "during"]) {
  test(
    `a copy of the database that starts ${when} a defragmentation is intact`,
    onLinux,
    async (t) => {
      const root = scratch(t);
      const path = join(root, "db");
      let isPostponed = false;
      const log = {
        ...silentLogger,
        warn: (message: string) => {
          isPostponed ||= message.includes("postponed");
        },
      };
      const batching = { batchIntervalMs: 100, batchLimit: 10_000 };
      const backend = Backend.open({ disk, clock, log, path, onFatal: assert.fail, ...batching });
      const commit = (): Promise<void> => new Promise((done) => backend.commit(done));
      // Write 3,000 revisions of 3,000 bytes, then delete 80% of them to leave free pages.
      for (let main = 1; main <= 3000; main++) backend.reserveRecord(main, 0, false, 3000);
      await commit();
      for (let main = 1; main <= 2400; main++) backend.deleteRecord(main, 0, false);
      await commit();
      const sizeBytes = fs.statSync(path).size;
      let isDefragmented = false;
      backend.defragment((error) => {
        assert.ifError(error);
        isDefragmented = true;
      });
      if (when === "during") await commit().then(commit);

      // The copy reads the meta pages now, and the rest once the defragmentation pauses or ends.
      const descriptor = fs.openSync(path, "r");
      const metaPages = Buffer.alloc(8192);
      fs.readSync(descriptor, metaPages);
      await until(() => isPostponed || isDefragmented, {
        what: "the defragmentation pauses or ends",
      });
      fs.writeFileSync(join(root, "copy"), Buffer.concat([metaPages, fs.readFileSync(descriptor)]));
      fs.closeSync(descriptor);

      await until(() => isDefragmented, { what: "the defragmentation resumes" });
      await new Promise<void>((done) => backend.close(done));
      const copy = openStore({ disk, path: join(root, "copy") });
      assert.deepEqual(copy.checkIntegrity(), []);
      copy.closeWhenUnused();
      assert.ok(fs.statSync(path).size <= sizeBytes / 2, "the file was truncated");
    },
  );
}
