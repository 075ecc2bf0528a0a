import assert from "node:assert/strict";
import { test } from "node:test";
import { AppliedState, bytes } from "../../../test/model/applied-state.ts";
import { CorruptionError } from "../../base/corruption-error.ts";

/** Returns the number of records from a revision on. */
function scan({ state: { mvcc } }: AppliedState, fromMain = 1, onRecord = () => {}): number {
  let count = 0;
  mvcc.scanRecords(fromMain, 0, () => {
    onRecord();
    count++;
    return true;
  });
  return count;
}

test("a scan rejects every flipped bit of puts and tombstones, and reports it", () => {
  let reportCount = 0;
  const s = new AppliedState({ onCorruption: () => reportCount++ });
  // One bit turns each of these keys into the other.
  for (const key of ["b", "c"]) s.put(key, "old");
  s.delete("b", "d");
  for (const key of ["b", "c"]) s.put(key, "new");
  s.delete("c");
  const records: Uint8Array[] = [];
  s.store.scanRecords(1, 0, (_main, _sub, _tombstone, buffer, start, end) => {
    return records.push(buffer.subarray(start, end)) > 0;
  });
  let flipCount = 0;
  for (const record of records) {
    for (let bit = 0; bit < 8 * record.length; bit++, flipCount++) {
      record[bit >> 3]! ^= 1 << (bit & 7);
      assert.throws(() => scan(s), CorruptionError);
      record[bit >> 3]! ^= 1 << (bit & 7);
    }
  }
  assert.equal(reportCount, flipCount);
  assert.equal(scan(s), 7);
});

const put = (key: string) => ({ requestPut: { key: bytes(key), value: bytes("v") } });

function lose(s: AppliedState, main: number, sub: number, tombstone = false): void {
  s.store.deleteRecord(main, sub, tombstone, /* checksum */ 0);
}

/** Writes revisions 2 to 7, which have 1, 1, 3, 1, 2 and 3 records. The last three are deletes. */
function writeHistory(s: AppliedState): void {
  for (const key of ["a", "b"]) s.put(key, "v");
  s.txn({ success: ["x", "y", "z"].map(put) });
  s.put("x", "v");
  s.txn({ success: ["y", "a"].map(put) });
  s.delete("x", "zz");
}

for (const isRestarted of [false, true]) {
  const when = isRestarted ? "before" : "since";
  test(`a scan reports any lost record that was written ${when} startup, and passes on no later one`, () => {
    const records = [1, 1, 3, 1, 2, 3].flatMap((count, at) =>
      Array.from({ length: count }, (_, sub) => [2 + at, sub] as const),
    );
    for (const [earlierCount, [main, sub]] of records.entries()) {
      let reportCount = 0;
      const options = { onCorruption: () => reportCount++ };
      let s = new AppliedState(options);
      writeHistory(s);
      if (isRestarted) s = s.restarted(options);
      assert.equal(scan(s), records.length);
      lose(s, main, sub, /* tombstone */ main === 7);
      let visitCount = 0;
      assert.throws(() => scan(s, 1, () => void visitCount++), CorruptionError, `${main}.${sub}`);
      assert.equal(visitCount, earlierCount);
      assert.equal(reportCount, 1);
      // A scan that begins after the gap does not need the record.
      assert.equal(scan(s, main + 1), records.filter(([later]) => later > main).length);
    }
  });
}

test("a scan reports the lost end of a large transaction, even after a compaction", () => {
  const written = new AppliedState();
  for (let at = 0; at < 300; at++) written.put(`k${at}`, "v");
  written.txn({ success: ["x", "y"].map(put) });
  written.delete("k", "l");
  written.compact(302);
  written.finishCompaction();
  for (const s of [written.restarted(), written]) {
    assert.equal(scan(s, 303), 300);
    lose(s, 303, 299, /* tombstone */ true);
    assert.throws(() => scan(s, 303), CorruptionError);
  }
});

for (const isRestarted of [false, true]) {
  const when = isRestarted ? "after a restart" : "without a restart";
  test(`a scan reports any lost record of the compact revision, ${when}`, () => {
    for (const [main, count] of [
      [3, 1],
      [4, 3],
      [7, 3],
    ] as const) {
      for (let sub = 0; sub < count; sub++) {
        let s = new AppliedState();
        writeHistory(s);
        s.compact(main);
        s.finishCompaction();
        if (isRestarted) s = s.restarted();
        assert.ok(scan(s, main) >= count);
        lose(s, main, sub, /* tombstone */ main === 7);
        let visitCount = 0;
        assert.throws(() => scan(s, main, () => void visitCount++), CorruptionError);
        assert.equal(visitCount, sub);
      }
    }
  });

  test(`a put that its own transaction has superseded is compacted, not lost, ${when}`, () => {
    let s = new AppliedState();
    // As in etcd, the check for duplicate keys overlooks a range without an end.
    const requestDeleteRange = { key: bytes("b"), rangeEnd: bytes("\0") };
    s.txn({ success: [put("a"), put("b"), { requestDeleteRange }] });
    s.compact(2);
    s.finishCompaction();
    if (isRestarted) s = s.restarted();
    assert.equal(scan(s, 2), 2);
    lose(s, 2, 2, /* tombstone */ true);
    assert.throws(() => scan(s, 2), CorruptionError);
  });
}

test("tombstones that an older etcd has dropped at the compact revision are not lost", () => {
  const compacted = new AppliedState();
  compacted.put("a", "v");
  compacted.txn({ success: [{ requestDeleteRange: { key: bytes("a") } }, put("b")] });
  compacted.compact(3);
  compacted.finishCompaction();
  lose(compacted, 3, 0, /* tombstone */ true);
  const s = compacted.restarted();
  assert.equal(scan(s, 3), 1);
  lose(s, 3, 1);
  assert.throws(() => scan(s, 3), CorruptionError);
});

test("gaps that a file has at startup are accepted, because etcd serves such a file", () => {
  for (const [main, sub] of [
    [3, 0],
    [4, 0],
    [4, 1],
    [4, 2],
  ] as const) {
    const edited = new AppliedState();
    writeHistory(edited);
    lose(edited, main, sub);
    const s = edited.restarted();
    s.txn({ success: ["e", "f"].map(put) });
    assert.equal(scan(s), 12);
    lose(s, 8, 1);
    assert.throws(() => scan(s), CorruptionError);
  }
});

test("scanning a key's whole history takes linear time, between writes and compactions", () => {
  const s = new AppliedState();
  const { mvcc } = s.state;
  const write = (count: number): void => {
    for (let at = 0; at < count; at++) {
      if (at % 100 === 50) s.delete("hot");
      else s.txn({ success: [{ requestPut: { key: bytes("hot"), value: bytes(`${at}`) } }] });
    }
  };
  const check = (fromMain: number): void => {
    let walked = 0;
    const count = scan(s, fromMain, () => {
      walked += mvcc.index.history.visitedNodeCount;
    });
    assert.equal(count, mvcc.currentRevision - fromMain + 1);
    assert.ok(walked < 20 * count, `${count} records took ${walked} steps`);
  };
  write(4000);
  check(3000);
  check(2);
  write(1000);
  check(2);
  s.compact(2500);
  s.finishCompaction();
  // These revisions reuse the list nodes that the compaction has freed.
  write(3000);
  check(2500);
});
