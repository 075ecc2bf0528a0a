// The simulated cluster for scripted tests. Its members start as in the daemon and in the random
// simulation (cluster/), and `SafetyChecks` watches them. Anything else is a feature, which is
// enabled by an option and then available as the property of the same name:
//
//   const cluster = TestCluster.started({ size: 3, archive: true, status: true });
//   cluster.archive.bucket.status = "down";
//   cluster.writeFor(60_000, cluster.leader!);
//   const { out } = await cluster.status.run();
//
// Members are numbered from 1, and a parameter named `at` is such a number.

import assert from "node:assert/strict";
import type { Audience } from "../../src/additions/health/redaction.ts";
import type { FullMember } from "../../src/additions/member.ts";
import { type Logger, silentLogger } from "../../src/base/log.ts";
import type { PeerError } from "../../src/io/peer-error.ts";
import type { Member } from "../../src/server/member/member.ts";
import type { MemberOptions } from "../../src/server/options.ts";
import type { Waiter } from "../../src/server/replication/proposals.ts";
import { RangeResult, range } from "../../src/state/range/range.ts";
import { validSnapshots } from "../../src/storage/wal/log-summary.ts";
import { decodeKeyValue } from "../../src/wire/generated/messages/kv.ts";
import type { HealthReport, Problem } from "../../src/wire/generated/messages/quorate.ts";
import type { Message } from "../../src/wire/generated/messages/raft.ts";
import {
  encodeDeleteRangeRequest,
  encodePutRequest,
  encodeRangeRequest,
} from "../../src/wire/generated/messages/rpc-kv.ts";
import { encodeLeaseGrantRequest } from "../../src/wire/generated/messages/rpc-lease.ts";
import { decodeWatchResponse } from "../../src/wire/generated/messages/rpc-watch.ts";
import { RequestField } from "../../src/wire/internal-raft-request.ts";
import { RangeView, viewRange } from "../../src/wire/kv-requests.ts";
import { FakeWatchSink } from "../support/watch-sink.ts";
import { type HostDeps, type NodeObserver, SimNode } from "./cluster/sim-node.ts";
import { ArchiveFeature, CONTINUOUS_BACKUP } from "./features/archive.ts";
import { AuthFeature } from "./features/auth.ts";
import { AutoJoinFeature } from "./features/auto-join.ts";
import type { Feature } from "./features/feature.ts";
import { StatusFeature } from "./features/status.ts";
import { MemberApi } from "./member-api.ts";
import { memberOptions } from "./member-options.ts";
import { SafetyChecks } from "./safety-checks.ts";
import type { SimDisk } from "./sim-disk.ts";
import { urlOf } from "./sim-network.ts";
import { SimWorld } from "./world.ts";

const TIMEOUT_MS = 60_000;
const WRITE_INTERVAL_MS = 250;

interface ClusterConfig {
  /** The number of members in --initial-cluster. */
  readonly size: number;
  /** Default: 1. */
  readonly seed?: number;
  /** The options of every member. */
  readonly options?: Partial<MemberOptions> | undefined;
  /** The initial value of `TestCluster.log`. */
  readonly log?: Logger | undefined;
  /** Continuous backup to a simulated bucket, and restores that are checked against a model. */
  readonly archive?: boolean;
  /** Authentication, with the users root and ann. */
  readonly auth?: boolean;
  /** --auto-join on every host. Spare hosts are not listed in --initial-cluster. */
  readonly autoJoin?: boolean | { readonly spareHosts: number };
  /** Supplies what the daemon would, such as a measurement of memory, to each new process. */
  readonly depsFor?: (node: SimNode) => Partial<HostDeps>;
  /** `etcdctl status`, and process statistics that the test can set. */
  readonly status?: boolean;
}

export class TestCluster {
  readonly world: SimWorld;
  readonly size: number;
  readonly checks: SafetyChecks;
  /** The errors of the writes that `put`, `grant` and `delete` have proposed. */
  readonly failures: string[] = [];
  /** Members that learned of their removal and exited. */
  readonly removed: Set<Member> = new Set();
  /** The logger of the members that start from now on. */
  log: Logger;
  /** Called on a fatal error, which would make the real process exit. */
  onFatal: (at: number, error: Error) => void = (_, error) => assert.fail(error);
  /** Called for each Raft message. The network's own hook belongs to the safety checks. */
  onSent: (message: Message) => void = () => {};
  /** Most simulated clusters take no backups, so `report` omits that notice unless this is set. */
  showsNoBackupsNotice = false;
  readonly #features: Feature[] = [];
  /** Sorted by number. */
  readonly #nodes: SimNode[] = [];
  readonly #sharedOptions: Partial<MemberOptions>;
  /** See `configure`. */
  readonly #ownOptions = new Map<number, Partial<MemberOptions>>();
  #requestCount = 0;
  #responseCount = 0;

