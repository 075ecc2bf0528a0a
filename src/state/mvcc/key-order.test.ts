import assert from "node:assert/strict";
import { test } from "node:test";
import fc from "fast-check";
import { assertWithSmallLimits } from "../../../test/support/property.ts";
import { AbbreviatedKeys } from "./key-order.ts";

/** A sorted list of keys. The base class keeps a four-byte abbreviation ("head") of each key. */
class List extends AbbreviatedKeys {
  keys: string[] = [];

  constructor() {
    super(100);
  }

  keyAt(at: number): string {
    return this.keys[at]!;
  }

  insert(key: string): void {
    const at = this.search(key, /* isUpperBound */ false);
    this.keys.splice(at, 0, key);
    this.insertHead(at, key);
  }

  remove(at: number): void {
    this.keys.splice(at, 1);
    this.removeHead(at);
  }

  replace(at: number, key: string): void {
    this.keys[at] = key;
    this.replaceHead(at, key);
  }

  truncate(size: number): void {
    this.keys.length = size;
    this.size = size;
    this.rebuildIfPrefixGrew();
  }
}

// A small alphabet that includes the extreme bytes, so that shared prefixes, equal abbreviations
// and all-ones words are common.
const text = fc.array(fc.constantFrom("\0", "a", "b", "\x7f", "\x80", "\xff"), { maxLength: 9 });
const key = fc
  .tuple(fc.constantFrom("", "/registry/pods/", "/registry/leases/", "\xff\xff\xff\xff"), text)
  .map(([prefix, rest]) => prefix + rest.join(""));

function check(list: List, probes: readonly string[]): void {
  assert.equal(list.size, list.keys.length);
  for (const probe of [...probes, ...list.keys]) {
    const below = list.keys.filter((other) => other < probe).length;
    const notAbove = list.keys.filter((other) => other <= probe).length;
    assert.equal(list.search(probe, /* isUpperBound */ false), below);
    assert.equal(list.search(probe, /* isUpperBound */ true), notAbove);
  }
}

const change = fc.oneof(
  { weight: 6, arbitrary: fc.record({ kind: fc.constant("insert" as const), key }) },
  fc.record({ kind: fc.constant("remove" as const), at: fc.nat() }),
  fc.record({ kind: fc.constant("replace" as const), key }),
  fc.record({ kind: fc.constant("truncate" as const), at: fc.nat() }),
);

test("search agrees with a linear scan after any sequence of changes", () => {
  assertWithSmallLimits(
    fc.property(fc.array(change, { maxLength: 90 }), fc.array(key), (changes, probes) => {
      const list = new List();
      for (const step of changes) {
        const { size } = list;
        if (step.kind === "insert") {
          if (!list.keys.includes(step.key)) list.insert(step.key);
        } else if (step.kind === "replace") {
          // As with the first key of a leaf in `KeyOrder`, a replacement must keep the list sorted.
          const at = list.search(step.key, /* isUpperBound */ false);
          if (at < size) list.replace(at, step.key);
        } else if (size > 0 && step.kind === "remove") list.remove(step.at % size);
        else if (size > 0) list.truncate(1 + ((step as { at: number }).at % size));
      }
      check(list, probes);
    }),
  );
});

test("search reads few full keys when all keys share a long prefix", () => {
  const list = new List();
  for (let at = 0; at < 50; at++) list.insert(`/registry/pods/default/name-${at + 100}`);
  let reads = 0;
  const keyAt = list.keyAt.bind(list);
  list.keyAt = (at) => {
    reads++;
    return keyAt(at);
  };
  for (let at = 0; at < 50; at++)
    list.search(`/registry/pods/default/name-${at + 100}`, /* isUpperBound */ false);
  assert.ok(reads <= 50 * 3, `50 searches read ${reads} keys`);
});
