// Checks every etcd flag. A member must start with any value that etcd accepts, and must fail with
// etcd's exit code and message for any value that etcd rejects.

import assert from "node:assert/strict";
import { spawnSync } from "node:child_process";
import { before, test } from "node:test";
import { stockBinaries } from "../../tools/stock.ts";
import { OUR_ETCD } from "../support/member-process.ts";
import { temporaryDirectory } from "../support/temporary-directory.ts";
import { FLAG_CASES, type FlagCase } from "./flags/table.ts";
import { type StartupOutcome, tryFlags } from "./flags/try-flags.ts";

const root = temporaryDirectory("flags");
let stock: string;
before(() => {
  stock = stockBinaries("3.7")["etcd"]!;
});

function show(outcome: StartupOutcome): string {
  return outcome.runs ? "runs" : `exit ${outcome.exit}: ${outcome.error}`;
}

test("the table has every flag in etcd's help", () => {
  const help = spawnSync(stock, ["--help"], { encoding: "utf8" }).stdout;
  const names = [...help.matchAll(/^ {2}--([a-z0-9-]+)/gm)].map((match) => match[1]!);
  const inTable = new Set(FLAG_CASES.map(({ name }) => name));
  // etcd's help lists the two discovery flags, but etcd no longer accepts them. --version does not
  // start a member.
  const others = ["version", "discovery", "discovery-proxy"];
  const missing = names.filter((name) => !inTable.has(name) && !others.includes(name));
  assert.deepEqual(missing, []);
  assert.ok(names.length > 100, `${names.length} flags`);
});

test("the proxies have the same flags as etcd's", () => {
  for (const proxy of ["gateway", "grpc-proxy"]) {
    const [ours, theirs] = [OUR_ETCD, stock].map((program) => {
      const { stdout } = spawnSync(program, [proxy, "start", "--help"], { encoding: "utf8" });
      return [...stdout.matchAll(/^ {6}--[a-z0-9-]+/gm)].map(([flag]) => flag.trim());
    });
    assert.deepEqual(
      ours!.filter((flag) => flag !== "--namespace-locks"),
      theirs,
    );
    assert.ok(ours!.includes("--listen-addr"), `${ours}`);
  }
});

/** How many cases run concurrently. The processes mostly wait, so this can exceed the cores. */
const CONCURRENCY = 4;

async function differences(
  cases: readonly (readonly string[])[],
  compare: (ours: StartupOutcome, theirs: StartupOutcome) => boolean,
): Promise<string[]> {
  const found: string[] = [];
  const waiting = [...cases];
  const worker = async (): Promise<void> => {
    for (let flags = waiting.shift(); flags !== undefined; flags = waiting.shift()) {
      await compareOne(flags);
    }
  };
  const compareOne = async (flags: readonly string[]): Promise<void> => {
    const programs = [OUR_ETCD, stock].map((program) => tryFlags(program, root, flags));
    const [ours, theirs] = (await Promise.all(programs)) as [StartupOutcome, StartupOutcome];
    if (!compare(ours, theirs)) {
      found.push(`${flags.join(" ")}\n  etcd ${show(theirs)}\n  ours ${show(ours)}`);
    }
  };
  await Promise.all(Array.from({ length: CONCURRENCY }, worker));
  return found;
}

/** Batching saves startups, and batches of this size rarely contain conflicting flags. */
const FLAGS_PER_STARTUP = 12;

/**
 * Returns the flags with which Quorate or etcd fails to start. Tries all of them together, and
 * bisects on failure because flags can also conflict with each other.
 */
async function rejected(cases: readonly (readonly string[])[]): Promise<string[]> {
  const found = await differences([cases.flat()], (ours, theirs) => ours.runs && theirs.runs);
  if (found.length === 0 || cases.length === 1) return found;
  const middle = cases.length >> 1;
  return [...(await rejected(cases.slice(0, middle))), ...(await rejected(cases.slice(middle)))];
}

test("a member runs with every value that etcd accepts", { timeout: 600_000 }, async () => {
  const accepted = FLAG_CASES.map(({ good }) => good);
  const found: string[] = [];
  for (let i = 0; i < accepted.length; i += FLAGS_PER_STARTUP) {
    found.push(...(await rejected(accepted.slice(i, i + FLAGS_PER_STARTUP))));
  }
  assert.equal(found.join("\n"), "");
});

/** Reduces a Go panic, with its trace and exit code 2, to the one line that we print instead. */
function withoutPanic(outcome: StartupOutcome): string {
  return show(outcome).replace("exit 2: panic: ", "exit 1: ");
}

test("values that etcd rejects are rejected with the same message", {
  timeout: 600_000,
}, async () => {
  const bad = FLAG_CASES.flatMap(({ name, bad }: FlagCase) =>
    bad === undefined ? [] : [[`--${name}=${bad}`]],
  );
  const found = await differences(bad, (ours, theirs) => show(ours) === withoutPanic(theirs));
  assert.equal(found.join("\n"), "");
});
