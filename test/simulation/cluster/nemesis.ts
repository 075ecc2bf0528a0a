// The fault injector, named after Jepsen's nemesis. At random intervals it injects one of the
// faults in the run's plan. Most faults are transient: crashed members restart and partitions heal.

import type { Operation } from "../sim-disk.ts";
import type { SimRandom } from "../sim-random.ts";
import { corruptDatabase, flipSomeBit } from "./bit-rot.ts";
import type { SimCluster } from "./cluster.ts";
import { interruptTasks } from "./interruptions.ts";
import { JoinFaults } from "./join-faults.ts";
import { removeDuringRepair } from "./member-removal.ts";
import { RecordRot } from "./record-rot.ts";
import { revertCorruptedHistory } from "./revert-workload.ts";
import type { SimNode } from "./sim-node.ts";
import type { FaultKind } from "./swarm.ts";

/** Ranges for how long a stopped member stays down. */
const DOWN_MS: readonly (readonly [number, number])[] = [
  [1, 50],
  [100, 2000],
  [2000, 15_000],
];
/** Ranges for how long a partition or a pause lasts. */
const OUTAGE_MS: readonly (readonly [number, number])[] = [
  [10, 500],
  [500, 4000],
  [4000, 12_000],
];
/** Choices for a slow disk's maximum fsync latency. The last exceeds every election timeout. */
const SLOW_SYNC_MS: readonly number[] = [100, 400, 1500, 15_000];
const SLOW_ITERATION_MS: readonly number[] = [1, 10, 60];
/** From a cgroup quota of a tenth of a core to pauses that outlast an election timeout. */
export const DUTY_CYCLES: readonly { readonly runMs: number; readonly stopMs: number }[] = [
  { runMs: 10, stopMs: 90 },
  { runMs: 100, stopMs: 400 },
  { runMs: 500, stopMs: 500 },
  { runMs: 300, stopMs: 1700 },
];
/** An upper bound for any write or fsync that started while its disk was slow. */
export const SLOWEST_WRITE_MS = 16_000;
/** An injected disk error occurs within this number of calls. */
const CALLS_UNTIL_FAULT = 40;
const RETRY_START_MS = 500;
/** Lag starts after startup, because a member must catch up once before it takes snapshots. */
const LAG_FROM_MS = 1500;

/** These faults apply to the whole run and are not injected as events. */
const CONTINUOUS_FAULTS: readonly FaultKind[] = [
  "loss",
  "duplicate",
  "reorder",
  "snapshotCut",
  "laggard",
  "interrupt",
  "lateStart",
];

export class Nemesis {
  readonly #cluster: SimCluster;
  readonly random: SimRandom;
  readonly #kinds: FaultKind[];
  #isStopped = false;
  #hasRotted = false;
  readonly #joinFaults: JoinFaults;
  readonly #recordRot: RecordRot;
  /** See `eventually`. */
  readonly #pending = new Set<() => void>();
  /** The member whose disk stays slow for the whole run. */
  #laggard: SimNode | undefined;

  constructor(cluster: SimCluster) {
    this.#cluster = cluster;
    this.random = cluster.world.random.fork("nemesis");
    this.#kinds = [...cluster.plan.faults].filter((kind) => !CONTINUOUS_FAULTS.includes(kind));
    this.#joinFaults = new JoinFaults(cluster, this);
    this.#recordRot = new RecordRot(cluster, this);
    if (cluster.plan.faults.has("interrupt")) interruptTasks(cluster, this);
  }

