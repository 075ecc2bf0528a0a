// Checks a user's permissions on keys, on leases and for administration. Each `check*` method
// returns the error to reject the request with, or null. A user's permissions are computed lazily
// from their roles and cached until any user or role changes.

import type { Job } from "../../base/job.ts";
import { latin1 } from "../../base/latin1.ts";
import { Errors } from "../../wire/errors.ts";
import { Code, RpcError } from "../../wire/status.ts";
import type { Lease } from "../lease/leases.ts";
import { type Accounts, ROOT } from "./accounts.ts";
import { type Access, GrantedKeys, OPEN_END, type Role } from "./role-permissions.ts";

class UserRights {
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

export class Rights {
  readonly #accounts: Accounts;
  #byUser = new Map<string, UserRights>();
  #generation = -1;
  readonly #leaseRights: LeaseRights;

  constructor(accounts: Accounts, keyOf: (slot: number) => string) {
    this.#accounts = accounts;
    this.#leaseRights = new LeaseRights(accounts, (who, slot) =>
      this.refuseKeys(who, "write", keyOf(slot), ""),
    );
  }

  /** Checks that the user has the root role. Does not check the auth revision. */
  refuseAdmin({ username }: Who): RpcError | null {
    const accounts = this.#accounts;
    if (!accounts.isEnabled) return null;
    if (username === "") return Errors.UserEmpty;
    if (accounts.user(username) === undefined) return Errors.UserNotFound;
    return accounts.isRoot(username) ? null : Errors.PermissionDenied;
  }

  /** Checks access to [key, rangeEnd), or to `key` alone if `rangeEnd` is empty. */
  refuseKeys(who: Who, access: Access, key: string, rangeEnd: string): RpcError | null {
    const rights = this.#rightsOf(who);
    if (rights === null || rights instanceof RpcError) return rights;
    return coversKeys(rights.keysFor(access), key, rangeEnd) ? null : Errors.PermissionDenied;
  }

  /** Like `checkKeys`, for the key `bytes[from … to)` and range end `bytes[endFrom … endTo)`. */
  refuseBytes(
    who: Who,
    access: Access,
    bytes: Uint8Array,
    from: number,
    to: number,
    endFrom: number,
    endTo: number,
  ): RpcError | null {
    const rights = this.#rightsOf(who);
    if (rights === null || rights instanceof RpcError) return rights;
    const key = latin1(bytes, from, to);
    const rangeEnd = latin1(bytes, endFrom, endTo);
    return coversKeys(rights.keysFor(access), key, rangeEnd) ? null : Errors.PermissionDenied;
  }

  /**
   * Checks that the user may revoke the lease or attach keys to it. That requires write access to
   * all its keys, because revoking deletes them. Returns a `LeaseCheckJob` if there are too many
   * keys to check in one step.
   */
  refuseLease(who: Who, lease: Lease | undefined): RpcError | null {
    if (lease === undefined || !this.#accounts.isEnabled) return null;
    return this.refuseAdmin(who) === null ? null : this.#leaseRights.refuse(who, lease);
  }

  /** Returns the user's permissions, null if everything is allowed, or an error. */
  #rightsOf({ username, authRevision }: Who): UserRights | RpcError | null {
    const accounts = this.#accounts;
    if (!accounts.isEnabled) return null;
    if (authRevision === 0) return Errors.UserEmpty;
    if (authRevision < accounts.revision) return Errors.AuthOldRevision;
    if (this.#generation !== accounts.generation) {
      this.#generation = accounts.generation;
      this.#byUser = new Map();
    }
    let rights = this.#byUser.get(username);
    if (rights === undefined) {
      const made = this.#collect(username);
      if (made === undefined) return Errors.PermissionDenied;
      this.#byUser.set(username, made);
      rights = made;
    }
    return rights.isRoot ? null : rights;
  }

  #collect(username: string): UserRights | undefined {
    const accounts = this.#accounts;
    const user = accounts.user(username);
    if (user === undefined) return undefined;
    const isRoot = user.roles.includes(ROOT);
    const roles: Role[] = [];
    for (const name of isRoot ? [] : user.roles) {
      const role = accounts.role(name);
      if (role !== undefined) roles.push(role);
    }
    return new UserRights(isRoot, roles);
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
  return ranges.covers(key, rangeEnd === OPEN_END ? "" : rangeEnd);
}

