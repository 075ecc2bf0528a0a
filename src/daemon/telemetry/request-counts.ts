// Defines which requests count toward the failed-request rate. The rate is derived from the
// counters behind grpc_server_handled_total, so it adds nothing to the request path and agrees with
// the alert EtcdRequestsFailing. test/integration/operate/alerts.test.ts checks that alert's
// selectors against this file.

import { CODE_COUNT, type GrpcMetrics } from "../../net/grpc/metrics.ts";
import type { RequestTotals } from "../../server/usage/request-window.ts";
import { Code } from "../../wire/status.ts";

export const READ_METHODS: readonly string[] = ["Range", "RangeStream"];
export const WRITE_METHODS: readonly string[] = [
  "Put",
  "Txn",
  "DeleteRange",
  "LeaseGrant",
  "LeaseRevoke",
];
/**
 * The codes that count as failures. Other error codes, such as NotFound or PermissionDenied,
 * indicate client errors.
 */
export const FAILURE_CODES: readonly (keyof typeof Code)[] = [
  "Unknown",
  "DeadlineExceeded",
  "ResourceExhausted",
  "Internal",
  "Unavailable",
  "DataLoss",
];

/** Returns the requests that have completed since startup, including JSON gateway requests. */
export function countRequests({ methods, handled }: GrpcMetrics): RequestTotals {
  const count = (names: readonly string[]): [total: number, failed: number] => {
    let total = 0;
    let failed = 0;
    for (const [at, { method }] of methods.entries()) {
      if (!names.includes(method)) continue;
      const byCode = handled.subarray(at * CODE_COUNT, (at + 1) * CODE_COUNT);
      for (const calls of byCode) total += calls;
      for (const code of FAILURE_CODES) failed += byCode[Code[code]]!;
    }
    return [total, failed];
  };
  const [reads, failedReads] = count(READ_METHODS);
  const [writes, failedWrites] = count(WRITE_METHODS);
  return { reads, failedReads, writes, failedWrites };
}
