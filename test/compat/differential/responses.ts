// Formats a response for comparison, without the parts that always differ between two servers: IDs,
// terms, remaining TTLs, and the leases in keys-only ranges.

import type { CallEngine } from "../../../src/client/rpc/call-engine.ts";
import { decodeResponseHeader } from "../../../src/wire/generated/messages/rpc.ts";
import {
  decodeRangeRequest,
  decodeRangeResponse,
  encodeRangeResponse,
  type RangeRequest,
  type RangeResponse,
  SortTarget,
} from "../../../src/wire/generated/messages/rpc-kv.ts";
import { decodeLeaseTimeToLiveResponse } from "../../../src/wire/generated/messages/rpc-lease.ts";
import {
  decodeTxnRequest,
  decodeTxnResponse,
  encodeTxnResponse,
  type TxnRequest,
  type TxnResponse,
} from "../../../src/wire/generated/messages/rpc-txn.ts";
import { RpcError } from "../../../src/wire/status.ts";
import type { Call } from "./requests.ts";

/** Field 1, length-delimited. */
const HEADER_TAG = 0x0a;
/** A timeout counts as a difference. */
const CALL_TIMEOUT_MS = 5_000;
const TIME_TO_LIVE = "Lease/LeaseTimeToLive";
/** For a request that cannot be decoded, each protobuf library words the reason differently. */
const UNMARSHAL_ERROR = /error unmarshalling request/;

export async function describeCall(caller: CallEngine, { path, message }: Call): Promise<string> {
  const method = {
    path,
    effect: "write",
    encode: (bytes: Uint8Array) => bytes,
    decode: (bytes: Uint8Array) => bytes,
  } as const;
  try {
    const response = await caller.unary(method, message, { timeoutMs: CALL_TIMEOUT_MS });
    return path.endsWith(TIME_TO_LIVE)
      ? timeToLiveText(response)
      : responseText(withoutKeysOnlyLeases({ path, message }, response));
  } catch (error) {
    if (!(error instanceof RpcError)) throw error;
    const text = UNMARSHAL_ERROR.test(error.message) ? "unreadable" : error.message;
    return `code ${error.code}: ${text}`;
  }
}

/**
 * etcd 3.7 omits these leases (etcd issue 22209), and Quorate returns them as etcd 3.6 does. A
 * response without any is returned byte for byte.
 */
function withoutKeysOnlyLeases({ path, message }: Call, bytes: Uint8Array): Uint8Array {
  if (path.endsWith("KV/Range")) {
    const response = decodeRangeResponse(bytes);
    if (clearLeases(decodeRangeRequest(message), response)) return encodeRangeResponse(response);
  } else if (path.endsWith("KV/Txn")) {
    const response = decodeTxnResponse(bytes);
    if (clearTxnLeases(decodeTxnRequest(message), response)) return encodeTxnResponse(response);
  }
  return bytes;
}

/** Returns true if it has changed the response. */
function clearLeases({ keysOnly, sortTarget }: RangeRequest, { kvs }: RangeResponse): boolean {
  if (!keysOnly || sortTarget === SortTarget.VALUE) return false;
  const leased = kvs.filter(({ lease }) => lease !== 0n);
  for (const kv of leased) kv.lease = 0n;
  return leased.length > 0;
}

function clearTxnLeases(request: TxnRequest, { succeeded, responses }: TxnResponse): boolean {
  const changes = (succeeded ? request.success : request.failure).map(
    ({ requestRange, requestTxn }, at) => {
      const { responseRange, responseTxn } = responses[at] ?? {};
      if (requestRange && responseRange) return clearLeases(requestRange, responseRange);
      return requestTxn && responseTxn && clearTxnLeases(requestTxn, responseTxn);
    },
  );
  return changes.includes(true);
}

function responseText(response: Uint8Array): string {
  // The header's length must be a one-byte varint.
  if (response[0] !== HEADER_TAG || response[1]! >= 128) return `no header: ${hex(response)}`;
  const end = 2 + response[1]!;
  const { revision } = decodeResponseHeader(response, 2, end);
  return `revision ${revision}: ${hex(response.subarray(end))}`;
}

function timeToLiveText(response: Uint8Array): string {
  const { header, ttl, id, grantedTTL, keys } = decodeLeaseTimeToLiveResponse(response);
  const left = ttl > 0 ? "some" : ttl;
  // etcd returns them in random order.
  const attached = keys.map(hex).sort().join(" ");
  return `revision ${header?.revision}: ${id} ${grantedTTL} ${left} ${attached}`;
}

export const hex = (bytes: Uint8Array): string => Buffer.from(bytes).toString("hex");
