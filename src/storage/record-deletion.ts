// Deletes compacted records in a write transaction, reading as little as possible.
//
// Old records are the least likely to be in the page cache, and a commit that waits for them holds
// up all later commits. Three things keep the cost down:
//
// - The caller supplies each record's checksum, so updating the database checksum needs no value.
// - A leaf whose records are all deleted is freed after reading only its first page.
// - After a cache miss, the following deletions are attempted anyway, so that the disk fetches many
//   leaves concurrently. Those that missed are retried in the next round.

import type { Steps } from "../base/job.ts";
import type { DeletedRecords, RecordDeletion } from "./batch.ts";
import { compareBytes } from "./bolt/page.ts";
import type { Tree } from "./bolt/tree.ts";
import type { Tx } from "./bolt/tx.ts";
import { addEntry, type Checksums } from "./checksum.ts";
import { Bucket } from "./schema.ts";

/**
 * The limits of one round: deletions, cache misses, and the work after the first miss (see
 * `Tx.nodesTouched`). A round with a miss costs several event-loop iterations, which are long on a
 * saturated member, so smaller rounds would slow down its compactions.
 */
const ROUND_DELETIONS = 256;
const ROUND_MISSES = 64;
const ROUND_NODES = 128;
const DELETION_COST_US = 1.5;

/**
 * Deletes records from the `key` bucket and subtracts them from `sums`. Whenever it yields, the
 * caller should wait for any pages that were not cached.
 */
export function* deleteRecords(
  tx: Tx,
  tree: Tree,
  deletions: DeletedRecords,
  sums: Checksums,
): Steps {
  let retries: RecordDeletion[] = [];
  for (let next = 0; next < deletions.count || retries.length > 0; ) {
    const round = retries;
    while (round.length < ROUND_DELETIONS && next < deletions.count)
      round.push(deletions.at(next++));
    retries = [];
    let at = 0;
    const deleteNext = (): void => {
      at += deleteFrom(tree, round, at, sums);
    };
    // Until the first miss, yield after every attempt, so that the time slice can be short.
    for (let start = 0; at < round.length && tx.tryNonBlocking(deleteNext); start = at)
      yield (at - start) * DELETION_COST_US;
    if (at === round.length) continue;
    const remainingCount = round.length - at;
    const workEnd = tx.nodesTouched + ROUND_NODES;
    retries.push(round[at++]!);
    while (at < round.length) {
      const mayTry = retries.length < ROUND_MISSES && tx.nodesTouched < workEnd;
      if (!mayTry || !tx.tryNonBlocking(deleteNext)) retries.push(round[at++]!);
    }
    yield (remainingCount - retries.length) * DELETION_COST_US;
  }
}

/** Deletes `round[at]`, or its whole leaf. Returns the number of deletions that it has done. */
function deleteFrom(
  tree: Tree,
  round: readonly RecordDeletion[],
  at: number,
  sums: Checksums,
): number {
  const { key, checksum } = round[at]!;
  const count = tree.deleteLeaf(key, (leafCount) => lastOfRun(round, at, leafCount));
  for (let i = at; i < at + count; i++) sums.records = (sums.records - round[i]!.checksum) | 0;
  if (count > 0) return count;
  const old = tree.delete(key, 0, key.length);
  if (old === undefined) return 1;
  if (checksum !== 0) sums.records = (sums.records - checksum) | 0;
  else addEntry(sums, /* sign */ -1, Bucket.key, old.bytes, old.at, old.keySize, old.valueSize);
  return 1;
}

/**
 * Returns the last key of the `count` deletions from `at`, provided that their keys ascend and that
 * they all have a checksum, which means that their records exist.
 */
function lastOfRun(
  round: readonly RecordDeletion[],
  at: number,
  count: number,
): Uint8Array | undefined {
  let last: Uint8Array | undefined;
  for (let i = at; i < at + count; i++) {
    if (i === round.length || round[i]!.checksum === 0) return undefined;
    const { key } = round[i]!;
    if (last !== undefined && compareBytes(last, 0, last.length, key, 0, key.length) >= 0)
      return undefined;
    last = key;
  }
  return last;
}
