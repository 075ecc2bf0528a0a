// Serves linearizable single-key reads from a local cache, using the protocol of etcd's
// `client/v3/leasing` package. Each key has a leasing key under the leasing prefix, which acts as
// an ownership marker. A proxy may cache a key only while it owns that key's leasing key:
//
//   read     if no leasing key exists ─► create it in the transaction that reads the key
//   write    if another proxy owns the leasing key ─► set it to "REVOKE" and wait for its deletion
//   revoked  if our leasing key is set to "REVOKE" ─► evict the value, then delete the leasing key
//
// Every write is wrapped in a transaction that fails while another proxy owns an affected leasing
// key. While one of this proxy's writes is in flight, reads of the same keys bypass the cache. A
// key with a lease is never cached, because it can be deleted without a write. An entry ends:
//
// - when this proxy begins a write to its key, and again when that write ends;
// - when its leasing key is set to "REVOKE" or is deleted;
// - with the proxy's session. That is before its lease can expire, when the watch on the leasing
//   keys ends, or when a write that may still be applied fails. Ending the session deletes its
//   leasing keys, and such a write's transaction does not accept the new ones.
//
// As in etcd, a write that bypasses the protocol does not end an entry. That is a write sent to a
// member directly, or made by the Lock and Election services.

import { KeyedMap } from "../base/keyed-map.ts";
import { latin1 } from "../base/latin1.ts";
import { maxOf } from "../base/lists.ts";
import type { Logger } from "../base/log.ts";
import type { CallEngine, CallOptions } from "../client/rpc/call-engine.ts";
import { prefixEnd } from "../client/rpc/key-range.ts";
import { CheckedKv } from "../client/rpc/response-checks.ts";
import { Session } from "../client/rpc/session.ts";
import { Watcher } from "../client/rpc/watcher.ts";
import { delay } from "../io/io.ts";
import type { KeyValue } from "../wire/generated/codecs/kv.ts";
import {
  decodeDeleteRangeRequest,
  decodePutRequest,
  decodeRangeRequest,
  encodeDeleteRangeResponse,
  encodePutResponse,
  encodeRangeResponse,
  type RangeResponse,
} from "../wire/generated/codecs/rpc-kv.ts";
import {
  type CompareInit,
  decodeTxnRequest,
  encodeTxnResponse,
  type RequestOp,
  type TxnResponse,
} from "../wire/generated/codecs/rpc-txn.ts";
import { EventType } from "../wire/generated/enums/kv.ts";
import { CompareResult, CompareTarget } from "../wire/generated/enums/rpc-txn.ts";
import { Paths } from "../wire/generated/services.ts";
import { EMPTY_BYTES } from "../wire/protobuf/reader.ts";
import { isOutcomeUnknown, RpcError } from "../wire/status.ts";

const REVOKE = "REVOKE";
/** How long to leave a revoked key uncached, so that the other proxy's write can succeed. */
const REVOKE_BACKOFF_MS = 2000;
/** How long to wait for a leasing key's delete event before retrying the write anyway. */
const RECHECK_MS = 1000;
const RETRY_MS = 1000;
/** Longer than a member takes to report that a request has timed out. */
const GRANT_TIMEOUT_MS = 10_000;
/** When the cache has this many keys, reads of other keys are forwarded without being cached. */
const MAX_CACHED_KEYS = 10_000;

/** The keys that a request writes: `key` alone, or the range [key, rangeEnd). */
interface WriteRange {
  readonly key: Uint8Array;
  readonly rangeEnd: Uint8Array;
}

/** A key whose leasing key this proxy owns or is acquiring. */
interface CacheEntry {
  /** The leasing key's create revision, or 0 if it is not known yet. */
  createRevision: number;
  /** Undefined while the value is not known. */
  response: RangeResponse | undefined;
  isReading: boolean;
}

/** The keys that were revoked within the last `REVOKE_BACKOFF_MS`. */
export class RecentRevocations {
  /** Oldest first. */
  readonly #revokedAtMs = new KeyedMap<string, number>();

  get size(): number {
    return this.#revokedAtMs.size;
  }

  add(name: string, nowMs: number): void {
    for (const oldest of this.#revokedAtMs.keys()) {
      if (this.has(oldest, nowMs)) break;
      this.#revokedAtMs.delete(oldest);
    }
    this.#revokedAtMs.delete(name);
    this.#revokedAtMs.set(name, nowMs);
  }

