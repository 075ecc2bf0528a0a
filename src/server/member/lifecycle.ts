// Starts and stops a member.
//
//   start   listen to peers ─► if just restored from a backup, compare data with the peers
//           ─► start the Raft tick timer ─► start services ─► campaign
//   stop    transfer leadership ─► cancel tasks and stop services ─► wait for the tasks and the
//           Raft loop ─► save a checkpoint of the key index for the next startup ─► close files
//
// Services are the components with background activity. Raft is not one of them, so a quarantined
// member (one whose database is corrupted) stops all services but keeps voting.

import { bufferPool } from "../../base/buffer-pool.ts";
import type { CorruptionError } from "../../base/corruption-error.ts";
import type { Logger } from "../../base/log.ts";
import { every } from "../../io/every.ts";
import type { Clock, Timer } from "../../io/io.ts";
import { attempt, race, sleep, type Task, TaskScope, waitFor } from "../../io/task.ts";
import type { TrackedDisk } from "../../io/tracked-disk.ts";
import type { MemberRecord } from "../../state/members.ts";
import type { Backend } from "../../storage/backend.ts";
import type { Wal } from "../../storage/wal/wal.ts";
import type { Leadership } from "../cluster/leadership.ts";
import type { VersionMonitor } from "../cluster/version-monitor.ts";
import type { ConsistencyCheck } from "../integrity/consistency-check.ts";
import type { Quarantine } from "../integrity/quarantine.ts";
import type { Repair } from "../repair/in-quarantine.ts";
import type { Loop } from "../replication/loop.ts";
import type { Peers } from "../replication/peers.ts";
import type { IndexCheckpointer } from "../snapshots/index-checkpointer.ts";
import type { AutoJoinHooks, LifecycleObserver } from "./hooks.ts";
import type { Reactions } from "./reactions.ts";

/** Delay between a member's removal and its shutdown, as in etcd. */
const REMOVED_DELAY_MS = 1000;
/** How often shutdown checks whether the last disk operations have completed. */
const DISK_POLL_MS = 5;

/** How long shutdown waits for canceled tasks, one of which may be stuck on a hung disk. */
const TASK_TIMEOUT_MS = 10_000;

/**
 * A component with background activity. `start` spawns its tasks, which need no stopping, because
 * the member cancels them. `stop` is for the request path, which has to fail its pending calls. It
 * may be called without a prior `start`.
 */
export interface Service {
  start?(): void;
  /** Finishes pending work in a graceful shutdown, within a few seconds. Must not throw. */
  flush?(): Task;
  stop?(): void;
}

/** How a member notifies the code that owns it. */
export interface MemberCallbacks {
  /** Called once, when the member can serve requests. */
  readonly onReady: () => void;
  /** Called after an error that makes the data unreliable. The process must exit. */
  readonly onFatal: (error: Error) => void;
  /** Called when this member was removed from its cluster and must stop permanently. */
  readonly onRemoved?: () => void;
  /**
   * Called on entering or leaving quarantine, and after an eviction by auto-join. The owner must
   * stop this member and create a new one on the same data directory. If omitted, `onFatal` is
   * called instead.
   */
  readonly onRestart?: (() => void) | undefined;
}

interface LifecycleDeps {
  readonly clock: Clock;
  readonly log: Logger;
  readonly owner: MemberCallbacks;
  readonly observer: Pick<LifecycleObserver, "exiting">;
  /** The background tasks of all components. */
  readonly tasks: TaskScope;
  /** Started in this order and stopped in reverse. */
  readonly services: readonly Service[];
  readonly tickMs: number;
  readonly reactions: Pick<Reactions, "tick">;
  /** Peers that may not be in the applied membership yet. */
  readonly initialPeers: readonly MemberRecord[];
  /** Returns the corruption that was detected while the data directory was opened, if any. */
  readonly bootCorruption: () => CorruptionError | undefined;
  readonly disk: Pick<TrackedDisk, "openPaths" | "unguard">;
  /** Undefined without --auto-join. */
  readonly autoJoin: Pick<AutoJoinHooks, "monitorEviction"> | undefined;
  readonly wal: Wal;
  readonly backend: Backend;
  readonly loop: Loop;
  readonly peers: Peers;
  readonly leadership: Leadership;
  readonly versionMonitor: Pick<VersionMonitor, "awaitCompatiblePeers">;
  readonly checkpointer: IndexCheckpointer;
  readonly consistency: ConsistencyCheck;
  readonly quarantine: Quarantine;
  /** Replaces a quarantined member's database with a copy from a healthy peer. */
  readonly repair: Repair | undefined;
}

