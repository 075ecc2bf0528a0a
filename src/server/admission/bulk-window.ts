// Decides whether a bulk write may be proposed now. The others wait in write-queue.ts, where small
// writes overtake them.
//
// After a write is proposed, nothing can overtake it: the peer connections, the WAL and the apply
// queue all keep their order. A small write, such as the update of a node's lease, waits for every
// entry ahead of it, and so do linearizable reads and lease renewals. We therefore keep those
// queues short instead of prioritizing within them. Bulk writes wait while
//
// - this member's proposals that are not applied yet fill the window,
// - the backend is about to pause apply, because a commit is slow, or
// - watch delivery has fallen behind (watch-scheduler.ts limits how long).

import type { Backend } from "../../storage/backend.ts";
import type { Proposals } from "../replication/proposals.ts";
import type { WatchScheduler } from "../watch-scheduler.ts";

/** Larger log entries are bulk writes. A Kubernetes node lease has about 500 bytes. */
const SMALL_WRITE_BYTES = 2048;
/**
 * The size of the window. It takes about 100 ms to drain on a saturated member, and still allows
 * 80 MB/s per member if a write takes 100 ms.
 */
const WINDOW_BYTES = 8 << 20;

interface BulkWindowDeps {
  readonly proposals: Pick<Proposals, "proposedBytes">;
  readonly backend: Pick<Backend, "isNearlyOverloaded">;
  readonly watchScheduler: Pick<WatchScheduler, "holdsBulkWrites">;
}

export class BulkWindow {
  readonly #deps: BulkWindowDeps;

  constructor(deps: BulkWindowDeps) {
    this.#deps = deps;
  }

  isBulk(entryBytes: number): boolean {
    return entryBytes > SMALL_WRITE_BYTES;
  }

  /** Reports whether a bulk write may be proposed. The write may overfill the window. */
  isOpen(): boolean {
    const { proposals, backend, watchScheduler } = this.#deps;
    if (proposals.proposedBytes >= WINDOW_BYTES || backend.isNearlyOverloaded) return false;
    return !watchScheduler.holdsBulkWrites();
  }
}
