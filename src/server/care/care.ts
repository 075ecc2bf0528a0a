// Monitors a member's store and takes care of it: who writes to it, how fast it grows, and
// auto-maintenance. The sizes per prefix are part of the state (state/accounting); this file has
// the parts that need a clock.
//
//   every 10 s      decide whether to act; note which revisions are old enough to compact, and the
//                   figures for the forecast and for plots
//   under pressure  (file above the first watermark, or NOSPACE) decide up to ten times a second

import { Job } from "../../base/job.ts";
import type { Logger } from "../../base/log.ts";
import type { Clock, Disk, Network, PeerRequest, PeerResponse, Timer } from "../../io/io.ts";
import type { Raft } from "../../raft/raft.ts";
import { COLUMNS, Column, MAX_PREFIX_NODES } from "../../state/accounting/prefix-tree.ts";
import type { AuthInfo } from "../../state/auth/permissions.ts";
import type { State } from "../../state/state.ts";
import type { WatchableStore } from "../../state/watch/watchable-store.ts";
import type { Backend } from "../../storage/backend.ts";
import type { Wal } from "../../storage/wal/wal.ts";
import { AlarmType } from "../../wire/generated/messages/rpc-maintenance.ts";
import type { MemoryRoom } from "../admission/memory-room.ts";
import { PrefixQuotas } from "../admission/prefix-quotas.ts";
import type { StoreRoom } from "../admission/store-room.ts";
import { Throttles } from "../admission/throttles.ts";
import { BackupSource, type BackupSourceDeps } from "../backup/backup-source.ts";
import {
  Backups,
  type TestRestore,
  testRestoreInProcess,
  type WhenReachable,
} from "../backup/backups.ts";
import { RequestWindow } from "../health/request-window.ts";
import type { ProcessStats } from "../health/resources.ts";
import {
  AutoMaintenance,
  answerNeeds,
  askNeeds,
  NEEDED_REVISION_PATH,
  type OwnFigures,
  WriteRate,
} from "../maintenance/auto-maintenance.ts";
import {
  FIRST_WATERMARK,
  type Figures,
  HISTORY_WINDOW_MS,
  HistoryWindow,
} from "../maintenance/policy.ts";
import type { MemberOptions } from "../options.ts";
import type { Proposals } from "../replication/proposals.ts";
import type { ServerMetrics } from "../server-metrics.ts";
import { History, type Note } from "../usage/history.ts";
import { fullestText, KeySurvey } from "../usage/usage.ts";
import { Writers } from "../usage/writers.ts";

const CHECK_INTERVAL_MS = 10_000;
/** The interval between checks while the NOSPACE alarm is active. */
const FULL_INTERVAL_MS = 1000;
/** Minimum time between two decisions under pressure. */
const CHECK_INTERVAL_MIN_MS = 100;
/** How often to look where keys were created. */
const COUNT_INTERVAL_MS = 60_000;
/** How long to reuse a key survey: `top` asks every second. */
const SURVEY_MS = 5000;
/**
 * A large store reuses it for longer, a million keys for a minute: open consoles ask all the time,
 * and must not keep the member busy. The sums of prefixes are always current.
 */
const SURVEY_MS_PER_KEY = 0.06;
const SURVEY_MS_MAX = 300_000;
/** Keys to survey per step: half a millisecond when their rows are not in the cache. */
const SURVEY_STEP_KEYS = 5000;

interface CareParts extends BackupSourceDeps {
  readonly clock: Clock;
  readonly log: Logger;
  readonly state: State;
  readonly backend: Backend;
  readonly room: Pick<StoreRoom, "usedBytes">;
  readonly memoryRoom: Pick<MemoryRoom, "historyRecordsMax">;
  readonly isLeader: () => boolean;
  readonly raft: Raft;
  readonly watch: WatchableStore;
  readonly network: Pick<Network, "ask">;
  readonly proposals: Pick<Proposals, "propose">;
  readonly systemUser: () => AuthInfo;
  readonly memberId: bigint;
  readonly options: MemberOptions;
  readonly disk: Disk;
  readonly clusterId: bigint;
  readonly testRestore?: TestRestore;
  readonly whenReachable?: WhenReachable;
  readonly metrics: ServerMetrics;
  readonly wal: Pick<Wal, "metrics">;
  readonly program?: () => ProcessStats;
}

