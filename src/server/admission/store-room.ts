// Tells how much room the database has for new data. With auto-maintenance, free pages and history
// count as room, because the member can use their space again:
//
//   0 ─────────── needed ───────────── used ───────────── quota
//     live data          history, what          free
//                        is being written
//
//   needed + put > quota     the put is refused, and the NOSPACE alarm is raised
//   used + put > quota       the put waits for a compaction, but not for long: the member may only
//                            be slower than the others
//   used + put > 2 quotas    the put waits for seconds, and then it is refused
//
// History that --auto-compaction-retention keeps cannot be compacted, so with that flag a put may
// exceed the quota only while a compaction is running.
//
// Without auto-maintenance the size of the file decides, as in etcd.

import { Column } from "../../state/accounting/prefix-tree.ts";
import type { Mvcc } from "../../state/mvcc/mvcc.ts";
import type { State } from "../../state/state.ts";
import type { Backend } from "../../storage/backend.ts";
import { AlarmType } from "../../wire/generated/messages/rpc-maintenance.ts";
import type { MemberOptions } from "../options.ts";

/**
 * How long a put waits for a compaction that makes room. A second is normal on a busy machine;
 * a writer of 100 KB that waits this long adds 400 KB a second to the file.
 */
const PATIENCE_MS = 250;
/** How much larger than the quota the database may become when compactions do not come in time. */
const EXCESS_FACTOR = 2;
/** Only so much history, as a share of the quota, is a reason to exceed it. */
const EXCESS_HISTORY_MIN = 0.05;

interface StoreRoomParts {
  readonly state: State;
  readonly backend: Backend;
  readonly options: Pick<MemberOptions, "autoMaintenance" | "autoCompaction">;
}

export class StoreRoom {
  readonly #state: State;
  readonly #backend: Backend;
  readonly #isManaged: boolean;
  readonly #hasRetention: boolean;

  constructor({ state, backend, options }: StoreRoomParts) {
    this.#state = state;
    this.#backend = backend;
    this.#isManaged = options.autoMaintenance === "on";
    this.#hasRetention = options.autoCompaction !== undefined;
  }

  /** The size of what is in the database or about to be written to it. */
  get usedBytes(): number {
    return this.#backend.sizeInUseBytes + this.#backend.uncommittedBytes;
  }

  /** Reports whether a request that has waited for `waitedMs` may add `bytes` to the database. */
  has(bytes: number, waitedMs: number): boolean {
    const { quota, mvcc, alarms, compaction } = this.#state;
    const { quotaBytes } = quota;
    const neededBytes = this.usedBytes + bytes;
    if (!this.#isManaged || neededBytes < quotaBytes) return true;
    // While the alarm is active, members refuse the put when they apply it.
    if (alarms.isActive(AlarmType.NOSPACE)) return true;
    if (waitedMs < PATIENCE_MS) return false;
    if (this.#hasRetention && compaction.current === undefined) return false;
    const historyBytes = mvcc.space.total(Column.HistoryBytes);
    return (
      historyBytes >= EXCESS_HISTORY_MIN * quotaBytes &&
      neededBytes + this.#backend.heldBytes < EXCESS_FACTOR * quotaBytes
    );
  }
}

/** Returns the size of the file's free pages and history, which auto-maintenance can reclaim. */
export function reclaimableBytes(backend: Backend, mvcc: Mvcc): number {
  // Use a lower bound for live data, so that no put is rejected that might fit.
  const usedBytes = backend.sizeInUseBytes + backend.uncommittedBytes;
  const liveBytes = Math.min(usedBytes, mvcc.space.total(Column.LiveBytes));
  return Math.max(0, backend.sizeBytes - liveBytes);
}
