// Applies one log entry, with the same effect on every member and at every replay.
//
// The effect depends on the log alone, not on a clock, randomness or a file. Only the size of the
// database file differs between members, and it affects just the response: a request that does not
// fit is applied and still answered with ErrNoSpace. Refusing requests before they are applied is
// the task of the alarm, which comes through the log.

import { assert } from "../base/assert.ts";
import type { Job } from "../base/job.ts";
import { Errors } from "../wire/errors.ts";
import {
  decodeClusterMemberAttrSetRequest,
  decodeClusterVersionSetRequest,
  decodeDowngradeInfoSetRequest,
} from "../wire/generated/messages/membership.ts";
import { decodeCompactionEntry } from "../wire/generated/messages/quorate.ts";
import {
  decodeLeaseCheckpointRequest,
  decodeLeaseGrantRequest,
  decodeLeaseRevokeRequest,
} from "../wire/generated/messages/rpc-lease.ts";
import {
  AlarmAction,
  AlarmType,
  decodeAlarmRequest,
} from "../wire/generated/messages/rpc-maintenance.ts";
import { Proposal, RequestField, readProposal } from "../wire/internal-raft-request.ts";
import {
  DeleteView,
  PutView,
  RangeView,
  readDelete,
  readPut,
  readRange,
} from "../wire/kv-requests.ts";
import { decodeLegacyRequest } from "../wire/legacy-request.ts";
import { INVALID_UTF8_TEXT, MALFORMED_TEXT, ProtoError } from "../wire/protobuf/reader.ts";
import { RpcError } from "../wire/status.ts";
import { ACCOUNT_CHANGES, type AccountChangeKind, isForAdmins } from "./auth/requests.ts";
import { LeaseReview } from "./auth/rights.ts";
import { DetachJob } from "./lease/leases.ts";
import { compareMinor, idText, isVersion } from "./members.ts";
import { KeyValueList } from "./mvcc/key-value-list.ts";
import {
  checkPut,
  DeleteJob,
  deleteKey,
  executePut,
  missesPrevious,
  TxnJob,
  type TxnOptions,
} from "./mvcc/txn.ts";
import { txnCostBytes } from "./mvcc/txn-plan.ts";
import { Outcome } from "./outcome.ts";
import { LEASE_COST_BYTES, PUT_OVERHEAD_BYTES, putCostBytes } from "./quota.ts";
import { RangeResult, range } from "./range/range.ts";
import type { State } from "./state.ts";

/**
 * Texts of errors for requests that Go members cannot read either: such an entry ends their
 * process.
 */
const UNREADABLE: ReadonlySet<string> = new Set([MALFORMED_TEXT, INVALID_UTF8_TEXT]);

const proposal = new Proposal();

/**
 * Applies an entry, or the first slice of one that takes long: then `outcome.rest` is set, and
 * `applySlice` must be called until it returns true, before anything else of the log is applied.
 */
export function apply(state: State, index: number, term: number, data: Uint8Array): Outcome {
  const outcome = new Outcome(index, term);
  if (index <= state.appliedIndex) {
    outcome.isReplay = true;
    return outcome;
  }
  assert(
    index === state.appliedIndex + 1,
    "applied entry does not follow the last: index, applied",
    index,
    state.appliedIndex,
  );
  state.leases.epoch.enter(term);
  try {
    // A leader's first entry is empty.
    if (data.length > 0) applyRequest(state, data, outcome);
  } catch (error) {
    // Ignore requests that etcd 3.5 wrote for its v2 store.
    if (!(error instanceof ProtoError && decodeLegacyRequest(data))) skipUnreadable(error, outcome);
  }
  if (outcome.rest === null) finish(state, outcome);
  else {
    state.records.holdBatch();
    state.mvcc.pause();
  }
  return outcome;
}

/** Applies the next slice of an entry. Returns true when the entry is applied. */
export function applySlice(state: State, outcome: Outcome): boolean {
  const { mvcc } = state;
  assert(outcome.rest !== null, "an entry was continued after its end: index", outcome.index);
  mvcc.resume();
  try {
    if (!outcome.rest.step()) {
      mvcc.pause();
      return false;
    }
  } catch (error) {
    skipUnreadable(error, outcome);
  }
  outcome.rest = null;
  finish(state, outcome);
  return true;
}

