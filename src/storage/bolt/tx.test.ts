// @slow

import assert from "node:assert/strict";
import { test } from "node:test";
import fc from "fast-check";
import { SimRandom } from "../../../test/simulation/sim-random.ts";
import { overrideLimits } from "../../../test/support/override-limits.ts";
import { assertWithSmallLimits } from "../../../test/support/property.ts";
import { checkState } from "../../../test/support/run-storage.ts";
import { scaled } from "../../../test/support/scale.ts";
import { Db, emptyFile, type View } from "./db.ts";
import type { Span } from "./free-pages.ts";
import type { PageSource } from "./page.ts";
import { scanBucket } from "./scan.ts";
import { Shrinker } from "./shrink.ts";
import type { Tx } from "./tx.ts";

class MemoryFile implements PageSource {
  bytes: Uint8Array;

  constructor(bytes: Uint8Array) {
    this.bytes = bytes;
  }

  sizeBytes(): number {
    return this.bytes.length;
  }

  read(target: Uint8Array, position: number): number {
    const part = this.bytes.subarray(position, position + target.length);
    target.set(part);
    return part.length;
  }

  write(bytes: Uint8Array, position: number): void {
    if (position + bytes.length > this.bytes.length) {
      const grown = new Uint8Array(Math.max(position + bytes.length, this.bytes.length * 2));
      grown.set(this.bytes);
      this.bytes = grown;
    }
    this.bytes.set(bytes, position);
  }
}

class TestDb {
  readonly file: MemoryFile;
  db: Db;
  shrink: Shrinker | undefined;
  /** Called when a transaction is half written, to simulate a power failure at that point. */
  onHalfWritten: (() => void) | undefined;

  constructor(pageSize = 4096) {
    this.file = new MemoryFile(emptyFile(pageSize));
    this.db = new Db(this.file);
  }

  commit(change: (tx: Tx) => void, maxWork = 0): void {
    const tx = this.db.begin();
    change(tx);
    if (this.shrink !== undefined && maxWork > 0) for (const _ of this.shrink.step(tx, maxWork));
    tx.rebalance();
    const { runs, metaPage, metaPosition, sizeBytes } = tx.spill();
    for (const [i, { page, bytes }] of runs.entries()) {
      if (i === runs.length >> 1) this.onHalfWritten?.();
      this.file.write(bytes, page * this.db.pageSize);
    }
    assert.ok(this.file.bytes.length >= sizeBytes || runs.length === 0);
    this.file.write(metaPage, metaPosition);
    this.db.publish(tx);
    const neededBytes = this.db.neededPageCount * this.db.pageSize;
    if (neededBytes < this.file.bytes.length)
      this.file.bytes = this.file.bytes.slice(0, neededBytes);
    this.check();
  }

  /** Returns the previous state, which `Db` falls back to if the newest meta page is corrupted. */
  previousView(): View {
    const bytes = this.file.bytes.slice();
    const at = (this.db.view.meta.txid % 2) * this.db.pageSize + 16;
    bytes.fill(0, at, at + 64);
    return new Db(new MemoryFile(bytes)).view;
  }

  /** Shrinks the file as far as possible. Returns the number of transactions used. */
  shrinkToEnd(maxWork: number, repacks = false): number {
    this.shrink = new Shrinker(this.db, repacks);
    let count = 0;
    for (; !this.shrink.isDone; count++) {
      assert.ok(count < 1000, "shrinking does not end");
      this.commit(() => {}, maxWork);
    }
    this.commit(() => {});
    return count;
  }

  check(view: View = this.db.view): void {
    const free: Span[] = [];
    const isLast = view === this.db.view;
    if (isLast) this.db.freelist.forEachUnused((start, count) => free.push({ start, count }));
    assert.deepEqual(checkState(this.file, view.meta, isLast ? free : undefined), []);
    const root = isLast ? view.bucket("key")?.header.root : undefined;
    if (root) this.#checkBranches(root);
  }

