// `etcdctl role`.

import { bytesOf } from "../../../base/byte-text.ts";
import type { CommandBody } from "../../../cli/command.ts";
import type { FlagSet } from "../../../cli/flag-set.ts";
import { quote } from "../../../cli/go-text.ts";
import { Auth } from "../../../client/rpc/generated/auth.ts";
import { NO_UPPER_BOUND, prefixEnd, SMALLEST_KEY } from "../../../client/rpc/key-range.ts";
import {
  type PermissionType,
  PermissionType_DESCRIPTOR,
} from "../../../wire/generated/messages/auth.ts";
import {
  AuthRoleAddResponse_DESCRIPTOR,
  AuthRoleDeleteResponse_DESCRIPTOR,
  AuthRoleGrantPermissionResponse_DESCRIPTOR,
  AuthRoleListResponse_DESCRIPTOR,
  AuthRoleRevokePermissionResponse_DESCRIPTOR,
} from "../../../wire/generated/messages/rpc-auth.ts";
import { badArguments, onlyArgument } from "../../common/exit.ts";
import {
  confirmationView,
  headerFields,
  messageView,
  type PermissionRange,
  rangeChunks,
  roleView,
} from "../../common/printers.ts";
import type { CtlSession } from "../session/ctl-session.ts";

/**
 * Defines `--prefix` and `--from-key`. The returned function parses `<key> [endkey]`. @throws Exit
 */
export function defineRangeFlags(flags: FlagSet): (words: readonly string[]) => PermissionRange {
  const prefix = flags.boolean("prefix", false, "match all keys with the prefix <key>");
  const fromKey = flags.boolean("from-key", false, "match all keys greater than or equal to <key>");
  return (words) => {
    if (prefix.value && fromKey.value) {
      throw badArguments("--from-key and --prefix flags are mutually exclusive");
    }
    const key = bytesOf(words[0] ?? "");
    const startKey = key.length === 0 ? SMALLEST_KEY : key;
    if (!prefix.value && !fromKey.value) {
      return { key: startKey, rangeEnd: bytesOf(words[1] ?? "") };
    }
    if (words.length > 1) {
      const flag = prefix.value ? "--prefix" : "--from-key";
      throw badArguments(`unexpected endkey argument with ${flag} flag`);
    }
    return { key: startKey, rangeEnd: prefix.value ? prefixEnd(key) : NO_UPPER_BOUND };
  };
}

export const roleAdd: CommandBody<CtlSession> = {
  prepare: () => async (session, args) => {
    const name = onlyArgument(args, "role add command requires role name as its argument");
    const auth = new Auth(await session.client());
    const request = { name };
    const response = await auth.roleAdd(request, session.callOptions);
    session.show(
      confirmationView(response, AuthRoleAddResponse_DESCRIPTOR, `Role ${name} created`),
    );
  },
};

export const roleDelete: CommandBody<CtlSession> = {
  prepare: () => async (session, args) => {
    const role = onlyArgument(args, "role delete command requires role name as its argument");
    const auth = new Auth(await session.client());
    const request = { role };
    const response = await auth.roleDelete(request, session.callOptions);
    session.show(
      confirmationView(response, AuthRoleDeleteResponse_DESCRIPTOR, `Role ${role} deleted`),
    );
  },
};

export const roleGet: CommandBody<CtlSession> = {
  prepare: () => async (session, args) => {
    const role = onlyArgument(args, "role get command requires role name as its argument");
    const auth = new Auth(await session.client());
    session.show(roleView(role, await auth.roleGet({ role }, session.callOptions)));
  },
};

export const roleGrantPermission: CommandBody<CtlSession> = {
  prepare(flags) {
    const parseRange = defineRangeFlags(flags);
    return async (session, args) => {
      const [name, kind] = args;
      if (name === undefined || kind === undefined || args.length < 3) {
        throw badArguments(
          "role grant command requires role name, permission type, and key [endkey] as its argument",
        );
      }
      const permType = PermissionType_DESCRIPTOR.numberOf.get(kind.toUpperCase()) as
        | PermissionType
        | undefined;
      if (permType === undefined) throw badArguments(`invalid permission type: ${kind}`);
      const perm = { permType, ...parseRange(args.slice(2)) };
      const auth = new Auth(await session.client());
      const response = await auth.roleGrantPermission({ name, perm }, session.callOptions);
      session.show(
        confirmationView(
          response,
          AuthRoleGrantPermissionResponse_DESCRIPTOR,
          `Role ${name} updated`,
        ),
      );
    };
  },
};

export const roleList: CommandBody<CtlSession> = {
  prepare: () => async (session, args) => {
    if (args.length > 0) throw badArguments("role list command requires no arguments");
    const auth = new Auth(await session.client());
    const response = await auth.roleList(session.callOptions);
    session.show({
      ...messageView(response, AuthRoleListResponse_DESCRIPTOR),
      simple: () => response.roles.map((role) => `${role}\n`),
      fields: (style) => [
        headerFields(response.header, style),
        `"Roles" :${response.roles.map((role) => ` ${quote(role)}`).join("")}\n`,
      ],
    });
  },
};

export const roleRevokePermission: CommandBody<CtlSession> = {
  prepare(flags) {
    const parseRange = defineRangeFlags(flags);
    return async (session, args) => {
      const [role] = args;
      if (role === undefined || args.length < 2) {
        throw badArguments(
          "role revoke-permission command requires role name and key [endkey] as its argument",
        );
      }
      const keys = parseRange(args.slice(1));
      const auth = new Auth(await session.client());
      const response = await auth.roleRevokePermission({ role, ...keys }, session.callOptions);
      const what = keys.rangeEnd.length === 0 ? "key" : "range";
      session.show({
        ...messageView(response, AuthRoleRevokePermissionResponse_DESCRIPTOR),
        simple: () => [
          `Permission of ${what} `,
          // Print the key as typed, because an empty key was replaced by a zero byte.
          ...rangeChunks({ ...keys, key: bytesOf(args[1]!) }),
          ` is revoked from role ${role}\n`,
        ],
        fields: (style) => [headerFields(response.header, style)],
      });
    };
  },
};
