import assert from "node:assert/strict";
import { test } from "node:test";
import { ManualClock } from "../../test/support/manual-clock.ts";
import { JobQueue } from "./job-queue.ts";
import { type Evictable, type MemoryAccount, SharedBudget } from "./shared-budget.ts";

const LIMIT_BYTES = 1000;

class Bench {
  readonly clock = new ManualClock();
  readonly budget = new SharedBudget(this.clock, LIMIT_BYTES);
  /** Names of the evicted clients, in order. */
  readonly ended: string[] = [];

  /** Adds a client that holds `bytes` and releases all of them when evicted. */
  hold(name: string, network: string, bytes: number): MemoryAccount {
    const holder: Evictable = {
      evict: () => {
        this.ended.push(name);
        account.close();
      },
    };
    const account = this.budget.open(network, holder);
    account.charge(bytes);
    return account;
  }
}

test("a full budget takes from the largest holder, and never refuses a newcomer", () => {
  const bench = new Bench();
  bench.hold("small", "a", 100);
  bench.hold("large", "b", 850);
  const late = bench.hold("late", "c", 150);
  assert.deepEqual(bench.ended, [], "nothing ends inside the call that exceeds the limit");
  bench.clock.pass(1);
  assert.deepEqual(bench.ended, ["large"]);
  assert.equal(late.heldBytes, 150);
  assert.equal(bench.budget.usedBytes, 250);
});

test("the operator learns who holds too much, once a minute", () => {
  const bench = new Bench();
  const networks: string[] = [];
  bench.budget.onFull = (network) => networks.push(network);
  for (let at = 0; at < 90; at++) {
    bench.hold("stranger", "b", 1001);
    bench.clock.pass(1000);
  }
  assert.deepEqual(networks, ["b", "b"]);
});

test("many small connections of one network count as one large caller", () => {
  const bench = new Bench();
  bench.hold("honest", "a", 200);
  for (let at = 0; at < 90; at++) bench.hold("stranger", "b", 10);
  bench.clock.pass(1);
  assert.ok(!bench.ended.includes("honest"));
  // Eviction frees an eighth of the limit, so the next charge does not trigger another scan.
  assert.equal(bench.budget.usedBytes, 870);
});

test("behind one address, the one that makes no progress gives way to a larger one that does", () => {
  const bench = new Bench();
  const busy = bench.hold("busy", "proxy", 500);
  bench.hold("stuck", "proxy", 300);
  for (let at = 0; at < 30; at++) {
    bench.clock.pass(1000);
    busy.charge(-100);
    busy.charge(100);
  }
  bench.hold("late", "proxy", 250);
  bench.clock.pass(1);
  assert.deepEqual(bench.ended, ["stuck"]);
});

test("a caller that frees a part at a time is asked again, and the time of a turn is kept", () => {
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
  clock.pass(1);
  assert.equal(calls, 4);
  assert.equal(budget.usedBytes, 800);
  account.charge(150);
  clock.pass(1);
  assert.equal(calls, 4, "not above the limit");
});

test("memory is taken back before other long work goes on", () => {
  const bench = new Bench();
  let slices = 0;
  const queue = new JobQueue({
    monotonicMs: () => bench.clock.monotonicMs() + slices / 2,
    endOfTurn: (task) => bench.clock.endOfTurn(task),
  });
  for (let at = 0; at < 100; at++) {
    queue.enqueue(() => {
      slices++;
      // Only the first jobs run before the budget is exceeded and the next iteration ends.
      if (slices === 1) bench.hold("large", "a", 2 * LIMIT_BYTES);
      if (slices > 20) assert.deepEqual(bench.ended, ["large"]);
    });
  }
  bench.clock.pass(1);
  assert.equal(slices, 100);
});

test("a closed account holds nothing, whatever is charged later", () => {
  const bench = new Bench();
  const account = bench.hold("one", "a", 300);
  account.charge(-100);
  account.close();
  account.charge(-200);
  account.charge(50);
  assert.equal(account.heldBytes, 0);
  assert.equal(bench.budget.usedBytes, 0);
});

test("what is kept for long does not become dearer with time", () => {
  const bench = new Bench();
  bench.hold("watches", "a", 0).setLongLived(300);
  bench.clock.pass(1_000_000);
  const late = bench.hold("stranger", "b", 0);
  late.setLongLived(800);
  bench.clock.pass(1);
  assert.deepEqual(bench.ended, ["stranger"]);
  assert.equal(bench.budget.usedBytes, 300);
});

test("when memory is short, callers give back what they hold, but not what they keep", () => {
  const bench = new Bench();
  bench.hold("watch", "a", 0).setLongLived(100);
  bench.hold("stranger", "b", 800);
  assert.ok(!bench.budget.setHeadroom(100));
  assert.ok(bench.budget.setHeadroom(-100));
  bench.clock.pass(1);
  assert.deepEqual(bench.ended, ["stranger"]);
  assert.ok(!bench.budget.setHeadroom(-1000));
  bench.hold("late", "b", 500);
  bench.clock.pass(1);
  assert.deepEqual(bench.ended, ["stranger", "late"]);
  bench.budget.setHeadroom(1000);
  assert.equal(bench.budget.limitBytes, LIMIT_BYTES);
});
