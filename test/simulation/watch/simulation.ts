// Deterministic simulation of the watch subsystem. Clients change keys on one member while watchers
// start from past, current and future revisions, with fast, slow and stuck readers, across
// compactions and crashes. Limits are small, so that a few hundred changes reach every code path.
// At the end, all clients drain their streams and every watch is checked against the history.

import assert from "node:assert/strict";
import type { Member } from "../../../src/server/member/member.ts";
import type { MemberOptions } from "../../../src/server/options.ts";
import type { ApplyOutcome } from "../../../src/state/outcome.ts";
import type { WatchLimits } from "../../../src/state/watch/watcher.ts";
import { encodeCompactionEntry } from "../../../src/wire/generated/messages/quorate.ts";
import {
  encodeDeleteRangeRequest,
  encodePutRequest,
} from "../../../src/wire/generated/messages/rpc-kv.ts";
import {
  encodeLeaseGrantRequest,
  encodeLeaseRevokeRequest,
} from "../../../src/wire/generated/messages/rpc-lease.ts";
import {
  encodeTxnRequest,
  type RequestOpInit,
} from "../../../src/wire/generated/messages/rpc-txn.ts";
import {
  FilterType,
  type WatchCreateRequest,
} from "../../../src/wire/generated/messages/rpc-watch.ts";
import { RequestField } from "../../../src/wire/internal-raft-request.ts";
import type { MethodTable } from "../../../src/wire/rpc.ts";
import type { SimRandom } from "../sim-random.ts";
import { TestCluster } from "../test-cluster.ts";
import type { SimWorld } from "../world.ts";
import { checkGuarantees } from "./guarantees.ts";
import { History } from "./history.ts";
import { KnownChanges } from "./known-changes.ts";
import { type ClientWatch, WatchClient } from "./watch-client.ts";

const INCARNATIONS = 3;
const STEPS = 120;
const TIMEOUT_MS = 60_000;
const bytes = (text: string): Uint8Array => Buffer.from(text, "latin1");

const KEYS = ["a/1", "a/2", "a/3", "b/1", "b/2", "c"];
const RANGES: readonly (readonly [string, string])[] = [
  ...KEYS.map((key) => [key, ""] as const),
  ["a/", "a0"],
  ["b/", "b0"],
  ["a/2", "b/2"],
  ["", "\0"],
  ["b", "\0"],
];

/** Counters that show whether the workload reaches what it should test. */
export interface Tally {
  events: number;
  canceledCompacted: number;
  blocked: number;
  fragments: number;
  progress: number;
  /** How often an action ended while the member had served only some of the watchers. */
  partialDeliveries: number;
}

export class WatchSimulation {
  readonly world: SimWorld;
  readonly tally: Tally = {
    events: 0,
    canceledCompacted: 0,
    blocked: 0,
    fragments: 0,
    progress: 0,
    partialDeliveries: 0,
  };
  member!: Member;
  readonly #random: SimRandom;
  readonly #cluster: TestCluster;
  readonly #limits: Partial<WatchLimits>;
  readonly #loopIterationMs: number;
  #history = new History();
  #methods!: MethodTable;
  #clients: WatchClient[] = [];
  #watches: ClientWatch[] = [];
  #lastLeaseId = 0n;
  #valueCount = 0;

