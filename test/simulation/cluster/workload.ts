// The client workload. Each client runs a closed loop: pick a random operation, wait for the
// response, and pause. Every written value is unique, so a wrong value identifies its write.

import { QUOTA_KEY_PREFIX } from "../../../src/server/admission/quota-keys.ts";
import { READER_GRACE_MS } from "../../../src/server/maintenance/compactor.ts";
import {
  decodeRangeRequest,
  encodeDeleteRangeRequest,
  encodePutRequest,
  encodeRangeRequest,
  type RangeRequestInit,
  SortTarget,
} from "../../../src/wire/generated/messages/rpc-kv.ts";
import {
  decodeLeaseKeepAliveResponse,
  encodeLeaseGrantRequest,
  encodeLeaseKeepAliveRequest,
  encodeLeaseRevokeRequest,
  type LeaseGrantRequest,
} from "../../../src/wire/generated/messages/rpc-lease.ts";
import { encodeMoveLeaderRequest } from "../../../src/wire/generated/messages/rpc-maintenance.ts";
import {
  type CompareInit,
  CompareResult,
  CompareTarget,
  encodeCompactionRequest,
  encodeTxnRequest,
  type RequestOpInit,
} from "../../../src/wire/generated/messages/rpc-txn.ts";
import { encodeCampaignRequest } from "../../../src/wire/generated/messages/v3election.ts";
import { encodeLockRequest } from "../../../src/wire/generated/messages/v3lock.ts";
import { Paths } from "../../../src/wire/generated/services.ts";
import { FakeStream } from "../../support/fake-call.ts";
import type { SimRandom } from "../sim-random.ts";
import { AuthWorkload } from "./auth-workload.ts";
import type { SimCluster } from "./cluster.ts";
import { ControlKeyWorkload } from "./control-keys.ts";
import { EdgeCaseWorkload } from "./edge-case-workload.ts";
import { MembershipWorkload } from "./membership-workload.ts";
import { reclaim } from "./reclaim.ts";
import { RevertWorkload } from "./revert-workload.ts";
import { SimCall } from "./sim-call.ts";
import { type Result, SimClient } from "./sim-client.ts";
import { SimWatchers } from "./sim-watchers.ts";
import type { OperationKind } from "./swarm.ts";
import { require, Violation } from "./violation.ts";

const bytes = (text: string): Uint8Array => Buffer.from(text, "latin1");
/** Long enough that a compaction may abort the reader. */
const MAX_STALL_MS = 3 * READER_GRACE_MS;
const NOTHING = new Uint8Array(0);
/** The prefix of all keys in runs that set a quota for it. */
const QUOTA_PREFIX = "k/";
/** The maximum backoff after a request that got no response. */
const RETRY_MS = 200;
/**
 * Clients slow down after this number of requests. Further requests rarely find new bugs, so they
 * only need to keep the cluster active.
 */
const FULL_SPEED_REQUESTS = 600;
const SLOW_THINK_MS = 300;

export class Workload {
  readonly cluster: SimCluster;
  readonly leases: LeaseTracker;
  readonly watchers: SimWatchers;
  readonly #members: MembershipWorkload;
  readonly #edgeCases: EdgeCaseWorkload;
  readonly #controlKeys: ControlKeyWorkload;
  readonly #revert = new RevertWorkload();
  readonly #locks: LockWorkload;
  readonly #auth = new AuthWorkload();
  readonly #clients: SimClient[] = [];
  #isStopped = false;
  #valueCount = 0;
  #requestCount = 0;

  constructor(cluster: SimCluster) {
    this.cluster = cluster;
    this.leases = new LeaseTracker(cluster);
    this.#locks = new LockWorkload(cluster, this.leases);
    const { plan, world } = cluster;
    this.#members = new MembershipWorkload(cluster);
    this.#edgeCases = new EdgeCaseWorkload(cluster);
    this.#controlKeys = new ControlKeyWorkload(cluster);
    this.watchers = new SimWatchers(cluster, world.random.fork("watchers"));
    for (let number = 1; number <= plan.clientCount; number++) {
      const client = new SimClient(number, cluster, world.random.fork(`client ${number}`));
      this.#clients.push(client);
      this.#think(client);
    }
  }

  /** Stops sending new requests. */
  end(): void {
    this.#isStopped = true;
  }

