// The Auth service: users, roles and their permissions.

import type {
  AuthDisableResponse,
  AuthEnableResponse,
  AuthenticateRequestInit,
  AuthenticateResponse,
  AuthRoleAddRequestInit,
  AuthRoleAddResponse,
  AuthRoleDeleteRequestInit,
  AuthRoleDeleteResponse,
  AuthRoleGetRequestInit,
  AuthRoleGetResponse,
  AuthRoleGrantPermissionRequestInit,
  AuthRoleGrantPermissionResponse,
  AuthRoleListResponse,
  AuthRoleRevokePermissionRequestInit,
  AuthRoleRevokePermissionResponse,
  AuthStatusResponse,
  AuthUserAddRequestInit,
  AuthUserAddResponse,
  AuthUserChangePasswordRequestInit,
  AuthUserChangePasswordResponse,
  AuthUserDeleteRequestInit,
  AuthUserDeleteResponse,
  AuthUserGetRequestInit,
  AuthUserGetResponse,
  AuthUserGrantRoleRequestInit,
  AuthUserGrantRoleResponse,
  AuthUserListResponse,
  AuthUserRevokeRoleRequestInit,
  AuthUserRevokeRoleResponse,
} from "../../wire/generated/codecs/rpc-auth.ts";
import {
  AuthDisableRequest_DESCRIPTOR,
  AuthDisableResponse_DESCRIPTOR,
  AuthEnableRequest_DESCRIPTOR,
  AuthEnableResponse_DESCRIPTOR,
  AuthenticateRequest_DESCRIPTOR,
  AuthenticateResponse_DESCRIPTOR,
  AuthRoleAddRequest_DESCRIPTOR,
  AuthRoleAddResponse_DESCRIPTOR,
  AuthRoleDeleteRequest_DESCRIPTOR,
  AuthRoleDeleteResponse_DESCRIPTOR,
  AuthRoleGetRequest_DESCRIPTOR,
  AuthRoleGetResponse_DESCRIPTOR,
  AuthRoleGrantPermissionRequest_DESCRIPTOR,
  AuthRoleGrantPermissionResponse_DESCRIPTOR,
  AuthRoleListRequest_DESCRIPTOR,
  AuthRoleListResponse_DESCRIPTOR,
  AuthRoleRevokePermissionRequest_DESCRIPTOR,
  AuthRoleRevokePermissionResponse_DESCRIPTOR,
  AuthStatusRequest_DESCRIPTOR,
  AuthStatusResponse_DESCRIPTOR,
  AuthUserAddRequest_DESCRIPTOR,
  AuthUserAddResponse_DESCRIPTOR,
  AuthUserChangePasswordRequest_DESCRIPTOR,
  AuthUserChangePasswordResponse_DESCRIPTOR,
  AuthUserDeleteRequest_DESCRIPTOR,
  AuthUserDeleteResponse_DESCRIPTOR,
  AuthUserGetRequest_DESCRIPTOR,
  AuthUserGetResponse_DESCRIPTOR,
  AuthUserGrantRoleRequest_DESCRIPTOR,
  AuthUserGrantRoleResponse_DESCRIPTOR,
  AuthUserListRequest_DESCRIPTOR,
  AuthUserListResponse_DESCRIPTOR,
  AuthUserRevokeRoleRequest_DESCRIPTOR,
  AuthUserRevokeRoleResponse_DESCRIPTOR,
} from "../../wire/generated/descriptors/rpc-auth.ts";
import { AuthPaths } from "../../wire/generated/paths/auth.ts";
import type { CallOptions, Calls } from "./call-engine.ts";
import { unaryMethod } from "./methods.ts";

const authenticate = unaryMethod(
  AuthPaths.Authenticate,
  "write",
  AuthenticateRequest_DESCRIPTOR,
  AuthenticateResponse_DESCRIPTOR,
);
const authEnable = unaryMethod(
  AuthPaths.AuthEnable,
  "write",
  AuthEnableRequest_DESCRIPTOR,
  AuthEnableResponse_DESCRIPTOR,
);
const authDisable = unaryMethod(
  AuthPaths.AuthDisable,
  "write",
  AuthDisableRequest_DESCRIPTOR,
  AuthDisableResponse_DESCRIPTOR,
);
const authStatus = unaryMethod(
  AuthPaths.AuthStatus,
  "read",
  AuthStatusRequest_DESCRIPTOR,
  AuthStatusResponse_DESCRIPTOR,
);
const userAdd = unaryMethod(
  AuthPaths.UserAdd,
  "write",
  AuthUserAddRequest_DESCRIPTOR,
  AuthUserAddResponse_DESCRIPTOR,
);
const userGet = unaryMethod(
  AuthPaths.UserGet,
  "read",
  AuthUserGetRequest_DESCRIPTOR,
  AuthUserGetResponse_DESCRIPTOR,
);
const userList = unaryMethod(
  AuthPaths.UserList,
  "read",
  AuthUserListRequest_DESCRIPTOR,
  AuthUserListResponse_DESCRIPTOR,
);
const userDelete = unaryMethod(
  AuthPaths.UserDelete,
  "write",
  AuthUserDeleteRequest_DESCRIPTOR,
  AuthUserDeleteResponse_DESCRIPTOR,
);
const userChangePassword = unaryMethod(
  AuthPaths.UserChangePassword,
  "write",
  AuthUserChangePasswordRequest_DESCRIPTOR,
  AuthUserChangePasswordResponse_DESCRIPTOR,
);
const userGrantRole = unaryMethod(
  AuthPaths.UserGrantRole,
  "write",
  AuthUserGrantRoleRequest_DESCRIPTOR,
  AuthUserGrantRoleResponse_DESCRIPTOR,
);
const userRevokeRole = unaryMethod(
  AuthPaths.UserRevokeRole,
  "write",
  AuthUserRevokeRoleRequest_DESCRIPTOR,
  AuthUserRevokeRoleResponse_DESCRIPTOR,
);
const roleAdd = unaryMethod(
  AuthPaths.RoleAdd,
  "write",
  AuthRoleAddRequest_DESCRIPTOR,
  AuthRoleAddResponse_DESCRIPTOR,
);
const roleGet = unaryMethod(
  AuthPaths.RoleGet,
  "read",
  AuthRoleGetRequest_DESCRIPTOR,
  AuthRoleGetResponse_DESCRIPTOR,
);
const roleList = unaryMethod(
  AuthPaths.RoleList,
  "read",
  AuthRoleListRequest_DESCRIPTOR,
  AuthRoleListResponse_DESCRIPTOR,
);
const roleDelete = unaryMethod(
  AuthPaths.RoleDelete,
  "write",
  AuthRoleDeleteRequest_DESCRIPTOR,
  AuthRoleDeleteResponse_DESCRIPTOR,
);
const roleGrantPermission = unaryMethod(
  AuthPaths.RoleGrantPermission,
  "write",
  AuthRoleGrantPermissionRequest_DESCRIPTOR,
  AuthRoleGrantPermissionResponse_DESCRIPTOR,
);
const roleRevokePermission = unaryMethod(
  AuthPaths.RoleRevokePermission,
  "write",
  AuthRoleRevokePermissionRequest_DESCRIPTOR,
  AuthRoleRevokePermissionResponse_DESCRIPTOR,
);