  /** bbolt panics when it rebalances a node that has no sibling, but its own check allows one. */
  #checkBranches(id: number): void {
    const page = this.db.cache.page(id);
    if (page.isLeaf) return;
    assert.ok(page.count >= 2, `branch ${id} has a single child`);
    const children = Array.from({ length: page.count }, (_, at) => page.child(at));
    for (const child of children) this.#checkBranches(child);
  }

  reopen(): void {
    this.shrink = undefined;
    this.db = new Db(this.file);
  }
}

const encoder = new TextEncoder();

function put(tx: Tx, bucket: string, key: string, value: Uint8Array | string, fill?: number): void {
  const bytes = Buffer.concat([encoder.encode(key), Buffer.from(value)]);
  const keySize = encoder.encode(key).length;
  tx.bucket(bucket, fill).put(bytes, 0, keySize, bytes.length - keySize);
}

function remove(tx: Tx, bucket: string, key: string): boolean {
  const bytes = encoder.encode(key);
  return tx.bucket(bucket).delete(bytes, 0, bytes.length) !== undefined;
}

/** Returns the entries in key order. */
function content(view: View, bucket: string): Map<string, string> {
  const entries = new Map<string, string>();
  const source = view.bucket(bucket);
  if (source === undefined) return entries;
  scanBucket(source, null, (bytes, keyStart, keySize, valueSize) => {
    const valueStart = keyStart + keySize;
    const key = Buffer.from(bytes.subarray(keyStart, valueStart)).toString("latin1");
    const value = bytes.subarray(valueStart, valueStart + valueSize);
    entries.set(key, Buffer.from(value).toString("latin1"));
    return true;
  });
  return entries;
}

test("a new file is empty and valid", () => {
  const store = new TestDb();
  store.check();
  assert.deepEqual(store.db.view.bucketNames(), []);
  assert.equal(store.db.sizeBytes, 4 * 4096);
  assert.equal(store.db.view.bucket("key"), undefined);
});

test("committed entries are found, even after reopening the file", () => {
  const store = new TestDb();
  store.commit((tx) => put(tx, "meta", "a", "1"));
  store.commit((tx) => {
    put(tx, "meta", "b", "2");
    put(tx, "meta", "a", "3");
  });
  for (const round of ["before", "after"]) {
    const bucket = store.db.view.bucket("meta");
    assert.deepEqual(bucket?.get(encoder.encode("a")), encoder.encode("3"), round);
    assert.deepEqual(bucket?.get(encoder.encode("b")), encoder.encode("2"), round);
    assert.equal(bucket?.get(encoder.encode("ab")), undefined);
    store.reopen();
  }
});

test("a transaction is invisible until it is committed", () => {
  const store = new TestDb();
  store.commit((tx) => put(tx, "meta", "a", "1"));
  const tx = store.db.begin();
  put(tx, "meta", "a", "2");
  tx.rebalance();
  const { runs } = tx.spill();
  for (const { page, bytes } of runs) store.file.write(bytes, page * 4096);
  assert.deepEqual(content(store.db.view, "meta"), new Map([["a", "1"]]));
  store.reopen();
  assert.deepEqual(content(store.db.view, "meta"), new Map([["a", "1"]]));
});

test("a bucket of 1024 bytes is inline, one of 1025 is not, and it may become inline again", () => {
  const store = new TestDb();
  const isInline = () => store.db.view.bucket("b")?.header.inline !== undefined;
  const valueFor = (total: number) => new Uint8Array(total - 16 - 16 - 1);
  store.commit((tx) => put(tx, "b", "k", valueFor(1024)));
  assert.equal(isInline(), true);
  store.commit((tx) => put(tx, "b", "k", valueFor(1025)));
  assert.equal(isInline(), false);
  store.commit((tx) => put(tx, "other", "k", "v"));
  assert.equal(isInline(), false);
  store.commit((tx) => put(tx, "b", "k", valueFor(1024)));
  assert.equal(isInline(), true);
  assert.equal(content(store.db.view, "b").get("k")?.length, 1024 - 33);
});