  /** Starts the members, and then the faults. */
  start(): void {
    const cluster = this.#cluster;
    const { faults } = cluster.plan;
    const late = faults.has("lateStart") ? this.random.pick(cluster.nodes) : undefined;
    for (const node of cluster.nodes) if (node !== late) cluster.start(node);
    if (late !== undefined) this.#startLate(late);
    for (const kind of CONTINUOUS_FAULTS) {
      if (kind !== "interrupt" && faults.has(kind)) cluster.count(`fault ${kind}`);
    }
    if (this.#kinds.length > 0) this.#scheduleNext();
    if (faults.has("laggard")) this.#startLaggard();
  }

  get hasEnded(): boolean {
    return this.#isStopped;
  }

  /** Stops injecting faults. Faults that are already active are not cleared. */
  end(): void {
    this.#isStopped = true;
    for (const task of this.#pending) task();
  }

  /** Runs `task` after a delay, or when the faults end if that is sooner. */
  eventually(ms: number, task: () => void): void {
    this.#pending.add(task);
    this.later(ms, () => {
      this.#pending.delete(task);
      task();
    });
  }

  #scheduleNext(): void {
    const ms = this.random.between(0, 2 * this.#cluster.plan.faultEveryMs);
    this.later(ms, () => {
      this.#inject(this.random.pick(this.#kinds));
      this.#scheduleNext();
    });
  }

  /** Runs `task` after a delay, unless the faults have ended by then. */
  later(ms: number, task: () => void): void {
    this.#cluster.world.schedule.after(ms, () => {
      if (!this.#isStopped) task();
    });
  }

  #durationMs(usualRange: readonly [number, number]): number {
    return this.random.between(...(this.#cluster.plan.faultMs ?? usualRange));
  }

  #inject(kind: FaultKind): void {
    const cluster = this.#cluster;
    const random = this.random;
    const up = cluster.upNodes;
    if (up.length === 0) return;
    // Bias toward the leader, whose failures exercise the most code.
    const leader = cluster.leader;
    const node = leader !== undefined && random.oneIn(2) ? leader : random.pick(up);
    cluster.trace.add(`fault ${kind} m${node.number}`);
    if (this.#perform(kind, node)) cluster.count(`fault ${kind}`);
  }

  /** Returns false if the fault is not possible in the cluster's current state. */
  #perform(kind: FaultKind, node: SimNode): boolean {
    const cluster = this.#cluster;
    const random = this.random;
    switch (kind) {
      case "crash":
        node.crash();
        this.restartLater(node);
        break;
      case "crashAll":
        if (random.oneIn(4)) this.#crashAll();
        break;
      case "kill":
        node.kill();
        this.restartLater(node);
        break;
      case "stop":
        node.stop(() => this.restartLater(node));
        break;
      case "pause":
        node.machine.pause(this.#durationMs(random.pick(OUTAGE_MS)));
        break;
      case "pauseIsolated":
        this.#pauseIsolated(node);
        break;
      case "skew":
        node.machine.setWallSkew(random.between(-100_000, 100_000));
        break;
      case "slowDisk":
        this.#slowDown(node);
        break;
      case "slowDisks":
        for (const target of cluster.upNodes) this.#slowDown(target);
        break;
      case "hungDisk":
        this.#hangDisk(node);
        break;
      case "slowMember":
        this.#slowDownLoop(node);
        break;
      case "starvation":
        this.#starve(node);
        break;
      case "diskFull":
      case "diskError":
        this.#breakDisk(node, kind);
        break;
      case "bitRot":
        return this.#injectBitRot(node) || this.#recordRot.inject(node);
      case "corruption":
        return this.#corrupt(node);
      case "historyRot":
        return revertCorruptedHistory(cluster, node, this);
      case "divergence":
        return cluster.divergence.inject(node, this);
      case "removalDuringRepair":
        return removeDuringRepair(cluster, node, this);
      case "targetFull":
        cluster.backupTarget.fill(cluster, node, this);
        break;
      case "targetEmptied":
        cluster.backupTarget.empty(cluster, node);
        break;
      case "wipe":
      case "lateMount":
      case "clone":
      case "deadLearner":
        return this.#joinFaults[kind](node);
      default:
        this.#cut(kind, node);
    }
    return true;
  }

  /**
   * Starts a member for the first time when the others are already running. Often, a second member
   * fails just before, so that these two meet only when the faults have ended. A third one, which
   * has seen both, may then fail permanently.
   */
  #startLate(late: SimNode): void {
    const cluster = this.#cluster;
    const { random } = this;
    this.later(random.between(1000, 2500), () => {
      const [absent, witness] = cluster.upNodes;
      if (witness !== undefined && random.oneIn(2)) {
        absent!.kill();
        if (random.oneIn(2)) this.later(1000, () => this.#failPermanently(witness));
      }
      this.#restart(late);
    });
  }

  #failPermanently(node: SimNode): void {
    const cluster = this.#cluster;
    if (cluster.plan.operations.includes("members") || !cluster.toleratesFailureOf(node)) return;
    node.crash();
    node.staysDown = true;
  }

  /** With "halves", a site with network storage may lose its disks and its links together. */
  #hangDisk(node: SimNode): void {
    const { nodes, plan, world } = this.#cluster;
    const isSiteLost = plan.faults.has("halves") && this.random.oneIn(2);
    const site = new Set([node.machine, (isSiteLost ? this.random.pick(nodes) : node).machine]);
    const inside = [...site].map(({ id }) => id);
    const outside = nodes.map(({ machine }) => machine.id).filter((id) => !inside.includes(id));
    for (const { disk } of site) disk.hang();
    // The delay lets the followers start a write, during which they keep their leader.
    if (isSiteLost) this.later(100, () => world.network.partition(inside, outside));
    this.eventually(100 + this.#durationMs(this.random.pick(OUTAGE_MS)), () => {
      for (const { disk } of site) disk.resume();
      if (isSiteLost) world.network.heal();
    });
  }

  #crashAll(): void {
    for (const node of this.#cluster.upNodes) {
      node.crash();
      this.restartLater(node);
    }
  }

  restartLater(node: SimNode): void {
    this.later(this.#durationMs(this.random.pick(DOWN_MS)), () => this.#restart(node));
  }

  #restart(node: SimNode): void {
    const cluster = this.#cluster;
    if (node.isUp || node.staysDown) return;
    if (cluster.start(node)) return;
    // Startup hit an injected disk error. Clear the remaining faults and retry.
    node.machine.disk.clearFaults();
    this.later(RETRY_START_MS, () => this.#restart(node));
  }

  /**
   * Pauses a member and keeps it partitioned for a while after it resumes. A leader then serves
   * clients without knowing that it has been replaced. A partition alone rarely has that effect,
   * because the leader steps down at about the time when its successor is elected.
   */
  #pauseIsolated({ machine }: SimNode): void {
    const { plan, trace, world } = this.#cluster;
    const electionMs = plan.options.electionMs!;
    const pauseMs = this.random.between(2 * electionMs, 4 * electionMs);
    machine.pause(pauseMs);
    world.network.isolate(machine.id);
    this.later(pauseMs + electionMs, () => {
      trace.add("heal");
      world.network.heal();
    });
  }

  #slowDown(node: SimNode): void {
    const { disk } = node.machine;
    disk.syncMs = [20, this.random.pick(SLOW_SYNC_MS)];
    this.later(this.#durationMs([100, 5000]), () => {
      const { syncMs, laggardSyncMs } = this.#cluster.plan;
      disk.syncMs = node === this.#laggard ? laggardSyncMs : syncMs;
    });
  }

  #starve({ machine: { clock } }: SimNode): void {
    clock.starve(this.random.pick(DUTY_CYCLES));
    this.eventually(this.#durationMs(this.random.pick(OUTAGE_MS)), () => clock.starve(undefined));
  }

  /** Simulates an overloaded member by making each event-loop iteration slow. */
  #slowDownLoop({ machine }: SimNode): void {
    const { clock } = machine;
    clock.loopIterationMs = this.random.pick(SLOW_ITERATION_MS);
    this.later(this.#durationMs([500, 8000]), () => {
      clock.loopIterationMs = 0;
    });
  }

  /**
   * Makes one member lag for the rest of the run. It keeps taking local snapshots, and when it
   * needs entries that were dropped in transit, the leader has already compacted them.
   */
  #startLaggard(): void {
    const { nodes, plan, world } = this.#cluster;
    const node = this.random.pick(nodes);
    world.network.faults = { ...plan.network, lossOneIn: Infinity };
    this.later(LAG_FROM_MS, () => {
      this.#laggard = node;
      world.network.faults = { ...plan.network };
      node.machine.disk.syncMs = plan.laggardSyncMs;
    });
  }

  #breakDisk(node: SimNode, kind: "diskFull" | "diskError"): void {
    const random = this.random;
    const full: Operation[] = ["write", "write", "makeDirectory"];
    const failing: Operation[] = [
      ...(["write", "sync", "sync", "rename", "syncDirectory", "open"] as const),
      ...(["remove", "list", "truncate"] as const),
    ];
    const operation = random.pick(kind === "diskFull" ? full : failing);
    const { disk } = node.machine;
    disk.failAt(
      operation,
      1 + random.below(CALLS_UNTIL_FAULT),
      kind === "diskFull" ? "ENOSPC" : "EIO",
    );
    this.#cluster.faultyDisks.add(node);
    const { generation } = node;
    // Act as the operator: restart the member after the disk error has made it exit.
    const poll = (): void => {
      if (node.generation === generation && node.isUp) this.later(200, poll);
      else if (!node.isUp) this.#restart(node);
    };
    this.later(200, poll);
  }

  /** Runs at most once, and only if a majority remains, because the member may not recover. */
  #injectBitRot(node: SimNode): boolean {
    const cluster = this.#cluster;
    if (this.#hasRotted || !cluster.toleratesFailureOf(node)) return false;
    this.#hasRotted = true;
    node.crash();
    const canRestart = flipSomeBit(node, this.random, cluster);
    if (canRestart) this.restartLater(node);
    else node.staysDown = true;
    return true;
  }

  #corrupt(preferred: SimNode): boolean {
    const cluster = this.#cluster;
    const node = cluster.chooseVictim(preferred);
    if (node === undefined || !node.isReady || node.member!.status.isQuarantined) return false;
    if (node.mayHaveLaterPages) return false;
    cluster.corrupted = node;
    const isLive = this.random.oneIn(2);
    if (!isLive) {
      node.kill();
      this.restartLater(node);
    }
    corruptDatabase(node, this.random, cluster, isLive);
    return true;
  }

  #cut(kind: FaultKind, node: SimNode): void {
    const { network } = this.#cluster.world;
    const random = this.random;
    const self = node.machine.id;
    const others = this.#cluster.nodes.map(({ machine }) => machine.id).filter((id) => id !== self);
    if (others.length === 0) return;
    const subset = others.filter(() => random.oneIn(2));
    const rest = others.filter((id) => !subset.includes(id));
    switch (kind) {
      case "isolate":
        network.partition([self], others);
        break;
      case "halves":
        network.partition([self, ...subset], rest);
        break;
      case "bridge":
        // Both sides can reach `self`, but not each other.
        network.partition(subset, rest);
        break;
      case "oneWay":
        for (const id of subset) {
          if (random.oneIn(2)) network.cut(self, id);
          else network.cut(id, self);
        }
        break;
      case "smallPackets":
        for (const id of random.oneIn(2) ? others : subset) {
          network.degrade(self, id, { maxBytes: random.pick([150, 1400]) });
        }
        break;
      case "lossyLink":
        for (const id of subset) {
          network.degrade(self, id, { lossRatio: random.between(0.05, 0.5) });
          network.degrade(id, self, { lossRatio: random.between(0, 0.5) });
        }
        break;
      default:
        for (const id of subset) {
          network.clog(self, id, random.between(50, 2000), random.between(100, 5000));
        }
        return;
    }
    this.later(this.#durationMs(random.pick(OUTAGE_MS)), () => {
      this.#cluster.trace.add("heal");
      network.heal();
    });
  }
}
