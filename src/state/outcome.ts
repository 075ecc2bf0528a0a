// The result of applying one log entry, with everything needed to build its response. All request
// types share this one shape.

import type { Job } from "../base/job.ts";
import type { AlarmMember } from "../wire/generated/messages/rpc-maintenance.ts";
import { Code, RpcError } from "../wire/status.ts";
import type { CompactionJob } from "./mvcc/compaction.ts";
import type { DeferredRead } from "./range/deferred-read.ts";
import type { RangeResult } from "./range/range.ts";
import type { TxnResult } from "./txn/txn-result.ts";

export class ApplyOutcome {
  readonly index: number;
  readonly term: number;
  /** The request's field number in InternalRaftRequest (`RequestField`); 0 for an empty entry. */
  field = 0;
  /**
   * The request ID in two parts: `idHigh` has 16 bits of the member ID, and `idLow48` is a 48-bit
   * counter.
   */
  idHigh = 0;
  idLow48 = 0;
  error: RpcError | null = null;
  /** The revision for the response header. Valid even if there is an error. */
  revision = 0;
  /** The revision before the entry. It equals `revision` if the entry changed no key. */
  previousRevision = 0;
  /**
   * The reason why a committed entry was skipped as invalid, or null. All members skip the same
   * entries and cannot diverge, so a warning is sufficient.
   */
  skipReason: string | null = null;
  /** True if the entry had already been applied before a restart. No other result is set then. */
  isReplay = false;
  /**
   * A large entry is applied in several steps. This is the job that runs the remaining steps, or
   * null once the entry is fully applied.
   */
  continuation: Job | null = null;
  /** False if the request exceeded this member's storage quota. */
  fitsQuota = true;
  /** True if this member has exceeded its quota and the NOSPACE alarm is not active yet. */
  shouldRaiseNoSpace = false;

  // The remaining fields are specific to some request types.
  /** The previous KeyValues of a put or a delete, if `prev_kv` was set. */
  previous: DeferredRead | null = null;
  deleted = 0;
  range: RangeResult | null = null;
  txn: TxnResult | null = null;
  leaseId = 0n;
  leaseTtl = 0;
  alarms: readonly AlarmMember[] = [];
  /**
   * The last scheduled compaction, if any is still pending. A physical compaction request waits for
   * it, even if the request itself failed.
   */
  compaction: CompactionJob | null = null;

  constructor(index: number, term: number) {
    this.index = index;
    this.term = term;
  }

  skip(reason: string): void {
    this.skipReason = reason;
    this.error = new RpcError(Code.Unknown, `etcdserver: ${reason}`);
  }
}
