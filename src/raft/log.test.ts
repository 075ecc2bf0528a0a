import assert from "node:assert/strict";
import test from "node:test";
import fc from "fast-check";
import { assertWithSmallLimits } from "../../test/support/property.ts";
import { InvariantError } from "../base/assert.ts";
import { encodeEntry } from "../wire/generated/messages/raft.ts";
import { encodedEntryBytes, RaftLog } from "./log.ts";
import { type ConfState, type Entry, EntryType } from "./ready.ts";
import { UNKNOWN_TERM } from "./term-history.ts";

const confState: ConfState = {
  voters: [1n],
  learners: [],
  votersOutgoing: [],
  learnersNext: [],
  autoLeave: false,
};

function entry(term: number, index: number, bytes = 0): Entry {
  return { term, index, type: EntryType.Normal, data: new Uint8Array(bytes) };
}

/** Returns entries with the given terms, starting at index `first`. */
function entries(first: number, terms: readonly number[]): Entry[] {
  return terms.map((term, i) => entry(term, first + i));
}

/** Returns a log with entries of the given terms, after a snapshot at `index` and `term`. */
function logOf(terms: readonly number[], index = 0, term = 0): RaftLog {
  return new RaftLog({ index, term, confState }, entries(index + 1, terms));
}

function termsOf(log: RaftLog): number[] {
  return log.slice(log.first, log.last, Number.POSITIVE_INFINITY).map((item) => item.term);
}

test("terms are available from the compaction boundary to the last index", () => {
  const log = logOf([2, 2, 3], 5, 1);
  assert.deepEqual(
    [4, 5, 6, 7, 8, 9].map((index) => log.term(index)),
    [UNKNOWN_TERM, 1, 2, 2, 3, UNKNOWN_TERM],
  );
  assert.equal(log.first, 6);
  assert.equal(log.last, 8);
  assert.equal(logOf([]).lastTerm, 0);
});

test("logs are compared by their last term first, then by their length", () => {
  const log = logOf([1, 2, 2]);
  for (const [term, index, isUpToDate] of [
    [1, 9, false],
    [2, 2, false],
    [2, 3, true],
    [2, 4, true],
    [3, 1, true],
  ] as const) {
    assert.equal(log.isUpToDate(term, index), isUpToDate, `${term}/${index}`);
  }
});

test("a committed entry is never replaced", () => {
  const log = logOf([1, 1, 1]);
  log.commitTo(2);
  assert.throws(() => log.merge(entries(2, [2])), InvariantError);
  log.merge(entries(3, [2]));
  assert.deepEqual(termsOf(log), [1, 1, 2]);
});

test("a commit index beyond the log is fatal", () => {
  assert.throws(() => logOf([1]).commitTo(2), InvariantError);
});

test("a completed write does not mark a replaced entry as stable", () => {
  const log = logOf([1]);
  log.append(entry(2, 2));
  log.persisting = 2;
  log.merge(entries(2, [3]));
  assert.equal(log.persisting, 1);
  log.stableTo(2, 2);
  assert.equal(log.stable, 1);
  log.stableTo(3, 2);
  assert.equal(log.stable, 2);
});

test("a slice ends at the byte limit, but has at least one entry", () => {
  const log = new RaftLog({ index: 0, term: 0, confState }, [
    entry(1, 1, 100),
    entry(1, 2, 100),
    entry(1, 3, 100),
  ]);
  const size = encodedEntryBytes(entry(1, 1, 100));
  const count = (maxBytes: number) => log.slice(1, 3, maxBytes).length;
  assert.deepEqual(
    [0, size, size * 2 - 1, size * 2, size * 3, Number.POSITIVE_INFINITY].map(count),
    [1, 1, 1, 2, 3, 3],
  );
  assert.deepEqual(log.slice(2, 1, 0), []);
});

