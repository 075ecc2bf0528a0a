// Applies committed log entries to the state machine.
//
// Apply is deterministic: an entry has the same effect on every member and on every replay,
// whatever the clock, the configuration or the files on disk. The database size differs between
// members, so the size must never affect the state. A request that exceeds the quota is applied
// anyway, and succeeds, whereas etcd applies it and returns ErrNoSpace. Requests are rejected only
// once the NOSPACE alarm has been replicated.
//
// Each entry goes through these checks, in order: admin permission, CORRUPT alarm, NOSPACE alarm,
// key permissions. Its handler then runs. A handler that would block the event loop returns a job
// instead, which does the work in slices: short steps between which other work can run. The entry
// remains atomic, because until the job finishes, later entries wait, reads see the previous
// revision, and the backend does not commit.

import { assert } from "../base/assert.ts";
import { isControlKey } from "../base/control-prefix.ts";
import { GeneratorJob, type Job, type Steps } from "../base/job.ts";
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
  viewDelete,
  viewPut,
  viewRange,
} from "../wire/kv-requests.ts";
import { KVS_TAG } from "../wire/kv-responses.ts";
import { decodeLegacyRequest } from "../wire/legacy-request.ts";
import { INVALID_UTF8_MESSAGE, MALFORMED_MESSAGE, ProtoError } from "../wire/protobuf/reader.ts";
import { RpcError } from "../wire/status.ts";
import {
  LEASE_COST_BYTES,
  PUT_OVERHEAD_BYTES,
  putCostBytes,
  txnCostBytes,
} from "./accounting/quota.ts";
import { PendingLeaseCheck } from "./auth/permissions.ts";
import { AUTH_CHANGES, type AuthChangeKind, requiresAdmin } from "./auth/requests.ts";
import { deleteLeaseKeys, type Lease } from "./lease/leases.ts";
import { applyLegacyMetadata } from "./legacy-metadata.ts";
import { compareMajorMinor, idText, isVersion } from "./members.ts";
import { ApplyOutcome } from "./outcome.ts";
import { DeferredRead } from "./range/deferred-read.ts";
import { RangeResult, range } from "./range/range.ts";
import type { State } from "./state.ts";
import {
  checkPut,
  DeleteJob,
  deleteKey,
  executePut,
  needsUncachedPrevKv,
  PREV_KVS_TAG,
  TxnJob,
  type TxnOptions,
} from "./txn/txn.ts";

/**
 * The parse errors that etcd's parser also reports. An etcd member would crash on such an entry
 * instead of applying it, so skipping it cannot make this member diverge from the others.
 */
const SKIPPABLE_PARSE_ERRORS: ReadonlySet<string> = new Set([
  MALFORMED_MESSAGE,
  INVALID_UTF8_MESSAGE,
]);

const proposal = new Proposal();

/**
 * Applies an entry, or the first part of a large entry. If `outcome.continuation` is set, the
 * caller must call `applyNextPart` until it returns true before it applies the next entry.
 *
 * @throws UnsupportedEntry if the entry requires a newer version
 */
export function apply(state: State, index: number, term: number, data: Uint8Array): ApplyOutcome {
  const outcome = new ApplyOutcome(index, term);
  if (index <= state.appliedIndex) {
    outcome.isReplay = true;
    return outcome;
  }
  assert(
    index === state.appliedIndex + 1,
    "gap in applied entries: index, last applied index",
    index,
    state.appliedIndex,
  );
  // Quorate's own lease checkpoints become invalid after a term that an etcd member may have led.
  state.leases.epoch.observeTerm(term);
  outcome.previousRevision = state.mvcc.currentRevision;
  try {
    // A leader's first entry is empty.
    if (data.length > 0) applyRequest(state, data, outcome);
  } catch (error) {
    // An entry that fails to parse may be a request that etcd 3.5 wrote for its v2 store.
    const request = error instanceof ProtoError ? decodeLegacyRequest(data) : undefined;
    if (request === undefined) skipMalformed(error, outcome);
    else applyLegacyMetadata(state.members, request);
  }
  if (outcome.continuation === null) finish(state, outcome);
  else {
    state.records.holdBatch();
    state.mvcc.pause();
  }
  return outcome;
}

