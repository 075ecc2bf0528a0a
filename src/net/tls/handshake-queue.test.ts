import assert from "node:assert/strict";
import type { Socket } from "node:net";
import { test } from "node:test";
import { SteppedClock } from "../../../test/support/manual-clock.ts";
import { type Handshake, HandshakeQueue } from "./handshake-queue.ts";

const LIMITS = { waiting: 4, active: 2 };

/** Records the events of a queue's handshakes by name. */
class QueueHarness {
  readonly clock: SteppedClock = new SteppedClock();
  readonly queue: HandshakeQueue;
  events: string[] = [];
  /** Time that the thread has spent on work other than handshakes. */
  otherWorkMs = 0;
  /** Time that OpenSSL needs for each handshake. */
  costMs = 0;

  constructor(limits = LIMITS) {
    this.queue = new HandshakeQueue(this.clock, limits, () => this.otherWorkMs / 1000);
  }

  add(name: string, remoteAddress = "10.0.0.1"): Handshake {
    return this.queue.add({ remoteAddress } as Socket, {
      begin: () => {
        this.events.push(name);
        this.clock.advance(this.costMs);
      },
      reject: (reason) => this.events.push(`${name}: ${reason}`),
    });
  }

  /** Returns the events of one event-loop iteration. */
  async runIteration(): Promise<string[]> {
    this.events = [];
    await new Promise((resolve) => setImmediate(resolve));
    return this.events;
  }
}

test("one handshake starts per iteration, round-robin by address", async () => {
  const harness = new QueueHarness();
  for (const name of ["a1", "a2"]) harness.queue.markReady(harness.add(name));
  harness.queue.markReady(harness.add("b1", "10.0.0.2"));
  const silent = harness.add("silent");
  assert.deepEqual([await harness.runIteration(), await harness.runIteration()], [["a1"], ["b1"]]);
  // The limit of two active handshakes is reached, and neither has stalled yet.
  harness.clock.advance(999);
  assert.deepEqual(await harness.runIteration(), []);
  harness.clock.advance(1);
  assert.deepEqual(await harness.runIteration(), ["a1: too many handshakes", "a2"]);
  assert.deepEqual(await harness.runIteration(), []);
  harness.queue.markReady(silent);
  harness.queue.done(silent);
  assert.deepEqual(await harness.runIteration(), []);
});

test("the time in the queue does not count toward a handshake's timeout", async () => {
  const harness = new QueueHarness();
  harness.costMs = 4000;
  const handshakes = ["a", "b", "c", "d"].map((name) => harness.add(name));
  for (const handshake of handshakes) harness.queue.markReady(handshake);
  const events: string[] = [];
  for (const handshake of handshakes) {
    events.push(...(await harness.runIteration()));
    harness.queue.done(handshake);
  }
  assert.deepEqual(events, ["a", "b", "c", "d"]);
});

test("clients with a long round trip wait for one another instead of being evicted", async () => {
  const harness = new QueueHarness();
  const handshakes = ["a", "b", "c", "d"].map((name) => harness.add(name));
  for (const handshake of handshakes) harness.queue.markReady(handshake);
  const events: string[] = [];
  for (const handshake of handshakes) {
    for (let count = 0; count < 3; count++) events.push(...(await harness.runIteration()));
    harness.clock.advance(400);
    harness.queue.done(handshake);
  }
  assert.deepEqual(events, ["a", "b", "c", "d"]);
});

test("newer connections overtake a client only while the queue is long", async () => {
  const harness = new QueueHarness({ waiting: 100, active: 100 });
  for (let number = 1; number <= 34; number++) harness.queue.markReady(harness.add(`${number}`));
  for (const next of ["34", "33", "1", "2"]) assert.deepEqual(await harness.runIteration(), [next]);
});

test("a handshake during which the process was throttled does not cause a long pause", async () => {
  const harness = new QueueHarness();
  harness.costMs = 90;
  harness.otherWorkMs = 5;
  for (const name of ["a", "b"]) harness.queue.markReady(harness.add(name));
  assert.deepEqual(await harness.runIteration(), ["a"]);
  harness.clock.advance(20);
  assert.deepEqual(await harness.runIteration(), ["b"]);
});

test("a full queue evicts the oldest handshake of the busiest address", () => {
  const harness = new QueueHarness();
  harness.add("other", "10.0.0.2");
  for (const name of ["a1", "a2", "a3", "a4"]) harness.add(name);
  assert.deepEqual(harness.events, ["a1: too many handshakes"]);
  assert.deepEqual([harness.queue.size, harness.queue.evicted.value], [4, 1]);
});

test("an IPv6 network counts as one address", () => {
  const harness = new QueueHarness();
  harness.add("other", "2001:db8:1:2::5");
  for (const host of ["0:0:1::1", ":5:6:7:8", ":9"]) harness.add(host, `2001:db8:${host}`);
  harness.events = [];
  harness.add("last", "2001:db8::77");
  assert.equal(harness.events.length, 1);
  assert.doesNotMatch(harness.events[0]!, /other/);
});

test("a client whose ClientHello times out is rejected", () => {
  const harness = new QueueHarness();
  harness.add("silent");
  harness.clock.advance(9000);
  harness.add("later");
  assert.deepEqual(harness.events, []);
  harness.clock.advance(2000);
  assert.deepEqual(harness.events, ["silent: i/o timeout"]);
  harness.clock.advance(9000);
  assert.equal(harness.queue.size, 0);
});

test("while the thread has other work, handshakes get 25% of its time", async () => {
  const harness = new QueueHarness();
  harness.costMs = 2;
  const first = [harness.add("a"), harness.add("b")];
  for (const handshake of first) harness.queue.markReady(handshake);
  harness.otherWorkMs = 5;
  assert.deepEqual(await harness.runIteration(), ["a"]);
  assert.deepEqual(await harness.runIteration(), []);
  harness.clock.advance(5);
  assert.deepEqual(await harness.runIteration(), []);
  harness.clock.advance(1);
  assert.deepEqual(await harness.runIteration(), ["b"]);
  // The thread has done no other work since the last handshake, so the queue does not pause.
  for (const handshake of first) harness.queue.done(handshake);
  harness.clock.advance(100);
  for (const name of ["c", "d"]) harness.queue.markReady(harness.add(name));
  assert.deepEqual([await harness.runIteration(), await harness.runIteration()], [["c"], ["d"]]);
});
