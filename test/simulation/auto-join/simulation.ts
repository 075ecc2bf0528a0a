// One random run: hosts with --auto-join start in any order under a write load, while disks are
// wiped, cloned, moved or mounted late, processes crash or pause, and the network is cut, delays
// messages or replays requests. An operator runs `etcd init`, which is interrupted too, until the
// cluster has served clients.
//
// In most runs a majority always keeps its data, and the cluster must heal and have every
// acknowledged write. The other runs wipe any number of disks. Their cluster may stay unavailable,
// but all other invariants must still hold.

import { memberPaths } from "../../../src/storage/data-dir.ts";
import { type Host, Rule } from "../features/auto-join.ts";
import { SimRandom } from "../sim-random.ts";
import { TestCluster } from "../test-cluster.ts";

/** The number of founders, and of hosts that are not listed in --initial-cluster. */
const SHAPES = [
  [1, 2],
  [2, 0],
  [2, 1],
  [3, 0],
  [3, 0],
  [3, 0],
  [3, 0],
  [3, 2],
  [1, 4],
  [5, 0],
] as const;
const FAULT_PHASE_MS = 70_000;
/** The longest pause between two faults, chosen per run. */
const FAULT_GAPS_MS = [1500, 4000, 8000];
const WRITE_INTERVAL_MS = 400;
/** Joining and opening an empty data directory takes fewer disk operations than this. */
const STARTUP_DISK_OPERATIONS = 90;
const REPLAYING_MACHINE = 201n;

export class JoinSimulation {
  readonly cluster: TestCluster;
  readonly #random: SimRandom;
  readonly #founders: readonly Host[];
  readonly #keepsMajority: boolean;
  readonly #hasLateMounts: boolean;
  /** Hosts that the others know as voters. Initially these are the founders. */
  readonly #intact: Set<Host>;
  /** Hosts that were wiped and whose old ID may still count toward the quorum. */
  readonly #wiped = new Set<Host>();
  /** For each new voter's ID, a log index that is at or after its promotion. */
  readonly #promotionIndexes = new Map<bigint, number>();
  /** The first cluster that has served clients. There must never be another. */
  #clusterId: bigint | undefined;

