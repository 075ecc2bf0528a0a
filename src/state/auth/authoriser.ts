// The single place where requests are authorized. It checks everything that a request touches:
// compares, both branches, nested transactions, prev_kv, and all keys attached to a lease. It runs
// when an entry is applied, and also in the API layer before a request is proposed or served
// locally.
//
// Its decisions must match etcd's exactly, or the members of a mixed cluster would diverge. Each
// `check*` method returns the error to reject the request with, or null if the request is allowed.

import { decodeLeaseRevokeRequest } from "../../wire/generated/messages/rpc-lease.ts";
import { RequestField } from "../../wire/internal-raft-request.ts";
import {
  DeleteView,
  PutView,
  RangeView,
  readDelete,
  readPut,
  readRange,
} from "../../wire/kv-requests.ts";
import type { RpcError } from "../../wire/status.ts";
import type { Leases } from "../lease/leases.ts";
import { OpField, TxnParts, viewCompare } from "../mvcc/txn-plan.ts";
import type { Accounts } from "./accounts.ts";
import type { Rights, Who } from "./rights.ts";
import type { Access } from "./role-permissions.ts";

const put = new PutView();
const range = new RangeView();
const deletion = new DeleteView();

/** The offsets of a request's keys. */
interface KeySpan {
  readonly keyStart: number;
  readonly keyEnd: number;
  readonly rangeEndStart: number;
  readonly rangeEndEnd: number;
}

export class Authoriser {
  readonly #accounts: Accounts;
  readonly #rights: Rights;
  readonly #leases: Pick<Leases, "find">;

  constructor(accounts: Accounts, rights: Rights, leases: Pick<Leases, "find">) {
    this.#accounts = accounts;
    this.#rights = rights;
    this.#leases = leases;
  }

  /**
   * Authorizes the request `bytes[start … end)`, whose `RequestField` is `field`. Administrative
   * requests are not covered; see `PermissionChecker.checkAdmin`. If the result is a
   * `LeaseCheckJob`, run it and call again.
   */
  refuse(who: Who, field: number, bytes: Uint8Array, start: number, end: number): RpcError | null {
    if (!this.#accounts.isEnabled) return null;
    switch (field) {
      case RequestField.Put:
        return this.refusePut(who, bytes, start, end);
      case RequestField.Range:
        return this.refuseRange(who, bytes, start, end);
      case RequestField.DeleteRange:
        return this.refuseDelete(who, bytes, start, end);
      case RequestField.Txn:
        return this.#refuseTxn(who, bytes, start, end);
      case RequestField.LeaseRevoke: {
        const { id } = decodeLeaseRevokeRequest(bytes, start, end);
        return this.#rights.refuseLease(who, this.#leases.find(id));
      }
      default:
        return null;
    }
  }

  refusePut(who: Who, bytes: Uint8Array, start: number, end: number): RpcError | null {
    readPut(bytes, start, end, put);
    const { keyStart, keyEnd, lease, prevKv } = put;
    return (
      this.#rights.refuseBytes(who, "write", bytes, keyStart, keyEnd, 0, 0) ??
      this.refuseAttaching(who, lease) ??
      (prevKv ? this.#rights.refuseBytes(who, "read", bytes, keyStart, keyEnd, 0, 0) : null)
    );
  }

  /** Attaching a key to a lease requires the same permission as revoking the lease. */
  refuseAttaching(who: Who, lease: bigint): RpcError | null {
    return this.#rights.refuseLease(who, this.#leases.find(lease));
  }

  refuseRange(who: Who, bytes: Uint8Array, start: number, end: number): RpcError | null {
    readRange(bytes, start, end, range);
    return this.#refuseSpan(who, "read", bytes, range);
  }

  refuseDelete(who: Who, bytes: Uint8Array, start: number, end: number): RpcError | null {
    readDelete(bytes, start, end, deletion);
    const refusal = this.#refuseSpan(who, "write", bytes, deletion);
    if (refusal !== null || !deletion.prevKv) return refusal;
    return this.#refuseSpan(who, "read", bytes, deletion);
  }

  #refuseTxn(who: Who, bytes: Uint8Array, start: number, end: number): RpcError | null {
    let refusal: RpcError | null = null;
    new TxnParts(bytes, start, end).visit({
      compare: (...part) => (refusal = this.refuseCompare(who, ...part)) === null,
      op: (field, ...part) => (refusal = this.refuseOp(who, field, ...part)) === null,
    });
    return refusal;
  }

  refuseCompare(who: Who, bytes: Uint8Array, start: number, end: number): RpcError | null {
    return this.#refuseSpan(who, "read", bytes, viewCompare(bytes, start, end));
  }

  /** Checks one operation of a transaction, given its `OpField`. Ignores nested transactions. */
  refuseOp(
    who: Who,
    field: number,
    bytes: Uint8Array,
    start: number,
    end: number,
  ): RpcError | null {
    switch (field) {
      case OpField.Put:
        return this.refusePut(who, bytes, start, end);
      case OpField.Range:
        return this.refuseRange(who, bytes, start, end);
      case OpField.DeleteRange:
        return this.refuseDelete(who, bytes, start, end);
      default:
        return null;
    }
  }

  #refuseSpan(who: Who, access: Access, bytes: Uint8Array, span: KeySpan): RpcError | null {
    const { keyStart, keyEnd, rangeEndStart, rangeEndEnd } = span;
    const rights = this.#rights;
    return rights.refuseBytes(who, access, bytes, keyStart, keyEnd, rangeEndStart, rangeEndEnd);
  }
}
