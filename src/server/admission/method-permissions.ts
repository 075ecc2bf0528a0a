// The permission that each method requires while authentication is enabled. Startup fails if a
// method is missing here, so none can be forgotten.
//
//   anyone     needs no authenticated user
//   messages   anyone may open the stream; the method checks permissions for each message
//   user       needs an authenticated user; the method also checks access to the keys or leases
//              in the request
//   admin      needs a user with the role root

import { Paths } from "../../wire/generated/services.ts";

export type MethodPermission = "anyone" | "messages" | "user" | "admin";

export const METHOD_PERMISSIONS: ReadonlyMap<string, MethodPermission> = new Map<
  string,
  MethodPermission
>([
  [Paths.KV.Range, "user"],
  [Paths.KV.RangeStream, "user"],
  [Paths.KV.Put, "user"],
  [Paths.KV.DeleteRange, "user"],
  [Paths.KV.Txn, "user"],
  [Paths.KV.Compact, "admin"],

  [Paths.Watch.Watch, "messages"],

  [Paths.Lease.LeaseGrant, "user"],
  [Paths.Lease.LeaseRevoke, "user"],
  [Paths.Lease.LeaseKeepAlive, "messages"],
  [Paths.Lease.LeaseTimeToLive, "user"],
  [Paths.Lease.LeaseLeases, "user"],

  [Paths.Lock.Lock, "user"],
  [Paths.Lock.Unlock, "user"],
  [Paths.Election.Campaign, "user"],
  [Paths.Election.Proclaim, "user"],
  [Paths.Election.Resign, "user"],
  [Paths.Election.Leader, "user"],
  [Paths.Election.Observe, "user"],

  [Paths.Cluster.MemberAdd, "admin"],
  [Paths.Cluster.MemberRemove, "admin"],
  [Paths.Cluster.MemberUpdate, "admin"],
  [Paths.Cluster.MemberPromote, "admin"],
  [Paths.Cluster.MemberList, "user"],

  // Users may list alarms; only administrators may change them.
  [Paths.Maintenance.Alarm, "user"],
  [Paths.Maintenance.Status, "user"],
  [Paths.Maintenance.Defragment, "admin"],
  [Paths.Maintenance.Hash, "admin"],
  [Paths.Maintenance.HashKV, "admin"],
  [Paths.Maintenance.Snapshot, "admin"],
  [Paths.Maintenance.MoveLeader, "admin"],
  [Paths.Maintenance.Downgrade, "admin"],

  [Paths.Auth.AuthStatus, "anyone"],
  [Paths.Auth.Authenticate, "anyone"],
  [Paths.Auth.AuthEnable, "admin"],
  [Paths.Auth.AuthDisable, "admin"],
  [Paths.Auth.UserAdd, "admin"],
  [Paths.Auth.UserDelete, "admin"],
  [Paths.Auth.UserChangePassword, "admin"],
  [Paths.Auth.UserGrantRole, "admin"],
  [Paths.Auth.UserRevokeRole, "admin"],
  [Paths.Auth.UserList, "admin"],
  // Users may read their own account and the roles that they have.
  [Paths.Auth.UserGet, "user"],
  [Paths.Auth.RoleGet, "user"],
  [Paths.Auth.RoleList, "admin"],
  [Paths.Auth.RoleAdd, "admin"],
  [Paths.Auth.RoleDelete, "admin"],
  [Paths.Auth.RoleGrantPermission, "admin"],
  [Paths.Auth.RoleRevokePermission, "admin"],

  // Quorate's Admin service. Most methods need root, because their responses reveal the names of
  // keys and clients.
  [Paths.Admin.Usage, "admin"],
  [Paths.Admin.Writers, "admin"],
  [Paths.Admin.Events, "admin"],
  [Paths.Admin.Activity, "admin"],
  [Paths.Admin.MaintenanceLog, "admin"],
  [Paths.Admin.Quotas, "admin"],
  [Paths.Admin.Backup, "admin"],
  [Paths.Admin.ThrottleAdd, "admin"],
  [Paths.Admin.ThrottleRemove, "admin"],
  [Paths.Admin.ThrottleList, "admin"],
  [Paths.Admin.Forecast, "user"],
  // Only administrators see the names of key prefixes in the response. A member that has no leader
  // also responds to unauthenticated clients, because they cannot log in without a leader. That
  // response omits addresses.
  [Paths.Admin.Status, "user"],
  [Paths.Admin.TimeSeries, "user"],
  [Paths.Admin.RevisionAt, "user"],
  [Paths.Admin.RangeChecksum, "user"],

  [Paths.Health.Check, "anyone"],
  [Paths.Health.Watch, "anyone"],
]);
