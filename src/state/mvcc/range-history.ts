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