test("values larger than a page have their own contiguous pages", () => {
  const store = new TestDb();
  const values = [1, 4000, 4096, 9000, 100_000, 1_500_000].map((size) =>
    new Uint8Array(size).fill(size),
  );
  for (let round = 0; round < 3; round++) {
    store.commit((tx) => {
      for (const [i, value] of values.entries()) put(tx, "key", `k${i}`, value);
    });
    store.reopen();
    values.forEach((value, i) => {
      assert.deepEqual(store.db.view.bucket("key")?.get(encoder.encode(`k${i}`)), value);
    });
  }
  const sizeBytes = store.db.sizeBytes;
  store.commit((tx) => {
    for (const i of values.keys()) remove(tx, "key", `k${i}`);
  });
  for (let round = 0; round < 5; round++) {
    store.commit((tx) => put(tx, "key", "k5", values[5]!));
  }
  assert.ok(store.db.sizeBytes <= sizeBytes, "freed runs are reused");
});

test("with many buckets, the root bucket becomes a tree", () => {
  const store = new TestDb();
  const names = Array.from({ length: 300 }, (_, i) => `bucket-${String(i).padStart(4, "0")}`);
  store.commit((tx) => {
    for (const name of names) put(tx, name, "name", name);
  });
  store.reopen();
  assert.deepEqual(store.db.view.bucketNames(), names);
  store.commit((tx) => put(tx, "bucket-0123", "more", "1"));
  assert.equal(content(store.db.view, "bucket-0123").size, 2);
  assert.equal(content(store.db.view, "bucket-0124").get("name"), "bucket-0124");
});

test("appending and flushing gives the same content as putting", () => {
  const store = new TestDb();
  const keyOf = (n: number) => `revision-${String(n).padStart(8, "0")}`;
  const expected = new Map<string, string>();
  let next = 0;
  for (const batch of [1, 2, 10, 500, 3, 4000, 1, 12]) {
    store.commit((tx) => {
      const tree = tx.bucket("key", 0.9);
      for (let i = 0; i < batch; i++) {
        const key = keyOf(next++);
        const value = "v".repeat((next * 37) % 700);
        expected.set(key, value);
        const bytes = Buffer.from(key + value);
        tree.append(bytes, 0, key.length, value.length);
        if (tree.isLastLeafFull && i % 50 === 0) tree.flushFullPages();
      }
    });
    assert.deepEqual(content(store.db.view, "key"), expected);
  }
  store.reopen();
  assert.deepEqual(content(store.db.view, "key"), expected);
  const used = store.db.sizeBytes - store.db.freeBytes;
  const payload = [...expected].reduce(
    (sum, [key, value]) => sum + 16 + key.length + value.length,
    0,
  );
  assert.ok(used < payload * 1.25, `${used} bytes for ${payload}`);
});

test("deleting all entries frees their pages", () => {
  for (const order of ["ascending", "descending", "mixed"]) {
    const store = new TestDb();
    const keys = Array.from({ length: 3000 }, (_, i) => `key-${String(i).padStart(6, "0")}`);
    store.commit((tx) => {
      for (const key of keys) put(tx, "key", key, "x".repeat(200));
    });
    const deletionOrder = order === "descending" ? keys.toReversed() : [...keys];
    if (order === "mixed") deletionOrder.sort((a, b) => (a[9]! + a < b[9]! + b ? -1 : 1));
    for (let i = 0; i < deletionOrder.length; i += 500) {
      store.commit((tx) => {
        for (const key of deletionOrder.slice(i, i + 500))
          assert.equal(remove(tx, "key", key), true);
        assert.equal(remove(tx, "key", "absent"), false);
      });
    }
    assert.equal(content(store.db.view, "key").size, 0);
    assert.notEqual(store.db.view.bucket("key")?.header.inline, undefined);
    store.commit((tx) => put(tx, "key", "a", "b"));
    const usedPages = (store.db.sizeBytes - store.db.freeBytes) / 4096;
    assert.ok(usedPages <= 2 + 1 + 4, `${usedPages} pages in use, order ${order}`);
  }
});

