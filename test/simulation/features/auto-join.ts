// Runs the hosts of a `TestCluster` with --auto-join and the same configuration, and checks the
// invariants that must hold whatever happens to them. As in a Helm installation, one `etcd init`
// waits for the founders from the start.

import type { FullMember } from "../../../src/additions/member.ts";
import type { PeerRequest } from "../../../src/io/io.ts";
import { confChangeOf } from "../../../src/server/conf-change.ts";
import type { AutoJoinOptions, MemberOptions } from "../../../src/server/options.ts";
import { memberPaths } from "../../../src/storage/data-dir.ts";
import { hasWal } from "../../../src/storage/wal/segment.ts";
import {
  ConfChangeType,
  EntryType,
  type Message,
} from "../../../src/wire/generated/messages/raft.ts";
import { encodePutRequest } from "../../../src/wire/generated/messages/rpc-kv.ts";
import { RequestField } from "../../../src/wire/internal-raft-request.ts";
import { InitRun, type InitRunOptions } from "../auto-join/init-run.ts";
import type { HostDeps, ProcessIo, SimNode } from "../cluster/sim-node.ts";
import { Violation } from "../cluster/violation.ts";
import { urlOf } from "../sim-network.ts";
import type { SimDirectoryNode } from "../sim-tree.ts";
import type { TestCluster } from "../test-cluster.ts";
import type { SimMachine } from "../world.ts";
import type { Feature } from "./feature.ts";

export const Rule = {
  OneCluster: "there is never a second cluster",
  OneLogPerId: "a member ID is never used with a second log",
  NoRemoval: "a voter that has always had its data is never removed",
  NoLostWrite: "no acknowledged write is lost",
  Heals: "the cluster heals when the faults stop",
} as const;

/** Enough for several members to be replaced one after another. */
const HEAL_LIMIT_MS = 120_000;

/** Where a host keeps the one of its two data directories that is not visible. */
const HIDDEN_PATH = "/hidden";

/** A node, and what is known about the data on its disk. */
export class Host {
  readonly node: SimNode;
  readonly machine: SimMachine;
  /** The cluster of the WAL on this host's disk. */
  clusterId: bigint | undefined;
  /** Identifies the visible log. It changes when the log is wiped, hidden or set aside. */
  logNumber = 0;
  /** False while the data directory is the bare mount point of the host's volume. */
  isMounted = true;
  readonly #cluster: TestCluster;
  #logCount = 0;
  #hidden: Pick<Host, "clusterId" | "logNumber"> = { clusterId: undefined, logNumber: -1 };

  constructor(cluster: TestCluster, at: number) {
    this.#cluster = cluster;
    this.node = cluster.node(at);
    this.machine = this.node.machine;
  }

  /** The options for the next startup. */
  get options(): MemberOptions {
    return this.#cluster.optionsOf(this.node.number);
  }

  set options(options: MemberOptions) {
    this.#cluster.configure(this.node.number, options);
  }

  get isUp(): boolean {
    return this.node.isRunning;
  }

  /** Undefined while the host is down or waiting to join. */
  get member(): FullMember | undefined {
    return this.node.member;
  }

  get waitReason(): string {
    return this.node.waitReason ?? "";
  }

  get hasWal(): boolean {
    return hasWal(this.machine.disk, memberPaths(this.options).wal);
  }

  /** Reports whether this host is running and lists the running member of `other` as a voter. */
  seesAsVoter(other: Host): boolean {
    return this.member?.state.members.find(other.member?.id ?? 0n)?.isLearner === false;
  }

  start(): void {
    this.#cluster.launch(this.node.number);
  }

  crash(): void {
    this.node.crash();
  }

  kill(): void {
    this.node.kill();
  }

  /** Cuts the power and deletes `paths`. Default: the whole data directory. */
  wipe(paths: readonly string[] = [this.options.dataDir]): void {
    const { disk } = this.machine;
    this.crash();
    for (const path of paths.filter((path) => disk.exists(path))) {
      disk.remove(path);
      disk.syncDirectory(path.slice(0, path.lastIndexOf("/")) || "/");
    }
    this.clusterId = undefined;
    this.beginLog();
  }

