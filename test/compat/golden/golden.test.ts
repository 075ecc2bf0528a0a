// Replays the recorded output of etcd 3.7.5 against each combination of binaries that a user may
// have: our server with the stock CLI, only our binaries, and our CLI with a stock server. Without
// a Go toolchain there are no stock binaries, so only our own are tested.

import assert from "node:assert/strict";
import { spawnSync } from "node:child_process";
import { test } from "node:test";
import { variants } from "../../support/scale.ts";
import { compareTranscripts, showDifference } from "./compare.ts";
import { choosePrograms } from "./programs.ts";
import { readKnown } from "./run.ts";
import type { Item } from "./transcript.ts";
import { listTranscripts, readTranscript, runTranscripts } from "./transcripts.ts";

const hasGo = spawnSync("go", ["version"]).status === 0;
/** Each entry lists the binaries that are stock. The remaining binaries are ours. */
const combinations = hasGo ? variants(["etcdctl,etcdutl", "", "etcd"], 1) : [""];

const ADVICE = "Match etcd's output, or give the reason in test/compat/golden/known-differences.md";

/** Runs the transcripts and returns a report for each unknown difference or error. */
async function replay(stock: string): Promise<string[]> {
  const { programs, ours } = choosePrograms(["--stock", stock]);
  const known = readKnown(ours);
  const failures: string[] = [];
  const compare = (transcript: string, actual: readonly Item[]): void => {
    const all = compareTranscripts(transcript, readTranscript(transcript), actual, known);
    const unknown = all.filter((difference) => difference.knownReason === undefined);
    failures.push(...unknown.map(showDifference));
  };
  await runTranscripts(listTranscripts(/./), programs, compare, (transcript, error) => {
    failures.push(`${transcript}: ${(error as Error).stack}`);
  });
  return failures;
}

for (const stock of combinations) {
  test(`golden transcripts: ${stock === "" ? "only our binaries" : `stock ${stock}`}`, async () => {
    const failures = await replay(stock);
    assert.ok(failures.length === 0, [ADVICE, ...failures].join("\n\n"));
  });
}
