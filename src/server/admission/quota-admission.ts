// Admission control for writes, based on the backend quota.
//
// etcd compares the quota with the size of the database file, so free pages and old revisions can
// trigger NOSPACE although little data is live. With auto-maintenance (automatic compaction and
// defragmentation) enabled, we compare it with live data instead, and apply backpressure while
// compaction catches up. Below, "live" is the size of the current versions of all keys, "in use" is
// the size of the file without its free pages, which includes old revisions, and "write" is the
// size of the request:
//
//   live + write > quota         reject the write and raise NOSPACE
//   in use + write > quota       delay the write, but only briefly, because this member may just be
//                                compacting more slowly than its peers
//   in use + write > 2 × quota   delay the write for seconds, then reject it
//
// Without auto-maintenance, the quota is compared with the file size, as in etcd.

import { Column } from "../../state/accounting/prefix-tree.ts";
import type { Mvcc } from "../../state/mvcc/mvcc.ts";
import type { State } from "../../state/state.ts";
import type { Backend } from "../../storage/backend.ts";
import { AlarmType } from "../../wire/generated/messages/rpc-maintenance.ts";
import type { MemberOptions } from "../options.ts";

/**
 * How long a write waits for a compaction before it is allowed to exceed the quota. A compaction
 * can take a second on a busy host. Meanwhile, this delay limits a client to four sequential writes
 * per second.
 */
const MAX_COMPACTION_WAIT_MS = 250;
/** The database may grow to this multiple of the quota while compaction is behind. */
const MAX_QUOTA_MULTIPLE = 2;
/** Writes are allowed to exceed the quota only if history takes at least this fraction of it. */
const MIN_RECLAIMABLE_HISTORY_RATIO = 0.05;

interface QuotaAdmissionDeps {
  readonly state: State;
  readonly backend: Backend;
  readonly options: Pick<MemberOptions, "autoMaintenance">;
}

export class QuotaAdmission {
  readonly #state: State;
  readonly #backend: Backend;
  readonly #hasAutoMaintenance: boolean;

  constructor({ state, backend, options }: QuotaAdmissionDeps) {
    this.#state = state;
    this.#backend = backend;
    this.#hasAutoMaintenance = options.autoMaintenance === "on";
  }

  /** The bytes in use in the database, plus pending writes. */
  get usedBytes(): number {
    return this.#backend.sizeInUseBytes + this.#backend.uncommittedBytes;
  }

  /**
   * Reports whether a request that has waited for `waitedMs` can stop waiting for space and add
   * `bytes` to the database. Without auto-maintenance, requests never wait.
   */
  canPropose(bytes: number, waitedMs: number): boolean {
    const { quota, mvcc, alarms } = this.#state;
    const { quotaBytes } = quota;
    const neededBytes = this.usedBytes + bytes;
    if (!this.#hasAutoMaintenance || neededBytes < quotaBytes) return true;
    // Waiting is pointless while the alarm is active, because the put is rejected at apply time.
    if (alarms.isActive(AlarmType.NOSPACE)) return true;
    if (waitedMs < MAX_COMPACTION_WAIT_MS) return false;
    const historyBytes = mvcc.spaceUsage.total(Column.HistoryBytes);
    // Pinned pages are unused, but cannot be reused until the readers of older states finish.
    return (
      historyBytes >= MIN_RECLAIMABLE_HISTORY_RATIO * quotaBytes &&
      neededBytes + this.#backend.pinnedBytes < MAX_QUOTA_MULTIPLE * quotaBytes
    );
  }
}

/** Returns the size of the file's free pages and history, which auto-maintenance can reclaim. */
export function reclaimableBytes(backend: Backend, mvcc: Mvcc): number {
  // Take the lower of two estimates of live data. An overestimate could reject a put that fits.
  const usedBytes = backend.sizeInUseBytes + backend.uncommittedBytes;
  const liveBytes = Math.min(usedBytes, mvcc.spaceUsage.total(Column.LiveBytes));
  return Math.max(0, backend.sizeBytes - liveBytes);
}
