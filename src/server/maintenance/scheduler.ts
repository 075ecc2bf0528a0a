// Decides when auto-maintenance (automatic compaction and defragmentation) checks whether to act,
// and gathers the measurements that its policy (policy.ts) evaluates. The checks run:
//
//   normally        every 10 s; every second while the NOSPACE alarm is active
//   under pressure  also after applied entries, at most every 100 ms. Pressure means that the file
//                   is larger than half of the quota or that NOSPACE is active.

import type { Logger } from "../../base/log.ts";
import type { Clock, Network } from "../../io/io.ts";
import { sleep, type Task, type TaskHandle, type TaskScope } from "../../io/task.ts";
import type { Raft } from "../../raft/raft.ts";
import { Column } from "../../state/accounting/prefix-tree.ts";
import type { State } from "../../state/state.ts";
import type { WatchableStore } from "../../state/watch/watchable-store.ts";
import type { Backend } from "../../storage/backend.ts";
import { AlarmType } from "../../wire/generated/messages/rpc-maintenance.ts";
import type { InternalWriter } from "../admission/internal-write.ts";
import type { MemoryAdmission } from "../admission/memory-admission.ts";
import type { QuotaAdmission } from "../admission/quota-admission.ts";
import type { MemberOptions } from "../options.ts";
import type { IncomingCall } from "../peer-rpc.ts";
import type { EventLog } from "../usage/event-log.ts";
import { largestPrefixesText } from "../usage/usage.ts";
import type { UsageMonitor } from "../usage/usage-monitor.ts";
import {
  AutoMaintenance,
  queryRetention,
  retentionResponse,
  type TrackedInputs,
  WriteRate,
} from "./auto-maintenance.ts";
import type { Defragmenter } from "./defragmenter.ts";
import { HistoryWindow, LOW_WATERMARK, type PolicyInputs } from "./policy.ts";
import { RecentReaders } from "./recent-readers.ts";

const CHECK_INTERVAL_MS = 10_000;
/** The interval between checks while the NOSPACE alarm is active. */
const NOSPACE_INTERVAL_MS = 1000;
/** Minimum time between two checks under pressure. */
const MIN_CHECK_INTERVAL_MS = 100;

interface SchedulerDeps {
  readonly memberId: bigint;
  readonly clusterId: bigint;
  readonly options: MemberOptions;
  readonly clock: Clock;
  readonly tasks: TaskScope;
  readonly log: Logger;
  readonly network: Pick<Network, "request">;
  readonly raft: Pick<Raft, "isLeader">;
  readonly state: State;
  readonly backend: Backend;
  readonly watch: Pick<WatchableStore, "oldestUnsentRevision">;
  readonly admission: InternalWriter;
  readonly defragmenter: Pick<Defragmenter, "run">;
  readonly eventLog: Pick<EventLog, "record">;
  readonly usage: Pick<UsageMonitor, "currentSizes">;
  readonly quotaAdmission: Pick<QuotaAdmission, "usedBytes">;
  readonly memory: Pick<MemoryAdmission, "maxHistoryRecords" | "isExhausted">;
}

export class MaintenanceScheduler {
  readonly auto: AutoMaintenance;
  readonly #deps: SchedulerDeps;
  readonly #readers = new RecentReaders();
  readonly #writeRate = new WriteRate(/* windowMs */ 2000);
  readonly #lastMinuteWrites = new WriteRate(/* windowMs */ 60_000);
  readonly #historyWindow: HistoryWindow;
  readonly #pressureBytes: number;
  /** The next check under pressure. */
  #delayedCheck: TaskHandle | undefined;
  #lastCheckMs = Number.NEGATIVE_INFINITY;

  constructor(deps: SchedulerDeps) {
    const { state, options, raft } = deps;
    this.#deps = deps;
    this.#pressureBytes = LOW_WATERMARK * state.quota.quotaBytes;
    this.#historyWindow = new HistoryWindow(state.quota.quotaBytes);
    const unreachableSinceMs = new Map<bigint, number>();
    this.auto = new AutoMaintenance({
      ...deps,
      mode: options.autoMaintenance,
      autoCompaction: options.autoCompaction,
      isLeader: () => raft.isLeader,
      policyInputs: (tracked) => this.#policyInputs(tracked),
      queryPeers: (timeoutMs) =>
        queryRetention({ ...deps, members: state.members.all(), timeoutMs, unreachableSinceMs }),
    });
  }

  start(): void {
    this.auto.start();
    this.#deps.tasks.spawn("maintenance scheduler", this.#checkPeriodically());
  }

