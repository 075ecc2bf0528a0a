// Admin.Changes and Admin.DeletedKeys: the past of a range of keys (state/mvcc/range-history.ts).

import type { ServiceContext } from "../../api/common/context.ts";
import { runStepsForCall } from "../../api/common/run-for-call.ts";
import { afterReadBarrier, unaryRpc } from "../../api/common/send.ts";
import type { Steps } from "../../base/job.ts";
import { latin1, latin1Bytes } from "../../base/latin1.ts";
import type { Authentication } from "../../server/auth/authentication.ts";
import { reportedKey } from "../../server/recorders.ts";
import type { ReadBarrier } from "../../server/replication/reads.ts";
import { decodeRangeEnd, type Mvcc } from "../../state/mvcc/mvcc.ts";
import { listChanges, listDeletedKeys } from "../../state/mvcc/range-history.ts";
import { Errors } from "../../wire/errors.ts";
import type {
  ChangesRequest,
  ChangesResponse,
  DeletedKeysRequest,
  DeletedKeysResponse,
} from "../../wire/generated/messages/quorate.ts";
import { encodeRangeRequest } from "../../wire/generated/messages/rpc-kv.ts";
import { Paths } from "../../wire/generated/services.ts";
import { RequestField } from "../../wire/internal-raft-request.ts";
import type { Method, UnaryCall } from "../../wire/rpc.ts";
import type { UsageMonitor } from "../usage/usage-monitor.ts";

/** Bounds the memory of a scan, and the time to encode its response. */
const MAX_LISTED_REVISIONS = 1000;
const MAX_LISTED_DELETED_KEYS = 1000;
/** Deleted keys are listed in full, because a client needs the name to restore one. */
const MAX_DELETED_KEY_BYTES = 1 << 20;
/** Any user may start a scan, and each holds up to 1 MB. Further requests are rejected. */
const MAX_CHANGE_SCANS = 16;

interface ChangesDeps extends ServiceContext {
  readonly reads: ReadBarrier;
  readonly auth: Pick<Authentication, "checkRequest" | "checkAdminCall" | "isEnabled">;
  readonly usage: Pick<UsageMonitor, "revisionTimes">;
}

type RangeRequest = Pick<ChangesRequest, "key" | "rangeEnd" | "serializable">;

export function historyMethods(member: ChangesDeps): [string, Method][] {
  const { mvcc, auth, usage, headers } = member;
  let scanCount = 0;

  function* counted<Result>(scan: Steps<Result>): Steps<Result> {
    scanCount++;
    try {
      return yield* scan;
    } finally {
      scanCount--;
    }
  }

  /** Calls `start` if the caller may scan the range now. */
  function admit(call: UnaryCall, request: RangeRequest, start: () => void): void {
    const { key, rangeEnd } = request;
    const check = (): void => {
      const range = encodeRangeRequest({ key, rangeEnd });
      // Other users must not be able to keep root from investigating.
      const isRoot = auth.isEnabled && auth.checkAdminCall(call) === null;
      const error =
        (key.length === 0 ? Errors.EmptyKey : null) ??
        auth.checkRequest(call, RequestField.Range, range, 0, range.length) ??
        (scanCount < MAX_CHANGE_SCANS || isRoot ? null : Errors.RequestTooManyRequests);
      if (error === null) start();
      else call.fail(error);
    };
    if (request.serializable) check();
    else afterReadBarrier(member, call, check);
  }

  function withTimes<Row extends { revision: number }>(rows: readonly Row[]): Row[] {
    const timeOf = usage.revisionTimes();
    return rows.map((row) => ({ ...row, time: timeOf(row.revision) }));
  }

  const { Changes, DeletedKeys } = Paths.Admin;
  return [
    unaryRpc(Changes, (call, request, respond) =>
      admit(call, request, () => {
        const revision = request.revision > 0 ? request.revision : mvcc.currentRevision;
        const error = mvcc.revisionError(revision);
        if (error !== null) return call.fail(error);
        const scan = counted(findChanges(mvcc, { ...request, revision }));
        runStepsForCall(member, call, Changes, scan, (list) =>
          respond({ ...list, header: headers.encode(), changes: withTimes(list.changes) }),
        );
      }),
    ),
    unaryRpc(DeletedKeys, (call, request, respond) =>
      admit(call, request, () => {
        const scan = counted(findDeletedKeys(mvcc, request));
        runStepsForCall(member, call, DeletedKeys, scan, (list) =>
          respond({ ...list, header: headers.encode(), keys: withTimes(list.keys) }),
        );
      }),
    ),
  ];
}

function boundsOf({ key, rangeEnd }: RangeRequest): { from: string; to: string | undefined } {
  const from = latin1(key);
  const to = rangeEnd.length === 0 ? `${from}\0` : decodeRangeEnd(rangeEnd, 0, rangeEnd.length);
  return { from, to };
}

/** Returns the response without its header and times. The request's revision must be readable. */
export function* findChanges(mvcc: Mvcc, request: ChangesRequest): Steps<ChangesResponse> {
  const { revision: upTo, deletesOnly } = request;
  const limit = Math.min(request.limit > 0 ? request.limit : Infinity, MAX_LISTED_REVISIONS);
  const query = { ...boundsOf(request), upTo, deletesOnly, limit: limit + 1 };
  const rows = yield* listChanges(mvcc, query);
  return {
    header: undefined,
    changes: rows
      .slice(0, limit)
      .map((row) => ({ ...row, firstKey: reportedKey(row.firstKey), time: undefined })),
    more: rows.length > limit,
    compactRevision: Math.max(0, mvcc.compactRevision),
  };
}

/** Returns the response without its header and times. */
export function* findDeletedKeys(
  mvcc: Mvcc,
  request: DeletedKeysRequest,
): Steps<DeletedKeysResponse> {
  const { after, limit } = request;
  const { keys, count } = yield* listDeletedKeys(mvcc, {
    ...boundsOf(request),
    after: after && { key: latin1(after.key), revision: after.revision },
    limit: Math.min(limit > 0 ? limit : Infinity, MAX_LISTED_DELETED_KEYS),
    maxKeyBytes: MAX_DELETED_KEY_BYTES,
  });
  return {
    header: undefined,
    keys: keys.map(({ key, revision }) => ({ key: latin1Bytes(key), revision, time: undefined })),
    count,
    compactRevision: Math.max(0, mvcc.compactRevision),
  };
}