  has(name: string, nowMs: number): boolean {
    return nowMs - (this.#revokedAtMs.get(name) ?? Number.NEGATIVE_INFINITY) < REVOKE_BACKOFF_MS;
  }
}

export class Leasing {
  readonly #upstream: CallEngine;
  readonly #kv: CheckedKv;
  readonly #log: Logger;
  /** The proxy's --namespace and its leasing prefix, as Latin-1 strings. */
  readonly #namespace: string;
  readonly #prefix: string;
  #session: Session | undefined;
  /** The watch on the leasing keys. Closing it makes `run` start a new session. */
  #watcher: Watcher | undefined;
  /** Indexed by `name`, which in this file always means a key as a Latin-1 string. */
  readonly #cache = new KeyedMap<string, CacheEntry>();
  /** When each key's leasing key was last revoked. */
  readonly #recentRevocations = new RecentRevocations();
  readonly #inflightWrites = new Set<readonly WriteRange[]>();
  #resolveChanged: () => void = () => {};
  /** Resolves when the watch next reports a change to any leasing key. */
  #changed: Promise<void> = Promise.resolve();

  constructor(upstream: CallEngine, namespace: string, prefix: string, log: Logger) {
    this.#upstream = upstream;
    this.#kv = new CheckedKv(upstream);
    this.#log = log;
    this.#namespace = Buffer.from(namespace).toString("latin1");
    this.#prefix = Buffer.from(prefix).toString("latin1");
    this.#resetChangePromise();
  }

