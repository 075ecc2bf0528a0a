// Detects silent corruption by reading the whole database in the background, as ZFS and TigerBeetle
// do. Startup does not read every record (state/mvcc/index-checkpoint.ts), and clients may not read
// a corrupted page for months, by which time the other replicas could be corrupted too.
//
// A pass is one verification of the whole database (storage/verify.ts). It reads the database as of
// one commit, and pins that state so that its pages are not reused. The backend reports any
// corruption that the pass finds. The first pass begins at startup. A pass is rate-limited by
// pauses between its steps. It does not run in the member's JobQueue, because the queue would let
// it use half of the main thread's time.
//
// A pinned state keeps the file from shrinking, so a defragmentation cancels the pass, which starts
// over afterwards.

import { formatDurationMs } from "../../base/duration-text.ts";
import type { Logger } from "../../base/log.ts";
import { Counter } from "../../base/metrics.ts";
import type { Clock, Timer } from "../../io/io.ts";
import type { Mvcc } from "../../state/mvcc/mvcc.ts";
import type { Backend } from "../../storage/backend.ts";
import { VERIFY_STEP_BYTES } from "../../storage/verify.ts";

/**
 * At this rate, a pass uses about a tenth of one core if values are 256 bytes, and verifies a 2 GiB
 * database in under a minute.
 */
const MAX_BYTES_PER_SECOND = 64 << 20;
/** The minimum pause between two passes, as a multiple of the last pass's duration. */
const IDLE_FACTOR = 10;
/** Delay before retrying a pass that was canceled by a defragmentation. */
const RETRY_MS = 1000;

interface ScrubberDeps {
  readonly clock: Clock;
  readonly log: Logger;
  readonly backend: Backend;
  readonly mvcc: Pick<Mvcc, "verifiesRangeReads">;
  /** Time between two passes; 0 disables scrubbing. */
  readonly intervalMs: number;
}

interface Pass extends ReturnType<Backend["verify"]> {
  readonly beganMs: number;
  readonly totalBytes: number;
}

export class Scrubber {
  /** Wall-clock time at which the last complete pass ended; 0 if none has since startup. */
  lastCompletedMs = 0;
  /** Bytes verified by all passes since startup. */
  readonly verifiedBytes: Counter = new Counter();
  readonly #deps: ScrubberDeps;
  #pass: Pass | undefined;
  #timer: Timer | undefined;

  constructor(deps: ScrubberDeps) {
    this.#deps = deps;
  }

  /** Progress of the current pass from 0 to 1; between passes, 1 if any has completed. */
  get progress(): number {
    const pass = this.#pass;
    if (pass === undefined) return this.lastCompletedMs === 0 ? 0 : 1;
    return Math.min(1, pass.job.verifiedBytes / pass.totalBytes);
  }

  /** Begins a pass now. Call it again when the database has been replaced. */
  start(): void {
    this.stop();
    if (this.#deps.intervalMs > 0) this.#schedule(0);
  }

  stop(): void {
    this.#timer?.cancel();
    this.#pass?.finish();
    this.#pass = undefined;
  }

  #schedule(delayMs: number): void {
    this.#timer = this.#deps.clock.after(delayMs, () => this.#step());
  }

  #step(): void {
    const { clock, backend } = this.#deps;
    if (backend.isDefragmenting) {
      this.stop();
      this.#schedule(RETRY_MS);
      return;
    }
    const pass = (this.#pass ??= {
      ...backend.verify(),
      beganMs: clock.monotonicMs(),
      totalBytes: backend.sizeInUseBytes,
    });
    const { job } = pass;
    const before = job.verifiedBytes;
    const isDone = job.step();
    const stepBytes = job.verifiedBytes - before;
    this.verifiedBytes.add(stepBytes);
    if (isDone) {
      this.#finish(pass);
      return;
    }
    job.whenReady(() => {
      if (this.#pass !== pass) return;
      // Do not pause after a step that ended early at a disk read, because waiting for the disk has
      // already slowed the pass.
      this.#schedule(stepBytes < VERIFY_STEP_BYTES ? 0 : (1000 * stepBytes) / MAX_BYTES_PER_SECOND);
    });
  }

  #finish(pass: Pass): void {
    const { clock, log, mvcc, intervalMs } = this.#deps;
    const tookMs = clock.monotonicMs() - pass.beganMs;
    this.#pass = undefined;
    // Schedule first, because `pass.finish` may quarantine the member (take it out of service).
    // Quarantine calls `stop`, which must be able to cancel the new timer.
    this.#schedule(Math.max(intervalMs, IDLE_FACTOR * tookMs));
    const error = pass.finish();
    if (error !== null) {
      log.warn("database scrub failed", { error: error.message });
      return;
    }
    this.lastCompletedMs = clock.wallMs();
    // Every record has now been verified once, so range reads can skip their own costly check.
    mvcc.verifiesRangeReads = false;
    log.info("database scrub found no corruption", {
      "verified-bytes": pass.job.verifiedBytes,
      took: formatDurationMs(tookMs),
    });
  }
}
