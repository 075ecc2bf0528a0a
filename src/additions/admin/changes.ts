// Admin.Changes: the revisions that have changed a range of keys (state/mvcc/range-history.ts).

import type { ServiceContext } from "../../api/common/context.ts";
import { runStepsForCall } from "../../api/common/run-for-call.ts";
import { afterReadBarrier, unaryRpc } from "../../api/common/send.ts";
import type { Steps } from "../../base/job.ts";
import { latin1 } from "../../base/latin1.ts";
import type { Authentication } from "../../server/auth/authentication.ts";
import { reportedKey } from "../../server/recorders.ts";
import type { ReadBarrier } from "../../server/replication/reads.ts";
import { decodeRangeEnd, type Mvcc } from "../../state/mvcc/mvcc.ts";
import { listChanges } from "../../state/mvcc/range-history.ts";
import { Errors } from "../../wire/errors.ts";
import type { ChangesRequest, ChangesResponse } from "../../wire/generated/messages/quorate.ts";
import { encodeRangeRequest } from "../../wire/generated/messages/rpc-kv.ts";
import { Paths } from "../../wire/generated/services.ts";
import { RequestField } from "../../wire/internal-raft-request.ts";
import type { Method } from "../../wire/rpc.ts";
import type { UsageMonitor } from "../usage/usage-monitor.ts";

/** Bounds the memory of a scan, and the time to encode its response. */
const MAX_LISTED_REVISIONS = 1000;
/** Any user may start a scan, and each holds up to 1 MB. Further requests are rejected. */
const MAX_CHANGE_SCANS = 16;

interface ChangesDeps extends ServiceContext {
  readonly reads: ReadBarrier;
  readonly auth: Pick<Authentication, "checkRequest" | "checkAdminCall" | "isEnabled">;
  readonly usage: Pick<UsageMonitor, "revisionTimes">;
}

export function changesMethod(member: ChangesDeps): [string, Method] {
  const { mvcc, auth, usage, headers } = member;
  let scanCount = 0;

  function* scan(request: ChangesRequest) {
    scanCount++;
    try {
      return yield* findChanges(mvcc, request);
    } finally {
      scanCount--;
    }
  }

  return unaryRpc(Paths.Admin.Changes, (call, request, respond) => {
    const { key, rangeEnd, revision } = request;
    afterReadBarrier(member, call, () => {
      const range = encodeRangeRequest({ key, rangeEnd });
      const upTo = revision > 0 ? revision : mvcc.currentRevision;
      // Other users must not be able to keep root from investigating.
      const isRoot = auth.isEnabled && auth.checkAdminCall(call) === null;
      const error =
        (key.length === 0 ? Errors.EmptyKey : null) ??
        auth.checkRequest(call, RequestField.Range, range, 0, range.length) ??
        mvcc.revisionError(upTo) ??
        (scanCount < MAX_CHANGE_SCANS || isRoot ? null : Errors.RequestTooManyRequests);
      if (error !== null) {
        call.fail(error);
        return;
      }
      runStepsForCall(
        member,
        call,
        Paths.Admin.Changes,
        scan({ ...request, revision: upTo }),
        (list) => {
          const timeOf = usage.revisionTimes();
          const changes = list.changes.map((row) => ({ ...row, time: timeOf(row.revision) }));
          respond({ ...list, header: headers.encode(), changes });
        },
      );
    });
  });
}

/** Returns the response without its header and times. The request's revision must be readable. */
export function* findChanges(mvcc: Mvcc, request: ChangesRequest): Steps<ChangesResponse> {
  const { key, rangeEnd, revision: upTo, deletesOnly } = request;
  const limit = Math.min(request.limit > 0 ? request.limit : Infinity, MAX_LISTED_REVISIONS);
  const from = latin1(key);
  const to = rangeEnd.length === 0 ? `${from}\0` : decodeRangeEnd(rangeEnd, 0, rangeEnd.length);
  const rows = yield* listChanges(mvcc, { from, to, upTo, deletesOnly, limit: limit + 1 });
  return {
    header: undefined,
    changes: rows
      .slice(0, limit)
      .map((row) => ({ ...row, firstKey: reportedKey(row.firstKey), time: undefined })),
    more: rows.length > limit,
    compactRevision: Math.max(0, mvcc.compactRevision),
  };
}
