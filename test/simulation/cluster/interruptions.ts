// The "interrupt" fault: stops a member gracefully in the middle of one of its background tasks.
// leaks.ts then checks that the task has released its resources.
//
// A stop at a random time would nearly always find the periodic tasks asleep and miss the short
// ones. So the stop is triggered by a step of a task instead. Each run targets a random subset of
// the task names, and the more steps a task has taken, the less likely its next one is chosen.

import type { Task } from "../../../src/io/task.ts";
import type { SimCluster } from "./cluster.ts";
import type { Nemesis } from "./nemesis.ts";
import type { SimNode } from "./sim-node.ts";

const TARGETED_ONE_IN = 2;
/** Step number n of the tasks with one name triggers a stop with probability 1/(n + this). */
const FIRST_STEP_ONE_IN = 3;
/** The delays reach into the concurrent parts of a task, whose steps are not visible from here. */
const MAX_DELAYS_MS: readonly number[] = [0, 0, 1, 20];

export function interruptTasks(cluster: SimCluster, nemesis: Nemesis): void {
  const { plan, world } = cluster;
  const { random } = nemesis;
  const stepCounts = new Map<string, number>();
  let allowedAtMs = 0;
  /** Tasks that first ran after startup. Their first stop ignores the pause between two stops. */
  const rareNames = new Set<string>();
  let readyAtMs = Infinity;
  cluster.events.once("ready", () => {
    readyAtMs = world.nowMs;
  });

  const onStep = (node: SimNode, name: string): void => {
    const stepCount = stepCounts.get(name) ?? 0;
    stepCounts.set(name, stepCount + 1);
    if (stepCount === 0 && world.nowMs > readyAtMs) rareNames.add(name);
    const mustWait = world.nowMs < allowedAtMs && !rareNames.has(name);
    if (mustWait || !random.oneIn(stepCount + FIRST_STEP_ONE_IN)) return;
    allowedAtMs = world.nowMs + plan.faultEveryMs;
    rareNames.delete(name);
    const { member } = node;
    nemesis.later(random.between(0, random.pick(MAX_DELAYS_MS)), () => {
      if (node.member !== member || node.isStopping) return;
      cluster.trace.add(`fault interrupt m${node.number} in "${name}"`);
      cluster.count("fault interrupt");
      // Count the task only if it is still running once a leader has handed over.
      const { tasks } = member!;
      const cancel = tasks.cancel.bind(tasks);
      tasks.cancel = () => {
        if (tasks.runningNames.includes(name)) cluster.count(`interrupted ${name}`);
        cancel();
      };
      node.stop(() => nemesis.restartLater(node));
    });
  };

  cluster.events.on("opened", (node) => {
    const { tasks } = node.member!;
    const spawn = tasks.spawn.bind(tasks);
    tasks.spawn = (name, task) => {
      // A count of 0 makes the report flag a task that no run has interrupted.
      cluster.count(`interrupted ${name}`, 0);
      const isTargeted = world.random.fork(`task ${name}`).oneIn(TARGETED_ONE_IN);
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