  /** Starts no member. */
  constructor(config: ClusterConfig) {
    const { size, seed = 1, options, log = silentLogger, archive, auth, autoJoin, status } = config;
    this.world = new SimWorld(seed);
    this.size = size;
    this.log = log;
    this.checks = new SafetyChecks(this.world.schedule);
    this.#sharedOptions = { ...(archive ? { backup: CONTINUOUS_BACKUP } : {}), ...options };
    this.world.network.onSent = (message) => this.#observeSent(message);
    if (config.depsFor !== undefined) this.#features.push({ depsFor: config.depsFor });
    // Features are set up in this order, so that the archive includes the others' writes.
    if (autoJoin) {
      this.#features.push(new AutoJoinFeature(this, autoJoin === true ? 0 : autoJoin.spareHosts));
    }
    if (status) this.#features.push(new StatusFeature(this));
    if (auth) this.#features.push(new AuthFeature(this));
    if (archive) this.#features.push(new ArchiveFeature(this));
  }

  /** Returns a cluster whose members are ready and whose features are set up. */
  static started(config: ClusterConfig): TestCluster {
    const cluster = new TestCluster(config);
    cluster.startAll();
    assert.ok(cluster.awaitReady(), "the members did not become ready");
    for (const feature of cluster.#features) feature.setUp?.();
    return cluster;
  }

  // --- Features

  get archive(): ArchiveFeature {
    return this.#feature(ArchiveFeature);
  }

  get auth(): AuthFeature {
    return this.#feature(AuthFeature);
  }

  get autoJoin(): AutoJoinFeature {
    return this.#feature(AutoJoinFeature);
  }

  get status(): StatusFeature {
    return this.#feature(StatusFeature);
  }

  #feature<Type extends Feature>(type: new (...args: never[]) => Type): Type {
    const feature = this.#features.find((other): other is Type => other instanceof type);
    return feature ?? assert.fail(`the cluster was created without the ${type.name}`);
  }

  // --- Finding members

  /** The machines that the test has used so far. */
  get nodes(): readonly SimNode[] {
    return this.#nodes;
  }

  /** The running members, in the order of their numbers. */
  get running(): FullMember[] {
    return this.#nodes.map(({ member }) => member).filter((member) => member !== undefined);
  }

  get leader(): FullMember | undefined {
    return this.running.find((member) => member.status.raftStatus().role === "leader");
  }

  get followers(): FullMember[] {
    const { leader } = this;
    return this.running.filter((member) => member !== leader);
  }

  member(at: number): FullMember {
    return this.node(at).member ?? assert.fail(`member ${at} is not running`);
  }

  numberOf(member: Member): number {
    const node = this.#nodes.find((other) => other.member === member);
    return node?.number ?? assert.fail("the member is not running");
  }

  /** Returns a machine with its current process, if any. */
  node(at: number): SimNode {
    return this.#nodes.find(({ number }) => number === at) ?? this.#addNode(at);
  }

  /** Returns the gRPC services and health checks of a running member. */
  api(which: Member | number): MemberApi {
    return new MemberApi(this.world, this.#nodeOf(which));
  }

  diskOf(which: Member | number): SimDisk {
    return this.#nodeOf(which).machine.disk;
  }

  #nodeOf(which: Member | number): SimNode {
    return this.node(typeof which === "number" ? which : this.numberOf(which));
  }

  // --- Starting and stopping members

  optionsOf(at: number): MemberOptions {
    const numbers = Array.from({ length: this.size }, (_, index) => index + 1);
    return {
      ...memberOptions({ maxSnapshots: 5, maxWals: 5 }),
      name: `m${at}`,
      clientUrls: [`http://m${at}:2379`],
      initialCluster: new Map(numbers.map((other) => [`m${other}`, [urlOf(BigInt(other))]])),
      ...this.#sharedOptions,
      ...this.#ownOptions.get(at),
    };
  }

  /** Sets the options that one member has from its next startup on, in addition to the shared. */
  configure(at: number, options: Partial<MemberOptions>): void {
    this.#ownOptions.set(at, options);
  }

  /** Starts the members in --initial-cluster. */
  startAll(): void {
    for (let at = 1; at <= this.size; at++) this.launch(at);
  }

