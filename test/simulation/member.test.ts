// Crash-recovery test of a single member. The member receives writes and loses power at random
// times. After each restart, it must have every acknowledged write and no value that was never
// written.

import assert from "node:assert/strict";
import { test } from "node:test";
import type { Member } from "../../src/server/member/member.ts";
import type { MemberOptions } from "../../src/server/options.ts";
import type { ApplyOutcome } from "../../src/state/outcome.ts";
import { RangeResult, range } from "../../src/state/range/range.ts";
import { decodeKeyValue } from "../../src/wire/generated/messages/kv.ts";
import { encodePutRequest, encodeRangeRequest } from "../../src/wire/generated/messages/rpc-kv.ts";
import { encodeCompactionRequest } from "../../src/wire/generated/messages/rpc-txn.ts";
import { RequestField } from "../../src/wire/internal-raft-request.ts";
import { RangeView, viewRange } from "../../src/wire/kv-requests.ts";
import { scaled } from "../support/scale.ts";
import { TestCluster } from "./test-cluster.ts";
import type { SimWorld } from "./world.ts";

const SEEDS = Number(process.env["SIM_SEEDS"] ?? scaled(10, 30));
const FIRST_SEED = Number(process.env["SIM_FROM"] ?? 1);
const CRASHES = 6;
const KEYS = 8;
const text = (bytes: Uint8Array): string => Buffer.from(bytes).toString();

/** Returns small random limits, so that every run takes snapshots and commits batches. */
function optionsFor(random: { below(bound: number): number }): Partial<MemberOptions> {
  return {
    maxSnapshots: 2,
    maxWals: 2,
    preVote: random.below(2) === 0,
    snapshotCount: 5 + random.below(60),
    snapshotCatchupEntries: random.below(20),
    backendBatchIntervalMs: 5 + random.below(100),
    backendBatchLimit: 1 + random.below(60),
    compactionBatchLimit: 1 + random.below(20),
    compactionSleepMs: 1,
  };
}

/** A key's last acknowledged write, and the later writes whose outcome is unknown. */
interface KeyState {
  revision: number;
  value: string;
  unknown: string[];
}

class Run {
  readonly world: SimWorld;
  readonly known = new Map<string, KeyState>();
  readonly #cluster: TestCluster;
  #writes = 0;
  acknowledged = 0;

  constructor(seed: number) {
    this.#cluster = new TestCluster({ seed, size: 1 });
    this.world = this.#cluster.world;
    this.#cluster.configure(1, optionsFor(this.world.random.fork("options")));
  }

  play(): void {
    const random = this.world.random.fork("workload");
    for (let crash = 0; crash <= CRASHES; crash++) {
      const member = this.#start();
      this.#verify(member);
      const puts = 5 + random.below(120);
      for (let at = 0; at < puts; at++) {
        this.#put(member, `k${random.below(KEYS)}`, random.below(600));
        if (random.below(25) === 0) this.#compact(member, random.below(10));
        if (random.below(3) === 0) this.world.runFor(random.below(30) / 10);
      }
      this.world.runFor(random.below(250));
      this.#cluster.crash(1);
    }
    this.#verify(this.#start());
  }

  #start(): Member {
    const member = this.#cluster.start(1);
    assert.ok(this.#cluster.awaitReady(), "the member did not become ready");
    return member;
  }

  #put(member: Member, key: string, length: number): void {
    const value = `${this.#writes++}-${"x".repeat(length)}`;
    const known = this.known.get(key) ?? { revision: 0, value: "", unknown: [] };
    this.known.set(key, known);
    known.unknown.push(value);
    const body = encodePutRequest({ key: Buffer.from(key), value: Buffer.from(value) });
    member.admission.chain.writeInternal(RequestField.Put, body, {
      settle: (outcome: ApplyOutcome) => {
        assert.equal(outcome.error, null);
        assert.ok(outcome.revision > known.revision, "revisions must increase");
        const at = known.unknown.indexOf(value);
        Object.assign(known, { revision: outcome.revision, value });
        known.unknown = known.unknown.slice(at + 1);
        this.acknowledged++;
      },
      fail: () => {},
    });
  }

  #compact(member: Member, back: number): void {
    const body = encodeCompactionRequest({ revision: Math.max(1, member.status.revision - back) });
    const waiter = { settle: () => {}, fail: () => {} };
    member.admission.chain.writeInternal(RequestField.Compaction, body, waiter);
  }

  #verify(member: Member): void {
    let problems: string[] | undefined;
    // Check right after a commit, when the freelist is exact.
    member.backend.commit(() => {
      problems = member.backend.checkIntegrity();
    });
    this.#cluster.until(() => problems !== undefined);
    assert.deepEqual(problems, []);
    const request = encodeRangeRequest({ key: Buffer.of(0), rangeEnd: Buffer.of(0) });
    const view = new RangeView();
    viewRange(request, 0, request.length, view);
    const result = new RangeResult();
    assert.equal(range(member.mvcc, request, view, result), null);
    const found = new Map(
      result.kvs.views().map((bytes) => {
        const kv = decodeKeyValue(bytes);
        return [text(kv.key), { revision: kv.modRevision, value: text(kv.value) }];
      }),
    );
    for (const [key, known] of this.known) {
      const kv = found.get(key) ?? { revision: 0, value: "" };
      assert.ok(
        kv.revision >= known.revision,
        `${key} lost its write at revision ${known.revision}`,
      );
      const isAcknowledged = kv.revision === known.revision && kv.value === known.value;
      assert.ok(
        isAcknowledged || known.unknown.includes(kv.value),
        `${key} has a value that was never written`,
      );
      Object.assign(known, kv, { unknown: [] });
    }
    assert.ok([...found.keys()].every((key) => this.known.has(key)));
  }
}

test("acknowledged writes survive crashes", () => {
  let acknowledged = 0;
  for (let seed = FIRST_SEED; seed < FIRST_SEED + SEEDS; seed++) {
    const run = new Run(seed);
    try {
      run.play();
    } catch (error) {
      throw new Error(`seed ${seed} (SIM_FROM=${seed} SIM_SEEDS=1): ${error}`, { cause: error });
    }
    acknowledged += run.acknowledged;
  }
  assert.ok(acknowledged > SEEDS * 20, `only ${acknowledged} writes were acknowledged`);
});

test("running the same seed twice produces the same events", () => {
  const first = new Run(FIRST_SEED);
  first.play();
  const second = new Run(FIRST_SEED);
  second.play();
  assert.equal(second.world.hash, first.world.hash);
  assert.deepEqual([...second.known], [...first.known]);
});
