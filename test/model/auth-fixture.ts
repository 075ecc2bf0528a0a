// Test fixture: an AppliedState with helpers that create users, roles and permissions.

import assert from "node:assert/strict";
import type { ApplyOutcome } from "../../src/state/outcome.ts";
import { PermissionType } from "../../src/wire/generated/messages/auth.ts";
import {
  encodeAuthRoleAddRequest,
  encodeAuthRoleGrantPermissionRequest,
  encodeAuthUserAddRequest,
  encodeAuthUserGrantRoleRequest,
} from "../../src/wire/generated/messages/rpc-auth.ts";
import { RequestField } from "../../src/wire/internal-raft-request.ts";
import { AppliedState, bytes } from "./applied-state.ts";

const TYPES = { r: PermissionType.READ, w: PermissionType.WRITE, rw: PermissionType.READWRITE };

/** "rw a b": read and write [a, b); "r a": read a; "w a \0": write all keys from a on. */
type PermissionText = string;

export class AuthFixture extends AppliedState {
  /** Adds a user with a role of the same name that has these permissions. */
  user(name: string, ...permissions: PermissionText[]): void {
    assertOk(this.apply(RequestField.AuthUserAdd, encodeAuthUserAddRequest({ name })));
    if (name === "root") assertOk(this.grantRole(name, name));
    if (permissions.length === 0) return;
    assertOk(this.apply(RequestField.AuthRoleAdd, encodeAuthRoleAddRequest({ name })));
    for (const permission of permissions) assertOk(this.permit(name, permission));
    assertOk(this.grantRole(name, name));
  }

  grantRole(user: string, role: string): ApplyOutcome {
    const request = encodeAuthUserGrantRoleRequest({ user, role });
    return this.apply(RequestField.AuthUserGrantRole, request);
  }

  permit(name: string, permission: PermissionText): ApplyOutcome {
    const [type, key = "", rangeEnd = ""] = permission.split(" ");
    const permType = TYPES[type as keyof typeof TYPES];
    const perm = { permType, key: bytes(key), rangeEnd: bytes(rangeEnd) };
    const request = encodeAuthRoleGrantPermissionRequest({ name, perm });
    return this.apply(RequestField.AuthRoleGrantPermission, request);
  }

  /** Adds the user root and enables authentication. */
  enable(): void {
    this.user("root");
    assertOk(this.apply(RequestField.AuthEnable));
  }
}

function assertOk({ error }: ApplyOutcome): void {
  assert.equal(error, null);
}
