import assert from "node:assert/strict";
import { test } from "node:test";
import { SimRandom } from "../../../test/simulation/sim-random.ts";
import { ManualClock } from "../../../test/support/manual-clock.ts";
import { RecordingLog } from "../../../test/support/net/peers.ts";
import { STEP_US } from "../../base/job.ts";
import { silentLogger } from "../../base/log.ts";
import { Counter } from "../../base/metrics.ts";
import { MAX_STEPS_PER_SLICE } from "../../io/job-queue.ts";
import { Errors } from "../../wire/errors.ts";
import { MAX_POSTPONED_BYTES, Reads, type ReadWaiter } from "./reads.ts";
import { RESPONSE_COST_US } from "./response-queue.ts";

const PER_SLICE = (MAX_STEPS_PER_SLICE * STEP_US) / RESPONSE_COST_US;

test("reads in a later slice wait for a partially applied entry to finish", () => {
  const clock = new ManualClock();
  const state = { readableIndex: 5 };
  let context: Uint8Array = new Uint8Array(0);
  const reads = new Reads({
    clock,
    random: new SimRandom(1),
    state,
    log: silentLogger,
    options: { electionMs: 1000 },
    wake() {},
    metrics: { readIndexesFailed: new Counter(), slowReadIndexes: new Counter() },
    raft: {
      isOnlyVoterAndLeader: false,
      lead: 1n,
      commit: 5,
      term: 1,
      termAt: () => 1,
      readIndex: (bytes) => (context = bytes),
    },
  });
  const released: number[] = [];
  const count = 2 * PER_SLICE;
  for (let at = 0; at < count; at++) {
    reads.wait({ ready: () => released.push(at), fail() {} });
  }
  reads.maybeStartRound();
  reads.onReadStates([{ index: 5, context }]);
  assert.equal(released.length, PER_SLICE);

  // An entry is partially applied, so the state is not readable.
  state.readableIndex = -1;
  clock.advance(0);
  reads.notifyApplied();
  assert.equal(released.length, PER_SLICE);

  state.readableIndex = 6;
  reads.notifyApplied();
  clock.advance(0);
  assert.deepEqual(
    released,
    Array.from({ length: count }, (_, at) => at),
  );
});

test("a slow ReadIndex is logged with etcd's text", () => {
  const clock = new ManualClock();
  const log = new RecordingLog();
  const reads = new Reads({
    clock,
    random: new SimRandom(1),
    log,
    state: { readableIndex: 5 },
    options: { electionMs: 1000 },
    wake() {},
    metrics: { readIndexesFailed: new Counter(), slowReadIndexes: new Counter() },
    raft: {
      isOnlyVoterAndLeader: false,
      lead: 1n,
      commit: 5,
      term: 1,
      termAt: () => 1,
      readIndex() {},
    },
  });
  reads.wait({ ready() {}, fail() {} });
  reads.maybeStartRound();
  for (const delayMs of [400, 100, 7000]) {
    clock.advance(delayMs);
    reads.tick();
  }
  assert.deepEqual(
    log.lines.map(({ message }) => message),
    [
      "waiting for ReadIndex response took too long, retrying",
      "timed out waiting for read index response (local node might have slow network)",
    ],
  );
});

test("ReadIndex IDs differ between retries, and between processes that start at the same time", () => {
  const clock = new ManualClock();
  const ids: string[] = [];
  const members = [1, 2].map((seed) => {
    return new Reads({
      clock,
      random: new SimRandom(seed),
      log: silentLogger,
      state: { readableIndex: 5 },
      options: { electionMs: 1000 },
      wake() {},
      metrics: { readIndexesFailed: new Counter(), slowReadIndexes: new Counter() },
      raft: {
        isOnlyVoterAndLeader: false,
        lead: 3n,
        commit: 5,
        term: 1,
        termAt: () => 1,
        readIndex: (context) => ids.push(context.join()),
      },
    });
  });
  for (const reads of members) {
    reads.wait({ ready() {}, fail() {} });
    reads.maybeStartRound();
  }
  clock.advance(500);
  for (const reads of members) reads.tick();
  assert.equal(new Set(ids).size, 4);
});

test("postponed reads are limited, and can be postponed again until they are served", () => {
  const reads = new Reads({
    clock: new ManualClock(),
    random: new SimRandom(1),
    log: silentLogger,
    state: { readableIndex: 5 },
    options: { electionMs: 1000 },
    wake() {},
    metrics: { readIndexesFailed: new Counter(), slowReadIndexes: new Counter() },
    raft: {
      isOnlyVoterAndLeader: false,
      lead: 1n,
      commit: 5,
      term: 1,
      termAt: () => 1,
      readIndex() {},
    },
  });
  const requestBytes = 0.4 * MAX_POSTPONED_BYTES;
  const outcomes: string[] = [];
  let isDraining = true;
  const waiter: ReadWaiter = {
    ready() {
      outcomes.push(isDraining ? "postponed" : "served");
      if (isDraining && outcomes.length < 100) reads.postpone(waiter, requestBytes);
    },
    fail: (error) => outcomes.push(error.message),
  };
  for (let i = 0; i < 3; i++) reads.postpone(waiter, requestBytes);
  assert.deepEqual(outcomes.splice(0), [Errors.RequestTooManyRequests.message]);
  reads.notifyApplied();
  assert.deepEqual(outcomes.splice(0), ["postponed", "postponed"]);
  isDraining = false;
  reads.notifyApplied();
  assert.deepEqual(outcomes, ["served", "served"]);
});
