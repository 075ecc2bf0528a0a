// Replays every recorded answer of etcd 3.7.5 against each combination of programs that a user may
// have: all ours, our command line with a stock server, our server with the stock command line.
// Without a Go toolchain there are no reference programs, so only the first combination runs.

import assert from "node:assert/strict";
import { spawnSync } from "node:child_process";
import { test } from "node:test";
import { extent } from "../../support/scale.ts";
import { compareTranscripts, showDifference } from "./compare.ts";
import { choosePrograms } from "./programs.ts";
import { readKnown } from "./run.ts";
import type { Item } from "./transcript.ts";
import { listTranscripts, performAll, readTranscript } from "./transcripts.ts";

const hasGo = spawnSync("go", ["version"]).status === 0;
const combinations = hasGo ? extent(["etcdctl,etcdutl", "", "etcd"], 1) : [""];

/** Returns the unknown differences, by transcript. */
async function differences(
  names: readonly string[],
  stock: string,
): Promise<ReadonlyMap<string, string>> {
  const { programs, ours } = choosePrograms(["--stock", stock]);
  const known = readKnown(ours);
  const found = new Map<string, string>();
  const compare = (name: string, actual: readonly Item[]): void => {
    const all = compareTranscripts(name, readTranscript(name), actual, known);
    const unknown = all.filter((one) => one.known === undefined);
    if (unknown.length > 0) found.set(name, unknown.map(showDifference).join("\n\n"));
  };
  await performAll(names, programs, compare, (name, error) => {
    found.set(name, `${name}: ${(error as Error).stack}`);
  });
  return found;
}

for (const stock of combinations) {
  const title = stock === "" ? "all programs ours" : `stock ${stock}`;
  test(`recorded answers: ${title}`, async (t) => {
    const first = await differences(listTranscripts(/./), stock);
    if (first.size === 0) return;
    // On a busy machine a command may miss its deadline of a second. Other differences come again.
    for (const text of first.values()) t.diagnostic(text);
    const again = await differences([...first.keys()], stock);
    const advice =
      "Answer as etcd does, or give the reason in test/compat/golden/known-differences.md";
    assert.ok(again.size === 0, [advice, ...again.values()].join("\n\n"));
  });
}
