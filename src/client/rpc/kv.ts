// The KV service.

import {
  type DeleteRangeRequestInit,
  type DeleteRangeResponse,
  decodeDeleteRangeResponse,
  decodePutResponse,
  decodeRangeResponse,
  encodeDeleteRangeRequest,
  encodePutRequest,
  encodeRangeRequest,
  newRangeResponse,
  type PutRequestInit,
  type PutResponse,
  type RangeRequestInit,
  type RangeResponse,
} from "../../wire/generated/codecs/rpc-kv.ts";
import {
  type CompactionRequestInit,
  type CompactionResponse,
  decodeRangeStreamResponse,
  decodeTxnResponse,
  encodeTxnRequest,
  type RangeStreamResponse,
  type TxnRequestInit,
  type TxnResponse,
} from "../../wire/generated/codecs/rpc-txn.ts";
import {
  CompactionRequest_DESCRIPTOR,
  CompactionResponse_DESCRIPTOR,
} from "../../wire/generated/descriptors/rpc-txn.ts";
import { KVPaths } from "../../wire/generated/paths/kv.ts";
import type { CallOptions, Calls, StreamMethod, UnaryMethod } from "./call-engine.ts";
import { serverStream, unaryMethod } from "./methods.ts";

/** The default server limit on conditions or operations per transaction (`--max-txn-ops`). */
export const OPERATIONS_MAX = 128;

const range: UnaryMethod<RangeRequestInit, RangeResponse> = {
  path: KVPaths.Range,
  effect: "read",
  encode: encodeRangeRequest,
  decode: decodeRangeResponse,
};
const put: UnaryMethod<PutRequestInit, PutResponse> = {
  path: KVPaths.Put,
  effect: "write",
  encode: encodePutRequest,
  decode: decodePutResponse,
};
const deleteRange: UnaryMethod<DeleteRangeRequestInit, DeleteRangeResponse> = {
  path: KVPaths.DeleteRange,
  effect: "write",
  encode: encodeDeleteRangeRequest,
  decode: decodeDeleteRangeResponse,
};
const rangeStream: StreamMethod<RangeRequestInit, RangeStreamResponse> = {
  path: KVPaths.RangeStream,
  encode: encodeRangeRequest,
  decode: decodeRangeStreamResponse,
};
const txn: UnaryMethod<TxnRequestInit, TxnResponse> = {
  path: KVPaths.Txn,
  effect: "write",
  encode: encodeTxnRequest,
  decode: decodeTxnResponse,
};
const readOnlyTxn: UnaryMethod<TxnRequestInit, TxnResponse> = { ...txn, effect: "read" };
const compact: UnaryMethod<CompactionRequestInit, CompactionResponse> = unaryMethod(
  KVPaths.Compact,
  "write",
  CompactionRequest_DESCRIPTOR,
  CompactionResponse_DESCRIPTOR,
);

function isReadOnly(request: TxnRequestInit): boolean {
  // Pre-encoded operations are not inspected and count as writes.
  return [...(request.success ?? []), ...(request.failure ?? [])].every(
    (op) => !(op instanceof Uint8Array) && op.requestRange !== undefined,
  );
}

/** The KV service: reads, writes and transactions. */
export class Kv {
  readonly #caller: Calls;

  constructor(caller: Calls) {
    this.#caller = caller;
  }

  /** Reads a key or a range of keys. */
  range(request: RangeRequestInit, options?: CallOptions): Promise<RangeResponse> {
    return this.#caller.unary(range, request, options);
  }

  /** Writes a key. */
  put(request: PutRequestInit, options?: CallOptions): Promise<PutResponse> {
    return this.#caller.unary(put, request, options);
  }

  /** Deletes a key or a range of keys. */
  deleteRange(
    request: DeleteRangeRequestInit,
    options?: CallOptions,
  ): Promise<DeleteRangeResponse> {
    return this.#caller.unary(deleteRange, request, options);
  }

  /**
   * Streams the result of `range` in chunks, which bounds memory use on both sides. Requires etcd
   * 3.7.
   */
  async *rangeStream(
    request: RangeRequestInit,
    options?: CallOptions,
  ): AsyncGenerator<RangeResponse, void, undefined> {
    for await (const piece of serverStream(this.#caller, rangeStream, request, options)) {
      if (piece.rangeResponse !== undefined) yield piece.rangeResponse;
    }
  }

  /** Calls `rangeStream` and merges the chunks into one response. */
  async rangeStreamed(request: RangeRequestInit, options?: CallOptions): Promise<RangeResponse> {
    const whole = newRangeResponse();
    for await (const piece of this.rangeStream(request, options)) {
      // Not push(...kvs), because a chunk may exceed the limit on function arguments.
      for (const kv of piece.kvs) whole.kvs.push(kv);
      whole.header = piece.header ?? whole.header;
      whole.more ||= piece.more;
      whole.count += piece.count;
    }
    return whole;
  }

  /**
   * Applies `success` if all of `compare` holds, else `failure`, atomically and in one revision.
   */
  txn(request: TxnRequestInit, options?: CallOptions): Promise<TxnResponse> {
    return this.#caller.unary(isReadOnly(request) ? readOnlyTxn : txn, request, options);
  }

  /** Discards the history up to the given revision, except the latest version of each key. */
  compact(request: CompactionRequestInit, options?: CallOptions): Promise<CompactionResponse> {
    return this.#caller.unary(compact, request, options);
  }
}