  beginLog(): void {
    this.logNumber = ++this.#logCount;
  }

  /** Mounts or unmounts the volume. The mount point keeps the files that were written to it. */
  toggleMount(): void {
    const { disk } = this.machine;
    const { dataDir } = this.options;
    for (const path of [dataDir, HIDDEN_PATH]) disk.makeDirectory(path);
    disk.rename(dataDir, "/swap");
    disk.rename(HIDDEN_PATH, dataDir);
    disk.rename("/swap", HIDDEN_PATH);
    disk.syncDirectory("/");
    const visible = { clusterId: this.clusterId, logNumber: this.logNumber };
    Object.assign(this, this.#hidden);
    this.#hidden = visible;
    this.isMounted = !this.isMounted;
  }

  /**
   * Cuts the power, and replaces the whole disk with `image`, by default an empty one. Returns a
   * function that cuts the power again and brings the original back.
   */
  swapDisk(image?: SimDirectoryNode): () => void {
    const { disk } = this.machine;
    const { clusterId, logNumber } = this;
    this.crash();
    const original = disk.image();
    disk.mount(image);
    this.clusterId = undefined;
    this.beginLog();
    return () => {
      this.crash();
      disk.mount(original);
      Object.assign(this, { clusterId, logNumber });
    };
  }

  configureAutoJoin(changes: Partial<AutoJoinOptions>): void {
    this.options = { ...this.options, autoJoin: { ...this.options.autoJoin!, ...changes } };
  }
}

export class AutoJoinFeature implements Feature {
  /** The founders come first. */
  readonly hosts: readonly Host[];
  /** The latest run of `etcd init`. */
  initRun: InitRun;
  /** The keys of the acknowledged writes. */
  readonly acknowledged: Set<string> = new Set();
  /** The join requests that can change state, for replaying them later. */
  readonly sentRequests: { readonly url: string; readonly request: PeerRequest }[] = [];
  /** The IDs whose removal has been proposed. It can commit long after their data is back. */
  readonly proposedRemovals: Set<bigint> = new Set();
  /** How often a member has restarted to join again after an eviction. */
  rejoinCount = 0;
  readonly #cluster: TestCluster;
  /** The IDs whose data has been unmounted. Auto-join may evict only these, and learners. */
  readonly #unmountedIds = new Set<bigint>();
  /** The IDs that have sent a Raft message while they knew themselves to be voters. */
  readonly #voterIds = new Set<bigint>();
  readonly #idsByLog = new Map<string, bigint>();
  /** The log with which each member ID has sent a Raft message. */
  readonly #logIdentities = new Map<bigint, string>();
  #writeCount = 0;

  constructor(cluster: TestCluster, spareHosts: number) {
    this.#cluster = cluster;
    this.hosts = Array.from({ length: cluster.size + spareHosts }, (_, index) => {
      const peerUrls = [urlOf(BigInt(index + 1))];
      const autoJoin = { secret: "the shared secret", peerUrls };
      cluster.configure(index + 1, { autoJoin });
      return new Host(cluster, index + 1);
    });
    this.initRun = this.init();
  }

  /** Starts `etcd init`, by default with the first host's flags. */
  init(options: Partial<InitRunOptions> = {}): InitRun {
    this.initRun = new InitRun(this.#cluster.world, {
      flags: this.hosts[0]!.options,
      ...options,
      onRequest: (url, request) => {
        this.#record(url, request);
        return options.onRequest?.(url, request) ?? true;
      },
    });
    return this.initRun;
  }

  /** Cuts a host's power, and mounts or unmounts its volume. */
  rebootAndToggleMount(host: Host): void {
    host.crash();
    const id = this.#idsByLog.get(logName(host));
    if (id !== undefined) this.#unmountedIds.add(id);
    host.toggleMount();
  }

  /** Starts the hosts that are down, including the spare ones. */
  startAll(): void {
    for (const host of this.hosts) if (!host.isUp) host.start();
  }

