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

import { KeyedMap } from "../../base/keyed-map.ts";
import type { Leases } from "../../state/lease/leases.ts";
import type { ApplyOutcome } from "../../state/outcome.ts";
import { decodeLeaseGrantRequest } from "../../wire/generated/messages/rpc-lease.ts";
import type { Caller } from "../../wire/rpc.ts";
import { CallerError, Code, type RpcError } from "../../wire/status.ts";
import type { Authentication } from "../auth/authentication.ts";
import type { Waiter } from "../replication/proposals.ts";
import { userOrHost } from "../usage/client-identity.ts";
import type { MemoryAdmission } from "./memory-admission.ts";

/**
 * Maximum additional empty leases per client. This is enough for a client that grants many leases
 * before it attaches keys.
 */
export const EMPTY_LEASE_ALLOWANCE = 256;

export const tooManyEmptyLeases: RpcError = new CallerError(
  Code.ResourceExhausted,
  "etcdserver: too many leases without keys: attach keys to this client's leases or revoke them",
);

/** A grant that counts against its client's allowance. It wraps the request's waiter. */
class CountedGrant implements Waiter {
  readonly id: bigint;
  /** True until the proposal has succeeded or failed. */
  isPending = true;
  /** Dropped with the result, because the grant is remembered for much longer than its call. */
  #waiter: Waiter | undefined;

  constructor(id: bigint, waiter: Waiter) {
    this.id = id;
    this.#waiter = waiter;
  }

  settle(outcome: ApplyOutcome): void {
    this.isPending = false;
    // If this throws, `Proposals` calls `fail`, which still needs the waiter.
    this.#waiter?.settle(outcome);
    this.#waiter = undefined;
  }

  fail(error: RpcError): void {
    this.isPending = false;
    this.#waiter?.fail(error);
    this.#waiter = undefined;
  }
}

interface EmptyLeaseDeps {
  readonly auth: Pick<Authentication, "authInfoOf">;
  readonly memory: Pick<MemoryAdmission, "maxEmptyLeases">;
  readonly leases: Leases;
}

export class EmptyLeaseLimit {
  readonly #deps: EmptyLeaseDeps;
  /** Recent grants by user, or by host if authentication is disabled. */
  readonly #grants = new KeyedMap<string, CountedGrant[]>();

  constructor(deps: EmptyLeaseDeps) {
    this.#deps = deps;
  }

  /**
   * Admits the LeaseGrantRequest `bytes[start, end)`, and returns the waiter to use in place of
   * `waiter`. Returns undefined if the client has used up its allowance.
   */
  admit(
    call: Caller,
    bytes: Uint8Array,
    start: number,
    end: number,
    waiter: Waiter,
  ): Waiter | undefined {
    const { auth, memory, leases } = this.#deps;
    if (leases.emptyCount < memory.maxEmptyLeases) {
      if (this.#grants.size > 0) this.#grants.clear();
      return waiter;
    }
    const owner = userOrHost(call, auth.authInfoOf(call).username);
    let grants = this.#grants.get(owner) ?? [];
    if (grants.length >= EMPTY_LEASE_ALLOWANCE) {
      grants = grants.filter(
        (earlier) => earlier.isPending || leases.find(earlier.id)?.keySlots.size === 0,
      );
    }
    this.#grants.set(owner, grants);
    if (grants.length >= EMPTY_LEASE_ALLOWANCE) return undefined;
    const grant = new CountedGrant(decodeLeaseGrantRequest(bytes, start, end).id, waiter);
    grants.push(grant);
    return grant;
  }
}