test("deleting most entries merges pages", () => {
  const store = new TestDb();
  const keyOf = (i: number) => `key-${String(i).padStart(6, "0")}`;
  store.commit((tx) => {
    for (let i = 0; i < 5000; i++) put(tx, "key", keyOf(i), "x".repeat(250), 0.9);
  });
  store.commit((tx) => {
    for (let i = 0; i < 5000; i++) if (i % 10 !== 0) remove(tx, "key", keyOf(i));
  });
  store.commit((tx) => put(tx, "meta", "a", "b"));
  assert.equal(content(store.db.view, "key").size, 500);
  const used = store.db.sizeBytes - store.db.freeBytes;
  assert.ok(used < 500 * 276 * 2.2, `${used} bytes in use`);
});

test("spilling leaves incrementally gives the same contents as a single spill", () => {
  const keyOf = (i: number) => `key-${String(i).padStart(6, "0")}`;
  const build = (maxWork: number | null) => {
    const store = new TestDb();
    store.commit((tx) => {
      for (let i = 0; i < 8000; i++) put(tx, "key", keyOf(i), "x".repeat(100));
    });
    for (const stride of [7, 2, 1]) {
      store.commit((tx) => {
        for (let i = 0; i < 8000; i += stride) {
          if (i % 3 === 0) put(tx, "key", keyOf(i), "y".repeat(300));
          else remove(tx, "key", keyOf(i));
        }
        let steps = 0;
        while (maxWork !== null && !tx.spillLeaves(maxWork)) steps++;
        if (maxWork === 10) assert.ok(steps > 3, `${steps} steps`);
      });
    }
    return content(store.db.view, "key");
  };
  const expected = build(null);
  assert.equal(expected.size, 2667);
  for (const maxWork of [1, 10, 1e9]) assert.deepEqual(build(maxWork), expected);
});

test("a tree that shrinks to one spilled leaf can still be read", () => {
  const store = new TestDb();
  store.commit((tx) => {
    for (let i = 0; i < 400; i++) put(tx, "key", `key-${1000 + i}`, "x".repeat(100));
  });
  store.commit((tx) => {
    for (let i = 1; i < 400; i++) remove(tx, "key", `key-${1000 + i}`);
    while (!tx.spillLeaves(1));
  });
  store.reopen();
  assert.deepEqual([...content(store.db.view, "key").keys()], ["key-1000"]);
});

test("a pinned state can still be read after later commits", () => {
  const store = new TestDb();
  const fill = (round: number) =>
    store.commit((tx) => {
      for (let i = 0; i < 300; i++) put(tx, "key", `k${i}`, `${round}-`.repeat(50));
    });
  fill(0);
  const pinned = store.db.pin();
  const expected = content(pinned, "key");
  for (let round = 1; round < 5; round++) fill(round);
  const grown = store.db.sizeBytes;
  for (let round = 5; round < 30; round++) fill(round);
  assert.ok(store.db.sizeBytes <= grown + 20 * 4096, "pages younger than the reader are reused");
  assert.deepEqual(content(pinned, "key"), expected);
  store.check(pinned);
  store.db.unpin(pinned);
  for (let round = 30; round < 35; round++) fill(round);
  assert.ok(store.db.sizeBytes < grown, "the file shrinks once the reader has finished");
  assert.equal(store.db.freelist.pinnedPageCount, 0);
});

test("a truncated file is rejected with its offset", () => {
  const store = new TestDb();
  store.commit((tx) => put(tx, "key", "k", new Uint8Array(20_000)));
  store.file.bytes = store.file.bytes.slice(0, store.db.sizeBytes - 1);
  const size = store.file.bytes.length;
  assert.throws(() => store.reopen(), {
    name: "BoltError",
    message: `the file is truncated at offset ${size}: its last commit has ${size + 1} bytes`,
  });
});

