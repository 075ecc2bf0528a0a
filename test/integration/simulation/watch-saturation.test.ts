// Watchers and writers share a saturated member. Work takes no simulated time, so saturation is
// modeled by long event-loop iterations, in each of which a large batch of writes is applied.

import assert from "node:assert/strict";
import { test } from "node:test";
import type { Done, File } from "../../../src/io/io.ts";
import type { Member } from "../../../src/server/member/member.ts";
import type { MemberOptions } from "../../../src/server/options.ts";
import { WatchFlag } from "../../../src/state/watch/watcher.ts";
import { decodeWatchResponse } from "../../../src/wire/generated/messages/rpc-watch.ts";
import { TestCluster } from "../../simulation/test-cluster.ts";
import { SimWorld } from "../../simulation/world.ts";
import { overrideLimits } from "../../support/override-limits.ts";
import { FakeWatchSink } from "../../support/watch-sink.ts";

const WRITERS = 100;
const ITERATION_MS = 5;
const VALUE = "v".repeat(10_000);

/** A client that watches all keys with prev_kv, and checks that it misses no revision. */
class Reader {
  readonly sink = new FakeWatchSink((response) => this.#receive(response));
  revision: number;

  constructor(member: Member, startRevision = member.status.revision + 1) {
    this.revision = startRevision - 1;
    const stream = member.watch.openStream(this.sink, () => assert.fail("compacted"));
    const options = { from: "", to: undefined, flags: WatchFlag.PrevKv, id: 0n };
    member.watch.create(stream, { ...options, startRevision });
  }

  #receive(response: Uint8Array): void {
    for (const { kv, prevKv } of decodeWatchResponse(response).events) {
      assert.equal(kv!.modRevision, ++this.revision);
      assert.equal(prevKv?.version ?? 0, kv!.version - 1);
    }
  }
}

/** Clients that update large values through the leader, each as fast as it gets responses. */
class Load {
  readonly cluster: TestCluster;
  readonly leader: Member;
  writerCount = WRITERS;
  readonly #keyCount: number;
  #sentCount = 0;

  constructor(memberCount: number, keyCount: number, options: Partial<MemberOptions> = {}) {
    this.cluster = TestCluster.started({ size: memberCount, options });
    this.leader = this.cluster.leader!;
    this.#keyCount = keyCount;
    for (let at = 1; at <= memberCount; at++) {
      this.cluster.world.machine(BigInt(at)).clock.loopIterationMs = ITERATION_MS;
    }
    this.write(keyCount);
  }