  /** Starts a member. `options` last until the test starts it again. @throws its startup error */
  start(at: number, options: Partial<MemberOptions> = {}): FullMember {
    this.launch(at, options);
    return this.member(at);
  }

  /** Like `start`, for a process that may have to wait for --auto-join before it has a member. */
  launch(at: number, options: Partial<MemberOptions> = {}): void {
    const node = this.node(at);
    assert.ok(!node.isRunning, `member ${at} is already running`);
    node.options = { ...this.optionsOf(at), ...options };
    try {
      node.start();
    } catch (error) {
      // After an injected power loss, the test decides what happens to unsynced writes.
      if (!node.machine.disk.hasLostPower) node.kill();
      throw error;
    }
  }

  /** Simulates a power failure. */
  crash(at: number): void {
    this.node(at).crash();
  }

  /** Simulates SIGKILL. Unlike `crash`, this preserves unsynced writes. */
  kill(at: number): void {
    this.node(at).kill();
  }

  /** Shuts a member down gracefully, and checks that it has released everything. */
  stop(at: number): void {
    let isStopped = false;
    this.node(at).stop(() => {
      isStopped = true;
    });
    assert.ok(
      this.until(() => isStopped),
      `member ${at} did not stop`,
    );
  }

  /** Kills a member, starts it with `options`, and waits until it has rejoined. */
  restart(at: number, options: Partial<MemberOptions> = {}): void {
    this.kill(at);
    this.start(at, options);
    assert.ok(this.awaitReady() && this.awaitApplied());
  }

  #addNode(at: number): SimNode {
    const machine = this.world.machine(BigInt(at));
    // Garbled writes are excluded: they count as corruption, and the member would fail to start.
    machine.disk.fates = ["kept", "lost", "torn"];
    const node = new SimNode(at, machine, this.optionsOf(at), this.#observer);
    this.#nodes.push(node);
    this.#nodes.sort((left, right) => left.number - right.number);
    return node;
  }

