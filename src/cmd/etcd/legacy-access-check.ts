// The part of `etcd validate --migration` that finds the value of --auth-legacy-access with which
// Quorate serves the same clients as the running etcd.

import type { CallEngine, CallOptions } from "../../client/rpc/call-engine.ts";
import { Cluster } from "../../client/rpc/generated/cluster.ts";
import { Maintenance } from "../../client/rpc/generated/maintenance.ts";
import { Lease } from "../../client/rpc/lease.ts";
import type { EtcdConfig } from "../../config/flags.ts";
import type { Findings } from "../../daemon/validate.ts";
import {
  CONFIG_FILE_NOTE,
  type LegacyAccess,
  legacyAccessLine,
} from "../../server/auth/legacy-access.ts";
import { Errors } from "../../wire/errors.ts";
import { isError } from "../../wire/status.ts";

/** Without any token, the client's certificate could count as a login. */
const INVALID_TOKEN = "invalid.0";
/** No lease has this ID, so the probe renews nothing. */
const NO_LEASE = 0n;

const CALLS = "listing the members, reading a status and renewing a lease";

/**
 * Returns "allow" if any of the members serves all three calls without a login, because clients can
 * depend on that member.
 * @throws Error if a member fails for another reason
 */
export async function probeLegacyAccess(
  members: readonly CallEngine[],
  callOptions: CallOptions,
): Promise<LegacyAccess> {
  const options = { ...callOptions, token: INVALID_TOKEN };
  for (const member of members) {
    try {
      await new Cluster(member).memberList({}, options);
      await new Maintenance(member).status(options);
      await new Lease(member).leaseKeepAliveOnce(NO_LEASE, options);
    } catch (error) {
      if (isError(error, Errors.InvalidAuthToken)) continue;
      if (!isError(error, Errors.LeaseNotFound)) throw error;
    }
    return "allow";
  }
  return "deny";
}

/** `isRequired` is true if the first startup would fail without the setting. */
export function reportLegacyAccess(
  observed: LegacyAccess,
  config: Pick<EtcdConfig, "legacyAccess">,
  { errors, warnings, isRequired }: Findings & { readonly isRequired: boolean },
): void {
  const isMissing = isRequired && config.legacyAccess === undefined;
  if (!isMissing && (config.legacyAccess ?? "deny") === observed) return;
  const text =
    `etcd ${observed === "allow" ? "needs no" : "requires a"} login for ${CALLS}. To keep that ` +
    `behavior, set ${legacyAccessLine(observed)} in each member's environment. ${CONFIG_FILE_NOTE}`;
  (isMissing ? errors : warnings).add(text);
}
