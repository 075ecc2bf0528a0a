// A simulated node: one machine and the successive member processes that run on it. It reports the
// member's activity to an observer by wrapping methods of the instance, so production code needs no
// test hooks. All simulated members start here, in the random simulation and in scripted tests.

import { adminApi } from "../../../src/additions/admin-api.ts";
import {
  type FullMember,
  type FullMemberDeps,
  openFullMember,
} from "../../../src/additions/member.ts";
import { Api } from "../../../src/api/api.ts";
import type { Clock } from "../../../src/io/io.ts";
import { SharedBudget } from "../../../src/io/shared-budget.ts";
import { type Task, TaskScope } from "../../../src/io/task.ts";
import type { Entry } from "../../../src/raft/ready.ts";
import type { MemberOptions } from "../../../src/server/options.ts";
import type { MethodTable } from "../../../src/wire/rpc.ts";
import { SimHasher } from "../sim-hasher.ts";
import { urlOf } from "../sim-network.ts";
import type { SimMachine } from "../world.ts";
import { openBareMember } from "./bare-member.ts";
import { findLeaks, TrackingClock } from "./leaks.ts";

export type ProcessIo = FullMemberDeps["io"];

/** What the daemon supplies to a member, apart from its I/O and its options. */
export type HostDeps = Pick<FullMemberDeps, "log" | "backupStore" | "processStats" | "memory">;

export interface NodeObserver {
  /** Called before a process opens its data directory. */
  depsFor(node: SimNode, io: ProcessIo): HostDeps;
  /** Called before and after a member applies an entry. */
  applying(node: SimNode, entry: Entry): void;
  applied(node: SimNode, entry: Entry): void;
  /** Called when the data directory is open, before the member does anything else. */
  opened(node: SimNode): void;
  ready(node: SimNode): void;
  /** Called when the member learns that it was removed; its process exits. */
  removed(node: SimNode): void;
  /** Called when the member needs a restart, for example to enter or leave quarantine. */
  restarting(node: SimNode): void;
  /** Called on a fatal error, after which the real process would exit. */
  exited(node: SimNode, error: Error): void;
  /** Called after a graceful stop, while the process still exists. */
  stopped(node: SimNode): void;
}

export class SimNode {
  readonly number: number;
  readonly machine: SimMachine;
  readonly observer: NodeObserver;
  options: MemberOptions;
  /** If false, the node's processes run only the core. */
  hasAdditions = true;
  /** The member ID of the most recent process. */
  memberId: bigint | undefined;
  member: FullMember | undefined;
  api: Api | undefined;
  clientBudget: SharedBudget | undefined;
  /** True while the member accepts client requests. */
  isReady = false;
  /** The clients' calls that the member has not responded to. */
  readonly openCalls: Set<{ disconnect(): void }> = new Set();
  /** True after SIGTERM, until the process exits. */
  isStopping = false;
  /** The number of times a process has been started on this node. */
  generation = 0;
  /** True if the node must stay down, for example because it is corrupted or was removed. */
  staysDown = false;
  /** The fatal error of the most recent process that exited on its own. */
  lastError: Error | undefined;
  /** Why the process has not joined a cluster yet. */
  waitReason: string | undefined;
  /** The member ID of the data on the volume that was last mounted late. */
  remountedId: bigint | undefined;
  /** The highest index that any member had applied when this one last received a snapshot. */
  indexAtLastSnapshot = 0;
  /** The clock of the current member. */
  #clock: TrackingClock | undefined;
  /** True between the two members of an in-process restart. */
  #isProcessKept = false;

  constructor(number: number, machine: SimMachine, options: MemberOptions, observer: NodeObserver) {
    this.number = number;
    this.machine = machine;
    this.options = options;
    this.observer = observer;
  }

  /** The member's peer URL. */
  get url(): string {
    return urlOf(this.machine.id);
  }

  get methods(): MethodTable | undefined {
    return this.api?.methods;
  }

  get isUp(): boolean {
    return this.member !== undefined;
  }

  /** True if the process is running, even if it is still waiting to join and has no member. */
  get isRunning(): boolean {
    return this.#clock !== undefined;
  }

  /**
   * True while the database's free pages may be from commits that the sender of a snapshot made
   * during the transfer, and that this member has not caught up with. After a corruption, such
   * pages pass for lost entries (known-issues.md).
   */
  get mayHaveLaterPages(): boolean {
    return this.member!.backend.durableAppliedIndex < this.indexAtLastSnapshot;
  }

