// Shows the progress of a long command, and how long the rest will take, in one line on standard
// error. Only on a terminal, so that it never ends up in logs or scripts.

import { durationText } from "../../base/duration-text.ts";
import { CARRIAGE_RETURN, type Console } from "./console.ts";

/** Shortest interval between redraws: more often would not be visible. */
const REDRAW_MS = 100;

const BAR_COLUMNS = 40;
/** After this time the speed is known well enough to tell what is left. */
const MEASURED_MS = 2000;

export class ProgressLine {
  readonly #console: Console;
  readonly #nowMs: () => number;
  readonly #isShown: boolean;
  #drawnMs = Number.NEGATIVE_INFINITY;
  /** When it began, and with what. */
  #first: { readonly atMs: number; readonly done: number } | undefined;
  #width = 0;

  constructor(console: Console, nowMs: () => number) {
    this.#console = console;
    this.#nowMs = nowMs;
    this.#isShown = console.isErrorTerminal;
  }

  /** Shows `done` of `total`, followed by `text`. */
  update(done: number, total: number, text: string): void {
    const nowMs = this.#nowMs();
    this.#first ??= { atMs: nowMs, done };
    if (!this.#isShown || nowMs - this.#drawnMs < REDRAW_MS) return;
    this.#drawnMs = nowMs;
    const share = total > 0 ? Math.min(1, done / total) : 0;
    const filled = Math.round(share * BAR_COLUMNS);
    const bar = "#".repeat(filled) + "-".repeat(BAR_COLUMNS - filled);
    const left = this.#leftText(nowMs, done, total);
    const line = `[${bar}] ${(share * 100).toFixed(0).padStart(3)}% ${text}${left}`;
    this.#console.err(`${CARRIAGE_RETURN}${line.padEnd(this.#width)}`);
    this.#width = line.length;
  }

  #leftText(nowMs: number, done: number, total: number): string {
    const { atMs, done: before } = this.#first!;
    const tookMs = nowMs - atMs;
    if (tookMs < MEASURED_MS || done <= before || done >= total) return "";
    const leftMs = (tookMs * (total - done)) / (done - before);
    return `, ${durationText(1000 * Math.ceil(leftMs / 1000))} left`;
  }

  /** Erases the line. */
  end(): void {
    if (this.#width > 0)
      this.#console.err(CARRIAGE_RETURN + " ".repeat(this.#width) + CARRIAGE_RETURN);
    this.#width = 0;
  }
}
