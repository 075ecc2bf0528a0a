// Validates KV requests before they are proposed, because apply accepts whatever is in the log.
// Each function returns an error or null.

import { Errors } from "../../wire/errors.ts";
import { SortOrder, SortTarget } from "../../wire/generated/messages/rpc-kv.ts";
import type { PutView, RangeView } from "../../wire/kv-requests.ts";
import type { RpcError } from "../../wire/status.ts";

export function checkPutView(put: PutView): RpcError | null {
  if (put.keyStart === put.keyEnd) return Errors.EmptyKey;
  if (put.ignoreValue && put.valueStart !== put.valueEnd) return Errors.ValueProvided;
  if (put.ignoreLease && put.lease !== 0n) return Errors.LeaseProvided;
  return null;
}

/** Validates a Range request through a view of its encoded bytes. */
export function checkRangeView(view: RangeView): RpcError | null {
  const { keyStart, keyEnd, sortOrder, sortTarget } = view;
  if (keyStart === keyEnd) return Errors.EmptyKey;
  const isKnownOrder = sortOrder >= SortOrder.NONE && sortOrder <= SortOrder.DESCEND;
  const isKnownTarget = sortTarget >= SortTarget.KEY && sortTarget <= SortTarget.VALUE;
  return isKnownOrder && isKnownTarget ? null : Errors.InvalidSortOption;
}
