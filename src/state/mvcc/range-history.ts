// Answers questions about the past of a range of keys from the key index alone. A watch could
// replay the same changes, but it reads every record of the history from the database.
//
// A scan pins nothing. It visits only changes after the compaction revision, whose list nodes no
// compaction frees, and checks that revision again whenever it has yielded. It keeps using its
// index if a snapshot replaces it, because nothing changes the old one.

import { STEP_US, type Steps } from "../../base/job.ts";
import { TopList } from "../../base/top-list.ts";
import type { KeyIndex } from "./key-index.ts";
import type { Mvcc } from "./mvcc.ts";

const MAX_SCANNED_KEYS_PER_STEP = 1024;
const MAX_SCANNED_NODES_PER_STEP = 1024;

type Store = Pick<Mvcc, "index" | "compactRevision">;

interface KeyRange {
  /** [from, to), with one character per byte. An undefined `to` means no upper bound. */
  readonly from: string;
  readonly to: string | undefined;
}

interface Scan extends KeyRange {
  readonly index: KeyIndex;
  /** Only later changes are visited. `visit` may raise it. */
  after: number;
  /** Called in key order, and for each key from its newest change to its oldest. */
  visit(slot: number, revision: number, isDelete: boolean): void;
}

function* scanChanges(store: Store, scan: Scan): Steps {
  const { index } = scan;
  const { history } = index;
  const slots = new Uint32Array(MAX_SCANNED_KEYS_PER_STEP);
  const isWanted = (revision: number) => revision > scan.after && revision > store.compactRevision;
  for (let { from } = scan; ; ) {
    const count = index.collect(from, scan.to, slots, slots.length);
    if (count === 0) return;
    let lastKey: string | undefined;
    let nodeCount = 0;
    // A yield ends the batch, because a compaction may have freed its remaining slots.
    for (let at = 0; at < count && lastKey === undefined; at++) {
      const slot = slots[at]!;
      if (!isWanted(history.modRevision(slot))) continue;
      scan.visit(slot, history.modRevision(slot), !history.isLive(slot));
      for (let node = history.firstNode(slot); node !== 0; node = history.readNode(node)) {
        history.readNode(node);
        const revision = history.foundMainRevision;
        if (++nodeCount % MAX_SCANNED_NODES_PER_STEP === 0) {
          lastKey ??= index.keyOf(slot);
          yield STEP_US;
        }
        if (!isWanted(revision)) break;
        scan.visit(slot, revision, history.isTombstoneNode(node));
      }
    }
    from = `${lastKey ?? index.keyOf(slots[count - 1]!)}\0`;
    yield STEP_US;
  }
}

interface ChangesQuery extends KeyRange {
  /** The newest revision to list. It must not exceed the current revision. */
  readonly upTo: number;
  readonly limit: number;
  readonly deletesOnly: boolean;
}

interface ChangeCounts {
  readonly revision: number;
  readonly firstKey: string;
  puts: number;
  deletes: number;
}

/** Returns the newest revisions that have changed the range, newest first. */
export function* listChanges(store: Store, query: ChangesQuery): Steps<ChangeCounts[]> {
  const { index } = store;
  const { from, to, upTo, limit, deletesOnly } = query;
  // The first pass selects the revisions, so that the second needs counters for only those.
  const newest = new TopList<number>(limit, (a, b) => b - a);
  const selected = new Set<number>();
  const selection: Scan = {
    index,
    from,
    to,
    after: 0,
    visit(_slot, revision, isDelete) {
      if (revision > upTo || (deletesOnly && !isDelete) || selected.has(revision)) return;
      selected.add(revision);
      const dropped = newest.add(revision);
      if (dropped === undefined) return;
      selected.delete(dropped);
      selection.after = dropped;
    },
  };
  yield* scanChanges(store, selection);

  const rows = new Map<number, ChangeCounts>();
  yield* scanChanges(store, {
    ...selection,
    visit(slot, revision, isDelete) {
      if (!selected.has(revision)) return;
      const row = rows.get(revision) ?? {
        revision,
        firstKey: index.keyOf(slot),
        puts: 0,
        deletes: 0,
      };
      rows.set(revision, row);
      if (isDelete) row.deletes++;
      else row.puts++;
    },
  });
  // The counts of a revision that was compacted during the scan are incomplete.
  return newest
    .take()
    .flatMap((revision) => (revision > store.compactRevision ? rows.get(revision)! : []));
}

