import assert from "node:assert/strict";
import { test } from "node:test";
import { SimRandom } from "../../../test/simulation/sim-random.ts";
import { ManualClock } from "../../../test/support/manual-clock.ts";
import { silentLogger } from "../../base/log.ts";
import { memoryPlan } from "../../base/memory-plan.ts";
import { TaskScope } from "../../io/task.ts";
import { Errors } from "../../wire/errors.ts";
import { encodePutRequest } from "../../wire/generated/messages/rpc-kv.ts";
import { RequestField } from "../../wire/internal-raft-request.ts";
import type { RpcError } from "../../wire/status.ts";
import { Proposals, type Waiter } from "../replication/proposals.ts";
import { ServerMetrics } from "../server-metrics.ts";
import { Admission } from "./admission.ts";
import { diskFull, type Shortage } from "./space-budget.ts";
import { WriteQueue } from "./write-queue.ts";

const { Put, DeleteRange, LeaseRevoke, Compaction } = RequestField;
const TOO_MANY = Errors.RequestTooManyRequests;

/** Stage 3 of admission control, in front of a Raft node that commits nothing. */
class Fixture {
  readonly clock = new ManualClock();
  readonly tasks = new TaskScope();
  readonly entries: Uint8Array[] = [];
  readonly errors: RpcError[] = [];
  readonly raft = {
    commit: 0,
    lead: 1n,
    term: 1,
    uncommittedBytes: 0,
    pendingBytes: 0,
    propose: (data: Uint8Array) => {
      if (this.raft.lead === 0n) return "unavailable" as const;
      this.entries.push(data);
      return "ok" as const;
    },
  };
  readonly proposals: Proposals;
  readonly budget = { historyRatio: 0, shortageFor: (): Shortage | undefined => undefined };
  readonly flowControl = { slowdown: 0, minBytesPerMs: 1 };
  readonly writeQueue: WriteQueue;
  readonly #admission: Admission;

  constructor() {
    const options = { maxRequestBytes: 10_000, electionMs: 1000 };
    const env = { clock: this.clock, tasks: this.tasks, metrics: new ServerMetrics(), options };
    const proposals = new Proposals({
      ...env,
      log: silentLogger,
      random: new SimRandom(1),
      raft: this.raft,
      memberId: 1n,
      timeouts: { errorFor: () => Errors.Timeout },
      appliedIndex: () => 0,
      wake() {},
    });
    const writeQueue = new WriteQueue({
      ...env,
      proposals,
      budget: this.budget,
      flowControl: this.flowControl,
      bulkWindow: { isBulk: (bytes) => bytes > 2048, isOpen: () => true },
      maxDelayedBytes: 100_000,
    });
    const memory = {};
    this.proposals = proposals;
    this.writeQueue = writeQueue;
    this.#admission = new Admission({
      ...env,
      proposals,
      writeQueue,
      memory,
      budget: this.budget,
    } as never);
  }

  /** Returns the error if the request is rejected immediately. Then reuses the request's memory. */
  write(field: number, value = "", waiter: Waiter = this.waiter()): RpcError | undefined {
    const request = encodePutRequest({ key: Buffer.from("k"), value: Buffer.from(value) });
    const errorCount = this.errors.length;
    this.#admission.writeInternal(field, request, waiter);
    request.fill(0);
    return this.errors[errorCount];
  }

  waiter(): Waiter {
    return { settle() {}, fail: (error) => void this.errors.push(error) };
  }

  /** The words in angle brackets that the proposed entries contain, in order. */
  get proposed(): string[] {
    return Buffer.concat(this.entries).toString("latin1").match(/<\w+>/g) ?? [];
  }

  /** Also uses up the small writes' minimum rate, with a write that is not recorded. */
  exceedHistoryBudget(historyRatio: number): void {
    this.budget.historyRatio = historyRatio;
    this.flowControl.minBytesPerMs = 0.001;
    this.write(Put, "", { settle() {}, fail() {} });
    this.entries.length = 0;
  }

  pass(ms: number): void {
    for (let passed = 0; passed < ms; passed += 5) {
      this.clock.advance(5);
    }
  }
}

test("with a large apply backlog, only requests that free space are admitted", () => {
  const fixture = new Fixture();
  const writeEach = () =>
    [Put, DeleteRange, LeaseRevoke, Compaction].map((field) => fixture.write(field));
  fixture.raft.commit = 5000;
  assert.deepEqual(writeEach(), Array(4).fill(undefined));
  fixture.raft.commit = 5001;
  assert.deepEqual(writeEach(), [TOO_MANY, undefined, undefined, undefined]);
  fixture.raft.commit = 10_001;
  assert.deepEqual(writeEach(), Array(4).fill(TOO_MANY));
});

