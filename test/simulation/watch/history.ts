// The ground-truth history: every change in revision order. It is read directly from the store's
// records after each apply, independently of the watch code under test.

import assert from "node:assert/strict";
import type { RecordStore } from "../../../src/state/mvcc/record-store.ts";
import { decodeKeyValue, type KeyValue } from "../../../src/wire/generated/messages/kv.ts";

export interface Change {
  readonly revision: number;
  readonly key: string;
  /** Undefined if the key was deleted. */
  readonly kv: KeyValue | undefined;
  /** The key's value one revision earlier. */
  readonly previous: KeyValue | undefined;
}

export class History {
  readonly changes: Change[] = [];
  revision = 1;
  #keys = new Map<string, KeyValue>();
  #before = new Map<string, KeyValue>();

  /** Reads the changes since the last call. */
  observe(records: RecordStore, currentRevision: number): void {
    assert.ok(currentRevision >= this.revision, `the revision regressed from ${this.revision}`);
    if (currentRevision === this.revision) return;
    let lastRevision = 0;
    records.scanRecords(this.revision + 1, 0, (revision, _sub, tombstone, bytes, start, end) => {
      if (revision > currentRevision) return false;
      if (revision !== lastRevision) {
        assert.equal(
          revision,
          lastRevision === 0 ? this.revision + 1 : lastRevision + 1,
          "gap in revisions",
        );
        lastRevision = revision;
        this.#before = new Map(this.#keys);
      }
      const kv = decodeKeyValue(bytes.slice(), start, end);
      const key = Buffer.from(kv.key).toString("latin1");
      const previous = this.#before.get(key);
      const isCreation = !tombstone && kv.createRevision === revision;
      this.changes.push({
        revision,
        key,
        kv: tombstone ? undefined : kv,
        previous: isCreation ? undefined : previous,
      });
      if (tombstone) this.#keys.delete(key);
      else this.#keys.set(key, kv);
      return true;
    });
    assert.equal(lastRevision, currentRevision, "the newest revision has no record");
    this.revision = currentRevision;
  }
}
