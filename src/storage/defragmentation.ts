// Makes the database file smaller while reads and commits go on. Each commit also moves some pages
// from the end of the file to free ones further down (bolt/shrink.ts); while it lasts, commits
// follow each other even if nothing else has changed. Then the file is truncated, piece by piece.
//
// Nothing is copied elsewhere, so it needs no free space on the disk, and a crash at any moment
// leaves a complete file. What a reader of an older state needs stays; if that is at the end of the
// file, the file becomes shorter with a commit after the reader has left.
//
// etcd defragments into a new file, so a plain copy of an idle member's database is always
// consistent. Shrinking in place would overwrite and truncate pages that the copy has not read yet.
// It is therefore postponed while another process has the file open. Checking after each commit is
// enough, because a commit never overwrites the pages of the state before it.

import { dirname } from "node:path/posix";
import { durationText } from "../base/duration-text.ts";
import { humanSize } from "../base/human-size.ts";
import type { Fields, Logger } from "../base/log.ts";
import type { Clock, Disk, Timer } from "../io/io.ts";
import type { BackendMetrics, BackendOptions } from "./backend-options.ts";
import type { Batch } from "./batch.ts";
import { Copy } from "./bolt/copy.ts";
import { encodeMetaPage } from "./bolt/meta.ts";
import type { Run } from "./bolt/output.ts";
import { Shrink } from "./bolt/shrink.ts";
import type { Tx } from "./bolt/tx.ts";
import { fallbackMeta, hasChecksums } from "./checksum.ts";
import { checkDiskRoom, KEPT_FOR_LOG_BYTES } from "./disk-space.ts";
import { createStore, type Store } from "./store.ts";

/**
 * Nodes moved with a commit, each about a page. While clients write, a write of the log waits until
 * the disk has taken them.
 */
const BUSY_WORK = 256;
const ALONE_WORK = 2048;
/** Clients count as writing until this long after the last change. */
const ALONE_AFTER_MS = 1000;
/** With less free space on the disk, clients do not get half of the time: a full disk ends us. */
const ROOM_BYTES_MIN = 4 * KEPT_FOR_LOG_BYTES;
/** Limits the pause between two commits that only move pages. */
const PAUSE_MAX_MS = 50;
/** How often to check whether another process still has the file open. */
const POSTPONE_POLL_MS = 500;
/** A process that keeps the file open for longer is not copying it. */
const POSTPONE_MAX_MS = 3600_000;

/** The result when the database is closed meanwhile; nothing is wrong. */
class InterruptedError extends Error {
  override name = "InterruptedError";

  constructor() {
    super("the defragmentation was interrupted: the database is being closed");
  }
}

interface DefragmentationParts {
  readonly options: BackendOptions;
  readonly metrics: BackendMetrics;
  readonly store: () => Store;
  /** Commits all changes; calls `done` when they are durable. */
  readonly commit: (done?: () => void) => void;
}

export class Defragmentation {
  readonly #parts: DefragmentationParts;
  /** Those who wait for the end; empty when nothing is under way. */
  #requests: ((error: Error | null) => void)[] = [];
  /** Those who wait for a commit before the beginning. */
  #joining: ((error: Error | null) => void)[] = [];
  #isUrgent = false;
  #shrink: Shrink | undefined;
  /** The store that is shrunk; it may be replaced meanwhile. */
  #store: Store | undefined;
  /** True when both meta pages name a state without the end of the file. */
  #isSettled = false;
  #startedMs = 0;
  #before = { sizeBytes: 0, freeBytes: 0 };
  /** Assume that clients write until the first measurement. */
  #lastChangeMs = 0;
  #lastIndex = 0;
  #commitBeganMs = 0;
  #pause: Timer | undefined;
  /** Set while shrinking is postponed. */
  #poll: Timer | undefined;
  #postponedSinceMs: number | undefined;
  #isClosed = false;

  constructor(parts: DefragmentationParts) {
    this.#parts = parts;
  }

  /** See `Backend.defragment`. */
  start(done: (error: Error | null) => void): void {
    this.#joining.push(done);
    // What is deleted now becomes free with the next commit.
    this.#parts.commit(() => this.#begin());
  }

  /** Begins what has waited for the free pages. */
  foundFree(): void {
    this.#begin();
  }

