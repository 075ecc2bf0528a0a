import assert from "node:assert/strict";
import { test } from "node:test";
import fc from "fast-check";
import { assertWithSmallLimits } from "../../../test/support/property.ts";
import { Job } from "../../base/job.ts";
import { latin1, latin1Bytes } from "../../base/latin1.ts";
import { KeyIndex, KeyTable } from "./key-index.ts";

/** A KeyIndex paired with a reference model that maps each key to whether it is live. */
class CheckedIndex {
  readonly index = new KeyIndex({ low: 7, high: 0 });
  readonly keys = new Map<string, boolean>();
  #main = 2;

  put(key: string): void {
    const bytes = latin1Bytes(key);
    const { index } = this;
    const slot = index.findLatin1(key);
    if (slot >= 0)
      index.put(slot, this.#main++, 0, /* replacedBytes */ 1, /* replacedChecksum */ 1);
    else index.add(bytes, 0, bytes.length, index.hashOf(bytes, 0, bytes.length), this.#main++, 0);
    this.keys.set(key, true);
  }

  tombstone(key: string): void {
    const slot = this.index.findLatin1(key);
    const isDeleted = slot >= 0 && this.index.history.isLive(slot);
    if (isDeleted) this.index.tombstone(slot, this.#main++, 0, 1, 1);
    assert.equal(isDeleted, this.keys.get(key) === true);
    if (isDeleted) this.keys.set(key, false);
  }

  /** Compacts everything: dead keys are removed, live ones keep a revision. */
  compact(): void {
    const { dueKeys } = this.index;
    while (dueKeys.count > 0) {
      dueKeys.pop();
      this.index.compact(dueKeys.slot, this.#main);
    }
    for (const [key, isLive] of this.keys) if (!isLive) this.keys.delete(key);
  }

  check(ranges: readonly (readonly [string, string | undefined])[]): void {
    const { index } = this;
    const sorted = [...this.keys.keys()].sort();
    assert.equal(index.keyCount, sorted.length);
    const scratch = new Uint32Array(sorted.length + 1);
    for (const [from, to] of [["", undefined] as const, ...ranges]) {
      const expected = sorted.filter((key) => key >= from && (to === undefined || key < to));
      const count = index.collect(from, to, scratch, scratch.length);
      const found = Array.from(scratch.subarray(0, count), (slot) => index.keyOf(slot));
      assert.deepEqual(found, expected);
      const live = expected.filter((key) => this.keys.get(key));
      assert.equal(index.countLive(from, to), live.length, `live in [${from}, ${to})`);
      const liveCount = index.collectLive(from, to, scratch, scratch.length);
      const foundLive = Array.from(scratch.subarray(0, liveCount), (slot) => index.keyOf(slot));
      assert.deepEqual(foundLive, live);
      const half = expected.length >>> 1;
      assert.equal(index.collect(from, to, scratch, half), half);
    }
    for (const key of sorted) {
      const slot = index.findLatin1(key);
      assert.equal(index.keyOf(slot), key);
      assert.equal(index.history.isLive(slot), this.keys.get(key));
    }
  }
}

const name = fc.string({
  minLength: 0,
  maxLength: 3,
  unit: fc.constantFrom("a", "b", "\0", "\xff"),
});

test("KeyIndex matches a sorted list of keys", () => {
  const step = fc.record({ kind: fc.constantFrom("put", "put", "tombstone", "compact"), name });
  const range = fc.tuple(name, fc.option(name, { nil: undefined }));
  assertWithSmallLimits(
    fc.property(fc.array(step, { maxLength: 80 }), fc.array(range), (steps, ranges) => {
      const checked = new CheckedIndex();
      for (const { kind, name: key } of steps) {
        if (kind === "put") checked.put(key);
        else if (kind === "tombstone") checked.tombstone(key);
        else checked.compact();
      }
      checked.check(ranges);
    }),
    { numRuns: 200 },
  );
});

const RANGES = [
  ["key-00500", "key-01500"],
  ["key-01000", undefined],
  ["", "key-00001"],
  ["key-19999", "key-00001"],
  ["key-2", "key-9"],
] as const;

const numbered = (n: number): string => `key-${String(n).padStart(5, "0")}`;

test("leaves and groups split and merge: keys in ascending order", () => {
  const checked = new CheckedIndex();
  for (let n = 0; n < 70_000; n++) checked.put(numbered(n));
  checked.check(RANGES);
});

test("leaves and groups split and merge: keys in descending and mixed order", () => {
  const checked = new CheckedIndex();
  for (let n = 20_000; n > 0; n--) checked.put(numbered(n));
  checked.check(RANGES);
  for (let n = 0; n < 20_000; n++) checked.put(`key-${(n * 7919) % 20_011}/${n}`);
  checked.check(RANGES);
  for (let n = 0; n < 20_000; n++) if (n % 50 !== 0) checked.tombstone(numbered(n));
  checked.check(RANGES);
  checked.compact();
  checked.check(RANGES);
  for (let n = 0; n < 5000; n++) checked.put(numbered(n));
  for (let n = 100; n < 3000; n++) checked.tombstone(numbered(n));
  checked.check(RANGES);
});

test("live keys are found after whole groups of deleted keys", () => {
  const checked = new CheckedIndex();
  for (let n = 0; n < 70_000; n++) checked.put(numbered(n));
  for (let n = 0; n < 69_990; n++) if (n !== 300) checked.tombstone(numbered(n));
  checked.check([...RANGES, ["", numbered(69_995)], [numbered(301), undefined]]);
});

test("an index emptied by compaction can be filled again", () => {
  const checked = new CheckedIndex();
  for (let n = 0; n < 1000; n++) checked.put(numbered(n));
  for (let n = 0; n < 1000; n++) checked.tombstone(numbered(n));
  checked.compact();
  checked.check(RANGES);
  assert.equal(checked.index.keyCount, 0);
  for (let n = 0; n < 1000; n++) checked.put(numbered(n));
  checked.check(RANGES);
});

test("a restored index has the right key order and live counts", () => {
  for (const savesMemory of [false, true]) checkRestored(savesMemory);
});

function checkRestored(savesMemory: boolean): void {
  const index = new KeyIndex({ low: 1, high: 0 }, savesMemory);
  const names = Array.from({ length: 50_000 }, (_, n) => numbered((n * 7919) % 50_000));
  for (const [n, key] of names.entries()) {
    const bytes = latin1Bytes(key);
    const record = { main: n + 2, sub: 0, tombstone: n % 3 === 0, created: n + 2, version: 1 };
    index.restoreKey(bytes, 0, bytes.length, index.hashOf(bytes, 0, bytes.length), record);
  }
  Job.runSync(index.finishRestore());
  const slots = new Uint32Array(names.length + 1);
  assert.equal(index.collect("", undefined, slots, slots.length), names.length);
  const keys = Array.from(slots.subarray(0, names.length), (slot) => index.keyOf(slot));
  assert.deepEqual(keys, [...names].sort());
  const live = names.filter((_, n) => n % 3 !== 0);
  assert.equal(index.liveCount, live.length);
  assert.equal(
    index.countLive("key-10000", "key-20000"),
    live.filter((key) => key >= "key-10000" && key < "key-20000").length,
  );
}

const HASH_KEY = { low: 5, high: 7 };

function fakeArenaOf(keys: readonly string[]): ConstructorParameters<typeof KeyTable>[0] {
  return { equals: (slot, bytes, start, end) => keys[slot] === latin1(bytes, start, end) };
}

/** A table that hashes only the last byte, so that many keys collide. */
class CollidingTable extends KeyTable {
  override hash(bytes: Uint8Array, start: number, end: number): number {
    return end === start ? 0 : bytes[end - 1]! & 3;
  }
}

test("KeyTable finds exactly the inserted keys, even if their hashes collide", () => {
  const name = fc.string({ maxLength: 4, unit: fc.constantFrom("a", "b", "c", "\0", "\xff") });
  const steps = fc.array(fc.record({ name, isRemoval: fc.boolean() }), { maxLength: 200 });
  for (const Table of [KeyTable, CollidingTable]) {
    assertWithSmallLimits(
      fc.property(steps, (all) => {
        const keys: string[] = [];
        const table = new Table(fakeArenaOf(keys), HASH_KEY);
        const slotOf = new Map<string, number>();
        for (const { name: key, isRemoval } of all) {
          const known = slotOf.get(key);
          if (isRemoval && known !== undefined) {
            table.remove(table.hashText(key), known);
            slotOf.delete(key);
          } else if (!isRemoval && known === undefined) {
            const slot = keys.push(key) - 1;
            table.insert(table.hashText(key), slot);
            slotOf.set(key, slot);
          }
        }
        for (const key of keys) assert.equal(table.findLatin1(key), slotOf.get(key) ?? -1);
      }),
    );
  }
});

test("KeyTable finds a key by byte range and distinguishes keys by length", () => {
  const keys = ["", "a", "ab", "abc", "abcd", "abcde", `${"x".repeat(1000)}y`, "x".repeat(1000)];
  const table = new KeyTable(fakeArenaOf(keys), HASH_KEY);
  for (const [slot, key] of keys.entries()) table.insert(table.hashText(key), slot);
  for (const [slot, key] of keys.entries()) {
    const bytes = latin1Bytes(`<${key}>`);
    const hash = table.hash(bytes, 1, bytes.length - 1);
    assert.equal(hash, table.hashText(key));
    assert.equal(table.find(hash, bytes, 1, bytes.length - 1), slot);
    assert.equal(table.findLatin1(`${key}!`), -1);
  }
});

test("the hash spreads similar keys, and depends on the hash key", () => {
  const table = new KeyTable(fakeArenaOf([]), HASH_KEY);
  const other = new KeyTable(fakeArenaOf([]), { low: 6, high: 7 });
  const shards = new Set<number>();
  const cells = new Set<number>();
  for (let n = 0; n < 4096; n++) {
    const hash = table.hashText(`/registry/pods/default/pod-${n}`);
    assert.notEqual(hash, other.hashText(`/registry/pods/default/pod-${n}`));
    shards.add(hash >>> 22);
    cells.add(hash & 4095);
  }
  // With 4096 keys, we expect about 19 of 1024 shards and 1507 of 4096 cells to stay empty.
  assert.ok(shards.size > 980, `${shards.size} shards`);
  assert.ok(cells.size > 2400, `${cells.size} cells`);
});

test("the hash resists a seed-independent collision attack", () => {
  // With a multiply-and-rotate hash, flipping bit 31 of one word and bit 12 of the next cancels out
  // under every seed, which yields 2^n colliding keys of 2n words.
  const table = new KeyTable(fakeArenaOf([]), HASH_KEY);
  const hashes = new Set<number>();
  const bytes = new Uint8Array(8 * 14);
  for (let chosen = 0; chosen < 2 ** 14; chosen++) {
    for (let pair = 0; pair < 14; pair++) {
      const isFlipped = ((chosen >> pair) & 1) === 1;
      bytes[8 * pair + 3] = isFlipped ? 0x80 : 0;
      bytes[8 * pair + 5] = isFlipped ? 0x10 : 0;
    }
    hashes.add(table.hash(bytes, 0, bytes.length));
  }
  assert.ok(hashes.size > 2 ** 14 - 20, `${hashes.size} hashes of ${2 ** 14} keys`);
});
