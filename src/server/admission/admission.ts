// Admission control: every check between the arrival of a request and its proposal to Raft.
//
// The checks form one chain in three stages. The first failing check decides the error, so the
// order is visible to clients.
//
//   checkCall       every RPC, before its request is decoded    called by api/guard.ts
//   write           writes, once the request is validated       called by the handlers
//   checkProposal   every log entry, even an internal one       called by Proposals.propose
//
// All of this runs before an entry is proposed and never at apply time, because it depends on
// per-member settings and load. Admitting a request allocates nothing unless caller limits
// (--connection-limits, --user-limits) or prefix quotas are configured.

import { type AuthInfo, LeaseCheckJob } from "../../state/auth/permissions.ts";
import type { State } from "../../state/state.ts";
import { Errors } from "../../wire/errors.ts";
import { RequestField } from "../../wire/internal-raft-request.ts";
import type { Caller } from "../../wire/rpc.ts";
import { Code, RpcError } from "../../wire/status.ts";
import type { Authentication } from "../auth/authentication.ts";
import type { CachedTime } from "../replication/applier.ts";
import { QUARANTINED_ERROR } from "../replication/internal-error.ts";
import type { ProposalLoad, Proposer, Waiter } from "../replication/proposals.ts";
import type { ReadBarrier } from "../replication/reads.ts";
import type { ServerMetrics } from "../server-metrics.ts";
import type { WriteKind, Writers } from "../usage/writers.ts";
import { type CallerLimiter, Permit } from "./caller-limits.ts";
import type { InternalWriter } from "./internal-write.ts";
import type { MemoryAdmission } from "./memory-admission.ts";
import { errorForMethod, type MethodPolicy } from "./method-policy.ts";
import type { PrefixQuotas } from "./prefix-quotas.ts";
import type { SpaceAlarm } from "./space-alarm.ts";
import type { Throttles } from "./throttles.ts";

/** Maximum number of committed but unapplied entries (etcd: maxGapBetweenApplyAndCommitIndex). */
const MAX_APPLY_BACKLOG = 5000;
/**
 * The higher limit for requests that free space. etcd prioritizes lease revocations in the same way
 * with the feature gate PriorityRequest.
 */
const MAX_PRIORITY_BACKLOG = 10_000;
const PRIORITY_REQUESTS: ReadonlySet<number> = new Set([
  RequestField.LeaseRevoke,
  RequestField.DeleteRange,
  RequestField.Compaction,
]);

export const NOT_JOINED_ERROR: RpcError = new RpcError(
  Code.Unavailable,
  "etcdserver: this member has not joined the cluster since startup and serves only status requests",
);

/**
 * etcd's Go client balances over all endpoints and retries a write only after this exact error,
 * which promises that the write was not attempted. A member that is quarantined (because its
 * database is corrupted) therefore rejects writes with this error. With any other error, a third of
 * every client's writes would fail in a three-member cluster, although the cluster has a leader.
 */
export const RETRY_ELSEWHERE_ERROR: RpcError = new RpcError(
  Code.Unavailable,
  "there is no connection available",
);

/**
 * Returned by `checkCall` instead of a permission error that may stem from stale state: the login
 * or the role may be in entries that this member has not applied yet. The code that called
 * `checkCall` must wait until this member has caught up, as for a linearizable read, and then call
 * `recheckCall`. Never sent to a client.
 */
export const CATCH_UP_FIRST: RpcError = new RpcError(Code.Internal, "catch up first");

/** The conditions that determine whether this member serves a request. */
interface Availability {
  readonly hasLeader: boolean;
  readonly isLearner: boolean;
  readonly isQuarantined: boolean;
  readonly isJoining: boolean;
}

interface Rejectable {
  fail(error: RpcError): void;
}

/** The methods of `Admission` that write handlers use. */
export type WriteAdmission = Pick<
  Admission,
  "write" | "checkThrottles" | "checkQuota" | "recordWrite" | "recordRejection"
>;

interface AdmissionDeps {
  readonly metrics: ServerMetrics;
  readonly time: CachedTime;
  readonly maxRequestBytes: number;
  readonly availability: Availability;
  readonly state: Pick<State, "authorizer" | "quota">;
  readonly auth: Authentication;
  readonly reads: ReadBarrier;
  readonly proposals: Proposer & ProposalLoad;
  readonly writers: Writers;
  readonly callerLimiter: CallerLimiter;
  readonly throttles: Throttles;
  readonly prefixQuotas: PrefixQuotas;
  readonly spaceAlarm: SpaceAlarm;
  readonly memory: MemoryAdmission;
}

