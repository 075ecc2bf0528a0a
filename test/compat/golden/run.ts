// Runs the transcripts and prints the steps whose output differs:
//
//     node --import ./tools/register.js test/compat/golden/run.ts [PATTERN]
//       [--stock etcd,etcdctl,etcdutl]
//         [--etcd "PROGRAM ARGS"] [--etcdctl …] [--etcdutl …] [--known]
//
// Quorate's binaries are used unless another is named. The exit code is 1 if there is an unknown
// difference. --known also prints the known differences.

import { readFileSync } from "node:fs";
import { join } from "node:path";
import {
  compareTranscripts,
  type Difference,
  type KnownDifference,
  parseKnown,
  showDifference,
  staleKnown,
} from "./compare.ts";
import { choosePrograms, type ProgramName } from "./programs.ts";
import { folder, listTranscripts, readTranscript, runTranscripts } from "./transcripts.ts";

/** Returns the known differences that apply to these Quorate binaries. */
export function readKnown(ours: ReadonlySet<ProgramName>): KnownDifference[] {
  const all = parseKnown(readFileSync(join(folder, "known-differences.md"), "utf8"));
  return all.filter((entry) => entry.programs.some((name) => ours.has(name as ProgramName)));
}

async function main(args: readonly string[]): Promise<void> {
  const { programs, ours } = choosePrograms(args);
  const known = readKnown(ours);
  const pattern = args.find((arg, at) => !arg.startsWith("-") && !isValue(args, at)) ?? "";
  const found: Difference[] = [];
  let steps = 0;
  const names = listTranscripts(new RegExp(pattern));
  await runTranscripts(names, programs, (name, actual) => {
    const differences = compareTranscripts(name, readTranscript(name), actual, known);
    const count = actual.filter((item) => item.kind === "step").length;
    steps += count;
    found.push(...differences);
    console.log(`${name}: ${count - differences.length} of ${count} equal`);
  });
  const shown = args.includes("--known")
    ? found
    : found.filter((entry) => entry.knownReason === undefined);
  for (const entry of shown) console.log(`\n${showDifference(entry)}`);
  for (const { transcript, first } of staleKnown(known, found, names)) {
    console.log(`\n${transcript} ${first}: a known difference that no longer occurs`);
  }
  const unknown = found.filter((entry) => entry.knownReason === undefined).length;
  const equal = steps - found.length;
  console.log(`\n${equal} of ${steps} equal, ${found.length - unknown} known, ${unknown} unknown`);
  if (unknown > 0) process.exitCode = 1;
}

function isValue(args: readonly string[], at: number): boolean {
  return ["--stock", "--etcd", "--etcdctl", "--etcdutl"].includes(args[at - 1] ?? "");
}

if (process.argv[1] !== undefined && /golden[\\/]run\.[jt]s$/.test(process.argv[1])) {
  await main(process.argv.slice(2));
}
