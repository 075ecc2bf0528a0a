// Protects the control keys: the keys under "quorate.io/", which hold cluster-wide settings such as
// throttles and prefix quotas. A setting can stop other users' writes, so while authentication is
// enabled, only an administrator may change one, whatever key ranges a role grants.
//
// The check runs before a request is proposed, never at apply time, because etcd would apply the
// entry anyway. It therefore cannot cover writes that are sent to an etcd member. The second rule
// makes up for that: deleting control keys is never throttled, so any setting can be undone.

import { CONTROL_PREFIX, isControlKey } from "../../base/control-prefix.ts";
import { latin1 } from "../../base/latin1.ts";
import { Column } from "../../state/accounting/prefix-tree.ts";
import { isSettingPut } from "../../state/apply.ts";
import type { AuthInfo } from "../../state/auth/permissions.ts";
import { decodeRangeEnd } from "../../state/mvcc/mvcc.ts";
import type { State } from "../../state/state.ts";
import { Errors } from "../../wire/errors.ts";
import { decodeLeaseRevokeRequest } from "../../wire/generated/messages/rpc-lease.ts";
import { RequestField } from "../../wire/internal-raft-request.ts";
import { DeleteView, PutView, viewDelete, viewPut } from "../../wire/kv-requests.ts";
import { Code, RpcError } from "../../wire/status.ts";
import { OpField, TxnCursor } from "../../wire/txn-cursor.ts";
import { QUOTA_KEY_PREFIX } from "./quota-keys.ts";
import { THROTTLE_PREFIX } from "./throttle-keys.ts";

/** The first key after all control keys. "0" is the character after "/". */
const CONTROL_END = "quorate.io0";
/**
 * The most keys to examine when a lease is revoked, which takes less than a millisecond. It exceeds
 * the number of settings that a member reads.
 */
const MAX_KEYS_EXAMINED = 1024;

/**
 * The space that each kind of setting, including its history, may use regardless of the backend
 * quota. It is enough for thousands of changes.
 */
const MAX_EXEMPT_SETTING_BYTES = 1 << 20;
const SETTING_PREFIXES = [THROTTLE_PREFIX, QUOTA_KEY_PREFIX];
const SIZE_COLUMNS = [Column.LiveBytes, Column.HistoryBytes];

/** The client that renews a lease decides when its keys are deleted, and it need not be root. */
export const controlKeyWithLease: RpcError = new RpcError(
  Code.InvalidArgument,
  `etcdserver: a key under "${CONTROL_PREFIX}" cannot have a lease while authentication is enabled`,
);

// Scratch space, which is used only within one call.
const put = new PutView();
const deletion = new DeleteView();
const txn = new TxnCursor();
const slots = new Uint32Array(MAX_KEYS_EXAMINED);

export class ControlKeys {
  readonly #state: Pick<State, "authStore" | "permissions" | "mvcc" | "leases">;

  constructor(state: Pick<State, "authStore" | "permissions" | "mvcc" | "leases">) {
    this.#state = state;
  }

  /**
   * Returns an error if the request would change a control key in a way that `user` may not. Both
   * branches of a transaction count. If `mayBeStale`, a control key may exist that this member has
   * not applied yet, so a delete that could cover one is denied, and the caller should check again
   * after a read barrier.
   */
  check(
    user: AuthInfo,
    field: number,
    bytes: Uint8Array,
    start: number,
    end: number,
    mayBeStale: boolean,
  ): RpcError | null {
    const { authStore, permissions } = this.#state;
    if (!authStore.isEnabled) return null;
    const isAdmin = permissions.checkAdmin(user) === null;
    switch (field) {
      case RequestField.Put:
        return checkPut(isAdmin, bytes, start, end);
      case RequestField.DeleteRange:
        return isAdmin ? null : this.#checkDelete(bytes, start, end, mayBeStale);
      case RequestField.Txn:
        return this.#checkTxn(isAdmin, bytes, start, end, mayBeStale);
      case RequestField.LeaseRevoke:
        return isAdmin ? null : this.#checkRevoke(bytes, start, end);
      default:
        return null;
    }
  }

  /** Reports whether the request puts a setting that may pass a full backend quota and NOSPACE. */
  isExemptFromQuota(field: number, bytes: Uint8Array, start: number, end: number): boolean {
    if (!isSettingPut(field, bytes, start, end)) return false;
    viewPut(bytes, start, end, put);
    const key = latin1(bytes, put.keyStart, put.keyEnd);
    const prefix = SETTING_PREFIXES.find((candidate) => key.startsWith(candidate));
    if (prefix === undefined) return false;
    const usedBytes = this.#state.mvcc.spaceUsage.tree.sumUnder(prefix, SIZE_COLUMNS) ?? 0;
    return usedBytes < MAX_EXEMPT_SETTING_BYTES;
  }

