import assert from "node:assert/strict";
import { test } from "node:test";
import { type Stall, StallMeter } from "./stall-meter.ts";

const ONE = { remoteAddress: "10.0.0.1:1" };
const OTHER = { remoteAddress: "10.0.0.2:2" };

class Harness {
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
  const harness = new Harness();
  harness.step(["put", 2, ONE], ["range", 60, OTHER], ["put", 3, ONE]);
  const stall = { tookMs: 65, operation: "range", operationMs: 60, remoteAddress: "10.0.0.2:2" };
  assert.deepEqual(harness.stalls, [stall]);
  harness.nowMs += 1000;
  harness.step(["compaction", 70]);
  assert.equal(harness.stalls[1]?.remoteAddress, "", "background work has no client");
});

test("a nested call is part of the outer step, and an exception ends a step", () => {
  const { meter, stalls } = new Harness();
  const harness = new Harness();
  harness.meter.run(() => {
    harness.nowMs += 30;
    harness.meter.run(() => (harness.nowMs += 30));
  });
  assert.equal(harness.meter.stepSeconds.count, 1);
  assert.equal(harness.stalls[0]?.tookMs, 60);
  const fault = (): never => {
    throw new Error("fault");
  };
  assert.throws(() => meter.run(fault), /fault/);
  meter.run(() => {});
  assert.deepEqual([meter.stepSeconds.count, stalls.length], [2, 0]);
});

test("reports are rate-limited, counts are not", () => {
  const harness = new Harness();
  for (let at = 0; at < 30; at++) harness.step(["range", 100, ONE]);
  assert.equal(harness.stalls.length, 3);
  assert.equal(harness.meter.stepSeconds.count, 30);
});

test("the longest step is dropped after one to two minutes", () => {
  const harness = new Harness();
  harness.step(["range", 500]);
  harness.nowMs += 59_000;
  harness.step(["put", 5]);
  assert.equal(harness.meter.longestSeconds, 0.5);
  harness.nowMs += 59_000;
  assert.equal(harness.meter.longestSeconds, 0.5);
  harness.nowMs += 59_000;
  assert.ok(harness.meter.longestSeconds < 0.5);
});