/** Applies the next part of a large entry. Returns true when the entry is completely applied. */
export function applyNextPart(state: State, outcome: ApplyOutcome): boolean {
  const { mvcc } = state;
  assert(
    outcome.continuation !== null,
    "applyNextPart called for a finished entry: index",
    outcome.index,
  );
  mvcc.resume();
  try {
    if (!outcome.continuation.step()) {
      mvcc.pause();
      return false;
    }
  } catch (error) {
    skipMalformed(error, outcome);
  }
  outcome.continuation = null;
  finish(state, outcome);
  return true;
}

/**
 * Skips a malformed entry. This is safe because requests are parsed before they change anything.
 */
function skipMalformed(error: unknown, outcome: ApplyOutcome): void {
  if (!(error instanceof ProtoError)) throw error;
  if (!SKIPPABLE_PARSE_ERRORS.has(error.message)) {
    const what = `a request with an unsupported encoding (${error.message})`;
    throw new UnsupportedEntry(outcome.index, what);
  }
  outcome.skip(`malformed request (${error.message})`);
}

function finish(state: State, outcome: ApplyOutcome): void {
  if (outcome.error === null && !outcome.fitsQuota)
    outcome.shouldRaiseNoSpace = !state.alarms.isActive(AlarmType.NOSPACE);
  // A transaction has already set its own revision.
  outcome.revision ||= state.mvcc.currentRevision;
  state.records.setApplied(outcome.index, outcome.term, state.mvcc.checksums.sum, outcome.idLow48);
}

function applyRequest(state: State, data: Uint8Array, outcome: ApplyOutcome): void {
  readProposal(data, proposal);
  const { field, start, end } = proposal;
  outcome.field = field;
  outcome.idHigh = proposal.idHigh;
  outcome.idLow48 = proposal.idLow48;
  const handler = HANDLERS.get(field);
  if (handler === undefined) {
    throw new UnsupportedEntry(outcome.index, `a request of unknown type ${field}`);
  }
  const isAwaited = state.isAwaited(proposal.idHigh, proposal.idLow48);
  if (!isAwaited && handler.isReadOnly) return;

  const rejection =
    checkAdmin(state, field) ??
    checkCorruptAlarm(state, field) ??
    checkNoSpaceAlarm(state, field, data, start, end) ??
    state.authorizer.check(proposal, field, data, start, end);
  if (rejection instanceof PendingLeaseCheck) {
    outcome.continuation = applyAfterLeaseCheck(rejection, state, data, outcome);
    return;
  }
  outcome.error = rejection;
  if (outcome.error !== null) return;
  outcome.fitsQuota =
    state.quota.isAvailable(costUpperBound(field, end - start)) ||
    state.quota.isAvailable(requestCostBytes(field, data, start, end)) ||
    isSettingPut(field, data, start, end);
  outcome.continuation = handler.handle(state, data, start, end, outcome, isAwaited) ?? null;
}

/**
 * Returns a job that finishes checking the user's permission on the keys attached to a lease, and
 * then retries the request.
 */
function applyAfterLeaseCheck(
  { steps }: PendingLeaseCheck,
  state: State,
  data: Uint8Array,
  outcome: ApplyOutcome,
): Job {
  const leaseCheck = new GeneratorJob(steps);
  const step = (): boolean => {
    if (!leaseCheck.step()) return false;
    // If the retried request returns a job of its own, that job replaces this one.
    outcome.continuation = null;
    applyRequest(state, data, outcome);
    return outcome.continuation === null;
  };
  return { step };
}

function checkAdmin(state: State, field: number): RpcError | null {
  return requiresAdmin(field) ? state.permissions.checkAdmin(proposal) : null;
}

const REJECTED_IF_CORRUPT: ReadonlySet<number> = new Set([
  RequestField.Range,
  RequestField.Put,
  RequestField.DeleteRange,
  RequestField.Txn,
  RequestField.Compaction,
  RequestField.LeaseGrant,
  RequestField.LeaseRevoke,
]);