test("one corrupted meta page loses at most the last commit, and two are an error", () => {
  const store = new TestDb();
  store.commit((tx) => put(tx, "key", "k", "1"));
  store.commit((tx) => put(tx, "key", "k", "2"));
  const whole = store.file.bytes.slice();
  const corrupt = (...positions: number[]) => {
    store.file.bytes = whole.slice();
    for (const position of positions) store.file.bytes[position]! ^= 1;
  };
  corrupt(16 + 20);
  store.reopen();
  assert.equal(content(store.db.view, "key").get("k"), "2");
  corrupt(4096 + 16 + 20);
  store.reopen();
  assert.equal(content(store.db.view, "key").get("k"), "1");
  corrupt(16 + 20, 4096 + 16);
  assert.throws(() => store.reopen(), {
    message:
      "both meta pages are corrupted: page 0 (offset 0): checksum mismatch; " +
      "page 1 (offset 4096): not a bbolt file (magic number)",
  });
});

test("every page size is accepted, even if the first meta page is corrupted", () => {
  for (let pageSize = 1024; pageSize <= 65536; pageSize *= 2) {
    const store = new TestDb(pageSize);
    store.commit((tx) => put(tx, "key", "a", "1"));
    store.commit((tx) => {
      for (let i = 0; i < 500; i++) put(tx, "key", `k${i}`, "v".repeat(i));
    });
    store.reopen();
    assert.equal(content(store.db.view, "key").size, 501);
    store.file.bytes[20] = 0;
    store.reopen();
    assert.equal(store.db.pageSize, pageSize);
    assert.equal(content(store.db.view, "key").size, 501);
  }
});

test("a corrupted page causes an error with its ID, not a wrong result", () => {
  const store = new TestDb();
  store.commit((tx) => {
    for (let i = 0; i < 100; i++) put(tx, "key", `k${i}`, "x".repeat(100));
  });
  const root = store.db.view.bucket("key")!.header.root;
  const child = store.db.cache.page(root).child(0);
  store.file.bytes[child * 4096] = 99;
  assert.throws(() => store.reopen(), {
    message: `page ${child} (offset ${child * 4096}): header has page ID 99`,
  });
  store.file.bytes[child * 4096] = child;
  store.reopen();
  store.file.bytes[child * 4096 + 16 + 8 + 3] = 0x7f;
  assert.throws(() => content(store.db.view, "key"), /element 0 extends past the end of the page/);
});

test("shrinking moves live pages to the start of the file", () => {
  for (const [maxWork, size] of [
    [1, 100],
    [40, 100],
    [1000, 100],
    [40, 2500],
    [40, 12_000],
  ] as const) {
    const store = new TestDb();
    const expected = new Map<string, string>();
    const count = Math.min(6000, 12_000_000 / size);
    const keyOf = (i: number) => `key-${String(i).padStart(6, "0")}`;
    store.commit((tx) => {
      for (let i = 0; i < count; i++) put(tx, "key", keyOf(i), "x".repeat(size));
      for (let i = 0; i < 40; i++) put(tx, `bucket ${i}`, "k", "x".repeat(30 * i));
    });
    store.commit((tx) => {
      for (let i = 0; i < count; i++) {
        if (Math.sin(i) > 0.5) expected.set(keyOf(i), "x".repeat(size));
        else remove(tx, "key", keyOf(i));
      }
    });
    const before = store.db.sizeBytes;
    store.shrinkToEnd(maxWork);
    const { sizeBytes, freeBytes } = store.db;
    const text = `${maxWork}, ${size}: ${before} -> ${sizeBytes}, ${freeBytes} free`;
    assert.ok(freeBytes <= sizeBytes / 16 + 40 * 4096, text);
    assert.ok(sizeBytes < before / 2, text);
    assertContent(store.db.view, expected);
    store.reopen();
    assertContent(store.db.view, expected);
    assert.equal(store.db.view.bucketNames().length, 41);
  }
});

