import assert from "node:assert/strict";
import { test } from "node:test";
import { AppliedState } from "../../../test/model/applied-state.ts";
import { ManualClock } from "../../../test/support/manual-clock.ts";
import { silentLogger } from "../../base/log.ts";
import { type Entry, EntryType } from "../../raft/ready.ts";
import type { ConfState } from "../../state/members.ts";
import type { ConfChangeOutcome } from "../../state/state.ts";
import { ServerMetrics } from "../server-metrics.ts";
import { Applier, type ApplierDeps } from "./applier.ts";

const NO_DATA = new Uint8Array(0);
const NO_MEMBERS: ConfState = {
  voters: [],
  learners: [],
  votersOutgoing: [],
  learnersNext: [],
  autoLeave: false,
};

/** An applier with a fake Raft whose role and term the test sets. */
class Fixture {
  readonly raft = { isLeader: false, term: 1, applyConfChange: () => NO_MEMBERS };
  /** Errors of the rejected membership changes. */
  readonly rejections: string[] = [];
  promotions = 0;
  readonly fatal: string[] = [];
  readonly #applied = new AppliedState();
  readonly #applier: Applier;

  constructor() {
    const deps: Partial<Record<keyof ApplierDeps, unknown>> = {
      clock: new ManualClock(),
      log: silentLogger,
      metrics: new ServerMetrics(),
      warningApplyMs: 100,
      state: this.#applied.state,
      raft: this.raft,
      time: { nowMs: 0 },
      proposals: { onFirstCommitInTerm: () => {} },
      reads: { onFirstCommitInTerm: () => {} },
      listener: {
        membershipChanged: ({ error }: ConfChangeOutcome) =>
          this.rejections.push(`${error?.message}`),
        termStarted: () => {},
        becameLeader: () => {
          this.promotions++;
        },
      },
      fatal: (error: Error) => this.fatal.push(error.message),
    };
    this.#applier = new Applier(deps as unknown as ApplierDeps);
  }

  /** Applies an entry, which is empty by default. Returns how often it caused `becameLeader`. */
  apply(term: number, type: Entry["type"] = EntryType.Normal, data = NO_DATA): number {
    const before = this.promotions;
    this.#applier.apply({ term, index: this.appliedIndex + 1, type, data });
    return this.promotions - before;
  }

  get appliedIndex(): number {
    return this.#applied.state.appliedIndex;
  }
}

test("becameLeader is called only for the first empty entry of the leader's term", () => {
  const applier = new Fixture();
  assert.equal(applier.apply(1), 0, "a follower");
  Object.assign(applier.raft, { isLeader: true, term: 2 });
  assert.equal(applier.apply(1), 0, "an entry of the previous leader");
  assert.equal(applier.apply(2), 1, "the first entry of its term");
  // Raft replaces a membership change that it rejects with an empty entry.
  assert.equal(applier.apply(2), 0, "a rejected change");
  // The member lost and regained leadership without applying an entry in between.
  applier.raft.term = 4;
  assert.equal(applier.apply(2), 0, "a rejected change of its earlier term");
  assert.equal(applier.apply(4), 1, "the first entry of its new term");
  assert.equal(applier.apply(4), 0, "a rejected change");
});

test("a configuration change V2, which etcd never proposes, is fatal", () => {
  const applier = new Fixture();
  applier.apply(1, EntryType.ConfChangeV2);
  assert.match(applier.fatal.join(), /^log entry 1 .*several membership changes .* cannot apply/);
});

test("a request from a newer version stops the member with a clear error and is not applied", () => {
  const applier = new Fixture();
  const data = Uint8Array.of(0xc2, 0xb8, 0x02, 0x00); // field 5000, empty
  applier.apply(1, EntryType.Normal, data);
  assert.match(
    applier.fatal.join(),
    /^log entry 1 .*unknown type 5000.* restart it with a newer version/,
  );
  assert.equal(applier.appliedIndex, 0);
});

test("a malformed membership change is rejected without stopping the member", () => {
  const applier = new Fixture();
  applier.apply(1, EntryType.ConfChange, Uint8Array.of(0x0a, 0x7f));
  assert.deepEqual(applier.fatal, []);
  assert.equal(applier.appliedIndex, 1);
  assert.match(applier.rejections.join(), /malformed configuration change/);
});
