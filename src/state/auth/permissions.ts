// Checks a user's permissions on keys, on leases and for administration. Each `check*` method
// returns the error to reject the request with, or null. A user's permissions are computed lazily
// from their roles and cached until any user or role changes.

import type { Steps } from "../../base/job.ts";
import { KeyedMap } from "../../base/keyed-map.ts";
import { latin1 } from "../../base/latin1.ts";
import { Errors } from "../../wire/errors.ts";
import { RpcError } from "../../wire/status.ts";
import type { Lease } from "../lease/leases.ts";
import type { AuthStore } from "./auth-store.ts";
import { type Access, GrantedKeys, OPEN_END, type Role } from "./role-permissions.ts";

class UserPermissions {
  readonly isRoot: boolean;
  readonly #roles: readonly Role[];
  #read: GrantedKeys | undefined;
  #write: GrantedKeys | undefined;

  constructor(isRoot: boolean, roles: readonly Role[]) {
    this.isRoot = isRoot;
    this.#roles = roles;
  }

  /** Returns the keys that the user may access, computing them on first use. */
  keysFor(access: Access): GrantedKeys {
    if (access === "read") return (this.#read ??= new GrantedKeys(this.#roles, access));
    return (this.#write ??= new GrantedKeys(this.#roles, access));
  }
}

export class PermissionChecker {
  readonly #authStore: AuthStore;
  #byUser = new KeyedMap<string, UserPermissions>();
  /** The `authStore.generation` (a count of permission changes) for which `#byUser` is valid. */
  #generation = -1;
  readonly #leasePermissions: LeasePermissions;

  /** `keyOf` returns the key in a slot. A slot is the key's integer ID in the key index. */
  constructor(authStore: AuthStore, keyOf: (slot: number) => string) {
    this.#authStore = authStore;
    this.#leasePermissions = new LeasePermissions(authStore, (user, slot) =>
      this.checkKeys(user, "write", keyOf(slot), /* rangeEnd */ ""),
    );
  }

  /** Checks that the user has the root role. Does not check the auth revision. */
  checkAdmin({ username }: AuthInfo): RpcError | null {
    const authStore = this.#authStore;
    if (!authStore.isEnabled) return null;
    if (username === "") return Errors.UserEmpty;
    if (authStore.user(username) === undefined) return Errors.UserNotFound;
    return authStore.isRoot(username) ? null : Errors.PermissionDenied;
  }

  /** Checks access to [key, rangeEnd), or to `key` alone if `rangeEnd` is empty. */
  checkKeys(user: AuthInfo, access: Access, key: string, rangeEnd: string): RpcError | null {
    const permissions = this.#permissionsOf(user);
    if (permissions === null || permissions instanceof RpcError) return permissions;
    return coversKeys(permissions.keysFor(access), key, rangeEnd) ? null : Errors.PermissionDenied;
  }

  /** Like `checkKeys`, but the key and the range end are given as offsets into `bytes`. */
  checkKeyBytes(
    user: AuthInfo,
    access: Access,
    bytes: Uint8Array,
    keyStart: number,
    keyEnd: number,
    rangeEndStart: number,
    rangeEndEnd: number,
  ): RpcError | null {
    const permissions = this.#permissionsOf(user);
    if (permissions === null || permissions instanceof RpcError) return permissions;
    const key = latin1(bytes, keyStart, keyEnd);
    const rangeEnd = latin1(bytes, rangeEndStart, rangeEndEnd);
    return coversKeys(permissions.keysFor(access), key, rangeEnd) ? null : Errors.PermissionDenied;
  }

  /**
   * Checks that the user may revoke the lease or attach keys to it. That requires write access to
   * all its keys, because revoking deletes them. If there are too many keys to check in one step,
   * it returns a `PendingLeaseCheck`.
   */
  checkLease(user: AuthInfo, lease: Lease | undefined): Authorization {
    if (lease === undefined || !this.#authStore.isEnabled) return null;
    return this.checkAdmin(user) === null ? null : this.#leasePermissions.check(user, lease);
  }

  /** Returns the user's permissions, null if everything is allowed, or an error. */
  #permissionsOf({ username, authRevision }: AuthInfo): UserPermissions | RpcError | null {
    const authStore = this.#authStore;
    if (!authStore.isEnabled) return null;
    if (authRevision === 0) return Errors.UserEmpty;
    if (authRevision < authStore.revision) return Errors.AuthOldRevision;
    if (this.#generation !== authStore.generation) {
      this.#generation = authStore.generation;
      this.#byUser = new KeyedMap();
    }
    let permissions = this.#byUser.get(username);
    if (permissions === undefined) {
      const collected = this.#loadPermissions(username);
      if (collected === undefined) return Errors.PermissionDenied;
      this.#byUser.set(username, collected);
      permissions = collected;
    }
    return permissions.isRoot ? null : permissions;
  }

  #loadPermissions(username: string): UserPermissions | undefined {
    const authStore = this.#authStore;
    const user = authStore.user(username);
    if (user === undefined) return undefined;
    const isRoot = authStore.isRoot(username);
    const roles: Role[] = [];
    for (const name of isRoot ? [] : user.roles) {
      const role = authStore.role(name);
      if (role !== undefined) roles.push(role);
    }
    return new UserPermissions(isRoot, roles);
  }
}

/**
 * Reports whether the ranges cover the keys. An empty `rangeEnd` means only `key`; "\0" means all
 * keys from `key` on.
 */
