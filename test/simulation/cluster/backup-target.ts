// The place where a run's members store their backups, and its faults. It is either a bucket that
// all members share, or a directory on each member's data disk. Property: the archive does not use
// the space that the WAL needs.

import assert from "node:assert/strict";
import { dirname } from "node:path/posix";
import { type BackupStore, catchError } from "../../../src/additions/backup/backup-store.ts";
import type { Disk, Done, Io } from "../../../src/io/io.ts";
import { compressIfWorthwhile } from "../../../src/storage/backup/compression.ts";
import { WAL_RESERVE_BYTES } from "../../../src/storage/disk-space.ts";
import { SimBucket } from "../features/archive.ts";
import type { SimCluster } from "./cluster.ts";
import { BACKUP_FAILED } from "./error-log-checker.ts";
import type { Nemesis } from "./nemesis.ts";
import type { SimNode } from "./sim-node.ts";
import { LOCAL_BACKUP_DIRECTORY, type Plan } from "./swarm.ts";
import { Violation } from "./violation.ts";

const OUTAGE_MS: readonly number[] = [2000, 10_000, 60_000];
/** How long a member may take to notice that its files are gone, and that it cannot check them. */
const NOTICE_EMPTIED_MS = 15_000;
const NOTICE_OUTAGE_MS = 90_000;

export class BackupTarget {
  readonly bucket: SimBucket = new SimBucket();
  /** When the files were last deleted. */
  readonly #emptiedAtMs = new Map<SimNode, number>();
  #outageEndedAtMs = -Infinity;
  readonly #isLocal: boolean;

  constructor(plan: Plan) {
    this.#isLocal = plan.options.backup?.directory === LOCAL_BACKUP_DIRECTORY;
  }

  /** `report` is called instead of throwing, because the member would catch the error. */
  storeFor(io: Io, report: (violation: Violation) => void): BackupStore {
    return this.#isLocal ? localStore(io, report) : this.bucket.storeFor(io);
  }

  /** Returns a copy of the files that an operator finds at the node's target, by path. */
  filesOf(node: SimNode): Map<string, Uint8Array> {
    if (!this.#isLocal) return new Map(this.bucket.files);
    return node.machine.disk.contentsOf(LOCAL_BACKUP_DIRECTORY);
  }

  /** Reports whether the node's files were deleted, and it has had no chance to notice that. */
  isLossHidden(node: SimNode, nowMs: number): boolean {
    const emptiedAtMs = this.#emptiedAtMs.get(node) ?? -Infinity;
    if (nowMs - emptiedAtMs > NOTICE_OUTAGE_MS) return false;
    if (this.bucket.status !== "up") return true;
    return nowMs - Math.max(emptiedAtMs, this.#outageEndedAtMs) < NOTICE_EMPTIED_MS;
  }

  /** The "targetFull" fault: for a while, the bucket fails or the data disk is nearly full. */
  fill(cluster: SimCluster, node: SimNode, nemesis: Nemesis): void {
    const { random } = nemesis;
    cluster.errorLines.allow(BACKUP_FAILED);
    // A new outage does not excuse a loss that a member should already have noticed.
    for (const owner of cluster.nodes) {
      if (!this.isLossHidden(owner, cluster.world.nowMs)) this.#emptiedAtMs.delete(owner);
    }
    if (this.#isLocal) cluster.fillDisk(node);
    else this.bucket.status = random.pick(["down", "lossy", "hanging"]);
    nemesis.later(random.between(0, random.pick(OUTAGE_MS)), () => {
      node.machine.disk.availableBytes = Infinity;
      if (this.bucket.status !== "up") this.#outageEndedAtMs = cluster.world.nowMs;
      this.bucket.status = "up";
    });
  }

  /** The "targetEmptied" fault: deletes all files, as a wrong lifecycle rule or cron job would. */
  empty(cluster: SimCluster, node: SimNode): void {
    const { disk } = node.machine;
    // The nemesis must not consume a disk fault that was scheduled for the member.
    if (this.#isLocal && cluster.faultyDisks.has(node)) return;
    cluster.errorLines.allow(BACKUP_FAILED);
    for (const owner of this.#isLocal ? [node] : cluster.nodes) {
      this.#emptiedAtMs.set(owner, cluster.world.nowMs);
    }
    this.bucket.files.clear();
    if (!this.#isLocal) return;
    disk.remove(LOCAL_BACKUP_DIRECTORY);
    disk.syncDirectory("/");
  }
}

/** Stands in for the daemon's worker thread, which uses the real file system. */
function localStore({ disk, clock }: Io, report: (violation: Violation) => void): BackupStore {
  const pathOf = (name: string): string => `${LOCAL_BACKUP_DIRECTORY}/${name}`;
  const perform = (operation: () => void, done: Done): void => {
    const error = catchError(operation);
    clock.after(1, () => done(error));
  };
  return {
    list(directory, { after = "", limit }, done) {
      const path = pathOf(directory);
      let names: string[] = [];
      perform(
        () => (names = disk.exists(path) ? disk.list(path) : []),
        (error) => done(error ?? names.filter((name) => name > after).slice(0, limit)),
      );
    },
    put(name, chunks, done) {
      if (disk.freeBytes(LOCAL_BACKUP_DIRECTORY) < WAL_RESERVE_BYTES) {
        report(new Violation("backups leave space for the WAL", `${name} went to a full disk`));
      }
      const bytes = new Uint8Array(Buffer.concat([...compressIfWorthwhile(chunks)]));
      perform(() => writeDurably(disk, pathOf(name), bytes), done);
    },
    putFile: () => assert.fail("a member writes full backups to a directory itself"),
    remove(names, done) {
      perform(() => {
        for (const name of names) disk.remove(pathOf(name));
      }, done);
    },
  };
}

function writeDurably(disk: Disk, path: string, bytes: Uint8Array): void {
  const partialPath = `${path}.part`;
  disk.makeDirectory(dirname(path));
  disk.remove(partialPath);
  const file = disk.open(partialPath, { mode: "create", durable: true });
  try {
    file.writeBlocking(bytes, 0);
  } finally {
    file.close();
  }
  disk.rename(partialPath, path);
  for (let child = path; child !== "/"; child = dirname(child)) disk.syncDirectory(dirname(child));
}
