// Counts how the key-value and lease requests of clients end, for the health status, the alerts and
// the console. The transports record each request, because only they see a client give up.
//
// A request has failed if the member could not serve it, or if its client stopped waiting after a
// long time. gRPC status codes cannot tell that. An HTTP client that times out is Canceled, whereas
// anyone who can connect can cause DeadlineExceeded or Internal with a tiny deadline or a malformed
// message.

import type { RequestCounts } from "./generated/messages/quorate.ts";
import { Paths } from "./generated/services.ts";
import { CallerError, Code, type RpcError } from "./status.ts";

/** Other codes, such as NotFound and PermissionDenied, are correct responses to the request. */
const FAILURE_CODES: ReadonlySet<Code> = new Set([
  Code.Unknown,
  Code.DeadlineExceeded,
  Code.ResourceExhausted,
  Code.Internal,
  Code.Unavailable,
  Code.DataLoss,
]);

/** The unit of `RequestCounter.now`. */
const TIME_UNIT_MS = 100;
/** A client that gives up sooner was impatient. Few clients have a timeout below one second. */
const LONG_WAIT_MS = 500;

/** The start time of a request that is not waiting for its handler. */
export const NOT_WAITING = -1;

/** Counts the reads or the writes since startup. */
export class RequestCounter {
  total = 0;
  /** A slower success does not show that a client with a short timeout would be served. */
  succeededPromptly = 0;
  failed = 0;
  /** A coarse clock. It is a small integer, so that a call can store it without an allocation. */
  now = 0;

  /**
   * Counts a request to which the handler has responded. `error` is null for a success.
   * `waitingSince` is as for `recordAbandoned`.
   */
  recordResponse(error: RpcError | null, waitingSince: number): void {
    this.total++;
    if (error === null) {
      if (!this.#hasWaitedLong(waitingSince)) this.succeededPromptly++;
    } else if (FAILURE_CODES.has(error.code) && !(error instanceof CallerError)) {
      this.failed++;
    }
  }

  /**
   * Counts a request that was canceled, exceeded its deadline or was malformed. `waitingSince` is
   * the value of `now` when its handler was called, or `NOT_WAITING`.
   */
  recordAbandoned(waitingSince: number): void {
    this.total++;
    if (this.#hasWaitedLong(waitingSince)) this.failed++;
  }

  #hasWaitedLong(waitingSince: number): boolean {
    return waitingSince !== NOT_WAITING && (this.now - waitingSince) * TIME_UNIT_MS > LONG_WAIT_MS;
  }
}

export class RequestOutcomes {
  readonly reads: RequestCounter = new RequestCounter();
  readonly writes: RequestCounter = new RequestCounter();

  /** Returns the counter for a method, or undefined if its requests are not counted. */
  counterFor(path: string): RequestCounter | undefined {
    switch (path) {
      case Paths.KV.Range:
      case Paths.KV.RangeStream:
        return this.reads;
      case Paths.KV.Put:
      case Paths.KV.Txn:
      case Paths.KV.DeleteRange:
      case Paths.Lease.LeaseGrant:
      case Paths.Lease.LeaseRevoke:
        return this.writes;
      default:
        return undefined;
    }
  }

  /** Advances the counters' clock. Called once per heartbeat interval. */
  setUptime(uptimeMs: number): void {
    this.reads.now = this.writes.now = Math.floor(uptimeMs / TIME_UNIT_MS);
  }

  totals(): RequestCounts {
    const { reads, writes } = this;
    return {
      reads: reads.total,
      failedReads: reads.failed,
      writes: writes.total,
      failedWrites: writes.failed,
    };
  }
}
