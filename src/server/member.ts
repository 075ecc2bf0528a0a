// One member: assembles the parts, each in a file of its own, and offers what the API needs. Below
// it are what its main loop (loop.ts) calls, and what it does for the other members.

import { BufferPool } from "../base/buffer-pool.ts";
import { CorruptionError } from "../base/corruption-error.ts";
import { Job } from "../base/job.ts";
import type { Logger } from "../base/log.ts";
import { every } from "../io/every.ts";
import type {
  Clock,
  Disk,
  Done,
  Network,
  PeerRequest,
  PeerResponse,
  Random,
  Timer,
  World,
} from "../io/io.ts";
import type { Raft } from "../raft/raft.ts";
import type { Entry, HardState, RaftStatus, Ready } from "../raft/ready.ts";
import type { Members } from "../state/members.ts";
import type { Mvcc } from "../state/mvcc/mvcc.ts";
import type { ConfChangeOutcome, State } from "../state/state.ts";
import { WatchableStore } from "../state/watch/watchable-store.ts";
import type { Backend } from "../storage/backend.ts";
import type { DataDir } from "../storage/data-dir.ts";
import type { Wal, WalMetrics } from "../storage/wal/wal.ts";
import { Errors } from "../wire/errors.ts";
import type { Message, Snapshot } from "../wire/generated/messages/raft.ts";
import { type AlarmMember, AlarmType } from "../wire/generated/messages/rpc-maintenance.ts";
import { HeaderTemplate } from "../wire/kv-responses.ts";
import type { RpcError } from "../wire/status.ts";
import { MemoryRoom, type ProcessMemory } from "./admission/memory-room.ts";
import { SpaceAlarm } from "./admission/space-alarm.ts";
import { StoreRoom } from "./admission/store-room.ts";
import { Authentication } from "./auth/authentication.ts";
import type { PasswordHasher } from "./auth/passwords.ts";
import type { TestRestore, WhenReachable } from "./backup/backups.ts";
import { adviceFor } from "./bootstrap/advice.ts";
import { type Booted, boot } from "./bootstrap/boot.ts";
import { Care } from "./care/care.ts";
import { NO_NETWORK, plainText } from "./cluster/ask-peer.ts";
import { guardIncarnation } from "./cluster/incarnation.ts";
import { Leadership } from "./cluster/leadership.ts";
import { LearnerPromotion } from "./cluster/learner-promotion.ts";
import { Membership } from "./cluster/membership.ts";
import { PeerRequests } from "./cluster/peer-requests.ts";
import { Publisher } from "./cluster/publisher.ts";
import { ReconfigCheck } from "./cluster/reconfig-check.ts";
import { Agreement, MARKS_PATH } from "./health/agreement.ts";
import { CorruptionCheck } from "./health/corruption-check.ts";
import { Health } from "./health/health.ts";
import type { Mark } from "./health/marks.ts";
import { Quarantine } from "./health/quarantine.ts";
import { answerRepair, REPAIR_PATH, Repair } from "./health/repair.ts";
import type { ProcessStats } from "./health/resources.ts";
import { Scrubber } from "./health/scrubber.ts";
import { LeaseClock } from "./leases/clock.ts";
import { LeaseForwarding } from "./leases/forwarding.ts";
import { Compactor } from "./maintenance/compactor.ts";
import { GRPC_OVERHEAD_BYTES, type MemberOptions, requestTimeoutMs } from "./options.ts";
import { AppliedWait } from "./replication/applied-wait.ts";
import { Applier } from "./replication/applier.ts";
import { Loop, type LoopHooks } from "./replication/loop.ts";
import { Peers, type PeersParts } from "./replication/peers.ts";
import { Proposals } from "./replication/proposals.ts";
import { Reads, type ReadWaiter } from "./replication/reads.ts";
import { RequestIds } from "./replication/request-ids.ts";
import { Timeouts } from "./replication/timeouts.ts";
import { ServerMetrics } from "./server-metrics.ts";
import { IndexSaver } from "./snapshots/index-saver.ts";
import { SnapshotInstall } from "./snapshots/install.ts";
import { LogSnapshots } from "./snapshots/log-snapshots.ts";
import { SnapshotReceiver } from "./snapshots/receiver.ts";
import { isForRepair, SnapshotSender } from "./snapshots/sender.ts";
import { WatchScheduler } from "./watch-scheduler.ts";

/** Delay between a member's removal and its stop, as in etcd. */
const REMOVED_DELAY_MS = 1000;
/** How often a corrupted member checks whether its last write to the log has completed. */
const WAL_IDLE_POLL_MS = 5;
/** Peer requests that a quarantined member answers, because they need no state. */
const QUARANTINE_PATHS: readonly string[] = ["/version", MARKS_PATH];

