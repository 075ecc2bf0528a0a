// Checks reads and watches below automatic compactions against a model that never compacts:
//
// - Every response is the model's.
// - A request fails as compacted only if a client has compacted its revision, or if its range had
//   an event up to the member's compact revision. A summary that is over its limits excuses the
//   rest.
// - A request for a revision that a client has compacted always fails.
//
// Three members compact slowly, so that requests, crashes and snapshots meet compactions in every
// phase. Writes are sequential, which keeps the model in step. Reads and watches run beside them.

import assert from "node:assert/strict";
import type { Member } from "../../../src/server/member/member.ts";
import {
  MAX_SUMMARY_INTERVAL_COUNT,
  MAX_SUMMARY_KEY_BYTES,
} from "../../../src/state/mvcc/tombstone-summary.ts";
import type { WatchLimits } from "../../../src/state/watch/watcher.ts";
import { Errors } from "../../../src/wire/errors.ts";
import { encodeKeyValue, type KeyValue } from "../../../src/wire/generated/messages/kv.ts";
import { encodeCompactionEntry } from "../../../src/wire/generated/messages/quorate.ts";
import {
  decodeRangeRequest,
  decodeRangeResponse,
  encodeRangeRequest,
  type RangeRequest,
  type RangeResponse,
  SortOrder,
} from "../../../src/wire/generated/messages/rpc-kv.ts";
import {
  decodeRangeStreamResponse,
  decodeTxnRequest,
  decodeTxnResponse,
  encodeTxnRequest,
  type RequestOpInit,
} from "../../../src/wire/generated/messages/rpc-txn.ts";
import { Paths } from "../../../src/wire/generated/services.ts";
import { RequestField } from "../../../src/wire/internal-raft-request.ts";
import { RpcError } from "../../../src/wire/status.ts";
import { Model } from "../../model/model.ts";
import { FakeStream } from "../../support/fake-call.ts";
import { SimCall } from "../cluster/sim-call.ts";
import type { SimRandom } from "../sim-random.ts";
import { TestCluster } from "../test-cluster.ts";
import { checkGuarantees } from "../watch/guarantees.ts";
import type { Change } from "../watch/history.ts";
import { KnownChanges, rangeMatcher } from "../watch/known-changes.ts";
import { type ClientWatch, WatchClient } from "../watch/watch-client.ts";

const MEMBERS = 3;
const STEPS = 400;
const bytes = (text: string): Uint8Array => Buffer.from(text, "latin1");

/** Most writes go to the hot keys, so that the others are quiet for many compactions. */
const HOT_KEYS = ["b/hot", "d/1", "d/2", "d/3"];
const COLD_KEYS = ["a/1", "a/2", "a/3", "b/1", "b/2", "c", "e/1", "e/2"];
const KEYS = [...HOT_KEYS, ...COLD_KEYS];
const RANGES: readonly (readonly [string, string])[] = [
  ...[...KEYS, "absent"].map((key) => [key, ""] as const),
  ...["a", "a", "b", "d", "e", "e"].map((name) => [`${name}/`, `${name}0`] as const),
  ["a/2", "b/2"],
  ["b/hot\0", "d/1"],
  ["e", "\0"],
  ["\0", "\0"],
];

type Keys = Pick<RangeRequest, "key" | "rangeEnd">;
type ReadResult = Pick<RangeResponse, "kvs" | "more" | "count"> | RpcError;

/** Counters that show whether the workload reaches what it should test. */
export interface Tally {
  /** Requests below the member's compact revision that succeeded, and that failed. */
  quietReads: number;
  quietWatches: number;
  compactedReads: number;
  compactedWatches: number;
  /** Quiet reads that began while the member was compacting, or after it had got a snapshot. */
  duringCompaction: number;
  afterSnapshot: number;
}

export function newTally(): Tally {
  const failed = { compactedReads: 0, compactedWatches: 0 };
  return { quietReads: 0, quietWatches: 0, ...failed, duringCompaction: 0, afterSnapshot: 0 };
}

export class QuietSimulation {
  readonly #tally: Tally;
  readonly #cluster: TestCluster;
  readonly #random: SimRandom;
  readonly #model = new Model();
  readonly #changes: Change[] = [];
  readonly #latest = new Map<string, KeyValue>();
  /** The compactions that clients have requested, in order. */
  readonly #clientCompactions: { readonly index: number; readonly revision: number }[] = [];
  /** The highest revision that a client has asked to compact, even if that is still in flight. */
  #clientRevision = 0;
  readonly #watches: { watch: ClientWatch; client: WatchClient; floor: number }[] = [];
  /** Checks that run after the current step, because a member would catch what they throw. */
  readonly #checks: (() => void)[] = [];
  readonly #watchLimits: Partial<WatchLimits>;
  #downMember: number | undefined;