test("shrinking evacuates a region for nodes larger than any free run", () => {
  const store = new TestDb();
  const names = Array.from({ length: 3000 }, (_, i) => `key-${String(i).padStart(6, "0")}`);
  store.commit((tx) => {
    for (const name of names) put(tx, "key", name, "x".repeat(3000));
  });
  store.commit((tx) => {
    for (const i of [1, 2, 3]) put(tx, "key", `large-${i}`, "y".repeat(200_000 * i));
  });
  store.commit((tx) => {
    names.forEach((name, i) => {
      if (i % 4 !== 0) remove(tx, "key", name);
    });
  });
  store.shrinkToEnd(100);
  const { sizeBytes, freeBytes } = store.db;
  assert.ok(freeBytes < sizeBytes / 8, `${freeBytes} of ${sizeBytes} bytes are free`);
  assert.equal(content(store.db.view, "key").size, 753);
});

test("shrinking continues after a large node has moved only a short distance", () => {
  const store = new TestDb();
  const names = Array.from({ length: 3000 }, (_, i) => `key-${String(i).padStart(6, "0")}`);
  store.commit((tx) => {
    for (const name of names) put(tx, "key", name, "x".repeat(3000));
  });
  store.commit((tx) => put(tx, "key", "a-large", "y".repeat(100_000)));
  store.commit((tx) => {
    for (const [i, name] of names.entries()) if (i % 4 !== 0) remove(tx, "key", name);
  });
  store.shrinkToEnd(100);
  const { sizeBytes, freeBytes } = store.db;
  assert.ok(freeBytes < sizeBytes / 8, `${freeBytes} of ${sizeBytes} bytes are free`);
});

test("a tiny database shrinks below the 13-page quota of etcd's TestAlarm", () => {
  // The page layout depends on how the writes happen to be batched into commits.
  // Try every sequence of commits with 0 to 3 puts each.
  for (let batching = 0; batching < 4 ** scaled(3, 5); batching++) {
    const counts = [...batching.toString(4)].map(Number);
    const store = new TestDb();
    // As in a member, every commit also updates the meta bucket.
    const commit = (change: (tx: Tx) => void): void =>
      store.commit((tx) => {
        change(tx);
        put(tx, "meta", "index", String(tx.txid));
      }, 100);
    let versions = 0;
    commit((tx) => put(tx, "key", "first", "x".repeat(64)));
    for (const count of counts) {
      commit((tx) => {
        for (let i = 0; i < count; i++) put(tx, "key", `key-${100 + versions++}`, "x".repeat(4096));
      });
    }
    commit((tx) => {
      for (let i = 0; i < versions - 1; i++) remove(tx, "key", `key-${100 + i}`);
    });
    store.shrink = new Shrinker(store.db);
    while (!store.shrink.isDone) commit(() => {});
    store.shrink = undefined;
    for (let i = 0; i < 3; i++) {
      commit(() => {});
      const { pageCount } = store.db.view.meta;
      assert.ok(pageCount < 13, `${pageCount} pages after commits of ${counts} puts`);
    }
  }
});

test("the file does not shrink below a pinned state", () => {
  const store = new TestDb();
  store.commit((tx) => {
    for (let i = 0; i < 2000; i++) put(tx, "key", `key-${i}`, "x".repeat(1000));
  });
  const pinned = store.db.pin();
  const expected = content(pinned, "key");
  store.commit((tx) => {
    for (let i = 0; i < 1900; i++) remove(tx, "key", `key-${i}`);
  });
  const before = store.db.sizeBytes;
  store.shrinkToEnd(100);
  assert.deepEqual(content(pinned, "key"), expected);
  store.db.unpin(pinned);
  store.shrinkToEnd(100);
  assert.ok(store.db.sizeBytes < before / 8, `${before} -> ${store.db.sizeBytes}`);
});

interface Step {
  readonly kind: "put" | "delete" | "commit" | "reopen" | "pin" | "unpin" | "shrink";
  readonly key: number;
  readonly size: number;
}

