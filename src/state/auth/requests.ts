// Apply handlers for auth log entries. All except Authenticate require the root role. As in etcd,
// that is checked before anything else, including alarms.

import type { Job } from "../../base/job.ts";
import { decodeInternalAuthenticateRequest } from "../../wire/generated/messages/raft-internal.ts";
import {
  decodeAuthRoleAddRequest,
  decodeAuthRoleDeleteRequest,
  decodeAuthRoleGrantPermissionRequest,
  decodeAuthRoleRevokePermissionRequest,
  decodeAuthUserAddRequest,
  decodeAuthUserChangePasswordRequest,
  decodeAuthUserDeleteRequest,
  decodeAuthUserGrantRoleRequest,
  decodeAuthUserRevokeRoleRequest,
} from "../../wire/generated/messages/rpc-auth.ts";
import { RequestField } from "../../wire/internal-raft-request.ts";
import type { RpcError } from "../../wire/status.ts";
import type { Accounts } from "./accounts.ts";

/** Applies a change, or returns a job that applies it. `index` is the entry's log index. */
type AccountChange = (
  accounts: Accounts,
  bytes: Uint8Array,
  start: number,
  end: number,
  index: number,
) => RpcError | Job | null;

const authEnable: AccountChange = (accounts) => accounts.enable();

const authDisable: AccountChange = (accounts) => {
  accounts.disable();
  return null;
};

/**
 * Returns a simple token: the random letters that the proposing member chose, plus the previous
 * entry's index. All members derive the same token, and the index makes it unique.
 */
export function simpleTokenText(letters: string, entryIndex: number): string {
  return `${letters}.${entryIndex - 1}`;
}

/** Only simple tokens are replicated. Other token types leave `simpleToken` empty. */
const authenticate: AccountChange = (accounts, bytes, start, end, index) => {
  const { name, simpleToken } = decodeInternalAuthenticateRequest(bytes, start, end);
  return accounts.logIn(name, simpleToken === "" ? "" : simpleTokenText(simpleToken, index));
};

const userAdd: AccountChange = (accounts, bytes, start, end) =>
  accounts.addUser(decodeAuthUserAddRequest(bytes, start, end));

const userDelete: AccountChange = (accounts, bytes, start, end) =>
  accounts.deleteUser(decodeAuthUserDeleteRequest(bytes, start, end).name);

const userChangePassword: AccountChange = (accounts, bytes, start, end) =>
  accounts.changePassword(decodeAuthUserChangePasswordRequest(bytes, start, end));

const userGrantRole: AccountChange = (accounts, bytes, start, end) => {
  const { user, role } = decodeAuthUserGrantRoleRequest(bytes, start, end);
  return accounts.grantRole(user, role);
};

const userRevokeRole: AccountChange = (accounts, bytes, start, end) => {
  const { name, role } = decodeAuthUserRevokeRoleRequest(bytes, start, end);
  return accounts.revokeRole(name, role);
};

const roleAdd: AccountChange = (accounts, bytes, start, end) =>
  accounts.addRole(decodeAuthRoleAddRequest(bytes, start, end).name);

const roleDelete: AccountChange = (accounts, bytes, start, end) =>
  accounts.deleteRole(decodeAuthRoleDeleteRequest(bytes, start, end).role);

const roleGrantPermission: AccountChange = (accounts, bytes, start, end) => {
  const { name, perm } = decodeAuthRoleGrantPermissionRequest(bytes, start, end);
  return accounts.grantPermission(name, perm);
};

const roleRevokePermission: AccountChange = (accounts, bytes, start, end) =>
  accounts.revokePermission(decodeAuthRoleRevokePermissionRequest(bytes, start, end));

export type AccountChangeKind =
  | "AuthEnable"
  | "AuthDisable"
  | "Authenticate"
  | "AuthUserAdd"
  | "AuthUserDelete"
  | "AuthUserChangePassword"
  | "AuthUserGrantRole"
  | "AuthUserRevokeRole"
  | "AuthRoleAdd"
  | "AuthRoleDelete"
  | "AuthRoleGrantPermission"
  | "AuthRoleRevokePermission";

export const ACCOUNT_CHANGES: Readonly<Record<AccountChangeKind, AccountChange>> = {
  AuthEnable: authEnable,
  AuthDisable: authDisable,
  Authenticate: authenticate,
  AuthUserAdd: userAdd,
  AuthUserDelete: userDelete,
  AuthUserChangePassword: userChangePassword,
  AuthUserGrantRole: userGrantRole,
  AuthUserRevokeRole: userRevokeRole,
  AuthRoleAdd: roleAdd,
  AuthRoleDelete: roleDelete,
  AuthRoleGrantPermission: roleGrantPermission,
  AuthRoleRevokePermission: roleRevokePermission,
};

/** Includes UserList and RoleList, because etcd also checks those at apply time. */
const FOR_ADMINS: ReadonlySet<number> = new Set([
  ...Object.keys(ACCOUNT_CHANGES)
    .filter((kind) => kind !== "Authenticate")
    .map((kind) => RequestField[kind as AccountChangeKind]),
  RequestField.AuthUserList,
  RequestField.AuthRoleList,
]);

/** Reports whether only administrators may make a request of this kind. */
export function isForAdmins(field: number): boolean {
  return field >= RequestField.AuthEnable && FOR_ADMINS.has(field);
}