export class Admission implements InternalWriter {
  readonly #deps: AdmissionDeps;

  constructor(deps: AdmissionDeps) {
    this.#deps = deps;
  }

  // --- The chain

  /** Stage 1. Returns the error for the call, `CATCH_UP_FIRST`, or null if it is admitted. */
  checkCall(method: MethodPolicy, call: Caller, permit?: Permit): RpcError | null {
    return (
      this.#checkCallerLimits(call, permit) ??
      this.#checkAvailability(method, call) ??
      this.#checkPermission(method, call, /* hasCaughtUp */ false) ??
      (method.isThrottled ? this.checkThrottles(call) : null)
    );
  }

  /**
   * Stage 2. Proposes the request `bytes[start, end)` on behalf of the call's user, or fails
   * `waiter`. `field` is the request's field in InternalRaftRequest, and `costBytes` is how much
   * the request may add to the database.
   */
  write(
    call: Caller,
    field: number,
    bytes: Uint8Array,
    start: number,
    end: number,
    costBytes: number,
    waiter: Waiter,
    hasCaughtUp = false,
  ): void {
    if (!this.checkQuota(costBytes, waiter)) return;
    // Permissions are checked again when the entry is applied. This earlier check keeps
    // unauthorized users from filling the Raft log.
    const authInfo = this.#deps.auth.authInfoOf(call);
    const denial = this.#deps.state.authorizer.check(authInfo, field, bytes, start, end);
    // A LeaseCheckJob is not a denial. It means that the lease has too many keys to check now.
    if (denial !== null && !(denial instanceof LeaseCheckJob)) {
      if (hasCaughtUp || !this.#deps.reads.mayBeStale) waiter.fail(denial);
      else this.#writeAfterCatchUp(call, field, bytes.slice(start, end), waiter);
      return;
    }
    // This comes after the permission check, because a quota error reveals how full a prefix is.
    const proposalWaiter = this.#reservePrefixQuotas(call, field, bytes, start, end, waiter);
    if (proposalWaiter !== null)
      this.#deps.proposals.propose(field, bytes, start, end, proposalWaiter, authInfo);
  }

  /** Proposes a request that the member makes itself, or fails `waiter`. */
  writeInternal(field: number, request: Uint8Array, waiter: Waiter, authInfo?: AuthInfo): void {
    this.#deps.proposals.propose(field, request, 0, request.length, waiter, authInfo);
  }

  /**
   * Stage 3. Returns an error if an entry of size `entryBytes` must not be proposed, and null
   * otherwise. `awaitsSpace` is true if the proposal would have to wait for a compaction to free
   * space.
   */
  checkProposal(
    field: number,
    bytes: Uint8Array,
    start: number,
    end: number,
    entryBytes: number,
    awaitsSpace: boolean,
  ): RpcError | null {
    return (
      this.#checkBackpressure(field, entryBytes, awaitsSpace) ??
      (entryBytes > this.#deps.maxRequestBytes ? Errors.RequestTooLarge : null) ??
      this.#deps.memory.checkProposal(field, bytes, start, end)
    );
  }

  // --- The checks, in the same order

  /**
   * If per-connection or per-user limits apply, returns a permit to pass to `checkCall`, which
   * counts the call against those limits. Release the permit when the call ends.
   */
  newPermit(method: MethodPolicy, requestBytes: number): Permit | undefined {
    const isLimited = method.hasCallerLimits && this.#deps.callerLimiter.isEnabled;
    return isLimited ? new Permit(requestBytes) : undefined;
  }

  #checkCallerLimits(call: Caller, permit: Permit | undefined): RpcError | null {
    if (permit === undefined || this.#deps.callerLimiter.acquire(call, permit)) return null;
    this.recordRejection(call);
    return Errors.RequestTooManyRequests;
  }

  #checkAvailability(method: MethodPolicy, call: Caller): RpcError | null {
    const member = this.#deps.availability;
    if (member.isQuarantined && !method.isAdminStatus) {
      return member.hasLeader && method.isKvWrite ? RETRY_ELSEWHERE_ERROR : QUARANTINED_ERROR;
    }
    if (member.isJoining && !method.isAdminStatus) return NOT_JOINED_ERROR;
    if (!method.isServedByLearner && member.isLearner) return Errors.NotSupportedForLearner;
    if (!member.hasLeader && call.metadata("hasleader") === "true") return Errors.NoLeader;
    return null;
  }

  #checkPermission(method: MethodPolicy, call: Caller, hasCaughtUp: boolean): RpcError | null {
    const { auth, availability, reads } = this.#deps;
    const { permission } = method;
    // "messages" marks a bidirectional stream, whose handler checks each message instead.
    if (!auth.isEnabled || permission === "anyone" || permission === "messages") return null;
    // Clients cannot log in without a leader, so Admin.Status then requires no login.
    if (method.isAdminStatus && !availability.hasLeader) return null;
    const authInfo = auth.identify(call);
    let denial: RpcError | null;
    if (authInfo instanceof RpcError) denial = authInfo;
    else denial = permission === "admin" ? auth.checkAdmin(authInfo) : auth.checkUser(authInfo);
    if (denial === null) return null;
    return !hasCaughtUp && reads.mayBeStale ? CATCH_UP_FIRST : errorForMethod(method.path, denial);
  }

