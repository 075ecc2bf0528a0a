// Detects that another program has deleted the database or the WAL. Writes to a deleted file keep
// succeeding, so no error would reveal it.
//
// What the member stores from then on would not survive its exit, so it leaves Raft for good. It
// does not exit, because its open files may be the last copy of the data, which `snapshot save` can
// still rescue. A file that was only moved keeps its data, and merely shows in the health report.

import type { Logger } from "../../base/log.ts";
import type { Clock } from "../../io/io.ts";
import type { OperationCounts, TrackedDisk } from "../../io/tracked-disk.ts";
import type { DataDir } from "../../storage/data-dir.ts";
import type { Wal } from "../../storage/wal/wal.ts";
import type { DiskHang } from "./disk-hang.ts";

/** For about this long, a member can acknowledge writes that are in no file. */
const CHECK_INTERVAL_MS = 1000;

interface DeletedFilesDeps {
  readonly clock: Pick<Clock, "monotonicMs">;
  readonly log: Logger;
  readonly disk: Pick<TrackedDisk, "activityIn" | "hasOpen" | "wasDeleted">;
  readonly dataDir: Pick<DataDir, "databasePath">;
  readonly wal: Pick<Wal, "directory" | "segments">;
  readonly diskHang: Pick<DiskHang, "isSuspected">;
  readonly onDeleted: () => void;
}

export class DeletedFiles {
  readonly #deps: DeletedFilesDeps;
  readonly #walWrites: OperationCounts;
  #lastCheck = { atMs: Number.NEGATIVE_INFINITY, walWrites: 0 };
  #areDeleted = false;

  constructor(deps: DeletedFilesDeps) {
    this.#deps = deps;
    this.#walWrites = deps.disk.activityIn(deps.wal.directory).writes;
  }

  get areDeleted(): boolean {
    return this.#areDeleted;
  }

  /** True if a restart would not find the files, even if they still exist under another path. */
  get areMissing(): boolean {
    const { disk, diskHang } = this.#deps;
    return !diskHang.isSuspected && !this.#paths.every((path) => disk.hasOpen(path));
  }

  tick(): void {
    const { clock, log, disk, diskHang, onDeleted } = this.#deps;
    const atMs = clock.monotonicMs();
    if (this.#areDeleted || atMs - this.#lastCheck.atMs < CHECK_INTERVAL_MS) return;
    // The check could block on a hung disk, and is not urgent while nothing is being acknowledged.
    const walWrites = this.#walWrites.completed;
    if (diskHang.isSuspected && walWrites === this.#lastCheck.walWrites) return;
    this.#lastCheck = { atMs, walWrites };
    const path = this.#paths.find((one) => disk.wasDeleted(one));
    if (path === undefined) return;
    this.#areDeleted = true;
    log.error(
      'a data file has been deleted, so this member no longer stores writes or votes; run "etcdctl snapshot save" against it before you stop it',
      { path },
    );
    onDeleted();
  }

  get #paths(): string[] {
    const { dataDir, wal } = this.#deps;
    return [dataDir.databasePath, `${wal.directory}/${wal.segments.at(-1)!.name}`];
  }
}
