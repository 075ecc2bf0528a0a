import assert from "node:assert/strict";
import { test } from "node:test";
import { setImmediate } from "node:timers/promises";
import { heldBytes } from "../../../test/support/held-bytes.ts";
import { PageFlag } from "./page.ts";
import { PageCache, ReadAhead } from "./page-cache.ts";

const PAGE = 64;

/** Creates a file that counts its reads. Each page is filled with its ID modulo 200. */
function setUp(pages: number) {
  const bytes = new Uint8Array(pages * PAGE);
  for (let id = 0; id < pages; id++) bytes.fill(id % 200, id * PAGE, (id + 1) * PAGE);
  const source = {
    reads: 0,
    sizeBytes: () => bytes.length,
    read(target: Uint8Array, position: number): number {
      source.reads++;
      const part = bytes.subarray(position, position + target.length);
      target.set(part);
      return part.length;
    },
  };
  return { bytes, source, readAhead: new ReadAhead(source, PAGE), page: new Uint8Array(PAGE) };
}

test("sequential reads are batched, and random reads are not", () => {
  const { source, readAhead, page } = setUp(5000);
  for (let id = 10; id < 1500; id += 1 + (id % 3)) {
    assert.ok(readAhead.read(id, page));
    assert.ok(
      page.every((byte) => byte === id % 200),
      `page ${id}`,
    );
  }
  assert.ok(source.reads < 15, `${source.reads} reads`);
  source.reads = 0;
  for (const id of [900, 20, 4000, 100, 3000, 21, 2999]) {
    assert.ok(readAhead.read(id, page));
    assert.equal(page[5], id % 200);
  }
  assert.equal(source.reads, 7);
});

test("overwritten pages are reread", () => {
  const { bytes, readAhead, page } = setUp(100);
  for (let id = 0; id < 10; id++) readAhead.read(id, page);
  bytes.fill(250, 11 * PAGE, 12 * PAGE);
  readAhead.invalidate();
  assert.ok(readAhead.read(11, page));
  assert.ok(page.every((byte) => byte === 250));
});

test("reading stops at the end of the file", () => {
  const { readAhead, page } = setUp(20);
  for (let id = 0; id < 20; id++) assert.ok(readAhead.read(id, page), `page ${id}`);
  assert.equal(readAhead.read(20, page), false);
  assert.equal(readAhead.read(400, page), false);
});

const valueSize = 9000;

/** Returns a cache for a file with a leaf at each ID. A leaf has three pages and one record. */
function withOverflowLeaves(ids: readonly number[]): PageCache {
  const size = 4096;
  const file = new Uint8Array((ids.at(-1)! + 10) * size);
  // Header, element, key and value.
  for (const id of ids) {
    const view = new DataView(file.buffer, id * size);
    for (const [at, word] of [id, 0, PageFlag.leaf | (1 << 16), 2].entries()) {
      view.setUint32(4 * at, word, true);
    }
    for (const [at, word] of [0, 16, 1, valueSize].entries()) {
      view.setUint32(16 + 4 * at, word, true);
    }
    file.fill(id, id * size + 32, id * size + 33 + valueSize);
  }
  return new PageCache(
    {
      sizeBytes: () => file.length,
      read(target, position) {
        target.set(file.subarray(position, position + target.length));
        return target.length;
      },
    },
    size,
  );
}

test("large leaves use little cache, and only if they are reread soon", () => {
  const ids = Array.from({ length: 1000 }, (_, at) => 10 + 10 * at);
  const cache = withOverflowLeaves(ids);
  const cachedCount = (): number => ids.filter((id) => cache.pageIfCached(id) !== undefined).length;
  for (const id of [...ids, ...ids]) cache.transientPage(id);
  assert.equal(cachedCount(), 0);
  for (const id of ids) cache.page(id);
  assert.ok(cachedCount() > 0 && cachedCount() * valueSize < 4 << 20, `${cachedCount()} leaves`);
});

test("a leaf of several pages is cached when it is read a second time", () => {
  const cache = withOverflowLeaves([3, 10]);
  for (const isFirstRead of [true, false]) {
    for (const id of [3, 10]) {
      const page = cache.transientPage(id);
      assert.equal(cache.isTransient(page), isFirstRead);
      const start = page.keyStart(0);
      const record = page.bytes.subarray(start, start + 1 + valueSize);
      assert.ok(record.length > valueSize && record.every((byte) => byte === id));
    }
  }
});

test("evicted slabs can be garbage collected", async () => {
  // One and a half times the capacity for such leaves.
  const ids = Array.from({ length: 480 }, (_, at) => 10 + 10 * at);
  const cache = withOverflowLeaves(ids);
  const slabs = ids.map((id) => new WeakRef(cache.page(id).bytes));
  // A WeakRef keeps its target until the end of the current task.
  await setImmediate();
  heldBytes();
  const evicted = slabs.filter((_, at) => cache.pageIfCached(ids[at]!) === undefined);
  assert.ok(evicted.length > 100, `${evicted.length} leaves were evicted`);
  assert.equal(evicted.filter((slab) => slab.deref() !== undefined).length, 0);
});
