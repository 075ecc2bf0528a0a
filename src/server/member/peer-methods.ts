// Connects each method of the protocol between Quorate members (proto/peer.proto) to the component
// that serves it. A new method does not compile until it has a handler here.

import type { Members } from "../../state/members.ts";
import type { FlowControl } from "../admission/flow-control.ts";
import type { PeerStatus } from "../cluster/peer-status.ts";
import type { ConsistencyCheck } from "../integrity/consistency-check.ts";
import type { LeaderPlacement } from "../leader/placement.ts";
import type { MaintenanceScheduler } from "../maintenance/scheduler.ts";
import { type PeerMethod, type PeerRpcHandlers, PeerRpcServer } from "../peer-rpc.ts";
import {
  handleRepairProgress,
  handleStartRepair,
  type RepairSource,
} from "../repair/in-quarantine.ts";
import type { MemberHooks } from "./hooks.ts";

/** The only methods that a quarantined member serves. They do not need its database. */
const QUARANTINE_METHODS: readonly PeerMethod[] = ["Report", "Checksums"];

interface PeerMethodsDeps extends RepairSource {
  readonly memberId: bigint;
  readonly clusterId: bigint;
  readonly members: Pick<Members, "all">;
  readonly status: { readonly isQuarantined: boolean };
  readonly peerStatus: Pick<PeerStatus, "handleReport">;
  readonly consistency: RepairSource["consistency"] & Pick<ConsistencyCheck, "handleChecksums">;
  readonly maintenance: Pick<MaintenanceScheduler, "handleRetention">;
  readonly flowControl: Pick<FlowControl, "handlePressure">;
  readonly added: MemberHooks["peerMethods"];
  readonly placement: Pick<LeaderPlacement, "holdLeadership">;
}

export function servePeerMethods(deps: PeerMethodsDeps): PeerRpcServer {
  const handlers: PeerRpcHandlers = {
    ...deps.added,
    Report: (call) => deps.peerStatus.handleReport(call),
    Checksums: (call) => deps.consistency.handleChecksums(call),
    Retention: (call) => deps.maintenance.handleRetention(call),
    Pressure: (call) => deps.flowControl.handlePressure(call),
    StartRepair: (call) => handleStartRepair(deps, call),
    RepairProgress: (call) => handleRepairProgress(deps, call),
    HoldLeadership: (call) => {
      deps.placement.holdLeadership();
      call.respond({});
    },
  };
  const unavailableReason = (method: PeerMethod): string | undefined =>
    deps.status.isQuarantined && !QUARANTINE_METHODS.includes(method)
      ? "member is quarantined"
      : undefined;
  return new PeerRpcServer({ ...deps, handlers, unavailableReason });
}
