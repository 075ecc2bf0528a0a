// The "interrupt" fault: stops a member gracefully in the middle of one of its background tasks.
// leaks.ts then checks that the task has released its resources.
//
// A stop at a random time would nearly always find the periodic tasks asleep and miss the short
// ones. So the stop is triggered by a step of a task instead. Each run targets a random subset of
// the task names, and the more steps a task has taken, the less likely its next one is chosen.

import type { Task } from "../../../src/io/task.ts";
import type { Member } from "../../../src/server/member/member.ts";
import type { SimCluster } from "./cluster.ts";
import type { Nemesis } from "./nemesis.ts";
import type { SimNode } from "./sim-node.ts";

const TARGETED_ONE_IN = 3;
/** Few runs start these tasks, so every run targets them, and their first step triggers a stop. */
const RARE_TASKS: readonly string[] = [
  "disarm an alarm",
  "leadership transfer",
  "learner promotion",
  "lease timer startup",
  "lock and election notifications",
  "raise NOSPACE",
  "re-authorize calls",
  "reconfig check",
  "repair",
];
/** Step number n of the tasks with one name triggers a stop with probability 1/(n + this). */
const FIRST_STEP_ONE_IN = 3;
/** The delays reach into the concurrent parts of a task, whose steps are not visible from here. */
const MAX_DELAYS_MS: readonly number[] = [0, 0, 1, 20];

export function interruptTasks(cluster: SimCluster, nemesis: Nemesis): void {
  const { plan, world } = cluster;
  const { random } = nemesis;
  const stepCounts = new Map<string, number>();
  let allowedAtMs = 0;
  /**
   * Each name's first stop ignores the pause between two stops, or busy tasks would get them all.
   */
  const triggeredNames = new Set<string>();

  const stop = (node: SimNode, member: Member, name: string): void => {
    if (nemesis.hasEnded || node.member !== member || node.isStopping) return;
    cluster.trace.add(`fault interrupt m${node.number} in "${name}"`);
    cluster.count("fault interrupt");
    // A short task ends while a leader hands over. Without the handover, the stop finds the task as
    // it would if the task had begun at the end of a handover that failed.
    if (random.oneIn(2)) member.cluster.leadership.transferForShutdown = function* () {};
    // Count the task only if it is still running when it is canceled.
    const { tasks } = member;
    const cancel = tasks.cancel.bind(tasks);
    tasks.cancel = () => {
      if (tasks.runningNames.includes(name)) cluster.count(`interrupted ${name}`);
      cancel();
    };
    node.stop(() => nemesis.restartLater(node));
  };

  const onStep = (node: SimNode, name: string): void => {
    if (nemesis.hasEnded || node.isStopping) return;
    if (world.nowMs < allowedAtMs && triggeredNames.has(name)) return;
    const stepCount = stepCounts.get(name) ?? 0;
    stepCounts.set(name, stepCount + 1);
    const firstOneIn = RARE_TASKS.includes(name) ? 1 : FIRST_STEP_ONE_IN;
    if (!random.oneIn(stepCount + firstOneIn)) return;
    allowedAtMs = world.nowMs + plan.faultEveryMs;
    triggeredNames.add(name);
    const member = node.member!;
    const maxDelayMs = random.pick(MAX_DELAYS_MS);
    if (maxDelayMs === 0) cluster.beforeNextEvent(() => stop(node, member, name));
    else nemesis.later(random.between(0, maxDelayMs), () => stop(node, member, name));
  };

  cluster.events.on("opened", (node) => {
    const { tasks } = node.member!;
    const spawn = tasks.spawn.bind(tasks);
    tasks.spawn = (name, task) => {
      // A count of 0 makes the report flag a task that no run has interrupted.
      cluster.count(`interrupted ${name}`, 0);
      const isTargeted =
        RARE_TASKS.includes(name) || world.random.fork(`task ${name}`).oneIn(TARGETED_ONE_IN);
      if (isTargeted && !nemesis.hasEnded) observeSteps(task, () => onStep(node, name));
      return spawn(name, task);
    };
  });
}

/** Calls `onStep` whenever the task has run up to its next wait. */
function observeSteps(task: Task<unknown>, onStep: () => void): void {
  const next = task.next.bind(task);
  task.next = (result) => {
    const step = next(result);
    if (step.done !== true) onStep();
    return step;
  };
}
