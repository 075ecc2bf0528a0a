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
import { missingHeader } from "./empty-response.ts";
import { serverStream, unaryMethod } from "./methods.ts";

/**
 * The default server limit on conditions or operations per transaction (`--max-txn-ops`).
 * @fixed It must match the server's default.
 */
export const MAX_TXN_OPS = 128;

export const RANGE: UnaryMethod<RangeRequestInit, RangeResponse> = {
  path: KVPaths.Range,
  effect: "read",
  encode: encodeRangeRequest,
  decode: decodeRangeResponse,
};
const PUT: UnaryMethod<PutRequestInit, PutResponse> = {
  path: KVPaths.Put,
  effect: "write",
  encode: encodePutRequest,
  decode: decodePutResponse,
};
export const DELETE_RANGE: UnaryMethod<DeleteRangeRequestInit, DeleteRangeResponse> = {
  path: KVPaths.DeleteRange,
  effect: "write",
  encode: encodeDeleteRangeRequest,
  decode: decodeDeleteRangeResponse,
};
const RANGE_STREAM: StreamMethod<RangeRequestInit, RangeStreamResponse> = {
  path: KVPaths.RangeStream,
  encode: encodeRangeRequest,
  decode: decodeRangeStreamResponse,
};
const TXN: UnaryMethod<TxnRequestInit, TxnResponse> = {
  path: KVPaths.Txn,
  effect: "write",
  encode: encodeTxnRequest,
  decode: decodeTxnResponse,
};
const READ_ONLY_TXN: UnaryMethod<TxnRequestInit, TxnResponse> = { ...TXN, effect: "read" };
const COMPACT: UnaryMethod<CompactionRequestInit, CompactionResponse> = unaryMethod(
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
  readonly #engine: Calls;

  constructor(engine: Calls) {
    this.#engine = engine;
  }

  /** Reads a key or a range of keys. */
  range(request: RangeRequestInit, options?: CallOptions): Promise<RangeResponse> {
    return this.#engine.unary(RANGE, request, options);
  }

  /** Writes a key. */
  put(request: PutRequestInit, options?: CallOptions): Promise<PutResponse> {
    return this.#engine.unary(PUT, request, options);
  }

  /** Deletes a key or a range of keys. */
  deleteRange(
    request: DeleteRangeRequestInit,
    options?: CallOptions,
  ): Promise<DeleteRangeResponse> {
    return this.#engine.unary(DELETE_RANGE, request, options);
  }

  /**
   * Streams the result of `range` in chunks, which bounds memory use on both sides. Requires etcd
   * 3.7.
   */
  async *rangeStream(
    request: RangeRequestInit,
    options?: CallOptions,
  ): AsyncGenerator<RangeResponse, void, undefined> {
    let hasHeader = false;
    for await (const chunk of serverStream(this.#engine, RANGE_STREAM, request, options)) {
      hasHeader ||= chunk.rangeResponse?.header !== undefined;
      if (chunk.rangeResponse !== undefined) yield chunk.rangeResponse;
    }
    // The last chunk has the header, so a stream without one is incomplete.
    if (!hasHeader) throw missingHeader();
  }

  /** Calls `rangeStream` and merges the chunks into one response. */
  async rangeStreamed(request: RangeRequestInit, options?: CallOptions): Promise<RangeResponse> {
    const merged = newRangeResponse();
    for await (const chunk of this.rangeStream(request, options)) {
      // Do not use push(...kvs), because a chunk may have more keys than a function call may have
      // arguments.
      for (const kv of chunk.kvs) merged.kvs.push(kv);
      merged.header = chunk.header ?? merged.header;
      merged.more ||= chunk.more;
      merged.count += chunk.count;
    }
    return merged;
  }

  /**
   * Applies `success` if all of `compare` holds, else `failure`, atomically and in one revision.
   */
  txn(request: TxnRequestInit, options?: CallOptions): Promise<TxnResponse> {
    return this.#engine.unary(isReadOnly(request) ? READ_ONLY_TXN : TXN, request, options);
  }

  /** Discards the history up to the given revision, except the latest version of each key. */
  compact(request: CompactionRequestInit, options?: CallOptions): Promise<CompactionResponse> {
    return this.#engine.unary(COMPACT, request, options);
  }
}
