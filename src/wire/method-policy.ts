// Declares how a member serves each RPC: who may call it, which limits apply, and its routes in the
// JSON gateway. Admission control (server/admission/admission.ts) enforces the policy. A member
// does not start if a method is missing here, so none can be forgotten.

import { assert } from "../base/assert.ts";
import { Paths } from "./generated/services.ts";

interface MethodDeclaration {
  /**
   * What the method requires while authentication is enabled:
   *
   * - "anyone": no authenticated user.
   * - "messages": anyone may open the stream, and the method checks permissions for each message.
   * - "user": an authenticated user. The method also checks access to the request's keys or leases.
   * - "admin": a user with the role root.
   */
  readonly permission: "anyone" | "messages" | "user" | "admin";
  /**
   * Set this if clients of etcd 3.4 and 3.5 call the method without logging in, and the response
   * reveals no keys. --auth-legacy-access=allow then requires no user. Default: false.
   */
  readonly isLegacyCall?: boolean;
  /**
   * Which limit of a throttle applies to a call. With "by-request", the handler decides after it
   * has read the request (see `Admission.throttleAndWrite`).
   *
   * Logins and lease renewals are "never" throttled, so that a throttled client can still read and
   * its leased keys do not expire. Neither are membership changes, maintenance, Admin.Status, the
   * throttle RPCs and the methods that take permissions away, so that an operator whose own client
   * is throttled can still repair the cluster and remove the throttle.
   */
  readonly throttledAs: "read" | "write" | "by-request" | "never";
  /** The paths under which the JSON gateway serves the method. */
  readonly routes: readonly string[];
  /** Set this if the method changes nothing and a learner can serve it. Default: false. */
  readonly isServedByLearner?: boolean;
  /**
   * Whether a unary call counts against --connection-limits and --user-limits. Exempt a method that
   * frees space, or that an operator needs during an incident. Default: true.
   */
  readonly hasCallerLimits?: boolean;
}

