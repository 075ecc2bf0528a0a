// The errors on which a client acts itself: it fetches a new token, asks another member, or opens a
// watch again. A client loads the texts of all others (`Errors`) only when a call has failed.

import { Code, RpcError } from "./status.ts";

export type ActedErrorName =
  | "AuthNotEnabled"
  | "AuthOldRevision"
  | "InvalidAuthToken"
  | "NoLeader"
  | "NotSupportedForLearner"
  | "PermissionDenied"
  | "UserEmpty";

export const ActedErrors: Readonly<Record<ActedErrorName, RpcError>> = {
  AuthNotEnabled: makeActed(Code.FailedPrecondition, "authentication is not enabled"),
  AuthOldRevision: makeActed(Code.InvalidArgument, "revision of auth store is old"),
  InvalidAuthToken: makeActed(Code.Unauthenticated, "invalid auth token"),
  NoLeader: makeActed(Code.Unavailable, "no leader"),
  NotSupportedForLearner: makeActed(Code.FailedPrecondition, "rpc not supported for learner"),
  PermissionDenied: makeActed(Code.PermissionDenied, "permission denied"),
  UserEmpty: makeActed(Code.InvalidArgument, "user name is empty"),
};

function makeActed(code: Code, text: string): RpcError {
  return new RpcError(code, `etcdserver: ${text}`);
}
