// Users and roles as the log makes them, and the requests that they refuse. This is the real code,
// on records of its own. It never restarts and receives no snapshot, and the members must agree
// with it. Their rules are tested elsewhere (`src/state/auth`, `test/compat`).

import { Job } from "../../../src/base/job.ts";
import { ShardedMap } from "../../../src/base/sharded-map.ts";
import { AuthStore } from "../../../src/state/auth/auth-store.ts";
import { Authorizer } from "../../../src/state/auth/authorizer.ts";
import { type AuthInfo, PermissionChecker } from "../../../src/state/auth/permissions.ts";
import { AUTH_CHANGES, requiresAdmin } from "../../../src/state/auth/requests.ts";
import type { Lease } from "../../../src/state/lease/leases.ts";
import { RequestField } from "../../../src/wire/internal-raft-request.ts";
import { RpcError } from "../../../src/wire/status.ts";
import type { Model } from "../../model/model.ts";

const changes = new Map(
  Object.entries(AUTH_CHANGES).map(([kind, change]) => [
    RequestField[kind as keyof typeof AUTH_CHANGES] as number,
    change,
  ]),
);

/** The buckets of the database that have users and roles. */
class Records {
  readonly #values = new Map<string, Uint8Array>();

  get(bucket: string, key: Uint8Array): Uint8Array | undefined {
    return this.#values.get(`${bucket} ${key}`);
  }

  put(bucket: string, key: Uint8Array, value: Uint8Array): void {
    this.#values.set(`${bucket} ${key}`, value);
  }

  delete(bucket: string, key: Uint8Array): void {
    this.#values.delete(`${bucket} ${key}`);
  }

  /** Only called when there is nothing yet. */
  forEach(): void {}
}

export class AccountModel {
  readonly accounts: AuthStore = new AuthStore(new Records());
  readonly #model: Model;
  readonly #rights: PermissionChecker;
  readonly #authoriser: Authorizer;
  #leaseKeys: readonly string[] = [];

  constructor(model: Model) {
    this.#model = model;
    this.accounts.finishRestore();
    this.#rights = new PermissionChecker(this.accounts, (slot) => this.#leaseKeys[slot]!);
    const leases = { find: (id: bigint) => this.#lease(id) };
    this.#authoriser = new Authorizer(this.accounts, this.#rights, leases);
  }

  refuseAdmin(who: AuthInfo, field: number): RpcError | null {
    return requiresAdmin(field) ? this.#rights.checkAdmin(who) : null;
  }

  refuse(who: AuthInfo, field: number, request: Uint8Array): RpcError | null {
    return this.#authoriser.check(who, field, request, 0, request.length);
  }

  /** Carries out a request about users or roles; others do nothing. */
  perform(field: number, request: Uint8Array, index: number): RpcError | null {
    const result = changes.get(field)?.(this.accounts, request, 0, request.length, index) ?? null;
    if (result === null || result instanceof RpcError) return result;
    Job.finish(result);
    return null;
  }

  #lease(id: bigint): Lease | undefined {
    const ttl = this.#model.leases.get(id);
    if (ttl === undefined) return undefined;
    this.#leaseKeys = this.#model.keysOf(id);
    const slots = new ShardedMap<number, true>();
    for (const slot of this.#leaseKeys.keys()) slots.set(slot, true);
    // A new object each time, so all its keys are checked.
    const attached = { slots, attachedCount: 0, lastAttached: [] };
    return { id, ttl, remainingTtl: 0, remainingEpoch: 0, ...attached, writes: 0, writtenBytes: 0 };
  }
}

/** Returns everything about users and roles, to compare members. */
export function accountTexts(accounts: AuthStore): unknown {
  const { isEnabled, revision } = accounts;
  const users = accounts.userNames.sort().map((name) => accounts.user(name));
  const roles = accounts.roleNames.sort().map((name) => accounts.role(name));
  return { isEnabled, revision, users, roles };
}
