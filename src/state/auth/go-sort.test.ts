import assert from "node:assert/strict";
import { test } from "node:test";
import { GoCases } from "../../../test/support/go-cases.ts";
import { goSort } from "./go-sort.ts";

interface Item {
  readonly key: number;
  readonly id: number;
}

const isLess = (a: Item, b: Item): boolean => a.key < b.key;

test("items with equal keys have the same order as after Go 1.26's sort", () => {
  const cases = new GoCases();
  // Mimic granting permissions: append one item to a sorted array and sort again.
  // The expected digests are Go's results for the same pseudorandom inputs.
  for (let round = 0; round < 300; round++) {
    const keys = cases.next(30) + 1;
    const size = cases.next(120) + 1;
    const items: Item[] = [];
    for (let id = 0; id < size; id++) {
      items.push({ key: cases.next(keys), id });
      goSort(items, isLess);
      for (const item of items) cases.record(`${item.id}.`);
    }
  }
  assert.equal(cases.takeDigest(), 1852766190);

  // Various input patterns: random, ascending, descending, half ascending.
  for (let round = 0; round < 600; round++) {
    const keys = cases.next(60) + 1;
    const size = cases.next(400) + 1;
    const shape = cases.next(4);
    const items: Item[] = [];
    for (let id = 0; id < size; id++) {
      const random = cases.next(keys);
      const ascending = Math.floor((id * keys) / size);
      const key =
        shape === 1 || (shape === 3 && id % 2 === 0)
          ? ascending
          : shape === 2
            ? keys - 1 - ascending
            : random;
      items.push({ key, id });
    }
    goSort(items, isLess);
    assert.ok(items.every((item, at) => at === 0 || items[at - 1]!.key <= item.key));
    for (const item of items) cases.record(`${item.id}.`);
  }
  assert.equal(cases.takeDigest(), 3544526752);
});

test("an input that defeats quicksort is still sorted in O(n log n) comparisons", () => {
  // McIlroy, "A Killer Adversary for Quicksort": assign the keys lazily, so that each pivot is bad.
  const size = 2000;
  const keys = new Array<number>(size).fill(size);
  const items = keys.map((_, id) => id);
  // An early inversion keeps the sort from treating the input as already sorted.
  keys[1] = -1;
  let [assigned, candidate, comparisons] = [0, 0, 0];
  goSort(items, (a, b) => {
    comparisons++;
    if (keys[a] === size && keys[b] === size) keys[a === candidate ? a : b] = assigned++;
    if (keys[a] === size) candidate = a;
    else if (keys[b] === size) candidate = b;
    return keys[a]! < keys[b]!;
  });
  assert.deepEqual(
    items.map((id) => keys[id]),
    keys.toSorted((a, b) => a - b),
  );
  assert.ok(comparisons < 5 * size * Math.log2(size), `${comparisons} comparisons`);
});