export interface MemberParts {
  /** The member runs alone if there is no network. */
  readonly world: Pick<World, "clock" | "disk" | "random"> & Partial<Pick<World, "network">>;
  readonly log: Logger;
  readonly options: MemberOptions;
  /** Called after an error that makes the data unreliable: the process must exit. */
  readonly onFatal: (error: Error) => void;
  /** Called after a batch of responses: the connections can write them now. */
  readonly onAnswered: () => void;
  /** Verifies a backup. If left out, that is done on this thread. */
  readonly testRestore?: TestRestore;
  /** If left out, the directory of backups always responds. */
  readonly whenReachable?: WhenReachable;
  /** If left out, logins with a password fail. */
  readonly hasher?: PasswordHasher;
  /** If left out, limits of the process and its machine are unknown. */
  readonly program?: () => ProcessStats;
  /** If left out, memory has no limit. */
  readonly memory?: ProcessMemory;
  /** Called once, when the member can serve requests. */
  readonly onReady: () => void;
  /** Called when this member was removed from its cluster and must stop for good. */
  readonly onRemoved?: () => void;
  /**
   * Called on entering or leaving quarantine. The owner must stop this member and create a new one
   * on the same data directory. If left out, `onFatal` is called instead.
   */
  readonly onRestart?: (() => void) | undefined;
}

export class Member {
  readonly id: bigint;
  readonly clusterId: bigint;
  readonly options: MemberOptions;
  readonly clock: Clock;
  readonly log: Logger;
  readonly metrics: ServerMetrics = new ServerMetrics();
  readonly header: HeaderTemplate;
  readonly state: State;
  readonly backend: Backend;
  readonly compactor: Compactor;
  /** Tells how much memory is used and refuses new keys when there is none left. */
  readonly memory: MemoryRoom;
  readonly watch: WatchableStore;
  readonly watchScheduler: WatchScheduler;
  /** Monitors who fills the store, and compacts and defragments it. */
  readonly care: Care;
  /** Tells whether the cluster is well. */
  readonly health: Health;
  /** Identifies callers and checks their permissions. */
  readonly auth: Authentication;
  readonly leaseClock: LeaseClock;
  /** Membership changes, peers' requests, and corruption checks. */
  readonly duties: ClusterDuties;
  readonly callbacks: LoopCallbacks;
  readonly scrubber: Scrubber;
  readonly quarantine: Quarantine;
  /** Defined while this member runs on a placeholder database. */
  readonly repair: Repair | undefined;
  readonly #parts: MemberParts;
  readonly #wal: Wal;
  readonly #raft: Raft;
  readonly #loop: Loop;
  readonly #proposals: Proposals;
  readonly #reads: Reads;
  readonly #snapshots: LogSnapshots;
  readonly #indexSaver: IndexSaver;
  readonly #publisher: Publisher;
  readonly #leaseIds: RequestIds;
  readonly #peers: Peers;
  readonly #spaceAlarm: SpaceAlarm;
  readonly #leadership: Leadership;
  /** Forwards lease requests to the leader, which alone knows the remaining times. */
  readonly leaseForwarding: LeaseForwarding;
  readonly #wake: () => void;
  readonly #others: Pick<Booted, "founders" | "remotes" | "hooks">;
  #tick: Timer | undefined;
  #isStopping = false;
  #isRemoved = false;
  #isStopped = false;
  #areServicesStopped = false;

