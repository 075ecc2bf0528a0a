// Shows the phases of `etcdutl recover`, and collects their garbage. A recovery must fit into the
// member's memory limit, and V8 would let the dead pages of a large file take 100 MB or more.

import { setFlagsFromString } from "node:v8";
import { processMemory } from "../../daemon/telemetry/process-info.ts";
import type { Timer } from "../../io/io.ts";
import { ProgressLine } from "../common/progress-line.ts";
import type { UtlDeps } from "./utl-session.ts";

/** @fixed because a full collection takes up to 100 ms */
const MAX_GROWTH_BYTES = 16 << 20;
/** @fixed because each check reads a file in /proc */
const CHECK_INTERVAL_MS = 50;

export class RecoveryProgress {
  readonly #deps: UtlDeps;
  #phase: { readonly text: string; readonly line: ProgressLine } | undefined;
  #timer: Timer | undefined;
  #collectedRssBytes = process.memoryUsage.rss();

  constructor(deps: UtlDeps) {
    this.#deps = deps;
    // A young generation of full size takes 32 MB, and keeps dead buffers for longer.
    setFlagsFromString("--semi-space-growth-factor=1");
  }

  /** `total` is 0 if it is not known. The caller must call `end`. */
  update(done: number, total: number, text: string): void {
    const { console, clock } = this.#deps;
    if (text !== this.#phase?.text) {
      this.end();
      this.#phase = { text, line: new ProgressLine(console, () => clock.monotonicMs()) };
      this.#collect();
      this.#watchMemory();
    }
    this.#phase.line.update(done, total, text);
  }

  end(): void {
    this.#timer?.cancel();
    this.#phase?.line.end();
    this.#phase = undefined;
  }

  #watchMemory(): void {
    if (process.memoryUsage.rss() > this.#collectedRssBytes + MAX_GROWTH_BYTES) this.#collect();
    this.#timer = this.#deps.clock.after(CHECK_INTERVAL_MS, () => this.#watchMemory());
  }

  #collect(): void {
    processMemory.collectGarbage();
    this.#collectedRssBytes = process.memoryUsage.rss();
  }
}