test("compactIndexForSize finds the longest suffix within a memory limit", () => {
  const sizes = [0, 5000, 1000, 9000, 2000, 0];
  const log = new RaftLog(
    { index: 10, term: 1, confState },
    sizes.map((size, i) => entry(1, 11 + i, size)),
  );
  // Each entry has 200 bytes of overhead.
  const limits = [0, 200, 2400, 11_600, 13_000, 20_000];
  const found = limits.map((maxBytes) => log.compactIndexForSize(0, 16, maxBytes));
  assert.deepEqual(found, [16, 15, 14, 13, 12, 10]);
  assert.equal(log.compactIndexForSize(13, 16, 1e6), 13, "the result is at least `from`");
  assert.equal(log.compactIndexForSize(0, 14, 100), 14, "the result is at most `to`");
});

test("the computed entry size equals the encoded size", () => {
  const termOrIndex = fc.oneof(fc.nat(300), fc.maxSafeNat());
  assertWithSmallLimits(
    fc.property(
      termOrIndex,
      termOrIndex,
      fc.nat(300),
      fc.constantFrom(0, 1, 2),
      (term, index, bytes, type) => {
        const item: Entry = { term, index, type: type as EntryType, data: new Uint8Array(bytes) };
        const given = { term, index, type: type === 0 ? undefined : item.type };
        const data = bytes === 0 ? undefined : item.data;
        assert.equal(encodedEntryBytes(item), encodeEntry({ ...given, data }).length);
      },
    ),
  );
});

test("a snapshot needs applied entries and a higher index, and compaction needs a snapshot", () => {
  const log = logOf([1, 1, 2, 2]);
  log.commitTo(4);
  assert.throws(() => log.createSnapshot(3, confState), InvariantError);
  log.applying = 3;
  assert.throws(() => log.compact(2), InvariantError);
  assert.equal(log.createSnapshot(3, confState), true);
  assert.deepEqual(log.snapshot, { index: 3, term: 2, confState });
  assert.equal(log.createSnapshot(3, confState), false);
  assert.equal(log.createSnapshot(2, confState), false);
  assert.equal(log.compact(2), true);
  assert.equal(log.compact(2), false);
  assert.equal(log.first, 3);
  assert.equal(log.term(2), 1);
  assert.equal(log.term(1), UNKNOWN_TERM);
  assert.throws(() => log.compact(4), InvariantError);
});

test("an incoming snapshot clears the log and stays pending until the newest is applied", () => {
  const log = logOf([1, 1, 1]);
  const receiveSnapshot = (index: number) => {
    const metadata = { index, term: 2, confState };
    log.restore({ data: new Uint8Array(0), metadata }, metadata);
  };
  receiveSnapshot(9);
  assert.deepEqual([log.first, log.last, log.commit, log.lastTerm], [10, 9, 9, 2]);
  log.append(entry(2, 10));
  log.commitTo(10);
  assert.equal(log.hasCommittedToApply(), false);
  receiveSnapshot(20);
  log.snapshotApplied(9);
  assert.equal(log.pendingSnapshot?.metadata?.index, 20);
  log.snapshotApplied(20);
  assert.equal(log.pendingSnapshot, undefined);
  assert.equal(log.applied, 20);
  const old = { index: 20, term: 2, confState };
  assert.throws(() => log.restore({ data: new Uint8Array(0), metadata: old }, old), InvariantError);
});

interface LogModel {
  offset: number;
  offsetTerm: number;
  terms: number[];
}

const action = fc.oneof(
  fc.record({ kind: fc.constant("append" as const), count: fc.nat(40), newer: fc.nat(1) }),
  fc.record({
    kind: fc.constant("merge" as const),
    back: fc.nat(30),
    same: fc.nat(20),
    count: fc.nat(20),
  }),
  fc.record({ kind: fc.constant("compact" as const), percent: fc.nat(100) }),
);

/** Returns entries that repeat part of the log and then differ from it or extend it. */
function overlapping(
  model: LogModel,
  item: { back: number; same: number; count: number },
): Entry[] {
  const last = model.offset + model.terms.length;
  const first = Math.max(model.offset + 1, last + 1 - item.back);
  const known = model.terms.slice(first - model.offset - 1).slice(0, item.same);
  const newTerm = (model.terms.at(-1) ?? model.offsetTerm) + 1;
  const repeatsWholeTail = first + known.length > last;
  const fresh = new Array<number>(item.count).fill(newTerm);
  return entries(first, repeatsWholeTail || item.count > 0 ? [...known, ...fresh] : known);
}

