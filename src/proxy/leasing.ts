// Serves linearizable single-key reads from a local cache, using the protocol of etcd's
// `client/v3/leasing` package. A proxy may cache a key while it owns the key's leasing key:
//
//   read     no leasing key exists ─► create it in the transaction that reads the key
//   write    another proxy owns it ─► set it to "REVOKE" and wait until it is deleted
//   revoked  ours is set to "REVOKE" ─► evict the cached value, then delete the leasing key
//
// Every write is wrapped in a transaction that fails while another proxy owns an affected leasing
// key. While one of this proxy's writes is in flight, reads of the same keys bypass the cache. If
// the proxy is partitioned, its lease expires and its leasing keys are deleted. It stops serving
// from the cache before that can happen.

import { latin1 } from "../base/latin1.ts";
import { maxOf } from "../base/lists.ts";
import type { Logger } from "../base/log.ts";
import type { CallEngine, CallOptions } from "../client/rpc/call-engine.ts";
import { prefixEnd } from "../client/rpc/key-range.ts";
import { Kv } from "../client/rpc/kv.ts";
import { Session } from "../client/rpc/session.ts";
import { Watcher } from "../client/rpc/watcher.ts";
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

const REVOKE = "REVOKE";
/** How long to leave a revoked key uncached, so that the other proxy's write can succeed. */
const REVOKED_MS = 2000;
/** How long to wait for a leasing key's delete event before retrying the write anyway. */
const LOOK_AGAIN_MS = 1000;
const RETRY_MS = 1000;
/** Cache capacity. Reads of further keys are forwarded. */
const KEYS_MAX = 10_000;

/** The keys that a request writes: `key` alone, or the range [key, rangeEnd). */
interface Written {
  readonly key: Uint8Array;
  readonly rangeEnd: Uint8Array;
}

/** A key whose leasing key this proxy owns or is acquiring. */
interface Kept {
  /** The leasing key's create revision, or 0 if it is not known yet. */
  created: number;
  /** Undefined while the value is not known. */
  response: RangeResponse | undefined;
  isReading: boolean;
}

export class Leasing {
  readonly #members: CallEngine;
  readonly #kv: Kv;
  readonly #log: Logger;
  /** The namespace and the leasing prefix, as Latin-1 strings. */
  readonly #namespace: string;
  readonly #prefix: string;
  #session: Session | undefined;
  readonly #kept = new Map<string, Kept>();
  /** When each key's leasing key was last revoked. */
  readonly #revokedMs = new Map<string, number>();
  readonly #writes = new Set<readonly Written[]>();
  #onChange: () => void = () => {};
  #changed: Promise<void> = Promise.resolve();

  constructor(members: CallEngine, namespace: string, prefix: string, log: Logger) {
    this.#members = members;
    this.#kv = new Kv(members);
    this.#log = log;
    this.#namespace = Buffer.from(namespace).toString("latin1");
    this.#prefix = Buffer.from(prefix).toString("latin1");
    this.#expectChange();
  }

