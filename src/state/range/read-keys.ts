// Iterates over a range as decoded messages, for the tools that read a database file. The caller
// must have checked the revision with `Mvcc.revisionError`.

import { decodeKeyValue, type KeyValue } from "../../wire/generated/messages/kv.ts";
import { encodeRangeRequest, type RangeRequestInit } from "../../wire/generated/messages/rpc-kv.ts";
import { RangeView, viewRange } from "../../wire/kv-requests.ts";
import type { Mvcc } from "../mvcc/mvcc.ts";
import { openRange, type RangeReader, RangeResult } from "./range.ts";

/** The number of keys that are read into memory at a time. */
const STEP_KEYS = 100;

export function countKeys(mvcc: Mvcc, request: RangeRequestInit): number {
  const result = new RangeResult();
  const reader = open(mvcc, { ...request, countOnly: true }, result);
  for (let isDone = false; !isDone; ) isDone = reader.step(STEP_KEYS);
  return result.total;
}

export function* readChunks(mvcc: Mvcc, request: RangeRequestInit): Generator<{ kvs: KeyValue[] }> {
  const result = new RangeResult();
  const reader = open(mvcc, request, result);
  let isDone = false;
  try {
    while (!isDone) {
      isDone = reader.step(STEP_KEYS);
      const kvs = result.kvs.views().map((bytes) => decodeKeyValue(new Uint8Array(bytes)));
      result.kvs.clear();
      yield { kvs };
    }
  } finally {
    if (!isDone) reader.close();
  }
}

export function* readKeys(mvcc: Mvcc, request: RangeRequestInit): Generator<KeyValue> {
  for (const { kvs } of readChunks(mvcc, request)) yield* kvs;
}

function open(mvcc: Mvcc, request: RangeRequestInit, result: RangeResult): RangeReader {
  const bytes = encodeRangeRequest(request);
  const view = new RangeView();
  viewRange(bytes, 0, bytes.length, view);
  return openRange(mvcc, bytes, view, result);
}
