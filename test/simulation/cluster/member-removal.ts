// The "removalDuringRepair" fault: while one member is quarantined and its repair is stuck, an
// operator removes a healthy member by mistake. Property: a member whose status report shows the
// quarantine rejects the removal if the intact copies would no longer be a majority.

import { Records } from "../../../src/storage/local-record-table.ts";
import { decodeHealthReport } from "../../../src/wire/generated/messages/quorate.ts";
import { encodeMemberRemoveRequest } from "../../../src/wire/generated/messages/rpc-cluster.ts";
import { Paths } from "../../../src/wire/generated/services.ts";
import { DATABASE, recordsOf, zeroPage } from "../corruption.ts";
import type { SimCluster } from "./cluster.ts";
import type { Nemesis } from "./nemesis.ts";
import { SimClient } from "./sim-client.ts";
import type { SimNode } from "./sim-node.ts";
import { require } from "./violation.ts";

/** Longer than a connection must have lasted for etcd's check to count its member as healthy. */
const REMOVAL_DELAY_MS = 6500;
const STUCK_MS = REMOVAL_DELAY_MS + 3000;

/** Returns false unless the cluster has three members, where the removal is always unsafe. */
export function removeDuringRepair(
  cluster: SimCluster,
  preferred: SimNode,
  nemesis: Nemesis,
): boolean {
  const { nodes, plan } = cluster;
  const victim = cluster.chooseVictim(preferred);
  if (nodes.length !== 3 || !plan.options.strictReconfigCheck || victim?.isReady !== true)
    return false;
  if (cluster.faultyDisks.has(victim) || victim.isStopping || victim.member!.status.isQuarantined)
    return false;
  cluster.corrupted = victim;
  const { mayHaveLaterPages } = victim;
  victim.kill();
  const { disk } = victim.machine;
  // Without meta pages, a root that a restore or a snapshot has left on a free page passes for
  // lost entries (known-issues.md).
  if (mayHaveLaterPages || recordsOf(disk).read(Records.restored)) disk.remove(DATABASE);
  else for (const metaPage of [0, 1]) zeroPage(disk, metaPage);
  cluster.start(victim);
  // The repair cannot finish while the disk has no space for the snapshot.
  cluster.fillDisk(victim);
  nemesis.later(STUCK_MS, () => {
    disk.availableBytes = Infinity;
  });
  nemesis.later(REMOVAL_DELAY_MS, () => tryRemoval(cluster, victim, nemesis));
  return true;
}

function tryRemoval(cluster: SimCluster, victim: SimNode, nemesis: Nemesis): void {
  const { random } = nemesis;
  const healthy = cluster.nodes.filter((node) => node !== victim);
  const operator = new SimClient(0, cluster, random).unchecked();
  operator.node = random.pick(healthy);
  const removed = random.pick(healthy);
  const repairing = victim.member;
  operator.send("status", Paths.Admin.Status, new Uint8Array(0), (status) => {
    if (!(status instanceof Uint8Array) || victim.member !== repairing) return;
    const { members } = decodeHealthReport(status);
    const reported = members.find(({ id }) => id === repairing?.id);
    if (members.some(({ reachable }) => !reachable) || reported?.report?.quarantined !== true)
      return;
    // A learner's copy does not count toward the majority, so the removal may be safe.
    if (members.some(({ role }) => role === "learner")) return;
    const request = encodeMemberRemoveRequest({ id: removed.memberId! });
    operator.send(`remove m${removed.number}`, Paths.Cluster.MemberRemove, request, (result) => {
      cluster.count("check removal during repair");
      const isUnsafe = result instanceof Uint8Array && victim.member === repairing;
      require(!isUnsafe, "a removal leaves a majority of usable copies", () => {
        return `m${removed.number} was removed while m${victim.number} is quarantined`;
      });
    });
  });
}
