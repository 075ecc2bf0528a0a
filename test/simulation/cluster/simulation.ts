// Deterministic simulation testing of a whole cluster, in the style of FoundationDB. A run derives
// a plan from its seed, runs production members under a random workload and random faults, stops
// the faults, and checks that the cluster recovers. Time, disks, the network and randomness are all
// simulated, so the same seed and code always produce the same run.

import { decodePutRequest, encodePutRequest } from "../../../src/wire/generated/messages/rpc-kv.ts";
import { setLimits } from "../../support/limits.ts";
import { backupOf, restoreMember } from "../restoring.ts";
import { SimCluster } from "./cluster.ts";
import { restoreFromBackups } from "./disaster-recovery.ts";
import { recover, runFinalChecks } from "./final-checks.ts";
import { checkDiagnoses } from "./incidents.ts";
import { Nemesis } from "./nemesis.ts";
import { checkOutages } from "./outages.ts";
import { checkQuorumRecovery } from "./quorum-recovery.ts";
import { tableOf } from "./report.ts";
import { checkBackupsAtEnd, checkBackupsPeriodically } from "./restorable.ts";
import { drawPlan, type Plan, type PlanOverrides } from "./swarm.ts";
import { Violation } from "./violation.ts";
import { Workload } from "./workload.ts";

export interface Run {
  readonly plan: Plan;
  /** The values of the limits that the seed has shrunk, by ID. */
  readonly shrunkLimits: ReadonlyMap<string, number>;
  readonly hash: number;
  readonly events: number;
  readonly virtualMs: number;
  readonly counts: ReadonlyMap<string, number>;
  /** The violated rule, or the unexpected error. */
  readonly failure: { readonly rule: string; readonly error: Error } | undefined;
  readonly table: string;
  readonly trace: readonly string[];
}

export interface RunOptions {
  readonly overrides?: PlanOverrides;
  /** Records every message and log line in the trace. */
  readonly isFullTrace?: boolean;
  /** Stops the run before this event. */
  readonly untilEvent?: number;
  /** Shrinks only the limits with these IDs. */
  readonly onlyLimits?: readonly string[] | undefined;
  readonly prepare?: (cluster: SimCluster) => void;
}

/** Thrown to stop a run at `untilEvent`. */
class EventLimitReached extends Error {}

export async function simulate(seed: number, options: RunOptions = {}): Promise<Run> {
  const plan = drawPlan(seed, options.overrides);
  // Later runs reuse the backup, so it must not be created under this run's limits.
  if (plan.restoredRevisions > 0) backupOf(plan.restoredRevisions);
  const shrunkLimits = setLimits({ ...plan.limits, only: options.onlyLimits });
  try {
    return { ...(await runPlan(plan, options)), shrunkLimits };
  } finally {
    setLimits();
  }
}

async function runPlan(plan: Plan, options: RunOptions): Promise<Omit<Run, "shrunkLimits">> {
  let cluster = new SimCluster(plan, options.isFullTrace);
  const { schedule } = cluster.world;
  let workload: Workload | undefined;
  let failure: Run["failure"];
  /** Returns false if the cluster ends up waiting for an operator. */
  const runCluster = async (): Promise<boolean> => {
    stopAtEvent(cluster, options.untilEvent);
    workload = new Workload(cluster);
    const nemesis = new Nemesis(cluster);
    nemesis.start();
    checkBackupsPeriodically(cluster, nemesis);
    if (plan.checksDiagnosis) await checkDiagnoses(cluster, options.overrides?.incidents);
    else if (plan.checksOutages) await checkOutages(cluster);
    else await cluster.runAsync(cluster.plan.durationMs);
    nemesis.end();
    workload.end();
    if (!recover(cluster)) return false;
    cluster.placement.checkAfterRecovery();
    runFinalChecks(cluster, workload);
    await checkBackupsAtEnd(cluster);
    return true;
  };
  try {
    options.prepare?.(cluster);
    if (plan.restoredRevisions > 0) restore(cluster);
    let isServing = await runCluster();
    if (isServing && plan.features.has("restore")) {
      const restored = await restoreFromBackups(cluster);
      cluster = restored ?? cluster;
      if (restored !== undefined) isServing = await runCluster();
    }
    if (isServing && plan.features.has("recover")) await checkQuorumRecovery(cluster);
  } catch (error) {
    if (!(error instanceof EventLimitReached)) failure = failureOf(error as Error);
  }
  return {
    plan,
    hash: cluster.world.hash,
    events: schedule.eventCount,
    virtualMs: schedule.nowMs,
    counts: cluster.counts,
    failure,
    table: tableOf(cluster, workload),
    trace: cluster.trace.last(),
  };
}

/** Restores all members from the same backup, using a different file name on each node. */
function restore({ nodes, oracle, plan, world }: SimCluster): void {
  const backup = backupOf(plan.restoredRevisions);
  const bytes = (text: string): Uint8Array => Buffer.from(text);
  const puts = backup.puts.map(({ key, value }) => ({ key: bytes(key), value: bytes(value) }));
  oracle.initFromBackup(
    nodes.length,
    puts.map((put) => decodePutRequest(encodePutRequest(put))),
  );
  for (const { machine, options, number } of nodes) {
    restoreMember(world, machine, backup, options, { fileName: `backup${number}.db` });
  }
}

function stopAtEvent(cluster: SimCluster, untilEvent: number | undefined): void {
  if (untilEvent === undefined) return;
  const step = cluster.step.bind(cluster);
  cluster.step = () => {
    if (cluster.world.schedule.eventCount >= untilEvent) throw new EventLimitReached();
    return step();
  };
}

function failureOf(error: Error): NonNullable<Run["failure"]> {
  const rule = error instanceof Violation ? error.rule : firstLineOf(error);
  return { rule, error };
}

/** Failures with the same first line count as the same bug. */
function firstLineOf({ message }: Error): string {
  return message.split("\n")[0]!.replace(/\d+/g, "#").slice(0, 60);
}
