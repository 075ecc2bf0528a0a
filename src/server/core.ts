// What every subsystem of a member is built on.

import type { Logger } from "../base/log.ts";
import type { Clock, Network, Random } from "../io/io.ts";
import type { TaskScope } from "../io/task.ts";
import type { TrackedDisk } from "../io/tracked-disk.ts";
import type { Raft } from "../raft/raft.ts";
import type { Members } from "../state/members.ts";
import type { Mvcc } from "../state/mvcc/mvcc.ts";
import type { State } from "../state/state.ts";
import type { Backend } from "../storage/backend.ts";
import type { DataDir } from "../storage/data-dir.ts";
import type { Wal } from "../storage/wal/wal.ts";
import type { MemberOptions } from "./options.ts";
import type { PauseMeter } from "./pause-meter.ts";
import type { ServerMetrics } from "./server-metrics.ts";

/**
 * A member's identity and configuration, and the layers below `server/`. It contains no subsystem,
 * so that `createMember` has to name every dependency between subsystems.
 */
export interface MemberCore {
  readonly memberId: bigint;
  readonly clusterId: bigint;
  readonly options: MemberOptions;
  readonly log: Logger;
  readonly metrics: ServerMetrics;

  readonly clock: Clock;
  readonly pauses: PauseMeter;
  /** The member's background tasks. Shutdown and quarantine cancel them. */
  readonly tasks: TaskScope;
  readonly random: Random;
  readonly disk: TrackedDisk;
  /** Blocks peers that have the history from before a restore (cluster/incarnation.ts). */
  readonly network: Network;

  readonly dataDir: DataDir;
  readonly wal: Wal;
  readonly backend: Backend;
  readonly raft: Raft;
  readonly state: State;
  readonly mvcc: Mvcc;
  readonly members: Members;

  /** Notifies the Ready loop that Raft has work. */
  readonly wake: () => void;
  /** Asks the member's owner to stop it and to create a new one on the same data directory. */
  readonly restart: () => void;
  /** Reports an error after which the process must exit. */
  readonly fatal: (error: Error) => void;
}
