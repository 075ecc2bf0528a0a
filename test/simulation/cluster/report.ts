// Formats a run's plan and the state of its members for the failure report.

import { listSegments } from "../../../src/storage/wal/segment.ts";
import type { SimCluster } from "./cluster.ts";
import type { SimNode } from "./sim-node.ts";
import type { Run } from "./simulation.ts";
import type { Plan } from "./swarm.ts";
import type { Workload } from "./workload.ts";

const COLUMNS = ["member", "role", "term", "commit/applied/durable", "wal", "revision", "watchers"];

export function tableOf(cluster: SimCluster, workload: Workload | undefined): string {
  const rows = cluster.nodes.map((node) => rowOf(node, workload));
  const widths = COLUMNS.map((title, at) =>
    Math.max(title.length, ...rows.map((row) => row[at]!.length)),
  );
  return [COLUMNS, ...rows]
    .map((row) =>
      row
        .map((cell, at) => cell.padEnd(widths[at]!))
        .join("  ")
        .trimEnd(),
    )
    .join("\n");
}

function rowOf(node: SimNode, workload: Workload | undefined): string[] {
  const { member } = node;
  const name = `m${node.number}`;
  if (member === undefined) {
    const state = node.staysDown ? "lost" : "down";
    return [name, state, "-", "-", walOf(node), "-", "-"];
  }
  const { role, term, commit } = member.status.raftStatus();
  const paused = node.machine.clock.isPaused ? " (paused)" : "";
  const roleText = member.status.isLearner ? "learner" : role;
  const indexes = `${commit}/${member.status.appliedIndex}/${member.backend.durableAppliedIndex}`;
  const watchers = workload?.watchers.countAt(node) ?? 0;
  return [
    name,
    roleText + paused,
    `${term}`,
    indexes,
    walOf(node),
    `${member.status.revision}`,
    `${watchers}`,
  ];
}

/** Returns the newest segment and the number of segments. */
function walOf({ machine }: SimNode): string {
  const directory = "/data/member/wal";
  if (!machine.disk.exists(directory)) return "none";
  const segments = listSegments(machine.disk, directory);
  const { sequence = 0, firstIndex = 0 } = segments.at(-1) ?? {};
  return `${sequence}@${firstIndex} of ${segments.length}`;
}

/** Returns the end of a run's trace, its plan and final state, and its failure, if any. */
export function runText({ plan, failure, table, trace, events, virtualMs, hash }: Run): string {
  const at = (virtualMs / 1000).toFixed(3);
  const lines = [...trace, `\nseed=${plan.seed} event=${events} at=${at}s hash=${hash}`];
  lines.push(planText(plan), `\n${table}\n`);
  if (failure !== undefined) {
    lines.push(failure.error.stack ?? failure.error.message);
    const mode = plan.checksDiagnosis ? " --diagnosis" : plan.checksOutages ? " --outages" : "";
    lines.push(
      `\nreplay: npm run sim -- ${plan.seed}${mode} --log full   (or --shrink, --shrink-limits, --until ${events})`,
    );
  }
  return lines.join("\n");
}

function planText(plan: Plan): string {
  const { memberCount, durationMs, clientCount, keyCount, thinkMs, faults, operations } = plan;
  const shape = { memberCount, durationMs, clientCount, keyCount, thinkMs };
  const { options, network, fates, syncMs } = plan;
  return [
    `shape=${JSON.stringify(shape)}`,
    `features=${[...plan.features].join(",") || "none"}`,
    `faults=${[...faults].join(",") || "none"} every ${plan.faultEveryMs} ms`,
    `operations=${operations.join(",")}`,
    `options=${JSON.stringify(options)}`,
    `network=${JSON.stringify(network, (_key, value) => (value === Infinity ? "never" : value))}`,
    `disk=${JSON.stringify({ fates, syncMs })}`,
  ].join("\n");
}
