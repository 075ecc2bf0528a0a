// Finds out whether authentication is enabled, with any release of etcd.
//
// etcd 3.4 has no AuthStatus. Worse, etcd 3.5 sends that request through the Raft log, where it
// crashes every member that still runs 3.4.

import { fetchText } from "../../../../cli/fetch-text.ts";
import type { CallEngine } from "../../../../client/rpc/call-engine.ts";
import { Auth } from "../../../../client/rpc/generated/auth.ts";
import { Maintenance } from "../../../../client/rpc/generated/maintenance.ts";
import { Errors } from "../../../../wire/errors.ts";
import { isError, RpcError } from "../../../../wire/status.ts";
import type { CtlSession } from "../../session/ctl-session.ts";

export interface AuthStatus {
  readonly authentication: boolean;
  /** Undefined if a member may run etcd 3.4. */
  readonly authRevision: number | undefined;
}

/** The cluster version is the oldest member's, and only /version reports it. */
async function mayHaveEtcd34(session: CtlSession, client: CallEngine): Promise<boolean> {
  let version: string;
  try {
    ({ version } = await new Maintenance(client).status(session.callOptions));
  } catch (error) {
    // Some releases show a member's status only to root. The error's code depends on the release.
    if (error instanceof RpcError && error.message.endsWith("permission denied")) return true;
    throw error;
  }
  if (!version.startsWith("3.5.")) return version.startsWith("3.4.");
  const { tls } = await session.config();
  const fetch = session.deps.fetchText ?? fetchText;
  const texts = client.endpoints.map(async (endpoint) => fetch(endpoint, "/version", tls));
  const text = await Promise.any(texts).catch(() => undefined);
  return text?.includes('"etcdcluster":"3.5.') !== true;
}

/** @throws RpcError */
export async function readAuthStatus(session: CtlSession, client: CallEngine): Promise<AuthStatus> {
  const auth = new Auth(client);
  if (!(await mayHaveEtcd34(session, client))) {
    const { enabled, authRevision } = await auth.authStatus(session.callOptions);
    return { authentication: enabled, authRevision };
  }
  // The outcome of a login tells, even if it fails.
  const { username: name = "", password } = await session.config();
  const login = { name, password: typeof password === "string" ? password : "" };
  try {
    await auth.authenticate(login, { ...session.callOptions, token: "" });
  } catch (error) {
    if (isError(error, Errors.AuthNotEnabled))
      return { authentication: false, authRevision: undefined };
    if (!isError(error, Errors.AuthFailed)) throw error;
  }
  return { authentication: true, authRevision: undefined };
}
