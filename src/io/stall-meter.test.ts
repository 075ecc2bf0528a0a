import assert from "node:assert/strict";
import { test } from "node:test";
import { type Stall, StallMeter } from "./stall-meter.ts";

const ONE = { remoteAddress: "10.0.0.1:1" };
const OTHER = { remoteAddress: "10.0.0.2:2" };

class Bench {
  nowMs = 1000;
  readonly stalls: Stall[] = [];
  readonly meter: StallMeter = new StallMeter(() => this.nowMs);

  constructor() {
    this.meter.onStall = (stall) => this.stalls.push(stall);
  }

  step(...parts: (readonly [operation: string, tookMs: number, peer?: typeof ONE])[]): void {
    this.meter.run(() => {
      for (const [operation, tookMs, peer] of parts) {
        this.meter.label(operation, peer);
        this.nowMs += tookMs;
      }
    });
  }
}

test("a long step is reported with its longest part", () => {
  const bench = new Bench();
  bench.step(["put", 2, ONE], ["range", 60, OTHER], ["put", 3, ONE]);
  const stall = { tookMs: 65, operation: "range", partMs: 60, remoteAddress: "10.0.0.2:2" };
  assert.deepEqual(bench.stalls, [stall]);
  assert.deepEqual(bench.meter.takeLongest(), stall);
  assert.equal(bench.meter.takeLongest().tookMs, 0, "it is taken once");
  bench.step(["compaction", 7]);
  assert.deepEqual(bench.meter.takeLongest().remoteAddress, "", "the member's own work");
});

test("a nested call belongs to its step, and a step that throws ends", () => {
  const { meter, stalls } = new Bench();
  const bench = new Bench();
  bench.meter.run(() => {
    bench.nowMs += 30;
    bench.meter.run(() => (bench.nowMs += 30));
  });
  assert.equal(bench.meter.seconds.count, 1);
  assert.equal(bench.stalls[0]?.tookMs, 60);
  const fault = (): never => {
    throw new Error("fault");
  };
  assert.throws(() => meter.run(fault), /fault/);
  meter.run(() => {});
  assert.deepEqual([meter.seconds.count, stalls.length], [2, 0]);
});

test("reports are rate-limited, counts are not", () => {
  const bench = new Bench();
  for (let at = 0; at < 30; at++) bench.step(["range", 100, ONE]);
  assert.equal(bench.stalls.length, 3);
  assert.equal(bench.meter.seconds.count, 30);
});

test("the longest step is dropped after one to two minutes", () => {
  const bench = new Bench();
  bench.step(["range", 500]);
  bench.nowMs += 59_000;
  bench.step(["put", 5]);
  assert.equal(bench.meter.longestSeconds, 0.5);
  bench.nowMs += 59_000;
  assert.equal(bench.meter.longestSeconds, 0.5);
  bench.nowMs += 59_000;
  assert.ok(bench.meter.longestSeconds < 0.5);
});
