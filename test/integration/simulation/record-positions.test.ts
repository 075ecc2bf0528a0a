// Large ranges read records at remembered file positions, while commits, defragmentations and
// snapshots move the records.

import assert from "node:assert/strict";
import { type TestContext, test } from "node:test";
import { PositionedReader } from "../../../src/storage/positioned-reader.ts";
import { RecordPositions } from "../../../src/storage/record-positions.ts";
import {
  decodeRangeResponse,
  encodeRangeRequest,
} from "../../../src/wire/generated/messages/rpc-kv.ts";
import { encodeCompactionRequest } from "../../../src/wire/generated/messages/rpc-txn.ts";
import { Paths } from "../../../src/wire/generated/services.ts";
import { RpcError } from "../../../src/wire/status.ts";
import { NO_WRONG_BYTE } from "../../simulation/bit-rot/simulation.ts";
import { SlowCall } from "../../simulation/cluster/sim-call.ts";
import { require } from "../../simulation/cluster/violation.ts";
import { DATABASE, flipBitIn } from "../../simulation/corruption.ts";
import { replace } from "../../simulation/mutants/replace.ts";
import { SimRandom } from "../../simulation/sim-random.ts";
import { TestCluster } from "../../simulation/test-cluster.ts";
import { overrideLimits } from "../../support/override-limits.ts";
import { SEED } from "../../support/seed.ts";

const KEY_COUNT = 120;
const READER = 2;
const LIST = encodeRangeRequest({ key: Buffer.from("/"), rangeEnd: Buffer.from("0") });

class Fixture {
  readonly cluster: TestCluster;
  readonly values: string[] = [];
  readonly #random: SimRandom;
  #writeCount = 0;

  constructor(seed: string) {
    this.#random = new SimRandom(seed);
    overrideLimits({ MAX_CATCHUP_BYTES: 1, DEFAULT_RETAIN_BYTES: 1 });
    const options = { snapshotCount: 5, snapshotCatchupEntries: 2, backendBatchIntervalMs: 5 };
    this.cluster = TestCluster.started({ size: 3, options });
    this.cluster.elect(1);
    for (let key = 0; key < KEY_COUNT; key++) this.#put(key);
    this.cluster.world.runFor(1000);
  }

  #put(key: number): void {
    const random = this.#random;
    const length = random.oneIn(2) ? random.between(20, 900) : random.between(3000, 14_000);
    this.values[key] = `<value ${this.#writeCount++}>`.padEnd(length, "v");
    this.cluster.put(this.cluster.member(1), `/${1000 + key}`, this.values[key]);
    assert.ok(this.cluster.awaitResponses());
  }

  /** Returns what a list on the reader has returned, or undefined if it has failed. */
  tryList(): string[] | undefined {
    const { clock } = this.cluster.world.machine(1n);
    let result: Uint8Array | RpcError | undefined;
    const call = new SlowCall(
      (response) => {
        result = response instanceof RpcError ? response : Buffer.from(response);
      },
      "",
      (task) => clock.jobs.clients.enqueue(task),
    );
    const method = this.cluster.api(READER).methods.get(Paths.KV.Range);
    assert.ok(method?.kind === "unary");
    method.handle(call, LIST, 0, LIST.length);
    assert.ok(this.cluster.until(() => result !== undefined));
    if (result instanceof RpcError) return undefined;
    try {
      return decodeRangeResponse(result!).kvs.map(({ value }) => Buffer.from(value).toString());
    } catch {
      return ["malformed"];
    }
  }

  expectList(): void {
    require(this.tryList()?.join() === this.values.join(), NO_WRONG_BYTE, () => `seed ${SEED}`);
  }

  /** Lists after each change, including during its commit. */
  moveRecords(): void {
    const { cluster } = this;
    for (const step of ["commit", "defragment", "snapshot", "commit", "defragment"]) {
      if (step === "snapshot") cluster.crash(READER);
      for (let count = 0; count < KEY_COUNT; count++) {
        this.#put(this.#random.below(KEY_COUNT));
        if (step !== "snapshot" && this.#random.oneIn(10)) this.expectList();
      }
      const { currentRevision: revision } = cluster.member(1).mvcc;
      cluster.api(1).call(Paths.KV.Compact, encodeCompactionRequest({ revision }));
      if (step === "snapshot") cluster.start(READER);
      assert.ok(cluster.awaitReady() && cluster.awaitApplied());
      if (step === "defragment") cluster.api(READER).call(Paths.Maintenance.Defragment);
      for (let count = 0; count < 10; count++) {
        this.expectList();
        cluster.world.runFor(2 ** count);
      }
    }
    assert.ok(!cluster.diskOf(READER).exists(`${DATABASE}.corrupted.old`));
    assert.deepEqual(cluster.failures, []);
  }
}

/** Returns the results of the checks of records that were read by their position. */
function recordChecks(t: TestContext): boolean[] {
  const results: boolean[] = [];
  t.after(
    replace(PositionedReader.prototype, "isIntact", (isIntact) => {
      return function (this: PositionedReader, ...args) {
        results.push(isIntact.apply(this, args));
        return results.at(-1)!;
      };
    }),
  );
  return results;
}

/** Makes each record keep the first position that it had in any file. */
function makePositionsStale(t: TestContext): void {
  const first = new Map<string, number>();
  t.after(
    replace(RecordPositions.prototype, "find", (find) => {
      return function (this: RecordPositions, main, sub) {
        const position = first.get(`${main}.${sub}`) || find.call(this, main, sub);
        if (find.call(this, main, sub) !== 0) first.set(`${main}.${sub}`, position);
        return find.call(this, main, sub) === 0 ? 0 : position;
      };
    }),
  );
}

function removeCheck(t: TestContext): void {
  t.after(replace(PositionedReader.prototype, "isIntact", () => () => true));
}

function listAfterBitFlip(): void {
  const fixture = new Fixture(`${SEED}`);
  const { cluster, values } = fixture;
  fixture.expectList();
  const victim = values.find((value) => value.length >= 3000)!;
  flipBitIn(cluster.diskOf(READER), victim.slice(0, 20), 100);
  const listed = fixture.tryList();
  require(listed === undefined || listed.join() === values.join(), NO_WRONG_BYTE, () => "");
  assert.ok(cluster.until(() => cluster.diskOf(READER).exists(`${DATABASE}.corrupted.old`)));
}

test("the first list already knows where the large records are", (t) => {
  const checks = recordChecks(t);
  const fixture = new Fixture(`${SEED}`);
  fixture.expectList();
  assert.equal(checks.length, fixture.values.filter((value) => value.length >= 3000).length);
});

test("no position is stale after commits, defragmentations and snapshots", (t) => {
  const checks = recordChecks(t);
  new Fixture(`${SEED}`).moveRecords();
  assert.ok(checks.length > 10 * KEY_COUNT);
  assert.ok(!checks.includes(false));
});

test("a stale position would neither reach a client nor count as corruption", (t) => {
  const checks = recordChecks(t);
  makePositionsStale(t);
  new Fixture(`${SEED}`).moveRecords();
  assert.ok(checks.includes(false));
});

test("a bit that flips at a known position reaches no client, and starts a repair", () => {
  listAfterBitFlip();
});

test("both simulations fail if records at known positions are not verified", (t) => {
  removeCheck(t);
  assert.throws(listAfterBitFlip, { rule: NO_WRONG_BYTE });
  makePositionsStale(t);
  assert.throws(() => new Fixture(`${SEED}`).moveRecords(), { rule: NO_WRONG_BYTE });
});
