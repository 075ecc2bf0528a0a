// An application keeps working while one member is unhealthy, and recovers fully after a total
// network outage. A full run also injects every fault with etcd's default timeouts, and limits how
// long a workload may be silent, that is, without a result or an error.

import assert from "node:assert/strict";
import { after, before, describe, test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { IS_FULL } from "../../support/scale.ts";
import { DIRECT_PUT, OUTAGES, OutageFixture } from "./outages.ts";

const DEFAULT_TIMEOUT_FLAGS = ["--heartbeat-interval=100", "--election-timeout=1000"];
/** The members' request timeout with these flags. */
const REQUEST_TIMEOUT_MS = 7_000;
const BASELINE_MS = 3_000;
const FAULT_MS = 10_000;
const RECOVERY_MS = 30_000;
/** Two election timeouts. */
const SILENCE_MS = 2_000;
/** Writes that were lost with the old leader return an error 0.6 s after the election. */
const AFTER_ELECTION_MS = 750;
/** One step of these workloads is several calls in a row. */
const CHAINED_WORKLOADS = new Set(["lock", "lead", "observe", "transaction"]);
/** Limits the allowance for such a step, so that slow calls cannot hide a slow failover. */
const MAX_STEP_MS = 1_000;

describe("watches, mirrors, locks, elections, reads and writes recover", () => {
  let fixture: OutageFixture;
  before(async () => {
    fixture = await OutageFixture.start();
  });
  after(() => fixture.close());

  for (const [name, isPartial] of [
    ["a follower is cut off from its peers", true],
    ["half-open: to one member", true],
    ["drop requests: to one member", true],
    ["black hole: to all members", false],
    ["cut: to all members", false],
  ] as const) {
    test(name, async () => {
      await OUTAGES.find((outage) => outage.name === name)!.inject(fixture);
      // If another member is reachable, everything must recover during the fault. Otherwise there
      // is nothing to wait for, and the outage lasts longer than the client's liveness timeouts.
      if (isPartial) await fixture.untilAllProgress();
      else await sleep(3_000);
      fixture.heal();
      await fixture.untilAllProgress();
      assert.deepEqual(
        fixture.workloads.filter(({ stopReason }) => stopReason !== undefined),
        [],
      );
    });
  }
});

for (const outage of IS_FULL ? OUTAGES : []) {
  test(`the client reacts within two election timeouts: ${outage.name}`, async (context) => {
    // Use a new cluster per fault, because watches avoid a member that has failed before.
    const fixture = await OutageFixture.start(DEFAULT_TIMEOUT_FLAGS);
    context.after(() => fixture.close());
    const { client, workloads } = fixture;
    // After the failover, a chain of calls still has to finish. Measure how long one takes here.
    for (const workload of workloads) workload.reset();
    await sleep(BASELINE_MS);
    const stepsMs = workloads.map(({ name, silentMs }) =>
      CHAINED_WORKLOADS.has(name) ? Math.min(silentMs, MAX_STEP_MS) : 0,
    );
    for (const workload of workloads) workload.reset();
    let reportedMs = Number.POSITIVE_INFINITY;
    const startMs = performance.now();
    client.once("disconnected", () => {
      reportedMs = performance.now() - startMs;
    });
    await outage.inject(fixture);
    if (outage.dropsForwardedWrites) {
      // As in etcd, a write that is lost on its way to the leader waits for the request timeout.
      await fixture.untilAllProgress(REQUEST_TIMEOUT_MS + SILENCE_MS);
      for (const workload of workloads) workload.reset();
    }
    await sleep(FAULT_MS);
    if (outage.leavesNoMember) {
      assert.ok(reportedMs <= SILENCE_MS, `the disconnect was reported after ${reportedMs} ms`);
    } else {
      // A slow election extends the limit.
      const electionMs = workloads.find(({ name }) => name === DIRECT_PUT)!.silentMs;
      const failoverMs = Math.max(SILENCE_MS, electionMs + AFTER_ELECTION_MS);
      for (const [index, { name, silentMs }] of workloads.entries()) {
        const limitMs = failoverMs + stepsMs[index]!;
        assert.ok(silentMs <= limitMs, `${name} was silent for ${silentMs} of ${limitMs} ms`);
      }
    }
    fixture.heal();
    await fixture.untilAllProgress(RECOVERY_MS);
  });
}
