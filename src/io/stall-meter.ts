// Measures event-loop stalls. One thread serves all clients, so a long callback blocks every other
// connection and delays raft's heartbeats. The meter is always on. It times each event-loop
// callback (a step), and code running in the step labels its parts so that a stall can be
// attributed.
//
// For example, `run(task)` times a step in which `task` handles two requests. The task calls
// `label("/etcdserverpb.KV/Put", …)` and later `label("/etcdserverpb.KV/Range", …)`, and each call
// starts a new part. The duration of the step goes into the Prometheus histogram `stepSeconds`. If
// the step was long, `onStall` is also called with the label of its longest part.
//
// There is one thread and therefore one meter, `stallMeter`. Each `label` call reads the clock
// once, which adds 0.3% to the cost of a Put request.

import { Histogram } from "../base/metrics.ts";

/**
 * The minimum duration of a step that is tracked individually. Nearly all steps are shorter, and
 * are recorded only in the histogram.
 */
const MIN_TRACKED_STEP_MS = 1;
/** The minimum duration of a step that is reported: half of raft's default heartbeat interval. */
const MIN_REPORTED_STEP_MS = 50;
/** Minimum interval between reports, because a CPU-starved host stalls constantly. */
const MIN_REPORT_INTERVAL_MS = 1000;
/** The window length for `longestSeconds`, which covers the current and the previous window. */
const WINDOW_MS = 60_000;

/** The client or peer on whose behalf the work runs. */
export interface Requester {
  readonly remoteAddress: string;
}

export interface Stall {
  /** Duration of the whole step. */
  readonly tookMs: number;
  /** The label of the step's longest part: an RPC method or a job name, or "" if unlabeled. */
  readonly operation: string;
  /** Duration of the step's longest part. */
  readonly operationMs: number;
  /** The client or peer that the longest part ran for, or "" for internal work of the member. */
  readonly remoteAddress: string;
}

export class StallMeter {
  readonly stepSeconds: Histogram = new Histogram([
    0.001, 0.002, 0.005, 0.01, 0.02, 0.05, 0.1, 0.2, 0.5, 1, 2, 5,
  ]);
  onStall: ((stall: Stall) => void) | undefined;
  readonly #nowMs: () => number;
  #isInStep = false;
  #beganMs = 0;
  #partBeganMs = 0;
  #operation = "";
  #peer: Requester | null = null;
  #longestPartMs = 0;
  #longestOperation = "";
  #longestPeer: Requester | null = null;
  #reportedAtMs = Number.NEGATIVE_INFINITY;
  #windowStartMs = 0;
  #windowMaxMs = 0;
  #previousWindowMaxMs = 0;

  constructor(nowMs: () => number) {
    this.#nowMs = nowMs;
  }

  /** Runs and times an event-loop callback as one step. A nested call is part of the outer step. */
  run(task: () => void): void;
  run<Argument>(task: (argument: Argument) => void, argument: Argument): void;
  run<Argument>(task: (argument?: Argument) => void, argument?: Argument): void {
    if (this.#isInStep) {
      task(argument);
      return;
    }
    this.#isInStep = true;
    this.#beganMs = this.#partBeganMs = this.#nowMs();
    this.#longestPartMs = 0;
    this.#operation = "";
    this.#peer = null;
    try {
      task(argument);
    } finally {
      this.#isInStep = false;
      this.#endStep(this.#nowMs());
    }
  }

  /** Starts a new part of the current step, labeled with its operation and its client or peer. */
  label(operation: string, peer: Requester | null = null): void {
    const nowMs = this.#nowMs();
    this.#endPart(nowMs);
    this.#partBeganMs = nowMs;
    this.#operation = operation;
    this.#peer = peer;
  }

  /** Returns the duration of the longest step in the last one to two minutes. */
  get longestSeconds(): number {
    this.#rotateWindow(this.#nowMs());
    return Math.max(this.#windowMaxMs, this.#previousWindowMaxMs) / 1000;
  }

  #endPart(nowMs: number): void {
    const tookMs = nowMs - this.#partBeganMs;
    if (tookMs <= this.#longestPartMs) return;
    this.#longestPartMs = tookMs;
    this.#longestOperation = this.#operation;
    this.#longestPeer = this.#peer;
  }

  #endStep(nowMs: number): void {
    this.#endPart(nowMs);
    const tookMs = nowMs - this.#beganMs;
    this.stepSeconds.observe(tookMs / 1000);
    if (tookMs < MIN_TRACKED_STEP_MS) return;
    this.#rotateWindow(nowMs);
    if (tookMs > this.#windowMaxMs) this.#windowMaxMs = tookMs;
    if (tookMs < MIN_REPORTED_STEP_MS || nowMs - this.#reportedAtMs < MIN_REPORT_INTERVAL_MS)
      return;
    this.#reportedAtMs = nowMs;
    this.onStall?.({
      tookMs,
      operation: this.#longestOperation,
      operationMs: this.#longestPartMs,
      remoteAddress: this.#longestPeer?.remoteAddress ?? "",
    });
  }

  #rotateWindow(nowMs: number): void {
    const windowElapsedMs = nowMs - this.#windowStartMs;
    if (windowElapsedMs < WINDOW_MS) return;
    this.#previousWindowMaxMs = windowElapsedMs < 2 * WINDOW_MS ? this.#windowMaxMs : 0;
    this.#windowMaxMs = 0;
    this.#windowStartMs = nowMs;
  }
}

export const stallMeter: StallMeter = new StallMeter(() => performance.now());