function checkCorruptAlarm(state: State, field: number): RpcError | null {
  if (!state.alarms.isActive(AlarmType.CORRUPT)) return null;
  return REJECTED_IF_CORRUPT.has(field) ? Errors.Corrupt : null;
}

/** While the NOSPACE alarm is active, rejects puts, lease grants and transactions with puts. */
export function checkNoSpaceAlarm(
  state: Pick<State, "alarms">,
  field: number,
  data: Uint8Array,
  start: number,
  end: number,
): RpcError | null {
  if (!state.alarms.isActive(AlarmType.NOSPACE)) return null;
  return requestCostBytes(field, data, start, end) > 0 ? Errors.NoSpace : null;
}

/**
 * Larger than any throttle or prefix quota.
 * @fixed It affects the result of apply.
 */
const MAX_SETTING_PUT_BYTES = 4096;

/**
 * Reports whether a request puts a setting, such as a throttle. A setting may exceed the backend
 * quota, because it is how an operator stops the client that has filled the database. Admission
 * control limits by how much (server/admission/control-keys.ts).
 */
export function isSettingPut(field: number, data: Uint8Array, start: number, end: number): boolean {
  if (field !== RequestField.Put || end - start > MAX_SETTING_PUT_BYTES) return false;
  viewPut(data, start, end, putView);
  return isControlKey(data, putView.keyStart, putView.keyEnd);
}