  #think(client: SimClient, minMs = 0): void {
    const { schedule } = this.cluster.world;
    const isSlow = this.#requestCount > FULL_SPEED_REQUESTS;
    const thinkMs = this.cluster.plan.thinkMs + (isSlow ? SLOW_THINK_MS : 0);
    schedule.after(minMs + client.random.between(0, thinkMs), () => this.#next(client));
  }

  #next(client: SimClient): void {
    if (this.#isStopped) return;
    const { random } = client;
    this.#requestCount++;
    if (random.oneIn(30)) client.switchMember();
    const kind = random.pick(this.cluster.plan.weightedOperations);
    this.cluster.count(`operation ${kind}`);
    this.#perform(client, kind, (result) => {
      const hasFailed = !(result instanceof Uint8Array);
      if (hasFailed && random.oneIn(2)) client.switchMember();
      this.#think(client, result === undefined ? random.below(RETRY_MS) : 0);
    });
  }

  #perform(client: SimClient, kind: OperationKind, done: (result: Result) => void): void {
    const { random } = client;
    switch (kind) {
      case "put":
        this.#put(client, done);
        break;
      case "range":
        this.#range(client, {}, done);
        break;
      case "serializable":
        this.#range(client, { serializable: true }, done);
        break;
      case "past":
        this.#range(client, { revision: this.#pastRevision(random, 2) }, done);
        break;
      case "slowList":
        this.#slowList(client);
        done(NOTHING);
        break;
      case "txn":
        this.#txn(client, done);
        break;
      case "delete":
        this.#delete(client, done);
        break;
      case "compact":
        this.#compact(client, done);
        break;
      case "grant":
        this.#grant(client, done);
        break;
      case "revoke":
        this.#revoke(client, done);
        break;
      case "keepAlive":
        this.leases.keepAlive(client, done);
        break;
      case "lock":
        this.#locks.act(client);
        done(NOTHING);
        break;
      case "edgeCases":
        this.#edgeCases.act(client, done);
        break;
      case "auth":
        this.#auth.act(client, done);
        break;
      case "quotas":
        this.#setQuota(client, done);
        break;
      case "throttles":
        this.#controlKeys.act(client, done);
        break;
      case "revert":
        this.#revert.act(client);
        done(NOTHING);
        break;
      case "reclaim":
        reclaim(client, done);
        break;
      case "status":
        if (client.node.isReady && !client.node.machine.clock.isPaused)
          client.node.member!.additions.health.report("admin", () => {});
        done(NOTHING);
        break;
      case "watch":
        this.watchers.act();
        done(NOTHING);
        break;
      default:
        this.#maintain(client, kind, done);
    }
  }

  #compact(client: SimClient, done: (result: Result) => void): void {
    const { random } = client;
    // Often compact exactly at a tombstone, where etcd has had bugs.
    const deletion = this.cluster.oracle.changes.findLast(({ kv }) => kv === undefined)?.revision;
    const drawn = Math.max(1, this.#pastRevision(random, 1));
    const revision = deletion !== undefined && random.oneIn(2) ? deletion : drawn;
    const request = encodeCompactionRequest({ revision, physical: random.oneIn(4) });
    client.send(`compact ${revision}`, "/etcdserverpb.KV/Compact", request, done);
  }

  /** Sends maintenance requests. Their effects are verified by the final checks. */
  #maintain(client: SimClient, kind: OperationKind, done: (result: Result) => void): void {
    const { random } = client;
    if (kind === "members") {
      this.#members.act(client, done);
      return;
    }
    const node = kind === "moveLeader" ? this.cluster.leader : client.node;
    const method = { hash: "HashKV", defragment: "Defragment", moveLeader: "MoveLeader" }[
      kind as "hash"
    ];
    if (node?.isReady === true && !node.machine.clock.isPaused) {
      const targetID = random.pick(this.cluster.nodes).member?.id ?? 0n;
      const request = kind === "moveLeader" ? encodeMoveLeaderRequest({ targetID }) : NOTHING;
      this.cluster.trace.add(`c${client.number} at m${node.number}: ${kind}`);
      const found = node.methods!.get(`/etcdserverpb.Maintenance/${method}`);
      const call = new SimCall(() => {});
      if (found?.kind === "unary") found.handle(call, request, 0, request.length);
    }
    done(NOTHING);
  }

  #key(random: SimRandom): string {
    const { operations, keyCount } = this.cluster.plan;
    return `${operations.includes("quotas") ? QUOTA_PREFIX : "k"}${random.below(keyCount)}`;
  }

  /** Sets or removes the quota on the workload's key prefix. */
  #setQuota(client: SimClient, done: (result: Result) => void): void {
    const key = bytes(QUOTA_KEY_PREFIX + QUOTA_PREFIX);
    const limits = client.random.pick(["", ":1", ":5", "500", ":60", "400K", "400K:60"]);
    if (limits === "") {
      const deletion = encodeDeleteRangeRequest({ key });
      client.send("remove the quota", "/etcdserverpb.KV/DeleteRange", deletion, done);
      return;
    }
    const request = encodePutRequest({ key, value: bytes(limits) });
    client.send(`quota ${limits}`, "/etcdserverpb.KV/Put", request, done);
  }

  #value(client: SimClient): string {
    const { random } = client;
    const isLarge = random.oneIn(this.cluster.plan.hasLargeValues ? 2 : 20);
    const length = isLarge ? random.below(6000) : random.below(40);
    return `c${client.number}.${this.#valueCount++}${"x".repeat(length)}`;
  }

  #pastRevision(random: SimRandom, ahead: number): number {
    return Math.max(1, this.cluster.oracle.revision + ahead - random.below(20));
  }

  #put(client: SimClient, done: (result: Result) => void): void {
    const { random } = client;
    const key = this.#key(random);
    const lease = random.oneIn(4) ? this.leases.pickRecentId(random) : 0n;
    const prevKv = random.oneIn(2);
    const value = this.#value(client);
    const request = encodePutRequest({ key: bytes(key), value: bytes(value), lease, prevKv });
    client.send(`put ${key} ${value.slice(0, 9)}`, "/etcdserverpb.KV/Put", request, done);
  }

  #range(client: SimClient, more: RangeRequestInit, done: (result: Result) => void): void {
    const { random } = client;
    const [key, rangeEnd] = this.#interval(random);
    const request = encodeRangeRequest({
      key: bytes(key),
      rangeEnd: bytes(rangeEnd),
      limit: random.pick([0, 0, 0, 1, 3]),
      sortOrder: random.pick([0, 0, 0, 1, 2]),
      sortTarget: random.pick([0, 0, 0, 1, 2, 3, 4]),
      keysOnly: random.oneIn(8),
      countOnly: random.oneIn(8),
      ...more,
    });
    const what = `${more.serializable === true ? "serializable " : ""}range ${key}`;
    client.send(`${what} ${more.revision ?? ""}`, "/etcdserverpb.KV/Range", request, done);
  }

  /** Lists all keys in the background, and stalls once, so that compactions have to wait. */
  #slowList({ number, random, node }: SimClient): void {
    const reader = new SimClient(number, this.cluster, random);
    let chunksUntilStall = random.below(4);
    reader.node = node;
    reader.nextPauseMs = () => random.between(0, chunksUntilStall-- === 0 ? MAX_STALL_MS : 10);
    const everything = { key: bytes(this.cluster.plan.firstKey), rangeEnd: bytes("\0") };
    this.#range(reader, everything, () => {});
  }

  #interval(random: SimRandom): [string, string] {
    const key = this.#key(random);
    if (random.oneIn(2)) return [key, ""];
    return random.pick([
      [this.cluster.plan.firstKey, "\0"],
      [key, "\0"],
      ["k", "l"],
      [key, `${key}\xff`],
    ]);
  }

  #delete(client: SimClient, done: (result: Result) => void): void {
    const [key, rangeEnd] = client.random.oneIn(6)
      ? this.#interval(client.random)
      : [this.#key(client.random), ""];
    const prevKv = client.random.oneIn(2);
    const request = encodeDeleteRangeRequest({
      key: bytes(key),
      rangeEnd: bytes(rangeEnd),
      prevKv,
    });
    client.send(`delete ${key}`, "/etcdserverpb.KV/DeleteRange", request, done);
  }

  /** Sends puts, deletes and reads of different keys, with at least one put. */
  #txn(client: SimClient, done: (result: Result) => void): void {
    const { random } = client;
    const keys = new Set([this.#key(random), this.#key(random), this.#key(random)]);
    const [first, ...others] = [...keys];
    const putOf = (key: string): RequestOpInit => ({
      requestPut: { key: bytes(key), value: bytes(this.#value(client)), prevKv: random.oneIn(3) },
    });
    const opOf = (key: string): RequestOpInit =>
      random.pick([
        putOf(key),
        { requestDeleteRange: { key: bytes(key), prevKv: random.oneIn(2) } },
        { requestRange: { key: bytes(key), rangeEnd: bytes(random.pick(["", "\0"])) } },
      ]);
    const compare: CompareInit[] = random.oneIn(2)
      ? [
          {
            key: bytes(first!),
            target: CompareTarget.VERSION,
            result: CompareResult.GREATER,
            version: random.below(3),
          },
        ]
      : [];
    const request = encodeTxnRequest({
      compare,
      success: [putOf(first!), ...others.map(opOf)],
      failure: others.map(opOf),
    });
    client.send(`txn ${[...keys].join(" ")}`, "/etcdserverpb.KV/Txn", request, done);
  }

  #grant(client: SimClient, done: (result: Result) => void): void {
    const { id, ttl } = this.leases.drawGrant(client.random);
    const request = encodeLeaseGrantRequest({ id, ttl });
    client.send(`grant ${id} ${ttl}`, "/etcdserverpb.Lease/LeaseGrant", request, done);
  }

  #revoke(client: SimClient, done: (result: Result) => void): void {
    const id = this.leases.pickRecentId(client.random);
    this.leases.expectRevoke(id);
    const request = encodeLeaseRevokeRequest({ id });
    client.send(`revoke ${id}`, "/etcdserverpb.Lease/LeaseRevoke", request, done);
  }
}

