import assert from "node:assert/strict";
import { test } from "node:test";
import fc from "fast-check";
import { assertWithSmallLimits } from "../../../test/support/property.ts";
import { KeyHistory } from "./key-history.ts";

// Reference model of etcd's keyIndex: a list of generations, each a list of revisions. Every
// generation but the last ends with a tombstone. The last is empty if the key does not exist.
interface Revision {
  readonly main: number;
  readonly sub: number;
}

interface Generation {
  version: number;
  created: number;
  revisions: Revision[];
}

class NaiveHistory {
  generations: Generation[] = [];

  put(revision: Revision): void {
    if (this.generations.length === 0) this.generations.push(newGeneration());
    const last = this.generations.at(-1)!;
    if (last.revisions.length === 0) last.created = revision.main;
    last.revisions.push(revision);
    last.version++;
  }

  tombstone(revision: Revision): boolean {
    const last = this.generations.at(-1);
    if (last === undefined || last.revisions.length === 0) return false;
    this.put(revision);
    this.generations.push(newGeneration());
    return true;
  }

  find(at: number): { main: number; sub: number; created: number; version: number } | undefined {
    for (let i = this.generations.length - 1; i >= 0; i--) {
      const { revisions, created, version } = this.generations[i]!;
      if (revisions.length === 0) continue;
      if (i < this.generations.length - 1 && revisions.at(-1)!.main <= at) return undefined;
      if (revisions[0]!.main > at) continue;
      for (let n = revisions.length - 1; n >= 0; n--) {
        const { main, sub } = revisions[n]!;
        if (main > at) continue;
        return { main, sub, created, version: version - (revisions.length - 1 - n) };
      }
    }
    return undefined;
  }

  /** Locates the revision that a compaction at `at` keeps. */
  search(at: number): { generation: number; position: number; isTombstone: boolean } {
    const last = this.generations.length - 1;
    let generation = 0;
    while (generation < last && this.generations[generation]!.revisions.at(-1)!.main < at) {
      generation++;
    }
    const { revisions } = this.generations[generation]!;
    const position = revisions.findLastIndex(({ main }) => main <= at);
    const isTombstone = generation < last && position === revisions.length - 1;
    return { generation, position, isTombstone };
  }

  compact(at: number): { kept: Revision | undefined; isRemoved: boolean } {
    const { generation, position } = this.search(at);
    const kept = this.generations[generation]!.revisions[position];
    if (position > 0) this.generations[generation]!.revisions.splice(0, position);
    this.generations.splice(0, generation);
    const isRemoved = this.generations.length === 1 && this.generations[0]!.revisions.length === 0;
    return { kept, isRemoved };
  }
}

function newGeneration(): Generation {
  return { version: 0, created: 0, revisions: [] };
}

const step = fc.record({
  kind: fc.constantFrom("put", "put", "put", "tombstone", "compact"),
  /** The main revision's increment. 0 continues the same transaction, except after a tombstone. */
  mainStep: fc.nat(3),
  /** For a compaction, the number of revisions to keep. */
  back: fc.nat(12),
});

test("KeyHistory matches the reference model under puts, deletes and compactions", () => {
  assertWithSmallLimits(
    fc.property(fc.array(step, { maxLength: 40 }), (steps) => {
      const history = new KeyHistory();
      history.ensureRow(0);
      history.ensureRow(1);
      const naive = new NaiveHistory();
      let main = 2;
      let sub = 0;
      let compacted = 0;
      let wasTombstone = false;
      for (const { kind, mainStep, back } of steps) {
        if (kind === "compact") {
          if (naive.generations.length === 0) continue;
          compacted = Math.max(compacted, main - back);
          const expected = naive.compact(compacted);
          assert.equal(history.compact(1, compacted), expected.isRemoved);
          assert.equal(history.foundMainRevision, expected.kept?.main ?? 0);
          if (expected.kept !== undefined)
            assert.equal(history.foundSubRevision, expected.kept.sub);
          if (!expected.isRemoved) continue;
          naive.generations = [];
          history.clear(1);
          wasTombstone = false;
          main++;
        } else {
          if (mainStep === 0 && !wasTombstone) sub++;
          else [main, sub] = [main + Math.max(1, mainStep), 0];
          wasTombstone = kind === "tombstone";
          if (kind === "put") {
            history.put(1, main, sub);
            naive.put({ main, sub });
          } else {
            assert.equal(history.tombstone(1, main, sub), naive.tombstone({ main, sub }));
          }
        }
        check(history, naive, compacted, main);
      }
    }),
    { numRuns: 1000 },
  );
});

