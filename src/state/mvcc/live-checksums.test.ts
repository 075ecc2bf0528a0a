import assert from "node:assert/strict";
import { test } from "node:test";
import { AppliedState } from "../../../test/model/applied-state.ts";

const sumOf = ({ state }: AppliedState): number => state.mvcc.checksums.sum;

test("the sum depends on the live keys only, not on history, restarts or compactions", () => {
  const applied = new AppliedState({ compactionBatchLimit: 3 });
  const seen = new Set<number>();
  for (let i = 0; i < 300; i++) {
    if (i % 5 === 4) applied.delete(`k${i % 7}`);
    else applied.put(`k${i % 7}`, "v".repeat(i));
    seen.add(sumOf(applied));
    if (i % 50 !== 49) continue;
    assert.equal(sumOf(applied.restarted()), sumOf(applied));
    applied.compact(applied.state.mvcc.currentRevision);
    applied.finishCompaction();
    assert.equal(sumOf(applied.restarted()), sumOf(applied));
  }
  assert.ok(seen.size > 290, `${seen.size} different sums`);
  applied.delete("k", "l");
  assert.equal(sumOf(applied), 0);
});

test("the sum differs if values, keys or revisions differ", () => {
  const make = (...puts: [string, string][]): number => {
    const applied = new AppliedState();
    for (const [key, value] of puts) applied.put(key, value);
    return sumOf(applied);
  };
  const all = [
    make(["a", "1"], ["b", "2"]),
    make(["b", "2"], ["a", "1"]),
    make(["a", "2"], ["b", "1"]),
    make(["a", "1"], ["b", "3"]),
    make(["a", "1"], ["b", "2"], ["b", "2"]),
    make(["a", "1"]),
    make(["a", `${"x".repeat(100)}y`]),
    make(["a", `${"x".repeat(100)}z`]),
  ];
  assert.equal(new Set(all).size, all.length);
});

test("every byte of a long value affects the sum", () => {
  const sums = new Set<number>();
  for (let at = 0; at < 600; at++) {
    const applied = new AppliedState();
    applied.put("key", `${"a".repeat(at)}b`.padEnd(600, "a"));
    sums.add(sumOf(applied));
  }
  assert.equal(sums.size, 600);
});
