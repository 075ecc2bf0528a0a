// Estimates how much a request adds to the file. The file's size and what can be spared differ
// between members, so at apply they affect only the response, never the state.

import { PutView, readPut } from "../wire/kv-requests.ts";

const DEFAULT_QUOTA_BYTES = 2 * 1024 ** 3;

/** Cost of a lease, as etcd's leaseOverhead. */
export const LEASE_COST_BYTES = 64;

/** Cost of a put besides its key and value, as etcd's kvOverhead. */
export const PUT_OVERHEAD_BYTES = 256;

export class Quota {
  /** Infinity means no quota. */
  readonly quotaBytes: number;
  /**
   * Returns how much of the file the member can use again by itself: free pages, and history that
   * it may compact. 0 as in etcd, unless auto-maintenance is on.
   */
  spareBytes: () => number = () => 0;
  readonly #store: { readonly sizeBytes: number };

  /** `quotaBytes` as in the flag: 0 is the default, a negative value means none. */
  constructor(quotaBytes: number, store: { readonly sizeBytes: number }) {
    if (quotaBytes < 0) this.quotaBytes = Number.POSITIVE_INFINITY;
    else this.quotaBytes = quotaBytes === 0 ? DEFAULT_QUOTA_BYTES : quotaBytes;
    this.#store = store;
  }

  /** The quota as Status reports it; 0 means none. */
  get reportedBytes(): number {
    return Number.isFinite(this.quotaBytes) ? this.quotaBytes : 0;
  }

  /** Reports whether `costBytes` more fit into the quota. */
  isAvailable(costBytes: number): boolean {
    const leftBytes = this.quotaBytes - this.#store.sizeBytes;
    return costBytes === 0 || costBytes < leftBytes || costBytes < leftBytes + this.spareBytes();
  }
}

const put = new PutView();

export function putCostBytes(bytes: Uint8Array, start: number, end: number): number {
  readPut(bytes, start, end, put);
  return putCostOf(put.keyEnd - put.keyStart, put.valueEnd - put.valueStart);
}

export function putCostOf(keyLength: number, valueLength: number): number {
  return PUT_OVERHEAD_BYTES + keyLength + valueLength;
}
