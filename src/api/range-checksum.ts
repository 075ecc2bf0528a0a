// Admin.RangeChecksum: lets a client verify old values before it writes them back.
//
// Only a key's newest record has its own checksum, so a read at an old revision can return a
// corrupted value. A checksum per record would cost memory for all of the history. But the database
// stores one sum over all records (storage/checksum.ts), so this method verifies the whole
// database, as a scrub does, and computes the range's checksum from the same bytes. If the sum is
// correct, so is the range's checksum, whichever member the client has read the keys from.

import type { Job } from "../base/job.ts";
import { addChecksum, keyChecksum } from "../base/key-checksum.ts";
import { latin1 } from "../base/latin1.ts";
import type { Authentication } from "../server/auth/authentication.ts";
import type { ReadBarrier } from "../server/replication/reads.ts";
import { isRecordKept, KeepSet, keyOfRecord } from "../state/mvcc/hash.ts";
import { decodeRangeEnd, type Mvcc } from "../state/mvcc/mvcc.ts";
import type { Backend } from "../storage/backend.ts";
import type { RecordObserver } from "../storage/verify.ts";
import { Errors } from "../wire/errors.ts";
import type { RangeChecksumRequest } from "../wire/generated/messages/quorate.ts";
import { encodeRangeRequest } from "../wire/generated/messages/rpc-kv.ts";
import { Paths } from "../wire/generated/services.ts";
import { RequestField } from "../wire/internal-raft-request.ts";
import { KeyValueView, viewKeyValue } from "../wire/key-value.ts";
import type { Method } from "../wire/rpc.ts";
import { Code, RpcError } from "../wire/status.ts";
import type { ServiceContext } from "./common/context.ts";
import { runJobForCall } from "./common/run-for-call.ts";
import { afterReadBarrier, unaryRpc } from "./common/send.ts";

interface RangeChecksumDeps extends ServiceContext {
  readonly reads: ReadBarrier;
  readonly auth: Pick<Authentication, "checkRequest">;
  readonly backend: Pick<Backend, "commit" | "verify">;
}

/** Each request reads the whole database and keeps its pages from being reused. */
const MAX_CONCURRENT_REQUESTS = 2;

const NO_REVISION = new RpcError(Code.InvalidArgument, "etcdserver: revision must be positive");
const NO_CHECKSUMS = new RpcError(
  Code.FailedPrecondition,
  "etcdserver: the database has no checksums yet, because etcd wrote it last",
);

export function rangeChecksumMethod(member: RangeChecksumDeps): [string, Method] {
  const { mvcc, auth, backend } = member;
  const running = new Set<RangeChecksumJob>();
  return unaryRpc(Paths.Admin.RangeChecksum, (call, request, respond) => {
    const range = encodeRangeRequest(request);
    const bounds = boundsOf(request);
    const rejection = (): RpcError | null =>
      auth.checkRequest(call, RequestField.Range, range, 0, range.length) ??
      mvcc.revisionError(bounds.revision) ??
      (running.size >= MAX_CONCURRENT_REQUESTS ? Errors.RequestTooManyRequests : null);
    const verify = (): void => {
      // The revision may have been compacted during the commit.
      const error = rejection();
      if (error !== null) {
        call.fail(error);
        return;
      }
      const job = new RangeChecksumJob(member, bounds, running);
      runJobForCall(member, call, Paths.Admin.RangeChecksum, job, () => {
        if (job.error !== null) throw job.error;
        if (!job.hasChecksums) call.fail(NO_CHECKSUMS);
        else respond({ header: member.headers.encode(), checksum: job.checksum });
      });
    };
    afterReadBarrier(member, call, () => {
      const error = bounds.revision > 0 ? rejection() : NO_REVISION;
      if (error !== null) call.fail(error);
      // Only committed records are verified.
      else backend.commit(verify);
    });
  });
}

interface Bounds {
  readonly from: string;
  /** Exclusive. Undefined for no upper bound. */
  readonly to: string | undefined;
  readonly revision: number;
}

function boundsOf({ key, rangeEnd, revision }: RangeChecksumRequest): Bounds {
  const from = latin1(key);
  const to = rangeEnd.length === 0 ? `${from}\0` : decodeRangeEnd(rangeEnd, 0, rangeEnd.length);
  return { from, to, revision };
}

const record = new KeyValueView();

/** Verifies the last committed state, which must contain the revision. */
class RangeChecksumJob implements Job {
  checksum = 0;
  /** Set by `close`: a CorruptionError or an I/O error. */
  error: Error | null = null;
  readonly #mvcc: Mvcc;
  readonly #bounds: Bounds;
  readonly #running: Set<RangeChecksumJob>;
  /** Each key's record as of the revision, unless the key was deleted. */
  readonly #visible: KeepSet;
  readonly #verification: ReturnType<Backend["verify"]>;

  /** The job is in `running` until it is closed. */
  constructor(
    { mvcc, backend }: RangeChecksumDeps,
    bounds: Bounds,
    running: Set<RangeChecksumJob>,
  ) {
    this.#mvcc = mvcc;
    this.#bounds = bounds;
    this.#running = running.add(this);
    this.#visible = new KeepSet(mvcc.index, bounds.revision, /* withTombstones */ false);
    this.#verification = backend.verify(this.#visit);
    mvcc.pins.add(bounds.revision);
  }

  get hasChecksums(): boolean {
    return this.#verification.job.hasChecksums;
  }

  step(): boolean {
    return this.#verification.job.step();
  }

  close(): void {
    this.#running.delete(this);
    this.#mvcc.pins.remove(this.#bounds.revision);
    this.error = this.#verification.finish();
  }

  readonly #visit: RecordObserver = (main, sub, bytes, start, end) => {
    const { from, to, revision } = this.#bounds;
    if (main > revision) return;
    const name = keyOfRecord(bytes, start, end);
    if (name < from || (to !== undefined && name >= to)) return;
    if (!isRecordKept(this.#visible, main, sub, bytes, start, end)) return;
    viewKeyValue(bytes, start, end, record);
    const key = bytes.subarray(record.keyStart, record.keyEnd);
    const value = bytes.subarray(record.valueStart, record.valueEnd);
    this.checksum = addChecksum(this.checksum, keyChecksum(key, value, record.lease));
  };
}
