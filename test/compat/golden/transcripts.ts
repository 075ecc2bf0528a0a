// Finds the transcripts of this folder and runs several of them in parallel.

import { readdirSync, readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { findRoot } from "../../support/repository.ts";
import type { Programs } from "./run-program.ts";
import { runTranscript } from "./run-transcript.ts";
import { type Item, parseTranscript, showTranscript } from "./transcript.ts";

/** How many transcripts run in parallel. They mostly wait for timeouts, not for the CPU. */
const CONCURRENCY = Number(process.env["QUORATE_GOLDEN_JOBS"] ?? 6);

/** Transcripts that take minutes, longest first. They are started before the others. */
const LONGEST = ["ctl-member", "ctl-watch", "ctl-cluster", "ctl-global", "ctl-lock-elect-mirror"];

export const folder: string = join(findRoot(), "test", "compat", "golden");

export function listTranscripts(pattern: RegExp): string[] {
  return readdirSync(folder)
    .filter((name) => name.endsWith(".txt"))
    .map((name) => name.slice(0, -4))
    .filter((name) => pattern.test(name))
    .sort();
}

export function readTranscript(name: string): Item[] {
  return parseTranscript(readFileSync(join(folder, `${name}.txt`), "utf8"));
}

export function writeTranscript(name: string, items: readonly Item[]): void {
  writeFileSync(join(folder, `${name}.txt`), showTranscript(items));
}

/** Runs the transcripts concurrently, and calls `done` or `failed` for each in any order. */
export async function runTranscripts(
  names: readonly string[],
  programs: Programs,
  done: (name: string, items: Item[]) => void,
  failed = (_name: string, error: unknown): void => {
    throw error;
  },
): Promise<void> {
  // Parse all of them before starting a server, so that a syntax error is reported immediately.
  const long = LONGEST.filter((name) => names.includes(name));
  const order = [...long, ...names.filter((name) => !long.includes(name))];
  const waiting = order.map((name) => [name, readTranscript(name)] as const);
  const worker = async (): Promise<void> => {
    for (let next = waiting.shift(); next !== undefined; next = waiting.shift()) {
      const [name, items] = next;
      try {
        done(name, await runTranscript(items, programs));
      } catch (error) {
        failed(name, error);
      }
    }
  };
  await Promise.all(Array.from({ length: CONCURRENCY }, worker));
}
