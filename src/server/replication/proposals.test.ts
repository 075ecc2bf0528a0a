import assert from "node:assert/strict";
import { describe, it, test } from "node:test";
import fc from "fast-check";
import { SimRandom } from "../../../test/simulation/sim-random.ts";
import { ManualClock } from "../../../test/support/manual-clock.ts";
import { assertWithSmallLimits } from "../../../test/support/property.ts";
import { silentLogger } from "../../base/log.ts";
import { Errors } from "../../wire/errors.ts";
import { RequestField } from "../../wire/internal-raft-request.ts";
import { ServerMetrics } from "../server-metrics.ts";
import { Proposals, WaiterRing } from "./proposals.ts";

type Raft = ConstructorParameters<typeof Proposals>[0]["raft"];

function proposalsTo(raft: Raft, clock: ManualClock, memberId = 1n): Proposals {
  return new Proposals({
    clock,
    random: new SimRandom(`${memberId}`),
    log: silentLogger,
    raft,
    memberId,
    metrics: new ServerMetrics(),
    options: { electionMs: 1000 },
    timeouts: { errorFor: () => Errors.Timeout },
    appliedIndex: () => 0,
    wake() {},
  });
}

test("members that start together use different request IDs, even if their IDs end alike", () => {
  const clock = new ManualClock();
  const entries: Uint8Array[] = [];
  const propose = (data: Uint8Array) => {
    entries.push(data);
    return "ok" as const;
  };
  const raft = { commit: 0, lead: 1n, term: 1, uncommittedBytes: 0, pendingBytes: 0, propose };
  for (const memberId of [0x1_abcdn, 0x2_abcdn]) {
    const waiter = { settle() {}, fail() {} };
    proposalsTo(raft, clock, memberId).propose(RequestField.Put, new Uint8Array(6), 0, 6, waiter);
  }
  assert.equal(entries.length, 2);
  assert.notDeepEqual(entries[0], entries[1]);
});

test("a proposal lost in a leader change fails soon after the new leader's first commit", () => {
  const clock = new ManualClock();
  const raft = {
    commit: 0,
    lead: 1n,
    term: 1,
    uncommittedBytes: 0,
    pendingBytes: 0,
    propose: () => result,
  };
  let result: "ok" | "unavailable" = "ok";
  const proposals = proposalsTo(raft, clock);
  const failed: string[] = [];
  const put = (name: string): void =>
    proposals.propose(RequestField.Put, new Uint8Array(6), 0, 6, {
      settle() {},
      fail: ({ message }) => void failed.push(`${name}: ${message}`),
    });
  const pass = (ms: number): void => {
    clock.advance(ms);
    proposals.expire();
    clock.advance(1);
  };
  proposals.onLeaderKnown();
  proposals.onFirstCommitInTerm(1);
  put("lost");
  // The same leader is found again.
  proposals.onLeaderKnown();
  pass(2000);
  assert.deepEqual(failed, []);
  result = "unavailable";
  put("held");
  result = "ok";
  raft.term = 2;
  proposals.onLeaderKnown();
  put("new");
  proposals.onFirstCommitInTerm(1);
  pass(1000);
  assert.deepEqual(failed, [], "entries of the previous leader are still being applied");
  proposals.onFirstCommitInTerm(2);
  pass(600);
  assert.deepEqual(failed, [`lost: ${Errors.TimeoutDueToLeaderFail.message}`]);
});

describe("WaiterRing", () => {
  it("behaves like a Map for any order of responses and any gaps between ids", () => {
    const step = fc.oneof(
      fc.record({ kind: fc.constant("add" as const), gap: fc.integer({ min: 1, max: 700 }) }),
      fc.record({ kind: fc.constant("take" as const), at: fc.nat() }),
    );
    assertWithSmallLimits(
      fc.property(fc.array(step, { maxLength: 200 }), fc.boolean(), (steps, startsAtLargeId) => {
        const ring = new WaiterRing<object>();
        const model = new Map<number, object>();
        let id = startsAtLargeId ? 2 ** 47 + 123 : 0;
        for (const step of steps) {
          if (step.kind === "add") {
            const waiter = {};
            id += step.gap;
            ring.add(id, waiter);
            model.set(id, waiter);
          } else {
            const ids = [...model.keys()];
            const taken = ids[step.at % Math.max(1, ids.length)] ?? id + 1;
            assert.equal(ring.take(taken), model.get(taken));
            model.delete(taken);
            assert.equal(ring.take(taken), undefined);
          }
          assert.equal(ring.size, model.size);
          assert.equal(ring.oldest(), model.keys().next().value);
          assert.deepEqual(ring.ids(), [...model.keys()]);
          for (const [at, waiter] of model) assert.equal(ring.get(at), waiter);
        }
      }),
    );
  });

  it("finds no waiter before the first ID or after the last", () => {
    const ring = new WaiterRing<string>();
    assert.equal(ring.get(5), undefined);
    ring.add(5000, "a");
    assert.equal(ring.get(5000 - 1024), undefined);
    assert.equal(ring.get(5000 + 1024), undefined);
    assert.equal(ring.take(5000), "a");
    assert.equal(ring.oldest(), undefined);
  });
});