test("reading every revision of a long history visits a bounded number of nodes for each", () => {
  const history = new KeyHistory();
  history.ensureRow(0);
  const count = 20_000;
  for (let main = 1; main <= count; main++) history.put(0, main, 0);
  let visited = 0;
  for (let main = 1; main <= count; main++) {
    assert.ok(history.find(0, main));
    assert.equal(history.foundVersion, main);
    visited += history.visitedNodeCount;
  }
  assert.ok(visited < 40 * count, `visited ${visited} nodes`);
});

function check(history: KeyHistory, naive: NaiveHistory, compacted: number, main: number): void {
  for (let at = Math.max(1, compacted); at <= main + 1; at++) {
    const expected = naive.find(at);
    const isFound = history.find(1, at);
    assert.equal(isFound, expected !== undefined, `found at ${at}`);
    if (expected !== undefined) {
      const { foundMainRevision, foundSubRevision, foundCreateRevision, foundVersion } = history;
      assert.deepEqual(
        {
          main: foundMainRevision,
          sub: foundSubRevision,
          created: foundCreateRevision,
          version: foundVersion,
        },
        expected,
      );
    }
    if (naive.generations.length === 0) continue;
    const kept = naive.search(at);
    history.findKeptByCompaction(1, at);
    assert.equal(history.foundMainRevision !== 0, kept.position >= 0, `kept at ${at}`);
    if (kept.position >= 0) assert.equal(history.foundVersion < 0, kept.isTombstone);
  }
  const expected = naive.generations.flatMap(({ revisions }) => revisions).reverse();
  const found: Revision[] = [];
  history.forEach(1, (revision, sub) => found.push({ main: revision, sub }));
  assert.deepEqual(found, expected);
  assert.equal(history.isLive(1), naive.find(main) !== undefined);
}

test("a restored key continues from its record's create revision and version", () => {
  const history = new KeyHistory();
  history.ensureRow(0);
  history.restore(0, /* main */ 40, /* sub */ 3, /* created */ 10, /* version */ 7);
  assert.equal(history.find(0, 39), false);
  assert.equal(history.find(0, 40), true);
  assert.deepEqual(
    [history.foundSubRevision, history.foundCreateRevision, history.foundVersion],
    [3, 10, 7],
  );
  history.put(0, 41, 0);
  assert.equal(history.find(0, 41), true);
  assert.deepEqual([history.foundCreateRevision, history.foundVersion], [10, 8]);
});

test("a restored tombstone means that the key does not exist", () => {
  const history = new KeyHistory();
  history.ensureRow(0);
  history.restoreTombstone(0, 40, 0);
  assert.equal(history.isLive(0), false);
  assert.equal(history.find(0, 50), false);
  assert.equal(history.find(0, 39), false);
  assert.equal(history.tombstone(0, 41, 0), false);
  history.put(0, 42, 0);
  assert.equal(history.find(0, 42), true);
  assert.deepEqual([history.foundCreateRevision, history.foundVersion], [42, 1]);
  assert.equal(history.find(0, 41), false);
});

test("a record with version 0, as `snapshot restore --bump-revision` writes it, is live", () => {
  const history = new KeyHistory();
  history.ensureRow(0);
  history.restore(0, 1000, 0, 0, 0);
  assert.equal(history.isLive(0), true);
  assert.equal(history.findNewest(0), true);
  assert.deepEqual([history.foundCreateRevision, history.foundVersion], [0, 0]);
});

test("a put throws unless its revision is newer than the key's last revision", () => {
  const history = new KeyHistory();
  history.ensureRow(0);
  history.put(0, 5, 1);
  assert.throws(() => history.put(0, 5, 1), /not newer/);
  assert.throws(() => history.put(0, 4, 9), /not newer/);
});

test("the memory of compacted revisions is reused, and released after a burst", () => {
  const history = new KeyHistory();
  history.ensureRow(0);
  let main = 1;
  /** Keeps the last 1,000 revisions, so that the history is never empty. */
  const updateAndCompact = (count: number): number => {
    for (let i = 0; i < count; i++) history.put(0, ++main, 0);
    const peakBytes = history.nodeMemoryBytes;
    history.compact(0, main - 1000);
    while (!history.reclaim(100));
    let expected = main;
    history.forEach(0, (found) => assert.equal(found, expected--));
    assert.ok(expected < main - 1000);
    return peakBytes;
  };
  const usualBytes = updateAndCompact(20_000);
  for (let round = 0; round < 5; round++) assert.equal(updateAndCompact(20_000), usualBytes);
  assert.ok(updateAndCompact(500_000) > 10 * usualBytes);
  assert.ok(history.nodeMemoryBytes < 2 * usualBytes, `${history.nodeMemoryBytes} bytes`);
  updateAndCompact(2000);
  assert.ok(history.nodeMemoryBytes < usualBytes, `${history.nodeMemoryBytes} bytes`);
});
