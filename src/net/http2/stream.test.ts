// Model-based test of StreamTable against a Map, with increasing IDs and some long-lived streams.

import assert from "node:assert/strict";
import { test } from "node:test";
import { SimRandom } from "../../../test/simulation/sim-random.ts";
import { StreamTable } from "./stream.ts";

interface Stream {
  readonly id: number;
  nextInSlot: Stream | null;
}

function streamOf(id: number): Stream {
  return { id, nextInSlot: null };
}

function assertSame(table: StreamTable<Stream>, model: Map<number, Stream>, newest: number): void {
  assert.equal(table.size, model.size);
  assert.deepEqual(
    table.all().sort((a, b) => a.id - b.id),
    [...model.values()].sort((a, b) => a.id - b.id),
  );
  for (let id = Math.max(1, newest - 200); id <= newest + 2; id++) {
    assert.equal(table.get(id), model.get(id));
  }
}

for (const open of [1, 7, 10, 100, 1000]) {
  test(`the table behaves like a Map with about ${open} open streams`, () => {
    const random = new SimRandom(open);
    const table = new StreamTable<Stream>();
    const model = new Map<number, Stream>();
    let id = 1;
    for (let step = 0; step < 6000; step++) {
      if (model.size < open || (model.size < 2 * open && random.oneIn(2))) {
        const stream = streamOf(id);
        table.add(stream);
        model.set(id, stream);
        id += random.oneIn(50) ? 2 * (1 + random.below(1000)) : 2;
      } else {
        const ids = [...model.keys()];
        // Usually close the middle stream, so that a few of the oldest remain among many new
        // streams.
        const gone = ids[random.oneIn(5) ? random.below(ids.length) : ids.length >> 1]!;
        table.delete(gone);
        model.delete(gone);
        table.delete(gone);
      }
      if (step % 50 === 0) assertSame(table, model, id);
    }
    assertSame(table, model, id);
  });
}

test("the largest possible ids are accepted", () => {
  const table = new StreamTable<Stream>();
  for (const id of [1, 2 ** 31 - 1, 2 ** 31 - 3]) table.add(streamOf(id));
  table.delete(1);
  assert.deepEqual(
    [table.get(1), table.get(2 ** 31 - 1)?.id, table.size],
    [undefined, 2 ** 31 - 1, 2],
  );
});

test("lookups and removals stay fast for sequential and deliberately colliding IDs", () => {
  const count = 60_000;
  const choices = [
    (at: number) => 2 * at + 1,
    (at: number) => (at % 2 ** 14) * 2 ** 17 + 2 * (at >>> 14) + 1,
  ];
  for (const idOf of choices) {
    const table = new StreamTable<Stream>();
    let idReads = 0;
    for (let at = 0; at < count; at++) {
      const id = idOf(at);
      const stream = streamOf(id);
      const get = (): number => {
        idReads++;
        return id;
      };
      Object.defineProperty(stream, "id", { get });
      table.add(stream);
    }
    idReads = 0;
    for (let at = 0; at < count; at++) table.delete(idOf(at));
    assert.equal(table.size, 0);
    assert.ok(idReads < 20 * count, `${idReads / count} streams looked at for each one removed`);
  }
});
