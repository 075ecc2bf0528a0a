// How the additions (src/additions/) attach to a member. This file and ../recorders.ts list every
// call from a running member to them.
//
// Most hooks only notify. These three can change what the core does:
//
//   localReport   the peers rank this member as a leader by its link probes and waits
//   archiver      delays the truncation of the WAL
//   autoJoin      changes the membership, and decides what follows this member's removal

import type { PeerRequest, PeerResponse } from "../../io/io.ts";
import type { Task } from "../../io/task.ts";
import type { MemberReport } from "../../wire/generated/messages/quorate.ts";
import type { MemberCore } from "../core.ts";
import type { PeerRpcHandlers } from "../peer-rpc.ts";
import type { Recorders } from "../recorders.ts";
import type { Service } from "./lifecycle.ts";
import type { Subsystems } from "./member.ts";
import type { CoreReport } from "./report.ts";

/**
 * Creates the additions in two steps, because the subsystems need the recorders, and the other
 * additions need the subsystems.
 */
export type CreateAdditions<Hooks extends MemberHooks> = (core: MemberCore) => {
  readonly recorders: Recorders;
  readonly attach: (member: AttachedMember) => Hooks;
};

/** What the additions may use, besides `MemberCore`. */
export interface AttachedMember extends Subsystems {
  readonly coreReport: () => CoreReport;
  /** Returns true if the log has not grown since this member was restored from a backup. */
  readonly isJustRestored: () => boolean;
  /** Stops the member as after its removal by an operator. */
  readonly stopPermanently: () => void;
}

export interface MemberHooks {
  readonly observer: MemberObserver;
  readonly lifecycle: LifecycleObserver;
  /** Started before the maintenance scheduler, the last of the core's own services. */
  readonly monitors: readonly Service[];
  /** Started last. */
  readonly services: readonly Service[];
  /** Returns `coreReport`, completed with the additions' measurements. */
  readonly localReport: () => MemberReport;
  readonly peerMethods: Pick<PeerRpcHandlers, "Probe" | "Diagnostics">;
  /** Undefined if continuous backup is off. */
  readonly archiver: LogArchiver | undefined;
  /** Undefined without --auto-join. */
  readonly autoJoin: AutoJoinHooks | undefined;
}

export interface MemberObserver {
  /** Called once per heartbeat interval, even in quarantine. */
  tick(): void;
  /** The member has committed and applied its first write since startup. */
  published(): void;
  /** A Raft heartbeat, or the response to one, has arrived. */
  heartbeatReceived(senderId: bigint): void;
  /** The membership may have changed. */
  peersChanged(): void;
  /** The leader's snapshot has replaced the database. */
  snapshotInstalled(): void;
}

export interface LifecycleObserver {
  /** `repairs` are the steps that startup has taken to repair the data directory. */
  starting(startup: { readonly isQuarantined: boolean; readonly repairs: readonly string[] }): void;
  /** A graceful shutdown begins. */
  stopping(): void;
  stopped(): void;
  /** `error` is about to end the process. */
  exiting(error: Error): void;
}

/** Copies the applied entries out of the log. */
export interface LogArchiver {
  /** Called after each entry, before the next one has changed the state. */
  onApplied(): void;
  /** Calls `proceed` once the entries up to `index` may be deleted. */
  whenArchived(index: number, proceed: () => void): void;
}

export interface AutoJoinHooks {
  /** Handles a peer's request for a path under `JOIN_PREFIX`. */
  handleRequest(request: PeerRequest, respond: (response: PeerResponse) => void): void;
  /** Runs for as long as the member takes part in Raft, even in quarantine. */
  monitorEviction(): Task;
  /** Called instead of stopping the member when it learns of its removal. */
  onRemoved(): void;
}
