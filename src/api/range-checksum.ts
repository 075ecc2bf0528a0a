// Admin.RangeChecksum: lets a client verify old values before it writes them back.
//
// Only a key's newest record has its own checksum, so a read at an old revision can return a
// corrupted value. A checksum per record would cost memory for all of the history. But the database
// stores one sum over all records (storage/checksum.ts), so this method verifies the whole
// database, as a scrub does, and computes the range's checksum from the same bytes. If the sum is
// correct, so is the range's checksum, whichever member the client has read the keys from.

import { addChecksum } from "../base/key-checksum.ts";
import { latin1 } from "../base/latin1.ts";
import type { Task, TaskScope } from "../io/task.ts";
import type { Authentication } from "../server/auth/authentication.ts";
import type { ReadBarrier } from "../server/replication/reads.ts";
import { KeepSet } from "../state/mvcc/hash.ts";
import { decodeRangeEnd } from "../state/mvcc/mvcc.ts";
import type { Backend } from "../storage/backend.ts";
import { forEachListedRecord, type RecordList } from "../storage/record-list.ts";
import { listRangeJob, type RangeBounds } from "../storage/verify.ts";
import { Errors } from "../wire/errors.ts";
import type { RangeChecksumRequest } from "../wire/generated/messages/quorate.ts";
import { encodeRangeRequest } from "../wire/generated/messages/rpc-kv.ts";
import { Paths } from "../wire/generated/services.ts";
import { RequestField } from "../wire/internal-raft-request.ts";
import type { Method } from "../wire/rpc.ts";
import { Code, RpcError } from "../wire/status.ts";
import type { ServiceContext } from "./common/context.ts";
import { type CallPacing, runBulkForCall } from "./common/run-for-call.ts";
import { afterReadBarrier, unaryRpc } from "./common/send.ts";

interface RangeChecksumDeps extends ServiceContext {
  readonly reads: ReadBarrier;
  readonly auth: Pick<Authentication, "checkRequest">;
  readonly backend: Pick<Backend, "commit" | "runBulk">;
  readonly tasks: TaskScope;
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
  let runningCount = 0;
  return unaryRpc(Paths.Admin.RangeChecksum, (call, request, respond) => {
    const range = encodeRangeRequest(request);
    const bounds = boundsOf(request);
    const rejection = (): RpcError | null =>
      auth.checkRequest(call, RequestField.Range, range, 0, range.length) ??
      mvcc.revisionError(bounds.revision) ??
      (runningCount >= MAX_CONCURRENT_REQUESTS ? Errors.RequestTooManyRequests : null);
    const verify = (): void => {
      // The revision may have been compacted during the commit.
      const error = rejection();
      if (error !== null) {
        call.fail(error);
        return;
      }
      runBulkForCall(member, call, Paths.Admin.RangeChecksum, function* (pacing) {
        runningCount++;
        try {
          const checksum = yield* rangeChecksum(member, bounds, pacing);
          if (checksum === undefined) call.fail(NO_CHECKSUMS);
          else respond({ header: member.headers.encode(), checksum });
        } finally {
          runningCount--;
        }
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
  mvcc.pins.add(bounds.revision);
  try {
    const { hasChecksums } = yield* backend.runBulk(listRangeJob, bounds, { ...pacing, reply });
    return hasChecksums ? sum : undefined;
  } finally {
    mvcc.pins.remove(bounds.revision);
  }
}