  #checkTxn(
    isAdmin: boolean,
    bytes: Uint8Array,
    start: number,
    end: number,
    mayBeStale: boolean,
  ): RpcError | null {
    let error: RpcError | null = null;
    txn.reset(bytes, start, end);
    while (error === null && txn.nextLeaf()) {
      if (txn.field === OpField.Put) error = checkPut(isAdmin, bytes, txn.start, txn.end);
      else if (txn.field === OpField.DeleteRange && !isAdmin) {
        error = this.#checkDelete(bytes, txn.start, txn.end, mayBeStale);
      }
    }
    return error;
  }

  /**
   * A range that merely spans the control keys, such as the whole keyspace, is denied only if one
   * of them exists. A cluster without settings therefore behaves like etcd.
   */
  #checkDelete(
    bytes: Uint8Array,
    start: number,
    end: number,
    mayBeStale: boolean,
  ): RpcError | null {
    viewDelete(bytes, start, end, deletion);
    const { keyStart, keyEnd, rangeEndStart, rangeEndEnd } = deletion;
    if (isControlKey(bytes, keyStart, keyEnd)) return Errors.PermissionDenied;
    if (rangeEndStart === rangeEndEnd) return null;
    if (isControlKey(bytes, rangeEndStart, rangeEndEnd)) {
      // The prefix itself is the exclusive end of the keys before the control keys.
      const isEmptyOverlap = rangeEndEnd - rangeEndStart === CONTROL_PREFIX.length;
      return isEmptyOverlap ? null : Errors.PermissionDenied;
    }
    const to = decodeRangeEnd(bytes, rangeEndStart, rangeEndEnd);
    const spansAll =
      (to === undefined || to >= CONTROL_END) && latin1(bytes, keyStart, keyEnd) < CONTROL_PREFIX;
    if (!spansAll) return null;
    const mayExist =
      mayBeStale || this.#state.mvcc.index.countLive(CONTROL_PREFIX, CONTROL_END) > 0;
    return mayExist ? Errors.PermissionDenied : null;
  }

  /** A control key has a lease if it was put before auth was enabled, or through an etcd member. */
  #checkRevoke(bytes: Uint8Array, start: number, end: number): RpcError | null {
    const { mvcc, leases } = this.#state;
    const count = mvcc.index.collectLive(CONTROL_PREFIX, CONTROL_END, slots, slots.length);
    if (count === 0) return null;
    const keySlots = leases.find(decodeLeaseRevokeRequest(bytes, start, end).id)?.keySlots;
    if (keySlots === undefined) return null;
    // Examine the control keys, or else the lease's keys. If both are too many, fail closed.
    const mayHaveControlKey =
      count < MAX_KEYS_EXAMINED
        ? slots.subarray(0, count).some((slot) => keySlots.has(slot))
        : keySlots.size > MAX_KEYS_EXAMINED ||
          [...keySlots.keys()].some((slot) => mvcc.index.keyOf(slot).startsWith(CONTROL_PREFIX));
    return mayHaveControlKey ? Errors.PermissionDenied : null;
  }
}

/**
 * Reports whether a DeleteRange or Txn request changes nothing but control keys, by deleting them.
 */
export function onlyDeletesControlKeys(
  field: number,
  bytes: Uint8Array,
  start: number,
  end: number,
): boolean {
  if (field === RequestField.DeleteRange) return isControlRange(bytes, start, end);
  if (field !== RequestField.Txn) return false;
  txn.reset(bytes, start, end);
  while (txn.nextLeaf()) {
    if (txn.field === OpField.Put) return false;
    if (txn.field === OpField.DeleteRange && !isControlRange(bytes, txn.start, txn.end))
      return false;
  }
  return true;
}

function checkPut(
  isAdmin: boolean,
  bytes: Uint8Array,
  start: number,
  end: number,
): RpcError | null {
  viewPut(bytes, start, end, put);
  if (!isControlKey(bytes, put.keyStart, put.keyEnd)) return null;
  if (!isAdmin) return Errors.PermissionDenied;
  return put.lease === 0n ? null : controlKeyWithLease;
}

/** Reports whether the DeleteRangeRequest can match only control keys. */
function isControlRange(bytes: Uint8Array, start: number, end: number): boolean {
  viewDelete(bytes, start, end, deletion);
  const { keyStart, keyEnd, rangeEndStart, rangeEndEnd } = deletion;
  if (!isControlKey(bytes, keyStart, keyEnd)) return false;
  // The end of a single key is "", which passes too.
  const to = decodeRangeEnd(bytes, rangeEndStart, rangeEndEnd);
  return to !== undefined && to <= CONTROL_END;
}
