// Logs whose checksums are valid, but whose records are inconsistent. Flipped bits never produce
// these, because the checksum fails first.

import assert from "node:assert/strict";
import { test } from "node:test";
import { SimWorld } from "../../../test/simulation/world.ts";
import { NO_SNAPSHOT, readLog } from "./read-log.ts";
import { RecordEncoder } from "./record.ts";
import { segmentName } from "./segment.ts";

type Segment = (encoder: RecordEncoder) => void;

function read(...segments: readonly Segment[]): void {
  const { disk } = new SimWorld(1).machine(1n).start();
  disk.makeDirectory("/wal");
  const encoder = new RecordEncoder(0);
  for (const [sequence, encode] of segments.entries()) {
    encoder.reset();
    encode(encoder);
    const file = disk.open(`/wal/${segmentName(sequence, sequence)}`, { mode: "create" });
    file.writeBlocking(encoder.view(), 0);
  }
  readLog(disk, "/wal", NO_SNAPSHOT);
}

function segment(memberId: number, ...indexes: readonly number[]): Segment {
  return (encoder) => {
    encoder.addCrc();
    encoder.addMetadata(Uint8Array.of(8, memberId));
    encoder.addSnapshot(NO_SNAPSHOT);
    for (const index of indexes) {
      encoder.addEntry({ type: 0, term: 1, index, data: new Uint8Array(1) });
    }
  };
}

test("a gap between entries is rejected", () => {
  read(segment(1, 1, 2, 3));
  assert.throws(() => read(segment(1, 1, 3)), /entry 3 follows entry 1/);
});

test("a segment of another member is rejected", () => {
  read(segment(1), segment(1, 1));
  assert.throws(() => read(segment(1), segment(2, 1)), /metadata differs/);
});

test("a CRC record is accepted only at the beginning of a segment", () => {
  const misplaced: Segment = (encoder) => {
    segment(1, 1)(encoder);
    encoder.addCrc();
  };
  assert.throws(() => read(misplaced), /missing or misplaced CRC record/);
});
