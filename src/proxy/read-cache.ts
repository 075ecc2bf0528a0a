// The gRPC proxy's cache of serializable reads. An entry ends at the first of these:
//
// - `TTL_MS` after its read was sent. etcd's proxy has no such limit.
// - When any write through this proxy begins, and again when it ends, with or without an error.
// - When a linearizable read through this proxy finds the cluster at another revision.
// - When the cache is full.
//
// The last three end all entries. A read that was in flight at that moment is not cached, and
// neither is a response from a member that is behind the latest linearizable read. So a client
// never gets an entry that is older than something that this proxy has already written or read
// linearizably. Only the TTL limits how long a write through another server goes unnoticed.

import { copyOf } from "../base/copy-bytes.ts";
import { KeyedMap } from "../base/keyed-map.ts";
import { latin1 } from "../base/latin1.ts";
import { Gauge } from "../base/metrics.ts";
import type { Clock } from "../io/io.ts";
import { CompactionResponse_DESCRIPTOR } from "../wire/generated/descriptors/rpc-txn.ts";
import { RangeView, viewRange } from "../wire/kv-requests.ts";
import { decodeMessage } from "../wire/protobuf/message-codec.ts";

const TTL_MS = 1000;
const MAX_CACHE_ENTRIES = 2048;
/** Larger responses are not cached, which bounds the cache's memory use. */
const MAX_CACHE_ENTRY_BYTES: number = 64 << 10;

const rangeView = new RangeView();

/** Sends a request to a member, and returns the encoded response. */
type Forward = () => Promise<Uint8Array>;

interface Entry {
  readonly response: Uint8Array;
  readonly sentAtMs: number;
}

export class ReadCache {
  readonly hits: Gauge = new Gauge();
  readonly misses: Gauge = new Gauge();
  readonly #clock: Pick<Clock, "monotonicMs">;
  /** Replaced when all entries end, so that a read in flight adds its entry to the old map. */
  #entries = new KeyedMap<string, Entry>();
  /** The revision of the latest linearizable read. */
  #revision = 0;

  constructor(clock: Pick<Clock, "monotonicMs">) {
    this.#clock = clock;
  }

  get size(): number {
    return this.#entries.size;
  }

  /** Serves an encoded RangeRequest. Clients with different auth tokens never share entries. */
  async read(request: Uint8Array, token: string, forward: Forward): Promise<Uint8Array> {
    viewRange(request, 0, request.length, rangeView);
    if (!rangeView.serializable) return this.#readLinearizably(forward);
    const key = `${token} ${latin1(request)}`;
    const nowMs = this.#clock.monotonicMs();
    const cached = this.#entries.get(key);
    if (cached !== undefined && nowMs - cached.sentAtMs < TTL_MS) {
      this.hits.add(1);
      return cached.response;
    }
    const entries = this.#entries;
    const response = await forward();
    this.misses.add(1);
    const isSmall = key.length + response.length <= MAX_CACHE_ENTRY_BYTES;
    if (isSmall && revisionOf(response) >= this.#revision) {
      if (entries.size >= MAX_CACHE_ENTRIES) entries.clear();
      // A small response shares its memory with others, which the entry would keep alive.
      entries.set(key, { response: copyOf(response), sentAtMs: nowMs });
    }
    return response;
  }

  /** Forwards a request that may change what a read returns. */
  async write(forward: Forward): Promise<Uint8Array> {
    this.#clear();
    try {
      return await forward();
    } finally {
      this.#clear();
    }
  }

  async #readLinearizably(forward: Forward): Promise<Uint8Array> {
    const response = await forward();
    const revision = revisionOf(response);
    if (revision !== this.#revision) this.#clear();
    this.#revision = revision;
    return response;
  }

  #clear(): void {
    this.#entries = new KeyedMap();
  }
}

/** Returns the revision in the header of an encoded RangeResponse, or 0 if it has none. */
export function revisionOf(response: Uint8Array): number {
  // A CompactionResponse has only the header, so this skips the keys instead of decoding them.
  return decodeMessage(CompactionResponse_DESCRIPTOR, response).header?.revision ?? 0;
}
