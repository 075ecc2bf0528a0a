// Every page of a paginated list reports the number of keys in the rest of the range. At an older
// revision, only a scan can count them, so a list would take quadratic time. Each page therefore
// leaves the count for the request that continues after its last key. It never changes, because
// that request names the same revision.

import { KeyedMap } from "../../base/keyed-map.ts";
import type { KeyIndex } from "../mvcc/key-index.ts";

/** The number of counts to keep. A list whose count was evicted scans once more. */
const MAX_COUNTS = 64;
const MAX_ID_LENGTH = 2048;

interface RangeAtRevision {
  readonly revision: number;
  readonly startKey: string;
  readonly endKey: string | undefined;
}

/** By index, so that a snapshot installation or a repair starts without counts. */
const countsByIndex = new WeakMap<KeyIndex, Map<string, number>>();

function idOf({ revision, startKey, endKey = "" }: RangeAtRevision): string {
  return `${revision} ${startKey.length} ${startKey}${endKey}`;
}

export function rememberCount(index: KeyIndex, range: RangeAtRevision, count: number): void {
  const id = idOf(range);
  if (id.length > MAX_ID_LENGTH) return;
  const counts = countsByIndex.get(index) ?? new KeyedMap<string, number>();
  countsByIndex.set(index, counts);
  if (counts.size === MAX_COUNTS) counts.delete(counts.keys().next().value!);
  counts.set(id, count);
}

export function rememberedCount(index: KeyIndex, range: RangeAtRevision): number | undefined {
  return countsByIndex.get(index)?.get(idOf(range));
}
