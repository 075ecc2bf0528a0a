// The faults that --auto-join must handle: wiped, late-mounted, cloned and moved disks, and a
// learner that dies while it joins. Property: after `etcd init`, no second cluster forms, every
// host becomes a voter again without an operator, and auto-join deletes no data.
//
// ../auto-join/ covers what the reference model cannot: bootstrap races, and losing a majority.

import { EVICTED_NAME } from "../../../src/additions/auto-join/evicted-data.ts";
import { InitRun } from "../auto-join/init-run.ts";
import type { SimCluster } from "./cluster.ts";
import type { Nemesis } from "./nemesis.ts";
import type { SimNode } from "./sim-node.ts";
import { require } from "./violation.ts";

/** Hosts that are not in `SimCluster.nodes`. */
const CLONE_NUMBER = 100;
const DOOMED_LEARNER_NUMBER = 101;
/** From too short to reach a peer, to long enough to become a voter under a new ID. */
const UNMOUNTED_MS: readonly number[] = [100, 2000, 15_000];

export class JoinFaults {
  readonly #cluster: SimCluster;
  readonly #nemesis: Nemesis;
  #initRun: InitRun | undefined;
  #isUnmounted = false;
  #hasAddedLearner = false;

  constructor(cluster: SimCluster, nemesis: Nemesis) {
    this.#cluster = cluster;
    this.#nemesis = nemesis;
    if (cluster.plan.features.has("autoJoin")) this.#init();
  }