  constructor(seed: number) {
    this.#cluster = new TestCluster({ seed, size: 1 });
    this.world = this.#cluster.world;
    const random = this.world.random.fork("limits");
    this.#random = this.world.random.fork("workload");
    this.#cluster.configure(1, optionsFor(random));
    const delivery = random.fork("deliveries");
    this.#loopIterationMs = delivery.pick([0, 0.5, 3]);
    this.#limits = {
      // A simulated response uses about 40 units of this budget, because it has its own buffer.
      stepBudget: delivery.pick([1, 50, 200, 4000]),
      maxQueuedEvents: delivery.pick([1, 5, 50, 50_000]),
      maxQueuedBytes: delivery.pick([200, 64_000_000]),
      writtenBytesPerStep: delivery.pick([10, 100, 100_000]),
      maxStreamBytes: random.pick([1, 100, 400, 2000, 100_000]),
      minStreamBytes: 1,
      fragmentBytes: random.pick([100, 300, 100_000]),
      responseBytes: random.pick([1, 200, 1000, 100_000]),
      sliceRecords: random.pick([1, 2, 5, 20, 1000]),
      sliceBytes: random.pick([1, 300, 100_000]),
      largeRevisionRecords: random.fork("revisions").pick([1, 3, 4000]),
      largeRevisionBytes: random.fork("revision bytes").pick([20, 300, 3_000_000]),
      retainedEventBytes: random.fork("retained").pick([1, 300, 8_000_000]),
      pauseMsPerResponse: random.pick([0.02, 1, 20]),
      minPauseMs: 1,
      maxPauseMs: 40,
    };
  }

  play(): void {
    for (let incarnation = 0; incarnation < INCARNATIONS; incarnation++) {
      this.#start();
      this.#resume();
      for (let step = 0; step < STEPS; step++) {
        this.#act();
        if (this.#random.oneIn(3)) this.#run(this.#random.below(40) / 10);
      }
      if (incarnation === INCARNATIONS - 1) break;
      const known = new KnownChanges(this.#history.changes);
      for (const watch of this.#watches) checkGuarantees(watch, known);
      this.#cluster.crash(1);
    }
    this.#finish();
  }

  #start(): void {
    const cluster = this.#cluster;
    const member = cluster.start(1);
    cluster.node(1).machine.clock.loopIterationMs = this.#loopIterationMs;
    Object.assign(member.watch.limits, this.#limits);
    this.member = member;
    this.#methods = cluster.api(1).methods;
    const isReady = (): boolean => {
      // After a restart the member first has the data on disk, then replays the log.
      if (member.status.revision >= this.#history.revision) this.#observe();
      return cluster.isReady(member);
    };
    assert.ok(cluster.until(isReady), "the member did not become ready");
  }

  /** Reconnects the clients, which continue after the last event they have seen. */
  #resume(): void {
    const before = this.#clients;
    this.#clients = [];
    for (const old of before.length > 0 ? before : [undefined, undefined]) {
      const client = this.#connect();
      for (const { request, nextRevision, hasEnded } of old?.live.values() ?? []) {
        if (!hasEnded) this.#watch(client, { ...request, startRevision: nextRevision });
      }
    }
  }

  #connect(): WatchClient {
    const client = new WatchClient(this.member, this.#methods);
    client.call.readsImmediately = !this.#random.oneIn(3);
    this.#clients.push(client);
    return client;
  }

  #observe(): void {
    this.#history.observe(this.member.backend, this.member.status.revision);
  }

  #run(durationMs: number): void {
    const endMs = this.world.nowMs + durationMs;
    this.world.runUntil(() => {
      this.#observe();
      return false;
    }, durationMs);
    this.world.schedule.advanceTo(endMs);
  }

  #act(): void {
    const draw = this.#random.below(100);
    if (draw < 30) this.#put();
    else if (draw < 40) this.#delete();
    else if (draw < 48) this.#txn();
    else if (draw < 53) this.#compact();
    else if (draw < 56) this.#revokeLease();
    else if (draw < 70) this.#watchSome();
    else if (draw < 74) this.#pickClient().requestProgress();
    else if (draw < 77) this.#cancelSome();
    else if (draw < 82) this.#changeSpeed();
    else if (draw < 96) this.#pickClient().call.read(1 + this.#random.below(4));
    else if (draw < 98) this.#replaceClient();
    else this.#run(this.#random.below(300));
    if (this.member.watch.isDelivering) {
      this.tally.partialDeliveries++;
      this.#interrupt();
    }
    this.tally.blocked += this.#clients.filter((client) => client.call.queuedBytes > 0).length;
  }

  /** Sends requests to a member that has served only some of the watchers. */
  #interrupt(): void {
    if (this.#random.oneIn(3)) this.#cancelSome();
    if (this.#random.oneIn(3)) for (const client of this.#clients) client.requestProgress();
  }

  #pickClient(): WatchClient {
    return this.#random.pick(this.#clients);
  }

  #propose(
    field: number,
    body: Uint8Array,
    then: (outcome: ApplyOutcome) => void = () => {},
  ): void {
    const waiter = { settle: then, fail: () => {} };
    this.member.admission.chain.writeInternal(field, body, waiter);
  }

  #putOf(key: string, lease = 0n): RequestOpInit["requestPut"] {
    const value = `${this.#valueCount++}${"x".repeat(this.#random.below(60))}`;
    return encodePutRequest({ key: bytes(key), value: bytes(value), lease });
  }

  #put(): void {
    const body = this.#putOf(this.#random.pick(KEYS)) as Uint8Array;
    // Create some watchers in the middle of a batch of entries.
    const isWatched = this.#random.oneIn(8);
    this.#propose(RequestField.Put, body, () => isWatched && this.#watchSome());
  }

  #delete(): void {
    const [key, rangeEnd] = this.#random.pick(RANGES.slice(0, 8));
    const body = encodeDeleteRangeRequest({ key: bytes(key), rangeEnd: bytes(rangeEnd) });
    // Sometimes compact up to this deletion, and start a watcher that needs it.
    const isCompacted = this.#random.oneIn(4);
    this.#propose(RequestField.DeleteRange, body, ({ deleted, revision }) => {
      if (!isCompacted || deleted === 0) return;
      const entry = encodeCompactionEntry({ revision, autoMaintenance: this.#random.oneIn(2) });
      this.#propose(RequestField.Compaction, entry, () => {
        this.#watch(this.#pickClient(), {
          key: bytes(""),
          rangeEnd: bytes("\0"),
          startRevision: revision,
        });
      });
    });
  }

  #txn(): void {
    const keys = KEYS.filter(() => this.#random.oneIn(2));
    const success = keys.map((key) =>
      this.#random.oneIn(3)
        ? { requestDeleteRange: { key: bytes(key) } }
        : { requestPut: this.#putOf(key) },
    );
    this.#propose(RequestField.Txn, encodeTxnRequest({ success }));
  }

  #compact(): void {
    // An automatic compaction stays close to the newest revision, so that it overtakes deliveries.
    const autoMaintenance = this.#random.oneIn(2);
    const age = this.#random.below(autoMaintenance ? 3 : 30);
    const revision = Math.max(1, this.member.status.revision - age);
    this.#propose(RequestField.Compaction, encodeCompactionEntry({ revision, autoMaintenance }));
  }

  /** Attaches three keys to a new lease and revokes it, which deletes them at one revision. */
  #revokeLease(): void {
    const id = ++this.#lastLeaseId;
    this.#propose(RequestField.LeaseGrant, encodeLeaseGrantRequest({ id, ttl: 1000 }));
    for (const key of KEYS.slice(0, 3)) {
      this.#propose(RequestField.Put, this.#putOf(key, id) as Uint8Array);
    }
    this.#propose(RequestField.LeaseRevoke, encodeLeaseRevokeRequest({ id }));
  }

  #watchSome(): void {
    const random = this.#random;
    const [key, rangeEnd] = random.pick(RANGES);
    const { revision } = this.member.status;
    const startRevision = random.pick([
      0,
      0,
      revision + 1,
      revision,
      revision + 2 + random.below(10),
      1 + random.below(revision),
      Math.max(1, this.member.mvcc.compactRevision),
      Math.max(1, revision - random.below(20)),
    ]);
    const options = {
      key: bytes(key),
      rangeEnd: bytes(rangeEnd),
      startRevision,
      prevKv: random.oneIn(2),
      fragment: random.oneIn(2),
      progressNotify: random.oneIn(3),
      filters: random.pick([[], [], [], [FilterType.NOPUT], [FilterType.NODELETE]]),
    };
    // Identical watchers form a group, whose delivery can span several steps.
    const count = random.oneIn(6) ? 5 : 1;
    for (let i = 0; i < count; i++) this.#watch(this.#pickClient(), options);
  }

  #watch(client: WatchClient, options: Partial<WatchCreateRequest>): void {
    this.#watches.push(client.watch(options));
  }

  #cancelSome(): void {
    const client = this.#pickClient();
    const ids = [...client.live.keys()];
    if (ids.length > 0) client.cancel(this.#random.pick(ids));
  }

  #changeSpeed(): void {
    const { call } = this.#pickClient();
    call.readsImmediately = !call.readsImmediately;
    if (call.readsImmediately) call.read(Number.POSITIVE_INFINITY);
  }

  /** Replaces a client that disappears without closing its watchers. */
  #replaceClient(): void {
    const at = this.#random.below(this.#clients.length);
    this.#clients.splice(at, 1)[0]!.close();
    this.#connect();
  }

  /** Drains all streams, and checks that every watcher catches up and no event is missing. */
  #finish(): void {
    const isCaughtUp = (): boolean => {
      this.#observe();
      for (const { call } of this.#clients) {
        call.readsImmediately = true;
        call.read(Number.POSITIVE_INFINITY);
      }
      const { proposals } = this.member.replication;
      const { watch } = this.member;
      return proposals.pendingCount === 0 && !watch.isDelivering && watch.lag().watchers === 0;
    };
    assert.ok(this.world.runUntil(isCaughtUp, TIMEOUT_MS), "a watcher never catches up");
    // Compaction cancellations are also sent incrementally.
    this.#run(100);
    assert.ok(isCaughtUp(), "a watcher is behind again");
    for (const client of this.#clients) {
      for (const watch of client.live.values()) watch.completeThrough = this.#history.revision;
    }
    const known = new KnownChanges(this.#history.changes);
    for (const watch of this.#watches) {
      checkGuarantees(watch, known);
      this.#count(watch);
    }
    assert.ok(this.world.nowMs > 0);
  }

  #count({ received }: ClientWatch): void {
    for (const { response } of received) {
      this.tally.events += response.events.length;
      if (response.compactRevision > 0) this.tally.canceledCompacted++;
      if (response.fragment) this.tally.fragments++;
      const isProgress = response.events.length === 0 && !response.created && !response.canceled;
      if (isProgress) this.tally.progress++;
    }
  }
}

/** Returns small limits, so that rare situations happen in every run. */
function optionsFor(random: SimRandom): Partial<MemberOptions> {
  return {
    snapshotCount: 20 + random.below(100),
    snapshotCatchupEntries: random.below(20),
    backendBatchIntervalMs: 5 + random.below(100),
    backendBatchLimit: 1 + random.below(60),
    compactionBatchLimit: 1 + random.below(20),
    compactionSleepMs: 1,
    watchProgressNotifyMs: random.pick([20, 150, 600_000]),
    keysPerStep: random.fork("slices").pick([1, 2, 512]),
  };
}
