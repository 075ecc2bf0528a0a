// The simulated environment: virtual time, a disk per machine, and one network, all driven by one
// seed. Events run one at a time and nothing else runs, so a seed always reproduces the same run.
//
//   const world = new SimWorld(seed);
//   const machine = world.machine(1n);        // its disk persists across crashes
//   const io = machine.start();               // clock, disk and network of one process
//   world.runFor(1000);
//   machine.crash(); machine.start(); …

import { assert, InvariantError } from "../../src/base/assert.ts";
import type { Io, RequestNetwork } from "../../src/io/io.ts";
import { setProgrammingErrorHandler } from "../../src/io/task.ts";
import { Schedule, SimClock } from "./sim-clock.ts";
import { SimDisk } from "./sim-disk.ts";
import { SimNetworkFabric } from "./sim-network.ts";
import { SimRandom } from "./sim-random.ts";

/** A run that exceeds this number of events is assumed to be in a livelock. */
const MAX_EVENTS = 50_000_000;

export class SimWorld {
  readonly seed: number;
  readonly random: SimRandom;
  readonly schedule: Schedule = new Schedule();
  readonly network: SimNetworkFabric;
  readonly #machines = new Map<bigint, SimMachine>();

  constructor(seed: number) {
    // Production code never catches an `InvariantError`, so this fails the run.
    setProgrammingErrorHandler((cause) => {
      throw new InvariantError(`a task has a programming error: ${cause.stack}`, { cause });
    });
    this.seed = seed;
    this.random = new SimRandom(seed);
    this.network = new SimNetworkFabric(this.schedule, this.random.fork("network"));
  }

  /** A hash of all executed events, which is the same for the same seed. */
  get hash(): number {
    return this.schedule.hash;
  }

  get nowMs(): number {
    return this.schedule.nowMs;
  }

  machine(id: bigint): SimMachine {
    let machine = this.#machines.get(id);
    if (machine === undefined) {
      machine = new SimMachine(this, id);
      this.#machines.set(id, machine);
    }
    return machine;
  }

  /** Runs until `condition` holds or no events are left. Returns whether it holds. */
  runUntil(condition: () => boolean, limitMs: number = Infinity): boolean {
    const endMs = this.nowMs + limitMs;
    const lastEvent = this.schedule.eventCount + MAX_EVENTS;
    while (!condition()) {
      if (this.schedule.nextMs() > endMs || !this.schedule.step()) return condition();
      assert(this.schedule.eventCount < lastEvent, "too many events: the simulation is livelocked");
    }
    return true;
  }

  runFor(durationMs: number): void {
    const endMs = this.nowMs + durationMs;
    this.runUntil(() => false, durationMs);
    this.schedule.advanceTo(endMs);
  }

  /** Like `runUntil`, but runs pending promise callbacks between events. */
  async runUntilAsync(condition: () => boolean, limitMs: number = Infinity): Promise<boolean> {
    const endMs = this.nowMs + limitMs;
    for (;;) {
      await new Promise((resolve) => setImmediate(resolve));
      if (condition()) return true;
      if (this.schedule.nextMs() > endMs || !this.schedule.step()) return condition();
    }
  }
}

/** A simulated host. Its disk persists across process restarts. */
export class SimMachine {
  readonly id: bigint;
  readonly disk: SimDisk;
  /** The clock of the current process. */
  clock: SimClock;
  wallSkewMs = 0;
  readonly #world: SimWorld;
  #startCount = 0;

  constructor(world: SimWorld, id: bigint) {
    this.id = id;
    this.#world = world;
    this.clock = new SimClock(world.schedule);
    this.disk = new SimDisk({
      clock: this.clock,
      random: world.random.fork(`disk ${id}`),
    });
  }

  start(): Io & { readonly network: RequestNetwork } {
    this.clock = new SimClock(this.#world.schedule);
    this.clock.skewMs = this.wallSkewMs;
    this.disk.clock = this.clock;
    return this.restartInProcess();
  }

  /** Gives the running process a new network interface. Its timers, files and locks remain. */
  restartInProcess(): Io & { readonly network: RequestNetwork } {
    this.#startCount++;
    return {
      clock: this.clock,
      disk: this.disk,
      network: this.#world.network.attach(this.id, this.clock),
      random: this.#world.random.fork(`machine ${this.id} start ${this.#startCount}`),
    };
  }

  /** Cuts the power. Timers and pending operations are dropped, and unsynced data may be lost. */
  crash(): void {
    this.#stop();
    this.disk.crash();
  }

  /** Simulates SIGKILL. Writes that have reached the kernel are preserved. */
  kill(): void {
    this.#stop();
    this.disk.kill();
  }

  pause(durationMs: number): void {
    this.clock.pause(durationMs);
  }

  /** Steps the wall clock, so that it is `skewMs` ahead of the true time from now on. */
  setWallSkew(skewMs: number): void {
    this.wallSkewMs = skewMs;
    this.clock.skewMs = skewMs;
  }

  #stop(): void {
    this.clock.kill();
    this.#world.network.detach(this.id);
  }
}
