// Holds the writes that must not be proposed yet. docs/internals/admission.md has the whole table.
//
// A write that memory or the disks cannot take (`SpaceBudget.shortageFor`) waits in a lane of its
// own, so that the writes that do fit can pass it. It fails if the shortage lasts.
//
// The other three reasons delay a write, and then let it go:
//
//   history        History has outgrown its budget (budgets.ts), because compaction is behind. The
//                  delay grows with the excess, up to `MAX_SPACE_WAIT_MS` at twice the budget.
//   flow control   A member is falling behind (flow-control.ts). Up to `MAX_FLOW_WAIT_MS`.
//   bulk window    A large write would delay small ones or watch delivery (bulk-window.ts). Up to
//                  `MAX_FLOW_WAIT_MS`.
//
// Small and bulk writes have separate lanes, each in arrival order, so that the update of a node's
// lease does not wait behind large objects. Each lane has a token bucket for a minimum rate, which
// is exempt from the first two delays, because light writers have not caused the backlog. Requests
// that add no data, such as deletes and compactions, never wait.
//
// A write whose call has been canceled or has timed out is dropped. Its client may have sent
// another request since, which has overtaken it. With etcd, an abandoned put cannot undo a later
// delete that went to the same member.

import { assert } from "../../base/assert.ts";
import { Counter } from "../../base/metrics.ts";
import type { Clock } from "../../io/io.ts";
import { sleep, type Task, type TaskScope } from "../../io/task.ts";
import { requestCostBytes } from "../../state/apply.ts";
import type { AuthInfo } from "../../state/auth/permissions.ts";
import { Errors } from "../../wire/errors.ts";
import type { CancelableCall, Proposals, Waiter } from "../replication/proposals.ts";
import type { BulkWindow } from "./bulk-window.ts";
import type { FlowControl } from "./flow-control.ts";
import { MAX_SPACE_WAIT_MS, type SpaceBudget } from "./space-budget.ts";

/**
 * Maximum length of the queue. Further writes fail if they would wait for a shortage or for
 * history. The other delays are skipped.
 */
const MAX_WAITING_WRITES = 5000;
/** How often to check the waiting writes. A compaction frees some space with each commit. */
const RETRY_MS = 5;
/** How long flow control may delay a write. It leaves most of a client's timeout for the rest. */
const MAX_FLOW_WAIT_MS = 1000;
/** The capacity of a token bucket, as time at its rate. It covers a long event-loop iteration. */
const BURST_MS = 50;

interface WaitingWrite {
  readonly field: number;
  /** A private copy of the encoded request. */
  readonly request: Uint8Array;
  /** The size that its log entry will have. */
  readonly entryBytes: number;
  readonly authInfo: AuthInfo;
  readonly waiter: Waiter;
  /** Undefined for the member's own writes. */
  readonly call: CancelableCall | undefined;
  readonly arrivedAtMs: number;
}

interface WriteQueueDeps {
  readonly clock: Clock;
  readonly tasks: TaskScope;
  readonly proposals: Pick<Proposals, "propose">;
  readonly budget: Pick<SpaceBudget, "historyRatio" | "shortageFor">;
  readonly bulkWindow: Pick<BulkWindow, "isBulk" | "isOpen">;
  readonly flowControl: Pick<FlowControl, "slowdown" | "minBytesPerMs">;
  /** Flow control does not add writes to a queue of this size. */
  readonly maxDelayedBytes: number;
}

/** The waiting writes of one size class, and the token bucket for their minimum rate. */
class Lane {
  readonly writes: WaitingWrite[] = [];
  /** When the bucket has tokens again. */
  #readyAtMs = Number.NEGATIVE_INFINITY;

  /** Takes the tokens for a write, unless the bucket is empty. A write may overdraw it. */
  tryTake(bytes: number, bytesPerMs: number, nowMs: number): boolean {
    if (nowMs < this.#readyAtMs) return false;
    const costMs = Math.min(bytes / bytesPerMs, MAX_FLOW_WAIT_MS);
    this.#readyAtMs = Math.max(this.#readyAtMs, nowMs - BURST_MS) + costMs;
    return true;
  }
}

export class WriteQueue {
  /** The total time that writes have waited. */
  readonly waitedSeconds: Counter = new Counter();
  readonly #deps: WriteQueueDeps;
  /** `#drain` is running whenever a lane is not empty. */
  readonly #small = new Lane();
  readonly #bulk = new Lane();
  readonly #shortage = new Lane();
  #sizeBytes = 0;
  #isDraining = false;

  constructor(deps: WriteQueueDeps) {
    this.#deps = deps;
  }

  get isFull(): boolean {
    return this.#length >= MAX_WAITING_WRITES;
  }

  /** The total size of the waiting writes' log entries. */
  get sizeBytes(): number {
    return this.#sizeBytes;
  }

  get isWaitingForSpace(): boolean {
    return this.#shortage.writes.length > 0 || (this.#length > 0 && this.#historyDelayMs > 0);
  }

