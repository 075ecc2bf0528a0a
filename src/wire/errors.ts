// etcd's 63 well-known errors (api/v3rpc/rpctypes/error.go). Clients match on the exact messages,
// so they must not change. Each key is etcd's name without the `Err` prefix. Compare errors by
// identity.

import { Code, RpcError } from "./status.ts";

/** The messages without their "etcdserver: " prefix, by gRPC code. */
const MESSAGES = {
  Canceled: {
    Canceled: "request canceled",
    WatchCanceled: "watch canceled",
  },
  DataLoss: {
    Corrupt: "corrupt cluster",
  },
  DeadlineExceeded: {
    DeadlineExceeded: "context deadline exceeded",
  },
  FailedPrecondition: {
    AuthNotEnabled: "authentication is not enabled",
    BadLeaderTransferee: "bad leader transferee",
    ClusterIDMismatch: "cluster ID mismatch",
    ClusterVersionUnavailable: "cluster version not found during downgrade",
    DowngradeInProcess: "cluster has a downgrade job in progress",
    LearnerNotReady: "can only promote a learner member which is in sync with leader",
    LeaseExist: "lease already exists",
    MemberExist: "member ID already exist",
    MemberNotEnoughStarted: "re-configuration failed due to not enough started members",
    MemberNotLearner: "can only promote a learner member",
    NoInflightDowngrade: "no inflight downgrade job",
    NotCapable: "not capable",
    NotLeader: "not leader",
    NotSupportedForLearner: "rpc not supported for learner",
    PeerURLExist: "Peer URLs already exists",
    PermissionNotGranted: "permission is not granted to the role",
    RoleAlreadyExist: "role name already exists",
    RoleNotFound: "role name not found",
    RoleNotGranted: "role is not granted to the user",
    RootRoleNotExist: "root user does not have root role",
    RootUserNotExist: "root user does not exist",
    TooManyLearners: "too many learner members in cluster",
    UserAlreadyExist: "user name already exists",
    UserNotFound: "user name not found",
  },
  InvalidArgument: {
    AuthFailed: "authentication failed, invalid user ID or password",
    AuthOldRevision: "revision of auth store is old",
    DuplicateKey: "duplicate key given in txn request",
    EmptyKey: "key is not provided",
    InvalidAuthMgmt: "invalid auth management",
    InvalidClientAPIVersion: "invalid client api version",
    InvalidDowngradeTargetVersion: "invalid downgrade target version",
    InvalidSortOption: "invalid sort option",
    KeyNotFound: "key not found",
    LeaseProvided: "lease is provided",
    MemberBadURLs: "given member URLs are invalid",
    PermissionNotGiven: "permission not given",
    RequestTooLarge: "request is too large",
    RoleEmpty: "role name is empty",
    TooManyOps: "too many operations in txn request",
    UserEmpty: "user name is empty",
    ValueProvided: "value is provided",
    WrongDowngradeVersionFormat: "wrong downgrade target version format",
  },
  NotFound: {
    LeaseNotFound: "requested lease not found",
    MemberNotFound: "member not found",
  },
  OutOfRange: {
    Compacted: "mvcc: required revision has been compacted",
    FutureRev: "mvcc: required revision is a future revision",
    LeaseTTLTooLarge: "too large lease TTL",
  },
  PermissionDenied: {
    PermissionDenied: "permission denied",
  },
  ResourceExhausted: {
    NoSpace: "mvcc: database space exceeded",
    RequestTooManyRequests: "too many requests",
  },
  Unauthenticated: {
    InvalidAuthToken: "invalid auth token",
  },
  Unavailable: {
    LeaderChanged: "leader changed",
    NoLeader: "no leader",
    Stopped: "server stopped",
    Timeout: "request timed out",
    TimeoutDueToConnectionLost: "request timed out, possibly due to connection lost",
    TimeoutDueToLeaderFail: "request timed out, possibly due to previous leader failure",
    TimeoutWaitAppliedIndex: "request timed out, waiting for the applied index took too long",
    Unhealthy: "unhealthy cluster",
  },
} as const;

type Messages = typeof MESSAGES;

export type ErrorName = { [Name in keyof Messages]: keyof Messages[Name] }[keyof Messages];

export const Errors: Readonly<Record<ErrorName, RpcError>> = Object.fromEntries(
  Object.entries(MESSAGES).flatMap(([code, messages]) =>
    Object.entries(messages).map(([name, text]) => [
      name,
      new RpcError(Code[code as keyof Messages], `etcdserver: ${text}`),
    ]),
  ),
) as Record<ErrorName, RpcError>;

/**
 * `Errors.NotSupportedForLearner` with its code in etcd 3.4 and 3.5. It is the only code after
 * which their Go clients, and Patroni, try another member.
 */
export const LEARNER_UNAVAILABLE: RpcError = new RpcError(
  Code.Unavailable,
  Errors.NotSupportedForLearner.message,
);