/**
 * Skips an entry that cannot be read. This is safe because a request is read before it changes
 * anything.
 */
function skipUnreadable(error: unknown, outcome: Outcome): void {
  if (!(error instanceof ProtoError)) throw error;
  if (!UNREADABLE.has(error.message)) {
    const what = `a request of an unusual form (${error.message})`;
    throw new UnsupportedEntry(outcome.index, what);
  }
  outcome.skip(`the request cannot be read (${error.message})`);
}

function finish(state: State, outcome: Outcome): void {
  if (outcome.error === null && !outcome.hasRoom) {
    outcome.error = Errors.NoSpace;
    outcome.shouldRaiseNoSpace = !state.alarms.isActive(AlarmType.NOSPACE);
  }
  outcome.revision ||= state.mvcc.currentRevision;
  state.records.setApplied(outcome.index, outcome.term);
}

function applyRequest(state: State, data: Uint8Array, outcome: Outcome): void {
  readProposal(data, proposal);
  const { field, start, end } = proposal;
  outcome.field = field;
  outcome.idHigh = proposal.idHigh;
  outcome.idLow48 = proposal.idLow48;
  const handler = HANDLERS.get(field);
  if (handler === undefined) {
    throw new UnsupportedEntry(outcome.index, `a request of the unknown kind ${field}`);
  }
  const isAwaited = state.isAwaited(proposal.idHigh, proposal.idLow48);
  if (!isAwaited && handler.readsOnly) return;

  outcome.error =
    refuseUnlessAdmin(state, field) ??
    refuseIfCorrupt(state, field) ??
    refuseIfNoSpace(state, field, data, start, end) ??
    state.authoriser.refuse(proposal, field, data, start, end);
  if (outcome.error instanceof LeaseReview) {
    outcome.rest = applyAfter(outcome.error, state, data, outcome);
    outcome.error = null;
    return;
  }
  if (outcome.error !== null) return;
  outcome.hasRoom =
    state.quota.isAvailable(costBoundOf(field, end - start)) ||
    state.quota.isAvailable(costOf(field, data, start, end));
  outcome.rest = handler.handle(state, data, start, end, outcome, isAwaited) ?? null;
}

/** Checks the many keys of a lease in steps, then begins again. */
function applyAfter(review: LeaseReview, state: State, data: Uint8Array, outcome: Outcome): Job {
  const step = (): boolean => {
    if (!review.step()) return false;
    outcome.rest = null;
    applyRequest(state, data, outcome);
    return outcome.rest === null;
  };
  return { step };
}

function refuseUnlessAdmin(state: State, field: number): RpcError | null {
  return isForAdmins(field) ? state.rights.refuseAdmin(proposal) : null;
}

const REFUSED_IF_CORRUPT: ReadonlySet<number> = new Set([
  RequestField.Range,
  RequestField.Put,
  RequestField.DeleteRange,
  RequestField.Txn,
  RequestField.Compaction,
  RequestField.LeaseGrant,
  RequestField.LeaseRevoke,
]);

function refuseIfCorrupt(state: State, field: number): RpcError | null {
  if (!state.alarms.isActive(AlarmType.CORRUPT)) return null;
  return REFUSED_IF_CORRUPT.has(field) ? Errors.Corrupt : null;
}

/** Only puts, lease grants and transactions with puts need space. */
function refuseIfNoSpace(
  state: State,
  field: number,
  data: Uint8Array,
  start: number,
  end: number,
): RpcError | null {
  if (!state.alarms.isActive(AlarmType.NOSPACE)) return null;
  return costOf(field, data, start, end) > 0 ? Errors.NoSpace : null;
}

/**
 * Returns how much the request may add to the file; deletions, compactions and others cost nothing.
 */
