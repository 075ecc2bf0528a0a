// Which admission checks (admission.ts) apply to each RPC.

import { assert } from "../../base/assert.ts";
import { Paths } from "../../wire/generated/services.ts";
import { Code, RpcError } from "../../wire/status.ts";
import { METHOD_PERMISSIONS, type MethodPermission } from "./method-permissions.ts";
import type { RequestKind } from "./throttle-keys.ts";

export interface MethodPolicy {
  readonly path: string;
  readonly permission: MethodPermission;
  /** Counts against --connection-limits and --user-limits, if the method is unary. */
  readonly hasCallerLimits: boolean;
  /** Which limit of a throttle applies to every call of the method, if any. */
  readonly throttledAs: RequestKind | undefined;
  readonly isServedByLearner: boolean;
  readonly isKvWrite: boolean;
  readonly isHealthCheck: boolean;
  /**
   * True for Quorate's Admin.Status RPC (not Maintenance.Status), which must work even when the
   * member rejects all other requests.
   */
  readonly isAdminStatus: boolean;
}

/** Looks up a method's policy. Called once per method, at startup. */
export function policyOf(path: string): MethodPolicy {
  const permission = METHOD_PERMISSIONS.get(path);
  assert(permission !== undefined, "the method has no entry in METHOD_PERMISSIONS", path);
  return {
    path,
    permission,
    hasCallerLimits: !UNLIMITED_METHODS.has(path),
    throttledAs: throttledKindOf(path),
    isServedByLearner: LEARNER_METHODS.has(path),
    isKvWrite: KV_WRITE_METHODS.has(path),
    isHealthCheck: path === Paths.Health.Check || path === Paths.Health.Watch,
    isAdminStatus: path === Paths.Admin.Status,
  };
}

/** An operator whose own client is throttled needs these to find and remove the throttle. */
const UNTHROTTLED_ADMIN_METHODS: readonly string[] = [
  Paths.Admin.Status,
  Paths.Admin.ThrottleAdd,
  Paths.Admin.ThrottleList,
  Paths.Admin.ThrottleRemove,
];

/** The Admin methods that count as reads, in throttles and in the client's statistics. */
export const ADMIN_READS: ReadonlySet<string> = new Set(
  Object.values(Paths.Admin).filter((path) => !UNTHROTTLED_ADMIN_METHODS.includes(path)),
);

function throttledKindOf(path: string): RequestKind | undefined {
  if (path === Paths.KV.Range || path === Paths.KV.RangeStream || ADMIN_READS.has(path))
    return "read";
  return THROTTLED_METHODS.has(path) ? "write" : undefined;
}

/**
 * Methods that are exempt from --connection-limits and --user-limits, because they free space or an
 * operator needs them during an incident.
 */
const UNLIMITED_METHODS: ReadonlySet<string> = new Set([
  Paths.KV.DeleteRange,
  Paths.KV.Compact,
  Paths.Lease.LeaseRevoke,
  Paths.Maintenance.Defragment,
  Paths.Maintenance.Alarm,
  Paths.Maintenance.Status,
  Paths.Health.Check,
  Paths.Auth.AuthStatus,
  Paths.Admin.ThrottleRemove,
]);

/**
 * The methods that a throttle always counts as writes. For Txn and DeleteRange, that depends on the
 * request (see `Admission.throttleAndWrite`).
 *
 * Logins and lease renewals are exempt so that a throttled client can still read and its leased
 * keys do not expire. Membership changes, maintenance, the throttle RPCs and the methods that take
 * permissions away are exempt so that an operator whose own client is throttled can still repair
 * the cluster.
 */
export const THROTTLED_METHODS: ReadonlySet<string> = new Set([
  Paths.KV.Put,
  Paths.KV.Compact,
  Paths.Lease.LeaseGrant,
  Paths.Lease.LeaseRevoke,
  Paths.Lock.Lock,
  Paths.Lock.Unlock,
  Paths.Election.Campaign,
  Paths.Election.Proclaim,
  Paths.Election.Resign,
  Paths.Auth.AuthEnable,
  Paths.Auth.AuthDisable,
  Paths.Auth.UserAdd,
  Paths.Auth.UserChangePassword,
  Paths.Auth.UserGrantRole,
  Paths.Auth.RoleAdd,
  Paths.Auth.RoleGrantPermission,
]);

/** Methods that a learner serves. For Range, only serializable reads are served (see `kv.ts`). */
const LEARNER_METHODS: ReadonlySet<string> = new Set<string>([
  Paths.Maintenance.Status,
  Paths.Maintenance.Snapshot,
  Paths.KV.Range,
  Paths.Admin.Usage,
  Paths.Admin.Writers,
  Paths.Admin.Forecast,
  Paths.Admin.MaintenanceLog,
  Paths.Admin.Quotas,
  Paths.Admin.Status,
  Paths.Admin.TimeSeries,
  Paths.Admin.RevisionAt,
  Paths.Admin.Events,
  Paths.Admin.Activity,
  Paths.Health.Check,
  Paths.Health.Watch,
]);

const KV_WRITE_METHODS: ReadonlySet<string> = new Set(
  Object.values(Paths.KV).filter(
    (path) => path !== Paths.KV.Range && path !== Paths.KV.RangeStream,
  ),
);

// In etcd, the lock and election services are in-process clients of the member. They forward the
// message of an error but not its code, so all their errors have the code Unknown.

const LOCK_SERVICES = /^\/(v3lockpb\.Lock|v3electionpb\.Election)\//;

/** Returns the error with the code Unknown. */
export function withUnknownCode(error: RpcError): RpcError {
  return error.code === Code.Unknown ? error : new RpcError(Code.Unknown, error.message);
}

/** Returns the error in the form in which the method's service reports it. */
export function errorForMethod(path: string, error: RpcError): RpcError {
  return LOCK_SERVICES.test(path) ? withUnknownCode(error) : error;
}
