import assert from "node:assert/strict";
import { test } from "node:test";
import { ManualClock } from "../../../test/support/manual-clock.ts";
import { RecordingLog } from "../../../test/support/net/peers.ts";
import { silentLogger } from "../../base/log.ts";
import { Counter } from "../../base/metrics.ts";
import { SLICE_STEPS } from "../../io/job-queue.ts";
import { RESPONSES_PER_STEP } from "./due-responses.ts";
import { Reads } from "./reads.ts";

const AT_ONCE = SLICE_STEPS * RESPONSES_PER_STEP;

test("reads in a later slice wait for a partially applied entry to finish", () => {
  const clock = new ManualClock();
  const state = { readableIndex: 5 };
  let context: Uint8Array = new Uint8Array(0);
  const reads = new Reads({
    ...{ clock, state, log: silentLogger, options: { electionMs: 1000 }, wake() {} },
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
  const answered: number[] = [];
  const count = 2 * AT_ONCE;
  for (let at = 0; at < count; at++) {
    reads.wait({ ready: () => answered.push(at), fail() {} });
  }
  reads.begin();
  reads.confirmed([{ index: 5, context }]);
  assert.equal(answered.length, AT_ONCE);

  state.readableIndex = -1;
  clock.pass(0);
  reads.answerApplied();
  assert.equal(answered.length, AT_ONCE);

  state.readableIndex = 6;
  reads.answerApplied();
  clock.pass(0);
  assert.deepEqual(
    answered,
    Array.from({ length: count }, (_, at) => at),
  );
});

test("a slow ReadIndex is logged with etcd's text", () => {
  const clock = new ManualClock();
  const log = new RecordingLog();
  const reads = new Reads({
    clock,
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
  reads.begin();
  for (const delayMs of [400, 100, 7000]) {
    clock.pass(delayMs);
    reads.expire();
  }
  assert.deepEqual(
    log.lines.map(({ message }) => message),
    [
      "waiting for ReadIndex response took too long, retrying",
      "timed out waiting for read index response (local node might have slow network)",
    ],
  );
});