test("writes that wait for a leader or for space count as uncommitted until they fail", () => {
  for (const waitsFor of ["leader", "space"]) {
    const fixture = new Fixture();
    if (waitsFor === "leader") fixture.raft.lead = 0n;
    else fixture.exceedHistoryBudget(2);
    fixture.raft.uncommittedBytes = memoryPlan().uncommitted - 1000;
    const put = () => fixture.write(Put, "v".repeat(600));
    assert.deepEqual([put(), put()], [undefined, TOO_MANY], waitsFor);
    fixture.pass(10_000);
    fixture.proposals.expire();
    fixture.pass(1000);
    assert.equal(fixture.errors.length, 2, "the first one has timed out");
    assert.equal(put(), undefined);
  }
});

test("a write waits for a shortage to end, and fails if it lasts", () => {
  const fixture = new Fixture();
  fixture.budget.shortageFor = () => ({ error: diskFull, maxWaitMs: 3000 });
  fixture.write(Put, "<first>");
  fixture.pass(2000);
  fixture.write(Put, "<second>");
  fixture.pass(2000);
  assert.deepEqual([fixture.errors, fixture.proposed], [[diskFull], []]);
  fixture.budget.shortageFor = () => undefined;
  fixture.pass(10);
  assert.deepEqual(fixture.proposed, ["<second>"]);
});

test("writes wait for space in arrival order, and only deletes overtake them", () => {
  const fixture = new Fixture();
  const waiter = fixture.waiter();
  const arrivedAtMs = fixture.clock.monotonicMs();
  fixture.exceedHistoryBudget(1.1);
  fixture.write(Put, "<large>".padEnd(1000), waiter);
  fixture.write(Put, "<small>");
  fixture.write(DeleteRange, "<delete>");
  fixture.pass(100);
  assert.deepEqual(fixture.proposed, ["<delete>"]);
  fixture.budget.historyRatio = 1;
  fixture.pass(10);
  assert.deepEqual(fixture.proposed, ["<delete>", "<large>", "<small>"]);
  assert.equal(waiter.proposedAtMs, arrivedAtMs, "the wait counts toward the latency");
  assert.deepEqual([fixture.errors, fixture.tasks.runningNames], [[], []]);
});

test("a write that waits for space is proposed after three seconds, or fails when the member stops", () => {
  const fixture = new Fixture();
  fixture.exceedHistoryBudget(5);
  for (let n = 0; n < 10; n++) fixture.write(Put);
  fixture.pass(2900);
  assert.equal(fixture.entries.length, 2, "the minimum rate lets one write pass each second");
  fixture.write(Put);
  fixture.pass(200);
  fixture.tasks.cancel();
  assert.deepEqual(fixture.errors, [Errors.Stopped]);
  assert.equal(fixture.write(DeleteRange), Errors.Stopped);
  assert.equal(fixture.entries.length, 10);
});

test("flow control delays the writes beyond the minimum rate by the cube of the slowdown", () => {
  for (const [slowdown, delayMs] of [
    [0.2, 8],
    [0.5, 125],
    [0.9, 729],
  ] as const) {
    const fixture = new Fixture();
    fixture.flowControl.slowdown = slowdown;
    for (let n = 0; n < 10; n++) fixture.write(Put, "v".repeat(5000));
    fixture.pass(delayMs - 5);
    assert.equal(fixture.entries.length, 1);
    fixture.pass(5);
    assert.deepEqual([fixture.entries.length, fixture.errors], [10, []]);
  }
});

test("flow control fails no write, and small writes overtake the delayed ones", () => {
  const fixture = new Fixture();
  fixture.flowControl.slowdown = 1;
  fixture.pass(5);
  for (let n = 0; n < 10; n++) fixture.write(Put, "<bulk>".padEnd(9000));
  fixture.write(Put, "<small>");
  assert.deepEqual(fixture.proposed, ["<bulk>", "<small>"]);
  // More than the queue holds.
  for (let n = 0; n < 6000; n++) fixture.write(Put, "<flood>");
  fixture.pass(1010);
  assert.deepEqual([fixture.entries.length, fixture.errors], [6011, []]);
});