// Tracks the clients' leases and checks that none expires early. Unless it is revoked, a lease must
// last for its full TTL after it was granted or last renewed. A renewal is counted from the time
// its request was sent, so the check is slightly weaker than the guarantee.

/** How many leases the clients use at a time. */
const LEASES = 6;
const KEEP_ALIVE_LIMIT_MS = 3000;
const ROUNDING_MS = 0.001;

class LeaseTracker {
  readonly #cluster: SimCluster;
  /** The latest time at which each lease is known to have had its full TTL remaining. */
  readonly #aliveAtMs = new Map<bigint, number>();
  readonly #mayBeRevoked = new Set<bigint>();
  readonly #endedMs = new Map<bigint, number>();
  #next = 1n;

  constructor(cluster: SimCluster) {
    this.#cluster = cluster;
    // A lease from a backup may continue with the remaining TTL that was last checkpointed.
    for (const id of cluster.oracle.model.leases.keys()) this.expectRevoke(id);
    cluster.oracle.onRevoke = (id) => this.#revoked(id);
    cluster.oracle.onGrant = (id) => {
      this.#aliveAtMs.set(id, cluster.world.nowMs);
      this.#endedMs.delete(id);
    };
  }

  drawGrant(random: SimRandom): Pick<LeaseGrantRequest, "id" | "ttl"> {
    // Occasionally request an ID that is already in use.
    const id = random.oneIn(10) ? this.pickRecentId(random) : this.#next++;
    return { id, ttl: random.pick([1, 2, 5, 10, 60]) };
  }

