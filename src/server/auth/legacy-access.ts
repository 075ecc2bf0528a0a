// --auth-legacy-access: whether listing the members, reading a member's status and renewing a lease
// need a login while authentication is enabled.
//
// etcd served these "legacy calls" to anyone until it fixed CVE-2026-33413. Patroni before 4.0.8
// depends on that, but it also lets a stranger keep a dead primary's lease alive. No default is
// safe for everyone, and the data does not record etcd's patch release, so the operator has to
// choose.

import { KeyedSet } from "../../base/keyed-map.ts";
import type { Logger } from "../../base/log.ts";
import { networkOfRemoteAddress } from "../../net/remote-address.ts";
import { Errors } from "../../wire/errors.ts";
import type { ClientInfo } from "../../wire/rpc.ts";
import type { RpcError } from "../../wire/status.ts";

export type LegacyAccess = "allow" | "deny";

/** More clients than this are not logged, because one line is enough to find the setting. */
const MAX_LOGGED_CLIENTS = 1000;

const LOGIN_ERRORS: readonly RpcError[] = [
  Errors.UserEmpty,
  Errors.InvalidAuthToken,
  Errors.AuthOldRevision,
];

/** Returns the line that makes a choice. etcd ignores it, so it can stay for the way back. */
export function legacyAccessLine(access: LegacyAccess): string {
  return `ETCD_AUTH_LEGACY_ACCESS=${access}`;
}

/** A member with a configuration file ignores its environment. */
export const CONFIG_FILE_NOTE = 'With --config-file, use the key "auth-legacy-access" instead';

/** Why the first startup on the data of etcd 3.4 or 3.5 fails without the setting. */
export const MISSING_LEGACY_ACCESS: string =
  "this data comes from etcd 3.4 or 3.5 and has authentication enabled, so you must choose " +
  "whether listing the members, reading a status and renewing a lease need a login. To serve " +
  "them to anyone, as etcd did before 3.5.28 and as Patroni before 4.0.8 requires, set " +
  `${legacyAccessLine("allow")} in the environment. To require a login, as etcd does since then, ` +
  `set ${legacyAccessLine("deny")} instead. ${CONFIG_FILE_NOTE}. While etcd is running, ` +
  '"etcd validate --migration" prints the line that keeps its behavior';

/** Logs each client whose legacy call has been rejected for lack of a login, once. */
export class LegacyRejections {
  readonly #log: Logger;
  readonly #loggedClients = new KeyedSet<string>();

  constructor(log: Logger) {
    this.#log = log;
  }

  record(method: string, { remoteAddress, commonName, agent }: ClientInfo, error: RpcError): void {
    if (!LOGIN_ERRORS.includes(error) || this.#loggedClients.size >= MAX_LOGGED_CLIENTS) return;
    // One host must not fill the table by varying its user agent.
    const key = `${networkOfRemoteAddress(remoteAddress)} ${commonName}`;
    if (this.#loggedClients.has(key)) return;
    this.#loggedClients.add(key);
    this.#log.warn(
      "rejected a call without a valid login, which older releases of etcd would have served; " +
        "upgrade the client, or set --auth-legacy-access=allow",
      { method, "remote-addr": remoteAddress, "user-agent": agent, error: error.message },
    );
  }
}