/** Estimates the bytes that a request adds to the database. Requests that add no data cost 0. */
export function requestCostBytes(
  field: number,
  data: Uint8Array,
  start: number,
  end: number,
): number {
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

/** Returns an upper bound on `requestCostBytes` without parsing the request, as a fast path. */
function costUpperBound(field: number, length: number): number {
  switch (field) {
    case RequestField.Put:
      return PUT_OVERHEAD_BYTES + length;
    case RequestField.Txn:
      return length * (1 + PUT_OVERHEAD_BYTES);
    default:
      return LEASE_COST_BYTES;
  }
}

// One handler per request type. A handler stores either a result or an error in the outcome, and
// must not change any state if it fails.

interface Handler {
  /** Read-only requests are skipped unless a client of this member is waiting for the response. */
  readonly isReadOnly: boolean;
  /**
   * Executes the request. If that would take more than about 0.5 ms, returns a job that finishes
   * it. `isAwaited` is true if a client of this member is waiting for the response.
   */
  handle(
    state: State,
    bytes: Uint8Array,
    start: number,
    end: number,
    outcome: ApplyOutcome,
    isAwaited: boolean,
  ): Job | undefined;
}

const putView = new PutView();
const rangeView = new RangeView();
const deleteView = new DeleteView();
const AWAITED: TxnOptions = { isAwaited: true, isReadOnly: false };
const UNAWAITED: TxnOptions = { isAwaited: false, isReadOnly: false };

/**
 * Returns a job that retries a handler after it needed a database page that was not in memory. The
 * handler must have changed nothing.
 */
function retry(handle: Handler["handle"], ...request: Parameters<Handler["handle"]>): Job {
  return { step: () => handle(...request) === undefined };
}

const put: Handler["handle"] = (state, bytes, start, end, outcome, isAwaited) => {
  const { mvcc, leases } = state;
  viewPut(bytes, start, end, putView);
  outcome.error = checkPut(mvcc, leases.exists, bytes, putView);
  if (outcome.error !== null) return undefined;
  if (needsUncachedPrevKv(mvcc, bytes, putView))
    return retry(put, state, bytes, start, end, outcome, isAwaited);
  if (putView.prevKv && isAwaited) {
    const position = { tag: KVS_TAG, revision: mvcc.currentRevision };
    outcome.previous = DeferredRead.ofPrevious(mvcc, bytes, putView, position);
  }
  mvcc.begin();
  executePut(mvcc, bytes, putView);
  mvcc.end();
  return undefined;
};

const readKeys: Handler["handle"] = (state, bytes, start, end, outcome) => {
  viewRange(bytes, start, end, rangeView);
  const result = new RangeResult();
  outcome.error = range(state.mvcc, bytes, rangeView, result);
  if (outcome.error === null) outcome.range = result;
  return undefined;
};

const deleteRange: Handler["handle"] = (state, bytes, start, end, outcome, isAwaited) => {
  const { mvcc } = state;
  viewDelete(bytes, start, end, deleteView);
  if (deleteView.prevKv && isAwaited) {
    const position = { tag: PREV_KVS_TAG, revision: mvcc.currentRevision };
    outcome.previous = DeferredRead.ofPrevious(mvcc, bytes, deleteView, position);
  }
  mvcc.begin();
  if (deleteView.rangeEndStart === deleteView.rangeEndEnd) {
    outcome.deleted = deleteKey(mvcc, bytes, deleteView);
    mvcc.end();
    return undefined;
  }
  const job = new DeleteJob(mvcc, bytes, deleteView);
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
  // A request with `physical` set waits for the last scheduled compaction to finish, even if the
  // request itself gets ErrCompacted.
  if (outcome.error !== Errors.FutureRev)
    outcome.compaction = state.compaction.lastScheduled ?? null;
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
  const lease = state.leases.find(decodeLeaseRevokeRequest(bytes, start, end).id);
  if (lease === undefined) {
    outcome.error = Errors.LeaseNotFound;
    return undefined;
  }
  const job = new GeneratorJob(revoke(state, lease));
  return job.step() ? undefined : job;
};

function* revoke({ mvcc, leases }: State, lease: Lease): Steps {
  leases.onRevoking?.(lease);
  mvcc.begin();
  yield* deleteLeaseKeys(mvcc, lease);
  leases.remove(lease);
  mvcc.end();
}

const leaseCheckpoint: Handler["handle"] = ({ leases, members }, bytes, start, end, { term }) => {
  const request = decodeLeaseCheckpointRequest(bytes, start, end);
  const version = members.clusterVersion;
  // etcd's checkpoints are written to the database only from cluster version 3.6 on.
  const persist = version !== undefined && compareMajorMinor(version, "3.6") >= 0;
  for (const { id, remainingTTL } of request.checkpoints) {
    leases.checkpoint(id, remainingTTL, /* isPrivate */ false, persist);
  }
  // `quorateCheckpoints` are private: Quorate members apply them, and etcd ignores them. A deposed
  // leader's proposal may be forwarded to the next leader, which may have renewed the leases in the
  // meantime. If the proposal comes from an earlier term, apply only the checkpoints that reset a
  // lease to its full TTL (`remainingTTL` 0), because such a checkpoint cannot shorten a lease.
  const isCurrent = request.quorateTerm === term;
  // Only Quorate sets `quorateTerm`, so this entry declares that the current leader is Quorate.
  if (isCurrent) leases.epoch.markQuorateLeader();
  for (const { id, remainingTTL } of request.quorateCheckpoints) {
    if (isCurrent || remainingTTL === 0) {
      leases.checkpoint(id, remainingTTL, /* isPrivate */ true, /* persist */ true);
    }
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
    const removed = alarms.deactivate(memberID, type);
    if (removed !== undefined) outcome.alarms = [removed];
  }
};

const clusterVersionSet: Handler["handle"] = (state, bytes, start, end, outcome) => {
  const { ver } = decodeClusterVersionSetRequest(bytes, start, end);
  if (!isVersion(ver)) outcome.skip(`invalid cluster version "${ver}"`);
  else if (state.members.isVersionTooNew(ver)) {
    throw new UnsupportedEntry(outcome.index, `the cluster version ${ver}`);
  } else state.members.setClusterVersion(ver);
};

const clusterMemberAttrSet: Handler["handle"] = (state, bytes, start, end, outcome) => {
  const request = decodeClusterMemberAttrSetRequest(bytes, start, end);
  const { name = "", clientUrls = [] } = request.memberAttributes ?? {};
  // Quorate also uses this request type to carry its own lease checkpoints, in an extra field.
  const checkpoint = request.quorateLeaseCheckpoint;
  if (!state.members.setAttributes(request.memberID, name, clientUrls)) {
    outcome.skip(`cannot set attributes of unknown member ${idText(request.memberID)}`);
  } else if (checkpoint.length > 0) {
    leaseCheckpoint(state, checkpoint, 0, checkpoint.length, outcome, /* isAwaited */ false);
  }
};

const downgradeInfoSet: Handler["handle"] = (state, bytes, start, end, outcome) => {
  const { enabled, ver } = decodeDowngradeInfoSetRequest(bytes, start, end);
  if (enabled && !isVersion(ver)) outcome.skip(`invalid downgrade target version "${ver}"`);
  else state.members.setDowngrade({ enabled, targetVersion: enabled ? ver : "" });
};

const noop: Handler["handle"] = () => {};

/** Handles a request that changes users or roles. */
function authChange(kind: AuthChangeKind): Handler {
  const change = AUTH_CHANGES[kind];
  return {
    isReadOnly: false,
    handle: (state, bytes, start, end, outcome) => {
      const result = change(state.authStore, bytes, start, end, outcome.index);
      if (result === null || result instanceof RpcError) outcome.error = result;
      else if (!result.step()) return result;
      return undefined;
    },
  };
}

/** The request types that this version can apply. */
type Kind = Exclude<keyof typeof RequestField, "None" | "V2">;

const BY_KIND: Record<Kind, Handler> = {
  Put: { isReadOnly: false, handle: put },
  Range: { isReadOnly: true, handle: readKeys },
  DeleteRange: { isReadOnly: false, handle: deleteRange },
  Txn: { isReadOnly: false, handle: txn },
  Compaction: { isReadOnly: false, handle: compaction },
  LeaseGrant: { isReadOnly: false, handle: leaseGrant },
  LeaseRevoke: { isReadOnly: false, handle: leaseRevoke },
  LeaseCheckpoint: { isReadOnly: false, handle: leaseCheckpoint },
  Alarm: { isReadOnly: false, handle: alarm },
  ClusterVersionSet: { isReadOnly: false, handle: clusterVersionSet },
  ClusterMemberAttrSet: { isReadOnly: false, handle: clusterMemberAttrSet },
  DowngradeInfoSet: { isReadOnly: false, handle: downgradeInfoSet },
  DowngradeVersionTest: { isReadOnly: false, handle: noop },
  AuthEnable: authChange("AuthEnable"),
  AuthDisable: authChange("AuthDisable"),
  Authenticate: authChange("Authenticate"),
  // Only etcd members put read-only auth requests in the log.
  AuthStatus: { isReadOnly: true, handle: noop },
  AuthUserAdd: authChange("AuthUserAdd"),
  AuthUserDelete: authChange("AuthUserDelete"),
  AuthUserGet: { isReadOnly: true, handle: noop },
  AuthUserChangePassword: authChange("AuthUserChangePassword"),
  AuthUserGrantRole: authChange("AuthUserGrantRole"),
  AuthUserRevokeRole: authChange("AuthUserRevokeRole"),
  // The two list requests change nothing, but etcd does not classify them as read-only either.
  AuthUserList: { isReadOnly: false, handle: noop },
  AuthRoleList: { isReadOnly: false, handle: noop },
  AuthRoleAdd: authChange("AuthRoleAdd"),
  AuthRoleDelete: authChange("AuthRoleDelete"),
  AuthRoleGet: { isReadOnly: true, handle: noop },
  AuthRoleGrantPermission: authChange("AuthRoleGrantPermission"),
  AuthRoleRevokePermission: authChange("AuthRoleRevokePermission"),
};

/** The handlers, keyed by the request type's field number in InternalRaftRequest. */
export const HANDLERS: ReadonlyMap<number, Handler> = new Map(
  Object.entries(BY_KIND).map(([kind, handler]) => [RequestField[kind as Kind], handler]),
);

// Thrown for an entry that other members can apply but this version cannot, such as a request type
// from a later release. Skipping it would make this member diverge, and might grant access that has
// been revoked. The member therefore stops before the entry, and a newer version can resume from
// there.

export class UnsupportedEntry extends Error {
  override name = "UnsupportedEntry";

  constructor(index: number, what: string) {
    super(
      `log entry ${index} contains ${what}, which this version cannot apply; the member is ` +
        "stopping: restart it with a newer version and the same data directory",
    );
  }
}