  /** Called after each batch of applied entries. */
  checkAfterApply(): void {
    if (this.auto.mode === "off") return;
    const { backend, clock, tasks, state } = this.#deps;
    const isBelowWatermark = backend.sizeBytes + backend.uncommittedBytes < this.#pressureBytes;
    if (isBelowWatermark && !state.alarms.isActive(AlarmType.NOSPACE)) return;
    const leftMs = this.#lastCheckMs + MIN_CHECK_INTERVAL_MS - clock.monotonicMs();
    // Delay the check instead of skipping it, because this batch may have raised the NOSPACE alarm.
    // Writes are then rejected, so no later entry would trigger the check.
    if (leftMs <= 0) this.#check();
    else this.#delayedCheck ??= tasks.spawn("delayed maintenance check", this.#checkAfter(leftMs));
  }

  #check(): void {
    this.#delayedCheck?.cancel();
    this.#delayedCheck = undefined;
    this.#lastCheckMs = this.#deps.clock.monotonicMs();
    this.auto.check();
  }

  *#checkAfter(delayMs: number): Task {
    yield* sleep(this.#deps.clock, delayMs);
    this.#check();
  }

  *#checkPeriodically(): Task {
    const { clock, state, backend } = this.#deps;
    for (;;) {
      this.#historyWindow.record({
        atMs: clock.monotonicMs(),
        revision: state.mvcc.currentRevision,
        writtenBytes: backend.writtenBytes,
      });
      this.#check();
      const isNoSpace = this.auto.mode === "on" && state.alarms.isActive(AlarmType.NOSPACE);
      yield* sleep(clock, isNoSpace ? NOSPACE_INTERVAL_MS : CHECK_INTERVAL_MS);
    }
  }

  /** Handles a peer's query for the history that this member's clients still need. */
  handleRetention(call: IncomingCall<"Retention">): void {
    const nowMs = this.#deps.clock.monotonicMs();
    const watchedRevision = this.#deps.watch.oldestUnsentRevision();
    const windowRevision = this.#historyWindow.startRevision(nowMs) ?? Number.POSITIVE_INFINITY;
    const revision = Math.min(watchedRevision, windowRevision, this.#oldestReadRevision(nowMs));
    call.respond(retentionResponse({ revision, watched: watchedRevision }));
  }

  /**
   * Records that a client has read at `revision`, which protects the revision from automatic
   * compaction for the next five minutes (`HISTORY_WINDOW_MS`).
   */
  recordRead(revision: number): void {
    const { clock, state } = this.#deps;
    const { compactRevision, currentRevision } = state.mvcc;
    // A future revision needs no protection, and the leader rejects a report of an absurd one.
    if (revision < compactRevision || revision > currentRevision) return;
    this.#readers.record(revision, clock.monotonicMs());
  }

  #oldestReadRevision(nowMs: number): number {
    return this.#readers.oldest(nowMs, this.#deps.state.mvcc.compactRevision);
  }

  #policyInputs(tracked: TrackedInputs): PolicyInputs {
    const { state, backend, quotaAdmission, watch, raft, memberId } = this.#deps;
    const { mvcc, alarms } = state;
    const sizes = this.#deps.usage.currentSizes();
    this.#lastMinuteWrites.record(backend.writtenBytes, sizes.atMs);
    const noSpace = alarms.list(AlarmType.NOSPACE);
    // `mvcc.spaceUsage` counts keys and old revisions by prefix. A `Column` selects one of its
    // counters.
    const historyRecords = mvcc.spaceUsage.total(Column.HistoryRecords);
    return {
      ...sizes,
      ...tracked,
      inUseBytes: quotaAdmission.usedBytes,
      writtenBytesPerMs: this.#writeRate.record(backend.writtenBytes, sizes.atMs),
      lastMinuteBytes: this.#lastMinuteWrites.writtenBytes,
      quotaBytes: state.quota.quotaBytes,
      recordCount: mvcc.spaceUsage.total(Column.Keys) + historyRecords,
      historyRecords,
      maxHistoryRecords: this.#deps.memory.maxHistoryRecords,
      isMemoryExhausted: this.#deps.memory.isExhausted,
      currentRevision: mvcc.currentRevision,
      compactRevision: mvcc.compactRevision,
      windowRevision: this.#historyWindow.startRevision(sizes.atMs) ?? 0,
      watchedRevision: watch.oldestUnsentRevision(),
      oldestReadRevision: this.#oldestReadRevision(sizes.atMs),
      largestPrefixes: () => largestPrefixesText(mvcc.spaceUsage),
      isLeader: raft.isLeader,
      isNoSpace: noSpace.length > 0,
      isNoSpaceLocal: noSpace.some((alarm) => alarm.memberID === memberId),
      isCompacting: state.compaction.current !== undefined,
      isDefragmenting: backend.metrics.defragInflight.value === 1,
    };
  }
}