  /**
   * Opens the data directory at once, unless the caller has done so in steps with `boot`. @throws
   * Error naming the file and the remedy if the directory cannot be used
   */
  constructor(parts: MemberParts, booted: Booted = Job.finish(boot(parts))) {
    const { world, options } = parts;
    this.#parts = parts;
    this.options = options;
    this.clock = world.clock;
    this.log = parts.log;
    const { hooks } = booted;
    hooks.isAwaited = (high, low) => this.#proposals.isAwaited(high, low);
    hooks.onChanges = (changes) => this.watch.onChanges(changes);
    hooks.onFatal = (error) => this.fatal(error);
    hooks.onCorruption = (error) => this.#corrupted(error);
    this.id = booted.memberId;
    this.clusterId = booted.clusterId;
    this.header = new HeaderTemplate(this.clusterId, this.id);
    this.state = booted.state;
    this.backend = booted.backend;
    this.#wal = booted.wal;
    this.#raft = booted.raft;
    this.#wake = () => this.#loop.wake();
    const appliedIndex = (): number => this.backend.appliedIndex;
    const { clock, log, metrics, members } = this;
    const network = guardIncarnation({
      ...booted,
      clock,
      log,
      members,
      disk: world.disk,
      network: world.network ?? NO_NETWORK,
      isJustRestored: booted.restored?.index === booted.raft.lastIndex,
    });
    const loop = { raft: this.#raft, appliedIndex, wake: this.#wake };
    const common = { clock, log, metrics, options, ...loop };
    const timeouts = new Timeouts({ ...common, network, members, memberId: this.id });
    const room = new StoreRoom({ ...booted, options });
    this.memory = new MemoryRoom({ clock, log, mvcc: this.mvcc, memory: parts.memory });
    this.#proposals = new Proposals({
      ...{ ...common, memberId: this.id, timeouts },
      room: {
        has: (bytes, waitedMs) => room.has(bytes, waitedMs),
        refuse: (fail) => this.#spaceAlarm.refuse(fail),
        refuseGrowth: (field, bytes, start, end) => this.memory.refuse(field, bytes, start, end),
      },
    });
    this.#reads = new Reads({ ...common, state: this.state });
    const restart = (): void => this.#restart();
    this.quarantine = new Quarantine({
      ...booted,
      ...common,
      tickMs: options.tickMs,
      stopServices: () => this.#stopServices(),
      restart,
      fatal: (error) => this.fatal(error),
    });
    const kit = this.#newKit(booted, network);
    this.scrubber = new Scrubber({ ...kit, mvcc: this.mvcc, intervalMs: options.scrubIntervalMs });
    this.#indexSaver = new IndexSaver(kit);
    this.compactor = new Compactor({
      ...{ ...kit, sleepMs: options.compactionSleepMs, indexSaver: this.#indexSaver },
      isAwaited: () => this.#proposals.areWaitingForRoom || this.memory.awaitsCompaction,
    });
    this.#snapshots = new LogSnapshots(kit);
    const advice = (): string => adviceFor(world.disk, options, members.all());
    this.repair = booted.isRepairing
      ? new Repair({ ...kit, members, snapshots: this.#snapshots, advice, restart })
      : undefined;
    this.#publisher = newPublisher(kit, parts.onReady);
    this.watch = newWatchableStore(kit, this.header, () => this.watchScheduler.wake());
    this.watchScheduler = newWatchScheduler(kit, this.watch);
    const { program, hasher } = parts;
    this.care = new Care({
      ...parts,
      ...kit,
      room,
      memoryRoom: this.memory,
      watch: this.watch,
      systemUser: () => this.auth.self,
      agreement: () => this.duties.agreement,
    });
    this.auth = new Authentication({ ...kit, hasher });
    this.leaseClock = newLeaseClock(kit, this.auth);
    this.#leaseIds = new RequestIds(this.id, this.clock.wallMs());
    this.#spaceAlarm = new SpaceAlarm(kit);
    const isQuarantined = (id: bigint): boolean => this.duties.agreement.isQuarantined(id);
    this.#leadership = new Leadership({ ...kit, members, isQuarantined });
    const isPrimary = (): boolean => this.leaseClock.isPrimary;
    this.leaseForwarding = new LeaseForwarding({ ...kit, members, isPrimary });
    this.health = newHealth(kit, this, program);
    const { auth, leaseClock, health } = this;
    this.duties = new ClusterDuties({ ...kit, auth, leaseClock, health });
    const sender = new SnapshotSender({ ...kit, indexSaver: this.#indexSaver });
    this.#peers = newPeers(kit, {
      sender,
      install: () => this.callbacks.install,
      repair: this.repair,
      answer: (request, respond) => {
        const [path = ""] = request.path.split("?", 1);
        if (this.isQuarantined && !QUARANTINE_PATHS.includes(path)) {
          respond(plainText(503, "member is quarantined"));
        } else if (path === REPAIR_PATH) {
          const { isSuspect } = this.duties.agreement;
          respond(answerRepair(request, { members, memberId: this.id, sender, isSuspect }));
        } else if (!this.care.answer(request, respond)) this.duties.answer(request, respond);
      },
      onRemoved: () => this.#removed(),
    });
    this.callbacks = this.#newCallbacks({ ...kit, timeouts, sender, restart });
    this.#loop = new Loop({ ...kit, hooks: this.callbacks, durableIndex: booted.raft.lastIndex });
    this.#others = booted;
  }

  #newKit(booted: Booted, network: Network): Kit {
    const { clock, log, options, metrics } = this;
    const { disk, random } = this.#parts.world;
    return {
      ...booted,
      ...{ clock, disk, random, network, log, options, metrics },
      quarantine: this.quarantine,
      proposals: this.#proposals,
      reads: this.#reads,
      propose: this.propose,
      confirmRead: (waiter) => this.#reads.confirm(waiter),
      isLeader: () => this.#raft.isLeader,
      appliedIndex: () => this.backend.appliedIndex,
      wake: this.#wake,
      fatal: (error) => this.fatal(error),
    };
  }

  /**
   * Starts the clock and the loop. `onReady` is called later. A member that was just restored from
   * a backup first compares itself with the others; meanwhile it answers them, but does not vote.
   */
  start(): void {
    this.#peers.isHearing = false;
    this.#peers.start(this.#others);
    const { corruption } = this.#others.hooks;
    if (corruption !== undefined) this.#corrupted(corruption);
    this.duties.agreement.compareRestored((refusal) => {
      if (this.#isStopping) return;
      if (refusal === null) this.#takePart();
      else this.fatal(Object.assign(new Error(refusal), { stack: undefined }));
    });
  }

  #takePart(): void {
    this.#peers.isHearing = true;
    this.#tick = every(this.clock, this.options.tickMs, () => this.#onTick());
    if (this.isQuarantined) {
      // There is nothing to publish: the member is ready to tell clients that it is unavailable.
      this.repair?.start();
      this.#loop.wake();
      this.#parts.onReady();
      return;
    }
    this.scrubber.start();
    this.compactor.wake();
    this.#indexSaver.start();
    this.duties.start();
    this.care.start();
    this.#loop.wake();
    this.#leadership.campaignIfAlone();
    this.#leadership.startElection();
  }

  // --- called by the API

  /** True if the database is corrupted: no data may be read from this member. */
  get isQuarantined(): boolean {
    return this.quarantine.phase !== undefined;
  }

  get propose(): Proposals["propose"] {
    return this.#proposals.propose;
  }

  /** True if a linearizable read may be served right now. */
  get isReadReady(): boolean {
    return this.#reads.isReady;
  }

  /** Returns true if the read may be served now. Otherwise `waiter` is called later. */
  confirmRead(waiter: ReadWaiter): boolean {
    return this.#reads.confirm(waiter);
  }

  awaitRead(waiter: ReadWaiter): void {
    this.#reads.wait(waiter);
  }

  /**
   * Reports whether this member may have been paused since `sinceMs`. Within an election timeout no
   * other member becomes the leader, and no lease ends that was just renewed. After that, look
   * again before you grant something: what this member knew then may have changed.
   */
  isLongAgo(sinceMs: number): boolean {
    return this.clock.monotonicMs() - sinceMs >= this.options.electionMs;
  }

  /** Returns an error and raises the NOSPACE alarm if the quota has no room for a request. */
  refuseOverQuota(costBytes: number): RpcError | null {
    if (this.state.quota.isAvailable(costBytes)) return null;
    this.#spaceAlarm.raise();
    return Errors.NoSpace;
  }

  /**
   * Answers a request that was refused before it was proposed. If the quota has no room, the alarm
   * is in the log first, as with etcd: a script that lists the alarms next must find it.
   */
  refuse(call: { fail(error: RpcError): void }, error: RpcError): void {
    if (error === Errors.NoSpace) this.#spaceAlarm.afterRaising(() => call.fail(error));
    else call.fail(error);
  }

  get mvcc(): Mvcc {
    return this.state.mvcc;
  }

  get members(): Members {
    return this.state.members;
  }

  get alarms(): AlarmMember[] {
    return this.state.alarms.list(AlarmType.NONE);
  }

  get revision(): number {
    return this.state.mvcc.currentRevision;
  }

  get term(): number {
    return this.#raft.term;
  }

  /** Returns the encoded response header with the given revision, by default the current one. */
  headerAt(revision: number = this.revision): Uint8Array {
    return this.header.encode(revision, this.term);
  }

  /** Returns a positive id that no lease has. */
  nextLeaseId(): bigint {
    for (;;) {
      const id = BigInt.asUintN(63, this.#leaseIds.whole(this.#leaseIds.nextLow()));
      if (id !== 0n && !this.state.leases.exists(id)) return id;
    }
  }

  get hasLeader(): boolean {
    return this.#raft.lead !== 0n;
  }

  /** False also when the leader has been silent for an election timeout. */
  get hearsLeader(): boolean {
    return this.#raft.hasActiveLeader;
  }

  get isLearner(): boolean {
    return this.#raft.isLearner;
  }

  get commitIndex(): number {
    return this.#raft.commit;
  }

  get appliedIndex(): number {
    return this.backend.appliedIndex;
  }

  /** The monotonic clock as last read. Updated with every applied entry. */
  get nowMs(): number {
    return this.callbacks.nowMs;
  }

  set nowMs(nowMs: number) {
    this.callbacks.nowMs = nowMs;
  }

  get pendingProposals(): number {
    return this.#proposals.pendingCount;
  }

  get storageVersion(): string | undefined {
    return this.state.storageVersion;
  }

  get walMetrics(): WalMetrics {
    return this.#wal.metrics;
  }

  raftStatus(): RaftStatus {
    return this.#raft.status();
  }

  /** See `Backend.snapshot`. */
  snapshot(...args: Parameters<Backend["snapshot"]>): void {
    this.backend.snapshot(...args);
  }

  /** Transfers leadership to another member. Call it on the leader. */
  moveLeader(to: bigint, done: (error: RpcError | null) => void): void {
    this.#leadership.move(to, done);
  }

  /** Transfers leadership, stops the loop, commits, and closes the files. */
  stop(done: () => void): void {
    if (this.#isStopping) return;
    this.#isStopping = true;
    if (this.isQuarantined) this.#stopNow(done);
    else this.#leadership.handOver(() => this.#stopNow(done));
  }

  /**
   * Ends all activity after a fatal error, for a program that goes on without the member. The
   * program closes the files, because a write to them may still be running.
   */
  abandon(): void {
    if (this.#isStopping) return;
    this.#isStopping = true;
    this.#endActivity();
    this.#loop.stop(() => {});
  }

  #stopNow(done: () => void): void {
    if (this.#isStopped) return;
    this.#isStopped = true;
    this.#endActivity();
    const close = (): void => {
      this.backend.close(() => {
        this.#wal.close();
        // Release the pools, because a program that embeds the member keeps running.
        BufferPool.clearAll();
        done();
      });
    };
    if (!this.isQuarantined) {
      this.#loop.stop(() => this.#indexSaver.saveLast(close));
      return;
    }
    // Do not wait for the loop: an error may have interrupted it, or it may be waiting for a
    // snapshot that the next startup installs.
    this.#loop.stop(() => {});
    const closeWhenIdle = (): void => {
      if (this.#wal.isIdle) close();
      else this.clock.after(WAL_IDLE_POLL_MS, closeWhenIdle);
    };
    closeWhenIdle();
  }

  #corrupted(error: CorruptionError): void {
    // A shutdown that is under way would wait forever for its last commit.
    if (this.#isStopped && !this.isQuarantined) this.fatal(error);
    else this.quarantine.enter(error);
  }

  #restart(): void {
    if (this.#isStopping) return;
    const { onRestart } = this.#parts;
    if (onRestart !== undefined) onRestart();
    else this.fatal(new Error("the member must be restarted to enter or leave quarantine"));
  }

  #endActivity(): void {
    this.#leadership.stop();
    this.#tick?.cancel();
    this.#peers.stop();
    this.#stopServices();
  }

  /** Stops everything except consensus. */
  #stopServices(): void {
    if (this.#areServicesStopped) return;
    this.#areServicesStopped = true;
    this.repair?.stop();
    this.scrubber.stop();
    this.leaseForwarding.stop();
    this.compactor.stop();
    this.care.stop();
    this.#snapshots.stop();
    this.callbacks.install.stop();
    this.#indexSaver.stop();
    this.#publisher.stop();
    this.watchScheduler.stop();
    this.leaseClock.stop();
    this.duties.stop();
    this.#proposals.stop();
    this.#reads.stop();
  }

  /** Stops this member after a delay, so that the others learn of the removal too. */
  #removed(): void {
    if (this.#isRemoved) return;
    this.#isRemoved = true;
    this.clock.after(REMOVED_DELAY_MS, () => {
      if (this.#isStopping) return;
      const error = "the member has been permanently removed from the cluster";
      this.log.warn("server error", { error });
      this.log.warn("data-dir used by this member must be removed");
      this.#parts.onRemoved?.();
    });
  }

  fatal(error: Error): void {
    this.#isStopped = true;
    this.#parts.onFatal(error);
  }

  #onTick(): void {
    this.#raft.tick();
    this.#proposals.expire();
    this.#peers.tick();
    this.#reads.expire();
    this.duties.expire();
    this.memory.check();
    this.#loop.ticked();
  }

  #newCallbacks(
    kit: Kit & Pick<LoopCallbacksParts, "timeouts" | "sender" | "restart">,
  ): LoopCallbacks {
    const { leaseClock, compactor, duties, care, watch, watchScheduler } = this;
    return new LoopCallbacks({
      ...kit,
      ...{
        leaseClock,
        compactor,
        duties,
        care,
        watch,
        watchScheduler,
        indexSaver: this.#indexSaver,
      },
      scrubber: this.scrubber,
      spaceAlarm: this.#spaceAlarm,
      peers: this.#peers,
      publisher: this.#publisher,
      leadership: this.#leadership,
      snapshots: this.#snapshots,
      handedCommit: () => this.#loop.handedCommit,
      onAnswered: this.#parts.onAnswered,
    });
  }
}

// The parts that most others need: clock, disk, log, raft, state and so on. Each component receives
// the whole kit and picks what it uses.

interface Kit {
  readonly clock: Clock;
  readonly disk: Disk;
  readonly random: Random;
  readonly network: Network;
  readonly log: Logger;
  readonly options: MemberOptions;
  readonly metrics: ServerMetrics;
  readonly memberId: bigint;
  readonly clusterId: bigint;
  readonly state: State;
  readonly backend: Backend;
  readonly raft: Raft;
  readonly wal: Wal;
  readonly dataDir: DataDir;
  /** The index of the newest snapshot record. */
  readonly snapshotIndex: number;
  readonly readBytes: number;
  /** The state to which a backup has restored this member, if one has. */
  readonly restored: Mark | undefined;
  readonly quarantine: Quarantine;
  readonly proposals: Proposals;
  readonly reads: Reads;
  readonly propose: Proposals["propose"];
  readonly confirmRead: (waiter: ReadWaiter) => boolean;
  readonly isLeader: () => boolean;
  readonly appliedIndex: () => number;
  /** Tells the loop that raft has work. */
  readonly wake: () => void;
  readonly fatal: (error: Error) => void;
}

function newPeers(
  kit: Kit,
  parts: Pick<PeersParts, "sender" | "answer" | "onRemoved"> & {
    readonly install: () => SnapshotInstall;
    readonly repair: Repair | undefined;
  },
): Peers {
  const { state, options, raft, wake } = kit;
  const step = (message: Message): void => {
    if (isForRepair(message)) parts.repair?.received(message.snapshot!.metadata!);
    else raft.step(message);
    wake();
  };
  return new Peers({
    ...{ ...kit, ...parts, members: state.members },
    receiver: new SnapshotReceiver({ ...kit, step, install: parts.install }),
    isRepairing: parts.repair !== undefined,
    ...{ tickMs: options.tickMs, electionMs: options.electionMs },
    ownUrls: options.initialCluster.get(options.name) ?? [],
  });
}

function newHealth(kit: Kit, member: Member, program: MemberParts["program"]): Health {
  const { care, memory } = member;
  return new Health({
    ...kit,
    care,
    memory,
    program,
    repair: member.repair,
    agreement: () => member.duties.agreement,
  });
}

function newPublisher(kit: Kit, onPublished: () => void): Publisher {
  return new Publisher({ ...kit, onPublished });
}

function newWatchableStore(
  { state, raft, options }: Kit,
  header: HeaderTemplate,
  onWork: () => void,
): WatchableStore {
  const fragmentBytes = options.maxRequestBytes + GRPC_OVERHEAD_BYTES;
  const term = (): number => raft.term;
  return new WatchableStore({ mvcc: state.mvcc, header, term, fragmentBytes, onWork });
}

function newWatchScheduler(kit: Kit, store: WatchableStore): WatchScheduler {
  const random = kit.random.fork("watch");
  const progressNotifyMs = kit.options.watchProgressNotifyMs;
  return new WatchScheduler({ ...kit, random, store, progressNotifyMs });
}

function newLeaseClock(kit: Kit, auth: Authentication): LeaseClock {
  const { state, options } = kit;
  return new LeaseClock({
    ...kit,
    self: () => auth.self,
    leases: state.leases,
    electionMs: options.electionMs,
    retryMs: requestTimeoutMs(options),
    term: () => kit.raft.term,
    sharesCheckpoints: options.leaseCheckpoint,
  });
}

// What the loop calls on its member: with messages to send, news of the leader, entries to apply,
// and after each batch of entries.

interface LoopCallbacksParts extends Kit {
  readonly sender: SnapshotSender;
  readonly scrubber: Scrubber;
  readonly restart: () => void;
  readonly spaceAlarm: SpaceAlarm;
  readonly peers: Peers;
  readonly publisher: Publisher;
  readonly leadership: Leadership;
  readonly timeouts: Timeouts;
  readonly leaseClock: LeaseClock;
  readonly snapshots: LogSnapshots;
  readonly compactor: Compactor;
  readonly indexSaver: IndexSaver;
  readonly duties: ClusterDuties;
  readonly care: Care;
  readonly watch: WatchableStore;
  readonly watchScheduler: WatchScheduler;
  /** The commit index last written to the log. */
  readonly handedCommit: () => number;
  /** Called after a batch of responses: the connections can write them now. */
  readonly onAnswered: () => void;
}

class LoopCallbacks implements LoopHooks {
  readonly #parts: LoopCallbacksParts;
  readonly #applier: Applier;
  readonly install: SnapshotInstall;
  #lastLead = 0n;

  constructor(parts: LoopCallbacksParts) {
    this.#parts = parts;
    this.#applier = new Applier({
      ...parts,
      warningApplyMs: parts.options.warningApplyMs,
      raiseNoSpace: () => parts.spaceAlarm.raise(),
      membershipChanged: (outcome) => {
        parts.sender.configurationChanged(outcome.index);
        parts.peers.changed(outcome);
        parts.duties.changed(outcome);
      },
    });
    const replaced = (index: number): void => this.#replaced(index);
    this.install = new SnapshotInstall({ ...parts, replaced });
  }

  begin(): void {
    this.#parts.reads.begin();
  }

  send(ready: Pick<Ready, "messages">): void {
    this.#parts.peers.send(ready.messages);
  }

  news(ready: Pick<Ready, "softState" | "readStates">): void {
    const { metrics, leaseClock, reads } = this.#parts;
    if (ready.softState !== undefined) {
      const { lead, role } = ready.softState;
      metrics.hasLeader.set(lead === 0n ? 0 : 1);
      metrics.isLeader.set(role === "leader" ? 1 : 0);
      if (role !== "leader") leaseClock.demote();
      if (lead !== this.#lastLead) this.#logLeader(lead);
      if (lead !== 0n && lead !== this.#lastLead) this.#leaderChanged(lead);
      this.#lastLead = lead;
    }
    if (ready.readStates.length > 0) reads.confirmed(ready.readStates);
  }

  apply(entry: Entry): boolean {
    const { phase } = this.#parts.quarantine;
    if (phase === undefined) return this.#applyStep(entry);
    if (phase === "repairing") this.#applier.applyMembership(entry);
    return true;
  }

  /** Begins `entry`, or continues the current one. Returns false if more slices are needed. */
  #applyStep(entry: Entry | undefined): boolean {
    try {
      const isDone = entry === undefined ? this.#applier.applySlice() : this.#applier.apply(entry);
      if (isDone) this.#parts.duties.agreement.applied();
      return isDone;
    } catch (error) {
      // Keep the loop running, because a leader still has to hand over.
      this.#contain(error);
      // Hide the half-applied entry from reads that are already in progress.
      this.#parts.state.mvcc.pause();
      return true;
    }
  }

  #contain(error: unknown): void {
    if (!(error instanceof CorruptionError)) throw error;
    this.#parts.quarantine.enter(error);
  }

  get isOverloaded(): boolean {
    return this.#parts.backend.isOverloaded;
  }

  whenReady(task: () => void): void {
    const { backend } = this.#parts;
    backend.afterPrefetch(() => backend.afterOverload(task), true);
  }

  applySlice(): boolean {
    return this.#parts.quarantine.phase !== undefined || this.#applyStep(undefined);
  }

  get nowMs(): number {
    return this.#applier.nowMs;
  }

  set nowMs(nowMs: number) {
    this.#applier.nowMs = nowMs;
  }

  /**
   * During a downgrade a snapshot may be recorded at any entry, and the log must have its commit
   * index first.
   */
  get canApplyEarly(): boolean {
    return !this.#parts.state.members.downgrade.enabled;
  }

  applied(): void {
    const { reads, duties, watchScheduler, care, spaceAlarm, onAnswered } = this.#parts;
    if (this.#parts.quarantine.phase !== undefined) return;
    reads.answerApplied();
    duties.answerApplied();
    try {
      watchScheduler.deliver();
    } catch (error) {
      this.#contain(error);
    }
    care.checkAfterApply();
    spaceAlarm.endRemoved();
    onAnswered();
  }

  advanced(): void {
    const { snapshots, backend, handedCommit, duties, raft, leadership } = this.#parts;
    const { phase } = this.#parts.quarantine;
    if (phase === "stopping") return;
    snapshots.recordIfDue(Math.min(backend.appliedIndex, handedCommit()));
    duties.advanced();
    if (raft.lead === 0n && phase === undefined) leadership.campaignIfAlone();
  }

  recordSnapshot(snapshot: Snapshot, hardState: HardState, done: Done): void {
    this.install.record(snapshot, hardState, done);
  }

  replaceState(index: number, done: Done): void {
    if (this.#parts.quarantine.phase === undefined) {
      this.install.replace(index, done);
      return;
    }
    // Startup installs a recorded snapshot, which also ends the quarantine.
    this.#parts.restart();
  }

  fatal(error: Error): void {
    this.#parts.fatal(error);
  }

  /** Logs a change of the known leader with etcd's text, which diagnostic tools count. */
  #logLeader(lead: bigint): void {
    const { log, memberId, raft } = this.#parts;
    const [self, from, to] = [memberId, this.#lastLead, lead].map((id) => id.toString(16));
    let change = `changed leader from ${from} to ${to}`;
    if (lead === 0n) change = `lost leader ${from}`;
    else if (this.#lastLead === 0n) change = `elected leader ${to}`;
    log.named("raft").info(`raft.node: ${self} ${change} at term ${raft.term}`);
  }

  #leaderChanged(lead: bigint): void {
    const { metrics, memberId, timeouts, peers, reads, proposals, publisher } = this.#parts;
    metrics.leaderChangesSeen.add();
    if (lead === memberId) timeouts.elected();
    peers.leaderChanged();
    reads.leaderChanged();
    proposals.leaderKnown();
    if (this.#parts.quarantine.phase === undefined) publisher.leaderKnown();
  }

  /** Called when a database from the leader has replaced this member's. */
  #replaced(index: number): void {
    const { snapshots, peers, publisher, compactor, indexSaver, duties } = this.#parts;
    duties.agreement.marks.forget();
    this.#parts.scrubber.start();
    indexSaver.replaced();
    snapshots.replaced(index);
    peers.replaced();
    publisher.replaced();
    compactor.wake();
    this.applied();
  }
}

// Combines what a member does for its cluster besides consensus and storage: membership changes,
// requests from peers, and corruption checks.

/** Time between two comparisons of revisions and fingerprints by the leader. */
const AGREEMENT_CHECK_MS = 10_000;

interface ClusterDutiesParts {
  readonly clock: Clock;
  readonly log: Logger;
  readonly metrics: ServerMetrics;
  readonly options: MemberOptions;
  readonly memberId: bigint;
  readonly clusterId: bigint;
  readonly state: State;
  readonly raft: Raft;
  readonly network: Network;
  readonly proposals: Pick<Proposals, "propose" | "timeoutReason">;
  readonly leaseClock: LeaseClock;
  readonly auth: Authentication;
  readonly confirmRead: (waiter: ReadWaiter) => boolean;
  /** The state to which a backup has restored this member, if one has. */
  readonly restored: Mark | undefined;
  readonly quarantine: Quarantine;
  readonly health: Pick<Health, "encodedLocalReport">;
  /** Tells the loop that raft has work. */
  readonly wake: () => void;
}

class ClusterDuties {
  readonly membership: Membership;
  readonly promotion: LearnerPromotion;
  readonly corruption: CorruptionCheck;
  readonly agreement: Agreement;
  readonly #applied: AppliedWait;
  readonly #requests: PeerRequests;

  constructor(given: ClusterDutiesParts) {
    const { clock, raft, state, options } = given;
    const { members } = state;
    const check = options.strictReconfigCheck
      ? new ReconfigCheck({ ...given, members })
      : undefined;
    const timeoutReason = (sinceMs: number) => given.proposals.timeoutReason(sinceMs);
    const parts = { ...given, members, check, timeoutReason };
    this.membership = new Membership(parts);
    this.#applied = new AppliedWait(
      clock,
      () => raft.commit,
      () => state.readableIndex,
    );
    const { membership } = this;
    this.promotion = new LearnerPromotion({ ...parts, membership, applied: this.#applied });
    const { promotion } = this;
    const isLeader = (): boolean => raft.isLeader;
    this.corruption = new CorruptionCheck({ ...parts, isLeader });
    const { corruption } = this;
    const everyMs = options.agreementCheckMs ?? AGREEMENT_CHECK_MS;
    const lastIndex = (): number => raft.lastIndex;
    const healthReport = (): string => given.health.encodedLocalReport();
    this.agreement = new Agreement({ ...parts, lastIndex, corruption, everyMs, healthReport });
    const { agreement } = this;
    this.#requests = new PeerRequests({ ...parts, promotion, agreement, applied: this.#applied });
  }

  start(): void {
    this.corruption.start();
    this.agreement.start();
  }

  /** Called when a membership change was applied. */
  changed(outcome: ConfChangeOutcome): void {
    this.membership.settle(outcome);
  }

  /** Continues what waited for entries that are applied now. */
  answerApplied(): void {
    this.#applied.answerApplied();
  }

  /** Called when raft has advanced past the applied entries. */
  advanced(): void {
    this.membership.advanced();
  }

  /** Called on every tick. */
  expire(): void {
    this.membership.expire();
  }

  /** Answers a request from a peer. */
  answer(request: PeerRequest, respond: (response: PeerResponse) => void): void {
    this.#requests.handle(request, respond);
  }

  stop(): void {
    this.corruption.stop();
    this.agreement.stop();
    this.promotion.stop();
    this.#applied.stop();
    this.membership.stop();
  }
}
