// Dashboards and alerts refer to etcd's metrics by name, type, labels and bucket bounds. Our
// /metrics must have all of etcd's metrics except the Go runtime's, and must add none under etcd's
// prefixes. basic.txt and extensive.txt list the stock metrics, and are written by record.ts.

import assert from "node:assert/strict";
import { spawnSync } from "node:child_process";
import { readFileSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";
import { bytes } from "../../../src/client/rpc/bytes.ts";
import { MemberProcess, OUR_ETCD } from "../../support/member-process.ts";
import { freePorts } from "../../support/ports.ts";
import { findRoot } from "../../support/repository.ts";
import { temporaryDirectory } from "../../support/temporary-directory.ts";
import { atIntervals, until } from "../../support/until.ts";
import { exerciseMetrics, metricRows, scrape } from "./workload.ts";

/**
 * The metrics that etcd's contrib/mixin alerts use, with the labels that they aggregate by. Two
 * more alerts use peer metrics, which a single member does not have.
 */
const ALERT_METRICS: Readonly<Record<string, readonly string[]>> = {
  etcd_server_has_leader: [],
  etcd_server_leader_changes_seen_total: [],
  grpc_server_handled_total: ["grpc_code", "grpc_method", "grpc_service"],
  grpc_server_handling_seconds: ["grpc_method", "grpc_service", "grpc_type"],
  etcd_server_proposals_failed_total: [],
  etcd_disk_wal_fsync_duration_seconds: [],
  etcd_disk_backend_commit_duration_seconds: [],
  etcd_mvcc_db_total_size_in_bytes: [],
  etcd_mvcc_db_total_size_in_use_in_bytes: [],
  etcd_server_quota_backend_bytes: [],
};

const noPromtool = spawnSync("promtool", ["--version"]).error && "promtool is not installed";

const root = temporaryDirectory("metrics");

function recorded(mode: string): string[] {
  const path = join(findRoot(), "test", "compat", "metrics", `${mode}.txt`);
  return readFileSync(path, "utf8")
    .split("\n")
    .filter((line) => line !== "" && !line.startsWith("#"));
}

for (const mode of ["basic", "extensive"]) {
  test(`--metrics ${mode} has every etcd metric`, async () => {
    const flags = ["--metrics", mode, "--auto-maintenance=off"];
    const member = await MemberProcess.start(OUR_ETCD, join(root, mode), await freePorts(), flags);
    try {
      await exerciseMetrics(member);
      assert.deepEqual(metricRows(await scrape(member.endpoint)), recorded(mode));
    } finally {
      await member.stop();
    }
  });
}

// etcd's own metric names predate Prometheus' conventions and must not change, so only ours are
// linted.
test("Quorate's own metrics pass `promtool check metrics`", { skip: noPromtool }, async () => {
  const flags = [
    `--backup-dir=${join(root, "backups")}`,
    `--audit-log=${join(root, "audit.log")}`,
    "--backup-continuous",
  ];
  const member = await MemberProcess.start(OUR_ETCD, join(root, "lint"), await freePorts(), flags);
  try {
    await exerciseMetrics(member);
    const lines = (await scrape(member.endpoint)).match(/^(# \w+ )?quorate_.*\n/gm) ?? [];
    assert.ok(lines.length > 100, `only ${lines.length} lines were scraped`);
    const lint = spawnSync("promtool", ["check", "metrics"], { input: lines.join("") });
    assert.equal(lint.status, 0, `${lint.stdout}${lint.stderr}`);
  } finally {
    await member.stop();
  }
});

test("the metrics and labels that etcd's alerts use exist", () => {
  const rows = new Map(recorded("extensive").map((row) => [row.split(" | ")[0], row.split(" | ")]));
  for (const [name, labels] of Object.entries(ALERT_METRICS)) {
    const row = rows.get(name);
    assert.ok(row !== undefined, name);
    for (const label of labels) assert.ok(row[2]!.split(",").includes(label), `${name} ${label}`);
  }
});

async function sizes(endpoint: string): Promise<{ total: number; inUse: number }> {
  const text = await scrape(endpoint);
  const value = (name: string): number =>
    Number(new RegExp(`^${name} (\\S+)$`, "m").exec(text)?.[1]);
  return {
    total: value("etcd_mvcc_db_total_size_in_bytes"),
    inUse: value("etcd_mvcc_db_total_size_in_use_in_bytes"),
  };
}

test("the size metrics change with writes, compactions and defragmentations", async () => {
  const flags = ["--backend-batch-interval", "10ms", "--auto-maintenance=off"];
  const member = await MemberProcess.start(OUR_ETCD, join(root, "sizes"), await freePorts(), flags);
  try {
    const { kv, maintenance } = member.client;
    const key = bytes("key");
    for (let put = 0; put < 64; put++) await kv.put({ key, value: Buffer.alloc(100_000, put) });
    // These keys keep the end of the file in use. Otherwise the member would truncate the free
    // pages at the end, and the file would shrink before the defragmentation.
    for (const last of "abcd") await kv.put({ key: bytes(last), value: Buffer.alloc(100_000) });
    const revision = (await kv.range({ key })).header!.revision;
    // The last puts reach the file with the next commit.
    await until(async () => (await sizes(member.endpoint)).inUse > 6e6, atIntervals);
    const filled = await sizes(member.endpoint);
    assert.ok(filled.total > 6e6 && filled.inUse > 6e6, JSON.stringify(filled));
    await kv.compact({ revision, physical: true });
    const compacted = await sizes(member.endpoint);
    assert.ok(compacted.total > 5e6, JSON.stringify(compacted));
    assert.ok(compacted.inUse < 1e6, JSON.stringify(compacted));
    const status = await maintenance.status();
    assert.deepEqual([status.dbSize, status.dbSizeInUse], [compacted.total, compacted.inUse]);
    await maintenance.defragment();
    const defragmented = await sizes(member.endpoint);
    assert.ok(defragmented.total < 1e6, JSON.stringify(defragmented));
    assert.ok(defragmented.inUse <= defragmented.total);
  } finally {
    await member.stop();
  }
});
