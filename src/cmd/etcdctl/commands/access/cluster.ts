// Reads a cluster's users, roles and quotas, using only etcd's API.

import { latin1, latin1Bytes } from "../../../../base/latin1.ts";
import { printable } from "../../../../base/printable.ts";
import type { CallEngine } from "../../../../client/rpc/call-engine.ts";
import type { ClientOptions } from "../../../../client/rpc/dial.ts";
import { errorText } from "../../../../client/rpc/error-text.ts";
import { Auth } from "../../../../client/rpc/generated/auth.ts";
import { Kv } from "../../../../client/rpc/kv.ts";
import { QUOTA_KEY_PREFIX } from "../../../../server/admission/quota-keys.ts";
import { keyRangeOf } from "../../../../state/auth/role-permissions.ts";
import { Code } from "../../../../wire/status.ts";
import { Exit, ExitCode } from "../../../common/exit.ts";
import type { CtlSession } from "../../session/ctl-session.ts";
import { type AuthStatus, readAuthStatus } from "../admin/auth-status.ts";
import { prefixRange } from "../admin/bulk-keys.ts";
import { codeOf } from "../admin/endpoints.ts";
import { useOneCluster } from "../admin/one-cluster.ts";
import { runAsRoot } from "../admin/root-access.ts";
import { ACCESS_KINDS, type AccessState, permissionsOf } from "./model.ts";

/** Enough to hide the latency of a slow link, and far below a member's limits for one client. */
const CONCURRENT_READS = 128;

/** Keeps the order of `items`, and starts no further call after one has failed. */
export async function mapConcurrently<Item, Result>(
  items: readonly Item[],
  limit: number,
  call: (item: Item) => Promise<Result>,
): Promise<Result[]> {
  const results: Result[] = [];
  let next = 0;
  const work = async (): Promise<void> => {
    try {
      for (let at = next++; at < items.length; at = next++) results[at] = await call(items[at]!);
    } finally {
      next = items.length;
    }
  };
  await Promise.all(Array.from({ length: Math.min(limit, items.length) }, work));
  return results;
}

/**
 * Runs a command with a client. A script that visits many clusters must learn which one failed and
 * why, but a client that cannot connect reports only that its deadline has passed.
 */
export async function withClient<Result>(
  session: CtlSession,
  { command, ...overrides }: { command: string } & Pick<ClientOptions, "password">,
  run: (client: CallEngine) => Promise<Result>,
): Promise<Result> {
  await useOneCluster(session);
  const failures = new Map<string, string>();
  const onState: ClientOptions["onState"] = ({ text }, state, reason) => {
    if (state === "ready") failures.delete(text);
    if (state === "failed") failures.set(text, `${text}: ${printable(reason)}`);
  };
  const config = { ...(await session.config()), ...overrides, onState };
  try {
    return await runAsRoot(session, command, async () =>
      run(await session.openClient(config, /* loggerName */ "")),
    );
  } catch (error) {
    if (codeOf(error) !== Code.DeadlineExceeded) throw error;
    const reasons = config.endpoints.map(
      (url) => failures.get(url) ?? `${url}: ${errorText(error)}`,
    );
    throw new Exit(
      ExitCode.BadConnection,
      `no endpoint could serve the request (${reasons.join("; ")})`,
    );
  }
}

/** @throws Exit if another client has changed a user or a role since `status` was read */
export async function checkUnchanged(
  session: CtlSession,
  client: CallEngine,
  status: AuthStatus,
): Promise<void> {
  if (status.authRevision === undefined) return;
  const { enabled, authRevision } = await new Auth(client).authStatus(session.callOptions);
  if (enabled === status.authentication && authRevision === status.authRevision) return;
  const text = "another client has just changed users or roles; run the command again";
  throw new Exit(ExitCode.Error, text);
}

/** @throws Exit, RpcError */
export async function readState(session: CtlSession, client: CallEngine): Promise<AccessState> {
  const auth = new Auth(client);
  const options = session.callOptions;
  const status = await readAuthStatus(session, client);
  const [userList, roleList, { kvs }] = await Promise.all([
    auth.userList(options),
    auth.roleList(options),
    new Kv(client).range(prefixRange(latin1Bytes(QUOTA_KEY_PREFIX)), options),
  ]);
  const users = await mapConcurrently(userList.users, CONCURRENT_READS, async (name) => {
    const { roles } = await auth.userGet({ name }, options);
    return [name, new Set(roles)] as const;
  });
  const roles = await mapConcurrently(roleList.roles, CONCURRENT_READS, async (role) => {
    const { perm } = await auth.roleGet({ role }, options);
    // The kinds are in the order of `PermissionType`. Any other number grants nothing.
    const entries = perm.flatMap((entry) => {
      const access = ACCESS_KINDS[entry.permType];
      return access === undefined ? [] : { access, ...keyRangeOf(entry) };
    });
    return [role, permissionsOf(entries)] as const;
  });
  await checkUnchanged(session, client, status);
  const quotas = kvs.map(
    ({ key, value }) => [latin1(key, QUOTA_KEY_PREFIX.length), latin1(value)] as const,
  );
  return { ...status, users: new Map(users), roles: new Map(roles), quotas: new Map(quotas) };
}
