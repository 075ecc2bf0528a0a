// Formats a response for comparison, without the parts that always differ between two servers: IDs,
// terms and remaining TTLs.

import type { CallEngine } from "../../../src/client/rpc/call-engine.ts";
import { decodeResponseHeader } from "../../../src/wire/generated/messages/rpc.ts";
import { decodeLeaseTimeToLiveResponse } from "../../../src/wire/generated/messages/rpc-lease.ts";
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
    return path.endsWith(TIME_TO_LIVE) ? timeToLiveText(response) : responseText(response);
  } catch (error) {
    if (!(error instanceof RpcError)) throw error;
    const text = UNMARSHAL_ERROR.test(error.message) ? "unreadable" : error.message;
    return `code ${error.code}: ${text}`;
  }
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
