// `etcdctl auth`.

import { latin1 } from "../../../base/latin1.ts";
import type { CommandBody } from "../../../cli/command.ts";
import { Auth } from "../../../client/rpc/generated/auth.ts";
import { ROOT } from "../../../state/auth/auth-store.ts";
import { PermissionTree } from "../../../state/auth/permission-tree.ts";
import { coversKeys } from "../../../state/auth/permissions.ts";
import { endOf, keyRangeOf } from "../../../state/auth/role-permissions.ts";
import { Errors } from "../../../wire/errors.ts";
import { type Permission, PermissionType } from "../../../wire/generated/messages/auth.ts";
import { AuthStatusResponse_DESCRIPTOR } from "../../../wire/generated/messages/rpc-auth.ts";
import { Paths } from "../../../wire/generated/services.ts";
import { METHOD_DECLARATIONS, policyOf } from "../../../wire/method-policy.ts";
import { isError } from "../../../wire/status.ts";
import { type OutputChunk, toBytes } from "../../common/console.ts";
import { badArguments, Exit } from "../../common/exit.ts";
import { messageView, type PermissionRange, rangeChunks } from "../../common/printers.ts";
import type { CtlSession } from "../session/ctl-session.ts";
import { readAuthStatus } from "./admin/auth-status.ts";
import { defineRangeFlags } from "./role.ts";

export const authDisable: CommandBody<CtlSession> = {
  prepare: () => async (session, args) => {
    if (args.length > 0) {
      throw badArguments("auth disable command does not accept any arguments");
    }
    const auth = new Auth(await session.client());
    await auth.authDisable(session.callOptions);
    session.print("Authentication Disabled\n");
  },
};

const ROOT_NAME = "root";

async function grantRootRole(auth: Auth, session: CtlSession): Promise<void> {
  try {
    await auth.roleAdd({ name: ROOT_NAME }, session.callOptions);
  } catch (error) {
    if (!isError(error, Errors.RoleAlreadyExist)) throw error;
  }
  await auth.userGrantRole({ user: ROOT_NAME, role: ROOT_NAME }, session.callOptions);
}

export const authEnable: CommandBody<CtlSession> = {
  long: `Enables authentication. The user "root" must exist, and is granted the root role if necessary.`,
  prepare: () => async (session, args) => {
    if (args.length > 0) {
      throw badArguments("auth enable command does not accept any arguments");
    }
    const auth = new Auth(await session.client());
    try {
      await auth.authEnable(session.callOptions);
    } catch (error) {
      if (!isError(error, Errors.RootRoleNotExist)) throw error;
      await grantRootRole(auth, session);
      await auth.authEnable(session.callOptions);
    }
    session.print("Authentication Enabled\n");
  },
};

export const authStatus: CommandBody<CtlSession> = {
  prepare: () => async (session, args) => {
    if (args.length > 0) {
      throw badArguments("auth status command does not accept any arguments");
    }
    const auth = new Auth(await session.client());
    const response = await auth.authStatus(session.callOptions);
    const { enabled, authRevision } = response;
    session.show({
      ...messageView(response, AuthStatusResponse_DESCRIPTOR),
      simple: () => [`Authentication Status: ${enabled}\nAuthRevision: ${authRevision}\n`],
    });
  },
};

// `etcdctl auth can USER METHOD [KEY]` explains whether a user may call a method. It fetches the
// user's roles and evaluates the server's rules on the client, so it also works against etcd.

/** Maps a command name to its gRPC method, for the commands that are not named after a method. */
const METHOD_BY_COMMAND: Readonly<Record<string, string>> = {
  get: Paths.KV.Range,
  read: Paths.KV.Range,
  write: Paths.KV.Put,
  del: Paths.KV.DeleteRange,
  delete: Paths.KV.DeleteRange,
  compaction: Paths.KV.Compact,
  defrag: Paths.Maintenance.Defragment,
};

/** The permission that each key-value method needs on the keys in its request. */
const ACCESS_BY_METHOD: Readonly<Record<string, "read" | "write">> = {
  [Paths.KV.Range]: "read",
  [Paths.KV.RangeStream]: "read",
  [Paths.Watch.Watch]: "read",
  [Paths.KV.Put]: "write",
  [Paths.KV.DeleteRange]: "write",
};

interface AccessDecision {
  readonly isAllowed: boolean;
  readonly reason: readonly OutputChunk[];
}

/**
 * Returns the gRPC path for a command or method name, such as "put", "KV/Put", "member-add" or
 * "MemberAdd". @throws Exit
 */
