import assert from "node:assert/strict";
import type { Socket } from "node:net";
import { test } from "node:test";
import { SteppedClock } from "../../../test/support/manual-clock.ts";
import { type Handshake, HandshakeQueue } from "./handshake-queue.ts";

const LIMITS = { waiting: 4, active: 2 };

/** Records the events of a queue's handshakes by name. */
class QueueBench {
  readonly clock: SteppedClock = new SteppedClock();
  readonly queue: HandshakeQueue = new HandshakeQueue(
    this.clock,
    LIMITS,
    () => this.workedMs / 1000,
  );
  events: string[] = [];
  /** Time that the thread has spent on work other than handshakes. */
  workedMs = 0;
  /** Time that OpenSSL needs for each handshake. */
  costMs = 0;

  add(name: string, remoteAddress = "10.0.0.1"): Handshake {
    return this.queue.add({ remoteAddress } as Socket, {
      begin: () => {
        this.events.push(name);
        this.clock.pass(this.costMs);
      },
      reject: (reason) => this.events.push(`${name}: ${reason}`),
    });
  }

  /** Returns the events of one event-loop iteration. */
  async turn(): Promise<string[]> {
    this.events = [];
    await new Promise((resolve) => setImmediate(resolve));
    return this.events;
  }
}

test("one handshake begins per turn, and addresses take turns", async () => {
  const bench = new QueueBench();
  for (const name of ["a1", "a2"]) bench.queue.ready(bench.add(name));
  bench.queue.ready(bench.add("b1", "10.0.0.2"));
  const silent = bench.add("silent");
  assert.deepEqual([await bench.turn(), await bench.turn()], [["a2"], ["b1"]]);
  // The limit of two active handshakes is reached, so the busiest address loses its oldest.
  assert.deepEqual(await bench.turn(), ["a2: too many handshakes", "a1"]);
  assert.deepEqual(await bench.turn(), []);
  bench.queue.ready(silent);
  bench.queue.done(silent);
  assert.deepEqual(await bench.turn(), []);
});

test("when too many handshakes wait, the address with the most of them loses its oldest", () => {
  const bench = new QueueBench();
  bench.add("other", "10.0.0.2");
  for (const name of ["a1", "a2", "a3", "a4"]) bench.add(name);
  assert.deepEqual(bench.events, ["a1: too many handshakes"]);
  assert.deepEqual([bench.queue.size, bench.queue.evicted.value], [4, 1]);
});

test("an IPv6 network counts as one address", () => {
  const bench = new QueueBench();
  bench.add("other", "2001:db8:1:2::5");
  for (const host of ["0:0:1::1", ":5:6:7:8", ":9"]) bench.add(host, `2001:db8:${host}`);
  bench.events = [];
  bench.add("last", "2001:db8::77");
  assert.equal(bench.events.length, 1);
  assert.doesNotMatch(bench.events[0]!, /other/);
});

test("a client whose first message does not arrive in time is refused", () => {
  const bench = new QueueBench();
  bench.add("silent");
  bench.clock.pass(9000);
  bench.add("later");
  assert.deepEqual(bench.events, []);
  bench.clock.pass(2000);
  assert.deepEqual(bench.events, ["silent: i/o timeout"]);
  bench.clock.pass(9000);
  assert.equal(bench.queue.size, 0);
});

test("while the thread has other work, handshakes get a quarter of it", async () => {
  const bench = new QueueBench();
  bench.costMs = 2;
  const first = [bench.add("a"), bench.add("b")];
  for (const handshake of first) bench.queue.ready(handshake);
  bench.workedMs = 5;
  assert.deepEqual(await bench.turn(), ["b"]);
  assert.deepEqual(await bench.turn(), []);
  bench.clock.pass(5);
  assert.deepEqual(await bench.turn(), []);
  bench.clock.pass(1);
  assert.deepEqual(await bench.turn(), ["a"]);
  // There was no other work since, so the queue does not pause.
  for (const handshake of first) bench.queue.done(handshake);
  bench.clock.pass(100);
  for (const name of ["c", "d"]) bench.queue.ready(bench.add(name));
  assert.deepEqual([await bench.turn(), await bench.turn()], [["d"], ["c"]]);
});