  readonly #observer: NodeObserver = {
    depsFor: (node, io) => {
      const deps: HostDeps = { log: this.log };
      for (const feature of this.#features) Object.assign(deps, feature.depsFor?.(node, io));
      return deps;
    },
    opened: (node) => {
      this.checks.opened(node);
      for (const feature of this.#features) feature.opened?.(node);
    },
    ready: () => {},
    applying: (node, entry) => this.checks.applying(node, entry),
    applied: (node, entry) => this.checks.applied(node, entry),
    removed: (node) => {
      this.removed.add(node.member!);
      for (const feature of this.#features) feature.removed?.(node);
      node.kill();
    },
    restarting: (node) => {
      for (const feature of this.#features) feature.restarting?.(node);
      node.stop(() => {
        try {
          this.launch(node.number, node.options);
        } catch (error) {
          this.onFatal(node.number, error as Error);
        }
      });
    },
    stopped: (node) => this.checks.stopped(node),
    exited: (node, error) => this.onFatal(node.number, error),
  };

  #observeSent(message: Message): void {
    this.onSent(message);
    const node = this.#nodes.find((other) => other.member?.id === message.from);
    if (node === undefined) return;
    this.checks.sent(node, message);
    for (const feature of this.#features) feature.sent?.(node, message);
  }

  // --- Leadership and links

  /** Moves leadership to a member, and waits until all members know. */
  elect(at: number): void {
    const { id } = this.member(at);
    if (this.leader?.id !== id) this.leader!.cluster.leadership.move(id, () => {});
    assert.ok(this.until(() => this.running.every((one) => one.status.raftStatus().lead === id)));
  }

  /** Makes new peer requests from one member to another fail, while Raft streams stay open. */
  failProbes(from: number, to: number, error: PeerError): void {
    const network = this.world.network.networkOf(BigInt(from))!;
    const sendRequest = network.request.bind(network);
    network.request = (url, request, done) => {
      if (url.includes(`m${to}:`)) network.later(() => done(error));
      else sendRequest(url, request, done);
    };
  }

  // --- Writing and reading as root, without the API

  put(
    member: Member,
    key: string,
    value: string,
    onResponse: () => void = () => {},
    lease = 0n,
  ): void {
    const body = encodePutRequest({ key: Buffer.from(key), value: Buffer.from(value), lease });
    this.#propose(member, RequestField.Put, body, onResponse);
  }

  grant(member: Member, id: bigint, ttl: number): void {
    this.#propose(member, RequestField.LeaseGrant, encodeLeaseGrantRequest({ id, ttl }));
  }

  /** Deletes the keys from `key` up to `rangeEnd`. */
  delete(member: Member, key: string, rangeEnd: string): void {
    const request = { key: Buffer.from(key), rangeEnd: Buffer.from(rangeEnd) };
    this.#propose(member, RequestField.DeleteRange, encodeDeleteRangeRequest(request));
  }

  #propose(member: Member, field: number, body: Uint8Array, onResponse = () => {}): void {
    this.#requestCount++;
    const waiter: Waiter = {
      settle: ({ error }) => {
        this.#responseCount++;
        if (error !== null) this.failures.push(error.message);
        onResponse();
      },
      fail: (error) => {
        this.#responseCount++;
        this.failures.push(error.message);
      },
    };
    member.admission.chain.writeInternal(field, body, waiter, member.auth.systemUser);
  }

  putMany(member: Member, count: number, prefix = "key"): void {
    for (let at = 0; at < count; at++) this.put(member, `${prefix}${at}`, `value ${at}`);
  }

  /** Lets time pass under a light write load. */
  writeFor(durationMs: number, through: Member): void {
    for (let ms = 0; ms < durationMs; ms += WRITE_INTERVAL_MS) {
      this.put(through, `key${ms}`, "x".repeat(1000));
      this.world.runFor(WRITE_INTERVAL_MS);
    }
  }

  /** Watches all keys. Returns a live array to which each event's revision is appended. */
  watchAll(member: Member): number[] {
    const revisions: number[] = [];
    const sink = new FakeWatchSink((response) => {
      for (const { kv } of decodeWatchResponse(response).events) revisions.push(kv!.modRevision);
    });
    const stream = member.watch.openStream(sink, () => assert.fail("compacted"));
    const all = { from: "", to: undefined };
    member.watch.create(stream, { ...all, flags: 0, startRevision: 0, id: 0n });
    return revisions;
  }

  /** Returns the indexes of the snapshot records in the member's WAL, both local and received. */
  snapshotsOf(member: Member): number[] {
    return validSnapshots(this.diskOf(member), "/data/member/wal")
      .map(({ index }) => index)
      .filter((index) => index > 0);
  }

  /** Reads a value from the member's local state, like a serializable read. */
  read(member: Member, key: string): string | undefined {
    const request = encodeRangeRequest({ key: Buffer.from(key) });
    const view = new RangeView();
    viewRange(request, 0, request.length, view);
    const result = new RangeResult();
    assert.equal(range(member.mvcc, request, view, result), null);
    const [kv] = result.kvs.views().map((bytes) => decodeKeyValue(bytes));
    return kv === undefined ? undefined : Buffer.from(kv.value).toString();
  }

  /** Returns the health report that a member gives to `etcdctl status`. */
  report(at: number, audience: Audience = "admin"): HealthReport {
    let report: HealthReport | undefined;
    this.member(at).additions.health.report(audience, (result) => {
      assert.ok("status" in result);
      report = result;
    });
    assert.ok(this.until(() => report !== undefined));
    const isShown = ({ code }: Problem): boolean =>
      code !== "no-backups" || this.showsNoBackupsNotice;
    return { ...report!, problems: report!.problems.filter(isShown) };
  }

  // --- Waiting. The methods return false after a minute of simulated time.

  get wallMs(): number {
    return this.world.machine(1n).clock.wallMs();
  }

  isReady(member: Member): boolean {
    return this.#nodes.some((node) => node.member === member && node.isReady);
  }

  /** Waits until every process has a member that serves requests. */
  awaitReady(): boolean {
    return this.until(() => this.#nodes.every((node) => node.isReady || !node.isRunning));
  }

  awaitResponses(): boolean {
    return this.until(() => this.#responseCount === this.#requestCount);
  }

  /** Waits until all members have applied the highest commit index. */
  awaitApplied(): boolean {
    const isEqual = (): boolean => {
      const commit = Math.max(...this.running.map((member) => member.status.commitIndex));
      return this.running.every((member) => member.status.appliedIndex === commit);
    };
    return this.until(isEqual);
  }

  until(condition: () => boolean): boolean {
    return this.world.runUntil(condition, TIMEOUT_MS);
  }
}

/** Starts a cluster of one member, and returns its API. */
export function startSingleMember(options?: Partial<MemberOptions>): MemberApi {
  return TestCluster.started({ size: 1, options }).api(1);
}

/** Starts a cluster of one member with authentication, and returns the helpers that call it. */
export function startMemberWithAuth(options?: Partial<MemberOptions>, log?: Logger): AuthFeature {
  return TestCluster.started({ size: 1, options, log, auth: true }).auth;
}
