// The composition root: creates the subsystems of a member and connects them.
//
// Each folder builds its own components in its subsystem.ts, from `core` and from the subsystems
// that are named here. Where a subsystem has to call one that is created later, it receives a
// closure, and must not call it while it is being built. This file only wires: what happens on an
// event is in member/reactions.ts, and what the additions may do is in member/hooks.ts.

import type { Logger } from "../../base/log.ts";
import type { Io } from "../../io/io.ts";
import { Pacer } from "../../io/pacer.ts";
import { TaskScope } from "../../io/task.ts";
import { WatchableStore } from "../../state/watch/watchable-store.ts";
import { WAL_RESERVE_BYTES } from "../../storage/disk-space.ts";
import type { MemberReport } from "../../wire/generated/messages/quorate.ts";
import { HeaderTemplate } from "../../wire/kv-responses.ts";
import type { InternalWriter } from "../admission/internal-write.ts";
import type { ProcessMemory } from "../admission/memory-admission.ts";
import { type AdmissionSubsystem, createAdmission } from "../admission/subsystem.ts";
import { Authentication } from "../auth/authentication.ts";
import type { PasswordHasher } from "../auth/passwords.ts";
import { Abstention, lostDataError } from "../cluster/abstention.ts";
import { guardIncarnation } from "../cluster/incarnation.ts";
import { type ClusterSubsystem, createCluster } from "../cluster/subsystem.ts";
import type { MemberCore } from "../core.ts";
import { createDiskHealth } from "../disk/subsystem.ts";
import { createIntegrity, type IntegritySubsystem } from "../integrity/subsystem.ts";
import { LeaderPlacement } from "../leader/placement.ts";
import { createLeases } from "../leases/subsystem.ts";
import { createMaintenance, type MaintenanceSubsystem } from "../maintenance/subsystem.ts";
import type { CreateAdditions, MemberHooks } from "../member/hooks.ts";
import { Lifecycle, type MemberCallbacks, type Service } from "../member/lifecycle.ts";
import { LoopCallbacks } from "../member/loop-callbacks.ts";
import type { Member, Subsystems } from "../member/member.ts";
import { servePeerMethods } from "../member/peer-methods.ts";
import { PeerRequests } from "../member/peer-requests.ts";
import { Reactions, type ResponseOutput } from "../member/reactions.ts";
import { coreReporter } from "../member/report.ts";
import { MemberStatus } from "../member/status.ts";
import { GRPC_OVERHEAD_BYTES, type MemberOptions } from "../options.ts";
import { PauseMeter } from "../pause-meter.ts";
import { Repair } from "../repair/in-quarantine.ts";
import { handleLostEntries } from "../repair/lost-entries.ts";
import { lostEntriesProblem } from "../repair/plan.ts";
import { Applier } from "../replication/applier.ts";
import { Loop } from "../replication/loop.ts";
import { Peers } from "../replication/peers.ts";
import { createReplication } from "../replication/subsystem.ts";
import { ServerMetrics } from "../server-metrics.ts";
import { createSnapshots, type SnapshotSubsystem } from "../snapshots/subsystem.ts";
import { WatchScheduler } from "../watch-scheduler.ts";
import type { Booted } from "./boot.ts";
import { recordJoinAfterRestore } from "./restored.ts";

export interface MemberDeps extends MemberCallbacks {
  readonly io: Pick<Io, "clock" | "disk" | "random" | "network">;
  readonly log: Logger;
  readonly options: MemberOptions;
  readonly responses: ResponseOutput;
  /** If omitted, password logins fail. */
  readonly hasher?: PasswordHasher;
  /** If omitted, memory is unlimited. */
  readonly memory?: ProcessMemory;
}

