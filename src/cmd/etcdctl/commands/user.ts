// `etcdctl user`.

import type { CommandBody } from "../../../cli/command.ts";
import type { FlagSet } from "../../../cli/flag-set.ts";
import { Auth } from "../../../client/rpc/generated/auth.ts";
import {
  type AuthUserAddRequestInit,
  AuthUserAddResponse_DESCRIPTOR,
  AuthUserChangePasswordResponse_DESCRIPTOR,
  AuthUserDeleteResponse_DESCRIPTOR,
  type AuthUserGetResponse,
  AuthUserGetResponse_DESCRIPTOR,
  AuthUserGrantRoleResponse_DESCRIPTOR,
  AuthUserListResponse_DESCRIPTOR,
  AuthUserRevokeRoleResponse_DESCRIPTOR,
} from "../../../wire/generated/messages/rpc-auth.ts";
import { badArguments, onlyArgument } from "../../common/exit.ts";
import { confirmationView, messageView, roleView, type View } from "../../common/printers.ts";
import type { CtlSession } from "../session/ctl-session.ts";
import { readNewPassword } from "../session/passwords.ts";

type UserRequest = AuthUserAddRequestInit & { readonly name: string };

/** @throws Exit */
function definePasswordFlags(
  flags: FlagSet,
): (session: CtlSession, argument: string) => Promise<UserRequest> {
  const interactive = flags.boolean("interactive", true, "prompt for the password");
  const password = flags.string("new-user-password", "", "password for the new user");
  const noPassword = flags.boolean(
    "no-password",
    false,
    "create a user that authenticates only by client certificate",
  );
  return async (session, argument) => {
    if (noPassword.value) return { name: argument, options: { noPassword: true } };
    if (password.value !== "") return { name: argument, password: password.value };
    const colon = argument.indexOf(":");
    if (colon === 0) throw badArguments("empty user name is not allowed");
    if (colon > 0) {
      return { name: argument.slice(0, colon), password: argument.slice(colon + 1) };
    }
    const typed = await readNewPassword(session, argument, { interactive: interactive.value });
    return { name: argument, password: typed };
  };
}

export const userAdd: CommandBody<CtlSession> = {
  prepare(flags) {
    const buildRequest = definePasswordFlags(flags);
    return async (session, args) => {
      const user = await buildRequest(
        session,
        onlyArgument(args, "user add command requires user name as its argument"),
      );
      const auth = new Auth(await session.client());
      const response = await auth.userAdd(user, session.callOptions);
      session.show(
        confirmationView(response, AuthUserAddResponse_DESCRIPTOR, `User ${user.name} created`),
      );
    };
  },
};

export const userDelete: CommandBody<CtlSession> = {
  prepare: () => async (session, args) => {
    const name = onlyArgument(args, "user delete command requires user name as its argument");
    const auth = new Auth(await session.client());
    const request = { name };
    const response = await auth.userDelete(request, session.callOptions);
    session.show(
      confirmationView(response, AuthUserDeleteResponse_DESCRIPTOR, `User ${name} deleted`),
    );
  },
};

function userView(name: string, response: AuthUserGetResponse): View {
  return {
    ...messageView(response, AuthUserGetResponse_DESCRIPTOR),
    simple: () => [`User: ${name}\nRoles:${response.roles.map((role) => ` ${role}`).join("")}\n`],
  };
}

export const userGet: CommandBody<CtlSession> = {
  prepare(flags) {
    const detail = flags.boolean("detail", false, "also show each role's permissions");
    return async (session, args) => {
      const name = onlyArgument(args, "user get command requires user name as its argument");
      const auth = new Auth(await session.client());
      const response = await auth.userGet({ name }, session.callOptions);
      if (!detail.value) {
        session.show(userView(name, response));
        return;
      }
      session.print(`User: ${name}\n`);
      for (const role of response.roles) {
        session.print("\n");
        session.show(roleView(role, await auth.roleGet({ role }, session.callOptions)));
      }
    };
  },
};

export const userGrantRole: CommandBody<CtlSession> = {
  prepare: () => async (session, args) => {
    const [user, role] = args;
    if (role === undefined || args.length > 2) {
      throw badArguments("user grant command requires user name and role name as its argument");
    }
    const auth = new Auth(await session.client());
    const request = { user, role };
    const response = await auth.userGrantRole(request, session.callOptions);
    session.show(
      confirmationView(
        response,
        AuthUserGrantRoleResponse_DESCRIPTOR,
        `Role ${role} is granted to user ${user}`,
      ),
    );
  },
};

export const userList: CommandBody<CtlSession> = {
  prepare: () => async (session, args) => {
    if (args.length > 0) throw badArguments("user list command requires no arguments");
    const auth = new Auth(await session.client());
    // As in etcd's etcdctl, this call has no timeout, so it waits until the cluster is available.
    const response = await auth.userList();
    session.show({
      ...messageView(response, AuthUserListResponse_DESCRIPTOR),
      simple: () => response.users.map((user) => `${user}\n`),
    });
  },
};

export const userPasswd: CommandBody<CtlSession> = {
  prepare(flags) {
    const interactive = flags.boolean("interactive", true, "prompt for the password");
    return async (session, args) => {
      const name = onlyArgument(args, "user passwd command requires user name as its argument");
      const password = await readNewPassword(session, name, { interactive: interactive.value });
      const auth = new Auth(await session.client());
      const response = await auth.userChangePassword({ name, password }, session.callOptions);
      session.show(
        confirmationView(response, AuthUserChangePasswordResponse_DESCRIPTOR, "Password updated"),
      );
    };
  },
};

export const userRevokeRole: CommandBody<CtlSession> = {
  prepare: () => async (session, args) => {
    const [name, role] = args;
    if (role === undefined || args.length > 2) {
      throw badArguments("user revoke-role requires user name and role name as its argument");
    }
    const auth = new Auth(await session.client());
    const request = { name, role };
    const response = await auth.userRevokeRole(request, session.callOptions);
    session.show(
      confirmationView(
        response,
        AuthUserRevokeRoleResponse_DESCRIPTOR,
        `Role ${role} is revoked from user ${name}`,
      ),
    );
  },
};