  /** Runs the protocol until the upstream client is closed. */
  async run(): Promise<void> {
    const key = this.#leaseKeyOf("");
    while (!this.#members.closed.aborted) {
      const watcher = new Watcher(this.#members, { key, rangeEnd: prefixEnd(key) });
      const watchEnded = this.#watchRevocations(watcher).catch((error: unknown) => {
        this.#log.warn("failed to watch the leasing keys", { error });
      });
      try {
        this.#session = await Session.open({ caller: this.#members });
        // The cache is valid only while the watch runs. Enabling authentication ends the watch.
        await Promise.race([this.#session.lost, watchEnded]);
      } catch (error) {
        this.#log.warn("failed to create a session", { error });
      }
      watcher.close();
      void this.close();
      this.#session = undefined;
      this.#kept.clear();
      await this.#pause(RETRY_MS);
    }
  }

  /** Releases all leasing keys. */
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
        if (writtenBy({ requestTxn }).length === 0) return undefined;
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
    if (!isPlain || session === undefined || session.leftMs <= 0) return undefined;
    const name = latin1(key);
    if ([...this.#writes].some((writes) => writes.some((one) => isIn(name, one)))) return undefined;
    const known = this.#kept.get(name);
    if (known?.response !== undefined) return known.response;
    if (known?.isReading || !this.#mayKeep(name)) return undefined;
    const kept: Kept = { created: 0, response: undefined, isReading: true };
    this.#kept.set(name, kept);
    let created = 0;
    try {
      const read = await this.#acquire(key, session.lease, options);
      created = read.created;
      // If a write or revocation has replaced the entry meanwhile, this updates an orphaned object.
      kept.created = created;
      kept.response = read.response;
      return read.response;
    } finally {
      kept.isReading = false;
      if (created === 0 && this.#kept.get(name) === kept) this.#kept.delete(name);
    }
  }

  #mayKeep(name: string): boolean {
    const revokedMs = this.#revokedMs.get(name) ?? Number.NEGATIVE_INFINITY;
    if (this.#members.clock.monotonicMs() - revokedMs < REVOKED_MS) return false;
    this.#revokedMs.delete(name);
    return this.#kept.size < KEYS_MAX;
  }

  /**
   * Reads the key and creates its leasing key if none exists. `created` is the leasing key's create
   * revision if this proxy owns it, and 0 otherwise.
   */
  async #acquire(
    key: Uint8Array,
    lease: bigint,
    options: CallOptions,
  ): Promise<{ created: number; response: RangeResponse }> {
    const leaseKey = this.#leaseKeyOf(latin1(key));
    const { EQUAL } = CompareResult;
    const read = { requestRange: { key } };
    const { header, succeeded, responses } = await this.#kv.txn(
      {
        compare: [
          { result: EQUAL, target: CompareTarget.CREATE, key: leaseKey, createRevision: 0 },
          // A key with a lease is not cacheable, because it can expire without a write.
          { result: EQUAL, target: CompareTarget.LEASE, key, lease: 0n },
        ],
        success: [read, { requestPut: { key: leaseKey, lease } }],
        failure: [read, { requestRange: { key: leaseKey } }],
      },
      options,
    );
    const response = { ...responses[0]!.responseRange!, header };
    if (succeeded) return { created: header!.revision, response };
    const owner = responses[1]!.responseRange!.kvs[0];
    const isOurs = owner?.lease === lease && owner.value.length === 0;
    return { created: isOurs ? owner.createRevision : 0, response };
  }

  /** Executes the write once no other proxy owns a leasing key that it affects. */
  async #write(request: Partial<RequestOp>, options: CallOptions): Promise<TxnResponse> {
    const written = writtenBy(request);
    this.#writes.add(written);
    let created = written.map((one) => this.#forget(one));
    try {
      for (;;) {
        const changed = this.#changed;
        const response = await this.#kv.txn(
          {
            compare: written.map((one, at) => this.#compare(one, created[at]! + 1)),
            success: [request],
            failure: written.map((one) => ({ requestRange: this.#leaseKeysOf(one) })),
          },
          options,
        );
        if (response.succeeded) return response;
        const found = response.responses.map(({ responseRange }) => responseRange!.kvs);
        created = found.map((kvs) =>
          maxOf(
            kvs.map((kv) => kv.createRevision),
            0,
          ),
        );
        const others = found.flat().filter(({ lease }) => lease !== this.#session?.lease);
        if (others.length === 0) continue;
        created.fill(0);
        for (const one of others) await this.#revoke(one, options);
        await Promise.race([changed, this.#pause(LOOK_AGAIN_MS)]);
      }
    } finally {
      this.#writes.delete(written);
      // Reads that overlapped with the write may have cached the old values.
      for (const one of written) this.#forget(one);
    }
  }

  /** Evicts the cached values. For a single key, returns our leasing key's create revision or 0. */
  #forget(written: Written): number {
    if (written.rangeEnd.length === 0) {
      const name = latin1(written.key);
      const created = this.#kept.get(name)?.created ?? 0;
      if (created === 0) this.#kept.delete(name);
      else this.#kept.set(name, { created, response: undefined, isReading: false });
      return created;
    }
    for (const name of this.#kept.keys()) if (isIn(name, written)) this.#kept.delete(name);
    return 0;
  }

  #compare(written: Written, createRevision: number): CompareInit {
    const { LESS } = CompareResult;
    const { CREATE } = CompareTarget;
    return { result: LESS, target: CREATE, createRevision, ...this.#leaseKeysOf(written) };
  }

  async #revoke(leaseKey: KeyValue, options: CallOptions): Promise<void> {
    if (textOf(leaseKey.value) === REVOKE) return;
    const { key, createRevision } = leaseKey;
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

  /** Releases the leasing keys that other proxies revoke. */
  async #watchRevocations(watcher: Watcher): Promise<void> {
    const key = this.#leaseKeyOf("");
    for await (const { events } of watcher) {
      for (const { type, kv } of events) {
        const name = this.#namespace + latin1(kv!.key, key.length, kv!.key.length);
        const isRevoked = textOf(kv!.value) === REVOKE && kv!.lease === this.#session?.lease;
        if (isRevoked || type === EventType.DELETE) this.#kept.delete(name);
        if (!isRevoked) continue;
        this.#revokedMs.set(name, this.#members.clock.monotonicMs());
        await this.#giveBack(kv!);
      }
      const onChange = this.#onChange;
      this.#expectChange();
      onChange();
    }
  }

  async #giveBack({ key, createRevision }: KeyValue): Promise<void> {
    const { EQUAL } = CompareResult;
    const compare = [{ result: EQUAL, target: CompareTarget.CREATE, key, createRevision }];
    const success = [{ requestDeleteRange: { key } }];
    while (!this.#members.closed.aborted) {
      try {
        await this.#kv.txn({ compare, success }, { isRepeatable: true });
        return;
      } catch (error) {
        this.#log.warn("failed to release a leasing key", { key: textOf(key), error });
        await this.#pause(RETRY_MS);
      }
    }
  }

  #expectChange(): void {
    this.#changed = new Promise((resolve) => {
      this.#onChange = resolve;
    });
  }

  #pause(ms: number): Promise<void> {
    return new Promise((resolve) => void this.#members.clock.after(ms, resolve));
  }

  /** Returns the leasing key for a key given as a Latin-1 string. */
  #leaseKeyOf(name: string): Uint8Array {
    const own = name.slice(this.#namespace.length);
    return Buffer.from(this.#namespace + this.#prefix + own, "latin1");
  }

  #leaseKeysOf({ key, rangeEnd }: Written): Written {
    const of = (bytes: Uint8Array): Uint8Array => this.#leaseKeyOf(latin1(bytes));
    if (rangeEnd.length === 0) return { key: of(key), rangeEnd };
    const isOpen =
      Buffer.compare(rangeEnd, prefixEnd(Buffer.from(this.#namespace, "latin1"))) === 0;
    return { key: of(key), rangeEnd: isOpen ? prefixEnd(this.#leaseKeyOf("")) : of(rangeEnd) };
  }
}

function textOf(bytes: Uint8Array): string {
  return Buffer.from(bytes).toString();
}

function isIn(name: string, { key, rangeEnd }: Written): boolean {
  const from = latin1(key);
  if (rangeEnd.length === 0) return name === from;
  const end = latin1(rangeEnd);
  return name >= from && (end === "\0" || name < end);
}

/** Returns the keys that an operation writes, in any of its branches. */
function writtenBy({ requestPut, requestDeleteRange, requestTxn }: Partial<RequestOp>): Written[] {
  if (requestPut !== undefined) return [{ key: requestPut.key, rangeEnd: EMPTY_BYTES }];
  if (requestDeleteRange !== undefined) return [requestDeleteRange];
  return [...(requestTxn?.success ?? []), ...(requestTxn?.failure ?? [])].flatMap(writtenBy);
}