/** The Auth service: users, roles and tokens. */
export class Auth {
  readonly #engine: Calls;

  constructor(engine: Calls) {
    this.#engine = engine;
  }

  /** Enables authentication for all later calls. A user named root must exist. */
  authEnable(options?: CallOptions): Promise<AuthEnableResponse> {
    return this.#engine.unary(authEnable, {}, options);
  }

  /** Disables authentication. */
  authDisable(options?: CallOptions): Promise<AuthDisableResponse> {
    return this.#engine.unary(authDisable, {}, options);
  }

  /** Returns whether authentication is enabled, and the auth revision. */
  authStatus(options?: CallOptions): Promise<AuthStatusResponse> {
    return this.#engine.unary(authStatus, {}, options);
  }

  /** Exchanges a name and password for a token. */
  authenticate(
    request: AuthenticateRequestInit,
    options?: CallOptions,
  ): Promise<AuthenticateResponse> {
    return this.#engine.unary(authenticate, request, options);
  }

  /** Creates a user. */
  userAdd(request: AuthUserAddRequestInit, options?: CallOptions): Promise<AuthUserAddResponse> {
    return this.#engine.unary(userAdd, request, options);
  }

  /** Returns the roles of a user. */
  userGet(request: AuthUserGetRequestInit, options?: CallOptions): Promise<AuthUserGetResponse> {
    return this.#engine.unary(userGet, request, options);
  }

  /** Returns the names of all users. */
  userList(options?: CallOptions): Promise<AuthUserListResponse> {
    return this.#engine.unary(userList, {}, options);
  }

  /** Deletes a user. */
  userDelete(
    request: AuthUserDeleteRequestInit,
    options?: CallOptions,
  ): Promise<AuthUserDeleteResponse> {
    return this.#engine.unary(userDelete, request, options);
  }

  /** Changes the password of a user. */
  userChangePassword(
    request: AuthUserChangePasswordRequestInit,
    options?: CallOptions,
  ): Promise<AuthUserChangePasswordResponse> {
    return this.#engine.unary(userChangePassword, request, options);
  }

  /** Grants a role to a user. */
  userGrantRole(
    request: AuthUserGrantRoleRequestInit,
    options?: CallOptions,
  ): Promise<AuthUserGrantRoleResponse> {
    return this.#engine.unary(userGrantRole, request, options);
  }

  /** Revokes a role from a user. */
  userRevokeRole(
    request: AuthUserRevokeRoleRequestInit,
    options?: CallOptions,
  ): Promise<AuthUserRevokeRoleResponse> {
    return this.#engine.unary(userRevokeRole, request, options);
  }

  /** Creates a role without permissions. */
  roleAdd(request: AuthRoleAddRequestInit, options?: CallOptions): Promise<AuthRoleAddResponse> {
    return this.#engine.unary(roleAdd, request, options);
  }

  /** Returns the permissions of a role. */
  roleGet(request: AuthRoleGetRequestInit, options?: CallOptions): Promise<AuthRoleGetResponse> {
    return this.#engine.unary(roleGet, request, options);
  }

  /** Returns the names of all roles. */
  roleList(options?: CallOptions): Promise<AuthRoleListResponse> {
    return this.#engine.unary(roleList, {}, options);
  }

  /** Deletes a role and revokes it from its users. */
  roleDelete(
    request: AuthRoleDeleteRequestInit,
    options?: CallOptions,
  ): Promise<AuthRoleDeleteResponse> {
    return this.#engine.unary(roleDelete, request, options);
  }

  /** Grants a role permission to read or write a range of keys. */
  roleGrantPermission(
    request: AuthRoleGrantPermissionRequestInit,
    options?: CallOptions,
  ): Promise<AuthRoleGrantPermissionResponse> {
    return this.#engine.unary(roleGrantPermission, request, options);
  }

  /** Revokes a permission from a role. The range must be exactly the one that was granted. */
  roleRevokePermission(
    request: AuthRoleRevokePermissionRequestInit,
    options?: CallOptions,
  ): Promise<AuthRoleRevokePermissionResponse> {
    return this.#engine.unary(roleRevokePermission, request, options);
  }
}