  /**
   * Starts a member as the daemon does. Throws the startup error if the data directory is unusable,
   * and the caller must then kill the process or cut its power. With --auto-join, the member may be
   * created later, and an error is then reported as fatal.
   */
  start(): void {
    this.generation++;
    const io = this.#isProcessKept ? this.machine.restartInProcess() : this.machine.start();
    this.#isProcessKept = false;
    this.#clock = new TrackingClock(io.clock);
    let isSynchronous = true;
    const fail = (error: Error): void => {
      if (isSynchronous) throw error;
      this.observer.exited(this, error);
    };
    new TaskScope().spawn("startup", this.#open(io, this.#clock, fail));
    isSynchronous = false;
  }

  *#open(io: ProcessIo, clock: Clock, fail: (error: Error) => void): Task {
    try {
      const hostDeps = this.observer.depsFor(this, io);
      const open = this.hasAdditions ? openFullMember : openBareMember;
      const deps: FullMemberDeps = {
        ...hostDeps,
        io: { ...io, clock },
        options: this.options,
        hasher: new SimHasher(io.clock),
        onFatal: (error) => this.observer.exited(this, error),
        responses: { cork: () => {}, flush: () => {} },
        onRemoved: () => this.observer.removed(this),
        onSuspended: () => this.#disconnectClients(),
        onRestart: () => this.observer.restarting(this),
        onWaiting: (reason) => {
          this.waitReason = reason;
        },
        onReady: () => {
          this.isReady = true;
          this.observer.ready(this);
        },
      };
      const member = yield* open(deps);
      this.#observe(member);
      this.member = member;
      this.memberId = member.id;
      this.clientBudget = new SharedBudget(member.clock, Number.POSITIVE_INFINITY);
      const addedMethods = this.hasAdditions ? adminApi(member) : [];
      this.api = new Api(member, hostDeps.log, this.clientBudget, addedMethods);
      this.observer.opened(this);
      member.start();
    } catch (error) {
      fail(error as Error);
    }
  }

  /** Simulates a power failure. */
  crash(): void {
    this.#clearProcess();
    this.machine.crash();
  }

  kill(): void {
    this.#clearProcess();
    this.machine.kill();
  }

  /**
   * Shuts the member down gracefully, as on SIGTERM.
   * With `keepsProcess`, the next `start` runs in the same process, as it does after a repair.
   */
  stop(done: () => void, { keepsProcess = false }: { keepsProcess?: boolean } = {}): void {
    const { member, generation } = this;
    if (member === undefined || this.isStopping) return;
    this.isStopping = true;
    // The daemon disconnects its clients before it stops the member. Here they stay for as long as
    // the database is open, so that more requests race with the shutdown.
    const { backend } = member;
    const close = backend.close.bind(backend);
    backend.close = (closed) => {
      this.#disconnectClients();
      close(closed);
    };
    const onStopped = (): void => {
      if (this.generation !== generation || this.member === undefined) return;
      this.observer.stopped(this);
      if (keepsProcess) this.#clearProcess();
      else this.kill();
      this.#isProcessKept = keepsProcess;
      done();
    };
    // A canceled call's job ends in its next slice, which may follow the last read of the database.
    const { clients } = member.clock.jobs;
    member.stop(() => (clients.isBusy ? clients.enqueue(onStopped) : onStopped()));
  }

  /** Describes the resources that the stopped member has not released. */
  findLeaks({ ignoresBusyFiles }: { readonly ignoresBusyFiles: boolean }): string[] {
    const { openFiles } = this.machine.disk;
    const files = [...openFiles].filter(({ isBusy }) => !(ignoresBusyFiles && isBusy));
    return findLeaks(this.member!, files, this.#clock!);
  }

  #disconnectClients(): void {
    this.isReady = false;
    for (const call of this.openCalls) call.disconnect();
    this.openCalls.clear();
  }

  #clearProcess(): void {
    this.member = undefined;
    this.api = undefined;
    this.#disconnectClients();
    this.isStopping = false;
    this.waitReason = undefined;
    this.#clock = undefined;
    this.#isProcessKept = false;
  }

  #observe(member: FullMember): void {
    const { loopHooks } = member;
    const { apply, applyNextPart } = loopHooks;
    let applying: Entry;
    const reportApplied = (isDone: boolean): boolean => {
      if (isDone && !member.status.isQuarantined) this.observer.applied(this, applying);
      return isDone;
    };
    loopHooks.apply = (entry) => {
      applying = entry;
      this.observer.applying(this, entry);
      return reportApplied(apply.call(loopHooks, entry));
    };
    loopHooks.applyNextPart = () => reportApplied(applyNextPart.call(loopHooks));
  }
}