  /** Reports whether the request has to go through `add`. Call it once for each request. */
  mustWait(
    field: number,
    bytes: Uint8Array,
    start: number,
    end: number,
    entryBytes: number,
  ): boolean {
    const { flowControl, maxDelayedBytes } = this.#deps;
    const lane = this.#laneOf(entryBytes);
    const isHistoryWithinBudget = this.#historyDelayMs === 0;
    const isFirst = lane.writes.length === 0;
    const isFlowing = flowControl.slowdown === 0 && this.#isOpen(lane);
    if (isHistoryWithinBudget && isFirst && isFlowing) return false;
    if (requestCostBytes(field, bytes, start, end) === 0) return false;
    // Only the delay for history is worth the risk that a full queue rejects the write.
    const isCrowded = this.isFull || this.#sizeBytes + entryBytes > maxDelayedBytes;
    if (isHistoryWithinBudget && isCrowded) return false;
    return !isFirst || !this.#tryPass(lane, entryBytes, /* waitedMs */ 0);
  }

  add(write: Omit<WaitingWrite, "arrivedAtMs">, hasShortage: boolean): void {
    const { clock, tasks } = this.#deps;
    assert(!this.isFull, "a write was added to the full write queue", this.#length);
    assert(!tasks.isCanceled, "a write was added to the write queue of a stopped member");
    const lane = hasShortage ? this.#shortage : this.#laneOf(write.entryBytes);
    lane.writes.push({ ...write, arrivedAtMs: clock.monotonicMs() });
    this.#sizeBytes += write.entryBytes;
    if (!this.#isDraining) tasks.spawn("waiting writes", this.#drain());
  }

  get #length(): number {
    return this.#small.writes.length + this.#bulk.writes.length + this.#shortage.writes.length;
  }

  #laneOf(entryBytes: number): Lane {
    return this.#deps.bulkWindow.isBulk(entryBytes) ? this.#bulk : this.#small;
  }

  #isOpen(lane: Lane): boolean {
    return lane !== this.#bulk || this.#deps.bulkWindow.isOpen();
  }

  /**
   * Reports whether the three delays let a lane's first write pass. Like ZFS's write throttle, flow
   * control sets a delay instead of a rate, because a delay needs no estimate of what the clients
   * want or the hardware can do. The curve is cubic, because throttling a few clients takes a delay
   * of milliseconds, and throttling a thousand takes most of a second.
   */
  #tryPass(lane: Lane, entryBytes: number, waitedMs: number): boolean {
    const { clock, flowControl } = this.#deps;
    if (!this.#isOpen(lane) && waitedMs < MAX_FLOW_WAIT_MS) return false;
    const flowDelayMs = MAX_FLOW_WAIT_MS * flowControl.slowdown ** 3;
    if (waitedMs >= Math.max(flowDelayMs, this.#historyDelayMs)) return true;
    return lane.tryTake(entryBytes, flowControl.minBytesPerMs, clock.monotonicMs());
  }

  get #historyDelayMs(): number {
    const excess = this.#deps.budget.historyRatio - 1;
    return excess > 0 ? MAX_SPACE_WAIT_MS * Math.min(1, excess) : 0;
  }

  *#drain(): Task {
    const lanes = [this.#shortage, this.#small, this.#bulk];
    this.#isDraining = true;
    try {
      while (this.#length > 0) {
        yield* sleep(this.#deps.clock, RETRY_MS);
        for (const lane of lanes) while (this.#releaseFirst(lane));
      }
    } finally {
      this.#isDraining = false;
      // Writes are left only if the task was canceled.
      for (const lane of lanes) {
        while (lane.writes.length > 0) this.#takeFirst(lane).waiter.fail(Errors.Stopped);
      }
    }
  }

  /** Removes a lane's first write. Returns false if it keeps waiting there, or there is none. */
  #releaseFirst(lane: Lane): boolean {
    const { clock, proposals, budget } = this.#deps;
    const first = lane.writes[0];
    if (first === undefined) return false;
    if (first.call?.isCanceled === true) {
      this.#takeFirst(lane).waiter.fail(Errors.Canceled);
      return true;
    }
    const nowMs = clock.monotonicMs();
    const waitedMs = nowMs - first.arrivedAtMs;
    const { field, request, entryBytes, waiter, authInfo, call, arrivedAtMs } = first;
    const shortage = budget.shortageFor(field, request, 0, request.length, entryBytes);
    if (shortage !== undefined) {
      if (waitedMs >= shortage.maxWaitMs) this.#takeFirst(lane).waiter.fail(shortage.error);
      else if (lane !== this.#shortage) this.#shortage.writes.push(lane.writes.shift()!);
      else return false;
      return true;
    }
    if (!this.#tryPass(lane, entryBytes, waitedMs)) return false;
    this.waitedSeconds.add(waitedMs / 1000);
    this.#takeFirst(lane);
    proposals.propose(field, request, 0, request.length, waiter, authInfo, call, arrivedAtMs);
    return true;
  }

  #takeFirst(lane: Lane): WaitingWrite {
    const write = lane.writes.shift()!;
    this.#sizeBytes -= write.entryBytes;
    assert(
      (this.#length === 0) === (this.#sizeBytes === 0),
      "the size of the write queue does not match its writes",
      this.#sizeBytes,
    );
    return write;
  }
}
