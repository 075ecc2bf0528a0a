// The composition root: creates every component of a member and connects them.
//
// Components are created bottom-up and receive their collaborators as constructor arguments. Where
// a component has to call one that is created later, it receives a closure, and must not call it
// from its constructor. This file only wires: what happens on an event is in member/reactions.ts.

import { Job } from "../../base/job.ts";
import type { Logger } from "../../base/log.ts";
import type { Io } from "../../io/io.ts";
import { Pacer } from "../../io/pacer.ts";
import { TaskScope } from "../../io/task.ts";
import { WatchableStore } from "../../state/watch/watchable-store.ts";
import { WAL_RESERVE_BYTES } from "../../storage/disk-space.ts";
import { HeaderTemplate } from "../../wire/kv-responses.ts";
import { Admission, maxUncommittedBytes } from "../admission/admission.ts";
import { BulkWindow } from "../admission/bulk-window.ts";
import { ControlKeys } from "../admission/control-keys.ts";
import { EmptyLeaseLimit } from "../admission/empty-lease-limit.ts";
import { FlowControl } from "../admission/flow-control.ts";
import type { InternalWriter } from "../admission/internal-write.ts";
import { MemoryAdmission, type ProcessMemory } from "../admission/memory-admission.ts";
import { PrefixQuotas } from "../admission/prefix-quotas.ts";
import { QuotaAdmission } from "../admission/quota-admission.ts";
import { RateLimiter } from "../admission/rate-limiter.ts";
import { SpaceAlarm } from "../admission/space-alarm.ts";
import { Throttles } from "../admission/throttles.ts";
import { WriteQueue } from "../admission/write-queue.ts";
import { Authentication } from "../auth/authentication.ts";
import type { PasswordHasher } from "../auth/passwords.ts";
import { Reauthorizer } from "../auth/reauthorizer.ts";
import { EvictedData } from "../auto-join/evicted-data.ts";
import { EvictionMonitor } from "../auto-join/eviction-monitor.ts";
import { JoinService } from "../auto-join/join-service.ts";
import { type BackupHost, createBackupServices } from "../backup/backup-services.ts";
import { guardIncarnation } from "../cluster/incarnation.ts";
import { Leadership } from "../cluster/leadership.ts";
import { LearnerPromotion } from "../cluster/learner-promotion.ts";
import { Membership } from "../cluster/membership.ts";
import { PeerStatus } from "../cluster/peer-status.ts";
import { Publisher } from "../cluster/publisher.ts";
import { ReconfigCheck } from "../cluster/reconfig-check.ts";
import { VersionMonitor } from "../cluster/version-monitor.ts";
import { ClientShedding } from "../disk/client-shedding.ts";
import { DiskLatency } from "../disk/disk-latency.ts";
import { DiskStall } from "../disk/disk-stall.ts";
import { hasBadDisk, LeaderDiskMonitor } from "../disk/leader-disk-monitor.ts";
import { Diagnostics } from "../health/diagnostics.ts";
import { Elections } from "../health/elections.ts";
import { Health } from "../health/health.ts";
import { LinkMonitor } from "../health/link-monitor.ts";
import type { ProcessStats } from "../health/resources.ts";
import { StarvationMeter } from "../health/starvation-meter.ts";
import { ConsistencyCheck } from "../integrity/consistency-check.ts";
import { CorruptionCheck } from "../integrity/corruption-check.ts";
import { hashKv } from "../integrity/hash-kv.ts";
import { Provenance } from "../integrity/provenance.ts";
import { Quarantine } from "../integrity/quarantine.ts";
import { Repair } from "../integrity/repair.ts";
import { Scrubber } from "../integrity/scrubber.ts";
import { LeaseClock } from "../leases/clock.ts";
import { LeaseForwarding } from "../leases/forwarding.ts";
import { LeaseIds } from "../leases/lease-ids.ts";
import { PendingRevokes } from "../leases/pending-revokes.ts";
import { Compactor } from "../maintenance/compactor.ts";
import { Defragmenter } from "../maintenance/defragmenter.ts";
import { MaintenanceScheduler } from "../maintenance/scheduler.ts";
import { Lifecycle, type MemberCallbacks, type Service } from "../member/lifecycle.ts";
import { LoopCallbacks } from "../member/loop-callbacks.ts";
import type { Member } from "../member/member.ts";
import { servePeerMethods } from "../member/peer-methods.ts";
import { PeerRequests } from "../member/peer-requests.ts";
import { Reactions } from "../member/reactions.ts";
import { MemberStatus } from "../member/status.ts";
import {
  debtAllowanceBytes,
  GRPC_OVERHEAD_BYTES,
  type MemberOptions,
  requestTimeoutMs,
} from "../options.ts";
import { NO_NETWORK } from "../peer-http.ts";
import { AppliedWait } from "../replication/applied-wait.ts";
import { Applier, type CachedTime } from "../replication/applier.ts";
import { Loop } from "../replication/loop.ts";
import { Peers } from "../replication/peers.ts";
import { Proposals } from "../replication/proposals.ts";
import { Reads, type ReadWaiter } from "../replication/reads.ts";
import { Timeouts } from "../replication/timeouts.ts";
import { ServerMetrics } from "../server-metrics.ts";
import { IndexCheckpointer } from "../snapshots/index-checkpointer.ts";
import { SnapshotInstaller } from "../snapshots/install.ts";
import { LogSnapshots } from "../snapshots/log-snapshots.ts";
import { SnapshotReceiver } from "../snapshots/receiver.ts";
import { SnapshotSender } from "../snapshots/sender.ts";
import { WalCatchUp } from "../snapshots/wal-catch-up.ts";
import { EventLog } from "../usage/event-log.ts";
import { UsageMonitor } from "../usage/usage-monitor.ts";
import { WatchScheduler } from "../watch-scheduler.ts";
import { recoveryAdvice } from "./advice.ts";
import { type Booted, boot } from "./boot.ts";
import { recordJoinAfterRestore } from "./restored.ts";

