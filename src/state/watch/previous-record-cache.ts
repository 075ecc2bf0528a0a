// Caches each key's last record during a history scan, for prev_kv. Without it, each event would
// read and verify its predecessor a second time, possibly from the disk.

import { KeyedMap } from "../../base/keyed-map.ts";

export interface RecordView {
  readonly bytes: Uint8Array;
  readonly start: number;
  readonly end: number;
}

interface CacheEntry {
  revision: number;
  /** null for a tombstone. */
  record: RecordView | null;
  /** The key's record before `revision`; undefined when unknown. */
  before: RecordView | null | undefined;
}

/** The maximum number of keys in the cache. The cache is cleared when it is full. */
const MAX_CACHED_KEYS = 4096;
/** The cache is also cleared when the buffers that its records keep alive exceed this size. */
const MAX_RETAINED_BYTES = 16 * 1024 * 1024;

export class PreviousRecordCache {
  readonly #entries = new KeyedMap<string, CacheEntry>();
  #throughRevision = 0;
  /** The total size of the buffers that cached records refer to. */
  #retainedBytes = 0;
  /** The buffer that was last added to `#retainedBytes`, so that it is counted only once. */
  #lastBytes: Uint8Array | undefined;

  clear(): void {
    this.#entries.clear();
    this.#retainedBytes = 0;
    this.#lastBytes = undefined;
  }

  /** Clears the cache unless the scan continues exactly where it stopped. */
  continueAt(fromRevision: number): void {
    if (fromRevision !== this.#throughRevision + 1) this.clear();
  }

  /** Records that everything up to this revision was read. */
  markScanned(revision: number): void {
    this.#throughRevision = revision;
  }

  /** Returns the key's record before `revision`, null if there is none, or undefined on a miss. */
  find(key: string, revision: number): RecordView | null | undefined {
    const entry = this.#entries.get(key);
    if (entry === undefined) return undefined;
    return entry.revision < revision ? entry.record : entry.before;
  }

  /** Caches a scanned record. Call it after `find` for the same event. */
  add(key: string, revision: number, record: RecordView | null): void {
    if (record !== null && record.bytes !== this.#lastBytes) {
      if (this.#retainedBytes > MAX_RETAINED_BYTES) this.clear();
      this.#retainedBytes += record.bytes.length;
      this.#lastBytes = record.bytes;
    }
    const entry = this.#entries.get(key);
    if (entry === undefined) {
      if (this.#entries.size >= MAX_CACHED_KEYS) this.clear();
      this.#entries.set(key, { revision, record, before: undefined });
      return;
    }
    if (entry.revision < revision) entry.before = entry.record;
    entry.revision = revision;
    entry.record = record;
  }
}