  /** Runs `etcd init`, and repeats it if it fails. */
  #init(): void {
    const { world } = this.#cluster;
    this.#initRun = new InitRun(world, {
      flags: this.#cluster.optionsFor(1),
      onOutcome: ({ kind }) => {
        if (kind === "failed") world.schedule.after(0, () => this.#init());
      },
    });
  }

  wipe(preferred: SimNode): boolean {
    const node = this.#isUnmounted ? undefined : this.#cluster.chooseVictim(preferred);
    if (node === undefined) return false;
    node.crash();
    node.machine.disk.mount();
    node.remountedId = undefined;
    this.#nemesis.restartLater(node);
    return true;
  }

  /** Starts the victim once with an empty data directory, and then with its intact volume. */
  lateMount(preferred: SimNode): boolean {
    const cluster = this.#cluster;
    const { random } = this.#nemesis;
    if (random.oneIn(3) && this.#mountAllLate()) return true;
    const node = this.#isUnmounted ? undefined : cluster.chooseVictim(preferred);
    if (node?.isReady !== true) return false;
    this.#isUnmounted = true;
    const {
      memberId,
      machine: { disk },
    } = node;
    const volume = disk.image();
    node.crash();
    disk.mount();
    cluster.start(node);
    this.#nemesis.eventually(random.between(0, random.pick(UNMOUNTED_MS)), () => {
      cluster.trace.add(`mount the volume of m${node.number}`);
      this.#isUnmounted = false;
      node.kill();
      disk.mount(volume);
      node.remountedId = memberId;
      this.#nemesis.restartLater(node);
    });
    return true;
  }

  /** After a power cut, all members start before their volumes are mounted. They must wait. */
  #mountAllLate(): boolean {
    const cluster = this.#cluster;
    const { nodes } = cluster;
    const { random } = this.#nemesis;
    const areAllServing = nodes.every(({ isReady, options }) => isReady && options.autoJoin);
    if (this.#isUnmounted || this.#initRun?.isRunning || !areAllServing) return false;
    if (cluster.plan.operations.includes("members") || this.#hasAddedLearner) return false;
    this.#isUnmounted = true;
    cluster.trace.add("unmount all volumes");
    cluster.count("fault all volumes late");
    const volumes = nodes.map((node) => {
      node.crash();
      const volume = node.machine.disk.image();
      node.machine.disk.mount();
      return volume;
    });
    for (const node of nodes) cluster.start(node);
    this.#nemesis.eventually(random.between(0, random.pick(UNMOUNTED_MS)), () => {
      cluster.trace.add("mount all volumes");
      this.#isUnmounted = false;
      nodes.forEach((node, at) => {
        require(!node.isUp, "there is never a second cluster", () => `m${node.number} started`);
        node.kill();
        node.machine.disk.mount(volumes[at]);
        this.#nemesis.restartLater(node);
      });
    });
    return true;
  }

  /**
   * Starts a new host from an image of a member's disk. It must refuse to start. Sometimes the
   * member then moves to such an image itself.
   */
  clone(source: SimNode): boolean {
    if (!source.isReady || source.options.autoJoin === undefined) return false;
    const cluster = this.#cluster;
    const clone = cluster.newNode(CLONE_NUMBER, cluster.optionsFor(CLONE_NUMBER));
    clone.machine.disk.mount(source.machine.disk.image());
    // An image of a corrupted database is corrupted too, and startup may notice that first.
    const { corrupted } = cluster;
    if (source === corrupted) cluster.corrupted = clone;
    try {
      clone.start();
    } catch (error) {
      if (!/belongs to the member/.test(`${error}`)) throw error;
    }
    cluster.corrupted = corrupted;
    // If the image was of an evicted member, the clone is now asking to join as a new member.
    const { isUp } = clone;
    clone.kill();
    require(!isUp, "a data directory belongs to one host", () =>
      `a clone of m${source.number} started`);
    if (this.#nemesis.random.oneIn(2)) {
      source.crash();
      source.machine.disk.mount(source.machine.disk.image());
      this.#nemesis.restartLater(source);
    }
    return true;
  }

  /** A new host joins and dies before it is promoted. Then another host has to join. */
  deadLearner(): boolean {
    const cluster = this.#cluster;
    const nemesis = this.#nemesis;
    // A cluster with a failed member does not accept additional ones.
    const hasFailed = cluster.nodes.some(({ staysDown }) => staysDown);
    if (this.#hasAddedLearner || this.#isUnmounted || hasFailed) return false;
    this.#hasAddedLearner = true;
    const doomed = cluster.newNode(
      DOOMED_LEARNER_NUMBER,
      cluster.optionsFor(DOOMED_LEARNER_NUMBER),
    );
    const next = cluster.addNode(cluster.optionsFor(cluster.nodes.length + 1));
    const die = (): void => {
      doomed.staysDown = true;
      doomed.crash();
      nemesis.restartLater(next);
    };
    cluster.events.on(nemesis.random.pick(["opened", "ready"] as const), (node: SimNode) => {
      if (node === doomed) cluster.world.schedule.after(0, die);
    });
    nemesis.eventually(cluster.plan.durationMs, die);
    doomed.machine.disk.mount();
    cluster.start(doomed);
    return true;
  }
}

/** Waits until every host that has not failed permanently is a voter. */
export function awaitJoined(cluster: SimCluster, limitMs: number): void {
  const { plan } = cluster;
  if (!plan.features.has("autoJoin") || plan.operations.includes("members")) return;
  const isJoining = ({ staysDown, isReady, memberId }: SimNode): boolean =>
    !staysDown &&
    !(isReady && cluster.leader?.member?.state.members.find(memberId!)?.isLearner === false);
  const haveJoined = cluster.runUntil(() => !cluster.nodes.some(isJoining), limitMs);
  require(haveJoined, "every host joins without an operator", () =>
    cluster.nodes
      .filter(isJoining)
      .map(({ number, waitReason }) => `m${number} ${waitReason ?? ""}`)
      .join("; "));
  for (const { number, remountedId, memberId, machine, options } of cluster.upNodes) {
    if (remountedId === undefined || remountedId === memberId) continue;
    const isKept = machine.disk.list(options.dataDir).some((name) => EVICTED_NAME.test(name));
    require(isKept, "auto-join deletes no data", () => `m${number} has lost its earlier data`);
  }
}
