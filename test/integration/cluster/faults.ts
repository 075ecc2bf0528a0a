// The faults that random-faults.test.ts injects into a cluster of processes.

import { setTimeout as sleep } from "node:timers/promises";
import type { Lcg } from "../../support/mixed-load.ts";
import type { ProcessCluster } from "../../support/process-cluster.ts";

/** Fault durations range from one heartbeat interval to several election timeouts. */
const PAUSE_MS = [50, 2500] as const;

interface Fault {
  readonly name: string;
  /** Injects the fault and resolves after its duration. `restore` then repairs the cluster. */
  readonly inject: (cluster: ProcessCluster, random: Lcg) => Promise<void>;
}

export const FAULTS: readonly Fault[] = [
  {
    name: "kill one member",
    inject: async ({ members }, random) => {
      await pick(members, random).stop();
      await pause(random);
    },
  },
  {
    name: "kill two members",
    inject: async ({ members }, random) => {
      const survivor = pick(members, random);
      await Promise.all(members.filter((m) => m !== survivor).map((member) => member.stop()));
      await pause(random);
    },
  },
  {
    name: "kill all members",
    inject: async ({ members }, random) => {
      await Promise.all(members.map((member) => member.stop()));
      await pause(random);
    },
  },
  {
    name: "stop one member gracefully",
    inject: async ({ members }, random) => {
      await pick(members, random).stop("SIGTERM");
      await pause(random);
    },
  },
  {
    name: "pause one member",
    inject: async ({ members }, random) => {
      const member = pick(members, random);
      member.signal("SIGSTOP");
      await pause(random);
      member.signal("SIGCONT");
      await pause(random);
    },
  },
  {
    name: "isolate one member",
    inject: async (cluster, random) => {
      const isolated = pick(cluster.members, random);
      cluster.isolate(isolated);
      await pause(random);
    },
  },
  {
    name: "partition two members from each other",
    inject: async (cluster, random) => {
      const middle = pick(cluster.members, random);
      const [a, b] = cluster.members.filter((member) => member !== middle);
      cluster.cut(a!, b!);
      await pause(random);
    },
  },
  {
    name: "block one member's dials to another",
    inject: async ({ members }, random) => {
      const from = pick(members, random);
      const to = pick(
        members.filter((member) => member !== from),
        random,
      );
      to.blockDialsFrom(from);
      await pause(random);
    },
  },
  {
    name: "isolate and kill one member",
    inject: async (cluster, random) => {
      const isolated = pick(cluster.members, random);
      cluster.isolate(isolated);
      await pause(random);
      await isolated.stop();
    },
  },
];

/** Heals all connections and starts the members that are down. */
export function restore(cluster: ProcessCluster, flags: readonly string[]): void {
  cluster.heal();
  for (const member of cluster.members) if (!member.isRunning) member.start(flags);
}

function pick<T>(all: readonly T[], random: Lcg): T {
  return all[random.below(all.length)]!;
}

/** Lets a fault last for a random time, so that it ends in different phases of an election. */
function pause(random: Lcg): Promise<void> {
  const [low, high] = PAUSE_MS;
  return sleep(low + random.below(high - low));
}