  /** Runs the protocol until the upstream client is closed. */
  async run(): Promise<void> {
    const key = this.#leasingKeyOf("");
    while (!this.#upstream.closing.aborted) {
      const watcher = new Watcher(this.#upstream, { key, rangeEnd: prefixEnd(key) });
      this.#watcher = watcher;
      const watchEnded = this.#watchRevocations(watcher).catch((error: unknown) => {
        this.#log.warn("failed to watch the leasing keys", { error });
      });
      try {
        // The cache is valid only while the watch runs. Enabling authentication ends the watch.
        await Promise.race([watcher.created, watchEnded]);
        const call = { timeoutMs: GRANT_TIMEOUT_MS };
        this.#session = await Session.open({ engine: this.#upstream }, { call });
        await Promise.race([this.#session.lost, watchEnded]);
      } catch (error) {
        this.#log.warn("failed to create a session", { error });
      }
      watcher.close();
      void this.close();
      this.#session = undefined;
      this.#cache.clear();
      await delay(this.#upstream.clock, RETRY_MS);
    }
  }

  /**
   * Closes the session, which revokes its lease and so deletes all of this proxy's leasing keys.
   */
  async close(): Promise<void> {
    await this.#session?.close().catch(() => {});
  }

  /** Handles a KV request, or returns undefined if it should be forwarded unchanged. */
  async handle(
    path: string,
    request: Uint8Array,
    options: CallOptions,
  ): Promise<Uint8Array | undefined> {
    switch (path) {
      case Paths.KV.Range: {
        const response = await this.#read(request, options);
        return response === undefined ? undefined : encodeRangeResponse(response);
      }
      case Paths.KV.Put: {
        const requestPut = decodePutRequest(request);
        const { header, responses } = await this.#write({ requestPut }, options);
        return encodePutResponse({ ...responses[0]!.responsePut!, header });
      }
      case Paths.KV.DeleteRange: {
        const requestDeleteRange = decodeDeleteRangeRequest(request);
        const { header, responses } = await this.#write({ requestDeleteRange }, options);
        return encodeDeleteRangeResponse({ ...responses[0]!.responseDeleteRange!, header });
      }
      case Paths.KV.Txn: {
        const requestTxn = decodeTxnRequest(request);
        if (writeRanges({ requestTxn }).length === 0) return undefined;
        const { header, responses } = await this.#write({ requestTxn }, options);
        return encodeTxnResponse({ ...responses[0]!.responseTxn!, header });
      }
      default:
        return undefined;
    }
  }

  async #read(bytes: Uint8Array, options: CallOptions): Promise<RangeResponse | undefined> {
    // The cache is shared by all clients, so authenticated reads bypass it.
    if (options.token) return undefined;
    const { key, ...rest } = decodeRangeRequest(bytes);
    // Only plain single-key reads are cached.
    const isPlain = Object.values(rest).every((value) =>
      value instanceof Uint8Array ? value.length === 0 : !value,
    );
    const session = this.#session;
    if (!isPlain || session === undefined) return undefined;
    if (session.signal.aborted || session.leftMs <= 0) return undefined;
    const name = latin1(key);
    if ([...this.#inflightWrites].some((writes) => writes.some((item) => isInRange(name, item))))
      return undefined;
    const cached = this.#cache.get(name);
    if (cached?.response !== undefined) return cached.response;
    if (cached?.isReading || !this.#canCache(name)) return undefined;
    const entry: CacheEntry = { createRevision: 0, response: undefined, isReading: true };
    this.#cache.set(name, entry);
    let createRevision = 0;
    try {
      const read = await this.#acquire(key, session.lease, options);
      createRevision = read.createRevision;
      // If a write or revocation has replaced the entry in the meantime, the assignments below do
      // not affect the cache.
      entry.createRevision = createRevision;
      // The key may have been given a lease after this proxy created its leasing key.
      if (read.response.kvs.every(({ lease }) => lease === 0n)) entry.response = read.response;
      return read.response;
    } finally {
      entry.isReading = false;
      if (createRevision === 0 && this.#cache.get(name) === entry) this.#cache.delete(name);
    }
  }

  #canCache(name: string): boolean {
    if (this.#recentRevocations.has(name, this.#upstream.clock.monotonicMs())) return false;
    return this.#cache.size < MAX_CACHED_KEYS;
  }

  /**
   * Reads the key and creates its leasing key if none exists. `createRevision` is the leasing key's
   * create revision if this proxy owns it, and 0 otherwise.
   */
  async #acquire(
    key: Uint8Array,
    lease: bigint,
    options: CallOptions,
  ): Promise<{ createRevision: number; response: RangeResponse }> {
    const leasingKey = this.#leasingKeyOf(latin1(key));
    const { EQUAL } = CompareResult;
    const read = { requestRange: { key } };
    const { header, succeeded, responses } = await this.#kv.txn(
      {
        compare: [
          { result: EQUAL, target: CompareTarget.CREATE, key: leasingKey, createRevision: 0 },
          // A key with a lease is not cacheable, because it can expire without a write.
          { result: EQUAL, target: CompareTarget.LEASE, key, lease: 0n },
        ],
        success: [read, { requestPut: { key: leasingKey, lease } }],
        failure: [read, { requestRange: { key: leasingKey } }],
      },
      options,
    );
    const response = { ...responses[0]!.responseRange!, header };
    if (succeeded) return { createRevision: header.revision, response };
    const existing = responses[1]!.responseRange!.kvs[0];
    const isOurs = existing?.lease === lease && existing.value.length === 0;
    return { createRevision: isOurs ? existing.createRevision : 0, response };
  }

  /** Executes the write once no other proxy owns a leasing key that it affects. */
  async #write(request: Partial<RequestOp>, options: CallOptions): Promise<TxnResponse> {
    const written = writeRanges(request);
    this.#inflightWrites.add(written);
    // For each range, the newest create revision of a leasing key that is known to be ours, or 0.
    // The transaction fails if the range has a newer leasing key.
    let createRevisions = written.map((item) => this.#evict(item));
    try {
      for (;;) {
        const changed = this.#changed;
        const response = await this.#kv.txn(
          {
            compare: written.map((item, index) =>
              this.#leasingKeysCreatedBefore(item, createRevisions[index]! + 1),
            ),
            success: [request],
            failure: written.map((item) => ({ requestRange: this.#leasingKeysOf(item) })),
          },
          options,
        );
        if (response.succeeded) return response;
        const found = response.responses.map(({ responseRange }) => responseRange!.kvs);
        createRevisions = found.map((kvs) =>
          maxOf(
            kvs.map((kv) => kv.createRevision),
            0,
          ),
        );
        const others = found.flat().filter(({ lease }) => lease !== this.#session?.lease);
        // If all the leasing keys are ours, retry with their create revisions.
        if (others.length === 0) continue;
        // Some of these revisions belong to other proxies, so the retry must not accept them.
        createRevisions.fill(0);
        for (const item of others) await this.#revoke(item, options);
        await Promise.race([changed, delay(this.#upstream.clock, RECHECK_MS)]);
      }
    } catch (error) {
      const isRejected = error instanceof RpcError && !isOutcomeUnknown(error);
      // A delayed transaction would accept our leasing keys, and could change a cached value.
      if (!isRejected && createRevisions.some((revision) => revision > 0)) {
        void this.close();
        this.#watcher?.close();
      }
      throw error;
    } finally {
      this.#inflightWrites.delete(written);
      // Reads that overlapped with the write may have cached the old values.
      for (const item of written) this.#evict(item);
    }
  }

  /** Evicts the cached values. For a single key, returns our leasing key's create revision or 0. */
  #evict(written: WriteRange): number {
    if (written.rangeEnd.length === 0) {
      const name = latin1(written.key);
      const createRevision = this.#cache.get(name)?.createRevision ?? 0;
      if (createRevision === 0) this.#cache.delete(name);
      else this.#cache.set(name, { createRevision, response: undefined, isReading: false });
      return createRevision;
    }
    for (const name of this.#cache.keys()) if (isInRange(name, written)) this.#cache.delete(name);
    return 0;
  }

  /** Returns a compare that holds if the range's leasing keys all predate `createRevision`. */
  #leasingKeysCreatedBefore(written: WriteRange, createRevision: number): CompareInit {
    const { LESS } = CompareResult;
    const { CREATE } = CompareTarget;
    return { result: LESS, target: CREATE, createRevision, ...this.#leasingKeysOf(written) };
  }

  async #revoke(leasingKey: KeyValue, options: CallOptions): Promise<void> {
    if (utf8(leasingKey.value) === REVOKE) return;
    const { key, createRevision } = leasingKey;
    const { EQUAL } = CompareResult;
    const put = { key, value: Buffer.from(REVOKE), ignoreLease: true };
    await this.#kv.txn(
      {
        compare: [{ result: EQUAL, target: CompareTarget.CREATE, key, createRevision }],
        success: [{ requestPut: put }],
      },
      options,
    );
  }

  /**
   * Watches the leasing keys. When another proxy sets one that we own to "REVOKE", evicts the
   * cached value and deletes the leasing key. Also wakes the writes that wait for a leasing key to
   * change.
   */
  async #watchRevocations(watcher: Watcher): Promise<void> {
    const key = this.#leasingKeyOf("");
    for await (const { events } of watcher) {
      for (const { type, kv } of events) {
        const name = this.#namespace + latin1(kv!.key, key.length, kv!.key.length);
        const isRevoked = utf8(kv!.value) === REVOKE && kv!.lease === this.#session?.lease;
        if (isRevoked || type === EventType.DELETE) this.#cache.delete(name);
        if (!isRevoked) continue;
        this.#recentRevocations.add(name, this.#upstream.clock.monotonicMs());
        await this.#release(kv!);
      }
      const resolveChanged = this.#resolveChanged;
      this.#resetChangePromise();
      resolveChanged();
    }
  }

  async #release({ key, createRevision }: KeyValue): Promise<void> {
    const { EQUAL } = CompareResult;
    const compare = [{ result: EQUAL, target: CompareTarget.CREATE, key, createRevision }];
    const success = [{ requestDeleteRange: { key } }];
    while (!this.#upstream.closing.aborted) {
      try {
        await this.#kv.txn({ compare, success }, { idempotent: true });
        return;
      } catch (error) {
        this.#log.warn("failed to release a leasing key", { key: utf8(key), error });
        await delay(this.#upstream.clock, RETRY_MS);
      }
    }
  }

  #resetChangePromise(): void {
    this.#changed = new Promise((resolve) => {
      this.#resolveChanged = resolve;
    });
  }

  /** Returns the leasing key for a key given as a Latin-1 string. */
  #leasingKeyOf(name: string): Uint8Array {
    const relative = name.slice(this.#namespace.length);
    return Buffer.from(this.#namespace + this.#prefix + relative, "latin1");
  }

  #leasingKeysOf({ key, rangeEnd }: WriteRange): WriteRange {
    const of = (bytes: Uint8Array): Uint8Array => this.#leasingKeyOf(latin1(bytes));
    if (rangeEnd.length === 0) return { key: of(key), rangeEnd };
    const isUnbounded =
      Buffer.compare(rangeEnd, prefixEnd(Buffer.from(this.#namespace, "latin1"))) === 0;
    return {
      key: of(key),
      rangeEnd: isUnbounded ? prefixEnd(this.#leasingKeyOf("")) : of(rangeEnd),
    };
  }
}

function utf8(bytes: Uint8Array): string {
  return Buffer.from(bytes).toString();
}

function isInRange(name: string, { key, rangeEnd }: WriteRange): boolean {
  const from = latin1(key);
  if (rangeEnd.length === 0) return name === from;
  const end = latin1(rangeEnd);
  return name >= from && (end === "\0" || name < end);
}

/** Returns the keys that an operation writes, in any of its branches. */
function writeRanges({
  requestPut,
  requestDeleteRange,
  requestTxn,
}: Partial<RequestOp>): WriteRange[] {
  if (requestPut !== undefined) return [{ key: requestPut.key, rangeEnd: EMPTY_BYTES }];
  if (requestDeleteRange !== undefined) return [requestDeleteRange];
  return [...(requestTxn?.success ?? []), ...(requestTxn?.failure ?? [])].flatMap(writeRanges);
}
