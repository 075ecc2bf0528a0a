// What Prometheus needs from the first scrape of a member.

import assert from "node:assert/strict";
import { execFileSync, spawnSync } from "node:child_process";
import { readFileSync } from "node:fs";
import { join } from "node:path";
import { after, before, test } from "node:test";
import { PRODUCT_VERSION } from "../../../src/base/etcd-version.ts";
import { bytes } from "../../../src/client/rpc/bytes.ts";
import { Client } from "../../../src/client/rpc/client.ts";
import { scrape } from "../../compat/metrics/workload.ts";
import { OUR_ETCD } from "../../support/member-process.ts";
import { ProcessCluster } from "../../support/process-cluster.ts";
import { programPath } from "../../support/programs.ts";
import { findRoot } from "../../support/repository.ts";
import { temporaryDirectory } from "../../support/temporary-directory.ts";
import { eventually } from "../../support/until.ts";

/** The counters whose label values come from outside, so that a member cannot know them. */
const BY_ADDRESS = "etcd_network_peer_received_failures_total";
const BY_CLIENT_VERSION = "etcd_server_client_requests_total";

const folder = temporaryDirectory("metrics-at-startup");
const cluster = await ProcessCluster.create(folder, Array(3).fill(OUR_ETCD));
const client = new Client({ endpoints: cluster.endpoints });

before(async () => {
  for (const [at, member] of cluster.members.entries()) {
    member.start([
      `--backup-dir=${join(folder, "backups")}`,
      "--backup-continuous",
      `--audit-log=${join(folder, `audit-${at}.log`)}`,
      "--quota-backend-bytes=8000000",
    ]);
  }
  await cluster.untilHealthy();
});

after(async () => {
  client.close();
  await cluster.close();
});

/** Returns the name and labels of each series of each counter. */
function counterSeries(page: string): string[] {
  const blocks = page.matchAll(/^# TYPE \w+ counter\n([^#]*)/gm);
  return [...blocks].flatMap(([, lines]) => lines!.match(/^.+(?= )/gm)!);
}

test("counters are exported before their first event", async () => {
  const leader = await cluster.leader();
  const { endpoint } = leader;
  const first = await scrape(endpoint);
  const reference = readFileSync(join(findRoot(), "docs/reference/metrics.md"), "utf8");
  const absent = [...reference.matchAll(/^\| `(\w+)` \| counter /gm)]
    .map(([, name]) => name!)
    .filter((name) => !first.includes(`# TYPE ${name} counter\n`));
  assert.deepEqual(absent, [BY_ADDRESS]);

  for (let put = 0; put < 100; put++) {
    await client.kv.put({ key: bytes("key"), value: new Uint8Array(100_000) });
  }
  await assert.rejects(client.cluster.memberPromote({ id: leader.config.id }));
  for (const path of ["/livez", "/readyz"]) await fetch(`http://${endpoint}${path}`);
  await cluster.members.find((member) => member !== leader)!.stop();
  await eventually(async () => {
    const page = await scrape(endpoint);
    assert.match(page, /^quorate_auto_maintenance_actions_total\{.*\} [1-9]/m);
    assert.match(page, /^etcd_network_peer_sent_failures_total\{.*\} [1-9]/m);
  });
  const known = counterSeries(first);
  const added = counterSeries(await scrape(endpoint)).filter(
    (series) =>
      !known.includes(series) &&
      ![BY_ADDRESS, BY_CLIENT_VERSION].some((name) => series.startsWith(name)),
  );
  assert.deepEqual(added, []);
});

test("--version, the status and the metrics name the same build", async () => {
  const text = execFileSync(programPath("etcd"), ["--version"], { encoding: "utf8" });
  const commit = /^Git SHA: (\S+)/m.exec(text)![1]!;
  assert.match(commit, /^(none|[0-9a-f]{9}(\.dirty)?)$/);
  const version = commit === "none" ? PRODUCT_VERSION : `${PRODUCT_VERSION}+${commit}`;
  assert.ok(text.endsWith(`\nQuorate Version: ${version}\n`), text);
  const leader = await cluster.leader();
  assert.ok((await scrape(leader.endpoint)).includes(`_build_info{version="${version}"} 1\n`));
  const args = [`--endpoints=${leader.endpoint}`, "status"];
  const { stdout } = spawnSync(programPath("etcdctl"), args, { encoding: "utf8" });
  assert.ok(stdout.includes(` ${version} `), stdout);
});
