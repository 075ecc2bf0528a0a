// Has a real Prometheus evaluate the three size alerts of etcd's monitoring mixin, which operators
// keep when they migrate. While three members absorb a runaway client, the critical alert must stay
// silent. Once live data fills the quota, it must fire, and our dashboard must show the incident.
// Takes 3 minutes and 4 GB of disk space. Needs Debian's prometheus.
//
//   npm run test:e2e -- size-alerts

import assert from "node:assert/strict";
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { bytes } from "../../src/client/rpc/bytes.ts";
import { Client } from "../../src/client/rpc/client.ts";
import { OUR_ETCD } from "../support/member-process.ts";
import { freePort } from "../support/ports.ts";
import { ProcessCluster } from "../support/process-cluster.ts";
import { Prometheus } from "../support/prometheus.ts";
import { until } from "../support/until.ts";

const START_TIMEOUT_MS = 120_000;
/** Large enough for the fragmentation alert, which ignores databases that use less than 100 MiB. */
const QUOTA_BYTES = 300e6;
const VALUE = new Uint8Array(500_000);
/** The alert must stay silent below 50%, and is closest to firing at that end. */
const LIVE_RATIOS = [0.19, 0.48];
/** Each runaway writes this many times the quota, and for at least `MIN_RUNAWAY_MS`. */
const RUNAWAY_QUOTAS = 2;
const MIN_RUNAWAY_MS = 40_000;

const FILE = "etcd_mvcc_db_total_size_in_bytes";
const IN_USE = "etcd_mvcc_db_total_size_in_use_in_bytes";
const QUOTA = "etcd_server_quota_backend_bytes";
const LOW_SPACE = "etcdDatabaseQuotaLowSpace";

/** The mixin's conditions. A minute of theirs is a second here, so they wait for 10 s. */
const RULES = [
  [LOW_SPACE, "critical", `${FILE} / ${QUOTA} > 0.95`],
  ["etcdExcessiveDatabaseGrowth", "warning", `predict_linear(${FILE}[240s], 240) > ${QUOTA}`],
  [
    "etcdDatabaseHighFragmentationRatio",
    "warning",
    `${IN_USE} / ${FILE} < 0.5 and ${IN_USE} > ${100 * 2 ** 20}`,
  ],
].map(([alert, severity, expr]) => ({ alert, expr, for: "10s", labels: { severity } }));

const folder = mkdtempSync(join(tmpdir(), "quorate-size-alerts-"));
const cluster = await ProcessCluster.create(folder, Array(3).fill(OUR_ETCD));
const client = new Client({ endpoints: cluster.endpoints });
const prometheus = new Prometheus(await freePort());
let objectCount = 0;

async function addLiveData(ratio: number): Promise<void> {
  while (objectCount * VALUE.length < ratio * QUOTA_BYTES) {
    await client.kv.put({ key: bytes(`/registry/secrets/shop/${objectCount}`), value: VALUE });
    objectCount++;
  }
}

/** Rewrites one object. Every write must succeed. */
async function runAway(): Promise<void> {
  const count = (RUNAWAY_QUOTAS * QUOTA_BYTES) / VALUE.length;
  for (let n = 0; n < count; n++) {
    const put = client.kv.put({ key: bytes("/registry/configmaps/shop/state"), value: VALUE });
    await Promise.all([put, sleep(MIN_RUNAWAY_MS / count)]);
  }
}

async function queryNumber(query: string): Promise<number> {
  return Number((await prometheus.query(query))[0]?.value[1]);
}

async function checkRunaway(liveRatio: number): Promise<void> {
  await addLiveData(liveRatio);
  await runAway();
  const fired = await prometheus.firing('max_over_time(ALERTS{alertstate="firing"}[1h])');
  const peak = await queryNumber(`max(max_over_time(${FILE}[1h]) / ${QUOTA})`);
  console.log(`live data at ${liveRatio} of the quota: the file peaked at ${peak.toFixed(3)}`);
  console.log(`  fired so far: ${fired.join(", ") || "none"}`);
  assert.ok(peak > 0.5, "the runaway has not filled the file");
  assert.ok(!fired.includes(LOW_SPACE), "the critical alert has fired");
}

async function checkFullQuota(): Promise<void> {
  const isFull = { message: /database space exceeded/ };
  await assert.rejects(addLiveData(1.1), isFull);
  const next = async (): Promise<void> => {
    await assert.rejects(client.kv.put({ key: bytes("a"), value: VALUE }), isFull);
    await sleep(200);
  };
  const isFiring = async () => (await prometheus.firing()).includes(LOW_SPACE);
  await until(isFiring, { next, what: `${LOW_SPACE} to fire` });
  console.log(`live data fills the quota: ${(await prometheus.firing()).join(", ")}`);
  const failed = () => prometheus.panel("Rejected and failed requests", "failed {{type}}s");
  const showsFailedWrites = async () =>
    (await failed()).some(
      ({ metric, value }) => metric["type"] === "write" && Number(value[1]) > 0,
    );
  await until(showsFailedWrites, { next, what: "the dashboard to show the failed writes" });
  const [live] = await prometheus.panel("Database size", "live data");
  const ratio = Number(live?.value[1]) / (objectCount * VALUE.length);
  assert.ok(Math.abs(ratio - 1) < 0.01, `the dashboard shows ${ratio} times the live data`);
}

try {
  for (const member of cluster.members) member.start([`--quota-backend-bytes=${QUOTA_BYTES}`]);
  await cluster.untilHealthy(START_TIMEOUT_MS);
  await prometheus.start({
    folder,
    targets: cluster.endpoints,
    editRules: () => JSON.stringify({ groups: [{ name: "etcd", rules: RULES }] }),
  });
  for (const ratio of LIVE_RATIOS) await checkRunaway(ratio);
  await checkFullQuota();
} finally {
  client.close();
  await cluster.close();
  rmSync(folder, { recursive: true, force: true });
}
process.exit();