export class Lifecycle {
  readonly #deps: LifecycleDeps;
  /** The tasks that keep running in quarantine. They hold no files. */
  readonly #consensusTasks = new TaskScope();
  #tick: Timer | undefined;
  /** True once `stop` or `abandon` has been called. */
  #isStopping = false;
  #isRemoved = false;
  /** True once the shutdown is past the leadership transfer, or after a fatal error. */
  #isStopped = false;
  #areServicesStopped = false;

  constructor(deps: LifecycleDeps) {
    this.#deps = deps;
  }

  /**
   * Starts the member; `onReady` is called later. A member that was just restored from a backup
   * first compares its data with its peers', and one that comes from etcd 3.4 waits until they are
   * all replaced. Meanwhile, it responds but does not vote.
   */
  start(): void {
    const { peers, initialPeers, bootCorruption, tasks } = this.#deps;
    peers.isParticipating = false;
    peers.start(initialPeers);
    const corruption = bootCorruption();
    if (corruption !== undefined) this.handleCorruption(corruption);
    tasks.spawn("startup", this.#joinIfSafe());
  }

  *#joinIfSafe(): Task {
    yield* this.#deps.versionMonitor.awaitCompatiblePeers();
    const mismatch = yield* attempt(this.#deps.consistency.compareIfRestored());
    if (this.#isStopping) return;
    if (mismatch instanceof Error) this.reportFatal(mismatch);
    else this.#joinConsensus();
  }

  #joinConsensus(): void {
    const { clock, tickMs, reactions, peers, repair, loop, owner, services, leadership } =
      this.#deps;
    peers.isParticipating = true;
    this.#tick = every(clock, tickMs, () => {
      reactions.tick();
      loop.onTick();
    });
    const { autoJoin } = this.#deps;
    if (autoJoin) this.#consensusTasks.spawn("eviction monitor", autoJoin.monitorEviction());
    if (this.#isQuarantined) {
      // A quarantined member does not publish its client URLs. It is ready now, so that it can
      // report that it is unavailable.
      repair?.start();
      loop.wake();
      owner.onReady();
      return;
    }
    for (const service of services) service.start?.();
    loop.wake();
    leadership.campaignIfAlone();
    leadership.shortenFirstElectionWait();
  }

  /**
   * Transfers leadership, stops the loop, commits, and closes the files. When `done` is called, the
   * member holds no file or lock, unless a disk is hung.
   */
  stop(done: () => void): void {
    if (this.#isStopping) return;
    this.#isStopping = true;
    // Shutdown cancels the member's own scope, so it cannot run in it.
    new TaskScope().spawn("shutdown", this.#shutDown(done));
  }

  /**
   * Ends all activity after a fatal error, for an application that embeds the member and keeps
   * running without it. This method does not close the files, because a write to them may still be
   * in flight. The application must close them.
   */
  abandon(): void {
    if (this.#isStopping) return;
    this.#isStopping = true;
    this.#endActivity();
    this.#deps.loop.stop(() => {});
  }

  *#shutDown(done: () => void): Task {
    if (!this.#isQuarantined) yield* this.#deps.leadership.transferForShutdown();
    for (const service of this.#deps.services) {
      if (!this.#isStopped && service.flush !== undefined) yield* service.flush();
    }
    if (this.#isStopped) return;
    this.#isStopped = true;
    this.#endActivity();
    yield* this.#close(done);
  }

  *#close(done: () => void): Task {
    const { clock, backend, wal, loop, checkpointer } = this.#deps;
    if (this.#isQuarantined) {
      // A quarantined member does not wait for the Raft loop to finish. An error may have
      // interrupted the loop, or the loop may be waiting for a snapshot that only the next startup
      // installs.
      loop.stop(() => {});
      yield* this.#joinTasks();
      while (!wal.isIdle) yield* sleep(clock, DISK_POLL_MS);
    } else {
      yield* waitFor((resume) => loop.stop(resume));
      yield* this.#joinTasks();
      yield* checkpointer.saveFinal();
    }
    yield* waitFor((resume) => backend.close(() => resume()));
    wal.close();
    yield* this.#awaitClosedFiles();
    this.#deps.disk.unguard();
    // Empty the pool, because an application that embeds the member keeps running.
    bufferPool.clear();
    done();
  }

  /** Waits until the canceled tasks have released their files and snapshots. */
  *#joinTasks(): Task {
    const { clock, log, tasks } = this.#deps;
    yield* race([tasks.join(), sleep(clock, TASK_TIMEOUT_MS)]);
    const stuck = tasks.runningNames.join(", ");
    if (stuck !== "") log.warn("background tasks did not end before shutdown", { tasks: stuck });
  }

  /** Waits for the files that I/O in flight keeps open, so that the next startup can lock them. */
  *#awaitClosedFiles(): Task {
    const { clock, log, tasks, disk } = this.#deps;
    // Do not wait for a stuck task a second time.
    const untilMs = clock.monotonicMs() + (tasks.runningNames.length > 0 ? 0 : TASK_TIMEOUT_MS);
    while (disk.openPaths.length > 0 && clock.monotonicMs() < untilMs) {
      yield* sleep(clock, DISK_POLL_MS);
    }
    const paths = disk.openPaths;
    if (paths.length > 0) log.warn("files were not closed before shutdown", { paths });
  }

  #endActivity(): void {
    this.#deps.quarantine.stop();
    this.#tick?.cancel();
    this.#consensusTasks.cancel();
    this.#deps.peers.stop();
    this.stopServices();
  }

  /** Stops everything except consensus. */
  stopServices(): void {
    if (this.#areServicesStopped) return;
    this.#areServicesStopped = true;
    this.#deps.tasks.cancel();
    for (const service of this.#deps.services.toReversed()) service.stop?.();
  }

  reportFatal(error: Error): void {
    this.#isStopped = true;
    this.#deps.observer.exiting(error);
    this.#deps.owner.onFatal(error);
  }

  handleCorruption(error: CorruptionError): void {
    // If a shutdown is already in progress, it would wait forever for its final database commit, so
    // report a fatal error instead of entering quarantine.
    if (this.#isStopped && !this.#isQuarantined) this.reportFatal(error);
    else this.#deps.quarantine.enter(error);
  }

  restart(): void {
    if (this.#isStopping) return;
    const { onRestart } = this.#deps.owner;
    if (onRestart !== undefined) onRestart();
    else
      this.reportFatal(
        new Error(
          "the member must be restarted to enter or leave quarantine, or to rejoin its cluster",
        ),
      );
  }

  /**
   * Handles this member's removal from the cluster. The owner, which stops the member, is notified
   * only after a delay, so that the other members have time to learn of the removal too.
   */
  handleRemoval(): void {
    if (this.#isRemoved) return;
    this.#isRemoved = true;
    this.#consensusTasks.spawn("removal", this.#reportRemoval());
  }

  *#reportRemoval(): Task {
    const { clock, log, owner } = this.#deps;
    yield* sleep(clock, REMOVED_DELAY_MS);
    if (this.#isStopping) return;
    log.warn("server error", { error: "the member has been permanently removed from the cluster" });
    log.warn("data-dir used by this member must be removed");
    owner.onRemoved?.();
  }

  get #isQuarantined(): boolean {
    return this.#deps.quarantine.phase !== undefined;
  }
}
