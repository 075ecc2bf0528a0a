// Requests whose responses list any number of key-value pairs, for commands that only print them.
//
// Each pair is decoded when it is printed, and is garbage right afterward. Decoded all at once, the
// pairs would survive several garbage collections, which costs more than formatting them.

import type { UnaryMethod } from "../../../client/rpc/call-engine.ts";
import { DELETE_RANGE, RANGE } from "../../../client/rpc/kv.ts";
import { decodeKeyValue, type KeyValue } from "../../../wire/generated/messages/kv.ts";
import type {
  DeleteRangeRequestInit,
  DeleteRangeResponse,
  RangeRequestInit,
  RangeResponse,
} from "../../../wire/generated/messages/rpc-kv.ts";
import { KeyValueView, viewKeyValue } from "../../../wire/key-value.ts";
import { Reader } from "../../../wire/protobuf/reader.ts";
import { concatBytes } from "../../../wire/protobuf/writer.ts";
import type { List } from "../../common/printers.ts";

/** The tags of `RangeResponse.kvs` and `DeleteRangeResponse.prev_kvs`. */
const KVS_TAG = (2 << 3) | 2;
const PREV_KVS_TAG = (3 << 3) | 2;

export type RangeListing = Omit<RangeResponse, "kvs"> & { readonly kvs: List<KeyValue> };
export type DeleteListing = Omit<DeleteRangeResponse, "prevKvs"> & {
  readonly prevKvs: List<KeyValue>;
};

export const LIST_RANGE: UnaryMethod<RangeRequestInit, RangeListing> = {
  ...RANGE,
  decode(bytes) {
    const { pairs, otherFields } = splitPairs(bytes, KVS_TAG);
    return { ...RANGE.decode(otherFields), kvs: pairs };
  },
};

export const LIST_DELETED: UnaryMethod<DeleteRangeRequestInit, DeleteListing> = {
  ...DELETE_RANGE,
  decode(bytes) {
    const { pairs, otherFields } = splitPairs(bytes, PREV_KVS_TAG);
    return { ...DELETE_RANGE.decode(otherFields), prevKvs: pairs };
  },
};

/** Validates every pair, so that a malformed response prints nothing. @throws ProtoError */
function splitPairs(
  bytes: Uint8Array,
  pairTag: number,
): { pairs: List<KeyValue>; otherFields: Uint8Array } {
  const reader = new Reader(bytes, 0, bytes.length);
  const scratch = new KeyValueView();
  const starts: number[] = [];
  const ends: number[] = [];
  const otherFields: Uint8Array[] = [];
  while (reader.at < reader.end) {
    const fieldStart = reader.at;
    const tag = reader.tag();
    if (tag === pairTag) {
      const length = reader.length();
      viewKeyValue(bytes, reader.at, reader.at + length, scratch);
      starts.push(reader.at);
      reader.at += length;
      ends.push(reader.at);
    } else {
      reader.skip(tag);
      otherFields.push(bytes.subarray(fieldStart, reader.at));
    }
  }
  const at = (index: number): KeyValue => decodeKeyValue(bytes, starts[index], ends[index]);
  // `rejectEmptyResponse` knows only arrays as empty lists.
  const pairs = starts.length === 0 ? [] : { length: starts.length, at };
  return { pairs, otherFields: concatBytes(otherFields) };
}