  /** Makes `count` writes, calling `observe` after each. Returns how long they took. */
  write(count: number, observe = (): void => {}): number {
    const { cluster } = this;
    const beganMs = cluster.world.nowMs;
    const end = this.#sentCount + count;
    const writeNext = (): void => {
      observe();
      if (this.#sentCount === end) return;
      const key = `key${(this.#sentCount++ * 37) % this.#keyCount}`;
      cluster.put(this.leader, key, VALUE, () => cluster.world.schedule.after(0.1, writeNext));
    };
    for (let writer = 0; writer < this.writerCount; writer++) writeNext();
    assert.ok(cluster.until(() => this.#sentCount === end) && cluster.awaitResponses());
    assert.deepEqual(cluster.failures, []);
    return cluster.world.nowMs - beganMs;
  }

  /** Makes `count` writes, and returns the largest lag of the readers meanwhile, in revisions. */
  maxLag(count: number, member: Member, readers: readonly Reader[]): number {
    let maxLag = 0;
    this.write(count, () => {
      for (const { revision } of readers) {
        maxLag = Math.max(maxLag, member.status.revision - revision);
      }
    });
    return maxLag;
  }
}

const three = (create: () => Reader): Reader[] => [create(), create(), create()];

test("prompt watchers on a saturated follower stay within a few batches of the writes", () => {
  const load = new Load(2, WRITERS);
  const follower = load.cluster.running.find((member) => member !== load.leader)!;
  assert.ok(load.cluster.awaitApplied());
  const readers = three(() => new Reader(follower));
  const lag = load.maxLag(1000, follower, readers);
  assert.ok(lag <= 2 * WRITERS, `${lag} revisions behind`);
});

test("watchers that have fallen behind catch up while the writes continue", () => {
  const load = new Load(1, WRITERS);
  const readers = three(() => new Reader(load.leader));
  for (const { sink } of readers) sink.queuedBytes = Number.POSITIVE_INFINITY;
  load.write(300);
  for (const { sink } of readers) sink.drain();
  load.write(1000);
  const lag = load.maxLag(300, load.leader, readers);
  assert.ok(lag <= 2 * WRITERS, `${lag} revisions behind`);
});

test("a watcher keeps up although previous values must be read from a slow disk", () => {
  const load = new Load(1, 1500);
  const { disk } = load.cluster.world.machine(1n);
  load.cluster.world.runFor(1000);
  disk.hasColdCache = true;
  load.writerCount = 4;
  const lag = load.maxLag(600, load.leader, [new Reader(load.leader)]);
  assert.ok(lag <= 100, `${lag} revisions behind`);
});

test("writes yield to a watcher that the disk cannot serve at their full rate", () => {
  const load = new Load(1, 1500);
  load.cluster.world.runFor(1000);
  load.cluster.world.machine(1n).disk.hasColdCache = true;
  load.writerCount = 20;
  const lag = load.maxLag(1500, load.leader, [new Reader(load.leader)]);
  assert.ok(lag <= 400, `${lag} revisions behind`);
});

test("a small write overtakes a flood of large ones on a follower", () => {
  overrideLimits({ "bulk-window.ts:WINDOW_BYTES": 100_000 });
  const cluster = TestCluster.started({ size: 2 });
  const follower = cluster.running.find((member) => member !== cluster.leader)!;
  let doneCount = 0;
  for (let at = 0; at < 100; at++) cluster.put(follower, `large${at}`, VALUE, () => doneCount++);
  let aheadCount = Number.NaN;
  cluster.put(follower, "lease", "small", () => {
    aheadCount = doneCount;
  });
  assert.ok(cluster.awaitResponses());
  assert.deepEqual(cluster.failures, []);
  assert.ok(aheadCount <= 10, `${aheadCount} large writes went first, but 10 fill the window`);
});

test("large writes wait during a slow commit, so that apply need not pause for small ones", (t) => {
  // The WAL is written with O_DSYNC, so a slow `sync` affects only the database. The mock is
  // installed first, because a member looks up a file's methods when it opens the file.
  const probe = new SimWorld(1).machine(1n).disk.open("/probe", { mode: "create" });
  const prototype = Object.getPrototypeOf(probe) as File;
  const { sync } = prototype;
  const { mock } = t.mock.method(prototype, "sync");
  const load = new Load(1, WRITERS, { memoryBytes: 512 << 20 });
  const { backend } = load.leader;
  mock.mockImplementation(function (this: File, done: Done) {
    load.cluster.world.schedule.after(300, () => sync.call(this, done));
  });
  const tookMs = load.write(2000, () => assert.ok(!backend.isOverloaded));
  assert.ok(tookMs > 300, `no write waited for a commit in ${tookMs} ms`);
});

test("a watcher whose client reads slowly does not slow down writes", () => {
  const load = new Load(1, WRITERS);
  const aloneMs = load.write(600);
  const { sink } = new Reader(load.leader, /* startRevision */ 2);
  // The client reads one response every 20 ms, which is a small fraction of the writes.
  const send = sink.sendMessage.bind(sink);
  sink.sendMessage = () => {
    send();
    sink.queuedBytes = Number.POSITIVE_INFINITY;
    load.cluster.world.schedule.after(20, () => sink.drain());
  };
  const watchedMs = load.write(600);
  assert.ok(watchedMs <= 1.25 * aloneMs, `${watchedMs} ms instead of ${aloneMs} ms`);
});

test("watchers that are too numerous to keep up leave writes half of the time", () => {
  const load = new Load(1, WRITERS);
  const { watch } = load.leader;
  const buffer = new Uint8Array(1 << 20);
  const sink = { buffer, queuedBytes: 0, reserve: () => 0, sendMessage() {}, whenDrained() {} };
  const aloneMs = load.write(1000);
  for (let count = 0; count < 1000; count++) {
    const stream = watch.openStream(sink, () => assert.fail("compacted"));
    watch.create(stream, { from: "", to: undefined, flags: 0, startRevision: 0, id: 0n });
  }
  const watchedMs = load.write(1000);
  assert.ok(watch.isBehind);
  assert.ok(load.leader.watchScheduler.metrics.writeHolds.value > 0);
  assert.ok(watchedMs <= 2 * aloneMs + 50, `${watchedMs} ms instead of ${aloneMs} ms`);
  // The work for them is bounded too: about ten times the bytes written, and a step per iteration.
  assert.ok(watch.eventsSent < 30 * 1000, `${watch.eventsSent} events`);
});
