// Keeps the revisions that a transaction reads at out of the log while a member may run etcd.
//
// If such a revision is compacted or in the future, the transaction fails and writes nothing. But
// etcd 3.5 and 3.6 skip the ranges of a transaction that another member has proposed, and so apply
// its writes. The members would diverge.
//
// A check before proposing is not enough, because a compaction can get into the log first. The
// revisions are therefore removed from the entry, so that it cannot fail because of them, and are
// put back into its deferred reads (state/range/deferred-read.ts) after it has been applied.
//
// A revision that is unavailable already must fail the transaction only if its branch runs, and
// clients use that to abort one (packages/client/src/commit-once.ts). The entry says so with
// compares, which all members evaluate alike: it wraps the operations in guards, which are nested
// transactions that run them only if no such branch would run.

import { pushAll } from "../../base/lists.ts";
import type { Mvcc } from "../../state/mvcc/mvcc.ts";
import type { TxnResult } from "../../state/txn/txn-result.ts";
import { Errors } from "../../wire/errors.ts";
import {
  type Compare,
  newRequestOp,
  type RequestOp,
  type TxnRequest,
} from "../../wire/generated/messages/rpc-txn.ts";
import type { RpcError } from "../../wire/status.ts";
import { OpField } from "../../wire/txn-cursor.ts";

/** For each operation of each branch: its revision, 0 if it has none, or a nested transaction's. */
interface Branches {
  readonly success: readonly (number | Branches)[];
  readonly failure: readonly (number | Branches)[];
}

/** The transaction fails with `error` unless the outcome of `compare` is `mustSucceed`. */
interface Guard {
  readonly compare: Compare[];
  readonly mustSucceed: boolean;
  readonly error: RpcError;
}

export class ExplicitRevisions {
  /** The highest of the revisions. */
  newest = 0;
  readonly #request: TxnRequest;
  readonly #branches: Branches;
  /** The guards of each top-level branch, outermost first. */
  readonly #guards: Record<keyof Branches, readonly Guard[]> = { success: [], failure: [] };

  /** Removes the revisions from `request`. */
  constructor(request: TxnRequest) {
    this.#request = request;
    this.#branches = this.#take(request);
  }

  #take({ success, failure }: TxnRequest): Branches {
    const take = ({ requestTxn, requestRange }: RequestOp): number | Branches => {
      if (requestTxn !== undefined) return this.#take(requestTxn);
      if (requestRange === undefined || requestRange.revision === 0) return 0;
      const { revision } = requestRange;
      requestRange.revision = 0;
      this.newest = Math.max(this.newest, revision);
      return revision;
    };
    return { success: success.map(take), failure: failure.map(take) };
  }

  /**
   * Adds guards to the request for the revisions that are unavailable now. Returns such a
   * revision's error if guards cannot express when it is read.
   */
  addGuards(mvcc: Mvcc): RpcError | null {
    for (const branch of ["success", "failure"] as const) {
      const guards = guardsOf(this.#request[branch], this.#branches[branch], mvcc);
      if (!Array.isArray(guards)) return guards;
      this.#guards[branch] = guards;
      for (const { compare, mustSucceed } of guards.toReversed()) {
        const ops = this.#request[branch];
        const [success, failure] = mustSucceed ? [ops, []] : [[], ops];
        this.#request[branch] = [{ ...newRequestOp(), requestTxn: { compare, success, failure } }];
      }
    }
    return null;
  }

  /**
   * Removes the guards from the result, and gives its reads their revisions. Returns an error if a
   * guard has stopped the transaction, or if a revision is no longer readable.
   */
  restoreTo(result: TxnResult, { compactRevision }: Mvcc): RpcError | null {
    const guards = this.#guards[result.succeeded ? "success" : "failure"];
    const failed = guards.find(({ mustSucceed }, at) => result.ops[at]!.succeeded !== mustSucceed);
    if (failed !== undefined) return failed.error;
    result.ops.splice(0, guards.length);
    for (const op of result.ops) if (op.field === OpField.Txn) op.end -= guards.length;
    let at = 0;
    const restore = (branches: Branches, succeeded: boolean): void => {
      for (const revision of succeeded ? branches.success : branches.failure) {
        const op = result.ops[at++]!;
        if (typeof revision !== "number") restore(revision, op.succeeded);
        else if (revision > 0) {
          Object.assign(op.read!.view, { revision, endSub: undefined });
          result.oldestRevision = Math.min(result.oldestRevision, revision);
        }
      }
    };
    restore(this.#branches, result.succeeded);
    return result.oldestRevision >= compactRevision ? null : Errors.Compacted;
  }
}

/**
 * Returns the guards that all pass exactly if `ops` would read no unavailable revision. Returns the
 * revision's error instead if that takes a disjunction, which needs two levels of nesting.
 */
function guardsOf(
  ops: readonly RequestOp[],
  revisions: Branches["success"],
  mvcc: Mvcc,
): Guard[] | RpcError {
  const guards: Guard[] = [];
  for (const [at, revision] of revisions.entries()) {
    const more =
      typeof revision === "number"
        ? guardsOfRange(revision, mvcc)
        : guardsOfTxn(ops[at]!.requestTxn!, revision, mvcc);
    if (!Array.isArray(more)) return more;
    for (const guard of more) {
      const last = guards.at(-1);
      // Merging keeps the entry shallow.
      if (last?.mustSucceed && guard.mustSucceed && last.error === guard.error)
        pushAll(last.compare, guard.compare);
      else guards.push(guard);
    }
  }
  return guards;
}

function guardsOfRange(revision: number, { currentRevision, compactRevision }: Mvcc): Guard[] {
  if (revision === 0 || (revision >= compactRevision && revision <= currentRevision)) return [];
  const error = revision > currentRevision ? Errors.FutureRev : Errors.Compacted;
  return [{ compare: [], mustSucceed: false, error }];
}

function guardsOfTxn(txn: TxnRequest, revisions: Branches, mvcc: Mvcc): Guard[] | RpcError {
  const success = guardsOf(txn.success, revisions.success, mvcc);
  if (!Array.isArray(success) || txn.compare.length === 0) return success;
  const failure = guardsOf(txn.failure, revisions.failure, mvcc);
  if (!Array.isArray(failure)) return failure;
  const compare = [...txn.compare];
  const inFailure = failure.find(neverPasses);
  if (inFailure !== undefined) return [{ ...inFailure, compare, mustSucceed: true }, ...success];
  const inSuccess = success.find(neverPasses);
  if (inSuccess !== undefined) return [{ ...inSuccess, compare }, ...failure];
  return (success[0] ?? failure[0])?.error ?? [];
}

function neverPasses({ compare, mustSucceed }: Guard): boolean {
  return compare.length === 0 && !mustSucceed;
}
