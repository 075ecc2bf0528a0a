import assert from "node:assert/strict";
import { test } from "node:test";
import fc from "fast-check";
import { SEED } from "../../../test/support/seed.ts";
import { latin1, latin1Bytes } from "../../base/latin1.ts";
import { Errors } from "../../wire/errors.ts";
import { newKeyValue } from "../../wire/generated/codecs/kv.ts";
import { newResponseHeader } from "../../wire/generated/codecs/rpc.ts";
import { newRangeResponse, type RangeRequestInit } from "../../wire/generated/codecs/rpc-kv.ts";
import { SortOrder } from "../../wire/generated/enums/rpc-kv.ts";
import { Code, RpcError } from "../../wire/status.ts";
import { isUnbounded, prefixEnd, SMALLEST_KEY } from "./key-range.ts";
import { type PagedRange, type PageSource, readPages } from "./pager.ts";

const REVISION = 7;
const SIZES = { firstKeys: 1, maxKeys: 128 };

/** Serves sorted keys as etcd does. */
class FakeEtcd implements PageSource {
  readonly revisions: number[] = [];
  countedKeys = 0;
  /** What each key weighs in a page's count. */
  weight = 1;
  /** A stream fails after this many keys. */
  streamedKeys = 0;
  readonly #keys: readonly string[];

  constructor(keys: readonly string[]) {
    this.#keys = keys;
  }

  async range(request: RangeRequestInit) {
    this.revisions.push(request.revision!);
    const response = this.#read(request);
    this.countedKeys += response.count;
    return { ...response, count: response.count * this.weight };
  }

  async *rangeStream(request: RangeRequestInit) {
    assert.deepEqual([request.revision, request.sortOrder], [REVISION, SortOrder.NONE]);
    const response = this.#read(request);
    for (const kv of response.kvs.slice(0, this.streamedKeys))
      yield { ...newRangeResponse(), kvs: [kv] };
    if (response.kvs.length >= this.streamedKeys) throw new RpcError(Code.Unavailable, "lost");
    yield { ...response, kvs: [] };
  }

  #read({ key, rangeEnd, limit, sortOrder }: RangeRequestInit) {
    const indexOf = (bound: string): number => this.#keys.findLastIndex((k) => k < bound) + 1;
    const end = isUnbounded(rangeEnd!) ? undefined : indexOf(latin1(rangeEnd!));
    const names = this.#keys.slice(indexOf(latin1(key!)), end);
    if (sortOrder === SortOrder.DESCEND) names.reverse();
    const kvs = names
      .slice(0, limit || undefined)
      .map((name) => ({ ...newKeyValue(), key: latin1Bytes(name) }));
    const header = { ...newResponseHeader(), revision: REVISION };
    return { header, kvs, more: names.length > kvs.length, count: names.length };
  }
}

async function readAll(source: PageSource, prefix: string, options: Partial<PagedRange> = {}) {
  const key = prefix === "" ? SMALLEST_KEY : latin1Bytes(prefix);
  const range = { key, rangeEnd: prefixEnd(latin1Bytes(prefix)), ...options };
  const found: string[] = [];
  for await (const { kvs, revision } of readPages(source, range, SIZES)) {
    assert.equal(revision, REVISION);
    found.push(...kvs.map((kv) => latin1(kv.key)));
  }
  return found;
}

test("each key is read once and in order, wherever the stream fails or the range is narrowed", async () => {
  const unit = fc.constantFrom("\0", "\x01", "a", "\xfe", "\xff");
  const property = fc.asyncProperty(
    fc.uniqueArray(fc.string({ unit, minLength: 1, maxLength: 5 }), {
      maxLength: 200,
      size: "max",
    }),
    fc.string({ unit, maxLength: 2 }),
    fc.nat(60),
    fc.record({
      revision: fc.constantFrom(0, REVISION),
      limit: fc.option(fc.nat(100), { nil: undefined, freq: 2 }),
      isDescending: fc.boolean(),
    }),
    async (keys, prefix, streamedKeys, options) => {
      const etcd = Object.assign(new FakeEtcd(keys.sort()), { streamedKeys, weight: 2000 });
      const wanted = keys.filter((key) => key.startsWith(prefix));
      if (options.isDescending) wanted.reverse();
      assert.deepEqual(await readAll(etcd, prefix, options), wanted.slice(0, options.limit));
      assert.ok(etcd.revisions.slice(1).every((revision) => revision === REVISION));
    },
  );
  await fc.assert(property, { seed: SEED, numRuns: 300 });
});

const MANY_KEYS = Array.from({ length: 50_000 }, (_, at) => `/a/${100_000 + at}`);

test("a stream that works leaves at most one page to read", async () => {
  const etcd = Object.assign(new FakeEtcd(MANY_KEYS), { streamedKeys: Number.POSITIVE_INFINITY });
  assert.equal((await readAll(etcd, "/a/100")).length, 1000);
  assert.equal((await readAll(etcd, "/a/100", { revision: REVISION })).length, 1000);
  assert.deepEqual(etcd.revisions, [0]);
});

test("etcd does not count all remaining keys for each page", async () => {
  const etcd = new FakeEtcd(MANY_KEYS);
  assert.deepEqual(await readAll(etcd, "/a/"), MANY_KEYS);
  // Plain pagination counts each key about 200 times.
  assert.ok(etcd.countedKeys < 40 * MANY_KEYS.length, `${etcd.countedKeys}`);
});

test("an error that outlasts the stream is thrown", async (t) => {
  const etcd = new FakeEtcd(MANY_KEYS);
  t.mock.method(etcd, "range", () => Promise.reject(Errors.Compacted));
  await assert.rejects(readAll(etcd, "/a/", { revision: REVISION }), Errors.Compacted);
});