  pickRecentId(random: SimRandom): bigint {
    const newest = this.#next - 1n - BigInt(random.below(LEASES));
    return newest > 0n ? newest : 1n;
  }

  /** Returns when a lease was revoked or expired. Undefined if it is active or never existed. */
  endedMs(id: bigint): number | undefined {
    return this.#endedMs.get(id);
  }

  expectRevoke(id: bigint): void {
    this.#mayBeRevoked.add(id);
  }

  keepAlive(client: SimClient, done: (result: Result) => void): void {
    const cluster = this.#cluster;
    const { schedule } = cluster.world;
    const { node } = client;
    const id = this.pickRecentId(client.random);
    const sentAtMs = schedule.nowMs;
    let isDone = false;
    const end = (result: Result): void => {
      if (isDone) return;
      isDone = true;
      done(result);
    };
    schedule.after(KEEP_ALIVE_LIMIT_MS, () => end(undefined));
    const method = node.isReady
      ? node.methods?.get("/etcdserverpb.Lease/LeaseKeepAlive")
      : undefined;
    if (method?.kind !== "bidi-stream") return;
    const call = new FakeStream(
      (bytes) => {
        const { ttl } = decodeLeaseKeepAliveResponse(bytes);
        cluster.trace.add(`c${client.number} at m${node.number}: keep alive ${id} -> ${ttl}`);
        const hadExpired = !this.#mayBeRevoked.has(id) && (this.endedMs(id) ?? Infinity) < sentAtMs;
        if (ttl > 0 && hadExpired) {
          cluster.fail(new Violation("an expired lease is not renewed", `lease ${id}`));
        }
        const before = this.#aliveAtMs.get(id);
        if (ttl > 0 && before !== undefined) this.#aliveAtMs.set(id, Math.max(before, sentAtMs));
        end(bytes);
      },
      {},
      "root",
    );
    node.machine.clock.whenAwake(() => {
      const handler = method.open(call);
      const request = encodeLeaseKeepAliveRequest({ id });
      handler.onMessage(request, 0, request.length);
    });
  }

