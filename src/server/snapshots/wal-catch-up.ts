// Lets a lagging follower catch up from the leader's WAL, so that it needs at most one snapshot.
//
// Raft keeps only the newest entries in memory. For older ones it calls `covers` and `take`, which
// never wait. A task reads ahead in the background and then tells Raft to continue:
//
//   WAL ─► WalReader ─► up to 8 MiB per follower ─► take ─► MsgApp
//
// Sending and installing a large database takes minutes, so the leader also keeps the WAL segments
// that a follower will need, beyond --max-wals. It gives them up if they exceed their budget, if
// the disk is nearly full, or if the follower has stopped responding. The other members learn the
// index from the leader's status report and keep the same segments, so that a new leader can
// continue.
//
// A follower applies puts faster than it runs the compactions between them, so a replay can grow
// its database far beyond the leader's. If that could raise NOSPACE, it gets a snapshot instead.
// A follower that is more than --snapshot-catchup-entries behind also gets a snapshot if that is
// faster. Otherwise a replay is preferable, because a snapshot cancels watches on compacted
// revisions.
//
// A follower that is slower than the cluster's writes exceeds any budget. It then needs another
// snapshot, which is logged, counted and reported in `status`.

import { assert } from "../../base/assert.ts";
import { KeyedMap } from "../../base/keyed-map.ts";
import type { Logger } from "../../base/log.ts";
import type { Clock, Disk } from "../../io/io.ts";
import type { TimeSlice } from "../../io/job-queue.ts";
import { attempt, nextSlice, type Task, type TaskHandle, type TaskScope } from "../../io/task.ts";
import type { CompactedLog, LaggingFollower } from "../../raft/core.ts";
import { payloadBytes } from "../../raft/log.ts";
import type { Raft } from "../../raft/raft.ts";
import type { Entry, RaftStatus } from "../../raft/ready.ts";
import { idText } from "../../state/members.ts";
import type { Backend } from "../../storage/backend.ts";
import type { Wal } from "../../storage/wal/wal.ts";
import { readTerms, WalReader } from "../../storage/wal/wal-reader.ts";
import type { MemberOptions } from "../options.ts";
import type { ServerMetrics } from "../server-metrics.ts";

/**
 * A smaller database is sent within about a second. A follower then gets a snapshot as soon as it
 * is more than --snapshot-catchup-entries behind, as in etcd.
 */
const LARGE_DATABASE_BYTES = 64 << 20;
/**
 * Replaying a byte of the WAL takes this many times as long as installing a byte of the database,
 * because it is written to both files, and applied in between.
 */
const REPLAY_COST_RATIO = 2;
/**
 * The WAL that is kept for a follower may be this many times as large as the database. That is
 * enough as long as a snapshot is sent and installed at half the rate at which clients write.
 */
const BUDGET_DATABASE_RATIO = 2;
const MIN_BUDGET_BYTES = 2 ** 30;
/** The database growth to expect per byte of WAL, because pages can be half empty. */
const REPLAY_GROWTH_RATIO = 2;
/**
 * No WAL is kept for followers while less than this is free, or less than the following fraction of
 * the database's size. The member needs that space for its own growth.
 */
const MIN_FREE_BYTES = 2 ** 30;
const MIN_FREE_DATABASE_RATIO = 1 / 4;
/** No WAL is kept for a follower that has been silent for this long. That allows for a reboot. */
const MAX_SILENCE_MS = 5 * 60_000;
/** How much to read ahead for one follower. The last batch can exceed it. */
const READ_AHEAD_BYTES = 8 << 20;
/** The position in the WAL is kept for this long, in case the follower falls behind again. */
const FEED_IDLE_MS = 10_000;
/** Between two snapshots, what the followers need changes slowly. */
const TICKS_PER_RELEASE = 10;

const NO_FOLLOWERS: RaftStatus["progress"] = new KeyedMap();

