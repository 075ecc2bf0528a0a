// The single place where requests are authorized. It checks everything that a request touches:
// compares, both branches, nested transactions, prev_kv, and all keys attached to a lease. It runs
// when an entry is applied, and also in the API layer before a request is proposed or served
// locally.
//
// Its decisions must match etcd's exactly, or a cluster with both etcd and Quorate members would
// diverge. Each `check*` method returns the error to reject the request with, or null if the
// request is allowed. A request that involves a lease may also get a `PendingLeaseCheck`.

import { decodeLeaseRevokeRequest } from "../../wire/generated/messages/rpc-lease.ts";
import { RequestField } from "../../wire/internal-raft-request.ts";
import {
  DeleteView,
  PutView,
  RangeView,
  viewDelete,
  viewPut,
  viewRange,
} from "../../wire/kv-requests.ts";
import type { RpcError } from "../../wire/status.ts";
import { OpField, TxnCursor, TxnPart } from "../../wire/txn-cursor.ts";
import type { Leases } from "../lease/leases.ts";
import { viewCompare } from "../txn/txn-plan.ts";
import type { AuthStore } from "./auth-store.ts";
import type { AuthInfo, Authorization, PermissionChecker } from "./permissions.ts";
import type { Access } from "./role-permissions.ts";

const put = new PutView();
const range = new RangeView();
const deletion = new DeleteView();

/** The byte offsets of the `key` and `range_end` fields in an encoded request. */
interface KeySpan {
  readonly keyStart: number;
  readonly keyEnd: number;
  readonly rangeEndStart: number;
  readonly rangeEndEnd: number;
}

export class Authorizer {
  readonly #authStore: AuthStore;
  readonly #permissions: PermissionChecker;
  readonly #leases: Pick<Leases, "find">;

  constructor(authStore: AuthStore, permissions: PermissionChecker, leases: Pick<Leases, "find">) {
    this.#authStore = authStore;
    this.#permissions = permissions;
    this.#leases = leases;
  }

  /**
   * Authorizes the request `bytes[start … end)`, whose `RequestField` is `field`. Administrative
   * requests are not covered; see `PermissionChecker.checkAdmin`.
   */
  check(
    user: AuthInfo,
    field: number,
    bytes: Uint8Array,
    start: number,
    end: number,
  ): Authorization {
    if (!this.#authStore.isEnabled) return null;
    switch (field) {
      case RequestField.Put:
        return this.checkPut(user, bytes, start, end);
      case RequestField.Range:
        return this.checkRange(user, bytes, start, end);
      case RequestField.DeleteRange:
        return this.checkDelete(user, bytes, start, end);
      case RequestField.Txn:
        return this.#checkTxn(user, bytes, start, end);
      case RequestField.LeaseRevoke: {
        const { id } = decodeLeaseRevokeRequest(bytes, start, end);
        return this.#permissions.checkLease(user, this.#leases.find(id));
      }
      default:
        return null;
    }
  }

  checkPut(user: AuthInfo, bytes: Uint8Array, start: number, end: number): Authorization {
    viewPut(bytes, start, end, put);
    const { keyStart, keyEnd, lease, prevKv } = put;
    // A put has no `range_end`, so the offsets of that field are passed as 0, 0.
    return (
      this.#permissions.checkKeyBytes(user, "write", bytes, keyStart, keyEnd, 0, 0) ??
      this.checkAttach(user, lease) ??
      (prevKv ? this.#permissions.checkKeyBytes(user, "read", bytes, keyStart, keyEnd, 0, 0) : null)
    );
  }

  /** Attaching a key to a lease requires the same permission as revoking the lease. */
  checkAttach(user: AuthInfo, lease: bigint): Authorization {
    return this.#permissions.checkLease(user, this.#leases.find(lease));
  }

  checkRange(user: AuthInfo, bytes: Uint8Array, start: number, end: number): RpcError | null {
    viewRange(bytes, start, end, range);
    return this.#checkSpan(user, "read", bytes, range);
  }

  checkDelete(user: AuthInfo, bytes: Uint8Array, start: number, end: number): RpcError | null {
    viewDelete(bytes, start, end, deletion);
    const error = this.#checkSpan(user, "write", bytes, deletion);
    if (error !== null || !deletion.prevKv) return error;
    return this.#checkSpan(user, "read", bytes, deletion);
  }

  #checkTxn(user: AuthInfo, bytes: Uint8Array, start: number, end: number): Authorization {
    const txn = new TxnCursor(bytes, start, end);
    while (txn.nextLeaf()) {
      const error =
        txn.part === TxnPart.Compare
          ? this.checkCompare(user, bytes, txn.start, txn.end)
          : this.checkOp(user, txn.field, bytes, txn.start, txn.end);
      if (error !== null) return error;
    }
    return null;
  }

  checkCompare(user: AuthInfo, bytes: Uint8Array, start: number, end: number): RpcError | null {
    return this.#checkSpan(user, "read", bytes, viewCompare(bytes, start, end));
  }

  /**
   * Checks one operation of a transaction, given its `OpField`. Returns null for a nested
   * transaction, whose compares and operations the caller must check individually.
   */
  checkOp(
    user: AuthInfo,
    field: number,
    bytes: Uint8Array,
    start: number,
    end: number,
  ): Authorization {
    switch (field) {
      case OpField.Put:
        return this.checkPut(user, bytes, start, end);
      case OpField.Range:
        return this.checkRange(user, bytes, start, end);
      case OpField.DeleteRange:
        return this.checkDelete(user, bytes, start, end);
      default:
        return null;
    }
  }

  #checkSpan(user: AuthInfo, access: Access, bytes: Uint8Array, span: KeySpan): RpcError | null {
    const { keyStart, keyEnd, rangeEndStart, rangeEndEnd } = span;
    const permissions = this.#permissions;
    return permissions.checkKeyBytes(
      user,
      access,
      bytes,
      keyStart,
      keyEnd,
      rangeEndStart,
      rangeEndEnd,
    );
  }
}