export function costOf(field: number, data: Uint8Array, start: number, end: number): number {
  switch (field) {
    case RequestField.Put:
      return putCostBytes(data, start, end);
    case RequestField.Txn:
      return txnCostBytes(data, start, end);
    case RequestField.LeaseGrant:
      return LEASE_COST_BYTES;
    default:
      return 0;
  }
}

/**
 * Returns an upper bound of `costOf` without reading the request: usually there is room for that as
 * well.
 */
function costBoundOf(field: number, length: number): number {
  switch (field) {
    case RequestField.Put:
      return PUT_OVERHEAD_BYTES + length;
    case RequestField.Txn:
      return length * (1 + PUT_OVERHEAD_BYTES);
    default:
      return LEASE_COST_BYTES;
  }
}

// The effect of each kind of request that passed the checks. A handler stores its result in the
// outcome, or an error after having changed nothing.

interface Handler {
  /**
   * True for requests that only read: they are skipped when no client of this member waits for the
   * answer.
   */
  readonly readsOnly: boolean;
  /**
   * Carries out the request. If that takes longer than half a millisecond, it returns a job, which
   * is then done in slices. Later entries of the log wait for it, and clients read the previous
   * state.
   */
  handle(
    state: State,
    bytes: Uint8Array,
    start: number,
    end: number,
    outcome: Outcome,
    isAwaited: boolean,
  ): Job | undefined;
}

const putView = new PutView();
const rangeView = new RangeView();
const deleteView = new DeleteView();
const AWAITED: TxnOptions = { isAwaited: true, isReadOnly: false };
const UNAWAITED: TxnOptions = { isAwaited: false, isReadOnly: false };

/** Returns a job that repeats a handler which has changed nothing, until it has its record. */
function again(handle: Handler["handle"], ...request: Parameters<Handler["handle"]>): Job {
  return { step: () => handle(...request) === undefined };
}

const put: Handler["handle"] = (state, bytes, start, end, outcome, isAwaited) => {
  const { mvcc, leases } = state;
  readPut(bytes, start, end, putView);
  outcome.error = checkPut(mvcc, leases.exists, bytes, putView);
  if (outcome.error !== null) return undefined;
  if (missesPrevious(mvcc, bytes, putView, isAwaited))
    return again(put, state, bytes, start, end, outcome, isAwaited);
  if (putView.prevKv && isAwaited) outcome.previous = new KeyValueList();
  mvcc.begin();
  executePut(mvcc, bytes, putView, outcome.previous);
  mvcc.end();
  return undefined;
};

const readKeys: Handler["handle"] = (state, bytes, start, end, outcome) => {
  readRange(bytes, start, end, rangeView);
  const result = new RangeResult();
  outcome.error = range(state.mvcc, bytes, rangeView, result);
  if (outcome.error === null) outcome.range = result;
  return undefined;
};

const deleteRange: Handler["handle"] = (state, bytes, start, end, outcome, isAwaited) => {
  const { mvcc } = state;
  readDelete(bytes, start, end, deleteView);
  const isOneKey = deleteView.rangeEndStart === deleteView.rangeEndEnd;
  if (isOneKey && missesPrevious(mvcc, bytes, deleteView, isAwaited)) {
    return again(deleteRange, state, bytes, start, end, outcome, isAwaited);
  }
  if (deleteView.prevKv && isAwaited) outcome.previous = new KeyValueList();
  mvcc.begin();
  if (isOneKey) {
    outcome.deleted = deleteKey(mvcc, bytes, deleteView, outcome.previous);
    mvcc.end();
    return undefined;
  }
  const job = new DeleteJob(mvcc, bytes, deleteView, outcome.previous);
  return {
    step() {
      if (!job.step()) return false;
      outcome.deleted = job.deleted;
      mvcc.end();
      return true;
    },
  };
};

const txn: Handler["handle"] = (state, bytes, start, end, outcome, isAwaited) => {
  const options = isAwaited ? AWAITED : UNAWAITED;
  const job = new TxnJob(state.mvcc, state.leases.exists, bytes, start, end, options);
  const step = (): boolean => {
    if (!job.step()) return false;
    const { result } = job;
    if (result instanceof RpcError) {
      outcome.error = result;
    } else {
      outcome.txn = result;
      outcome.revision = result.revision;
    }
    return true;
  };
  return step() ? undefined : { step };
};

