import assert from "node:assert/strict";
import { test } from "node:test";
import { GoCases } from "../../../test/support/go-cases.ts";
import { readTextFile } from "../../../test/support/repository.ts";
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
  // The results were recorded by test/compat/permission-tree/record.go, which explains the format.
  const lines = readTextFile("test/compat/permission-tree/results.txt").text.trimEnd().split("\n");
  assert.equal(lines.join("").length, 20_000);
  for (const [index, digits] of lines.entries()) {
    const added: [from: string, to: string][] = [];
    const count = cases.next(24);
    for (let i = 0; i < count; i++) {
      const [from, to] = [key(), key()];
      if (cases.next(4) === 0) added.push([from, `${from}\0`]);
      else if (cases.next(12) === 0) added.push([from, ""]);
      else if (from < to) added.push([from, to]);
      else if (to < from) added.push([to, from]);
    }
    const ranges = new PermissionTree();
    for (const [from, to] of added) ranges.add(from, to);
    const tree = `tree ${index + 1}, after adding ${JSON.stringify(added)}`;
    for (const digit of Array.from(digits, Number)) {
      const from = key();
      let to = key();
      if (cases.next(12) === 0) to = "";
      const [covers, has] = [(digit & 2) !== 0, (digit & 1) !== 0];
      assert.equal(
        ranges.covers(from, to),
        covers,
        `covers("${from}", "${to}") must be ${covers} in ${tree}`,
      );
      assert.equal(ranges.has(from), has, `has("${from}") must be ${has} in ${tree}`);
    }
  }
});
