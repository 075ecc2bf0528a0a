// The requests of the console's page, behind a reverse proxy and with backups in S3.

import assert from "node:assert/strict";
import { join } from "node:path";
import { test } from "node:test";
import { generateIdentity, identityToRecipient } from "age-encryption";
import { lastBackupOf } from "../../../src/console/last-backup.ts";
import type { HealthReport } from "../../../src/console/messages.ts";
import { callAsConsole } from "../../support/console-calls.ts";
import { BARE_ENVIRONMENT, MemberProcess, OUR_ETCD } from "../../support/member-process.ts";
import { startMemoryBucket } from "../../support/memory-bucket.ts";
import { freePorts } from "../../support/ports.ts";
import { startPrefixProxy } from "../../support/prefix-proxy.ts";
import { ProcessCluster } from "../../support/process-cluster.ts";
import { temporaryDirectory } from "../../support/temporary-directory.ts";
import { eventually } from "../../support/until.ts";

const root = temporaryDirectory("console-setups");

test("the page, its runbooks and its requests work under a proxy's path prefix", async (t) => {
  const member = await MemberProcess.start(OUR_ETCD, join(root, "one"), await freePorts());
  t.after(() => member.kill());
  const { endpoint, close } = await startPrefixProxy("clusters/main", member.endpoint);
  t.after(close);

  const page = await fetch(`http://${endpoint}/console/`);
  assert.equal(page.url, `http://${endpoint}/console`);
  assert.match(await page.text(), /<html lang="en" data-changes="">/);
  const runbook = await fetch(new URL("console/runbooks/backup-failed.md", page.url));
  assert.match(await runbook.text(), /^# /);
  assert.equal((await callAsConsole<HealthReport>(endpoint, "admin/status")).status, "HEALTHY");
});

interface BackupList {
  readonly location: string;
  readonly backups: readonly { name: string; state: string; size_bytes: string }[];
  readonly periods?: readonly { to_unix_ms: string }[];
}

test("another member's encrypted, continuous backup in S3 is listed with its state", async (t) => {
  const bucket = await startMemoryBucket();
  t.after(bucket.close);
  const cluster = await ProcessCluster.create(root, [OUR_ETCD, OUR_ETCD], {
    hasDefaultTimeouts: true,
  });
  t.after(() => cluster.close());
  const [m1, m2] = [cluster.members[0]!, cluster.members[1]!];
  m1.env = { ...BARE_ENVIRONMENT, ...bucket.env };
  m1.start([
    `--backup-dir=${bucket.location}`,
    "--backup-continuous",
    `--backup-age-recipients=${await identityToRecipient(await generateIdentity())}`,
  ]);
  m2.start();
  await cluster.untilHealthy();
  const body = { member_id: String(m1.config.id) };
  const list = () => callAsConsole<BackupList>(m2.endpoint, "admin/backup/list", { body });

  const { location, backups } = await eventually(async () => {
    const listed = await list();
    assert.equal(listed.backups[0]!.state, "verified");
    assert.ok(listed.periods !== undefined, "no time can be restored yet");
    const last = lastBackupOf(await callAsConsole<HealthReport>(m2.endpoint, "admin/status"));
    assert.ok(last.kind === "taken" && last.member === "m1");
    return listed;
  });
  assert.equal(location, "s3://backups/cluster/");
  assert.equal(backups.length, 1);
  const key = `cluster/${backups[0]!.name}`;
  const stored = bucket.objects.get(key)!;
  assert.equal(Number(backups[0]!.size_bytes), stored.length);

  // Without its only full backup, the archive can restore nothing.
  bucket.objects.set(key, stored.subarray(0, -1));
  const damaged = await list();
  assert.equal(damaged.backups[0]!.state, "corrupted");
  assert.equal(damaged.periods, undefined);
});
