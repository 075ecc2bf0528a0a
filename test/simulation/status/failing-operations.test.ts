// Property: no lasting failure stays only in the log. A busy member first runs without a fault, to
// find out which operations it performs on which kinds of files, so new ones are covered by
// default. Each of them then fails, in a run of its own:
//
//   permanently   the member exits, or stops being HEALTHY
//   once          the member exits, because it cannot retry a write, or stays HEALTHY throughout
//
// @nightly because it is too slow for the time budget of `.ci/run`.

import assert from "node:assert/strict";
import { test } from "node:test";
import { waitFor } from "../../../src/io/task.ts";
import { Defragmenter } from "../../../src/server/maintenance/defragmenter.ts";
import { SEED } from "../../support/seed.ts";
import { CONTINUOUS_BACKUP } from "../features/archive.ts";
import { autoMaintenanceOptions } from "../member-options.ts";
import { TestCluster } from "../test-cluster.ts";

const STEP_MS = 5000;
const DURATION_MS = 8 * 60_000;

/** The failures that a member works around, by the reason why they need no warning. */
const HARMLESS: Readonly<Record<string, RegExp>> = {
  "the backup is stored uncompressed": /^(?!rename).*\.gz\.part$/,
  "backups assume the largest disk reserve": /^list .*\/wal$/,
  "an old segment is removed instead of recycled, or vice versa": /^(rename|remove) .*\.wal$/,
  "it is called only once, to create the backup directory": /^syncDirectory \/$/,
};

/** Returns "HEALTHY", or the first other outcome. A kind is "remove /data/member/wal/N.wal". */
function run(destination: "bucket" | "directory", shouldFail: (kind: string) => boolean): string {
  const schedule = { intervalMs: 90_000, keepCount: 1 };
  const cluster = TestCluster.started({
    size: 1,
    seed: SEED,
    archive: destination === "bucket",
    options: {
      ...autoMaintenanceOptions(/* quotaBackendBytes */ 600_000),
      snapshotCount: 10,
      maxSnapshots: 2,
      maxWals: 2,
      walSegmentBytes: 65_536,
      scrubIntervalMs: 60_000,
      backup: {
        ...(destination === "bucket" ? CONTINUOUS_BACKUP : { directory: "/backups" }),
        ...schedule,
      },
    },
  });
  const fails = (operation: string, path: string): boolean =>
    shouldFail(`${operation} ${path.replace(/[\w-]*\d[\w-]*/g, "N")}`);
  cluster.diskOf(1).shouldFail = fails;
  if (destination === "bucket")
    cluster.archive.bucket.shouldFail = (operation, path) => fails(operation, `bucket:${path}`);
  const exit = new Error("the member has exited");
  let hasExited = false;
  cluster.onFatal = () => {
    hasExited = true;
    throw exit;
  };
  try {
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
for (const destination of ["bucket", "directory"] as const) {
  const kinds = new Set<string>();
  const baseline = run(destination, (kind) => !kinds.add(kind));
  assert.equal(baseline, "HEALTHY");
  for (const kind of [...kinds].filter((one) => !tested.has(one)).sort()) {
    tested.add(kind);
    test(kind, (t) => {
      let count = 0;
      const once = run(destination, (other) => other === kind && ++count === 1);
      const always = run(destination, (other) => other === kind);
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
  for (let n = 0; n < 30; n++) cluster.put(cluster.member(1), `key${n}`, "v".repeat(100_000));
  assert.ok(cluster.awaitResponses());
  cluster.delete(cluster.member(1), "a", "z");
  cluster.world.runFor(30 * 60_000);
  assert.match(cluster.report(1).summary, /auto-maintenance \(defragment\) has been failing/);
});
