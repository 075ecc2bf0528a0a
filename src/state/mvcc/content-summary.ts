// Summarizes a store's content in three numbers, so that a database file can be compared with a
// running member.

import { Job } from "../../base/job.ts";
import type { HashKey } from "../../base/keyed-hash.ts";
import { silentLogger } from "../../base/log.ts";
import type { Store } from "../../storage/store.ts";
import { FileRecords } from "./file-records.ts";
import { KeyIndex } from "./key-index.ts";
import { Mvcc } from "./mvcc.ts";
import { Restore } from "./restore.ts";

const NO_LEASES = { isAnyAttached: false, attach(): void {}, detach(): void {} };

export interface ContentSummary {
  readonly revision: number;
  /**
   * The number of live keys, not counting the empty key that `snapshot restore --bump-revision`
   * leaves behind.
   */
  readonly keyCount: number;
  /** The sum of the checksums of each live key's newest record, as an unsigned 32-bit integer. */
  readonly checksum: number;
}

export function summarize(mvcc: Mvcc): ContentSummary {
  return {
    revision: mvcc.currentRevision,
    // Starting at "\0" skips only the empty key.
    keyCount: mvcc.index.countLive(/* from */ "\0", /* to */ undefined),
    checksum: mvcc.checksums.sum,
  };
}

/** Formats a summary as "revision 21, 20 keys, checksum 0badcafe". */
export function summaryText({ revision, keyCount, checksum }: ContentSummary): string {
  return `revision ${revision}, ${keyCount} keys, checksum ${checksum.toString(16).padStart(8, "0")}`;
}

/**
 * Builds a read-only store from a database file, as a member does at startup. It blocks until all
 * records are read, so it is meant for offline tools.
 */
export function loadMvccFromFile(
  store: Store,
  hashKey: HashKey,
): { readonly mvcc: Mvcc; readonly unfinishedCompactions: Restore["unfinishedCompactions"] } {
  const records = new FileRecords(store);
  const index = new KeyIndex(hashKey);
  const mvcc = new Mvcc({ records, leases: NO_LEASES, index, onChanges() {} });
  const restore = new Restore(mvcc, silentLogger);
  Job.runSync(restore.load());
  Job.runSync(restore.finish(NO_LEASES, /* leaseExists */ () => true));
  return { mvcc, unfinishedCompactions: restore.unfinishedCompactions };
}