  constructor(seed: number) {
    this.#random = new SimRandom(`auto-join ${seed}`);
    const [founders, others] = this.#pick(SHAPES);
    // With a short log, learners catch up from a snapshot.
    const options = this.#random.oneIn(2) ? { snapshotCount: 20, snapshotCatchupEntries: 5 } : {};
    const maxLearners = this.#pick([1, 1, 2]);
    this.cluster = new TestCluster({
      seed,
      size: founders,
      autoJoin: { spareHosts: others },
      options: { ...options, maxLearners, maxSnapshots: 2, maxWals: 2 },
    });
    this.cluster.checks.failsTest = false;
    this.cluster.world.network.faults.delayMs = [0.1, this.#pick([0.3, 20, 100])];
    this.#founders = this.cluster.autoJoin.hosts.slice(0, founders);
    this.#intact = new Set(this.#founders);
    this.#keepsMajority = !this.#random.oneIn(4);
    this.#hasLateMounts = this.#keepsMajority && this.#random.oneIn(2);
  }

  /** Returns the violations by rule. */
  run(): ReadonlyMap<string, string> {
    const { world, autoJoin, checks } = this.cluster;
    const { hosts } = autoJoin;
    const { violations } = checks;
    const maxGapMs = this.#pick(FAULT_GAPS_MS);
    // `#operate` starts runs that can be interrupted.
    autoJoin.initRun.interrupt();
    for (const host of hosts) this.#startLater(host);
    for (let faultAtMs = 0; world.nowMs < FAULT_PHASE_MS; ) {
      this.#runFor(this.#random.between(0, WRITE_INTERVAL_MS));
      this.#operate();
      this.#recordReplacements();
      const { member } = this.#pick(hosts);
      if (member !== undefined) this.#survivePowerLoss(() => autoJoin.write(member));
      if (world.nowMs < faultAtMs) continue;
      this.#injectFault();
      faultAtMs = world.nowMs + this.#random.between(0, maxGapMs);
    }
    world.network.heal();
    for (const { machine } of hosts) machine.disk.clearFaults();
    autoJoin.startAll();
    if (this.#clusterId === undefined) autoJoin.init();
    if (this.#keepsMajority) {
      let isHealed = autoJoin.awaitHealed();
      if (isHealed) {
        this.#replayEachRequest();
        isHealed = autoJoin.awaitHealed();
      }
      this.#recordReplacements();
      // Try three times, because delayed messages can still cause an election that drops the
      // writes.
      const isWritable = [1, 2, 3].some(() => autoJoin.checkWrites() === hosts.length);
      if (!isHealed || !isWritable) {
        violations.set(Rule.Heals, hosts.map(({ waitReason }) => waitReason).join(" | "));
      }
    } else {
      world.runFor(20_000);
      this.#replayEachRequest();
      autoJoin.checkWrites();
    }
    this.#operate();
    return violations;
  }

  /** Repeats `etcd init` until there is a cluster, and then checks that it is the only one. */
  #operate(): void {
    const { autoJoin, checks } = this.cluster;
    const { hosts, initRun } = autoJoin;
    if (this.#clusterId === undefined) {
      this.#clusterId = hosts.find(({ node }) => node.isReady)?.clusterId;
      // A run that has requested nothing yet would be a new request. The other kind may continue.
      if (this.#clusterId !== undefined && !initRun.hasRequestedBootstrap) initRun.interrupt();
      if (this.#clusterId !== undefined) return;
      if (!initRun.isRunning) autoJoin.init({ onRequest: () => this.#mayInterruptInit() });
      return;
    }
    const rival = hosts.find(({ clusterId = this.#clusterId }) => clusterId !== this.#clusterId);
    if (rival !== undefined) checks.violations.set(Rule.OneCluster, rival.options.name);
  }

  /** Returns whether the current request is delivered. If not, it may still be replayed. */
  #mayInterruptInit(): boolean {
    if (!this.#random.oneIn(12)) return true;
    const { initRun } = this.cluster.autoJoin;
    this.cluster.world.schedule.after(0, () => initRun.interrupt());
    return this.#random.oneIn(2);
  }

  #injectFault(): void {
    const { world } = this.cluster;
    const { hosts } = this.cluster.autoJoin;
    const { network } = world;
    const random = this.#random;
    const host = this.#pick(hosts);
    const { id } = host.machine;
    const otherId = this.#pick(hosts).machine.id;
    const restart = (stop: () => void) => () => {
      stop();
      this.#startLater(host);
    };
    const wipe = restart(() => this.#wipeIfAllowed(host));
    const toggleMount = restart(() => this.#toggleMountIfAllowed(host));
    const heal = (): void => network.heal();
    this.#pick([
      ...[wipe, wipe, wipe, heal, heal, heal],
      () => {
        wipe();
        network.isolate(id);
      },
      ...(this.#hasLateMounts ? [toggleMount, toggleMount, toggleMount] : []),
      () => this.#wipeFounders(),
      () => this.#mountAllLate(),
      restart(() => this.#clone(this.#pick(hosts), host)),
      // The member moves to a copy of its disk.
      restart(() => host.swapDisk()()),
      () => this.#replayRequests(host),
      restart(() => host.crash()),
      restart(() => host.kill()),
      () => host.machine.pause(random.between(0, 5000)),
      () => network.isolate(id),
      () => network.cut(id, otherId),
      () => network.clog(id, otherId, this.#pick([500, 1500, 15_000]), random.between(0, 5000)),
    ])();
  }

  /** Wipes as many founders as this run allows, and hides them from the other hosts. */
  #wipeFounders(): void {
    const { world, autoJoin } = this.cluster;
    const ids = autoJoin.hosts.map(({ machine }) => machine.id);
    for (const host of this.#founders) {
      this.#wipeIfAllowed(host);
      this.#startLater(host);
    }
    const count = this.#founders.length;
    world.network.partition(ids.slice(0, count), ids.slice(count));
  }

  /** After a power cut, all hosts run without their volumes for a while. */
  #mountAllLate(): void {
    // Until then, `etcd init` may be running, and would rightly create a cluster.
    if (this.#clusterId === undefined) return;
    const { hosts } = this.cluster.autoJoin;
    const remounts = hosts.map((host) => host.swapDisk());
    for (const host of hosts) host.start();
    this.#runFor(this.#random.between(0, 4000));
    this.#replayRequests(this.#pick(hosts));
    this.#runFor(this.#random.between(0, 8000));
    this.#operate();
    for (const remount of remounts) remount();
    for (const host of hosts) this.#startLater(host);
  }

  /** Boots `target` once from an image of `source`, on which it must not run a member. */
  #clone(source: Host, target: Host): void {
    if (source === target || !source.node.isReady) return;
    const restore = target.swapDisk(source.machine.disk.image());
    try {
      target.start();
    } catch (error) {
      if (!/belongs to the member/.test(`${error}`)) throw error;
    }
    if (target.member !== undefined)
      this.cluster.checks.violations.set(Rule.OneLogPerId, `a clone of ${source.options.name}`);
    restore();
  }

  /** Delivers old join requests again, as if they had been delayed for arbitrarily long. */
  #replayRequests(sender: Host): void {
    const { world } = this.cluster;
    const { sentRequests } = this.cluster.autoJoin;
    for (let count = Math.min(5, sentRequests.length); count > 0; count--) {
      const { url, request } = this.#pick(sentRequests);
      world.network.networkOf(sender.machine.id)?.request(url, request, () => {});
    }
  }

  /**
   * Replays each distinct request. A stale admission can do harm only if it was never granted and
   * its host has become a voter under another ID, which the random replays rarely achieve.
   */
  #replayEachRequest(): void {
    const { world } = this.cluster;
    const { sentRequests } = this.cluster.autoJoin;
    const { network } = world.machine(REPLAYING_MACHINE).start();
    const distinct = new Map(sentRequests.map((sent) => [JSON.stringify(sent.request), sent]));
    for (const { url, request } of distinct.values()) {
      let isDone = false;
      network.request(url, request, () => {
        isDone = true;
      });
      this.cluster.until(() => isDone);
    }
    // An evicted member needs a moment to notice.
    world.runFor(3000);
  }

  #wipeIfAllowed(host: Host): void {
    if (!this.#tryLoseData(host)) return;
    const { snap, wal } = memberPaths(host.options);
    // Sometimes leave the identity file behind.
    host.wipe(this.#random.oneIn(3) ? [snap, wal] : undefined);
  }

  /** To the cluster, each change of the visible directory is the loss of a disk. */
  #toggleMountIfAllowed(host: Host): void {
    if (this.#clusterId === undefined || !this.#tryLoseData(host)) return;
    // The harness's own renames must not be interrupted.
    host.machine.disk.clearFaults();
    this.cluster.autoJoin.rebootAndToggleMount(host);
  }

  /** Records that `host` loses its data, unless this run has to spare it. */
  #tryLoseData(host: Host): boolean {
    const intactCount = this.#intact.size - Number(this.#intact.has(host));
    const wipedCount = this.#wiped.size + Number(!this.#wiped.has(host));
    if (this.#keepsMajority && wipedCount >= intactCount) return false;
    this.#intact.delete(host);
    this.#wiped.add(host);
    return true;
  }

  #recordReplacements(): void {
    const { hosts, proposedRemovals } = this.cluster.autoJoin;
    for (const host of hosts) {
      const voters = [host, ...this.#intact];
      if (!voters.every((other) => other.seesAsVoter(host))) continue;
      const { id, backend } = host.member!;
      if (proposedRemovals.has(id)) continue;
      // Raft does not sync the commit index, so a power cut can make a voter forget the promotion.
      const index = this.#promotionIndexes.get(id) ?? backend.appliedIndex;
      this.#promotionIndexes.set(id, index);
      if (voters.some(({ member }) => member!.backend.durableAppliedIndex < index)) continue;
      this.#intact.add(host);
      this.#wiped.delete(host);
    }
  }

  #startLater(host: Host): void {
    const { world } = this.cluster;
    world.schedule.after(this.#random.between(0, this.#pick([100, 3000, 8000])), () => {
      if (host.isUp) return;
      // Cut the power between two disk operations of the join or of the first startup.
      if (world.nowMs < FAULT_PHASE_MS && this.#random.oneIn(3)) {
        host.machine.disk.losePowerAt(1 + this.#random.below(STARTUP_DISK_OPERATIONS));
      }
      host.start();
    });
  }

  #runFor(durationMs: number): void {
    const { world } = this.cluster;
    const { hosts } = this.cluster.autoJoin;
    const hasLostPower = (): boolean => hosts.some(({ machine }) => machine.disk.hasLostPower);
    let isDone = false;
    world.schedule.after(durationMs, () => {
      isDone = true;
    });
    while (!isDone) this.#survivePowerLoss(() => world.runUntil(() => isDone || hasLostPower()));
  }

  /** Runs `task`, and restarts the hosts that lose power in it. */
  #survivePowerLoss(task: () => void): void {
    const deadHosts = (): Host[] =>
      this.cluster.autoJoin.hosts.filter(({ machine }) => machine.disk.hasLostPower);
    try {
      task();
    } catch (error) {
      if (deadHosts().length === 0) throw error;
    }
    for (const host of deadHosts()) {
      host.crash();
      this.#startLater(host);
    }
  }

  #pick<Item>(items: readonly Item[]): Item {
    return items[this.#random.below(items.length)]!;
  }
}