  #begin(): void {
    if (this.#joining.length === 0) return;
    if (this.#isClosed) {
      this.#end(new InterruptedError());
      return;
    }
    const { options, metrics, store, commit } = this.#parts;
    if (!store().db.freelist.isComplete || !this.mayShrink()) return;
    if (this.#requests.length === 0) {
      this.#startedMs = this.#lastChangeMs = options.clock.monotonicMs();
      const { sizeBytes, freeBytes } = store().db;
      this.#before = { sizeBytes, freeBytes };
      const { path, log } = options;
      this.#isUrgent = this.#isDiskNearlyFull;
      log.info("defragmenting", { path, ...sizeFields(sizeBytes, sizeBytes - freeBytes) });
      metrics.defragInflight.set(1);
    }
    this.#requests = [...this.#requests, ...this.#joining];
    this.#joining = [];
    // Begin again, because more may have become free.
    this.#store = undefined;
    this.#isSettled = false;
    commit();
  }

  /** Returns false, and resumes later, while another process may be copying the file. */
  readonly mayShrink = (): boolean => {
    if (this.#poll !== undefined) return false;
    const { clock, log, path } = this.#parts.options;
    if (!this.#parts.store().file.isOpenElsewhere() || this.#isDiskNearlyFull) {
      this.#postponedSinceMs = undefined;
      return true;
    }
    if (this.#postponedSinceMs === undefined) {
      this.#postponedSinceMs = clock.monotonicMs();
      const limit = durationText(POSTPONE_MAX_MS);
      log.warn("defragmentation is postponed while another process has the database open", {
        path,
        limit,
      });
    }
    if (clock.monotonicMs() - this.#postponedSinceMs >= POSTPONE_MAX_MS) return true;
    this.#poll = clock.after(POSTPONE_POLL_MS, () => {
      this.#poll = undefined;
      if (this.#isClosed || !this.mayShrink()) return;
      // The truncation follows a commit, so request one even if all pages have been moved.
      this.#isSettled = false;
      if (this.#joining.length > 0) this.#begin();
      else if (this.needsCommit) this.#parts.commit();
    });
    return false;
  };

  get #isDiskNearlyFull(): boolean {
    const { disk, path } = this.#parts.options;
    return disk.freeBytes(dirname(path)) < ROOM_BYTES_MIN;
  }

  /** True while commits are needed even without changes. */
  get needsCommit(): boolean {
    const isRunning = this.#requests.length > 0 && this.#poll === undefined;
    return isRunning && !this.#isSettled && !this.#isClosed;
  }

  /** Moves some pages, as the last change of a commit. */
  *fill(tx: Tx): Generator<number, void> {
    if (!this.needsCommit) return;
    const store = this.#parts.store();
    if (this.#store !== store) {
      this.#store = store;
      this.#shrink = new Shrink(store.db);
    }
    this.#commitBeganMs = this.#parts.options.clock.monotonicMs();
    const shrink = this.#shrink!;
    this.#isSettled = shrink.isDone;
    if (!shrink.isDone) yield* shrink.step(tx, this.#isPaced ? BUSY_WORK : ALONE_WORK);
  }

  /** Schedules the next commit. */
  committed(batch: Batch): void {
    const { clock } = this.#parts.options;
    const nowMs = clock.monotonicMs();
    if (batch.appliedIndex !== this.#lastIndex) this.#lastChangeMs = nowMs;
    this.#lastIndex = batch.appliedIndex;
    // A commit for clients may come before the next one that is only ours.
    if (!this.needsCommit || !this.mayShrink() || this.#pause !== undefined) return;
    const pauseMs = this.#isPaced ? Math.min(nowMs - this.#commitBeganMs, PAUSE_MAX_MS) : 0;
    this.#pause = clock.after(pauseMs, () => {
      this.#pause = undefined;
      if (this.needsCommit) this.#parts.commit();
    });
  }

  /** Reports the end, when the file is as short as it can be. */
  shortened(): void {
    if (this.#isSettled && this.#poll === undefined) this.#end(null);
  }

  /** Ends it, and starts no other. */
  close(): void {
    this.#isClosed = true;
    this.#poll?.cancel();
    this.#parts.options.clock.endOfTurn(() => {
      if (this.#requests.length + this.#joining.length > 0) this.#end(new InterruptedError());
    });
  }

  get #isPaced(): boolean {
    const quietMs = this.#parts.options.clock.monotonicMs() - this.#lastChangeMs;
    return !this.#isUrgent && quietMs <= ALONE_AFTER_MS;
  }

  #end(error: Error | null): void {
    const { options, metrics, store } = this.#parts;
    const { clock, log, path } = options;
    const requests = error === null ? this.#requests : [...this.#requests, ...this.#joining];
    if (error !== null) this.#joining = [];
    this.#requests = [];
    this.#store = this.#shrink = this.#postponedSinceMs = undefined;
    this.#isSettled = false;
    const tookMs = clock.monotonicMs() - this.#startedMs;
    metrics.defragInflight.set(0);
    metrics.defragSeconds.observe(tookMs / 1000);
    if (error === null) {
      const change = sizeChangeFields(this.#before, store().db);
      const took = durationText(tookMs);
      log.info("finished defragmenting directory", { path, ...change, took });
    } else log.warn(error.message, { path });
    for (const done of requests) done(error);
  }
}

// Defragments a database that nobody uses yet, at a start and with etcdutl: copies it without its
// free pages, in one go. That also fills the pages that deletions have left half empty.

/** Size of one transaction of a copy, which holds the branch nodes above its leaves in memory. */
const COPY_TX_BYTES = 3 << 20;

interface DefragmentNowOptions {
  readonly disk: Disk;
  readonly clock: Clock;
  readonly log: Logger;
  readonly path: string;
  readonly metrics: BackendMetrics;
  readonly store: Store;
}

/**
 * Replaces the store by a copy without free pages. Closes it and returns the new one.
 * @throws DiskRoomError, what the disk throws, or BoltError; then everything is as it was
 */
export function* defragmentNow(options: DefragmentNowOptions): Generator<undefined, Store> {
  const { disk, clock, log, path, metrics, store } = options;
  const beganMs = clock.monotonicMs();
  const before = { sizeBytes: store.db.sizeBytes, freeBytes: store.db.freeBytes };
  const inUseBytes = before.sizeBytes - before.freeBytes;
  log.info("defragmenting", { path, ...sizeFields(before.sizeBytes, inUseBytes) });
  checkDiskRoom(disk, dirname(path), "a copy of the database", inUseBytes, 0);
  const copyPath = `${path}.tmp.${store.db.view.meta.txid}`;
  disk.remove(copyPath);
  let copy: Store | undefined;
  try {
    copy = createStore({ disk, path: copyPath });
    yield* copyAll(store, copy);
    disk.rename(copyPath, path);
  } catch (error) {
    copy?.retire();
    disk.remove(copyPath);
    throw error;
  }
  disk.syncDirectory(dirname(path));
  store.retire();
  const tookMs = clock.monotonicMs() - beganMs;
  metrics.defragSeconds.observe(tookMs / 1000);
  const took = durationText(tookMs);
  const change = sizeChangeFields(before, copy.db);
  log.info("finished defragmenting directory", { path, ...change, took });
  return copy;
}

function* copyAll(store: Store, copy: Store): Generator<undefined, void> {
  const copying = new Copy(store.db.view);
  while (!copying.isComplete) {
    const tx = copy.db.begin();
    const write = (runs: readonly Run[]): void => {
      copy.growTo(tx.output.pageCount);
      for (const { page, bytes } of runs) copy.file.writeNow(bytes, page * copy.db.pageSize);
    };
    for (const _ of copying.fill(tx, COPY_TX_BYTES)) write(tx.takeRuns());
    // The copy has the same entries, so the checksums among them remain valid.
    if (hasChecksums(store.db.view)) tx.sequence = tx.txid;
    tx.settleLeaves(Infinity);
    tx.rebalance();
    write(tx.spill().runs);
    copy.db.committed(tx);
    yield;
  }
  copy.file.syncNow();
  writeMetas(copy);
}

/** Writes both metas, because one of them still names the empty database. */
function writeMetas({ file, db }: Store): void {
  for (const meta of [db.view.meta, fallbackMeta(db.view)]) {
    file.writeNow(encodeMetaPage(meta), (meta.txid % 2) * meta.pageSize);
    file.syncNow();
  }
}

// The sizes of a database as fields of etcd's log lines.

export function sizeFields(sizeBytes: number, sizeInUseBytes: number): Fields {
  return {
    "current-db-size-bytes": sizeBytes,
    "current-db-size": humanSize(sizeBytes),
    "current-db-size-in-use-bytes": sizeInUseBytes,
    "current-db-size-in-use": humanSize(sizeInUseBytes),
  };
}

/** Returns the fields that describe the effect of a defragmentation. */
function sizeChangeFields(
  before: { readonly sizeBytes: number; readonly freeBytes: number },
  after: { readonly sizeBytes: number; readonly freeBytes: number },
): Fields {
  const inUseBefore = before.sizeBytes - before.freeBytes;
  const inUseAfter = after.sizeBytes - after.freeBytes;
  return {
    "current-db-size-bytes-diff": after.sizeBytes - before.sizeBytes,
    "current-db-size-bytes": after.sizeBytes,
    "current-db-size": humanSize(after.sizeBytes),
    "current-db-size-in-use-bytes-diff": inUseAfter - inUseBefore,
    "current-db-size-in-use-bytes": inUseAfter,
    "current-db-size-in-use": humanSize(inUseAfter),
  };
}