  constructor(seed: number, tally: Tally = newTally()) {
    this.#tally = tally;
    this.#cluster = new TestCluster({ seed, size: MEMBERS });
    const random = this.#cluster.world.random.fork("workload");
    this.#random = random;
    this.#watchLimits = {
      // A client that stops reading falls behind immediately, and compactions then overtake it.
      maxStreamBytes: 1,
      sliceRecords: random.pick([2, 5, 1000]),
      stepBudget: random.pick([1, 100, 2500]),
    };
    for (let at = 1; at <= MEMBERS; at++) {
      this.#cluster.configure(at, {
        snapshotCount: 10 + random.below(30),
        snapshotCatchupEntries: random.below(5),
        backendBatchIntervalMs: 1 + random.below(50),
        backendBatchLimit: 1 + random.below(30),
        compactionBatchLimit: random.pick([1, 2, 1000]),
        compactionSleepMs: random.pick([1, 10]),
        keysPerStep: random.pick([1, 2, 512]),
      });
    }
  }

  play(): void {
    const cluster = this.#cluster;
    cluster.startAll();
    assert.ok(cluster.awaitReady());
    for (let step = 0; step < STEPS; step++) {
      this.#act();
      if (this.#random.oneIn(3)) cluster.world.runFor(this.#random.below(10));
      for (const check of this.#checks.splice(0)) check();
    }
    if (this.#downMember !== undefined) this.#toggleFault();
    assert.ok(cluster.awaitApplied());
    this.#finishWatches();
    for (const check of this.#checks.splice(0)) check();
  }

  #act(): void {
    const draw = this.#random.below(100);
    if (draw < 30) this.#write();
    else if (draw < 40) this.#compact("auto-maintenance");
    else if (draw < 41) this.#compact("client");
    else if (draw < 44) this.#toggleFault();
    else if (draw < 60) this.#watch();
    else if (draw < 65) this.#toggleSpeed();
    else this.#read();
  }

  /** Proposes an entry at the leader, and waits until that member has applied it. */
  #propose(field: number, body: Uint8Array): { index: number; error: RpcError | null } {
    const cluster = this.#cluster;
    assert.ok(cluster.until(() => cluster.leader?.status.isLeader === true));
    const leader = cluster.leader!;
    let result: { index: number; error: RpcError | null } | undefined;
    leader.admission.chain.writeInternal(field, body, {
      settle: ({ error }) => {
        result = { index: leader.state.appliedIndex, error };
      },
      fail: (error) => this.#checks.push(() => assert.fail(error.message)),
    });
    assert.ok(cluster.until(() => result !== undefined));
    return result!;
  }

  #write(): void {
    const random = this.#random;
    const drawKey = (): string => random.pick(random.oneIn(4) ? COLD_KEYS : HOT_KEYS);
    const keys = new Set([drawKey(), ...(random.oneIn(4) ? [drawKey(), drawKey()] : [])]);
    const value = bytes(`${this.#model.revision}`);
    const success = [...keys].map(bytes).map((key): RequestOpInit => {
      return random.oneIn(3) ? { requestDeleteRange: { key } } : { requestPut: { key, value } };
    });
    const body = encodeTxnRequest({ success });
    const recordCount = this.#model.records.length;
    this.#model.txn(decodeTxnRequest(body));
    for (const { main, key, keyValue } of this.#model.records.slice(recordCount)) {
      this.#changes.push({ revision: main, key, kv: keyValue, previous: this.#latest.get(key) });
      if (keyValue === undefined) this.#latest.delete(key);
      else this.#latest.set(key, keyValue);
    }
    assert.equal(this.#propose(RequestField.Txn, body).error, null);
  }

  #compact(by: "client" | "auto-maintenance"): void {
    const revision = this.#pastRevision(by === "client" ? 60 : 8);
    if (by === "client") this.#clientRevision = Math.max(this.#clientRevision, revision);
    const body = encodeCompactionEntry({ revision, autoMaintenance: by !== "client" });
    const { index, error } = this.#propose(RequestField.Compaction, body);
    if (by === "client" && error === null) this.#clientCompactions.push({ index, revision });
  }

  #pastRevision(maxAge: number): number {
    return Math.max(1, this.#model.revision - this.#random.below(maxAge));
  }

  /** Takes a member down, or starts it again. It then needs a snapshot if it has missed enough. */
  #toggleFault(): void {
    const cluster = this.#cluster;
    if (this.#downMember === undefined) {
      this.#downMember = 1 + this.#random.below(MEMBERS);
      const member = cluster.member(this.#downMember);
      for (const { client } of this.#watches) if (client.member === member) client.close();
      if (this.#random.oneIn(4)) cluster.stop(this.#downMember);
      else cluster.crash(this.#downMember);
    } else {
      cluster.start(this.#downMember);
      this.#downMember = undefined;
    }
    assert.ok(cluster.awaitReady());
  }

  #drawKeys(): Keys {
    const [key, rangeEnd] = this.#random.pick(RANGES);
    return { key: bytes(key), rangeEnd: bytes(rangeEnd) };
  }

  /** Returns the highest revision that clients have compacted, as far as `member` has applied. */
  #floorAt(member: Member): number {
    const isApplied = ({ index }: { index: number }) => index <= member.state.appliedIndex;
    return this.#clientCompactions.findLast(isApplied)?.revision ?? 0;
  }

  #read(): void {
    const random = this.#random;
    const member = random.pick(this.#cluster.running);
    const revision = Math.min(member.status.revision, this.#pastRevision(40));
    const encoded = encodeRangeRequest({
      ...this.#drawKeys(),
      revision,
      serializable: true,
      limit: random.pick([0, 0, 1, 2]),
      sortOrder: random.pick([SortOrder.NONE, SortOrder.NONE, SortOrder.DESCEND]),
      keysOnly: random.oneIn(6),
      countOnly: random.oneIn(6),
    });
    const request = decodeRangeRequest(encoded);
    const floor = this.#floorAt(member);
    const isBelowCompaction = revision < member.mvcc.compactRevision;
    const isCompacting = member.state.compaction.current !== undefined;
    const hasSnapshot = member.backend.replacementCount > 0;
    this.#send(member, request, (result) => {
      const { compactRevision } = member.mvcc;
      const name = `a read of ${describe(request)} at ${revision}`;
      this.#checks.push(() => {
        if (result instanceof RpcError) {
          assert.equal(result, Errors.Compacted, name);
          this.#tally.compactedReads++;
          if (revision < this.#clientRevision) return;
          this.#requireEvent(name, request, revision + 1, compactRevision);
          return;
        }
        assert.ok(revision >= floor, `${name} ignores a client's compaction`);
        assert.deepEqual(
          comparable(result),
          comparable(this.#model.range(request)),
          `${name} is wrong`,
        );
        if (!isBelowCompaction) return;
        this.#tally.quietReads++;
        if (isCompacting) this.#tally.duringCompaction++;
        if (hasSnapshot) this.#tally.afterSnapshot++;
      });
    });
  }

  /** Sends a read as a Range, a read-only transaction or a RangeStream. */
  #send(member: Member, request: RangeRequest, done: (result: ReadResult) => void): void {
    const api = this.#cluster.api(member);
    const callUnary = (path: string, body: Uint8Array, decode: (body: Uint8Array) => ReadResult) =>
      api.call(
        path,
        body,
        new SimCall((result) => done(result instanceof RpcError ? result : decode(result))),
      );
    const method = this.#random.pick(["Range", "Txn", "RangeStream"]);
    if (method === "Txn") {
      const body = encodeTxnRequest({ success: [{ requestRange: request }] });
      callUnary(Paths.KV.Txn, body, (txn) => decodeTxnResponse(txn).responses[0]!.responseRange!);
    } else if (method === "Range" || request.sortOrder !== SortOrder.NONE) {
      callUnary(Paths.KV.Range, encodeRangeRequest(request), decodeRangeResponse);
    } else {
      const kvs: KeyValue[] = [];
      const call = new FakeStream((message) => {
        const chunk = decodeRangeStreamResponse(message.slice()).rangeResponse!;
        kvs.push(...chunk.kvs);
        if (chunk.header !== undefined) done({ ...chunk, kvs });
      });
      call.fail = done;
      api.callServerStream(Paths.KV.RangeStream, encodeRangeRequest(request), call);
    }
  }

  /** Checks that a rejection had a reason: an event in [from, through], or a full summary. */
  #requireEvent(name: string, keys: Keys, from: number, through: number): void {
    const deleted = new Set(this.#changes.filter(({ kv }) => !kv).map(({ key }) => key));
    const isLong = (key: string): boolean => key.length >= MAX_SUMMARY_KEY_BYTES;
    if (deleted.size > MAX_SUMMARY_INTERVAL_COUNT || [...deleted].some(isLong)) return;
    const isInRange = rangeMatcher(keys);
    const hadEvent = this.#changes.some(
      ({ revision, key }) => revision >= from && revision <= through && isInRange(key),
    );
    assert.ok(hadEvent, `${name} failed, although it was quiet through ${through}`);
  }

  #watch(): void {
    const member = this.#random.pick(this.#cluster.running);
    const client = new WatchClient(member, this.#cluster.api(member).methods);
    Object.assign(member.watch.limits, this.#watchLimits);
    client.call.readsImmediately = this.#random.oneIn(2);
    const keys = this.#drawKeys();
    const isInRange = rangeMatcher(keys);
    // Go clients often resume at the last change of their range.
    const lastChange = this.#changes.findLast(({ key }) => isInRange(key))?.revision ?? 1;
    const startRevision = this.#random.pick([
      lastChange,
      this.#pastRevision(40),
      this.#pastRevision(40),
    ]);
    const watch = client.watch({
      ...keys,
      startRevision,
      prevKv: this.#random.oneIn(2),
    });
    this.#watches.push({ watch, client, floor: this.#floorAt(member) });
  }

  #toggleSpeed(): void {
    for (const { client } of this.#watches) {
      if (this.#random.oneIn(3)) client.call.read(Number.POSITIVE_INFINITY);
    }
  }

  #finishWatches(): void {
    const cluster = this.#cluster;
    const open = this.#watches.filter(({ client }) => !client.call.isCanceled);
    for (const { client } of open) {
      client.call.readsImmediately = true;
      client.call.read(Number.POSITIVE_INFINITY);
    }
    const isSynced = ({ watch }: Member) => !watch.isDelivering && watch.lag().watchers === 0;
    assert.ok(cluster.until(() => cluster.running.every(isSynced)));
    for (const { watch } of open) watch.completeThrough = this.#model.revision;
    const known = new KnownChanges(this.#changes);
    for (const { watch, floor } of this.#watches) {
      checkGuarantees(watch, known);
      this.#checkWatch(watch, floor, known);
    }
  }

  #checkWatch(watch: ClientWatch, floor: number, known: KnownChanges): void {
    const { request, received, nextRevision, completeThrough } = watch;
    const { startRevision, prevKv } = request;
    const name = `a watch of ${describe(request)} from ${startRevision}`;
    const events = received.flatMap(({ response }) => response.events);
    const compactRevision = received.at(-1)?.response.compactRevision ?? 0;
    if (compactRevision > 0) {
      this.#tally.compactedWatches++;
      // The puts of the next revision are still there if they are the range's last change.
      const isInRange = rangeMatcher(request);
      const needsRemoved = this.#changes.some(({ revision, key, kv, previous }) => {
        return revision === nextRevision && isInRange(key) && (!kv || (prevKv && previous));
      });
      if (nextRevision >= this.#clientRevision && !needsRemoved)
        this.#requireEvent(name, request, nextRevision + 1, compactRevision);
    } else if (completeThrough > 0) {
      assert.ok(startRevision >= floor, `${name} ignores a client's compaction`);
      if (startRevision < watch.compactRevisionAtCreate) this.#tally.quietWatches++;
    }
    // As in etcd, an event has no previous value if a client has compacted up to it.
    for (const event of prevKv ? events : []) {
      const { key, modRevision } = event.kv!;
      if (modRevision <= this.#clientRevision) continue;
      const { previous } = known.find(`${Buffer.from(key).toString("latin1")}@${modRevision}`)!;
      assert.equal(
        event.prevKv?.modRevision,
        previous?.modRevision,
        `${name} lacks a previous value`,
      );
    }
  }
}

function comparable(result: ReadResult) {
  assert.ok(!(result instanceof RpcError));
  const { kvs, more, count } = result;
  return { kvs: kvs.map((kv) => Buffer.from(encodeKeyValue(kv)).toString("hex")), more, count };
}

function describe({ key, rangeEnd }: Keys): string {
  return JSON.stringify([key, rangeEnd].map((bound) => Buffer.from(bound).toString("latin1")));
}
