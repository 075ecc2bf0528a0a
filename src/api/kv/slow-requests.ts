// Logs etcd's warning "request stats" for unary requests that take longer than
// --warning-unary-request-duration.

import { isoTime } from "../../io/system-clock.ts";
import type { ActivityRecorder } from "../../server/recorders.ts";
import type { CachedTime } from "../../server/replication/applier.ts";
import { Paths } from "../../wire/generated/services.ts";
import type { Caller } from "../../wire/rpc.ts";
import type { ServiceContext } from "../common/context.ts";

interface RequestStats {
  /** The full path, such as "/etcdserverpb.KV/Put". */
  readonly method: string;
  readonly startedMs: number;
  readonly requestBytes: number;
  readonly responseCount: number;
  readonly responseBytes: number;
}

export class SlowRequests {
  readonly #context: ServiceContext;
  readonly #time: CachedTime;
  readonly #activity: ActivityRecorder;

  constructor(context: ServiceContext, time: CachedTime, activity: ActivityRecorder) {
    this.#context = context;
    this.#time = time;
    this.#activity = activity;
  }

  /**
   * Updates the cached clock reading that `isSlow` uses to avoid reading the clock. Only read
   * requests need to call this method, because applying a write also updates that reading.
   */
  updateClock(nowMs: number): void {
    this.#time.nowMs = nowMs;
  }

  get nowMs(): number {
    return this.#time.nowMs;
  }

  /** Reports whether the request took too long. Cheap enough for every request. */
  isSlow(startedMs: number): boolean {
    return this.#time.nowMs - startedMs > this.#context.options.warningUnaryRequestMs;
  }

  warn(caller: Caller, stats: RequestStats): void {
    const { clock, log } = this.#context;
    const tookMs = clock.monotonicMs() - stats.startedMs;
    const { method, requestBytes: bytes } = stats;
    // Ranges are skipped here. `RangeResponder` records them in the client activity itself, because
    // it also records large ranges that are fast.
    if (method !== Paths.KV.Range) {
      this.#activity.recordSlowWrite(caller.clientInfo, {
        method,
        keys: 0,
        bytes,
        durationMs: tookMs,
      });
    }
    const start = isoTime(clock.wallMs() - tookMs);
    log.warn("request stats", {
      "start time": start,
      "time spent": `${tookMs.toFixed(3)}ms`,
      remote: caller.remoteAddress,
      "response type": stats.method,
      "request count": 1,
      "request size": stats.requestBytes,
      "response count": stats.responseCount,
      "response size": stats.responseBytes,
    });
  }
}
