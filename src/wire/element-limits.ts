// Limits the number of repeated elements in a request before it is decoded. A client can pack a
// million empty elements into a megabyte, and decoding them blocks the event loop for 250 ms. The
// check scans the encoded request without building messages, and stops as soon as the limit is
// exceeded.

import { decodeWatchRequest, type WatchRequest } from "./generated/messages/rpc-watch.ts";
import { ProtoError, Reader } from "./protobuf/reader.ts";

/**
 * The fields whose elements are counted, by field number. For a field that holds a message, the
 * value lists the fields to count inside that message. For a packed repeated field, it is
 * "numbers", and each byte counts as an element.
 */
interface Fields {
  readonly [field: number]: Fields | "numbers";
}

/** TxnRequest's comparisons and operations. An operation may be a nested transaction. */
const TXN: Fields = {
  1: {},
  get 2() {
    return OPERATION;
  },
  get 3() {
    return OPERATION;
  },
};
const OPERATION: Fields = { 4: TXN };
/** The `filters` field (5) of a WatchRequest's `create_request` (1). */
const WATCH: Fields = { 1: { 5: "numbers" } };
/**
 * Generous, because only two filter types exist.
 * @atLeast 4 A request with both filters has four elements.
 */
const MAX_FILTERS = 1000;

/**
 * Reports whether a TxnRequest has more than `max` comparisons and operations at all nesting levels
 * combined. A nested transaction counts as two elements, in addition to its contents: the operation
 * and the TxnRequest inside it.
 *
 * @throws ProtoError if the request is malformed
 */
export function hasTooManyTxnElements(
  bytes: Uint8Array,
  start: number,
  end: number,
  max: number,
): boolean {
  return exceedsLimit(bytes, start, end, TXN, max);
}

/** @throws ProtoError if the request is malformed or has too many filters */
export function parseWatchRequest(
  bytes: Uint8Array,
  start = 0,
  end: number = bytes.length,
): WatchRequest {
  if (exceedsLimit(bytes, start, end, WATCH, MAX_FILTERS)) throw new ProtoError("too many filters");
  return decodeWatchRequest(bytes, start, end);
}

function exceedsLimit(
  bytes: Uint8Array,
  start: number,
  end: number,
  fields: Fields,
  max: number,
): boolean {
  // Each element takes at least one byte, so a request of at most `max` bytes needs no scan.
  return end - start > max && remainingBudget(new Reader(bytes, start, end), fields, max) < 0;
}

/** Returns `max` minus the message's element count. Stops early once the result is negative. */
function remainingBudget(r: Reader, fields: Fields, max: number): number {
  let remaining = max;
  while (r.at < r.end && remaining >= 0) {
    const tag = r.tag();
    const inner = fields[tag >>> 3];
    if (inner !== undefined) remaining--;
    // Only a counted field of wire type 2 (length-delimited) can contain further elements.
    if (inner === undefined || (tag & 7) !== 2) {
      r.skip(tag);
      continue;
    }
    const outerEnd = r.enter();
    remaining =
      inner === "numbers" ? remaining - (r.end - r.at) : remainingBudget(r, inner, remaining);
    r.at = r.end;
    r.leave(outerEnd);
  }
  return remaining;
}
