// Chooses between a rolling switch and a full stop for `etcd validate --migration`.

import { listOf } from "../../base/english.ts";
import { needsFullStop } from "../../server/cluster/version-monitor.ts";
import { compareMajorMinor } from "../../state/members.ts";

export interface SwitchFacts {
  readonly memberCount: number;
  /** The distinct versions of the members that run etcd, such as "3.5.1". */
  readonly versions: readonly string[];
  readonly isAuthEnabled: boolean;
}

/** Returns the verdict for a cluster whose members are working and have the same data. */
export function switchProcedure({ memberCount, versions, isAuthEnabled }: SwitchFacts): string {
  if (versions.length === 0) return "READY to migrate. Every member runs Quorate already.";
  const from = `From etcd ${listOf([...versions])}`;
  if (memberCount === 1) {
    return `READY to migrate. ${from}, stop the member, replace it and start it.`;
  }
  const fullStop = `${from}, stop ALL members, replace them, and start them.`;
  if (versions.some(needsFullStop)) return `READY to migrate. ${fullStop}`;
  if (isAuthEnabled && versions.some(checksPermissionsDifferently)) {
    return (
      "READY to migrate with a full stop, but NOT READY for a rolling switch, because this " +
      `release checks permissions differently, so the members could diverge. ${fullStop}`
    );
  }
  return `READY to migrate. ${from}, replace one member at a time.`;
}

/** Quorate denies the same requests as etcd 3.7. Every earlier release differs in some of them. */
function checksPermissionsDifferently(version: string): boolean {
  return compareMajorMinor(version, "3.7") < 0;
}
