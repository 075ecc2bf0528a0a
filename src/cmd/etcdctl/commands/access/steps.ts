// Describes the steps of a plan, and sends them to the cluster.

import { latin1Bytes } from "../../../../base/latin1.ts";
import { quote } from "../../../../cli/go-text.ts";
import type { CallEngine, CallOptions } from "../../../../client/rpc/call-engine.ts";
import { Auth } from "../../../../client/rpc/generated/auth.ts";
import { Kv } from "../../../../client/rpc/kv.ts";
import { QUOTA_KEY_PREFIX } from "../../../../server/admission/quota-keys.ts";
import type { PermissionType } from "../../../../wire/generated/messages/auth.ts";
import { permissionFields, quotaFields } from "./format-file.ts";
import { ACCESS_KINDS, type AccessFile, type Permission, rangeFields } from "./model.ts";
import { randomPassword } from "./passwords.ts";
import type { Step } from "./plan.ts";

function permissionText(permission: Permission): string {
  const range = rangeFields(permission).map(([name, key]) => `${name} ${quote(latin1Bytes(key))}`);
  return `${permission.access} on ${range.join(" ")}`;
}

/** Names and keys are quoted, because one with a line break could forge lines of the plan. */
export function stepText(step: Step): string {
  const user = "user" in step ? `user ${quote(step.user)}` : "";
  const role = "role" in step ? `role ${quote(step.role)}` : "";
  const quota = "prefix" in step ? `the quota of ${quote(latin1Bytes(step.prefix))}` : "";
  switch (step.action) {
    case "enable-auth":
      return "enable authentication";
    case "disable-auth":
      return "disable authentication";
    case "add-user":
    case "add-role":
      return `add ${user}${role}`;
    case "delete-user":
    case "delete-role":
    case "delete-quota":
      return `delete ${user}${role}${quota}`;
    case "set-password":
      return `set the password of ${user}`;
    case "remove-password":
      return `remove any password of ${user}`;
    case "grant-role":
      return `grant ${role} to ${user}`;
    case "revoke-role":
      return `revoke ${role} from ${user}`;
    case "grant-permission":
      return `grant ${permissionText(step.permission)} to ${role}`;
    case "revoke-permission":
      return `revoke ${permissionText(step.permission)} from ${role}`;
    case "set-quota": {
      const [bytes, keys] = step.limits.split(":");
      const limits = [bytes && `${bytes} bytes`, keys && `${keys} keys`];
      return `set ${quota} to ${limits.filter(Boolean).join(" and ")}`;
    }
  }
}

/** Permissions and quotas have the same fields as in the file. */
export function stepJson(step: Step): object {
  if ("permission" in step) return { ...step, permission: permissionFields(step.permission) };
  if (!("prefix" in step)) return step;
  return { action: step.action, ...quotaFields(step.prefix, "limits" in step ? step.limits : "") };
}

/** @throws RpcError */
export function runStep(
  step: Step,
  { client, file, options }: { client: CallEngine; file: AccessFile; options: CallOptions },
): Promise<unknown> {
  const auth = new Auth(client);
  switch (step.action) {
    case "enable-auth":
      return auth.authEnable(options);
    case "disable-auth":
      return auth.authDisable(options);
    case "add-user": {
      const { password } = file.users.get(step.user)!;
      const login =
        password.kind === "text" ? { password: password.text } : { options: { noPassword: true } };
      return auth.userAdd({ name: step.user, ...login }, options);
    }
    case "set-password":
    case "remove-password": {
      // etcd cannot remove a password, and etcd 3.4 would accept logins with an empty one.
      const declared = file.users.get(step.user)!.password;
      const password = declared.kind === "text" ? declared.text : randomPassword();
      return auth.userChangePassword({ name: step.user, password }, options);
    }
    case "delete-user":
      return auth.userDelete({ name: step.user }, options);
    case "grant-role":
      return auth.userGrantRole({ user: step.user, role: step.role }, options);
    case "revoke-role":
      return auth.userRevokeRole({ name: step.user, role: step.role }, options);
    case "add-role":
      return auth.roleAdd({ name: step.role }, options);
    case "delete-role":
      return auth.roleDelete({ role: step.role }, options);
    case "grant-permission": {
      const permType = ACCESS_KINDS.indexOf(step.permission.access) as PermissionType;
      const perm = { permType, ...rangeBytes(step.permission) };
      return auth.roleGrantPermission({ name: step.role, perm }, options);
    }
    case "revoke-permission":
      return auth.roleRevokePermission(
        { role: step.role, ...rangeBytes(step.permission) },
        options,
      );
    case "set-quota": {
      const key = latin1Bytes(QUOTA_KEY_PREFIX + step.prefix);
      return new Kv(client).put({ key, value: latin1Bytes(step.limits) }, options);
    }
    case "delete-quota":
      return new Kv(client).deleteRange(
        { key: latin1Bytes(QUOTA_KEY_PREFIX + step.prefix) },
        options,
      );
  }
}

function rangeBytes({ key, rangeEnd }: Permission): { key: Uint8Array; rangeEnd: Uint8Array } {
  return { key: latin1Bytes(key), rangeEnd: latin1Bytes(rangeEnd) };
}