interface WalCatchUpDeps {
  readonly clock: Clock;
  readonly tasks: TaskScope;
  readonly disk: Disk;
  readonly log: Logger;
  readonly metrics: ServerMetrics;
  readonly options: MemberOptions;
  readonly raft: Raft;
  readonly wal: Wal;
  readonly backend: Pick<Backend, "sizeBytes">;
  readonly quotaBytes: number;
  /** The snapshot record that the member has started from. */
  readonly snapshotIndex: number;
  readonly mayHaveEtcdPeer: () => boolean;
  readonly mayRunEtcd: (id: bigint) => boolean;
  /** Returns the `neededIndex` of each peer that has reported one recently. */
  readonly neededByPeers: () => number[];
  /** Notifies the Ready loop that Raft has work. */
  readonly wake: () => void;
}

/** The entries that have been read for one follower. */
interface Feed {
  readonly reader: WalReader;
  /** Consecutive entries in [firstIndex, endIndex). */
  readonly batches: Entry[][];
  firstIndex: number;
  endIndex: number;
  /** The size of the entries' data. */
  sizeBytes: number;
  usedAtMs: number;
  isReading: boolean;
  task: TaskHandle | undefined;
}

export class WalCatchUp implements CompactedLog {
  /** This leader's followers need the WAL from this index on. 0 if none of them does. */
  neededIndex = 0;
  readonly #deps: WalCatchUpDeps;
  readonly #feeds = new KeyedMap<bigint, Feed>();
  /** The number of snapshots sent to each follower since it last caught up. */
  readonly #snapshotCounts = new KeyedMap<bigint, number>();
  /** The newest snapshot record. The member itself does not need the WAL before it. */
  #snapshotIndex: number;
  #tickCount = 0;
  /** Entries up to this index are not sent, because reading them from the WAL has failed. */
  #unreadableIndex = 0;
  #isReadingTerms = false;
  #hasWarned = false;

  constructor(deps: WalCatchUpDeps) {
    this.#deps = deps;
    this.#snapshotIndex = deps.snapshotIndex;
    deps.raft.compactedLog = this;
  }

  // Sending entries

