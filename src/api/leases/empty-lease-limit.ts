// Admission control for empty leases. A lease is empty if it has no keys.
//
// Granting a lease needs no permission, and a lease may live for centuries. A user without any role
// could therefore fill the member's memory, after which the member would reject new keys from all
// clients. To prevent that, once empty leases exceed their share of memory, each client is limited
// to a small number of additional empty leases. A lease no longer counts against this allowance
// once it gets a key or expires, so ordinary clients are unaffected.
//
// Leases have no owner in the replicated state. Each member tracks only the grants that it served,
// and only while empty leases exceed their share of memory.

import type { MemoryAdmission } from "../../server/admission/memory-admission.ts";
import type { Authentication } from "../../server/auth/authentication.ts";
import { hostOf } from "../../server/usage/writers.ts";
import type { Leases } from "../../state/lease/leases.ts";
import type { Caller } from "../../wire/rpc.ts";
import { Code, RpcError } from "../../wire/status.ts";

/**
 * Maximum additional empty leases per client. This is enough for a client that grants many leases
 * before it attaches keys.
 */
export const EMPTY_LEASE_ALLOWANCE = 256;

export const tooManyEmptyLeases: RpcError = new RpcError(
  Code.ResourceExhausted,
  "etcdserver: too many leases without keys: attach keys to this client's leases or revoke them",
);

export interface AdmittedGrant {
  readonly id: bigint;
  isPending: boolean;
}

interface EmptyLeaseDeps {
  readonly auth: Pick<Authentication, "authInfoOf">;
  readonly memory: Pick<MemoryAdmission, "maxEmptyLeases">;
  readonly leases: Leases;
}

export class EmptyLeaseLimit {
  readonly #deps: EmptyLeaseDeps;
  /** Recent grants by user, or by host if authentication is disabled. */
  readonly #grants = new Map<string, AdmittedGrant[]>();

  constructor(deps: EmptyLeaseDeps) {
    this.#deps = deps;
  }

  /**
   * Admits the grant of lease `id`. Returns undefined if the client has used up its allowance.
   * Otherwise returns an `AdmittedGrant`, whose `isPending` the caller must set to false once the
   * proposal has succeeded or failed.
   */
  admit(call: Caller, id: bigint): AdmittedGrant | undefined {
    const { auth, memory, leases } = this.#deps;
    const grant = { id, isPending: true };
    if (leases.emptyCount < memory.maxEmptyLeases) {
      if (this.#grants.size > 0) this.#grants.clear();
      return grant;
    }
    const userOrHost = auth.authInfoOf(call).username || hostOf(call.remoteAddress);
    let grants = this.#grants.get(userOrHost) ?? [];
    if (grants.length >= EMPTY_LEASE_ALLOWANCE) {
      grants = grants.filter(
        (earlier) => earlier.isPending || leases.find(earlier.id)?.keySlots.size === 0,
      );
    }
    this.#grants.set(userOrHost, grants);
    if (grants.length >= EMPTY_LEASE_ALLOWANCE) return undefined;
    grants.push(grant);
    return grant;
  }
}