const stepArbitrary: fc.Arbitrary<Step> = fc.record({
  kind: fc.constantFrom<Step["kind"]>(
    ...(["put", "put", "put", "put", "delete", "delete", "commit", "reopen"] as const),
    ...(["pin", "unpin", "shrink"] as const),
  ),
  key: fc.nat(400),
  size: fc.oneof(
    { weight: 8, arbitrary: fc.nat(300) },
    { weight: 2, arbitrary: fc.nat(5000) },
    { weight: 1, arbitrary: fc.nat(20_000) },
  ),
});

test("random puts, deletes, commits, pins and reopens match a Map", () => {
  const keyOf = (n: number) => `key-${n % 7}-${String(n).repeat(1 + (n % 3))}`;
  assertWithSmallLimits(
    fc.property(
      fc.constantFrom(1024, 4096),
      fc.array(stepArbitrary, { minLength: 20, maxLength: 300, size: "max" }),
      (pageSize, steps) => {
        const store = new TestDb(pageSize);
        let committed = new Map<string, string>();
        let pending: Step[] = [];
        let pins: { view: View; expected: Map<string, string> }[] = [];
        store.onHalfWritten = () => assertContent(new Db(store.file).view, committed);
        const commit = () => {
          const next = new Map(committed);
          store.commit((tx) => {
            for (const { kind, key, size } of pending) {
              const name = keyOf(key);
              if (kind === "put") {
                next.set(name, String.fromCharCode(97 + (key % 26)).repeat(size));
                put(tx, "key", name, next.get(name)!);
              } else {
                assert.equal(remove(tx, "key", name), next.delete(name));
              }
            }
            if (pending.length % 2 === 0) while (!tx.spillLeaves(3));
          }, pending.length);
          assertContent(store.previousView(), committed);
          committed = next;
          pending = [];
        };
        for (const step of steps) {
          if (step.kind === "put" || step.kind === "delete") pending.push(step);
          if (step.kind === "commit") commit();
          if (step.kind === "shrink") {
            const repacks = step.key % 2 === 0;
            if (step.size % 2 === 0) store.shrink = new Shrinker(store.db, repacks);
            else store.shrinkToEnd(1 + step.key, repacks);
          }
          if (step.kind === "pin") pins.push({ view: store.db.pin(), expected: committed });
          if (step.kind === "unpin") {
            const pin = pins.shift();
            if (pin === undefined) continue;
            assertContent(pin.view, pin.expected);
            store.db.unpin(pin.view);
          }
          if (step.kind === "reopen") {
            store.reopen();
            pins = [];
          }
          assertContent(store.db.view, committed);
        }
        commit();
        for (const { view, expected } of pins) {
          assertContent(view, expected);
          store.check(view);
        }
        assertContent(store.db.view, committed);
      },
    ),
    { numRuns: scaled(20, 60) },
  );
});

function assertContent(view: View, expected: Map<string, string>): void {
  const inOrder = [...expected].sort(([a], [b]) => (a < b ? -1 : 1));
  assert.deepEqual([...content(view, "key")], inOrder);
}

test("medium-sized values are packed two per leaf again after every second value is deleted", () => {
  const keyOf = (i: number): string => String(i).padStart(4, "0");
  for (const [valueBytes, pagesPerPair] of [
    [1950, 1],
    [5000, 3],
  ] as const) {
    const store = new TestDb();
    store.commit((tx) => {
      for (let i = 0; i < 400; i++) put(tx, "key", keyOf(i), new Uint8Array(valueBytes), 0.9);
    });
    store.commit((tx) => {
      tx.bucket("key", 0.9);
      for (let i = 0; i < 400; i += 2) remove(tx, "key", keyOf(i));
    });
    const { sizeBytes, freeBytes, pageSize } = store.db;
    const pages = (sizeBytes - freeBytes) / pageSize;
    assert.ok(pages <= 100 * pagesPerPair + 10, `${valueBytes} bytes: ${pages} pages`);
  }
});

