// Simulated hosts that all run with --auto-join and the same configuration, and the invariants that
// must hold whatever happens to them. Violations are collected, so that one does not mask another.

import { type Logger, silentLogger } from "../../../src/base/log.ts";
import type { PeerRequest } from "../../../src/io/io.ts";
import { type Task, TaskScope } from "../../../src/io/task.ts";
import { openMember } from "../../../src/server/bootstrap/open-member.ts";
import type { Member } from "../../../src/server/member/member.ts";
import type { AutoJoinOptions, MemberOptions } from "../../../src/server/options.ts";
import { RangeResult, range } from "../../../src/state/range/range.ts";
import { memberPaths } from "../../../src/storage/data-dir.ts";
import { hasWal } from "../../../src/storage/wal/segment.ts";
import type { Message } from "../../../src/wire/generated/messages/raft.ts";
import {
  encodePutRequest,
  encodeRangeRequest,
} from "../../../src/wire/generated/messages/rpc-kv.ts";
import { RequestField } from "../../../src/wire/internal-raft-request.ts";
import { RangeView, viewRange } from "../../../src/wire/kv-requests.ts";
import { RaftSafety } from "../cluster/raft-safety.ts";
import { Violation } from "../cluster/violation.ts";
import { memberOptions } from "../member-options.ts";
import { urlOf } from "../sim-network.ts";
import { type SimMachine, SimWorld } from "../world.ts";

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

export class Host {
  readonly machine: SimMachine;
  options: MemberOptions;
  isUp = false;
  /** Undefined while the host is down or waiting to join. */
  member: Member | undefined;
  /** The cluster of the WAL on this host's disk. */
  clusterId: bigint | undefined;
  /** Identifies the visible log. It changes when the log is wiped, hidden or set aside. */
  logNumber = 0;
  /** False while the data directory is the bare mount point of the host's volume. */
  isMounted = true;
  waitReason = "";
  #logCount = 0;
  #hidden: Pick<Host, "clusterId" | "logNumber"> = { clusterId: undefined, logNumber: -1 };

  constructor(machine: SimMachine, options: MemberOptions) {
    this.machine = machine;
    this.options = options;
    // Garbled writes are excluded, because they count as corruption.
    machine.disk.fates = ["kept", "lost", "torn"];
  }

  get hasWal(): boolean {
    return hasWal(this.machine.disk, memberPaths(this.options).wal);
  }

  /** Reports whether this host is running and lists the running member of `other` as a voter. */
  seesAsVoter(other: Host): boolean {
    return this.member?.members.find(other.member?.id ?? 0n)?.isLearner === false;
  }

  crash(): void {
    this.#clearProcess();
    this.machine.crash();
  }

  kill(): void {
    this.#clearProcess();
    this.machine.kill();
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

  configureAutoJoin(changes: Partial<AutoJoinOptions>): void {
    this.options = { ...this.options, autoJoin: { ...this.options.autoJoin!, ...changes } };
  }

  #clearProcess(): void {
    this.isUp = false;
    this.member = undefined;
    this.waitReason = "";
  }
}

export class JoinCluster {
  readonly world: SimWorld;
  /** The founders come first, starting with the coordinator. */
  readonly hosts: readonly Host[];
  /** The details of the last violation of each rule. */
  readonly violations: Map<string, string> = new Map();
  /** The keys of the acknowledged writes, and the cluster that acknowledged each. */
  readonly acknowledged: Map<string, bigint> = new Map();
  /** The requests of empty members that can change state, for replaying them later. */
  readonly sentRequests: { readonly url: string; readonly request: PeerRequest }[] = [];
  loggerOf: (host: Host) => Logger = () => silentLogger;
  /** How often a member has restarted to join again after an eviction. */
  rejoinCount = 0;
  /** The IDs whose data has been unmounted. Auto-join may evict only these, and learners. */
  readonly #unmountedIds = new Set<bigint>();
  /** The IDs that have sent a Raft message while they knew themselves to be voters. */
  readonly #voterIds = new Set<bigint>();
  readonly #idsByLog = new Map<string, bigint>();
  /** The log with which each member ID has sent a Raft message. */
  readonly #logIdentities = new Map<bigint, string>();
  readonly #raftSafety = new Map<bigint, RaftSafety>();
  #writeCount = 0;

  constructor(seed: number, founders: number, others = 0, options: Partial<MemberOptions> = {}) {
    this.world = new SimWorld(seed);
    const ids = Array.from({ length: founders + others }, (_, at) => BigInt(at + 1));
    const initialCluster = new Map(ids.slice(0, founders).map((id) => [`m${id}`, [urlOf(id)]]));
    const common = { initialCluster, ...options };
    this.hosts = ids.map((id) => {
      const autoJoin = { secret: "the shared secret", peerUrls: [urlOf(id)], mayBootstrap: true };
      const own = { name: `m${id}`, clientUrls: [`http://m${id}:2379`], autoJoin };
      return new Host(this.world.machine(id), memberOptions({ ...common, ...own }));
    });
    this.world.network.onSent = (message) => this.#checkSent(message);
  }

