// The backend quota, and etcd's estimates of how much a request adds to the database.
//
// etcd compares the quota with the size of the database file, so free pages and old revisions can
// exhaust it. With auto-maintenance, only live data counts (mvcc/space-usage.ts). The quota and the
// file differ between members, so they may raise an alarm, but never affect the result of an entry.

import { PutView, viewPut } from "../../wire/kv-requests.ts";
import { OpField, TxnCursor, TxnPart } from "../../wire/txn-cursor.ts";

/** @fixed Tests set the quota with its flag. */
export const DEFAULT_QUOTA_BYTES: number = 2 * 1024 ** 3;

/** With auto-maintenance, no write fails for space while live data is below this fraction. */
export const GUARANTEED_QUOTA_RATIO = 0.9;

/** etcd's leaseOverhead. */
export const LEASE_COST_BYTES = 64;

/** etcd's kvOverhead: the cost of a put in addition to its key and value. */
export const PUT_OVERHEAD_BYTES = 256;

export class Quota {
  /** Infinity means no quota. */
  readonly quotaBytes: number;
  readonly #liveBytes: (() => number) | undefined;
  readonly #store: { readonly sizeBytes: number };

  /**
   * `quotaBytes` is `--quota-backend-bytes`: 0 selects the default, and a negative value disables
   * the quota. Without `liveBytes`, the quota applies to the file.
   */
  constructor(quotaBytes: number, store: { readonly sizeBytes: number }, liveBytes?: () => number) {
    this.#liveBytes = liveBytes;
    if (quotaBytes < 0) this.quotaBytes = Number.POSITIVE_INFINITY;
    else this.quotaBytes = quotaBytes === 0 ? DEFAULT_QUOTA_BYTES : quotaBytes;
    this.#store = store;
  }

  /** The quota as Status reports it; 0 means none. */
  get reportedQuotaBytes(): number {
    return Number.isFinite(this.quotaBytes) ? this.quotaBytes : 0;
  }

  get countsFile(): boolean {
    return this.#liveBytes === undefined;
  }

  /** What counts against the quota. Admission control and health reports both use this value. */
  get usedBytes(): number {
    return this.#liveBytes?.() ?? this.#store.sizeBytes;
  }

  /** Reports whether another `costBytes` fit within the quota. */
  isAvailable(costBytes: number): boolean {
    return costBytes === 0 || this.usedBytes + costBytes < this.quotaBytes;
  }
}

/** A scratch view that `putCostBytes` reuses. */
const putView = new PutView();

/** Returns the cost of the PutRequest that is encoded in `bytes[start, end)`. */
export function putCostBytes(bytes: Uint8Array, start: number, end: number): number {
  viewPut(bytes, start, end, putView);
  return putCostForLengths(
    putView.keyEnd - putView.keyStart,
    putView.valueEnd - putView.valueStart,
  );
}

export function putCostForLengths(keyLength: number, valueLength: number): number {
  return PUT_OVERHEAD_BYTES + keyLength + valueLength;
}

/**
 * Returns the cost of the TxnRequest `bytes[start … end)`, which is the cost of its more
 * expensive branch. Only puts count.
 * @throws ProtoError if the request is malformed
 */
export function txnCostBytes(bytes: Uint8Array, start: number, end: number): number {
  const cursor = new TxnCursor(bytes, start, end);
  /** The transactions that enclose the current one, each with the branch that is being read. */
  const enclosing: { readonly costs: BranchCosts; readonly branch: TxnPart }[] = [];
  let costs = new BranchCosts();
  for (;;) {
    const part = cursor.next();
    if (part === TxnPart.Compare) continue;
    if (part === TxnPart.End) {
      if (!cursor.leave()) return costs.maxBytes;
      const outer = enclosing.pop()!;
      outer.costs.add(outer.branch, costs.maxBytes);
      costs = outer.costs;
    } else if (cursor.readOp() === OpField.Put) {
      costs.add(part, putCostBytes(bytes, cursor.start, cursor.end));
    } else if (cursor.field === OpField.Txn) {
      cursor.enter();
      enclosing.push({ costs, branch: part });
      costs = new BranchCosts();
    }
  }
}

class BranchCosts {
  #successBytes = 0;
  #failureBytes = 0;

  add(branch: TxnPart, costBytes: number): void {
    if (branch === TxnPart.Success) this.#successBytes += costBytes;
    else this.#failureBytes += costBytes;
  }

  get maxBytes(): number {
    return Math.max(this.#successBytes, this.#failureBytes);
  }
}
