// Rebuilds a past state in a scratch database (../offline.ts). The replayer downloads a full
// backup, and then applies the Raft entries that continuous backup has archived. It compares the
// checksum of the keys with the checksum that the member recorded, which reveals entries from a
// different history of the cluster.

import { humanSize } from "../../base/human-size.ts";
import { type Disk, removeQuietly } from "../../io/io.ts";
import { type Task, toPromise } from "../../io/task.ts";
import {
  applyOffline,
  loadState,
  type OfflineDatabase,
  type OfflineDeps,
  openOffline,
} from "../../server/offline.ts";
import { summarize, summaryText } from "../../state/mvcc/content-summary.ts";
import type { State } from "../../state/state.ts";
import type { Backend } from "../../storage/backend.ts";
import { findHashMismatch, hasBackupHash, writeChunks } from "../../storage/backup/backup.ts";
import { COMPRESSED_SUFFIX, decompress } from "../../storage/backup/compression.ts";
import type { ArchiveSource, FullBackup } from "./archive-catalog.ts";
import type { ArchivedEntry } from "./segment.ts";
import { writeSnapshot } from "./snapshot-file.ts";

export interface ReplayDeps extends OfflineDeps {
  readonly source: ArchiveSource;
  /** An existing private directory. It needs space for twice the size of the database. */
  readonly scratchDir: string;
}

export class Replayer {
  readonly state: State;
  /** When the last entry was applied by the cluster, or when the full backup was taken. */
  unixMs = 0;
  readonly #deps: ReplayDeps;
  readonly #database: OfflineDatabase;

  /** @throws Error if the backup is unreadable, or is not the one that its name describes */
  static async open(deps: ReplayDeps, backup: FullBackup): Promise<Replayer> {
    let database: OfflineDatabase | undefined;
    try {
      await download(deps, backup);
      database = await toPromise(openOffline(deps, scratchPath(deps)));
      const state = await toPromise(database.run(loadState(deps, database.backend)));
      checkMatchesName(state, backup);
      const replayer = new Replayer(deps, database, state);
      replayer.unixMs = backup.unixMs;
      return replayer;
    } catch (error) {
      await discard(deps, database);
      throw error;
    }
  }

  private constructor(deps: ReplayDeps, database: OfflineDatabase, state: State) {
    this.#deps = deps;
    this.#database = database;
    this.state = state;
  }

  get index(): number {
    return this.state.appliedIndex;
  }

  get revision(): number {
    return this.state.mvcc.currentRevision;
  }

  /**
   * Returns false if the resulting checksum differs from the one that the member recorded.
   * @throws Error if the entry cannot be applied; the state is then unusable
   */
  async apply(entry: ArchivedEntry): Promise<boolean> {
    const { backend, run } = this.#database;
    // The backend asserts that terms never decrease. This entry comes from a file, so report an
    // ordinary error instead of failing that assertion.
    if (entry.term < backend.term)
      throw new Error(`entry ${entry.index} belongs to another history`);
    await toPromise(run(applyOffline(this.state, backend, entry)));
    this.unixMs = entry.unixMs;
    return entry.checksum === this.state.mvcc.checksums.sum;
  }

  /** See `saveSnapshot`. */
  save(path: string): Promise<void> {
    const { backend, run } = this.#database;
    return toPromise(run(saveSnapshot(this.#deps.disk, backend, path)));
  }

  /** Closes and deletes the scratch database. */
  close(): Promise<void> {
    return discard(this.#deps, this.#database);
  }
}

/** Writes the current state in the format of `etcdctl snapshot save`. The path must be new. */
export function* saveSnapshot(disk: Disk, backend: Backend, path: string): Task {
  const snapshot = yield* backend.openSnapshot();
  try {
    yield* writeSnapshot(disk, snapshot, { path });
  } finally {
    snapshot.close();
  }
}

function scratchPath({ scratchDir }: ReplayDeps): string {
  return `${scratchDir}/db`;
}

async function discard(deps: ReplayDeps, database: OfflineDatabase | undefined): Promise<void> {
  if (database !== undefined) await toPromise(database.close());
  removeQuietly(deps.disk, scratchPath(deps));
}

/** Fetches a full backup as the scratch database, which ignores the SHA-256 after its last page. */
async function download(deps: ReplayDeps, { name }: FullBackup): Promise<void> {
  const { source, disk, onProgress } = deps;
  const file = disk.open(scratchPath(deps), { mode: "create" });
  try {
    const stored = source.read(name);
    await writeChunks(
      file,
      name.includes(COMPRESSED_SUFFIX) ? decompress(stored) : stored,
      (bytes) => onProgress?.(bytes, 0, `downloading the full backup: ${humanSize(bytes)}`),
    );
    if (!hasBackupHash(file) || findHashMismatch(file) !== undefined)
      throw new Error("SHA-256 mismatch: the file is truncated or corrupted");
  } finally {
    file.close();
  }
}

function checkMatchesName(state: State, { revision, keyCount, base }: FullBackup): void {
  // `base` has the backup's checksum and Raft index. Some old names lack it.
  const found = summarize(state.mvcc);
  const { checksum = found.checksum, index = state.appliedIndex } = base ?? {};
  const expected = summaryText({ revision, keyCount, checksum });
  if (summaryText(found) !== expected || state.appliedIndex !== index) {
    throw new Error(`the file has ${summaryText(found)}, which does not match its name`);
  }
}