export class Care {
  readonly writers: Writers = new Writers();
  readonly #readers = new RecentReaders();
  readonly #writeRate = new WriteRate(2000);
  readonly #writtenLately = new WriteRate(60_000);
  readonly history: History = new History();
  readonly requests: RequestWindow = new RequestWindow();
  readonly self: AutoMaintenance;
  readonly quotas: PrefixQuotas;
  readonly throttles: Throttles;
  /** undefined when automatic backups are off. */
  readonly backups: Backups | undefined;
  readonly #parts: CareParts;
  readonly #startedMs: number;
  readonly #window: HistoryWindow;
  readonly #createsBefore = new Float64Array(MAX_PREFIX_NODES);
  readonly #intervals = new Uint16Array(MAX_PREFIX_NODES);
  readonly #pressureBytes: number;
  #timer: Timer | undefined;
  /** The next check under pressure. */
  #soon: Timer | undefined;
  #lastCheckMs = Number.NEGATIVE_INFINITY;
  #countedMs = Number.NEGATIVE_INFINITY;
  #survey: { readonly result: KeySurvey; readonly atMs: number } | undefined;
  #surveyed: ((survey: KeySurvey) => void)[] = [];
  #isStopped = false;

  constructor(parts: CareParts) {
    this.#parts = parts;
    this.#startedMs = parts.clock.monotonicMs();
    this.#pressureBytes = FIRST_WATERMARK * parts.state.quota.quotaBytes;
    this.#window = new HistoryWindow(parts.state.quota.quotaBytes);
    this.backups = newBackups(parts);
    parts.watch.onUnsyncedRemoved = (nextRevision) => this.noteRead(nextRevision);
    this.quotas = new PrefixQuotas(parts.state.mvcc, parts.log, parts.clock);
    this.quotas.refresh();
    this.throttles = new Throttles(parts);
    const mode = parts.options.autoMaintenance ?? "off";
    const silentSinceMs = new Map<bigint, number>();
    this.self = new AutoMaintenance({
      ...parts,
      mode,
      autoCompaction: parts.options.autoCompaction,
      figures: (own) => this.#figures(own),
      askPeers: (timeoutMs, done) =>
        askNeeds({ ...parts, members: parts.state.members.all(), timeoutMs, silentSinceMs }, done),
    });
  }

  start(): void {
    this.self.start();
    this.#checkPeriodically();
    this.backups?.start();
  }

  stop(): void {
    this.#isStopped = true;
    this.#timer?.cancel();
    this.#soon?.cancel();
    this.self.stop();
    this.backups?.stop();
  }

  get uptimeMs(): number {
    return this.#parts.clock.monotonicMs() - this.#startedMs;
  }

  /** Checks after each batch of applied entries whether the store needs care. */
  checkAfterApply(): void {
    this.quotas.refresh();
    this.throttles.refresh();
    if (this.self.mode === "off") return;
    const { backend, clock, state } = this.#parts;
    const isCalm = backend.sizeBytes + backend.uncommittedBytes < this.#pressureBytes;
    if (isCalm && !state.alarms.isActive(AlarmType.NOSPACE)) return;
    const leftMs = this.#lastCheckMs + CHECK_INTERVAL_MIN_MS - clock.monotonicMs();
    // The last entry may be an alarm, after which nothing is applied.
    if (leftMs > 0) this.#soon ??= clock.after(leftMs, this.#check);
    else this.#check();
  }

