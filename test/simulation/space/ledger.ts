// An independent account of live data and history, computed from the stored records.

import type { Member } from "../../../src/server/member/member.ts";
import { decodeKeyValue } from "../../../src/wire/generated/messages/kv.ts";

const PAGE_BYTES = 4096;
/** bbolt's page header and element header have the same size. */
const HEADER_BYTES = 16;
/** Two meta pages, the small buckets, and the pages that bbolt's first commits free. */
const BASE_PAGES = 6;

interface StoredRecord {
  readonly sizeBytes: number;
  /** Undefined unless the record is a tombstone. */
  readonly deletedKey: string | undefined;
  /** The lowest compact revision that deletes the record. */
  obsoleteAt: number;
}

export class Ledger {
  liveBytes = 0;
  compactRevision = -1;
  /** Indexed by revision. */
  readonly revisions: { liveBytes: number; atMs: number }[] = [
    { liveBytes: 0, atMs: 0 },
    { liveBytes: 0, atMs: 0 },
  ];
  #records: StoredRecord[] = [];
  readonly #live = new Map<string, StoredRecord>();

  get revision(): number {
    return this.revisions.length - 1;
  }

  get historyBytes(): number {
    return this.freedBy(this.revision + 1);
  }

  /** The memory of history by the formula in the sizing guide, which ignores shared prefixes. */
  get historyMemoryBytes(): number {
    let bytes = 0;
    const deletedKeys = new Set<string>();
    for (const { obsoleteAt, deletedKey } of this.#records) {
      if (obsoleteAt < Infinity) bytes += deletedKey === undefined ? 24 : 75;
      if (deletedKey !== undefined && !this.#live.has(deletedKey)) deletedKeys.add(deletedKey);
    }
    for (const key of deletedKeys) bytes += key.length;
    return bytes;
  }

  /** Adds the next revision, which `member` has just applied. */
  append(member: Member, atMs: number): void {
    member.backend.scanRecords(
      this.revision + 1,
      0,
      (main, _sub, isTombstone, bytes, start, end) => {
        const key = Buffer.from(decodeKeyValue(bytes.subarray(start, end)).key).toString();
        const previous = this.#live.get(key);
        if (previous !== undefined) {
          previous.obsoleteAt = main;
          this.liveBytes -= previous.sizeBytes;
        }
        const sizeBytes = end - start + (isTombstone ? 18 : 17);
        const record = {
          sizeBytes,
          deletedKey: isTombstone ? key : undefined,
          obsoleteAt: isTombstone ? main + 1 : Infinity,
        };
        this.#records.push(record);
        if (isTombstone) this.#live.delete(key);
        else {
          this.#live.set(key, record);
          this.liveBytes += sizeBytes;
        }
        return true;
      },
    );
    this.revisions.push({ liveBytes: this.liveBytes, atMs });
  }

  freedBy(revision: number): number {
    let bytes = 0;
    for (const { obsoleteAt, sizeBytes } of this.#records)
      if (obsoleteAt <= revision) bytes += sizeBytes;
    return bytes;
  }

  compact(revision: number): void {
    this.compactRevision = revision;
    this.#records = this.#records.filter(({ obsoleteAt }) => obsoleteAt > revision);
  }

  /** The size of etcd's file after `defrag`: leaves are 90% full, with at least two records. */
  get etcdFileBytes(): number {
    let pages = BASE_PAGES;
    let leaf = { bytes: HEADER_BYTES, count: 0 };
    for (const { sizeBytes } of this.#records) {
      if (leaf.count >= 2 && leaf.bytes + HEADER_BYTES + sizeBytes > 0.9 * PAGE_BYTES) {
        // A branch page refers to 111 leaves.
        pages += Math.ceil(leaf.bytes / PAGE_BYTES) + 1 / 111;
        leaf = { bytes: HEADER_BYTES, count: 0 };
      }
      leaf.bytes += HEADER_BYTES + sizeBytes;
      leaf.count++;
    }
    return Math.ceil(pages + leaf.bytes / PAGE_BYTES) * PAGE_BYTES;
  }
}
