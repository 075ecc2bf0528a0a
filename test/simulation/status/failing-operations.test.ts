// Property: no lasting failure stays only in the log. A busy member first runs without a fault, to
// find out which operations it performs on which kinds of files, so new ones are covered by
// default. Each of them then fails, in a run of its own:
//
//   permanently   the member exits, or stops being HEALTHY
//   once          the member exits, because it cannot retry a write, or stays HEALTHY throughout
//
// @nightly because it simulates each of about a hundred failures twice.

import assert from "node:assert/strict";
import { test } from "node:test";
import { waitFor } from "../../../src/io/task.ts";
import { Defragmenter } from "../../../src/server/maintenance/defragmenter.ts";
import { setLimits } from "../../support/limits.ts";
import { SEED } from "../../support/seed.ts";
import { CONTINUOUS_BACKUP } from "../features/archive.ts";
import { autoMaintenanceOptions } from "../member-options.ts";
import { TestCluster } from "../test-cluster.ts";

const STEP_MS = 5000;
const DURATION_MS = 8 * 60_000;
/** How long a member that was down may take to catch up, including a second snapshot. */
const CATCH_UP_MS = 30_000;
/** A single member with either backup destination, and both ends of a snapshot transfer. */
const SCENARIOS = ["bucket", "directory", "sender", "receiver"] as const;

// Even a tiny database gets index checkpoints.
setLimits({ values: { MAX_STARTUP_READ_BYTES: 50_000 } });

/** The failures that a member works around, by the reason why they need no warning. */
const HARMLESS: Readonly<Record<string, RegExp>> = {
  "the backup is stored uncompressed": /^(?!rename).*\.gz\.part$/,
  "a snapshot's recipient rebuilds the key index": /^read .*member\/N$|member\/N\.part$/,
  "backups assume the largest disk reserve": /^list .*\/wal$/,
  "an old segment is removed instead of recycled, or vice versa": /^(rename|remove) .*\.wal$/,
  "it is called only once, to create the backup directory": /^syncDirectory \/$/,
};

/** Returns "HEALTHY", or the first other outcome. A kind is "remove /data/member/wal/N.wal". */
function run(scenario: (typeof SCENARIOS)[number], shouldFail: (kind: string) => boolean): string {
  const schedule = { intervalMs: 90_000, keepCount: 1 };
  const hasTransfer = scenario === "sender" || scenario === "receiver";
  const cluster = TestCluster.started({
    size: hasTransfer ? 3 : 1,
    seed: SEED,
    archive: scenario === "bucket",
    options: {
      ...autoMaintenanceOptions(/* quotaBackendBytes */ 600_000),
      snapshotCount: 10,
      snapshotCatchupEntries: 5,
      maxSnapshots: 2,
      maxWals: 2,
      walSegmentBytes: 65_536,
      scrubIntervalMs: 60_000,
      backup: {
        ...(scenario === "bucket" ? CONTINUOUS_BACKUP : { directory: "/backups" }),
        ...schedule,
      },
    },
  });
  const fails = (operation: string, path: string): boolean =>
    shouldFail(`${operation} ${path.replace(/[\w-]*\d[\w-]*/g, "N")}`);
  if (hasTransfer) {
    cluster.elect(1);
    cluster.stop(3);
    for (let at = 0; at < 30; at++) {
      cluster.put(cluster.member(1), `old${at}`, "v".repeat(3000));
      cluster.world.runFor(100);
    }
    cluster.start(3);
  }
  cluster.diskOf(scenario === "receiver" ? 3 : 1).shouldFail = fails;
  if (scenario === "bucket")
    cluster.archive.bucket.shouldFail = (operation, path) => fails(operation, `bucket:${path}`);
  const exit = new Error("the member has exited");
  let hasExited = false;
  cluster.onFatal = () => {
    hasExited = true;
    throw exit;
  };
  try {
    if (hasTransfer) cluster.world.runFor(CATCH_UP_MS);
    for (let ms = 0; ms < DURATION_MS && !hasExited; ms += STEP_MS) {
      cluster.put(cluster.member(1), `key${ms % 3}`, "v".repeat(10_000));
      cluster.world.runFor(STEP_MS);
      const { status, summary } = cluster.report(1);
      if (status !== "HEALTHY") return `${status}: ${summary}`;
    }
  } catch (error) {
    // An uncaught I/O error also ends the process.
    if (!hasExited && !/EIO/.test(String(error))) throw error;
    return "exit";
  }
  return hasExited ? "exit" : "HEALTHY";
}

const tested = new Set<string>();
for (const scenario of SCENARIOS) {
  const kinds = new Set<string>();
  const baseline = run(scenario, (kind) => !kinds.add(kind));
  assert.equal(baseline, "HEALTHY");
  for (const kind of [...kinds].filter((one) => !tested.has(one)).sort()) {
    tested.add(kind);
    test(kind, (t) => {
      let count = 0;
      const once = run(scenario, (other) => other === kind && ++count === 1);
      const always = run(scenario, (other) => other === kind);
      t.diagnostic(`once: ${once}; always: ${always}`);
      assert.match(once, /^(HEALTHY|exit)$/);
      if (!Object.values(HARMLESS).some((pattern) => pattern.test(kind)))
        assert.notEqual(always, "HEALTHY");
    });
  }
}

test("an old WAL segment can be neither recycled nor removed", () => {
  const outcome = run("directory", (kind) => /^(rename|remove) .*\.wal$/.test(kind));
  assert.match(outcome, /log purge has been failing/);
});

test("auto-maintenance cannot defragment", (t) => {
  t.mock.method(Defragmenter.prototype, "run", () => waitFor((resume) => resume(new Error("no"))));
  const cluster = TestCluster.started({
    size: 1,
    options: autoMaintenanceOptions(/* quotaBackendBytes */ 4e6),
  });
  for (let n = 0; n < 32; n++) cluster.put(cluster.member(1), `key${n}`, "v".repeat(100_000));
  assert.ok(cluster.awaitResponses());
  cluster.delete(cluster.member(1), "a", "z");
  cluster.world.runFor(30 * 60_000);
  assert.match(cluster.report(1).summary, /auto-maintenance \(defragment\) has been failing/);
});