/** Creates a member that is ready for `start`, on a data directory that `boot` has opened. */
export function createMember<Hooks extends MemberHooks>(
  deps: MemberDeps,
  booted: Booted,
  createAdditions: CreateAdditions<Hooks>,
): Member & { readonly additions: Hooks } {
  const { log, options } = deps;
  const { clock, random } = deps.io;
  const { memberId, clusterId, disk, dataDir, wal, backend, state, raft, isRepairing } = booted;
  const { mvcc, members } = state;

  // --- What all subsystems share

  const isJustRestored = (): boolean => booted.restoredChecksum?.index === raft.lastIndex;
  const network = guardIncarnation({
    memberId,
    clusterId,
    clock,
    log,
    random,
    members,
    records: dataDir.records,
    network: deps.io.network,
    joinedMembers: booted.remotes,
    isJustRestored: isJustRestored(),
  });
  const core: MemberCore = {
    memberId,
    clusterId,
    options,
    log,
    metrics: new ServerMetrics(),
    clock,
    pauses: new PauseMeter(clock, options),
    tasks: new TaskScope(),
    random,
    disk,
    network,
    dataDir,
    wal,
    backend,
    raft,
    state,
    mvcc,
    members,
    wake: () => loop.wake(),
    restart: () => lifecycle.restart(),
    fatal: (error) => lifecycle.reportFatal(error),
  };
  const { recorders, attach } = createAdditions(core);
  const { events } = recorders;
  const pacer = new Pacer(clock, {
    requestCount: () => backend.appliedIndex + mvcc.metrics.ranges.value,
    writtenBytes: () => backend.writtenBytes,
    hasPendingWrites: () => raft.lastIndex > backend.appliedIndex,
  });
  // Proposes the member's own writes.
  const writer: InternalWriter = {
    writeInternal: (...write) => admission.chain.writeInternal(...write),
  };
  const spareDiskBytes = (): number => disk.freeBytes(dataDir.snapDirectory) - WAL_RESERVE_BYTES;
  const stopPermanently = (): void => lifecycle.handleRemoval();

  // --- The member's place in its cluster, and its fitness to serve

  const replication = createReplication(core);
  const auth = new Authentication({
    ...core,
    admission: writer,
    hasher: deps.hasher,
    peerVersions: () => peers.versions,
    areFilesDeleted: (): boolean => status.areFilesDeleted,
  });
  const localReport = (): MemberReport => additions.localReport();
  const cluster: ClusterSubsystem = createCluster(core, {
    replication,
    writer,
    auth,
    localReport,
    placement: {
      rankSuccessors: (ids, copyOf) => placement.rankSuccessors(ids, copyOf),
      holdLeadership: () => placement.holdLeadership(),
    },
    onPublished: () => {
      recordJoinAfterRestore(dataDir.records, log);
      observer.published();
      deps.onReady();
    },
  });
  const { peerStatus } = cluster;
  const diskHealth = createDiskHealth(core, {
    cluster,
    writer,
    events,
    leaveRaft: () => peers.leaveRaft(),
  });
  const placement: LeaderPlacement = new LeaderPlacement({
    ...core,
    diskHealth,
    peerStatus,
    leadership: cluster.leadership,
    events,
    localReport,
  });
  const integrity: IntegritySubsystem = createIntegrity(core, {
    replication,
    writer,
    pacer,
    peerStatus,
    snapshots: () => snapshots,
    isRepairing,
    restoredChecksum: booted.restoredChecksum,
    repairError: () => repair?.lastError ?? "",
    successor: () => placement.immediateSuccessor(),
    stopServices: () => lifecycle.stopServices(),
  });
  const { quarantine, consistency, provenance } = integrity;
  const repair: Repair | undefined = isRepairing
    ? new Repair({ ...core, snapshots: () => snapshots.log, provenance })
    : undefined;
  const status = new MemberStatus({ ...core, quarantine, consistency, diskHealth });

  // --- Serving clients

  const watch = new WatchableStore({
    mvcc,
    header: new HeaderTemplate(clusterId, memberId),
    term: () => raft.term,
    fragmentBytes: options.maxRequestBytes + GRPC_OVERHEAD_BYTES,
    memoryBytes: options.memoryBytes,
    onWork: () => watchScheduler.wake(),
    // The watcher's client is likely to resume at this revision, so delay its compaction.
    onUnsyncedRemoved: (nextRevision) => maintenance.scheduler.needs.recordRead(nextRevision - 1),
  });
  const watchScheduler: WatchScheduler = new WatchScheduler({
    ...core,
    random: random.fork("watch"),
    store: watch,
    progressNotifyMs: options.watchProgressNotifyMs,
  });
  const admission: AdmissionSubsystem = createAdmission(core, {
    replication,
    auth,
    status,
    clients: recorders.clients,
    watch,
    watchScheduler,
    processMemory: deps.memory,
    peerStatus,
    compactionDebtBytes: () => maintenance.compactor.measureDebt(),
  });
  const leases = createLeases(core, { replication, writer, auth });

  // --- Background work

  const snapshots: SnapshotSubsystem = createSnapshots(core, {
    snapshotIndex: booted.snapshotIndex,
    startupReadBytes: booted.startupReadBytes,
    watch,
    diskHang: diskHealth.hang,
    peerStatus,
    sourceCheck: consistency,
    memory: admission.memory,
    spareDiskBytes,
    beforeTruncation: (index, proceed) =>
      archiver === undefined ? proceed() : archiver.whenArchived(index, proceed),
    onInstalled: (index) => reactions.snapshotInstalled(index),
    onRepairSnapshot: (snapshot) => repair?.onSnapshotReceived(snapshot),
  });
  const maintenance: MaintenanceSubsystem = createMaintenance(core, {
    replication,
    admission,
    scrubber: integrity.scrubber,
    diskHang: diskHealth.hang,
    watch,
    events,
    pacer,
  });

  // --- The additions

  const subsystems: Subsystems = {
    status,
    replication,
    auth,
    admission,
    watch,
    watchScheduler,
    leases,
    cluster,
    diskHealth,
    maintenance,
    integrity,
  };
  const coreReport = coreReporter(core, { ...subsystems, placement, snapshots });
  const additions: Hooks = attach({ ...subsystems, coreReport, isJustRestored, stopPermanently });
  const { observer, archiver, autoJoin } = additions;

  // --- What drives the subsystems: the peers and the Ready loop

  const { proposals, reads, appliedWait, time } = replication;
  const rpc = servePeerMethods({
    ...core,
    status,
    peerStatus,
    consistency,
    maintenance: maintenance.scheduler,
    flowControl: admission.flowControl,
    sender: snapshots.sender,
    placement,
    added: additions.peerMethods,
  });
  const peerRequests = new PeerRequests({
    ...core,
    hashKv: integrity.hashKv,
    status,
    auth,
    applied: appliedWait,
    readyOrWait: replication.readyOrWait,
    leaseClock: leases.clock,
    promotion: cluster.promotion,
    rpc,
    autoJoin,
  });
  const abstention = booted.abstention && new Abstention(core, booted.abstention);
  const peers = new Peers({
    ...core,
    sender: snapshots.sender,
    receiver: snapshots.receiver,
    tickMs: options.tickMs,
    electionMs: options.electionMs,
    configuredPeerUrls: options.initialCluster.get(options.name) ?? [],
    isRepairing,
    onHeartbeat: (senderId) => observer.heartbeatReceived(senderId),
    // A wiped member is known to lack entries, and may still catch up from a later leader.
    onEntriesLost: (index) =>
      abstention?.isOver === false
        ? core.fatal(lostDataError(memberId, lostEntriesProblem(index, raft.lastIndex)))
        : handleLostEntries(core, index),
    admits: (message) => abstention === undefined || abstention.admits(message),
    failoverRank: () => placement.failoverRank(),
    handleRequest: (request, respond) => peerRequests.handle(request, respond),
    onRemoved: autoJoin ? () => autoJoin.onRemoved() : stopPermanently,
  });
  const reactions: Reactions = new Reactions({
    ...core,
    ...subsystems,
    placement,
    snapshots,
    peers,
    events,
    observer,
    archiver,
    responses: deps.responses,
  });
  const applier = new Applier({
    ...core,
    time,
    warningApplyMs: options.warningApplyMs,
    proposals,
    reads,
    snapshots: snapshots.log,
    listener: reactions,
  });
  const callbacks = new LoopCallbacks({
    ...core,
    compactor: maintenance.compactor,
    time,
    applier,
    installer: snapshots.installer,
    peers,
    reads,
    quarantine,
    provenance: integrity.provenance,
    reactions,
  });
  const loop: Loop = new Loop({ ...core, hooks: callbacks, durableIndex: raft.lastIndex });

  // --- Startup and shutdown

  // Started in this order and stopped in reverse. Reads and proposals stop last, because stopping
  // them fails all pending reads and proposals, which a service that is still running would retry.
  const services: Service[] = [
    reads,
    proposals,
    cluster.membership,
    appliedWait,
    leases.clock,
    watchScheduler,
    cluster.versionMonitor,
    integrity.scrubber,
    admission.memory,
    maintenance.compactor,
    snapshots.checkpointer,
    integrity.corruption,
    consistency,
    peerStatus,
    ...additions.monitors,
    maintenance.scheduler,
    ...(abstention === undefined ? [] : [abstention]),
    ...additions.services,
  ];
  const lifecycle: Lifecycle = new Lifecycle({
    ...core,
    // The code that created this member receives its lifecycle callbacks, such as `onFatal`.
    owner: deps,
    observer: additions.lifecycle,
    services,
    tickMs: options.tickMs,
    reactions,
    // `remotes` are the members of a cluster that this member joins, and `founders` are the initial
    // members of a new cluster.
    initialPeers: [...booted.remotes, ...booted.founders],
    bootCorruption: booted.corruption,
    autoJoin,
    loop,
    peers,
    leadership: cluster.leadership,
    versionMonitor: cluster.versionMonitor,
    checkpointer: snapshots.checkpointer,
    consistency,
    quarantine,
    repair,
  });
  booted.connect({
    isAwaited: (high, low) => proposals.isAwaited(high, low),
    onChanges: (changes) => watch.onChanges(changes),
    onFatal: core.fatal,
    onCorruption: (error) => lifecycle.handleCorruption(error),
    authListener: auth,
  });

  return {
    start: () => {
      additions.lifecycle.starting({ isQuarantined: isRepairing, repairs: booted.repairs });
      lifecycle.start();
    },
    stop: (done) => {
      additions.lifecycle.stopping();
      lifecycle.stop(() => {
        additions.lifecycle.stopped();
        done();
      });
    },
    abandon: () => lifecycle.abandon(),
    id: memberId,
    clusterId,
    options,
    clock,
    tasks: core.tasks,
    log,
    metrics: core.metrics,
    walMetrics: wal.metrics,
    recorders,
    state,
    mvcc,
    backend,
    ...subsystems,
    loopHooks: callbacks,
    peerRequests,
    additions,
  };
}
