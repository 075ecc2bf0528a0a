// Every read path verifies what it reads. See test/simulation/bit-rot/simulation.ts.

import assert from "node:assert/strict";
import { test } from "node:test";
import { RecordChecker } from "../../../src/state/mvcc/record-checker.ts";
import { Backend } from "../../../src/storage/backend.ts";
import { READERS } from "../../simulation/bit-rot/readers.ts";
import { NO_WRONG_BYTE, simulateBitRot } from "../../simulation/bit-rot/simulation.ts";
import { replace } from "../../simulation/mutants/replace.ts";
import { loadUnverified } from "../../simulation/mutants/unverified-load.ts";
import { SEED } from "../../support/seed.ts";

const RUNS_PER_READER = 2;

for (const [name, reader] of Object.entries(READERS)) {
  test(`a bit that flips between scrubs reaches no client: ${name}`, () => {
    for (let run = 0; run < RUNS_PER_READER; run++)
      simulateBitRot(reader, `${SEED} ${name} ${run}`);
  });
}

/** Each removes the check from one of the three ways to read records. */
const MUTANTS: readonly (readonly [method: string, reader: string, inject: () => () => void])[] = [
  ["loadRecord", "a small range", loadUnverified],
  [
    "scanRecords",
    "a watch from history",
    () => replace(RecordChecker.prototype, "check", () => () => {}),
  ],
  [
    "copyRecords",
    "a streamed range",
    () =>
      replace(Backend.prototype, "copyRecords", () => {
        return function (this: Backend, { count, mainRevisions, subRevisions, offsets, bytes }) {
          for (let at = 0; at < count; at++) {
            this.findRecord(mainRevisions[at]!, subRevisions[at]!);
            bytes.set(this.foundBytes.subarray(this.foundStart, this.foundEnd), offsets[at]);
          }
          return true;
        };
      }),
  ],
];

for (const [method, reader, inject] of MUTANTS) {
  test(`the simulation fails if ${method} does not verify`, (t) => {
    t.after(inject());
    assert.throws(() => simulateBitRot(READERS[reader]!, "mutant"), { rule: NO_WRONG_BYTE });
  });
}
