import assert from "node:assert/strict";
import { test } from "node:test";
import { GoCases } from "../../../test/support/go-cases.ts";
import { PermissionTree } from "./permission-tree.ts";

test("adjacent ranges jointly cover a range, but ranges with a gap do not", () => {
  const ranges = new PermissionTree();
  ranges.add("a", "c");
  ranges.add("c", "e");
  ranges.add("f", "");
  assert.equal(ranges.covers("a", "e"), true);
  assert.equal(ranges.covers("b", "f"), false);
  assert.equal(ranges.covers("a", ""), false);
  assert.equal(ranges.covers("g", ""), true);
  assert.equal(ranges.has("e"), false);
  assert.equal(ranges.has("dz"), true);
  assert.equal(new PermissionTree().covers("a", "b"), false);
});

test("results match etcd's interval tree, even for inverted ranges", () => {
  const cases = new GoCases();
  const key = (): string => {
    const length = cases.next(3) + 1;
    return Array.from({ length }, () => String.fromCharCode(97 + cases.next(6))).join("");
  };
  let covered = 0;
  for (let round = 0; round < 500; round++) {
    const ranges = new PermissionTree();
    const count = cases.next(24);
    for (let i = 0; i < count; i++) {
      const [from, to] = [key(), key()];
      if (cases.next(4) === 0) ranges.add(from, `${from}\0`);
      else if (cases.next(12) === 0) ranges.add(from, "");
      else if (from < to) ranges.add(from, to);
      else if (to < from) ranges.add(to, from);
    }
    for (let i = 0; i < 40; i++) {
      const from = key();
      let to = key();
      if (cases.next(12) === 0) to = "";
      const isCovered = ranges.covers(from, to);
      if (isCovered) covered++;
      cases.record(`${isCovered}${ranges.has(from)}`);
    }
  }
  assert.deepEqual([cases.takeDigest(), covered], [2127388572, 12322]);
});