const compaction: Handler["handle"] = (state, bytes, start, end, outcome) => {
  const { revision, autoMaintenance } = decodeCompactionEntry(bytes, start, end);
  outcome.error = state.compaction.schedule(
    revision,
    autoMaintenance ? "auto-maintenance" : "client",
  );
  if (outcome.error !== Errors.FutureRev) outcome.compaction = state.compaction.last ?? null;
};

const leaseGrant: Handler["handle"] = (state, bytes, start, end, outcome) => {
  const { id, ttl } = decodeLeaseGrantRequest(bytes, start, end);
  const lease = state.leases.grant(id, ttl);
  if (lease instanceof RpcError) {
    outcome.error = lease;
  } else {
    outcome.leaseId = lease.id;
    outcome.leaseTtl = lease.ttl;
  }
};

/** Deletes all keys of the lease in one revision, in byte order. */
const leaseRevoke: Handler["handle"] = (state, bytes, start, end, outcome) => {
  const { mvcc, leases } = state;
  const lease = leases.find(decodeLeaseRevokeRequest(bytes, start, end).id);
  if (lease === undefined) {
    outcome.error = Errors.LeaseNotFound;
    return undefined;
  }
  mvcc.begin();
  const job = new DetachJob(mvcc, lease);
  const step = (): boolean => {
    if (!job.step()) return false;
    leases.remove(lease);
    mvcc.end();
    return true;
  };
  return step() ? undefined : { step };
};

const leaseCheckpoint: Handler["handle"] = ({ leases, members }, bytes, start, end, { term }) => {
  const request = decodeLeaseCheckpointRequest(bytes, start, end);
  const version = members.clusterVersion;
  const persist = version !== undefined && compareMinor(version, "3.6") >= 0;
  for (const { id, remainingTTL } of request.checkpoints) {
    leases.checkpoint(id, remainingTTL, false, persist);
  }
  // A deposed leader's proposal may be forwarded to the next leader, which may have renewed the
  // leases since. Only its resets still apply, because they cannot shorten a lease.
  const isCurrent = request.quorateTerm === term;
  if (isCurrent) leases.epoch.declare();
  for (const { id, remainingTTL } of request.quorateCheckpoints) {
    if (isCurrent || remainingTTL === 0) leases.checkpoint(id, remainingTTL, true, true);
  }
};

const alarm: Handler["handle"] = (state, bytes, start, end, outcome) => {
  const { action, memberID, alarm: type } = decodeAlarmRequest(bytes, start, end);
  const { alarms } = state;
  if (action === AlarmAction.GET) {
    outcome.alarms = alarms.list(type);
  } else if (action === AlarmAction.ACTIVATE && type !== AlarmType.NONE) {
    outcome.alarms = [alarms.activate(memberID, type)];
  } else if (action === AlarmAction.DEACTIVATE) {
    const gone = alarms.deactivate(memberID, type);
    if (gone !== undefined) outcome.alarms = [gone];
  }
};

const clusterVersionSet: Handler["handle"] = (state, bytes, start, end, outcome) => {
  const { ver } = decodeClusterVersionSetRequest(bytes, start, end);
  if (!isVersion(ver)) outcome.skip(`"${ver}" is not a cluster version`);
  else if (state.members.isAhead(ver)) {
    throw new UnsupportedEntry(outcome.index, `the cluster version ${ver}`);
  } else state.members.setClusterVersion(ver);
};

const clusterMemberAttrSet: Handler["handle"] = (state, bytes, start, end, outcome) => {
  const request = decodeClusterMemberAttrSetRequest(bytes, start, end);
  const { name = "", clientUrls = [] } = request.memberAttributes ?? {};
  const checkpoint = request.quorateLeaseCheckpoint;
  if (!state.members.setAttributes(request.memberID, name, clientUrls)) {
    outcome.skip(`the attributes are of ${idText(request.memberID)}, which never was a member`);
  } else if (checkpoint.length > 0) {
    leaseCheckpoint(state, checkpoint, 0, checkpoint.length, outcome, false);
  }
};

