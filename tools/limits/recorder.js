// The runtime of probes.js. On exit, each process writes the outcomes that it has seen to its own
// file in the directory QUORATE_LIMIT_COVERAGE, as JSON: { [source file]: outcomes by check }.

import { randomUUID } from "node:crypto";
import { writeFileSync } from "node:fs";
import { join } from "node:path";

const path = join(process.env.QUORATE_LIMIT_COVERAGE, `${randomUUID()}.json`);
const outcomesByFile = {};
process.on("exit", () => writeFileSync(path, JSON.stringify(outcomesByFile)));

/** The probes of one source file. */
export class Probes {
  /** For each check, bit 0 is set if it has been true, and bit 1 if it has been false. */
  #outcomes;

  constructor(file, checkCount) {
    this.#outcomes = outcomesByFile[file] = Array(checkCount).fill(0);
  }

  compare(check, outcome) {
    this.#outcomes[check] |= outcome ? 1 : 2;
    return outcome;
  }

  split(check, position, blockSize) {
    this.compare(check, position >= blockSize);
    return position;
  }

  clamp(check, minOrMax) {
    return (...values) => {
      const result = minOrMax(...values);
      this.compare(check, result === values[0]);
      return result;
    };
  }
}