function parseMethod(text: string): string {
  const normalize = (name: string): string => name.toLowerCase().replaceAll("-", "");
  const wanted = normalize(text);
  const found = Object.keys(METHOD_DECLARATIONS).find((path) => {
    const [service = "", name = ""] = path.slice(1).split("/");
    const full = `${service.split(".").at(-1)}/${name}`;
    return wanted === normalize(name) || wanted === normalize(full) || wanted === normalize(path);
  });
  const path = Object.hasOwn(METHOD_BY_COMMAND, wanted) ? METHOD_BY_COMMAND[wanted] : found;
  if (path === undefined) throw badArguments(`unknown method ${text}`);
  return path;
}

/**
 * Decides whether the user `name` may call the gRPC method at `path` on the keys in `range`.
 * @throws RpcError
 */
async function evaluate(
  session: CtlSession,
  name: string,
  path: string,
  range: PermissionRange | undefined,
): Promise<AccessDecision> {
  const client = await session.client();
  const auth = new Auth(client);
  const options = session.callOptions;
  const required = policyOf(path).permission;
  const yes = (...reason: OutputChunk[]): AccessDecision => ({ isAllowed: true, reason });
  const no = (...reason: OutputChunk[]): AccessDecision => ({ isAllowed: false, reason });
  if (!(await readAuthStatus(session, client)).authentication)
    return yes("authentication is not enabled");
  if (required === "anyone") return yes("the method requires no permissions");
  const { roles } = await auth.userGet({ name }, options);
  if (roles.includes(ROOT)) return yes(`${name} has the role ${ROOT}`);
  if (required === "admin") return no(`the method requires the role ${ROOT}`);
  const access = ACCESS_BY_METHOD[path];
  if (access === undefined || range === undefined)
    return yes("any authenticated user may call the method");
  const permissions: { readonly role: string; readonly permission: Permission }[] = [];
  for (const role of roles) {
    const { perm } = await auth.roleGet({ role }, options);
    for (const permission of perm) permissions.push({ role, permission });
  }
  const needed = access === "read" ? PermissionType.READ : PermissionType.WRITE;
  const applicable = permissions.filter(({ permission: { permType } }) => {
    return permType === needed || permType === PermissionType.READWRITE;
  });
  const granted = new PermissionTree();
  for (const { permission } of applicable) addPermission(granted, permission);
  if (!covers(granted, range)) {
    const roleText = roles.length === 0 ? "has no roles" : `has the roles ${roles.join(", ")}`;
    return no(`${name} ${roleText} and may not ${access} `, ...rangeChunks(range));
  }
  const sufficient = applicable.find(({ permission }) => {
    const ranges = new PermissionTree();
    addPermission(ranges, permission);
    return covers(ranges, range);
  });
  if (sufficient === undefined)
    return yes(`the roles of ${name} together allow it to ${access} the range`);
  return yes(`the role ${sufficient.role} may ${access} `, ...rangeChunks(sufficient.permission));
}

function addPermission(ranges: PermissionTree, permission: Permission): void {
  const range = keyRangeOf(permission);
  ranges.add(range.key, endOf(range));
}

function covers(ranges: PermissionTree, { key, rangeEnd }: PermissionRange): boolean {
  return coversKeys(ranges, latin1(key), latin1(rangeEnd));
}

export const authCan: CommandBody<CtlSession> = {
  long: `Checks whether a user is allowed to call a method, and explains why. Exits with status 1 if the
user is not allowed.

The method is a command or RPC name, such as get, put, del, watch, defrag, member-add or KV/Txn.`,
  prepare: (flags) => {
    const rangeOf = defineRangeFlags(flags);
    return async (session, args) => {
      const [name, method, ...keys] = args;
      if (name === undefined || method === undefined || keys.length > 2) {
        throw badArguments("auth can command requires user name, method, and key [endkey]");
      }
      const path = parseMethod(method);
      if (path in ACCESS_BY_METHOD && keys.length === 0)
        throw badArguments(`${method} needs a key`);
      const range = keys.length === 0 ? undefined : rangeOf(keys);
      const { isAllowed, reason } = await evaluate(session, name, path, range);
      const json = { allowed: isAllowed, reason: Buffer.from(toBytes(reason)).toString() };
      session.show({
        simple: () => [isAllowed ? "yes: " : "no: ", ...reason, "\n"],
        json: () => [`${JSON.stringify(json)}\n`],
      });
      if (!isAllowed) throw new Exit(1);
    };
  },
};