  /** Starts a process as daemon/start.ts does. */
  start(host: Host): void {
    const io = host.machine.start();
    const sendRequest = io.network.request.bind(io.network);
    io.network.request = (url, request, done) => {
      if (/prepare|admit/.test(request.path)) this.sentRequests.push({ url, request });
      sendRequest(url, request, done);
    };
    const opening = openMember({
      io,
      log: this.loggerOf(host),
      options: host.options,
      onFatal: (error) => {
        throw error;
      },
      flushResponses: () => {},
      onWaiting: (reason) => {
        host.waitReason = reason ?? "";
      },
      onReady: () => {},
      onRemoved: () => {
        this.violations.set(Rule.NoRemoval, host.options.name);
        host.kill();
      },
      onRestart: () => {
        this.rejoinCount++;
        const { id } = host.member!;
        if (!this.#unmountedIds.has(id) && this.#voterIds.has(id)) {
          this.violations.set(Rule.NoRemoval, host.options.name);
        }
        host.member!.stop(() => {
          host.kill();
          this.start(host);
        });
      },
    });
    const onOpened = (member: Member): void => this.#onOpened(host, member);
    function* run(): Task {
      const member = yield* opening;
      onOpened(member);
      member.start();
    }
    host.isUp = true;
    new TaskScope().spawn("startup", run());
  }

  /** Cuts a host's power, and mounts or unmounts its volume. */
  rebootAndToggleMount(host: Host): void {
    host.crash();
    const id = this.#idsByLog.get(logName(host));
    if (id !== undefined) this.#unmountedIds.add(id);
    host.toggleMount();
  }

  startAll(): void {
    for (const host of this.hosts) if (!host.isUp) this.start(host);
  }

  /** Proposes a put of a new key, and returns the key. */
  write({ admission, clusterId }: Member): string {
    const key = `key${this.#writeCount++}`;
    const body = encodePutRequest({ key: Buffer.from(key) });
    admission.writeInternal(RequestField.Put, body, {
      settle: ({ error }) => {
        if (error === null) this.acknowledged.set(key, clusterId);
      },
      fail: () => {},
    });
    return key;
  }

  /** Runs until the voters are exactly the hosts that are up. Returns false after a timeout. */
  awaitHealed(): boolean {
    const up = this.hosts.filter(({ isUp }) => isUp);
    const isComplete = (host: Host): boolean =>
      host.member?.members.all().length === up.length &&
      host.member.status.raftStatus().lead !== 0n &&
      up.every((other) => host.seesAsVoter(other));
    for (const endMs = this.world.nowMs + HEAL_LIMIT_MS; this.world.nowMs < endMs; ) {
      if (up.every(isComplete)) return true;
      this.world.runFor(500);
    }
    return false;
  }

  /**
   * Writes through every member, and checks that each member that commits its write also has the
   * earlier writes that match `isRequired`. Returns the number of members that committed.
   */
  checkWrites(isRequired: (member: Member, clusterId: bigint) => boolean = () => true): number {
    const earlier = [...this.acknowledged];
    const members = this.hosts.flatMap(({ member }) => member ?? []);
    const keys = members.map((member) => this.write(member));
    this.world.runUntil(() => keys.every((key) => this.acknowledged.has(key)), 5000);
    const committed = members.filter((_, at) => this.acknowledged.has(keys[at]!));
    for (const member of committed) {
      const lost = earlier.find(([key, id]) => isRequired(member, id) && !hasKey(member, key));
      if (lost !== undefined) {
        this.violations.set(Rule.NoLostWrite, `${member.options.name} lacks ${lost[0]}`);
      }
    }
    return committed.length;
  }

  #onOpened(host: Host, member: Member): void {
    const { id, clusterId } = member;
    host.member = member;
    host.clusterId = clusterId;
    // A new ID on a directory that was not wiped means that the old log was set aside.
    if ((this.#idsByLog.get(logName(host)) ?? id) !== id) host.beginLog();
    this.#idsByLog.set(logName(host), id);
    const rival = this.hosts.find((other) => (other.clusterId ?? clusterId) !== clusterId);
    if (rival !== undefined) {
      this.violations.set(Rule.OneCluster, `${host.options.name} and ${rival.options.name}`);
    }
    if (!this.#raftSafety.has(clusterId)) this.#raftSafety.set(clusterId, new RaftSafety());
    this.#raftSafety.get(clusterId)!.started(id);
  }

  #checkSent(message: Message): void {
    const host = this.hosts.find(({ member }) => member?.id === message.from);
    if (host === undefined) return;
    if (host.seesAsVoter(host)) this.#voterIds.add(message.from);
    const log = logName(host);
    if ((this.#logIdentities.get(message.from) ?? log) !== log)
      this.violations.set(Rule.OneLogPerId, log);
    this.#logIdentities.set(message.from, log);
    try {
      this.#raftSafety.get(host.clusterId!)!.sent(message);
    } catch (error) {
      if (!(error instanceof Violation)) throw error;
      this.violations.set(error.rule, error.message);
    }
  }
}

function logName({ machine, logNumber }: Host): string {
  return `m${machine.id}/${logNumber}`;
}

function hasKey({ mvcc }: Member, key: string): boolean {
  const request = encodeRangeRequest({ key: Buffer.from(key) });
  const view = new RangeView();
  viewRange(request, 0, request.length, view);
  const result = new RangeResult();
  return range(mvcc, request, view, result) === null && result.kvs.views().length === 1;
}