test("append, merge and compact have the same effect as on an array", () => {
  assertWithSmallLimits(
    fc.property(fc.array(action, { maxLength: 60 }), (actions) => {
      const log = logOf([]);
      const model: LogModel = { offset: 0, offsetTerm: 0, terms: [] };
      for (const item of actions) {
        const last = model.offset + model.terms.length;
        if (item.kind === "append") {
          const term = (model.terms.at(-1) ?? model.offsetTerm) + item.newer;
          for (let i = 1; i <= item.count; i++) log.append(entry(term, last + i));
          model.terms.push(...new Array<number>(item.count).fill(term));
        } else if (item.kind === "merge") {
          const incoming = overlapping(model, item);
          log.merge(incoming);
          const differs = incoming.find(
            (given) => model.terms[given.index - model.offset - 1] !== given.term,
          );
          if (differs !== undefined) {
            model.terms.length = differs.index - model.offset - 1;
            model.terms.push(
              ...incoming.filter(({ index }) => index >= differs.index).map(({ term }) => term),
            );
          }
        } else {
          const index = model.offset + Math.floor((model.terms.length * item.percent) / 100);
          log.applying = Math.max(log.applying, index);
          log.createSnapshot(index, confState);
          assert.equal(log.compact(index), index > model.offset);
          model.offsetTerm =
            index > model.offset ? model.terms[index - model.offset - 1]! : model.offsetTerm;
          model.terms = model.terms.slice(index - model.offset);
          model.offset = index;
        }
        assert.equal(log.offset, model.offset);
        assert.equal(log.term(log.offset), model.offsetTerm);
        assert.deepEqual(termsOf(log), model.terms);
      }
    }),
  );
});

/** Terms that never decrease, as in a real log. */
const terms = fc
  .array(fc.nat(2), { maxLength: 12 })
  .map((steps) => steps.map((_, i) => 1 + steps.slice(0, i + 1).reduce((a, b) => a + b, 0)));

test("findConflictByTerm returns the same index as a linear search", () => {
  assertWithSmallLimits(
    fc.property(terms, fc.nat(14), fc.nat(14), fc.nat(12), (list, index, term, offset) => {
      const log = logOf(list);
      const compacted = Math.min(offset, list.length);
      log.applying = compacted;
      log.createSnapshot(compacted, confState);
      log.compact(compacted);
      let expected = Math.min(index, list.length);
      while (expected > 0 && expected >= compacted && list[expected - 1]! > term) expected--;
      assert.equal(log.findConflictByTerm(index, term), expected);
    }),
  );
});

test("the hints of leader and follower never skip an index at which the logs agree", () => {
  assertWithSmallLimits(
    fc.property(terms, terms, fc.nat(4), (leaderTerms, followerTerms, common) => {
      // Two logs that share a prefix and, by the Log Matching Property, differ everywhere after it.
      const shared = leaderTerms.slice(0, common);
      const from = (shared.at(-1) ?? 0) + 1;
      const leader = logOf([...shared, ...leaderTerms.slice(common).map((t) => from + t * 2)]);
      const follower = logOf([...shared, ...followerTerms.map((t) => from + t * 2 + 1)]);
      let next = leader.last;
      for (let probes = 0; !follower.matches(next, leader.term(next)); probes++) {
        const hint = follower.findConflictByTerm(next, leader.term(next));
        const term = follower.term(hint);
        const agreed = leader.findConflictByTerm(hint, term);
        assert.ok(agreed < next || hint < next, "every probe makes progress");
        assert.ok(Math.min(agreed, next) >= Math.min(shared.length, leader.last));
        next = Math.min(agreed, next - 1);
        assert.ok(probes < 30);
      }
      assert.equal(next, shared.length);
    }),
  );
});
