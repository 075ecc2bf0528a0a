// Fuzz targets for the WAL and the bbolt file. A fuzzer cannot guess checksums, so both targets
// compute them, which lets mutated content reach the code after the checksum verification.

import assert from "node:assert/strict";
import { crc32c } from "../../src/base/crc32c.ts";
import { MemoryDisk } from "../../src/io/memory-disk.ts";
import { Db, emptyFile } from "../../src/storage/bolt/db.ts";
import { encodeMetaPage, FREELIST_ABSENT } from "../../src/storage/bolt/meta.ts";
import { BoltError, type PageSource } from "../../src/storage/bolt/page.ts";
import { scanBucket } from "../../src/storage/bolt/scan.ts";
import { validSnapshots } from "../../src/storage/wal/log-summary.ts";
import { NO_SNAPSHOT, readLog } from "../../src/storage/wal/read-log.ts";
import { RecordType } from "../../src/storage/wal/record.ts";
import { segmentName, WalError } from "../../src/storage/wal/segment.ts";
import { encodeEntry, encodeHardState } from "../../src/wire/generated/messages/raft.ts";
import { encodeRecord, encodeSnapshot } from "../../src/wire/generated/messages/record.ts";
import { checkState } from "../support/run-storage.ts";
import { type FuzzTarget, tryParse, withSelector } from "./target.ts";

/** Turns (type, length, payload) triples into WAL frames with a valid CRC chain. */
function frameRecords(input: Uint8Array): Uint8Array {
  const frames: Uint8Array[] = [];
  let crc = 0;
  for (let offset = 0; offset + 1 < input.length; offset += 2 + input[offset + 1]!) {
    const data = input.subarray(offset + 2, offset + 2 + input[offset + 1]!);
    crc = crc32c(data, 0, data.length, crc);
    const record = encodeRecord({ type: input[offset]!, crc, data });
    const padding = -record.length & 7;
    const frame = Buffer.alloc(8 + record.length + padding);
    frame.writeUInt32LE(record.length);
    frame[7] = padding && 0x80 | padding;
    frame.set(record, 8);
    frames.push(frame);
  }
  return Buffer.concat(frames);
}

/** Input: a zero byte and a raw segment, or a nonzero byte and the triples for `frameRecords`. */
export const wal: FuzzTarget = {
  seeds() {
    const records: [RecordType, Uint8Array][] = [
      [RecordType.Crc, new Uint8Array(0)],
      [RecordType.Metadata, Uint8Array.of(8, 1, 16, 2)],
      [RecordType.Snapshot, encodeSnapshot({ index: 0, term: 0 })],
      [RecordType.Entry, encodeEntry({ term: 1, index: 1, data: Buffer.from("first") })],
      [RecordType.Entry, encodeEntry({ term: 1, index: 2, data: Buffer.from("replaced") })],
      [RecordType.Entry, encodeEntry({ term: 2, index: 2, data: Buffer.from("second") })],
      [RecordType.State, encodeHardState({ term: 2, vote: 1n, commit: 2 })],
      [RecordType.Snapshot, encodeSnapshot({ index: 2, term: 2, confState: { voters: [1n] } })],
    ];
    const triples = Buffer.concat(
      records.map(([type, data]) => Buffer.of(type, data.length, ...data)),
    );
    return [withSelector(1, triples), withSelector(0, frameRecords(triples), new Uint8Array(64))];
  },
  run(input) {
    const disk = new MemoryDisk();
    disk.makeDirectory("/wal");
    const file = disk.open(`/wal/${segmentName(0, 0)}`, { mode: "create" });
    file.writeBlocking(input[0] ? frameRecords(input.subarray(1)) : input.subarray(1), 0);
    file.close();
    const snapshots = tryParse(WalError, () => validSnapshots(disk, "/wal")) ?? [];
    for (const from of [NO_SNAPSHOT, ...snapshots.slice(-1)]) {
      const contents = tryParse(WalError, () => readLog(disk, "/wal", from).contents);
      for (const [position, { index }] of contents?.entries.entries() ?? []) {
        assert.equal(index, contents!.base.index + 1 + position, "the entries have a gap");
      }
    }
  },
};

/** The smallest page size, so that short inputs make trees of several levels. */
const PAGE_SIZE = 1024;
const PAGE_COUNT = 16;

/** A database file in memory. */
class BoltFile implements PageSource {
  readonly bytes = new Uint8Array(PAGE_COUNT * PAGE_SIZE);

  sizeBytes(): number {
    return this.bytes.length;
  }

  read(target: Uint8Array, position: number): number {
    const part = this.bytes.subarray(position, position + target.length);
    target.set(part);
    return part.length;
  }

  /** Commits a transaction that puts `count` keys into a bucket. */
  put(db: Db, bucket: string, count: number): void {
    const tx = db.begin();
    for (let index = 0; index < count; index++) {
      const valueSize = index === 3 ? PAGE_SIZE : 30;
      tx.bucket(bucket).put(Buffer.alloc(4 + valueSize, 65 + index), 0, 4, valueSize);
    }
    tx.rebalance();
    const { runs, metaPage, metaPosition } = tx.spill();
    for (const { page, bytes } of runs) this.bytes.set(bytes, page * PAGE_SIZE);
    this.bytes.set(metaPage, metaPosition);
    db.publish(tx);
  }
}

function readAll(db: Db): true {
  for (const name of db.view.bucketNames()) {
    const bucket = db.view.bucket(name);
    if (bucket === undefined) continue;
    bucket.get(Buffer.from("DDDD"));
    scanBucket(bucket, null, () => true);
  }
  return true;
}

/**
 * Input: one byte for the root's page ID, one for the freelist's (0 or 1: no freelist), then the
 * pages that follow the two meta pages.
 */
export const bbolt: FuzzTarget = {
  seeds() {
    const file = new BoltFile();
    file.bytes.set(emptyFile(PAGE_SIZE));
    const seeds = [withSelector(3, Uint8Array.of(2), file.bytes.subarray(2048, 4096))];
    const db = new Db(file);
    for (const [bucket, count] of [["meta", 2] as const, ["key", 20] as const]) {
      file.put(db, bucket, count);
      const { root, pageCount } = db.view.meta;
      const pages = file.bytes.subarray(2 * PAGE_SIZE, pageCount * PAGE_SIZE);
      seeds.push(withSelector(root, Uint8Array.of(0), pages));
    }
    return seeds;
  },
  run(input) {
    const file = new BoltFile();
    const pageCount = Math.min(PAGE_COUNT, 2 + Math.ceil((input.length - 2) / PAGE_SIZE));
    const [root = 0, freelistPage = 0] = input;
    if (root < 2 || root >= pageCount || freelistPage >= pageCount) return;
    const freelist = freelistPage < 2 ? FREELIST_ABSENT : freelistPage;
    const meta = { pageSize: PAGE_SIZE, root, sequence: 0, freelist, pageCount, txid: 2 };
    file.bytes.set(encodeMetaPage(meta));
    file.bytes.set(input.subarray(2, 2 + (pageCount - 2) * PAGE_SIZE), 2 * PAGE_SIZE);

    const problems = checkState(file, meta);
    const db = tryParse(BoltError, () => new Db(file));
    if (db === undefined) return;
    const isReadable = tryParse(BoltError, () => readAll(db));
    if (problems.length > 0) return;
    assert.ok(isReadable, "the check passes a file that cannot be read");
  },
};
