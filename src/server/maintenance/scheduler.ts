// Gathers the measurements for the auto-maintenance policy (policy.ts), and decides when it is
// evaluated: every 10 s, whenever clients have written a small part of the history budget, and
// after every batch of applied entries while space is short.

import { sleep, type Task } from "../../io/task.ts";
import { DEFAULT_QUOTA_BYTES } from "../../state/accounting/quota.ts";
import type { WatchableStore } from "../../state/watch/watchable-store.ts";
import { AlarmType } from "../../wire/generated/messages/rpc-maintenance.ts";
import type { InternalWriter } from "../admission/internal-write.ts";
import type { SpaceAlarm } from "../admission/space-alarm.ts";
import type { SpaceBudget } from "../admission/space-budget.ts";
import type { MemberCore } from "../core.ts";
import type { IncomingCall } from "../peer-rpc.ts";
import type { EventRecorder } from "../recorders.ts";
import { AutoMaintenance } from "./auto-maintenance.ts";
import type { Defragmenter } from "./defragmenter.ts";
import { NeededHistory } from "./needed-history.ts";
import { HISTORY_WINDOW_MS, type PolicyInputs } from "./policy.ts";

const CHECK_INTERVAL_MS = 10_000;
/** The fraction of the history budget that clients may write between two checks. */
const CHECK_INTERVAL_RATIO = 1 / 64;
/** Well below the database's reserve, because another program can fill the disk at any time. */
const MAX_CHECK_INTERVAL_BYTES = 1 << 20;
/** The period over which the write rate is measured. */
const WRITE_RATE_WINDOW_MS = 60_000;

interface SchedulerDeps extends MemberCore {
  readonly watch: Pick<WatchableStore, "oldestUnsentRevision">;
  readonly admission: InternalWriter;
  readonly defragmenter: Pick<Defragmenter, "run" | "fragmentedBytes">;
  readonly eventLog: Pick<EventRecorder, "record">;
  readonly diskHang: { readonly isSuspected: boolean };
  readonly budget: SpaceBudget;
  readonly spaceAlarm: SpaceAlarm;
}

export class MaintenanceScheduler {
  readonly auto: AutoMaintenance;
  readonly needs: NeededHistory;
  readonly #deps: SchedulerDeps;
  /** `Backend.writtenBytes` at each periodic check in the write rate's window, oldest first. */
  readonly #writeSamples: number[] = [];
  /** The value of `Backend.writtenBytes` at which the next check is due. */
  #checkAtBytes = 0;

  constructor(deps: SchedulerDeps) {
    const { options, raft } = deps;
    this.#deps = deps;
    this.needs = new NeededHistory(deps);
    this.auto = new AutoMaintenance({
      ...deps,
      mode: options.autoMaintenance,
      autoCompaction: options.autoCompaction,
      needs: this.needs,
      isLeader: () => raft.isLeader,
      measure: () => this.#measure(),
      policyInputs: () => this.#policyInputs(),
    });
  }

  start(): void {
    this.#deps.tasks.spawn("maintenance scheduler", this.#checkPeriodically());
    this.auto.start();
  }

  /** Called after each batch of applied entries, and on every tick, because all writes may wait. */
  checkIfDue(): void {
    const { backend, budget, state } = this.#deps;
    budget.update();
    const isShort = budget.isShort || state.alarms.isActive(AlarmType.NOSPACE);
    if (isShort || backend.writtenBytes >= this.#checkAtBytes) this.#check();
  }

  handleRetention(call: IncomingCall<"Retention">): void {
    call.respond({ ...this.needs.report(), disarmBelowBytes: this.#deps.budget.disarmBelowBytes });
  }

  #check(): void {
    const { backend, budget } = this.#deps;
    this.#measure();
    const intervalBytes = CHECK_INTERVAL_RATIO * budget.tightest.maxBytes;
    this.#checkAtBytes = backend.writtenBytes + Math.min(intervalBytes, MAX_CHECK_INTERVAL_BYTES);
    this.auto.check();
  }

  #measure(): void {
    // Querying a hung file system could block the event loop.
    if (!this.#deps.diskHang.isSuspected) this.#deps.budget.measure();
  }

  *#checkPeriodically(): Task {
    const { clock, backend } = this.#deps;
    const samples = this.#writeSamples;
    for (;;) {
      this.needs.sample();
      if (samples.length * CHECK_INTERVAL_MS > WRITE_RATE_WINDOW_MS) samples.shift();
      samples.push(backend.writtenBytes);
      backend.refillReserve();
      this.#check();
      yield* sleep(clock, CHECK_INTERVAL_MS);
    }
  }

  #policyInputs(): PolicyInputs {
    const { state, mvcc, backend, raft, budget, defragmenter, spaceAlarm } = this.#deps;
    const recentBytes = backend.writtenBytes - (this.#writeSamples[0] ?? 0);
    return {
      liveBytes: mvcc.spaceUsage.liveBytes,
      historyBytes: mvcc.spaceUsage.historyBytes,
      budget: budget.tightest,
      quotaBytes: state.quota.reportedQuotaBytes || DEFAULT_QUOTA_BYTES,
      fileBytes: backend.sizeBytes,
      inUseBytes: backend.sizeInUseBytes,
      fragmentedBytes: defragmenter.fragmentedBytes,
      refillBytes: (recentBytes * HISTORY_WINDOW_MS) / WRITE_RATE_WINDOW_MS,
      mustShrink: budget.mustShrink,
      isReserveShort: budget.isReserveShort,
      isPinned: backend.readTxCount > 1,
      canRepack: () => backend.canRepack,
      role: raft.isLeader ? "leader" : raft.lead === 0n ? "leaderless" : "follower",
      // A standby's limits must not cost the voters their history.
      canCompact:
        !raft.isLearner &&
        state.compaction.current === undefined &&
        mvcc.compactRevision < mvcc.currentRevision,
      hasExpiredHistory: () =>
        Math.min(this.needs.local().revision, this.auto.retainedRevision) >
        Math.max(1, mvcc.compactRevision),
      canDisarm: spaceAlarm.obsoleteAlarms().length > 0,
    };
  }
}
