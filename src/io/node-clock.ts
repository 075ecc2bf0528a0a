import { stallMeter } from "./stall-meter.ts";
import { SystemClock } from "./system-clock.ts";

/** A member's clock. It times every task with `stallMeter` to detect event-loop stalls. */
export class NodeClock extends SystemClock {
  constructor() {
    super(runTimed);
  }
}

function runTimed(task: () => void): void {
  stallMeter.run(task);
}
