// Runs stock etcd and Quorate side by side, each on an empty directory. QUORATE_DIFFERENTIAL_RUNS
// sets the number of rounds, which use consecutive seeds.

import assert from "node:assert/strict";
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { test } from "node:test";
import { stockBinaries } from "../../../tools/stock.ts";
import { MemberProcess, OUR_ETCD } from "../../support/member-process.ts";
import { freePorts } from "../../support/ports.ts";
import { scaled } from "../../support/scale.ts";
import { SEED } from "../../support/seed.ts";

interface ServerPair {
  readonly stock: MemberProcess;
  readonly ours: MemberProcess;
  /**
   * Records a difference, if any. Returns false once there are so many that the round should stop.
   */
  readonly compare: (title: string, expected: string, actual: string) => boolean;
}

const RUNS = Number(process.env["QUORATE_DIFFERENTIAL_RUNS"] ?? scaled(1, 2));
/** Per-commit runs use a fixed seed, so that a newly found difference does not block other work. */
const FIRST_SEED = scaled(1, SEED);
/** A round takes a few seconds, or much longer on a busy host. */
const TIMEOUT_MS = 600_000;
const MAX_DIFFERENCES = 20;

/** Defines one test for each seed. */
export function testBoth(
  title: string,
  round: (pair: ServerPair, seed: number) => Promise<void>,
): void {
  for (let seed = FIRST_SEED; seed < FIRST_SEED + RUNS; seed++) {
    test(`seed ${seed}: ${title}`, { timeout: TIMEOUT_MS }, async () => {
      const root = mkdtempSync(join(tmpdir(), "quorate-differential-"));
      const stock = await start(stockBinaries("3.7")["etcd"]!, join(root, "stock"), []);
      const ours = await start(OUR_ETCD, join(root, "ours"), ["--auto-maintenance=off"]);
      const differences: string[] = [];
      const compare = (input: string, expected: string, actual: string): boolean => {
        if (actual !== expected)
          differences.push(`${input}\n  etcd: ${expected}\n  ours: ${actual}`);
        return differences.length < MAX_DIFFERENCES;
      };
      try {
        await round({ stock, ours, compare }, seed);
      } finally {
        await Promise.all([stock.stop(), ours.stop()]);
        rmSync(root, { recursive: true, force: true });
      }
      assert.equal(differences.join("\n"), "");
    });
  }
}

async function start(program: string, dataDir: string, flags: string[]): Promise<MemberProcess> {
  return MemberProcess.start(program, dataDir, await freePorts(), flags);
}