  /** Proposes a put of a new key, and returns the key. */
  write({ admission }: FullMember): string {
    const key = `key${this.#writeCount++}`;
    const body = encodePutRequest({ key: Buffer.from(key) });
    admission.chain.writeInternal(RequestField.Put, body, {
      settle: ({ error }) => {
        if (error === null) this.acknowledged.add(key);
      },
      fail: () => {},
    });
    return key;
  }

  /** Runs until the voters are exactly the hosts that are up. Returns false after a timeout. */
  awaitHealed(): boolean {
    const { world } = this.#cluster;
    const up = this.hosts.filter(({ isUp }) => isUp);
    const isComplete = (host: Host): boolean =>
      host.member?.state.members.all().length === up.length &&
      host.member.status.raftStatus().lead !== 0n &&
      up.every((other) => host.seesAsVoter(other));
    for (const endMs = world.nowMs + HEAL_LIMIT_MS; world.nowMs < endMs; ) {
      if (up.every(isComplete)) return true;
      world.runFor(500);
    }
    return false;
  }

  /**
   * Writes through every member, and checks that each member that commits its write also has the
   * earlier writes. Returns the number of members that committed.
   */
  checkWrites(): number {
    const earlier = [...this.acknowledged];
    const members = this.hosts.flatMap(({ member }) => member ?? []);
    const keys = members.map((member) => this.write(member));
    this.#cluster.world.runUntil(() => keys.every((key) => this.acknowledged.has(key)), 5000);
    const committed = members.filter((_, at) => this.acknowledged.has(keys[at]!));
    for (const member of committed) {
      const lost = earlier.find((key) => this.#cluster.read(member, key) === undefined);
      if (lost !== undefined) {
        this.#report(Rule.NoLostWrite, `${member.options.name} lacks ${lost}`);
      }
    }
    return committed.length;
  }

  // --- Feature

  depsFor(_: SimNode, { network }: ProcessIo): Partial<HostDeps> {
    const sendRequest = network.request.bind(network);
    network.request = (url, request, done) => {
      this.#record(url, request);
      sendRequest(url, request, done);
    };
    return {};
  }

  removed(node: SimNode): void {
    this.#report(Rule.NoRemoval, node.options.name);
  }

  restarting({ member, options }: SimNode): void {
    const { id, status } = member!;
    // A member also restarts to enter or leave quarantine.
    if (status.isQuarantined) return;
    this.rejoinCount++;
    if (!this.#unmountedIds.has(id) && this.#voterIds.has(id)) {
      this.#report(Rule.NoRemoval, options.name);
    }
  }

  opened(node: SimNode): void {
    const host = this.#hostOf(node);
    const { id, clusterId } = node.member!;
    host.clusterId = clusterId;
    // A new ID on a directory that was not wiped means that the old log was set aside.
    if ((this.#idsByLog.get(logName(host)) ?? id) !== id) host.beginLog();
    this.#idsByLog.set(logName(host), id);
    const rival = this.hosts.find((other) => (other.clusterId ?? clusterId) !== clusterId);
    if (rival !== undefined) {
      this.#report(Rule.OneCluster, `${host.options.name} and ${rival.options.name}`);
    }
  }

  sent(node: SimNode, message: Message): void {
    const host = this.#hostOf(node);
    if (host.seesAsVoter(host)) this.#voterIds.add(message.from);
    const log = logName(host);
    if ((this.#logIdentities.get(message.from) ?? log) !== log) this.#report(Rule.OneLogPerId, log);
    this.#logIdentities.set(message.from, log);
    for (const entry of message.entries.filter(({ type }) => type !== EntryType.EntryNormal)) {
      const { type, nodeId } = confChangeOf(entry);
      if (type === ConfChangeType.ConfChangeRemoveNode) this.proposedRemovals.add(nodeId);
    }
  }

  #record(url: string, request: PeerRequest): void {
    if (/prepare|bootstrap|admit/.test(request.path)) this.sentRequests.push({ url, request });
  }

  #hostOf({ number }: SimNode): Host {
    return this.hosts[number - 1]!;
  }

  #report(rule: string, detail: string): void {
    this.#cluster.checks.report(new Violation(rule, detail));
  }
}

function logName({ machine, logNumber }: Host): string {
  return `m${machine.id}/${logNumber}`;
}
