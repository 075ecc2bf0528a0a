import assert from "node:assert/strict";
import { test } from "node:test";
import fc from "fast-check";
import { assertWithSmallLimits } from "../../test/support/property.ts";
import { ChunkAllocator, RecordBatch } from "./batch.ts";

const stepsArbitrary = fc.array(
  fc.record({
    mainStep: fc.constantFrom(0, 1, 1, 1, 1, 5),
    tombstone: fc.boolean(),
    size: fc.oneof(
      { weight: 9, arbitrary: fc.nat(100) },
      { weight: 1, arbitrary: fc.constantFrom(300_000, 5000) },
    ),
    isDeleted: fc.constantFrom(false, false, false, true),
  }),
  { maxLength: 400, size: "max" },
);

test("records are found by revision and return the bytes that were written", () => {
  assertWithSmallLimits(
    fc.property(stepsArbitrary, (steps) => {
      const chunks = new ChunkAllocator();
      const batch = new RecordBatch(chunks);
      let [main, sub] = [10, 0];
      const written = steps.map(({ mainStep, ...step }) => {
        [main, sub] = mainStep === 0 ? [main, sub + 1] : [main + mainStep, 0];
        const at = batch.reserve(main, sub, step.tombstone, step.size);
        chunks.bytes.fill(main, at, at + step.size);
        return { main, sub, ...step };
      });
      for (const { main: m, sub: s, isDeleted } of written) {
        if (isDeleted) batch.deleteAt(batch.find(m, s));
      }
      assert.equal(batch.count, written.length);
      assert.equal(batch.lastRevision, written.at(-1)?.main ?? 0);
      assert.equal(batch.firstRevision, written[0]?.main ?? Infinity);
      for (const [i, record] of written.entries()) {
        assert.equal(batch.find(record.main, record.sub), i);
        assert.equal(batch.find(record.main, record.sub + 1) >= 0, isNext(written[i + 1], record));
        const keySize = record.tombstone ? 18 : 17;
        assert.equal(batch.keySizeAt(i), record.isDeleted ? 0 : keySize);
        const start = batch.startAt(i);
        assert.equal(batch.endAt(i) - start, keySize + record.size);
        const value = batch.bytesAt(i).subarray(start + keySize, batch.endAt(i));
        assert.ok(Buffer.alloc(record.size, record.main & 255).equals(value));
      }
      assert.equal(batch.find(9, 0), -1);
      assert.equal(batch.find(main + 1, 0), -1);
    }),
    { numRuns: 30 },
  );
});

test("a large batch spans several blocks", () => {
  const chunks = new ChunkAllocator();
  const batch = new RecordBatch(chunks);
  const count = 40_000;
  for (let sub = 0; sub < count; sub++) {
    const at = batch.reserve(7, sub, /* tombstone */ false, 1);
    chunks.bytes[at] = sub & 255;
  }
  assert.deepEqual([batch.count, batch.firstRevision, batch.lastRevision], [count, 7, 7]);
  for (const sub of [0, 16_383, 16_384, 32_767, 32_768, count - 1]) {
    const index = batch.find(7, sub);
    assert.deepEqual([index, batch.subAt(index), batch.keySizeAt(index)], [sub, sub, 17]);
    assert.equal(batch.bytesAt(index)[batch.endAt(index) - 1], sub & 255);
    batch.deleteAt(index);
    assert.equal(batch.keySizeAt(index), 0);
  }
  assert.equal(batch.find(7, count), -1);
});

function isNext(
  next: { main: number; sub: number } | undefined,
  record: { main: number; sub: number },
): boolean {
  return next !== undefined && next.main === record.main && next.sub === record.sub + 1;
}

test("a record with a non-increasing revision is an error", () => {
  const batch = new RecordBatch(new ChunkAllocator());
  batch.reserve(5, 1, /* tombstone */ false, 0);
  for (const [main, sub] of [
    [5, 1],
    [5, 0],
    [4, 9],
  ] as const) {
    assert.throws(
      () => batch.reserve(main, sub, /* tombstone */ false, 0),
      /record revision is not increasing/,
    );
  }
  batch.reserve(5, 2, /* tombstone */ true, 0);
});
