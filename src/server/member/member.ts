import type { Logger } from "../../base/log.ts";
import type { Clock } from "../../io/io.ts";
import type { TaskScope } from "../../io/task.ts";
import type { Mvcc } from "../../state/mvcc/mvcc.ts";
import type { State } from "../../state/state.ts";
import type { WatchableStore } from "../../state/watch/watchable-store.ts";
import type { Backend } from "../../storage/backend.ts";
import type { WalMetrics } from "../../storage/wal/wal.ts";
import type { AdmissionSubsystem } from "../admission/subsystem.ts";
import type { Authentication } from "../auth/authentication.ts";
import type { ClusterSubsystem } from "../cluster/subsystem.ts";
import type { DiskHealthSubsystem } from "../disk/subsystem.ts";
import type { IntegritySubsystem } from "../integrity/subsystem.ts";
import type { LeaseSubsystem } from "../leases/subsystem.ts";
import type { MaintenanceSubsystem } from "../maintenance/subsystem.ts";
import type { MemberOptions } from "../options.ts";
import type { Recorders } from "../recorders.ts";
import type { LoopHooks } from "../replication/loop.ts";
import type { ReplicationSubsystem } from "../replication/subsystem.ts";
import type { ServerMetrics } from "../server-metrics.ts";
import type { WatchScheduler } from "../watch-scheduler.ts";
import type { PeerRequests } from "./peer-requests.ts";
import type { MemberStatus } from "./status.ts";

/** The parts of a member that the API, the metrics and the additions are built on. */
export interface Subsystems {
  readonly status: MemberStatus;
  readonly replication: ReplicationSubsystem;
  readonly auth: Authentication;
  readonly admission: AdmissionSubsystem;
  readonly watch: WatchableStore;
  readonly watchScheduler: WatchScheduler;
  readonly leases: LeaseSubsystem;
  readonly cluster: ClusterSubsystem;
  readonly diskHealth: DiskHealthSubsystem;
  readonly maintenance: MaintenanceSubsystem;
  readonly integrity: IntegritySubsystem;
}

/**
 * A member with all its subsystems connected, as returned by `createMember`. This interface is for
 * the code that owns the member: the daemon, `api/api.ts`, the metrics and tests. Handlers and
 * components never receive it, and instead declare an interface for what they need.
 */
export interface Member extends Subsystems {
  /** See `Lifecycle` for `start`, `stop` and `abandon`. */
  start(): void;
  stop(done: () => void): void;
  abandon(): void;

  readonly id: bigint;
  readonly clusterId: bigint;
  readonly options: MemberOptions;
  readonly clock: Clock;
  /** The member's background tasks. Shutdown and quarantine cancel them. */
  readonly tasks: TaskScope;
  readonly log: Logger;
  readonly metrics: ServerMetrics;
  readonly walMetrics: WalMetrics;
  readonly recorders: Recorders;

  readonly state: State;
  readonly mvcc: Mvcc;
  readonly backend: Backend;

  /** The simulator observes the applied entries here, and sends its own peer requests. */
  readonly loopHooks: LoopHooks;
  readonly peerRequests: PeerRequests;
}
