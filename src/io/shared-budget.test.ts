import assert from "node:assert/strict";
import { test } from "node:test";
import { ManualClock } from "../../test/support/manual-clock.ts";
import { JobQueue } from "./job-queue.ts";
import { type Evictable, type MemoryAccount, SharedBudget } from "./shared-budget.ts";

const LIMIT_BYTES = 1000;

class Harness {
  readonly clock = new ManualClock();
  readonly budget = new SharedBudget(this.clock, LIMIT_BYTES);
  /** Names of the evicted clients, in order. */
  readonly evicted: string[] = [];

  /** Adds a client that holds `bytes` and releases all of them when evicted. */
  hold(name: string, network: string, bytes: number): MemoryAccount {
    const holder: Evictable = {
      evict: () => {
        this.evicted.push(name);
        account.close();
      },
    };
    const account = this.budget.open(network, holder);
    account.charge(bytes);
    return account;
  }
}

test("a full budget evicts the largest account and never rejects a new one", () => {
  const harness = new Harness();
  harness.hold("small", "a", 100);
  harness.hold("large", "b", 850);
  const late = harness.hold("late", "c", 150);
  assert.deepEqual(harness.evicted, [], "eviction must be asynchronous");
  harness.clock.advance(1);
  assert.deepEqual(harness.evicted, ["large"]);
  assert.equal(late.chargedBytes, 150);
  assert.equal(harness.budget.usedBytes, 250);
});

test("onFull reports the highest-scoring network at most once a minute", () => {
  const harness = new Harness();
  const networks: string[] = [];
  harness.budget.onFull = (network) => networks.push(network);
  for (let at = 0; at < 90; at++) {
    harness.hold("attacker", "b", 1001);
    harness.clock.advance(1000);
  }
  assert.deepEqual(networks, ["b", "b"]);
});

test("the scores of a network's connections are summed", () => {
  const harness = new Harness();
  harness.hold("honest", "a", 200);
  for (let at = 0; at < 90; at++) harness.hold("attacker", "b", 10);
  harness.clock.advance(1);
  assert.ok(!harness.evicted.includes("honest"));
  // Eviction frees an eighth of the limit, so the next charge does not trigger another scan.
  assert.equal(harness.budget.usedBytes, 870);
});

test("within a network, a stalled account is evicted before a larger active one", () => {
  const harness = new Harness();
  const busy = harness.hold("busy", "proxy", 500);
  harness.hold("stuck", "proxy", 300);
  for (let at = 0; at < 30; at++) {
    harness.clock.advance(1000);
    busy.charge(-100);
    busy.charge(100);
  }
  harness.hold("late", "proxy", 250);
  harness.clock.advance(1);
  assert.deepEqual(harness.evicted, ["stuck"]);
});

test("partial eviction is repeated and stays within a time slice", () => {
  const clock = new ManualClock();
  const budget = new SharedBudget(clock, LIMIT_BYTES);
  let calls = 0;
  const account = budget.open("a", {
    evict: (untilMs) => {
      assert.ok(untilMs > clock.monotonicMs());
      calls++;
      account.charge(-100);
    },
  });
  account.charge(1200);
  clock.advance(1);
  assert.equal(calls, 4);
  assert.equal(budget.usedBytes, 800);
  account.charge(150);
  clock.advance(1);
  assert.equal(calls, 4, "not above the limit");
});

test("eviction runs before queued jobs", () => {
  const harness = new Harness();
  let slices = 0;
  const queue = new JobQueue({
    monotonicMs: () => harness.clock.monotonicMs() + slices / 2,
    setImmediate: (task) => harness.clock.setImmediate(task),
  });
  for (let at = 0; at < 100; at++) {
    queue.enqueue(() => {
      slices++;
      // The first job exceeds the budget. Eviction must not wait for all the remaining jobs.
      if (slices === 1) harness.hold("large", "a", 2 * LIMIT_BYTES);
      if (slices > 20) assert.deepEqual(harness.evicted, ["large"]);
    });
  }
  harness.clock.advance(1);
  assert.equal(slices, 100);
});

test("a closed account ignores later charges", () => {
  const harness = new Harness();
  const account = harness.hold("one", "a", 300);
  account.charge(-100);
  account.close();
  account.charge(-200);
  account.charge(50);
  assert.equal(account.chargedBytes, 0);
  assert.equal(harness.budget.usedBytes, 0);
});

test("the score of long-lived memory does not grow with time", () => {
  const harness = new Harness();
  harness.hold("watches", "a", 0).setLongLivedBytes(300);
  harness.clock.advance(1_000_000);
  const late = harness.hold("attacker", "b", 0);
  late.setLongLivedBytes(800);
  harness.clock.advance(1);
  assert.deepEqual(harness.evicted, ["attacker"]);
  assert.equal(harness.budget.usedBytes, 300);
});

test("lowering the limit evicts charged memory but not long-lived memory", () => {
  const harness = new Harness();
  harness.hold("watch", "a", 0).setLongLivedBytes(100);
  harness.hold("attacker", "b", 800);
  // `setHeadroom` returns true while eviction is in progress.
  assert.ok(!harness.budget.setHeadroom(100));
  assert.ok(harness.budget.setHeadroom(-100));
  harness.clock.advance(1);
  assert.deepEqual(harness.evicted, ["attacker"]);
  assert.ok(!harness.budget.setHeadroom(-1000));
  harness.hold("late", "b", 500);
  harness.clock.advance(1);
  assert.deepEqual(harness.evicted, ["attacker", "late"]);
  harness.budget.setHeadroom(1000);
  assert.equal(harness.budget.limitBytes, LIMIT_BYTES);
});
