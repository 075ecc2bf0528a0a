import assert from "node:assert/strict";
import { test } from "node:test";
import { SimWorld } from "../../../test/simulation/world.ts";
import { THRESHOLDS } from "../../base/health-thresholds.ts";
import { TaskScope } from "../../io/task.ts";
import { StarvationMeter } from "./starvation-meter.ts";

/** Starts a meter in a process that uses `cpuRatio` of a core. */
function startMeter(cpuRatio: number) {
  const world = new SimWorld(1);
  const machine = world.machine(1n);
  const { clock, random } = machine.start();
  const cpuMs = (): number => cpuRatio * world.nowMs;
  const options = { tickMs: 100 };
  const meter = new StarvationMeter({ clock, random, tasks: new TaskScope(), options, cpuMs });
  meter.start();
  return { world, machine, meter };
}

test("a CPU quota is starvation, even if its period equals the heartbeat interval", () => {
  const { world, machine, meter } = startMeter(0.1);
  machine.clock.starve({ runMs: 10, stopMs: 90 });
  world.runFor(30_000);
  assert.ok(meter.starvedRatio > THRESHOLDS.starvationWarningRatio, `${meter.starvedRatio}`);
});

test("delays that the process spends computing are not starvation", () => {
  const { world, machine, meter } = startMeter(0.9);
  machine.clock.starve({ runMs: 100, stopMs: 400 });
  world.runFor(30_000);
  assert.equal(meter.starvedRatio, 0);
  assert.ok(meter.unresponsiveMs > 24_000);
});

test("a single long pause is not starvation", () => {
  const { world, machine, meter } = startMeter(0);
  machine.pause(20_000);
  world.runFor(21_000);
  assert.equal(meter.starvedRatio, 0);
});