  readonly #check = (): void => {
    this.#soon?.cancel();
    this.#soon = undefined;
    this.#lastCheckMs = this.#parts.clock.monotonicMs();
    this.self.check();
  };

  /** Answers a peer's request if it is about the care of the store. Returns false if it is not. */
  answer(request: PeerRequest, respond: (response: PeerResponse) => void): boolean {
    if (request.path !== NEEDED_REVISION_PATH) return false;
    const nowMs = this.#parts.clock.monotonicMs();
    const watched = this.#parts.watch.oldestNeeded();
    const window = this.#window.revision(nowMs) ?? Number.POSITIVE_INFINITY;
    respond(answerNeeds({ revision: Math.min(watched, window, this.#oldestRead(nowMs)), watched }));
    return true;
  }

  /** Keeps a revision that a client has read at from being compacted soon, unless it already is. */
  noteRead(revision: number): void {
    const { clock, state } = this.#parts;
    if (revision >= state.mvcc.compactRevision) this.#readers.note(revision, clock.monotonicMs());
  }

  #oldestRead(nowMs: number): number {
    return this.#readers.oldest(nowMs, this.#parts.state.mvcc.compactRevision);
  }

  /** Returns the current sizes for the forecast. */
  now(): Note {
    const { state, backend, clock } = this.#parts;
    const { space } = state.mvcc;
    return {
      atMs: clock.monotonicMs(),
      fileBytes: backend.sizeBytes,
      inUseBytes: backend.sizeInUseBytes,
      liveBytes: space.total(Column.LiveBytes),
      historyBytes: space.total(Column.HistoryBytes),
      revision: state.mvcc.currentRevision,
    };
  }

  #figures(own: OwnFigures): Figures {
    const { state, backend, room, watch, raft, memberId } = this.#parts;
    const { mvcc, alarms } = state;
    const now = this.now();
    this.#writtenLately.note(backend.writtenBytes, now.atMs);
    const noSpace = alarms.list(AlarmType.NOSPACE);
    const historyRecords = mvcc.space.total(Column.HistoryRecords);
    return {
      ...now,
      ...own,
      inUseBytes: room.usedBytes,
      writtenBytesPerMs: this.#writeRate.note(backend.writtenBytes, now.atMs),
      minuteBytes: this.#writtenLately.writtenBytes,
      quotaBytes: state.quota.quotaBytes,
      recordCount: mvcc.space.total(Column.Keys) + historyRecords,
      historyRecords,
      historyRecordsMax: this.#parts.memoryRoom.historyRecordsMax,
      currentRevision: mvcc.currentRevision,
      compactRevision: mvcc.compactRevision,
      windowRevision: this.#window.revision(now.atMs) ?? 0,
      watchedRevision: watch.oldestNeeded(),
      readRevision: this.#oldestRead(now.atMs),
      fullest: () => fullestText(mvcc.space),
      isLeader: raft.isLeader,
      isNoSpace: noSpace.length > 0,
      isNoSpaceMine: noSpace.some((alarm) => alarm.memberID === memberId),
      isCompacting: state.compaction.current !== undefined,
      isDefragmenting: backend.metrics.defragInflight.value === 1,
    };
  }

  /** Returns for how many consecutive minutes keys were created directly in the directory. */
  readonly intervalsOf = (node: number): number => this.#intervals[node]!;

  /** Calls `done` with a recent key survey. */
  survey(done: (survey: KeySurvey) => void): void {
    const known = this.#survey;
    const { liveCount } = this.#parts.state.mvcc.index;
    const reuseMs = Math.min(SURVEY_MS_MAX, Math.max(SURVEY_MS, SURVEY_MS_PER_KEY * liveCount));
    if (known !== undefined && this.#parts.clock.monotonicMs() - known.atMs < reuseMs) {
      done(known.result);
      return;
    }
    this.#surveyed.push(done);
    if (this.#surveyed.length > 1) return;
    const survey = new KeySurvey(this.#parts.state.mvcc);
    const { clock } = this.#parts;
    const job = { step: () => this.#isStopped || survey.step(SURVEY_STEP_KEYS) };
    clock.jobs.own.run(job, { what: "survey of all keys", peer: null }, () => {
      if (this.#isStopped) return;
      this.#survey = { result: survey, atMs: clock.monotonicMs() };
      const responses = Job.of(this.#surveyed.splice(0).map((task) => () => void task(survey)));
      clock.jobs.own.run(responses, { what: "responses with a survey", peer: null }, () => {});
    });
  }

  #checkPeriodically(): void {
    const { clock, state, backend } = this.#parts;
    const nowMs = clock.monotonicMs();
    const { writtenBytes } = backend;
    this.#window.note({ atMs: nowMs, revision: state.mvcc.currentRevision, writtenBytes });
    this.#noteFigures();
    this.throttles.deleteExpired();
    for (const { quota, room } of this.quotas.states)
      if (typeof quota !== "string") room.noteLevel();
    if (nowMs - this.#countedMs >= COUNT_INTERVAL_MS) {
      this.#countedMs = nowMs;
      this.#countIntervals();
    }
    this.#check();
    const isFull = this.self.mode === "on" && state.alarms.isActive(AlarmType.NOSPACE);
    const delayMs = isFull ? FULL_INTERVAL_MS : CHECK_INTERVAL_MS;
    this.#timer = clock.after(delayMs, () => this.#checkPeriodically());
  }

  #noteFigures(): void {
    const { state, watch, metrics, program, wal } = this.#parts;
    const { puts, ranges } = state.mvcc.metrics;
    const { atMs, fileBytes, inUseBytes, liveBytes, historyBytes, revision } = this.now();
    const figures = program?.();
    if (figures !== undefined) this.requests.sample(atMs, figures.requests);
    const { rssBytes = -1, cpuMs = -1, connections = -1, longestStepMs = 0 } = figures ?? {};
    const writes = [...metrics.requestSeconds.family.children()].filter(
      ({ values: [kind, isOk] }) => (kind === "Put" || kind === "Txn") && isOk === "true",
    );
    this.history.note({
      atMs,
      ...{ puts: puts.value, reads: ranges.value, watch_events: watch.eventsSent },
      ...{ rejected: this.writers.refusedCount, revision, connections },
      ...{ db_size_bytes: fileBytes, db_in_use_bytes: inUseBytes },
      ...{ live_bytes: liveBytes, history_bytes: historyBytes },
      index_bytes: state.mvcc.memoryBytes,
      rss_bytes: rssBytes,
      cpu_percent: cpuMs,
      disk_used_bytes: figures?.disks[0]?.usedBytes ?? -1,
      longest_stall_us: 1000 * longestStepMs,
      leader_changes: metrics.leaderChangesSeen.value,
      times: {
        put_p99_us: writes.map(({ metric }) => metric),
        wal_fsync_p99_us: [wal.metrics.syncSeconds],
      },
    });
  }

  #countIntervals(): void {
    const { counters, idEnd } = this.#parts.state.mvcc.space.tree;
    for (let node = 0; node < idEnd; node++) {
      const creates = counters[node * COLUMNS + Column.Creates]!;
      const grew = creates > this.#createsBefore[node]!;
      this.#intervals[node] = grew ? Math.min(0xffff, this.#intervals[node]! + 1) : 0;
      this.#createsBefore[node] = creates;
    }
  }
}

function newBackups(parts: CareParts): Backups | undefined {
  const { disk, options } = parts;
  if (options.backup === undefined) return undefined;
  return new Backups({
    ...parts,
    options: options.backup,
    source: new BackupSource(parts),
    testRestore: parts.testRestore ?? ((path, done) => done(testRestoreInProcess(disk, path))),
    whenReachable: parts.whenReachable ?? ((_, done) => done()),
  });
}

// Remembers the oldest revision that clients have read within the history window. A client that
// pages through a list at a revision, or compares with the past, will read there again. Reads are
// kept in buckets of a minute, so a revision is remembered for the window and up to a minute
// longer.

const BUCKET_MS = 60_000;
const BUCKETS: number = HISTORY_WINDOW_MS / BUCKET_MS + 1;

export class RecentReaders {
  /** The oldest revision of each of the last minutes; minute m is at m % BUCKETS. */
  readonly #oldest = new Float64Array(BUCKETS).fill(Number.POSITIVE_INFINITY);
  #minute = 0;

  /** Records a read at an explicit revision, or a revision that a client may continue from. */
  note(revision: number, nowMs: number): void {
    this.#turn(nowMs);
    const at = this.#minute % BUCKETS;
    if (revision < this.#oldest[at]!) this.#oldest[at] = revision;
  }

  /** Returns the oldest revision that is not compacted, or Infinity if there is none. */
  oldest(nowMs: number, compactRevision: number): number {
    this.#turn(nowMs);
    let oldest = Number.POSITIVE_INFINITY;
    for (const revision of this.#oldest) {
      if (revision >= compactRevision && revision < oldest) oldest = revision;
    }
    return oldest;
  }

  /** Clears the buckets of minutes that have left the window. */
  #turn(nowMs: number): void {
    const minute = Math.floor(nowMs / BUCKET_MS);
    const passed = Math.min(BUCKETS, minute - this.#minute);
    for (let i = 0; i < passed; i++) {
      this.#oldest[(minute - i) % BUCKETS] = Number.POSITIVE_INFINITY;
    }
    this.#minute = minute;
  }
}
