// What clients and scripts of etcd 3.4 and 3.5 can notice after a migration. No member can tell
// whether one of its clients depends on these differences, so `etcd validate --migration` lists
// them as warnings. test/compat/differential/old-clients.test.ts finds them.

import { compareMajorMinor } from "../../state/members.ts";

interface ClusterFacts {
  /** The versions of the members that run etcd, such as "3.5.1". */
  readonly versions: readonly string[];
  readonly hasGateway: boolean;
  readonly hasUsers: boolean;
}

/** Returns a warning for each kind of client that the cluster may have. */
export function clientDifferences({ versions, hasGateway, hasUsers }: ClusterFacts): string[] {
  const isBefore = (release: string): boolean =>
    versions.some((version) => compareMajorMinor(version, release) < 0);
  if (!isBefore("3.6")) return [];
  const differences = [
    'scripts that parse "etcdctl endpoint status" must read IS LEADER from column 9 instead of 5, ' +
      'or use "-w json". "endpoint hashkv" and "snapshot status" have one more column, ' +
      'and "snapshot save" prints one more line',
    'v2 commands (ETCDCTL_API=2), such as "etcdctl backup" and "etcdctl cluster-health", will fail. ' +
      'Check your backup job: if it runs one before "snapshot save", as KubeKey\'s does, it may ' +
      "stop there and save nothing",
    "dashboards and alerts that use go_* metrics get no data",
    "clients can no longer watch from a negative revision, request progress on a stream without " +
      "watchers, or send an undefined sort order",
    hasGateway &&
      "JSON clients can no longer send bytes as an array, a field twice, two values in one " +
        "comparison, or spaces in a quoted number",
    isBefore("3.5") &&
      "JSON clients get HTTP 400 instead of 412 for a failed precondition, and /config/local/log is gone",
    hasUsers &&
      "with authentication, every request needs a login, except as --auth-legacy-access allows. " +
        "Compacting, disarming an alarm and moving the leader need the root role, and listing " +
        "leases or their keys needs permission for those keys",
  ];
  return differences
    .filter((text) => text !== false)
    .map((text) => `${text} (docs/COMPATIBILITY.md#clients-of-etcd-34-and-35)`);
}