// Checks that a user may write all keys of a lease. Revoking a lease deletes its keys, so etcd
// requires this permission to revoke it, to attach a key and to renew it.
//
// A lease may have a million keys, and every put with the lease needs this check. The result is
// therefore cached per user, and only keys attached since the last check are examined. If there are
// many, the decision is deferred:
//
//   check() ─► null             allowed
//           ─► RpcError         rejected
//           ─► LeaseCheckJob    run this job, then call check() again

/** Keys checked in one step: less than a millisecond. */
const KEYS_PER_STEP = 1000;
/** The most users per lease whose results are cached. */
const USERS_MAX = 100;

/** The cached result of checking one user against one lease. */
interface LeaseCheck {
  /** The lease's `attachedCount` when the user was last found to have access to all its keys. */
  attachedCount: number;
  /** The slot of a key that the user may not write, or -1. */
  refusedSlot: number;
}

type RefuseSlot = (slot: number) => RpcError | null;

/**
 * Checks many keys incrementally. It extends RpcError so that callers that ignore it fail closed.
 */
export class LeaseReview extends RpcError implements Job {
  readonly #slots: Iterator<number>;
  readonly #refuse: RefuseSlot;
  readonly #onAllowed: () => void;

  constructor(slots: Iterable<number>, refuse: RefuseSlot, onAllowed: () => void) {
    super(Code.Unavailable, "etcdserver: the keys of the lease are not checked yet");
    this.#slots = slots[Symbol.iterator]();
    this.#refuse = refuse;
    this.#onAllowed = onAllowed;
  }

  step(): boolean {
    for (let left = KEYS_PER_STEP; left > 0; left--) {
      const { value: slot, done } = this.#slots.next();
      if (done === true) {
        this.#onAllowed();
        return true;
      }
      if (this.#refuse(slot) !== null) return true;
    }
    return false;
  }
}

class LeaseRights {
  readonly #accounts: Accounts;
  readonly #refuseSlot: (who: Who, slot: number) => RpcError | null;
  /** Cached results by lease and user, valid for one `AuthStore.generation`. */
  readonly #checks = new WeakMap<
    Lease,
    { readonly generation: number; readonly users: Map<string, LeaseCheck> }
  >();

  /** `checkSlot` checks a user's write access to the key in a slot. */
  constructor(accounts: Accounts, refuseSlot: (who: Who, slot: number) => RpcError | null) {
    this.#accounts = accounts;
    this.#refuseSlot = refuseSlot;
  }

  refuse(who: Who, lease: Lease): RpcError | null {
    const check = this.#checkOf(who, lease);
    const refuse: RefuseSlot = (slot) => {
      const error = this.#refuseSlot(who, slot);
      if (error === Errors.PermissionDenied) check.refusedSlot = slot;
      return error;
    };
    const { slots, attachedCount, lastAttached } = lease;
    if (slots.has(check.refusedSlot)) {
      const error = refuse(check.refusedSlot);
      if (error !== null) return error;
    }
    // Always check one key, to detect an outdated auth revision.
    for (const slot of slots.keys()) {
      const error = refuse(slot);
      if (error !== null) return error;
      break;
    }
    const added = attachedCount - check.attachedCount;
    const isKnown = added <= lastAttached.length;
    if (added === 0) return null;
    const left = isKnown ? lastAttached.slice(lastAttached.length - added) : slots.keys();
    const onAllowed = (): void => {
      check.attachedCount = attachedCount;
    };
    if ((isKnown ? added : slots.size) > KEYS_PER_STEP) {
      const refuseAttached: RefuseSlot = (slot) => (slots.has(slot) ? refuse(slot) : null);
      return new LeaseReview(left, refuseAttached, onAllowed);
    }
    for (const slot of left) {
      const error = slots.has(slot) ? refuse(slot) : null;
      if (error !== null) return error;
    }
    onAllowed();
    return null;
  }

  #checkOf({ username }: Who, lease: Lease): LeaseCheck {
    const { generation } = this.#accounts;
    let checks = this.#checks.get(lease);
    if (checks === undefined || checks.generation !== generation || checks.users.size > USERS_MAX) {
      checks = { generation, users: new Map() };
      this.#checks.set(lease, checks);
    }
    let check = checks.users.get(username);
    if (check === undefined) {
      check = { attachedCount: Number.NEGATIVE_INFINITY, refusedSlot: -1 };
      checks.users.set(username, check);
    }
    return check;
  }
}

/** The identity behind a request, as recorded in its log entry's header. etcd's AuthInfo. */
export interface Who {
  /** "" for an unauthenticated request. */
  readonly username: string;
  /** The auth revision at which the user was authenticated, or 0 for an unauthenticated request. */
  readonly authRevision: number;
}

export const NO_USER: Who = { username: "", authRevision: 0 };