  covers(follower: LaggingFollower): boolean {
    if (!this.#prefersWal(follower)) return false;
    const { raft, tasks } = this.#deps;
    const previousIndex = follower.next - 1;
    if (previousIndex < raft.compactedTerms.first && !this.#isReadingTerms) {
      tasks.spawn("WAL terms", this.#readTerms(previousIndex));
    }
    return true;
  }

  /** Reports whether the follower should get the entries from `next` on, and not a snapshot. */
  #prefersWal({ id, next, isCatchingUpFromSnapshot }: LaggingFollower): boolean {
    const { raft, wal, backend, options, quotaBytes, mayHaveEtcdPeer, mayRunEtcd } = this.#deps;
    // An empty log always gets a snapshot, because a restored cluster's data is not in its log.
    if (next <= 1 || next <= this.#unreadableIndex || !this.#isWithinBudget(next - 1)) return false;
    // A second snapshot would not help, because as many entries would arrive during its transfer.
    if (isCatchingUpFromSnapshot) return true;
    const growthBytes = REPLAY_GROWTH_RATIO * wal.sizeBytesFrom(next - 1);
    const fitsQuota = backend.sizeBytes + growthBytes <= quotaBytes;
    const hasAutoMaintenance = options.autoMaintenance === "on";
    // Send a snapshot if the replay could grow the follower's file beyond the quota. That is no
    // risk for a Quorate follower with auto-maintenance, because its quota counts only live data.
    if (!fitsQuota && (!hasAutoMaintenance || mayRunEtcd(id))) return false;
    // Prefer the WAL to sending a large database, but only if all quotas count live data.
    // `fitsQuota` is based on this member's file, and after a long absence, the follower's file may
    // be larger.
    const isLarge = backend.sizeBytes >= LARGE_DATABASE_BYTES;
    const isFaster = REPLAY_COST_RATIO * wal.estimateBytesFrom(next) <= backend.sizeBytes;
    if (isLarge && isFaster && fitsQuota && hasAutoMaintenance && !mayHaveEtcdPeer()) return true;
    return raft.commit - next < options.snapshotCatchupEntries && next > raft.compactedTerms.first;
  }

  /** Reports whether the WAL still reaches back to `index`, and keeping it fits the budget. */
  #isWithinBudget(index: number): boolean {
    const { wal, backend, options } = this.#deps;
    const budgetBytes = Math.max(MIN_BUDGET_BYTES, BUDGET_DATABASE_RATIO * backend.sizeBytes);
    return wal.sizeBytesFrom(index) <= (options.walCatchupBytes ?? budgetBytes);
  }

  take({ id, next }: LaggingFollower): Entry[] {
    const { clock, tasks, metrics } = this.#deps;
    let feed = this.#feeds.get(id);
    if (feed?.firstIndex !== next) feed = this.#startFeed(id, next);
    const entries = feed.batches.shift() ?? [];
    feed.firstIndex += entries.length;
    feed.sizeBytes -= payloadBytes(entries);
    feed.usedAtMs = clock.monotonicMs();
    metrics.walEntriesSent.add(entries.length);
    if (!feed.isReading) feed.task = tasks.spawn("WAL catch-up", this.#readAhead(id, feed));
    return entries;
  }

  #startFeed(id: bigint, index: number): Feed {
    const { disk, wal, log, raft } = this.#deps;
    const previous = this.#feeds.get(id);
    previous?.task?.cancel();
    if (previous === undefined) {
      log.info("sending entries from the WAL to a lagging member", {
        "remote-peer-id": idText(id),
        "next-index": index,
        "commit-index": raft.commit,
      });
    }
    const feed: Feed = {
      reader: previous?.reader ?? new WalReader(disk, wal),
      batches: [],
      firstIndex: index,
      endIndex: index,
      sizeBytes: 0,
      usedAtMs: 0,
      isReading: false,
      task: undefined,
    };
    this.#feeds.set(id, feed);
    return feed;
  }

  *#readAhead(id: bigint, feed: Feed): Task {
    const { clock, raft, wake } = this.#deps;
    feed.isReading = true;
    let slice: TimeSlice | undefined;
    while (feed.sizeBytes < READ_AHEAD_BYTES) {
      if (slice?.endStep() !== true) slice = yield* nextSlice(clock);
      if (!raft.isLeader || feed.endIndex >= raft.firstIndex) break;
      // Compacted entries have been applied, so they are committed and durable.
      const reading = feed.reader.read(feed.endIndex, raft.firstIndex - 1, raft.compactedTerms);
      const batch = yield* attempt(reading);
      if (batch instanceof Error) {
        this.#feeds.delete(id);
        this.#giveUp(feed.endIndex, batch);
        return;
      }
      if (batch.length === 0) continue;
      const { index } = batch[0]!;
      assert(index === feed.endIndex, "gap in WAL batches (got, expected)", index, feed.endIndex);
      feed.batches.push(batch);
      feed.endIndex += batch.length;
      feed.sizeBytes += payloadBytes(batch);
      raft.resumeAppends(id);
      wake();
      // `take` may have given the reader to a new feed. That cancels this task only at its next
      // wait, by which time it would have moved the reader.
      if (this.#feeds.get(id) !== feed) return;
    }
    feed.isReading = false;
  }

  /** Startup reads only the end of the WAL, so the terms of older entries are found on demand. */
  *#readTerms(from: number): Task {
    const { wal, raft, log } = this.#deps;
    const terms = raft.compactedTerms;
    const known = { index: terms.first, term: terms.term(terms.first) };
    this.#isReadingTerms = true;
    const older = yield* attempt(readTerms(this.#deps, wal, from, known));
    this.#isReadingTerms = false;
    if (older instanceof Error) this.#giveUp(known.index, older);
    else if (terms.first === known.index) {
      terms.prepend(older);
      log.info("read the terms of old WAL entries", { "first-index": terms.first });
      // This member received a snapshot itself, so the entries before it are not in its WAL.
      if (terms.first > from) this.#unreadableIndex = Math.max(this.#unreadableIndex, terms.first);
    }
  }

  /** Raft sends a snapshot after the next heartbeat. */
  #giveUp(index: number, error: Error): void {
    this.#unreadableIndex = Math.max(this.#unreadableIndex, index);
    this.#deps.log.warn("failed to read the WAL for a lagging member, which will get a snapshot", {
      index,
      error,
    });
  }

  // Keeping the WAL

  /** Called when the WAL has a snapshot record at `index`. */
  onSnapshotRecorded(index: number): void {
    this.#snapshotIndex = Math.max(this.#snapshotIndex, index);
    this.#release();
    // Recycling keeps the number of segments constant, and each restart can add some.
    if (this.#isDiskLow) this.#purgeNow();
  }

  tick(): void {
    if (++this.#tickCount % TICKS_PER_RELEASE === 0) this.#release();
  }

  /** Releases the WAL segments that neither this member nor a follower needs. */
  #release(): void {
    const { wal, log, neededByPeers } = this.#deps;
    this.#checkFollowers();
    let index = this.#snapshotIndex;
    for (const needed of [this.neededIndex, ...neededByPeers()]) {
      if (needed > 0 && needed < index && this.#isWithinBudget(needed)) index = needed;
    }
    const mustRelease = index < this.#snapshotIndex && this.#isDiskLow;
    wal.release(mustRelease ? this.#snapshotIndex : index);
    if (mustRelease) this.#purgeNow();
    if (mustRelease && !this.#hasWarned)
      log.warn("not keeping the WAL for a lagging member, because disk space is low");
    this.#hasWarned = mustRelease;
  }

  #purgeNow(): void {
    const { wal, options } = this.#deps;
    if (options.maxWals > 0) wal.purge(options.maxWals, /* isUrgent */ true);
  }

  /** Updates `neededIndex`, and forgets the followers that have caught up or were removed. */
  #checkFollowers(): void {
    const { raft, clock, options } = this.#deps;
    const progress = raft.isLeader ? raft.status().progress : NO_FOLLOWERS;
    this.neededIndex = 0;
    for (const [id, follower] of progress) {
      if (follower.inactiveTicks * options.tickMs > MAX_SILENCE_MS) continue;
      // Entries that are in flight may have to be sent again.
      const index = follower.state === "replicate" ? follower.match : follower.next - 1;
      if (index >= raft.firstIndex || !this.#prefersWal({ ...follower, id, next: index + 1 }))
        continue;
      if (this.neededIndex === 0 || index < this.neededIndex) this.neededIndex = index;
    }
    for (const [id, feed] of this.#feeds) {
      if (progress.has(id) && clock.monotonicMs() - feed.usedAtMs < FEED_IDLE_MS) continue;
      feed.task?.cancel();
      this.#feeds.delete(id);
    }
    for (const id of this.#snapshotCounts.keys()) {
      const follower = progress.get(id);
      const hasCaughtUp = follower?.state === "replicate" && !follower.isCatchingUpFromSnapshot;
      if (follower === undefined || hasCaughtUp) this.#snapshotCounts.delete(id);
    }
  }

  get #isDiskLow(): boolean {
    const { disk, wal, backend } = this.#deps;
    const reserveBytes = Math.max(MIN_FREE_BYTES, MIN_FREE_DATABASE_RATIO * backend.sizeBytes);
    try {
      return disk.freeBytes(wal.directory) < reserveBytes;
    } catch {
      // Assume that the disk is full. The WAL reports its own errors.
      return true;
    }
  }

  // Reporting repeated snapshots

  /** The followers that have been sent more than one snapshot, and have not caught up since. */
  get repeatedSnapshotsTo(): bigint[] {
    return [...this.#snapshotCounts].filter(([, count]) => count > 1).map(([id]) => id);
  }

  /** Called when the transfer of a snapshot that Raft has requested begins. */
  onSnapshotStarted(to: bigint): void {
    const { log, metrics } = this.#deps;
    const count = (this.#snapshotCounts.get(to) ?? 0) + 1;
    this.#snapshotCounts.set(to, count);
    if (count === 1) return;
    metrics.repeatedSnapshots.add();
    log.warn("sending another snapshot to a member that has not caught up", {
      "remote-peer-id": idText(to),
      snapshots: count,
    });
  }
}