  /** Called when a revocation is applied, whether from a client or from expiry. */
  #revoked(id: bigint): void {
    const cluster = this.#cluster;
    this.#endedMs.set(id, cluster.world.nowMs);
    if (this.#mayBeRevoked.has(id)) return;
    const ttl = cluster.oracle.model.leases.get(id)!;
    const aliveMs = cluster.world.nowMs - this.#aliveAtMs.get(id)!;
    cluster.count("expired");
    require(aliveMs >= ttl * 1000 - ROUNDING_MS, "a lease does not expire before its TTL", () => {
      return `lease ${id} with a TTL of ${ttl} s expired ${(aliveMs / 1000).toFixed(3)} s after renewal`;
    });
  }
}

// The lock and election workload. Checks mutual exclusion: when a client is granted the lock, it
// must hold it now or have held it within the last election timeout, even if its member was paused.

const NAME = Buffer.from("lock");
/** The maximum time for which a client holds the lock. */
const HELD_MS = 300;
const QUEUE = { key: Buffer.from("lock/"), rangeEnd: Buffer.from("lock0") };

class LockWorkload {
  readonly #cluster: SimCluster;
  readonly #leases: LeaseTracker;
  /**
   * When each lease last released the lock, or Infinity while a release is in flight. Clients share
   * leases, so one client may release the lock just before another receives its grant.
   */
  readonly #releasedMs = new Map<bigint, number>();

  constructor(cluster: SimCluster, leases: LeaseTracker) {
    this.#cluster = cluster;
    this.#leases = leases;
  }

  /** Requests the lock asynchronously, so that the client continues with other requests. */
  act(client: SimClient): void {
    const { node, random, number } = client;
    const lease = this.#leases.pickRecentId(random);
    const [path, request] = random.oneIn(2)
      ? [Paths.Lock.Lock, encodeLockRequest({ name: NAME, lease })]
      : [Paths.Election.Campaign, encodeCampaignRequest({ name: NAME, lease, value: NAME })];
    const { member, methods, isReady } = node;
    const method = isReady ? methods?.get(path) : undefined;
    if (member === undefined || method?.kind !== "unary") return;
    const { trace } = this.#cluster;
    trace.add(`c${number} at m${node.number}: lock with ${lease}`);
    const call = new SimCall((response) => {
      trace.add(
        `c${number} at m${node.number}: lock with ${lease} -> ${response instanceof Error}`,
      );
      if (!(response instanceof Uint8Array)) return;
      this.#granted(lease, member.options.electionMs);
      const heldMs = random.between(0, HELD_MS);
      this.#cluster.world.schedule.after(heldMs, () => this.#release(client, lease));
    });
    node.machine.clock.whenAwake(() => method.handle(call, request, 0, request.length));
  }

  #release(client: SimClient, lease: bigint): void {
    const key = Buffer.from(`lock/${lease.toString(16)}`);
    const request = encodeDeleteRangeRequest({ key });
    this.#releasedMs.set(lease, Number.POSITIVE_INFINITY);
    client.send(`unlock ${lease}`, Paths.KV.DeleteRange, request, () => {
      this.#releasedMs.set(lease, this.#cluster.world.nowMs);
    });
  }

  #granted(lease: bigint, electionMs: number): void {
    const { oracle, world } = this.#cluster;
    this.#cluster.count("locks");
    const endedMs = this.#leases.endedMs(lease);
    require(endedMs === undefined ||
      world.nowMs - endedMs < electionMs, "a lock is granted only to an active lease", () => {
      return `lease ${lease} expired ${world.nowMs - endedMs!} ms before it was granted the lock`;
    });
    const all = encodeRangeRequest({ ...QUEUE, sortTarget: SortTarget.CREATE });
    const { kvs } = oracle.range(decodeRangeRequest(all), oracle.revision);
    const position = kvs.findIndex((kv) => kv.lease === lease);
    const releasedMs = this.#releasedMs.get(lease) ?? Number.NEGATIVE_INFINITY;
    const isExclusive = position <= 0 || world.nowMs - releasedMs < electionMs;
    require(isExclusive, "locks are mutually exclusive", () => {
      return `lease ${lease} was granted the lock at queue position ${position}`;
    });
  }
}
