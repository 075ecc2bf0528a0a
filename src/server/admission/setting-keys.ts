// Cluster-wide settings that are stored as ordinary keys under a reserved prefix.
//
// Storing settings as keys needs no new kind of log entry, so members that run etcd replicate the
// settings too, although they do not act on them. Like any other keys, the settings are included in
// backups. Only an administrator may change them (control-keys.ts).

import { assert } from "../../base/assert.ts";
import { CorruptionError } from "../../base/corruption-error.ts";
import { latin1 } from "../../base/latin1.ts";
import { Column } from "../../state/accounting/prefix-tree.ts";
import type { Mvcc } from "../../state/mvcc/mvcc.ts";
import type { SpaceUsage } from "../../state/mvcc/space-usage.ts";
import { decodeKeyValue } from "../../wire/generated/messages/kv.ts";

/** Per-prefix counters whose sum grows whenever a key under the prefix changes. */
const CHANGE_COLUMNS = [Column.Creates, Column.Updates, Column.Deletes];

/** Strings are Latin-1, one character per byte. */
export interface Setting {
  /** The key without the prefix. */
  readonly name: string;
  readonly value: string;
  readonly modRevision: number;
}

export class SettingKeys {
  readonly #mvcc: Mvcc;
  readonly #prefix: string;
  readonly #maxCount: number;
  /** The per-prefix counters at the last read. Installing a snapshot replaces this object. */
  #lastSpaceUsage: SpaceUsage | undefined;
  #changeCount = -1;

  /**
   * `prefix` must end with a slash and be one of the `trackedPrefixes` of the store's `SpaceUsage`,
   * so that it always has its own counters.
   */
  constructor(mvcc: Mvcc, prefix: string, maxCount: number) {
    assert(prefix.endsWith("/"), "the prefix of a setting does not end with a slash", prefix);
    this.#mvcc = mvcc;
    this.#prefix = prefix;
    this.#maxCount = maxCount;
  }

  /**
   * Returns the first `maxCount` settings, or undefined if none changed since the last call or one
   * is corrupted.
   */
  readIfChanged(): Setting[] | undefined {
    const mvcc = this.#mvcc;
    const changeCount = mvcc.spaceUsage.tree.sumUnder(this.#prefix, CHANGE_COLUMNS) ?? 0;
    if (changeCount === this.#changeCount && mvcc.spaceUsage === this.#lastSpaceUsage)
      return undefined;
    this.#changeCount = changeCount;
    this.#lastSpaceUsage = mvcc.spaceUsage;
    try {
      return this.#read();
    } catch (error) {
      // The store has reported the corruption, so the member enters quarantine. The first read is
      // part of startup, where an exception would prevent that and cause a crash loop.
      if (error instanceof CorruptionError) return undefined;
      throw error;
    }
  }

  #read(): Setting[] {
    const mvcc = this.#mvcc;
    // A slot is a key's numeric ID in the key index.
    const slots = new Uint32Array(this.#maxCount);
    // "0" is the character after "/".
    const rangeEnd = `${this.#prefix.slice(0, -1)}0`;
    const count = mvcc.index.collectLive(this.#prefix, rangeEnd, slots, slots.length);
    const settings: Setting[] = [];
    for (const slot of slots.subarray(0, count)) {
      if (!mvcc.findRecordOf(slot, mvcc.currentRevision)) continue;
      const { foundBytes, foundStart, foundEnd } = mvcc.records;
      const { key, value, modRevision } = decodeKeyValue(foundBytes, foundStart, foundEnd);
      const name = latin1(key).slice(this.#prefix.length);
      settings.push({ name, value: latin1(value), modRevision });
    }
    return settings;
  }
}
