// Builds the key index of a database from the leader, in the pass that verifies the database. While
// a worker thread verifies the next records, the main thread adds the previous ones:
//
//   receiver    verify ─► rows ─► add the keys ─► Raft
//   installer                                      └─► load leases and auth, sort the keys
//
// An index that is begun early is an optimization, and discarding it is always safe, because the
// installer reads the records that it lacks. It is begun only if no other new index is in memory,
// and is used only for the file that it was built from.

import type { Clock } from "../../io/io.ts";
import { all, Condition, runJob, type Task } from "../../io/task.ts";
import type { Raft } from "../../raft/raft.ts";
import { FileRecords } from "../../state/mvcc/file-records.ts";
import { type IndexRows, indexRowsJob } from "../../state/mvcc/index-rows.ts";
import type { KeySpaceLoader, State } from "../../state/state.ts";
import type { Store } from "../../storage/store.ts";
import { verifyJob } from "../../storage/verify.ts";
import type { MemberOptions } from "../options.ts";

/** Records added per step: about half a millisecond. */
const RECORDS_PER_STEP = 250;
const JOB_LABEL = { operation: "snapshot installation", peer: null };

interface IncomingIndexDeps {
  readonly clock: Clock;
  readonly options: Pick<MemberOptions, "keysPerStep">;
  readonly raft: Pick<Raft, "hasPendingSnapshot">;
  readonly state: Pick<State, "prepareReplacement">;
}

export interface PartialIndex {
  readonly keys: KeySpaceLoader;
  /** What `keys` reads. The receiver closes the file, and the installer opens it again. */
  readonly source: { db: Store["db"] };
}

export class IncomingIndex {
  readonly #deps: IncomingIndexDeps;
  #isBuilding = false;
  /** Describes the database that was saved last. */
  #saved: { snapshotIndex: number; partial: PartialIndex | undefined } | undefined;

  constructor(deps: IncomingIndexDeps) {
    this.#deps = deps;
  }

  /**
   * Verifies a received database. Also returns its keys, unless another new index is in memory.
   * @throws like `Store.runBulk`, or any error that corrupted records cause in the index
   */
  *verifyAndIndex(store: Store): Task<PartialIndex | undefined> {
    const { clock, raft } = this.#deps;
    if (this.#isBuilding || this.#saved !== undefined || raft.hasPendingSnapshot) {
      yield* store.runBulk(clock.jobs.internal, verifyJob, {});
      return undefined;
    }
    this.#isBuilding = true;
    try {
      const partial = this.#begin(store);
      yield* this.#verifyInto(partial.keys, store);
      return partial;
    } finally {
      this.#isBuilding = false;
    }
  }

  /** Must be called whenever a database gets its final name, because it may replace another. */
  onSaved(snapshotIndex: number, partial: PartialIndex | undefined): void {
    this.#saved = { snapshotIndex, partial };
  }

  /** Frees the index of a snapshot that Raft has ignored. */
  onTransferEnded(): void {
    if (!this.#deps.raft.hasPendingSnapshot) this.discard();
  }

  discard(): void {
    this.#saved = undefined;
  }

  /** Returns the keys, leases and auth data of the snapshot whose database `store` has opened. */
  *complete(snapshotIndex: number, store: Store): Task<KeySpaceLoader> {
    const saved = this.#saved?.snapshotIndex === snapshotIndex ? this.#saved.partial : undefined;
    this.discard();
    const { keys, source } = saved ?? this.#begin(store);
    source.db = store.db;
    yield* runJob(this.#deps.clock.jobs.internal, keys.load(this.#recordsPerStep), JOB_LABEL);
    return keys;
  }

  get #recordsPerStep(): number {
    return this.#deps.options.keysPerStep ?? RECORDS_PER_STEP;
  }

  #begin({ db }: Store): PartialIndex {
    const source = { db };
    return { keys: this.#deps.state.prepareReplacement(new FileRecords(source)), source };
  }

  *#verifyInto(keys: KeySpaceLoader, store: Store): Task {
    const queue = this.#deps.clock.jobs.internal;
    const recordsPerStep = this.#recordsPerStep;
    const changed = new Condition();
    /** The rows that are being added. The verification is at most one message ahead of them. */
    let current: IndexRows | "end" | undefined;
    function* handOver(rows: IndexRows | "end"): Task {
      yield* changed.until(() => current === undefined);
      current = rows;
      changed.notify();
    }
    function* verify(): Task {
      yield* store.runBulk(queue, indexRowsJob, {}, { onMessage: handOver });
      yield* handOver("end");
    }
    function* add(): Task {
      for (;;) {
        yield* changed.until(() => current !== undefined);
        if (current === "end") return;
        yield* runJob(queue, keys.addRows(current!, recordsPerStep), JOB_LABEL);
        current = undefined;
        changed.notify();
      }
    }
    yield* all([verify(), add()]);
  }
}
