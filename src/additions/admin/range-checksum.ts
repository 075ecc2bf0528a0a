// Admin.RangeChecksum: lets a client verify old values before it writes them back.
//
// A read verifies each record against the checksum in the key index. But a startup takes the
// checksums of the records after the last index checkpoint from the file, so old revisions among
// them are unverified until the first scrub ends. This method verifies the whole database against
// its stored sum (storage/checksum.ts), as a scrub does, and computes the range's checksum from the
// same bytes. If the sum is correct, so is the range's checksum, whichever member the client has
// read the keys from.

import type { ServiceContext } from "../../api/common/context.ts";
import { type CallPacing, runBulkForCall } from "../../api/common/run-for-call.ts";
import { afterReadBarrier, unaryRpc } from "../../api/common/send.ts";
import { FairQueue } from "../../base/fair-queue.ts";
import { addChecksum } from "../../base/key-checksum.ts";
import { latin1 } from "../../base/latin1.ts";
import { runJob, type Task, type TaskScope, waitFor } from "../../io/task.ts";
import type { Authentication } from "../../server/auth/authentication.ts";
import { userOrHost } from "../../server/client-identity.ts";
import type { ActivityRecorder } from "../../server/recorders.ts";
import type { ReadBarrier } from "../../server/replication/reads.ts";
import { KeepSet } from "../../state/mvcc/hash.ts";
import { decodeRangeEnd } from "../../state/mvcc/mvcc.ts";
import { findQuietThrough } from "../../state/mvcc/quiet-range.ts";
import type { Backend } from "../../storage/backend.ts";
import { forEachListedRecord, type RecordList } from "../../storage/record-list.ts";
import { listRangeJob, type RangeBounds } from "../../storage/verify.ts";
import { Errors } from "../../wire/errors.ts";
import type { RangeChecksumRequest } from "../../wire/generated/messages/quorate.ts";
import { encodeRangeRequest } from "../../wire/generated/messages/rpc-kv.ts";
import { Paths } from "../../wire/generated/services.ts";
import { RequestField } from "../../wire/internal-raft-request.ts";
import type { Method, UnaryCall } from "../../wire/rpc.ts";
import { Code, RpcError } from "../../wire/status.ts";

interface RangeChecksumDeps extends ServiceContext {
  readonly reads: ReadBarrier;
  readonly auth: Pick<Authentication, "authInfoOf" | "checkRequest">;
  readonly backend: Pick<Backend, "commit" | "runBulk" | "sizeInUseBytes">;
  readonly activity: Pick<ActivityRecorder, "finishRead">;
  readonly tasks: TaskScope;
}

/**
 * Each request reads the whole database, so they run one at a time, round-robin by user or host.
 * Beyond this limit, the user with the most waiting requests has one rejected.
 */
const MAX_WAITING_REQUESTS = 16;

const NO_REVISION = new RpcError(Code.InvalidArgument, "etcdserver: revision must be positive");
const NO_CHECKSUMS = new RpcError(
  Code.FailedPrecondition,
  "etcdserver: the database has no checksums yet, because etcd wrote it last",
);

interface WaitingRequest {
  readonly call: UnaryCall;
  readonly serve: (pacing: CallPacing) => Task;
}

export function rangeChecksumMethod(member: RangeChecksumDeps): [string, Method] {
  const { clock, mvcc, auth, backend, activity } = member;
  const method = Paths.Admin.RangeChecksum;
  const waiting = new FairQueue<WaitingRequest>();
  let isRunning = false;

  function runNext(): void {
    const next = waiting.popOldest();
    isRunning = next !== undefined;
    if (next !== undefined) runBulkForCall(member, next.call, method, next.serve, runNext);
  }

  return unaryRpc(method, (call, request, respond) => {
    const range = encodeRangeRequest(request);
    const bounds = boundsOf(request);
    const authError = (): RpcError | null =>
      auth.checkRequest(call, RequestField.Range, range, 0, range.length);
    function* serve(pacing: CallPacing): Task {
      const beganMs = clock.monotonicMs();
      // Only committed records are verified.
      yield* waitFor((resume) => backend.commit(resume));
      // As for Range, a quiet range can be read below an automatic compaction.
      let { revision } = bounds;
      if (mvcc.isAutoCompacted(revision)) {
        const check = findQuietThrough(mvcc, bounds, revision + 1);
        const label = { operation: method, peer: call.clientInfo };
        revision = (yield* runJob(clock.jobs.clients, check, label)) ?? revision;
      }
      const checksum =
        authError() ??
        mvcc.revisionError(revision) ??
        (yield* rangeChecksum(member, { ...bounds, revision }, pacing)) ??
        NO_CHECKSUMS;
      if (checksum instanceof RpcError) {
        call.fail(checksum);
        return;
      }
      const durationMs = clock.monotonicMs() - beganMs;
      activity.finishRead(call.clientInfo, {
        method,
        keys: 0,
        bytes: backend.sizeInUseBytes,
        durationMs,
      });
      respond({ header: member.headers.encode(), checksum });
    }
    afterReadBarrier(member, call, () => {
      const { revision } = bounds;
      const revisionError = mvcc.isAutoCompacted(revision) ? null : mvcc.revisionError(revision);
      const error = revision > 0 ? (authError() ?? revisionError) : NO_REVISION;
      if (error !== null) {
        call.fail(error);
        return;
      }
      const owner = userOrHost(call, auth.authInfoOf(call).username);
      waiting.add(owner, { call, serve });
      if (waiting.size > MAX_WAITING_REQUESTS)
        waiting.evictNewest(owner)!.call.fail(Errors.RequestTooManyRequests);
      if (!isRunning) runNext();
    });
  });
}

function boundsOf({ key, rangeEnd, revision }: RangeChecksumRequest): RangeBounds {
  const from = latin1(key);
  const to = rangeEnd.length === 0 ? `${from}\0` : decodeRangeEnd(rangeEnd, 0, rangeEnd.length);
  return { from, to, revision };
}

/**
 * Verifies the last committed state, which must contain the revision. Returns undefined if the
 * database has no checksums.
 */
function* rangeChecksum(
  { mvcc, backend }: RangeChecksumDeps,
  bounds: RangeBounds,
  pacing: CallPacing,
): Task<number | undefined> {
  // Each key's record as of the revision, unless the key was deleted.
  const visible = new KeepSet(mvcc.index, bounds.revision, /* withTombstones */ false);
  let sum = 0;
  const reply = (list: RecordList): void =>
    forEachListedRecord(list, (main, sub, keyStart, keyEnd, checksum) => {
      if (visible.has(list.keys, keyStart, keyEnd, main, sub)) sum = addChecksum(sum, checksum);
    });
  const pin = mvcc.pins.acquire(bounds.revision);
  try {
    const { hasChecksums } = yield* backend.runBulk(listRangeJob, bounds, { ...pacing, reply });
    return hasChecksums ? sum : undefined;
  } finally {
    pin.release();
  }
}
