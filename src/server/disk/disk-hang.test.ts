import assert from "node:assert/strict";
import { test } from "node:test";
import { SimWorld } from "../../../test/simulation/world.ts";
import { silentLogger } from "../../base/log.ts";
import { every } from "../../io/every.ts";
import type { File } from "../../io/io.ts";
import { TrackedDisk } from "../../io/tracked-disk.ts";
import { PauseMeter } from "../pause-meter.ts";
import { DiskHang } from "./disk-hang.ts";

/** Returns the seconds from `operation` on a hung file until the hang, or -1 if there is none. */
function secondsUntilHung(directory: string, operation: (file: File) => void): number {
  const world = new SimWorld(1);
  const machine = world.machine(1n);
  const { clock, disk: rawDisk } = machine.start();
  const disk = new TrackedDisk(rawDisk);
  const dataDir = { walDirectory: "/wal/", snapDirectory: "/data/snap" };
  const pauses = new PauseMeter(clock, { tickMs: 100, electionMs: 1000 });
  const hang = new DiskHang({ clock, log: silentLogger, pauses, disk, dataDir, onChange() {} });
  every(clock, 100, () => {
    pauses.tick();
    hang.tick();
  });
  disk.makeDirectory(directory);
  const file = disk.open(`${directory}/file`, { mode: "create" });
  machine.disk.hang();
  const beganMs = clock.monotonicMs();
  operation(file);
  if (!world.runUntil(() => hang.isHung, 60_000)) return -1;
  return Math.round((clock.monotonicMs() - beganMs) / 1000);
}

test("the limit depends on the directory and the operation, and backups have none", () => {
  const sync = (file: File): void => file.sync(() => {});
  const read = (file: File): void => file.prefetch(0, 1, () => {});
  assert.equal(secondsUntilHung("/wal", sync), 4);
  assert.equal(secondsUntilHung("/data/snap", sync), 20);
  assert.equal(secondsUntilHung("/data/snap", read), 20);
  assert.equal(secondsUntilHung("/data/backups", sync), -1);
});
