// Holds the writes that do not fit into the backend quota until a compaction has freed space.
// `QuotaAdmission` decides whether a write fits. Writes leave the queue in arrival order:
//
//   fits now ─────────────────────────► Proposals.propose
//   waited for MAX_SPACE_WAIT_MS ─────► rejected with NOSPACE
//   the member stops ─────────────────► rejected with "server stopped"

import { assert } from "../../base/assert.ts";
import type { Clock } from "../../io/io.ts";
import { sleep, type Task, type TaskScope } from "../../io/task.ts";
import { requestCostBytes } from "../../state/apply.ts";
import type { AuthInfo } from "../../state/auth/permissions.ts";
import { Errors } from "../../wire/errors.ts";
import type { Proposals, Waiter } from "../replication/proposals.ts";
import type { ServerMetrics } from "../server-metrics.ts";
import type { QuotaAdmission } from "./quota-admission.ts";
import type { SpaceAlarm } from "./space-alarm.ts";

/** Maximum length of the queue. Further writes are rejected immediately. */
const MAX_WAITING_WRITES = 5000;
/** How often to check for free space. A compaction frees some space with each commit. */
const SPACE_RETRY_MS = 5;
/** How long a write may wait for space. etcdctl times out after five seconds. */
const MAX_SPACE_WAIT_MS = 4000;

interface WaitingWrite {
  readonly field: number;
  /** A private copy of the encoded request. */
  readonly request: Uint8Array;
  /** The size that its log entry will have. */
  readonly entryBytes: number;
  readonly authInfo: AuthInfo;
  readonly waiter: Waiter;
  readonly arrivedAtMs: number;
}

interface SpaceQueueDeps {
  readonly clock: Clock;
  readonly tasks: TaskScope;
  readonly metrics: Pick<ServerMetrics, "proposalsFailed">;
  readonly status: { readonly hasLeader: boolean };
  readonly proposals: Pick<Proposals, "propose" | "proposedBytes">;
  readonly quotaAdmission: Pick<QuotaAdmission, "canPropose">;
  readonly spaceAlarm: Pick<SpaceAlarm, "raise">;
}

export class SpaceQueue {
  readonly #deps: SpaceQueueDeps;
  /** `#drain` is running whenever this is not empty. */
  readonly #writes: WaitingWrite[] = [];
  #sizeBytes = 0;
  #isDraining = false;

  constructor(deps: SpaceQueueDeps) {
    this.#deps = deps;
  }

  get isEmpty(): boolean {
    return this.#writes.length === 0;
  }

  get isFull(): boolean {
    return this.#writes.length >= MAX_WAITING_WRITES;
  }

  /** The total size of the waiting writes' log entries. */
  get sizeBytes(): number {
    return this.#sizeBytes;
  }

  /** Reports whether the request adds data, and either does not fit or would overtake others. */
  mustWait(
    field: number,
    bytes: Uint8Array,
    start: number,
    end: number,
    entryBytes: number,
  ): boolean {
    if (this.isEmpty && this.#fits(entryBytes, /* waitedMs */ 0)) return false;
    return requestCostBytes(field, bytes, start, end) > 0;
  }

  add(write: Omit<WaitingWrite, "arrivedAtMs">): void {
    const { clock, tasks } = this.#deps;
    assert(!this.isFull, "a write was added to the full space queue", this.#writes.length);
    assert(!tasks.isCanceled, "a write was added to the space queue of a stopped member");
    this.#writes.push({ ...write, arrivedAtMs: clock.monotonicMs() });
    this.#sizeBytes += write.entryBytes;
    if (!this.#isDraining) tasks.spawn("writes waiting for space", this.#drain());
  }

  #fits(entryBytes: number, waitedMs: number): boolean {
    const { quotaAdmission, proposals } = this.#deps;
    return quotaAdmission.canPropose(proposals.proposedBytes + entryBytes, waitedMs);
  }

  *#drain(): Task {
    this.#isDraining = true;
    try {
      while (!this.isEmpty) {
        yield* sleep(this.#deps.clock, SPACE_RETRY_MS);
        while (this.#releaseFirst());
      }
    } finally {
      this.#isDraining = false;
      // Writes are left only if the task was canceled.
      while (!this.isEmpty) this.#takeFirst().waiter.fail(Errors.Stopped);
    }
  }

  /** Proposes or rejects the first write. Returns false if it keeps waiting or there is none. */
  #releaseFirst(): boolean {
    const { clock, status, proposals, spaceAlarm, metrics } = this.#deps;
    const first = this.#writes[0];
    if (first === undefined) return false;
    const waitedMs = clock.monotonicMs() - first.arrivedAtMs;
    const canPropose = status.hasLeader && this.#fits(first.entryBytes, waitedMs);
    if (!canPropose && waitedMs < MAX_SPACE_WAIT_MS) return false;
    const { field, request, waiter, authInfo, arrivedAtMs } = this.#takeFirst();
    if (canPropose) {
      proposals.propose(field, request, 0, request.length, waiter, authInfo, arrivedAtMs);
    } else {
      metrics.proposalsFailed.add();
      spaceAlarm.raise(waiter);
    }
    return true;
  }

  #takeFirst(): WaitingWrite {
    const write = this.#writes.shift()!;
    this.#sizeBytes -= write.entryBytes;
    assert(
      this.isEmpty === (this.#sizeBytes === 0),
      "the size of the space queue does not match its writes",
      this.#sizeBytes,
    );
    return write;
  }
}
