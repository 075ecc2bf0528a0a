// Checks the revisions in response headers. Revisions totally order all writes, and a request sent
// after another has completed must not see an older revision. This detects ordering violations
// across keys without a search.

import { describe, hasResponse, type Operation } from "./history.ts";

/** Returns a description of the first violation, or undefined. */
export function findRevisionViolation(history: readonly Operation[]): string | undefined {
  return findRegression(history) ?? findDuplicate(history) ?? findMismatchedRead(history);
}

/** A response must not have an older revision than any response received before its request. */
function findRegression(history: readonly Operation[]): string | undefined {
  const completed = history.filter(hasResponse);
  const byReturn = [...completed].sort((a, b) => a.returnedAt - b.returnedAt);
  const byCall = [...completed].sort((a, b) => a.calledAt - b.calledAt);
  let newest: Operation | undefined;
  let at = 0;
  for (const operation of byCall) {
    while (byReturn[at] !== undefined && byReturn[at]!.returnedAt < operation.calledAt) {
      const before = byReturn[at]!;
      if (newest === undefined || before.revision > newest.revision) newest = before;
      at++;
    }
    if (newest === undefined) continue;
    const isBehind = createsRevision(operation)
      ? operation.revision <= newest.revision
      : operation.revision < newest.revision;
    if (isBehind) return `${describe(operation)} is older than ${describe(newest)} before it`;
  }
  return undefined;
}

/** Two changes must not have the same revision. */
function findDuplicate(history: readonly Operation[]): string | undefined {
  const byRevision = new Map<number, Operation>();
  for (const operation of history) {
    if (!hasResponse(operation) || !createsRevision(operation)) continue;
    const other = byRevision.get(operation.revision);
    if (other !== undefined) return `${describe(operation)} has the revision of ${describe(other)}`;
    byRevision.set(operation.revision, operation);
  }
  return undefined;
}

/** A value read with a given mod revision must match the write at that revision, if it is known. */
function findMismatchedRead(history: readonly Operation[]): string | undefined {
  const writes = new Map<number, Operation>();
  for (const operation of history) {
    if (hasResponse(operation) && createsRevision(operation))
      writes.set(operation.revision, operation);
  }
  for (const operation of history) {
    const { action, key, revision } = operation;
    if (action.kind !== "read" || action.found === undefined || action.found === null) continue;
    if (action.modRevision > revision) return `${describe(operation)} shows a later change`;
    const write = writes.get(action.modRevision);
    if (write === undefined) continue;
    const matches =
      write.key === key && write.action.kind !== "read" && write.action.value === action.found;
    if (!matches) return `${describe(operation)} is not what ${describe(write)} wrote`;
  }
  return undefined;
}

/** Reports whether the operation definitely created a revision. Deleting a missing key does not. */
function createsRevision({ action }: Operation): boolean {
  if (action.kind === "write") return action.value !== null;
  return action.kind === "swap" && action.succeeded === true && action.value !== null;
}
