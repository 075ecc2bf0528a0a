// Validates KV requests before they are proposed, because apply accepts whatever is in the log.
// Each function returns an error or null.

import { Errors } from "../../wire/errors.ts";
import { SortOrder, SortTarget } from "../../wire/generated/messages/rpc-kv.ts";
import type { PutView, RangeView } from "../../wire/kv-requests.ts";
import type { RpcError } from "../../wire/status.ts";

/**
 * The fields of a put that are validated. They can come from a decoded message or directly from the
 * encoded request.
 */
interface PutFields {
  readonly keyLength: number;
  readonly valueLength: number;
  readonly lease: bigint;
  readonly ignoreValue: boolean;
  readonly ignoreLease: boolean;
}

export function checkPut(put: PutFields): RpcError | null {
  if (put.keyLength === 0) return Errors.EmptyKey;
  if (put.ignoreValue && put.valueLength !== 0) return Errors.ValueProvided;
  if (put.ignoreLease && put.lease !== 0n) return Errors.LeaseProvided;
  return null;
}

export function checkPutView(view: PutView): RpcError | null {
  const { keyStart, keyEnd, valueStart, valueEnd, lease, ignoreValue, ignoreLease } = view;
  const keyLength = keyEnd - keyStart;
  return checkPut({
    keyLength,
    valueLength: valueEnd - valueStart,
    lease,
    ignoreValue,
    ignoreLease,
  });
}

/** Validates a Range request through a view of its encoded bytes. */
export function checkRangeView(view: RangeView): RpcError | null {
  const { keyStart, keyEnd, sortOrder, sortTarget } = view;
  if (keyStart === keyEnd) return Errors.EmptyKey;
  const isKnownOrder = sortOrder >= SortOrder.NONE && sortOrder <= SortOrder.DESCEND;
  const isKnownTarget = sortTarget >= SortTarget.KEY && sortTarget <= SortTarget.VALUE;
  return isKnownOrder && isKnownTarget ? null : Errors.InvalidSortOption;
}
