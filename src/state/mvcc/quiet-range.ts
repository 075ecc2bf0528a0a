// Lets reads and watches continue below an automatic compaction if their key range was quiet.
//
// A client resumes a watch from the last revision that it was told, which for a quiet key can be
// months old. etcd would still have that revision, so compacting because of other keys must not
// cancel the watch. If a range had no event between the requested revision and the compaction, the
// compaction has removed nothing that the request needs: a read returns the same keys at the later
// revision, and a watcher can skip to it.
//
//   revision   floor      requested            compacted      through     current
//              ──┼────────────┼────────────────────┼─────────────┼───────────┼──►
//   events         x    x      └───────── none in the range ─────┘x      x
//
// Two sources together know each key's last event up to the compact revision. The key index has it
// for a key that exists, and the tombstone summary for a key that compaction has removed.
//
// The check pins nothing, so that it never holds back a compaction. A key only moves from the index
// to the summary, so it is enough to consult the summary last.

import { STEP_US, type Steps } from "../../base/job.ts";
import type { KeyHistory } from "./key-history.ts";
import type { KeyIndex } from "./key-index.ts";
import type { Mvcc } from "./mvcc.ts";
import type { KeyRange } from "./tombstone-summary.ts";

/** Together, these limit one batch to about 0.5 ms. */
const KEYS_PER_BATCH = 256;
/** @atLeast 2 A walk that continues reads its last node again. */
const NODES_PER_WALK = 64;
/** The cost of visiting a key or one of its revisions, and of seeking to a batch. */
const VISIT_COST_US = 0.05;
const SEEK_COST_US = 2;
/** The number of large ranges whose result is kept, and the longest keys that they may have. */
const MAX_REMEMBERED_RANGES = 64;
const MAX_REMEMBERED_KEY_BYTES = 1024;

/** Scratch space, which is used only between two yields. */
const slots = new Uint32Array(KEYS_PER_BATCH);

type Store = Pick<Mvcc, "index" | "tombstoneSummary" | "compactRevision" | "currentRevision">;

/** A range had no event after revision `after`, up to and including revision `through`. */
interface QuietPeriod extends KeyRange {
  after: number;
  through: number;
}

/**
 * Each page of a list and each watcher of a prefix would otherwise scan the range again. The
 * results are kept by index, so that a snapshot installation or a repair starts without any.
 */
const periodsByIndex = new WeakMap<KeyIndex, QuietPeriod[]>();

/**
 * Checks that the range had no event from revision `since` up to and including the compact
 * revision. Returns a revision up to which it had none, or undefined if it had or may have had one.
 * The result is at least the compact revision, as long as the caller uses it without yielding.
 */
export function* findQuietThrough(
  store: Store,
  range: KeyRange,
  since: number,
): Steps<number | undefined> {
  for (;;) {
    const period = rememberedPeriod(store, range, since) ?? (yield* scanRange(store, range, since));
    if (period.after >= since) return undefined;
    if (period.through >= store.compactRevision) return period.through;
    // A compaction has overtaken the scan.
    yield STEP_US;
  }
}

/** Returns an earlier result that decides the check, if there is one. */
function rememberedPeriod(store: Store, range: KeyRange, since: number): QuietPeriod | undefined {
  return periodsByIndex.get(store.index)?.findLast(({ from, to, after, through }) => {
    if (after >= since) return from === range.from && to === range.to;
    const endsLater = to === undefined || (range.to !== undefined && range.to <= to);
    return from <= range.from && endsLater && through >= store.compactRevision;
  });
}

function remember(index: KeyIndex, period: QuietPeriod): void {
  if (Math.max(period.from.length, period.to?.length ?? 0) > MAX_REMEMBERED_KEY_BYTES) return;
  const periods = [...(periodsByIndex.get(index) ?? []), period];
  periodsByIndex.set(index, periods.slice(-MAX_REMEMBERED_RANGES));
}

/**
 * Returns the quiet period of the range around the compact revision. If it finds a compacted event
 * from revision `since` on, it stops early and returns an empty period.
 */
function* scanRange(store: Store, { from, to }: KeyRange, since: number): Steps<QuietPeriod> {
  const period = { from, to, after: 0, through: store.currentRevision };
  let batchCount = 0;
  for (let nextKey: string | undefined = from; nextKey !== undefined; batchCount++) {
    if (period.after >= since) {
      period.through = 0;
      break;
    }
    nextKey = yield* scanBatch(store, period, nextKey);
  }
  period.after = Math.max(period.after, store.tombstoneSummary.newestRevisionIn(period));
  if (batchCount > 1) remember(store.index, period);
  return period;
}

/** Narrows `period` by the keys from `firstKey` on. Returns the key to continue with, if any. */
function* scanBatch(
  store: Store,
  period: QuietPeriod,
  firstKey: string,
): Steps<string | undefined> {
  const { index, compactRevision } = store;
  const { history } = index;
  const count = index.collect(firstKey, period.to, slots, slots.length);
  const nextKey = count < slots.length ? undefined : `${index.keyOf(slots[count - 1]!)}\0`;
  const walker = new HistoryWalker(history, period, compactRevision);
  for (let at = 0; at < count; at++) walker.start(slots[at]!);
  yield SEEK_COST_US + walker.takeCostUs();
  while (walker.hasUnfinishedKeys) {
    // A later compaction can free the nodes at which the walker has stopped.
    if (store.index !== index || store.compactRevision !== compactRevision) return firstKey;
    walker.resume();
    yield walker.takeCostUs();
  }
  return nextKey;
}

/**
 * Follows the revisions of keys from the newest down to the compact revision, and narrows a quiet
 * period by them. A hot key can have millions, so a long walk is interrupted and resumed.
 */
class HistoryWalker {
  readonly #history: KeyHistory;
  readonly #period: QuietPeriod;
  readonly #compactRevision: number;
  /** The last node of each interrupted walk. Its revision is above the compact revision. */
  readonly #stoppedAt: number[] = [];
  #visitCount = 0;

  constructor(history: KeyHistory, period: QuietPeriod, compactRevision: number) {
    this.#history = history;
    this.#period = period;
    this.#compactRevision = compactRevision;
  }

  get hasUnfinishedKeys(): boolean {
    return this.#stoppedAt.length > 0;
  }

  start(slot: number): void {
    if (this.#visit(this.#history.modRevision(slot))) this.#walk(this.#history.firstNode(slot));
  }

  resume(): void {
    this.#walk(this.#stoppedAt.pop()!);
  }

  /** Returns the cost of the work since the last call. */
  takeCostUs(): number {
    const costUs = this.#visitCount * VISIT_COST_US;
    this.#visitCount = 0;
    return costUs;
  }

  #walk(firstNode: number): void {
    const history = this.#history;
    for (let node = firstNode, count = 1; node !== 0; count++) {
      const olderNode = history.readNode(node);
      if (!this.#visit(history.foundMainRevision)) return;
      if (count === NODES_PER_WALK) {
        this.#stoppedAt.push(node);
        return;
      }
      node = olderNode;
    }
  }

  /** Returns true if the key's earlier events matter too. */
  #visit(revision: number): boolean {
    const period = this.#period;
    const isRetained = revision > this.#compactRevision;
    if (isRetained) period.through = Math.min(period.through, revision - 1);
    else period.after = Math.max(period.after, revision);
    this.#visitCount++;
    return isRetained;
  }
}