export function coversKeys(
  ranges: Pick<GrantedKeys, "has" | "covers">,
  key: string,
  rangeEnd: string,
): boolean {
  if (rangeEnd === "") return ranges.has(key);
  // `covers` represents "no upper bound" as "" instead of "\0".
  return ranges.covers(key, rangeEnd === OPEN_END ? "" : rangeEnd);
}

// Checks that a user may write all keys of a lease. Revoking a lease deletes its keys, so etcd
// requires this permission to revoke a lease, to attach a key to it, and to renew it.
//
// A lease may have a million keys, and every put with the lease needs this check. The result is
// therefore cached per user, and only keys attached since the last check are examined. If many keys
// have been attached since then, the decision is deferred:
//
//   check() ─► null                allowed
//           ─► RpcError            rejected
//           ─► PendingLeaseCheck   run its steps, then call check() again

/** The cost of checking one key. */
const KEY_COST_US = 0.5;
/** The maximum number of keys that `check` examines itself. */
const MAX_INLINE_KEYS = 1000;
/** The maximum number of users whose results are cached for one lease. */
const MAX_CACHED_USERS = 100;

/** The cached result of checking one user against one lease. */
interface LeaseCheckResult {
  /** The lease's `totalAttachments` when the user was last found to have access to all its keys. */
  totalAttachments: number;
  /** The slot (ID in the key index) of a key that the user may not write, or -1. */
  deniedSlot: number;
}

type SlotCheck = (slot: number) => RpcError | null;

/** Null if a request is allowed. Anything else means that it must not proceed, at least not yet. */
export type Authorization = RpcError | PendingLeaseCheck | null;

/** Means that a lease has too many keys to check now. Run `steps`, and then authorize again. */
export class PendingLeaseCheck {
  readonly steps: Steps;

  constructor(steps: Steps) {
    this.steps = steps;
  }
}

function* checkSlots(slots: Iterable<number>, check: SlotCheck, onAllowed: () => void): Steps {
  for (const slot of slots) {
    // A denial also ends the job. The next authorization reports the error.
    if (check(slot) !== null) return;
    yield KEY_COST_US;
  }
  onAllowed();
}

class LeasePermissions {
  readonly #authStore: AuthStore;
  readonly #checkSlot: (user: AuthInfo, slot: number) => RpcError | null;
  /** Cached results by lease and user, valid for one `AuthStore.generation`. */
  readonly #checks = new WeakMap<
    Lease,
    { readonly generation: number; readonly users: Map<string, LeaseCheckResult> }
  >();

  /** `checkSlot` checks a user's write access to the key in a slot. */
  constructor(authStore: AuthStore, checkSlot: (user: AuthInfo, slot: number) => RpcError | null) {
    this.#authStore = authStore;
    this.#checkSlot = checkSlot;
  }

  check(user: AuthInfo, lease: Lease): Authorization {
    const cached = this.#cachedResult(user, lease);
    const check: SlotCheck = (slot) => {
      const error = this.#checkSlot(user, slot);
      if (error === Errors.PermissionDenied) cached.deniedSlot = slot;
      return error;
    };
    const { keySlots, totalAttachments, lastAttached } = lease;
    if (keySlots.has(cached.deniedSlot)) {
      const error = check(cached.deniedSlot);
      if (error !== null) return error;
    }
    // Check one key even if the result is cached, because that check also rejects a user who was
    // authenticated at an outdated auth revision.
    for (const slot of keySlots.keys()) {
      const error = check(slot);
      if (error !== null) return error;
      break;
    }
    // `lastAttached` lists only the most recent attachments. If it does not reach back to the
    // cached result, check all keys of the lease.
    const addedCount = totalAttachments - cached.totalAttachments;
    const areAllTracked = addedCount <= lastAttached.length;
    if (addedCount === 0) return null;
    const uncheckedSlots = areAllTracked
      ? lastAttached.slice(lastAttached.length - addedCount)
      : keySlots.keys();
    const onAllowed = (): void => {
      cached.totalAttachments = totalAttachments;
    };
    if ((areAllTracked ? addedCount : keySlots.size) > MAX_INLINE_KEYS) {
      const checkAttached: SlotCheck = (slot) => (keySlots.has(slot) ? check(slot) : null);
      return new PendingLeaseCheck(checkSlots(uncheckedSlots, checkAttached, onAllowed));
    }
    for (const slot of uncheckedSlots) {
      const error = keySlots.has(slot) ? check(slot) : null;
      if (error !== null) return error;
    }
    onAllowed();
    return null;
  }

  #cachedResult({ username }: AuthInfo, lease: Lease): LeaseCheckResult {
    const { generation } = this.#authStore;
    let checks = this.#checks.get(lease);
    if (
      checks === undefined ||
      checks.generation !== generation ||
      checks.users.size > MAX_CACHED_USERS
    ) {
      checks = { generation, users: new KeyedMap() };
      this.#checks.set(lease, checks);
    }
    let cached = checks.users.get(username);
    if (cached === undefined) {
      // Negative infinity makes the first check examine all keys of the lease.
      cached = { totalAttachments: Number.NEGATIVE_INFINITY, deniedSlot: -1 };
      checks.users.set(username, cached);
    }
    return cached;
  }
}

/** The identity behind a request, as recorded in its log entry's header. etcd's AuthInfo. */
export interface AuthInfo {
  /** "" for an unauthenticated request. */
  readonly username: string;
  /** The auth revision at which the user was authenticated, or 0 for an unauthenticated request. */
  readonly authRevision: number;
}

export const NO_USER: AuthInfo = { username: "", authRevision: 0 };
