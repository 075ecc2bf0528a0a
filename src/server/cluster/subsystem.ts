// Builds what a member does as part of a cluster: membership changes, leadership transfers, the
// cluster version, and the exchange of status reports.

import type { MemberReport } from "../../wire/generated/messages/quorate.ts";
import type { InternalWriter } from "../admission/internal-write.ts";
import type { Authentication } from "../auth/authentication.ts";
import type { MemberCore } from "../core.ts";
import type { ReplicationSubsystem } from "../replication/subsystem.ts";
import { Elections } from "./elections.ts";
import { Leadership, type SuccessorPolicy } from "./leadership.ts";
import { LearnerPromotion } from "./learner-promotion.ts";
import { Membership } from "./membership.ts";
import { PeerKinds } from "./peer-kinds.ts";
import { PeerStatus } from "./peer-status.ts";
import { Publisher } from "./publisher.ts";
import { ReconfigCheck } from "./reconfig-check.ts";
import { VersionMonitor } from "./version-monitor.ts";

export interface ClusterSubsystem {
  readonly membership: Membership;
  readonly promotion: LearnerPromotion;
  readonly leadership: Leadership;
  readonly elections: Elections;
  readonly peerStatus: PeerStatus;
  readonly publisher: Publisher;
  readonly versionMonitor: VersionMonitor;
}

interface ClusterSubsystemDeps {
  readonly replication: Pick<ReplicationSubsystem, "timeouts" | "appliedWait">;
  readonly writer: InternalWriter;
  readonly auth: Pick<Authentication, "hashOwnPassword">;
  readonly localReport: () => MemberReport;
  readonly placement: SuccessorPolicy;
  readonly onPublished: () => void;
}

export function createCluster(core: MemberCore, deps: ClusterSubsystemDeps): ClusterSubsystem {
  const { options, raft, state } = core;
  const { writer, auth, localReport, placement, onPublished } = deps;
  const { timeouts, appliedWait } = deps.replication;
  const versionMonitor = new VersionMonitor({
    ...core,
    admission: writer,
    isLeader: () => raft.isLeader,
  });
  const publisher = new Publisher({ ...core, auth, admission: writer, onPublished });
  const kinds = new PeerKinds({ ...core, records: core.dataDir.records });
  const peerStatus = new PeerStatus({ ...core, localReport, kinds });
  // Compute compaction hashes if any peer may run etcd. That peer may compare them with its own,
  // and we cannot see whether its feature gates enable that check.
  state.compaction.areHashesCompared = () =>
    options.compactHashCheckMs > 0 || peerStatus.mayHaveEtcdPeer;
  const leadership = new Leadership({ ...core, peerStatus, placement });
  const reconfigCheck = options.strictReconfigCheck
    ? new ReconfigCheck({ ...core, peerStatus })
    : undefined;
  const membership = new Membership({
    ...core,
    check: reconfigCheck,
    timeoutError: (sinceMs) => timeouts.errorFor(sinceMs),
  });
  const promotion = new LearnerPromotion({ ...core, membership, appliedWait, reconfigCheck });
  const elections = new Elections(core);
  return { membership, promotion, leadership, elections, peerStatus, publisher, versionMonitor };
}
