// The fields of a member's report that come from the core. Its peers base safety checks, quotas and
// leadership on them (cluster/peer-status.ts), so they must not depend on an addition.

import { BUILD_VERSION, ETCD_VERSION } from "../../base/etcd-version.ts";
import type { MemberReport } from "../../wire/generated/messages/quorate.ts";
import { sharedSettings } from "../cluster/settings.ts";
import type { MemberCore } from "../core.ts";
import type { LeaderPlacement } from "../leader/placement.ts";
import type { SnapshotSubsystem } from "../snapshots/subsystem.ts";
import type { Subsystems } from "./member.ts";

interface ReportSources
  extends Pick<Subsystems, "cluster" | "admission" | "diskHealth" | "integrity" | "maintenance"> {
  readonly placement: Pick<LeaderPlacement, "report">;
  readonly snapshots: Pick<SnapshotSubsystem, "report">;
}

/** A subsystem's `report` returns its fields of `MemberReport`. */
type FieldsOf<Name extends Exclude<keyof ReportSources, "cluster">> = ReturnType<
  ReportSources[Name]["report"]
>;

export type CoreReport = Pick<
  MemberReport,
  "version" | "etcdVersion" | "leaderId" | "appliedIndex" | "dbSize" | "dbSizeInUse" | "settings"
> &
  FieldsOf<"admission"> &
  FieldsOf<"diskHealth"> &
  FieldsOf<"placement"> &
  FieldsOf<"integrity"> &
  FieldsOf<"snapshots"> &
  FieldsOf<"maintenance">;

export function coreReporter(core: MemberCore, sources: ReportSources): () => CoreReport {
  const { options, state, backend } = core;
  const settings = sharedSettings(options, state.quota.quotaBytes);
  return () => ({
    version: BUILD_VERSION,
    etcdVersion: ETCD_VERSION,
    leaderId: sources.cluster.elections.leaderId,
    appliedIndex: backend.appliedIndex,
    dbSize: backend.sizeBytes,
    dbSizeInUse: backend.sizeInUseBytes,
    settings,
    ...sources.admission.report(),
    ...sources.diskHealth.report(),
    ...sources.placement.report(),
    ...sources.integrity.report(),
    ...sources.snapshots.report(),
    ...sources.maintenance.report(),
  });
}