test("shrinking ends even if each evacuation undoes the previous sweep", () => {
  overrideLimits({ HEADROOM_PAGES: 2 });
  for (const seed of [149, 599, 677]) {
    const random = new SimRandom(seed);
    const store = new TestDb(1024);
    for (let round = 0; round < 4; round++) {
      store.commit((tx) => {
        for (let count = 0; count < 5; count++) {
          put(
            tx,
            "key",
            `key${random.below(12)}`,
            "v".repeat(random.below(random.pick([300, 9000, 30_000]))),
          );
        }
      });
    }
    assert.ok(store.shrinkToEnd(1000) < 20);
  }
});

test("repacking reclaims partly empty leaves while other keys change", () => {
  const store = new TestDb();
  const keyOf = (at: number): string => `${at}`.padStart(100, "0");
  const count = 3000;
  store.commit((tx) => {
    for (let at = 0; at < count; at++)
      put(tx, "b", keyOf(at), "v".repeat(at % 500 ? 200 : 9000), 1);
  });
  store.commit((tx) => {
    for (let at = 1; at < count; at += 2) remove(tx, "b", keyOf(at));
  });
  store.shrinkToEnd(100);
  const beforeBytes = store.db.sizeBytes;
  const expected = content(store.db.view, "b");
  store.shrink = new Shrinker(store.db, /* repacks */ true);
  for (let at = 0; !store.shrink.isDone; at = (at + 334) % count) {
    store.commit((tx) => remove(tx, "b", keyOf(at)), 60);
    expected.delete(keyOf(at));
  }
  assert.deepEqual(content(store.db.view, "b"), expected);
  assert.ok(store.db.sizeBytes < 0.7 * beforeBytes, `${beforeBytes} to ${store.db.sizeBytes}`);
});

for (const valueBytes of [1400, 4200, 21_000, 200_000]) {
  test(`a repacked file of ${valueBytes}-byte values is within 2% of a fresh copy`, () => {
    const random = new SimRandom(valueBytes);
    const keys = Array.from({ length: 12e6 / valueBytes }, (_, at) => `${at}`.padStart(17, "0"));
    const deleted = new Set(keys.filter(() => random.oneIn(3)));
    const [store, copy] = [keys, keys.filter((key) => !deleted.has(key))].map((all) => {
      const db = new TestDb();
      db.commit((tx) => {
        for (const key of all) put(tx, "key", key, "v".repeat(valueBytes), 0.9);
      });
      return db;
    }) as [TestDb, TestDb];
    store.commit((tx) => {
      for (const key of deleted) remove(tx, "key", key);
    });
    store.shrinkToEnd(2048, /* repacks */ true);
    const { sizeBytes, freeBytes } = store.db;
    assert.ok(
      sizeBytes <= 1.02 * copy.db.sizeBytes + valueBytes,
      `${sizeBytes} (${freeBytes} free) against ${copy.db.sizeBytes}`,
    );
  });
}

test("shrinking a deep tree works while the same commits delete whole branches", () => {
  // Long keys on small pages give the tree four levels.
  const keyOf = (at: number): string => `${at}`.padStart(100, "0");
  for (let seed = 1; seed <= scaled(30, 300); seed++) {
    const random = new SimRandom(seed);
    const store = new TestDb(1024);
    const expected = new Map<string, string>();
    for (let at = 0; at < 600; at++)
      expected.set(keyOf(at), "v".repeat(random.oneIn(20) ? 3000 : 100));
    store.commit((tx) => {
      for (const [key, value] of expected) put(tx, "key", key, value, 0.9);
    });
    const deleteRange = (tx: Tx): void => {
      // A compaction usually deletes the oldest records.
      const from = random.oneIn(2) ? 0 : random.below(1 + expected.size);
      for (const key of [...expected.keys()].slice(from, from + random.below(200))) {
        remove(tx, "key", key);
        expected.delete(key);
      }
    };
    store.commit(deleteRange);
    store.shrink = new Shrinker(store.db, /* repacks */ random.oneIn(2));
    for (let count = 0; count < 4; count++) {
      store.commit(deleteRange, 1 + random.below(100));
      assertContent(store.db.view, expected);
    }
  }
});