/** By gRPC path. */
export const METHOD_DECLARATIONS: Readonly<Record<string, MethodDeclaration>> = {
  // A learner serves only serializable reads, which the handler checks.
  [Paths.KV.Range]: {
    permission: "user",
    throttledAs: "read",
    routes: ["/v3/kv/range"],
    isServedByLearner: true,
  },
  [Paths.KV.RangeStream]: {
    permission: "user",
    throttledAs: "read",
    routes: [],
  },
  [Paths.KV.Put]: {
    permission: "user",
    throttledAs: "write",
    routes: ["/v3/kv/put"],
  },
  [Paths.KV.DeleteRange]: {
    permission: "user",
    throttledAs: "by-request",
    routes: ["/v3/kv/deleterange"],
    hasCallerLimits: false,
  },
  [Paths.KV.Txn]: {
    permission: "user",
    throttledAs: "by-request",
    routes: ["/v3/kv/txn"],
  },
  [Paths.KV.Compact]: {
    permission: "admin",
    throttledAs: "write",
    routes: ["/v3/kv/compaction"],
    hasCallerLimits: false,
  },

  [Paths.Watch.Watch]: {
    permission: "messages",
    throttledAs: "never",
    routes: ["/v3/watch"],
  },

  // Three of the lease methods also have a legacy route under /v3/kv/.
  [Paths.Lease.LeaseGrant]: {
    permission: "user",
    throttledAs: "write",
    routes: ["/v3/lease/grant"],
  },
  [Paths.Lease.LeaseRevoke]: {
    permission: "user",
    throttledAs: "write",
    routes: ["/v3/lease/revoke", "/v3/kv/lease/revoke"],
    hasCallerLimits: false,
  },
  [Paths.Lease.LeaseKeepAlive]: {
    permission: "messages",
    throttledAs: "never",
    routes: ["/v3/lease/keepalive"],
  },
  [Paths.Lease.LeaseTimeToLive]: {
    permission: "user",
    throttledAs: "never",
    routes: ["/v3/lease/timetolive", "/v3/kv/lease/timetolive"],
  },
  [Paths.Lease.LeaseLeases]: {
    permission: "user",
    throttledAs: "never",
    routes: ["/v3/lease/leases", "/v3/kv/lease/leases"],
  },

  [Paths.Lock.Lock]: {
    permission: "user",
    throttledAs: "write",
    routes: ["/v3/lock/lock"],
  },
  [Paths.Lock.Unlock]: {
    permission: "user",
    throttledAs: "write",
    routes: ["/v3/lock/unlock"],
  },
  [Paths.Election.Campaign]: {
    permission: "user",
    throttledAs: "write",
    routes: ["/v3/election/campaign"],
  },
  [Paths.Election.Proclaim]: {
    permission: "user",
    throttledAs: "write",
    routes: ["/v3/election/proclaim"],
  },
  [Paths.Election.Resign]: {
    permission: "user",
    throttledAs: "write",
    routes: ["/v3/election/resign"],
  },
  [Paths.Election.Leader]: {
    permission: "user",
    throttledAs: "never",
    routes: ["/v3/election/leader"],
  },
  [Paths.Election.Observe]: {
    permission: "user",
    throttledAs: "never",
    routes: ["/v3/election/observe"],
  },

  [Paths.Cluster.MemberAdd]: {
    permission: "admin",
    throttledAs: "never",
    routes: ["/v3/cluster/member/add"],
  },
  [Paths.Cluster.MemberRemove]: {
    permission: "admin",
    throttledAs: "never",
    routes: ["/v3/cluster/member/remove"],
  },
  [Paths.Cluster.MemberUpdate]: {
    permission: "admin",
    throttledAs: "never",
    routes: ["/v3/cluster/member/update"],
  },
  [Paths.Cluster.MemberPromote]: {
    permission: "admin",
    throttledAs: "never",
    routes: ["/v3/cluster/member/promote"],
  },
  // Patroni before 4.0.8 lists the members before it logs in.
  [Paths.Cluster.MemberList]: {
    permission: "user",
    isLegacyCall: true,
    throttledAs: "never",
    routes: ["/v3/cluster/member/list"],
  },

  // Users may list alarms; only administrators may change them.
  [Paths.Maintenance.Alarm]: {
    permission: "user",
    throttledAs: "never",
    routes: ["/v3/maintenance/alarm"],
    hasCallerLimits: false,
  },
  [Paths.Maintenance.Status]: {
    permission: "user",
    isLegacyCall: true,
    throttledAs: "never",
    routes: ["/v3/maintenance/status"],
    isServedByLearner: true,
    hasCallerLimits: false,
  },
  [Paths.Maintenance.Defragment]: {
    permission: "admin",
    throttledAs: "never",
    routes: ["/v3/maintenance/defragment"],
    hasCallerLimits: false,
  },
  [Paths.Maintenance.Hash]: {
    permission: "admin",
    throttledAs: "never",
    routes: ["/v3/maintenance/hash"],
  },
  [Paths.Maintenance.HashKV]: {
    permission: "admin",
    throttledAs: "never",
    routes: ["/v3/maintenance/hashkv"],
  },
  [Paths.Maintenance.Snapshot]: {
    permission: "admin",
    throttledAs: "never",
    routes: ["/v3/maintenance/snapshot"],
    isServedByLearner: true,
  },
  [Paths.Maintenance.MoveLeader]: {
    permission: "admin",
    throttledAs: "never",
    routes: ["/v3/maintenance/transfer-leadership"],
  },
  [Paths.Maintenance.Downgrade]: {
    permission: "admin",
    throttledAs: "never",
    routes: ["/v3/maintenance/downgrade"],
  },

  [Paths.Auth.AuthStatus]: {
    permission: "anyone",
    throttledAs: "never",
    routes: ["/v3/auth/status"],
    hasCallerLimits: false,
  },
  [Paths.Auth.Authenticate]: {
    permission: "anyone",
    throttledAs: "never",
    routes: ["/v3/auth/authenticate"],
  },
  [Paths.Auth.AuthEnable]: {
    permission: "admin",
    throttledAs: "write",
    routes: ["/v3/auth/enable"],
  },
  [Paths.Auth.AuthDisable]: {
    permission: "admin",
    throttledAs: "write",
    routes: ["/v3/auth/disable"],
  },
  [Paths.Auth.UserAdd]: {
    permission: "admin",
    throttledAs: "write",
    routes: ["/v3/auth/user/add"],
  },
  [Paths.Auth.UserDelete]: {
    permission: "admin",
    throttledAs: "never",
    routes: ["/v3/auth/user/delete"],
  },
  [Paths.Auth.UserChangePassword]: {
    permission: "admin",
    throttledAs: "write",
    routes: ["/v3/auth/user/changepw"],
  },
  [Paths.Auth.UserGrantRole]: {
    permission: "admin",
    throttledAs: "write",
    routes: ["/v3/auth/user/grant"],
  },
  [Paths.Auth.UserRevokeRole]: {
    permission: "admin",
    throttledAs: "never",
    routes: ["/v3/auth/user/revoke"],
  },
  [Paths.Auth.UserList]: {
    permission: "admin",
    throttledAs: "never",
    routes: ["/v3/auth/user/list"],
  },
  // Users may read their own account and the roles that they have.
  [Paths.Auth.UserGet]: {
    permission: "user",
    throttledAs: "never",
    routes: ["/v3/auth/user/get"],
  },
  [Paths.Auth.RoleGet]: {
    permission: "user",
    throttledAs: "never",
    routes: ["/v3/auth/role/get"],
  },
  [Paths.Auth.RoleList]: {
    permission: "admin",
    throttledAs: "never",
    routes: ["/v3/auth/role/list"],
  },
  [Paths.Auth.RoleAdd]: {
    permission: "admin",
    throttledAs: "write",
    routes: ["/v3/auth/role/add"],
  },
  [Paths.Auth.RoleDelete]: {
    permission: "admin",
    throttledAs: "never",
    routes: ["/v3/auth/role/delete"],
  },
  [Paths.Auth.RoleGrantPermission]: {
    permission: "admin",
    throttledAs: "write",
    routes: ["/v3/auth/role/grant"],
  },
  [Paths.Auth.RoleRevokePermission]: {
    permission: "admin",
    throttledAs: "never",
    routes: ["/v3/auth/role/revoke"],
  },

  // Quorate's Admin service. Most methods need root, because their responses reveal the names of
  // keys and clients.
  [Paths.Admin.Usage]: {
    permission: "admin",
    throttledAs: "read",
    routes: ["/v3/admin/usage"],
    isServedByLearner: true,
  },
  [Paths.Admin.Writers]: {
    permission: "admin",
    throttledAs: "read",
    routes: ["/v3/admin/writers"],
    isServedByLearner: true,
  },
  [Paths.Admin.Events]: {
    permission: "admin",
    throttledAs: "read",
    routes: ["/v3/admin/events"],
    isServedByLearner: true,
  },
  [Paths.Admin.Activity]: {
    permission: "admin",
    throttledAs: "read",
    routes: ["/v3/admin/activity"],
    isServedByLearner: true,
  },
  [Paths.Admin.Leases]: {
    permission: "admin",
    throttledAs: "read",
    routes: ["/v3/admin/leases"],
    isServedByLearner: true,
  },
  [Paths.Admin.BackupList]: {
    permission: "admin",
    throttledAs: "read",
    routes: ["/v3/admin/backup/list"],
    isServedByLearner: true,
  },
  [Paths.Admin.MaintenanceLog]: {
    permission: "admin",
    throttledAs: "read",
    routes: ["/v3/admin/maintenance-log"],
    isServedByLearner: true,
  },
  // The handler returns only the quotas of the caller's own prefixes.
  [Paths.Admin.Quotas]: {
    permission: "user",
    throttledAs: "read",
    routes: ["/v3/admin/quotas"],
    isServedByLearner: true,
  },
  [Paths.Admin.Backup]: {
    permission: "admin",
    throttledAs: "read",
    routes: ["/v3/admin/backup"],
  },
  [Paths.Admin.ThrottleAdd]: {
    permission: "admin",
    throttledAs: "never",
    routes: ["/v3/admin/throttle/add"],
  },
  [Paths.Admin.ThrottleRemove]: {
    permission: "admin",
    throttledAs: "never",
    routes: ["/v3/admin/throttle/remove"],
    hasCallerLimits: false,
  },
  [Paths.Admin.ThrottleList]: {
    permission: "admin",
    throttledAs: "never",
    routes: ["/v3/admin/throttle/list"],
  },
  [Paths.Admin.Forecast]: {
    permission: "user",
    throttledAs: "read",
    routes: ["/v3/admin/forecast"],
    isServedByLearner: true,
  },
  // Only administrators see the names of key prefixes in the response. A member that has no leader
  // also responds to unauthenticated clients, because they cannot log in without a leader. That
  // response omits addresses.
  [Paths.Admin.Status]: {
    permission: "user",
    throttledAs: "never",
    routes: ["/v3/admin/status"],
    isServedByLearner: true,
  },
  [Paths.Admin.TimeSeries]: {
    permission: "user",
    throttledAs: "read",
    routes: ["/v3/admin/timeseries"],
    isServedByLearner: true,
  },
  [Paths.Admin.Logout]: {
    permission: "user",
    throttledAs: "never",
    routes: ["/v3/admin/logout"],
    hasCallerLimits: false,
  },
  [Paths.Admin.RevisionAt]: {
    permission: "user",
    throttledAs: "read",
    routes: ["/v3/admin/revision-at"],
    isServedByLearner: true,
  },
  [Paths.Admin.Changes]: {
    permission: "user",
    throttledAs: "read",
    routes: ["/v3/admin/changes"],
    isServedByLearner: true,
  },
  [Paths.Admin.DeletedKeys]: {
    permission: "user",
    throttledAs: "read",
    routes: ["/v3/admin/deleted-keys"],
    isServedByLearner: true,
  },
  [Paths.Admin.RangeChecksum]: {
    permission: "user",
    throttledAs: "read",
    routes: ["/v3/admin/range-checksum"],
  },

  [Paths.Health.Check]: {
    permission: "anyone",
    throttledAs: "never",
    routes: [],
    isServedByLearner: true,
    hasCallerLimits: false,
  },
  [Paths.Health.Watch]: {
    permission: "anyone",
    throttledAs: "never",
    routes: [],
    isServedByLearner: true,
  },
};