export interface Deletion {
  readonly key: string;
  readonly revision: number;
}

interface DeletionsQuery extends KeyRange {
  /** Only the deletions that follow this one in the list count. */
  readonly after: Deletion | undefined;
  readonly limit: number;
  /** The list ends with the key that reaches this total length. */
  readonly maxKeyBytes: number;
}

/**
 * Lists the keys whose newest change is a deletion, by descending revision and then by key. `count`
 * includes the keys that the limits have cut off.
 */
export function* listDeletedKeys(
  store: Store,
  query: DeletionsQuery,
): Steps<{ keys: Deletion[]; count: number }> {
  const { index } = store;
  const { history } = index;
  const { after = { key: "", revision: Infinity } } = query;
  const slots = new Uint32Array(MAX_SCANNED_KEYS_PER_STEP);
  // Keys can be large, so the list holds their slots and their positions in the scan.
  const newest = new TopList<{ slot: number; revision: number; position: number }>(
    query.limit,
    (a, b) => b.revision - a.revision || a.position - b.position,
  );
  function* scan(from: string, to: string | undefined, upTo: number): Steps {
    while (to === undefined || from < to) {
      const count = index.collect(from, to, slots, slots.length);
      if (count === 0) return;
      for (const slot of slots.subarray(0, count)) {
        const revision = history.modRevision(slot);
        if (history.isLive(slot) || revision > upTo || revision <= store.compactRevision) continue;
        newest.add({ slot, revision, position: newest.count });
      }
      from = `${index.keyOf(slots[count - 1]!)}\0`;
      yield STEP_US;
    }
  }
  // Up to `after.key`, the deletions at `after.revision` have been listed already.
  const { from, to } = query;
  const next = `${after.key}\0`;
  yield* scan(from, to !== undefined && to < next ? to : next, after.revision - 1);
  yield* scan(from > next ? from : next, to, after.revision);

  const keys: Deletion[] = [];
  let { count } = newest;
  let keyBytes = 0;
  for (const { slot, revision } of newest.take()) {
    // A compaction may have freed the slot during the scan.
    if (revision <= store.compactRevision) count = keys.length;
    if (keys.length === count || keyBytes >= query.maxKeyBytes) break;
    keys.push({ key: index.keyOf(slot), revision });
    keyBytes += keys.at(-1)!.key.length;
  }
  return { keys, count };
}

/** Reports whether a key in the range was created before `created`, which blocks a lock. */
export function* hasOlderKey({ index }: Store, range: KeyRange, created: number): Steps<boolean> {
  const { history } = index;
  const slots = new Uint32Array(MAX_SCANNED_KEYS_PER_STEP);
  const isOlder = (slot: number) =>
    history.findNewest(slot) && history.foundCreateRevision < created;
  for (let { from } = range; ; ) {
    const count = index.collect(from, range.to, slots, slots.length);
    const isFound = slots.subarray(0, count).some(isOlder);
    if (count > 0) from = `${index.keyOf(slots[count - 1]!)}\0`;
    yield STEP_US;
    if (isFound || count < slots.length) return isFound;
  }
}

/**
 * Returns the revision at which the key that was created at `created` became the oldest in its
 * range, which is when it acquired its lock. Returns undefined if that has been compacted.
 */
export function* findAcquisition(
  store: Store,
  range: KeyRange,
  created: number,
): Steps<number | undefined> {
  const { index } = store;
  const { history } = index;
  let acquired = created;
  // A session that locks again reuses its key, so only a key's oldest deletion counts.
  const key = { slot: -1, wasAhead: false, deleted: 0 };
  const finishKey = (): void => {
    if (key.wasAhead) acquired = Math.max(acquired, key.deleted);
  };
  yield* scanChanges(store, {
    ...range,
    index,
    after: created,
    visit(slot, revision, isDelete) {
      if (!isDelete) return;
      if (slot !== key.slot) {
        finishKey();
        const existed = history.find(slot, Math.max(created, store.compactRevision));
        key.slot = slot;
        key.wasAhead = existed && history.foundCreateRevision < created;
      }
      key.deleted = revision;
    },
  });
  finishKey();
  return acquired >= store.compactRevision ? acquired : undefined;
}