const downgradeInfoSet: Handler["handle"] = (state, bytes, start, end, outcome) => {
  const { enabled, ver } = decodeDowngradeInfoSetRequest(bytes, start, end);
  if (enabled && !isVersion(ver)) outcome.skip(`"${ver}" is not a version to downgrade to`);
  else state.members.setDowngrade({ enabled, targetVersion: enabled ? ver : "" });
};

const nothing: Handler["handle"] = () => {};

/** Handles a request that changes users or roles. */
function accountChange(kind: AccountChangeKind): Handler {
  const change = ACCOUNT_CHANGES[kind];
  return {
    readsOnly: false,
    handle: (state, bytes, start, end, outcome) => {
      const result = change(state.accounts, bytes, start, end, outcome.index);
      if (result === null || result instanceof RpcError) outcome.error = result;
      else if (!result.step()) return result;
      return undefined;
    },
  };
}

/** The kinds of requests in logs of this version, without those of the v2 store. */
type Kind = Exclude<keyof typeof RequestField, "None" | "V2">;

const BY_KIND: Record<Kind, Handler> = {
  Put: { readsOnly: false, handle: put },
  Range: { readsOnly: true, handle: readKeys },
  DeleteRange: { readsOnly: false, handle: deleteRange },
  Txn: { readsOnly: false, handle: txn },
  Compaction: { readsOnly: false, handle: compaction },
  LeaseGrant: { readsOnly: false, handle: leaseGrant },
  LeaseRevoke: { readsOnly: false, handle: leaseRevoke },
  LeaseCheckpoint: { readsOnly: false, handle: leaseCheckpoint },
  Alarm: { readsOnly: false, handle: alarm },
  ClusterVersionSet: { readsOnly: false, handle: clusterVersionSet },
  ClusterMemberAttrSet: { readsOnly: false, handle: clusterMemberAttrSet },
  DowngradeInfoSet: { readsOnly: false, handle: downgradeInfoSet },
  DowngradeVersionTest: { readsOnly: false, handle: nothing },
  AuthEnable: accountChange("AuthEnable"),
  AuthDisable: accountChange("AuthDisable"),
  Authenticate: accountChange("Authenticate"),
  // Only Go members write read requests about users and roles into the log.
  AuthStatus: { readsOnly: true, handle: nothing },
  AuthUserAdd: accountChange("AuthUserAdd"),
  AuthUserDelete: accountChange("AuthUserDelete"),
  AuthUserGet: { readsOnly: true, handle: nothing },
  AuthUserChangePassword: accountChange("AuthUserChangePassword"),
  AuthUserGrantRole: accountChange("AuthUserGrantRole"),
  AuthUserRevokeRole: accountChange("AuthUserRevokeRole"),
  AuthUserList: { readsOnly: false, handle: nothing },
  AuthRoleList: { readsOnly: false, handle: nothing },
  AuthRoleAdd: accountChange("AuthRoleAdd"),
  AuthRoleDelete: accountChange("AuthRoleDelete"),
  AuthRoleGet: { readsOnly: true, handle: nothing },
  AuthRoleGrantPermission: accountChange("AuthRoleGrantPermission"),
  AuthRoleRevokePermission: accountChange("AuthRoleRevokePermission"),
};

/** Handlers by the field number of the request. */
export const HANDLERS: ReadonlyMap<number, Handler> = new Map(
  Object.entries(BY_KIND).map(([kind, handler]) => [RequestField[kind as Kind], handler]),
);

// An entry that other members can apply and this version cannot, such as a kind of request from a
// later version. A member that skipped it would serve another state than the others, and might
// grant what was forbidden. The member stops before the entry; a version that supports it continues
// from there, on the same data directory.

export class UnsupportedEntry extends Error {
  override name = "UnsupportedEntry";

  constructor(index: number, what: string) {
    super(
      `entry ${index} of the log holds ${what}, which this version cannot carry out: the member stops ` +
        "before it; start a version that can, with the same data directory",
    );
  }
}
