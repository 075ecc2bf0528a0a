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
import { startsWithTimeout, TimeoutError } from "./timeouts.ts";
import type { Item } from "./transcript.ts";
import { listTranscripts, readTranscript, runTranscripts } from "./transcripts.ts";

const hasGo = spawnSync("go", ["version"]).status === 0;
/** Each entry lists the binaries that are stock. The remaining binaries are ours. */
const combinations = hasGo ? variants(["etcdctl,etcdutl", "", "etcd"], 1) : [""];

const ADVICE = "Match etcd's output, or give the reason in test/compat/golden/known-differences.md";

interface Failure {
  readonly transcript: string;
  readonly report: string;
  readonly isTimeout: boolean;
}

/** Runs the transcripts and returns those with unknown differences or errors. */
async function replay(names: readonly string[], stock: string): Promise<Failure[]> {
  const { programs, ours } = choosePrograms(["--stock", stock]);
  const known = readKnown(ours);
  const failures: Failure[] = [];
  const compare = (transcript: string, actual: readonly Item[]): void => {
    const all = compareTranscripts(transcript, readTranscript(transcript), actual, known);
    const unknown = all.filter((difference) => difference.knownReason === undefined);
    if (unknown.length === 0) return;
    const report = unknown.map(showDifference).join("\n\n");
    failures.push({ transcript, report, isTimeout: startsWithTimeout(unknown) });
  };
  await runTranscripts(names, programs, compare, (transcript, error) => {
    const report = `${transcript}: ${(error as Error).stack}`;
    failures.push({ transcript, report, isTimeout: error instanceof TimeoutError });
  });
  return failures;
}

function assertNoFailures(failures: readonly Failure[]): void {
  assert.ok(failures.length === 0, [ADVICE, ...failures.map(({ report }) => report)].join("\n\n"));
}

for (const stock of combinations) {
  test(`golden transcripts: ${stock === "" ? "only our binaries" : `stock ${stock}`}`, async (t) => {
    const failures = await replay(listTranscripts(/./), stock);
    assertNoFailures(failures.filter(({ isTimeout }) => !isTimeout));
    // Many steps have a deadline of one second, which a busy host can miss. Retry those once.
    for (const { report } of failures) t.diagnostic(`retrying after a timeout: ${report}`);
    const timedOut = failures.map(({ transcript }) => transcript);
    assertNoFailures(await replay(timedOut, stock));
  });
}