  /** Resumes stage 1 after `CATCH_UP_FIRST`. */
  recheckCall(method: MethodPolicy, call: Caller): RpcError | null {
    return (
      this.#checkPermission(method, call, /* hasCaughtUp */ true) ??
      (method.isThrottled ? this.checkThrottles(call) : null)
    );
  }

  /**
   * Counts a write against the throttles (write rate limits) that match the client, and returns an
   * error if one of them rejects it. The Txn handler calls this once it knows that the transaction
   * writes.
   */
  checkThrottles(call: Caller): RpcError | null {
    const { auth, throttles, writers } = this.#deps;
    if (throttles.isEmpty) return null;
    const { username } = auth.authInfoOf(call);
    if (throttles.admit(username, call.clientInfo)) return null;
    writers.recordThrottled(call.clientInfo, username);
    return Errors.RequestTooManyRequests;
  }

  /**
   * Returns true if `costBytes` fit into the backend quota. Otherwise raises NOSPACE and fails
   * `request` once the alarm is applied, so that a script that then lists the alarms sees NOSPACE.
   */
  checkQuota(costBytes: number, request: Rejectable): boolean {
    if (this.#deps.state.quota.isAvailable(costBytes)) return true;
    this.#rejectNoSpace(request);
    return false;
  }

  // The rejection paths are separate methods because they create closures. If the closures were in
  // the callers, V8 would allocate a context for the captured variables on every request.

  #rejectNoSpace(request: Rejectable): void {
    this.#deps.spaceAlarm.raiseAndReject(() => request.fail(Errors.NoSpace));
  }

  #writeAfterCatchUp(call: Caller, field: number, request: Uint8Array, waiter: Waiter): void {
    this.#deps.reads.wait({
      // The cost is 0 because the request has already passed the quota check.
      ready: () =>
        this.write(call, field, request, 0, request.length, 0, waiter, /* hasCaughtUp */ true),
      fail: (error) => waiter.fail(error),
    });
  }

  /**
   * Reserves space for the request in the prefix quotas, and returns the waiter to pass to
   * `propose`. If a quota rejects the request, fails `waiter` and returns null.
   */
  #reservePrefixQuotas(
    call: Caller,
    field: number,
    bytes: Uint8Array,
    start: number,
    end: number,
    waiter: Waiter,
  ): Waiter | null {
    const { prefixQuotas } = this.#deps;
    if (prefixQuotas.isEmpty) return waiter;
    const reservation = prefixQuotas.reserveFor(field, bytes, start, end, waiter);
    if (reservation.rejection === null) return reservation;
    this.recordRejection(call);
    waiter.fail(reservation.rejection);
    return null;
  }

  #checkBackpressure(field: number, entryBytes: number, awaitsSpace: boolean): RpcError | null {
    const { proposals, metrics } = this.#deps;
    const backlog = proposals.applyBacklog;
    const isBehind =
      backlog > MAX_APPLY_BACKLOG &&
      (!PRIORITY_REQUESTS.has(field) || backlog > MAX_PRIORITY_BACKLOG);
    if (!isBehind && proposals.hasCapacity(entryBytes, awaitsSpace)) return null;
    metrics.proposalsFailed.add();
    return Errors.RequestTooManyRequests;
  }

  // --- Per-client statistics

  /** Counts a write for its client, whether or not it is admitted. */
  recordWrite(call: Caller, kind: WriteKind, requestBytes: number): void {
    const { auth, time, writers } = this.#deps;
    writers.record(call.clientInfo, auth.authInfoOf(call).username, kind, requestBytes, time.nowMs);
  }

  recordRejection(call: Caller): void {
    this.#deps.writers.recordRejected(call.clientInfo);
  }
}