/** A method's declaration with its defaults, and with the properties that follow from its path. */
export interface MethodPolicy extends Required<Omit<MethodDeclaration, "routes">> {
  readonly path: string;
  readonly isKvWrite: boolean;
  /** True if the response depends on the keys. */
  readonly needsUndisputedKeys: boolean;
  readonly isHealthCheck: boolean;
  /** True for the Admin methods that count as reads in the client's statistics. */
  readonly isAdminRead: boolean;
  /**
   * True for Quorate's Admin.Status RPC (not Maintenance.Status), which must work even when the
   * member rejects all other requests.
   */
  readonly isAdminStatus: boolean;
}

/** Looks up a method's policy. A member does so at startup, and not for each call. */
export function policyOf(path: string): MethodPolicy {
  const declaration = METHOD_DECLARATIONS[path];
  assert(declaration !== undefined, "the method has no entry in METHOD_DECLARATIONS", path);
  const {
    permission,
    throttledAs,
    isLegacyCall = false,
    isServedByLearner = false,
    hasCallerLimits = true,
  } = declaration;
  const isIn = (service: Readonly<Record<string, string>>): boolean =>
    Object.values(service).includes(path);
  return {
    path,
    permission,
    isLegacyCall,
    throttledAs,
    isServedByLearner,
    hasCallerLimits,
    isKvWrite: isIn(Paths.KV) && throttledAs !== "read",
    needsUndisputedKeys: [Paths.KV, Paths.Watch, Paths.Lock, Paths.Election].some(isIn),
    isHealthCheck: isIn(Paths.Health),
    isAdminRead: isIn(Paths.Admin) && throttledAs === "read",
    isAdminStatus: path === Paths.Admin.Status,
  };
}
