// The oracle's auth state: the users and roles that result from the committed log, and the requests
// that they reject. It runs the production auth code on an in-memory store. Because this copy never
// restarts or installs a snapshot, comparing members with it finds recovery bugs. The authorization
// rules themselves are tested in `src/state/auth` and `test/compat`.

import { Job } from "../../../src/base/job.ts";
import { BY_INDEX, ShardedMap } from "../../../src/base/sharded-map.ts";
import { AuthStore } from "../../../src/state/auth/auth-store.ts";
import { Authorizer } from "../../../src/state/auth/authorizer.ts";
import {
  type AuthInfo,
  PendingLeaseCheck,
  PermissionChecker,
} from "../../../src/state/auth/permissions.ts";
import { AUTH_CHANGES, requiresAdmin } from "../../../src/state/auth/requests.ts";
import type { Lease } from "../../../src/state/lease/leases.ts";
import { Change, type DeferredValue } from "../../../src/storage/batch.ts";
import { RequestField } from "../../../src/wire/internal-raft-request.ts";
import { RpcError } from "../../../src/wire/status.ts";
import type { Model } from "../../model/model.ts";

const changeByField = new Map(
  Object.entries(AUTH_CHANGES).map(([kind, change]) => [
    RequestField[kind as keyof typeof AUTH_CHANGES] as number,
    change,
  ]),
);

/** An in-memory replacement for the backend's auth buckets. */
class Records {
  readonly #values = new Map<string, Uint8Array>();

  get(bucket: string, key: Uint8Array): Uint8Array | undefined {
    return this.#values.get(`${bucket} ${key}`);
  }

  put(bucket: string, key: Uint8Array, value: Uint8Array | DeferredValue): void {
    this.#values.set(`${bucket} ${key}`, new Change(key, value).bytes.subarray(key.length));
  }

  delete(bucket: string, key: Uint8Array): void {
    this.#values.delete(`${bucket} ${key}`);
  }

  /** A no-op, because it is only called while the store is still empty. */
  forEach(): void {}
}

export class AuthModel {
  readonly authStore: AuthStore = new AuthStore(new Records());
  readonly #model: Model;
  readonly #permissions: PermissionChecker;
  readonly #authorizer: Authorizer;
  #leaseKeys: readonly string[] = [];

  constructor(model: Model) {
    this.#model = model;
    this.authStore.finishRestore();
    this.#permissions = new PermissionChecker(this.authStore, (slot) => this.#leaseKeys[slot]!);
    const leases = { find: (id: bigint) => this.#lease(id) };
    this.#authorizer = new Authorizer(this.authStore, this.#permissions, leases);
  }

  checkAdmin(authInfo: AuthInfo, field: number): RpcError | null {
    return requiresAdmin(field) ? this.#permissions.checkAdmin(authInfo) : null;
  }

  check(authInfo: AuthInfo, field: number, request: Uint8Array): RpcError | null {
    const result = this.#authorizer.check(authInfo, field, request, 0, request.length);
    if (result instanceof PendingLeaseCheck) throw new Error("a lease has too many keys to model");
    return result;
  }

  /** Applies an auth request. Ignores all other request types. */
  apply(field: number, request: Uint8Array, index: number): RpcError | null {
    const result =
      changeByField.get(field)?.(this.authStore, request, 0, request.length, index) ?? null;
    if (result === null || result instanceof RpcError) return result;
    Job.runSync(result);
    return null;
  }

  #lease(id: bigint): Lease | undefined {
    const ttl = this.#model.leases.get(id);
    if (ttl === undefined) return undefined;
    this.#leaseKeys = this.#model.keysOf(id);
    const slots = new ShardedMap<number, true>(BY_INDEX);
    for (const slot of this.#leaseKeys.keys()) slots.set(slot, true);
    // Returning a new object each time defeats the permission cache, so every key is checked.
    const attached = { keySlots: slots, totalAttachments: 0, lastAttached: [], lastServed: null };
    return {
      id,
      ttl,
      remainingTtl: 0,
      checkpointEpoch: 0,
      ...attached,
    };
  }
}

/** Returns the complete auth state in a form that can be compared between members. */
export function authSnapshot(authStore: AuthStore): unknown {
  const { isEnabled, revision } = authStore;
  const users = authStore.userNames.sort().map((name) => authStore.user(name));
  const roles = authStore.roleNames.sort().map((name) => authStore.role(name));
  return { isEnabled, revision, users, roles };
}