export interface MemberDeps extends MemberCallbacks, BackupHost {
  /** Without a network, the member cannot have peers. */
  readonly io: Pick<Io, "clock" | "disk" | "random"> & Partial<Pick<Io, "network">>;
  readonly log: Logger;
  readonly options: MemberOptions;
  /** Called after a batch of responses, so that the connections can flush them. */
  readonly flushResponses: () => void;
  /** If omitted, password logins fail. */
  readonly hasher?: PasswordHasher;
  /** If omitted, the resource usage of the process and its host is unknown. */
  readonly processStats?: () => ProcessStats;
  /** Returns the CPU time of the process, cheaply. If omitted, it is assumed to use none. */
  readonly cpuMs?: () => number;
  /** If omitted, memory is unlimited. */
  readonly memory?: ProcessMemory;
}

/**
 * Creates a member that is ready for `start`. Opens the data directory synchronously, unless the
 * caller has already done so incrementally with `boot`.
 *
 * @throws Error that names the file and the remedy if the directory cannot be used
 */
export function createMember(deps: MemberDeps, booted: Booted = Job.runSync(boot(deps))): Member {
  const { log, options } = deps;
  const { clock, random } = deps.io;
  const { memberId, clusterId, disk, dataDir, wal, backend, state, raft } = booted;
  const { mvcc, members } = state;
  const metrics = new ServerMetrics();
  const header = new HeaderTemplate(clusterId, memberId);
  const time: CachedTime = { nowMs: 0 };
  const tasks = new TaskScope();
  // The identity, configuration and instrumentation that most components need. `env` contains no
  // components, so that each constructor call below lists the components that it depends on.
  const env = { memberId, clusterId, options, clock, tasks, log, metrics };

  const isLeader = (): boolean => raft.isLeader;
  const wake = (): void => loop.wake();
  const fatal = (error: Error): void => lifecycle.reportFatal(error);
  const restart = (): void => lifecycle.restart();
  const readyOrWait = (waiter: ReadWaiter): boolean => reads.readyOrWait(waiter);

  // --- Proposals and reads

  const isJustRestored = (): boolean => booted.restoredChecksum?.index === raft.lastIndex;
  const unguardedNetwork = deps.io.network ?? NO_NETWORK;
  // After a restore or --force-new-cluster, this guard blocks peers that still have the cluster's
  // earlier history (see cluster/incarnation.ts).
  const network = guardIncarnation({
    ...env,
    records: dataDir.records,
    members,
    network: unguardedNetwork,
    random,
    appliedIndex: backend.appliedIndex,
    isJustRestored: isJustRestored(),
  });
  const timeouts = new Timeouts({ ...env, network, raft, members });
  const proposals = new Proposals({
    ...env,
    random,
    raft,
    timeouts,
    wake,
    appliedIndex: () => backend.appliedIndex,
  });
  const reads = new Reads({ ...env, random, raft, state, wake });
  const appliedWait = new AppliedWait(
    clock,
    () => raft.commit,
    () => state.readableIndex,
  );
  const quarantine = new Quarantine({
    ...env,
    raft,
    backend,
    dataDir,
    tickMs: options.tickMs,
    isRepairing: booted.isRepairing,
    stopServices: () => lifecycle.stopServices(),
    wake,
    restart,
    fatal,
  });
  const diskStall = new DiskStall({ ...env, disk, dataDir });
  const status = new MemberStatus({ raft, state, backend, quarantine, diskStall });
  const pacer = new Pacer(clock, {
    requestCount: () => backend.appliedIndex + mvcc.metrics.ranges.value,
    writtenBytes: () => backend.writtenBytes,
    hasPendingWrites: () => raft.lastIndex > backend.appliedIndex,
  });

  // --- Watches, authentication and admission control

  const watch = new WatchableStore({
    mvcc,
    header,
    term: () => raft.term,
    fragmentBytes: options.maxRequestBytes + GRPC_OVERHEAD_BYTES,
    onWork: () => watchScheduler.wake(),
    // The watcher's client is likely to resume at this revision, so delay its compaction.
    onUnsyncedRemoved: (nextRevision) => maintenance.recordRead(nextRevision),
  });
  Object.assign(watch.limits, options.watchLimits);
  const watchScheduler: WatchScheduler = new WatchScheduler({
    clock,
    tasks,
    backend,
    random: random.fork("watch"),
    store: watch,
    progressNotifyMs: options.watchProgressNotifyMs,
  });
  const reauthorizer = new Reauthorizer({ ...env, state });
  // For the components that admission control consults, and that also make writes of their own.
  const internalWriter: InternalWriter = {
    writeInternal: (...write) => admission.writeInternal(...write),
  };
  const auth = new Authentication({
    ...env,
    random,
    state,
    admission: internalWriter,
    hasher: deps.hasher,
    onPermissionsReduced: () => reauthorizer.recheckAll(),
  });
  const usage: UsageMonitor = new UsageMonitor({
    ...env,
    status,
    state,
    backend,
    wal,
    watch,
    processStats: deps.processStats,
    onSample: (stats) => {
      if (stats !== undefined) health.sampleRequests(stats.requests);
      throttles.deleteExpired();
      prefixQuotas.sampleUsage();
    },
  });
  const events = new EventLog({ ...env, disk, members });
  const memory = new MemoryAdmission({ ...env, mvcc, memory: deps.memory });
  const spaceAlarm = new SpaceAlarm({ ...env, state, admission: internalWriter });
  const quotaAdmission = new QuotaAdmission({ options, state, backend });
  const allowanceBytes = debtAllowanceBytes(options, state.quota.quotaBytes);
  const flowControl = new FlowControl({
    ...env,
    network,
    members,
    raft,
    backend,
    compactionDebtBytes: (): number => compactor.measureDebt(),
    debtAllowanceBytes: allowanceBytes,
  });
  const writeQueue = new WriteQueue({
    ...env,
    bulkWindow: new BulkWindow({ options, proposals, backend, watchScheduler }),
    status,
    proposals,
    quotaAdmission,
    spaceAlarm,
    flowControl,
    // Delayed writes count as uncommitted, and must not cause others to be rejected.
    maxDelayedBytes: maxUncommittedBytes(options) / 4,
  });
  const prefixQuotas = new PrefixQuotas(mvcc, log, clock);
  prefixQuotas.refresh();
  const rateLimiter = new RateLimiter({ ...env, auth });
  const throttles = new Throttles({
    ...env,
    state,
    rateLimiter,
    admission: internalWriter,
    systemUser: () => auth.systemUser,
  });
  const admission: Admission = new Admission({
    ...env,
    time,
    availability: status,
    state,
    auth,
    reads,
    proposals,
    clients: usage.clients,
    rateLimiter,
    prefixQuotas,
    spaceAlarm,
    writeQueue,
    controlKeys: new ControlKeys(state),
    emptyLeases: new EmptyLeaseLimit({ auth, memory, leases: state.leases }),
    memory,
  });

  // --- Leases

  const leaseClock = new LeaseClock({
    ...env,
    leases: state.leases,
    pendingRevokes: new PendingRevokes(raft, state),
    isQuorumActiveWithin: (ticks) => raft.isQuorumActiveWithin(ticks),
    tickMs: options.tickMs,
    electionMs: options.electionMs,
    retryMs: requestTimeoutMs(options),
    // With this feature gate, lease checkpoints use the format that etcd members also apply.
    sharesCheckpoints: options.leaseCheckpoint,
    admission,
    readyOrWait,
    isLeader,
    term: () => raft.term,
    systemUser: () => auth.systemUser,
  });
  const isPrimary = (): boolean => leaseClock.isPrimary;
  const leaseForwarding = new LeaseForwarding({ ...env, network, raft, members, isPrimary });
  const leaseIds = new LeaseIds(memberId, clock.wallMs(), state.leases);

  // --- Comparisons with the peers

  const provenance = new Provenance({ ...env, records: dataDir.records, raft, members });
  const hashAt = (revision: number) => hashKv({ ...env, state, backend }, revision);
  const corruption = new CorruptionCheck({
    ...env,
    hashKv: hashAt,
    network,
    state,
    admission,
    readyOrWait,
    isLeader,
  });
  const consistency: ConsistencyCheck = new ConsistencyCheck({
    ...env,
    network,
    state,
    quarantine,
    provenance,
    corruption,
    restored: booted.restoredChecksum,
    intervalMs: options.consistencyCheckMs,
    lastIndex: () => raft.lastIndex,
    onDisputed: () => sender.onDisputed(),
  });

  // --- Snapshots

  const { startupReadBytes, snapshotIndex } = booted;
  const checkpointer = new IndexCheckpointer({
    ...env,
    disk,
    random,
    dataDir,
    state,
    backend,
    startupReadBytes,
    diskStall,
  });
  const catchUp: WalCatchUp = new WalCatchUp({
    ...env,
    disk,
    raft,
    wal,
    backend,
    quotaBytes: state.quota.quotaBytes,
    hasEtcdPeer: () => peerStatus.hasEtcdPeer,
    neededByPeers: () => peerStatus.neededWalIndexes(),
    wake,
  });
  const snapshots = new LogSnapshots({
    ...env,
    catchUp,
    raft,
    wal,
    backend,
    state,
    dataDir,
    snapshotIndex,
    diskStall,
    beforeTruncation: (index, proceed) =>
      archiver === undefined ? proceed() : archiver.whenArchived(index, proceed),
    fatal,
  });
  const sender: SnapshotSender = new SnapshotSender({
    ...env,
    sourceCheck: consistency,
    catchUp,
    disk,
    random,
    network,
    dataDir,
    raft,
    state,
    backend,
    checkpointer,
    wake,
  });
  const spareDiskBytes = (): number => disk.freeBytes(dataDir.snapDirectory) - WAL_RESERVE_BYTES;
  const installer = new SnapshotInstaller({
    ...env,
    disk,
    dataDir,
    wal,
    backend,
    state,
    watch,
    snapshots,
    // The next snapshot must fit too. History is limited only while memory is short.
    canRetain: (sizeBytes): boolean =>
      sizeBytes < spareDiskBytes() && !Number.isFinite(memory.maxHistoryRecords),
    onReplaced: (index) => reactions.snapshotInstalled(index),
  });
  const receiver = new SnapshotReceiver({
    ...env,
    disk,
    network,
    dataDir,
    raft,
    installer,
    diskStall,
    wake,
    onRepairSnapshot: (snapshot) => repair?.onSnapshotReceived(snapshot),
  });

  // --- Membership

  const versionMonitor = new VersionMonitor({ ...env, network, state, admission, isLeader });
  const onPublished = (): void => {
    recordJoinAfterRestore(dataDir.records, log);
    deps.onReady();
  };
  const publisher = new Publisher({ ...env, state, auth, admission, onPublished });
  const peerStatus: PeerStatus = new PeerStatus({
    ...env,
    network,
    members,
    localReport: () => health.localReport(),
  });
  // An etcd member computes a hash in every compaction, and its feature gates are unknown to us.
  state.compaction.areHashesCompared = () =>
    options.compactHashCheckMs > 0 || peerStatus.hasEtcdPeer;
  const leadership = new Leadership({
    ...env,
    network,
    raft,
    members,
    peerStatus,
    hasBadDisk,
    wake,
  });
  const diskLatency = new DiskLatency({ clock, tickMs: options.tickMs, walMetrics: wal.metrics });
  const leaderDiskMonitor = new LeaderDiskMonitor({
    ...env,
    raft,
    diskStall,
    diskLatency,
    peerStatus,
    leadership,
  });
  const reconfigCheck = options.strictReconfigCheck
    ? new ReconfigCheck({ ...env, network, members, peerStatus })
    : undefined;
  const timeoutError = (sinceMs: number) => timeouts.errorFor(sinceMs);
  const membership = new Membership({
    ...env,
    random,
    raft,
    members,
    check: reconfigCheck,
    timeoutError,
    wake,
  });
  const promotion = new LearnerPromotion({
    ...env,
    network,
    raft,
    members,
    membership,
    appliedWait,
    reconfigCheck,
  });
  const joinService =
    options.autoJoin &&
    new JoinService({
      ...env,
      // A member that was left out of a restore and has no data must be able to join. The guard on
      // `network` would discard that member's responses.
      network: unguardedNetwork,
      raft,
      members,
      peerStatus,
      membership,
      readyOrWait,
    });
  const stopPermanently = (): void => lifecycle.handleRemoval();
  const evictionMonitor =
    options.autoJoin &&
    new EvictionMonitor({
      ...env,
      disk,
      network,
      raft,
      members,
      isJustRestored,
      restart,
      stopPermanently,
    });

  // --- Maintenance, backups and health

  const compactor: Compactor = new Compactor({
    ...env,
    pacer,
    state,
    backend,
    debtAllowanceBytes: allowanceBytes,
    spareDiskBytes,
    maxHistoryRecords: () => memory.maxHistoryRecords,
    hasWaitingWrites: () => writeQueue.isWaitingForSpace || memory.needsCompaction,
  });
  const scrubber = new Scrubber({
    ...env,
    pacer,
    backend,
    mvcc,
    random: random.fork("scrubber"),
    intervalMs: options.scrubIntervalMs,
  });
  const defragmenter = new Defragmenter({
    ...env,
    pacer,
    raft,
    reads,
    mvcc,
    backend,
    compactor,
    scrubber,
  });
  const maintenance: MaintenanceScheduler = new MaintenanceScheduler({
    ...env,
    defragmenter,
    network,
    raft,
    state,
    backend,
    watch,
    admission,
    eventLog: events,
    usage,
    quotaAdmission,
    memory,
  });
  const advice = (): string => recoveryAdvice(disk, options, members.all());
  const repair = booted.isRepairing
    ? new Repair({
        ...env,
        disk,
        network,
        dataDir,
        raft,
        members,
        snapshots,
        provenance,
        advice,
        restart,
        fatal,
      })
    : undefined;
  const { backups, archiver } = createBackupServices(
    {
      ...env,
      disk,
      random,
      dataDir,
      raft,
      state,
      backend,
      consistency,
      events,
      readyOrWait,
      peerStatus,
    },
    deps,
  );
  const starvation = new StarvationMeter({
    ...env,
    random: random.fork("starvation"),
    cpuMs: deps.cpuMs,
  });
  const links = new LinkMonitor({ ...env, network, members, starvation });
  const elections = new Elections({ ...env, raft });
  const health: Health = new Health({
    ...env,
    links,
    starvation,
    elections,
    network,
    raft,
    state,
    backend,
    usage,
    events,
    memory,
    throttles,
    prefixQuotas,
    flowControl,
    compactor,
    backups,
    archiver,
    quarantine,
    repair,
    peerStatus,
    diskLatency,
    leaderDiskMonitor,
    consistency,
    provenance,
    catchUp,
    diskStall,
    processStats: deps.processStats,
    instanceId: Buffer.from(random.fork("instance").bytes(8)).toString("hex"),
    evictedData: options.autoJoin && new EvictedData(disk, options),
  });
  const clientShedding = new ClientShedding({
    ...env,
    raft,
    members,
    backend,
    admission,
    peerStatus,
    events,
    diskStall,
  });

  const diagnostics = new Diagnostics({ ...env, network, members, auth, usage, events });

  // --- Peers and the Ready loop

  const rpc = servePeerMethods({
    ...env,
    status,
    members,
    peerStatus,
    links,
    consistency,
    maintenance,
    flowControl,
    sender,
    diagnostics,
  });
  const peerRequests = new PeerRequests({
    ...env,
    hashKv: hashAt,
    status,
    state,
    members,
    auth,
    applied: appliedWait,
    readyOrWait,
    leaseClock,
    promotion,
    rpc,
    joinService,
  });
  const peers = new Peers({
    ...env,
    network,
    raft,
    members,
    sender,
    receiver,
    wake,
    tickMs: options.tickMs,
    electionMs: options.electionMs,
    configuredPeerUrls: options.initialCluster.get(options.name) ?? [],
    isRepairing: booted.isRepairing,
    handleRequest: (request, respond) => peerRequests.handle(request, respond),
    onRemoved: evictionMonitor ? () => evictionMonitor.onRemoved() : stopPermanently,
  });
  const reactions: Reactions = new Reactions({
    ...env,
    raft,
    state,
    quarantine,
    diskStall,
    clientShedding,
    events,
    elections,
    flushResponses: deps.flushResponses,
    timeouts,
    proposals,
    reads,
    appliedWait,
    watchScheduler,
    leaseClock,
    memory,
    flowControl,
    spaceAlarm,
    prefixQuotas,
    throttles,
    peers,
    membership,
    leadership,
    diskLatency,
    leaderDiskMonitor,
    publisher,
    versionMonitor,
    snapshots,
    catchUp,
    sender,
    checkpointer,
    compactor,
    maintenance,
    scrubber,
    consistency,
    backups,
    archiver,
  });
  const applier = new Applier({
    ...env,
    time,
    warningApplyMs: options.warningApplyMs,
    raft,
    state,
    proposals,
    reads,
    snapshots,
    fatal,
    listener: reactions,
  });
  const callbacks: LoopCallbacks = new LoopCallbacks({
    ...env,
    raft,
    state,
    backend,
    time,
    applier,
    installer,
    peers,
    reads,
    quarantine,
    provenance,
    restart,
    fatal,
    reactions,
  });
  const loop: Loop = new Loop({
    ...env,
    raft,
    wal,
    hooks: callbacks,
    durableIndex: raft.lastIndex,
  });

  // --- Startup and shutdown

  // Started in this order and stopped in reverse. Reads and proposals stop last, because stopping
  // them fails all pending reads and proposals, which a service that is still running would retry.
  const services: Service[] = [
    reads,
    proposals,
    membership,
    appliedWait,
    leaseClock,
    watchScheduler,
    versionMonitor,
    scrubber,
    compactor,
    checkpointer,
    corruption,
    consistency,
    peerStatus,
    starvation,
    links,
    usage,
    maintenance,
    ...[joinService, archiver, backups].filter((service) => service !== undefined),
  ];
  const lifecycle: Lifecycle = new Lifecycle({
    ...env,
    // The code that created this member receives its lifecycle callbacks, such as `onFatal`.
    owner: deps,
    services,
    tickMs: options.tickMs,
    reactions,
    // `remotes` are the members of a cluster that this member joins, and `founders` are the initial
    // members of a new cluster.
    initialPeers: [...booted.remotes, ...booted.founders],
    bootCorruption: booted.corruption,
    disk,
    evictionMonitor,
    wal,
    backend,
    loop,
    peers,
    leadership,
    checkpointer,
    consistency,
    quarantine,
    repair,
  });
  booted.connect({
    isAwaited: (high, low) => proposals.isAwaited(high, low),
    onChanges: (changes) => watch.onChanges(changes),
    onFatal: fatal,
    onCorruption: (error) => lifecycle.handleCorruption(error),
    authListener: auth,
  });

  return {
    start: () => {
      events.start({ isQuarantined: booted.isRepairing });
      lifecycle.start();
    },
    stop: (done) => lifecycle.stop(done),
    abandon: () => lifecycle.abandon(),
    id: memberId,
    clusterId,
    options,
    clock,
    tasks,
    cachedTime: time,
    log,
    metrics,
    walMetrics: wal.metrics,
    headerTemplate: header,
    status,
    state,
    mvcc,
    members,
    backend,
    watch,
    watchScheduler,
    loopHooks: callbacks,
    proposals,
    reads,
    auth,
    reauthorizer,
    admission,
    flowControl,
    writeQueue,
    rateLimiter,
    throttles,
    prefixQuotas,
    memory,
    leaseClock,
    leaseForwarding,
    nextLeaseId: leaseIds.next,
    leadership,
    membership,
    promotion,
    peerRequests,
    usage,
    events,
    diagnostics,
    compactor,
    defragmenter,
    maintenance,
    backups,
    archiver,
    health,
    diskStall,
    peerStatus,
    links,
    starvation,
    consistency,
    corruption,
    scrubber,
    repair,
  };
}
