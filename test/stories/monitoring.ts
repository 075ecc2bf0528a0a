// Has a real Prometheus scrape three members and evaluate deploy/alerts.yml. A healthy cluster
// raises no alert, and each trouble that this makes raises its own. Prometheus must understand all
// queries of deploy/dashboard.json. Needs prometheus and promtool in PATH; Debian has them.
//
//   npm run story -- monitoring

import assert from "node:assert/strict";
import { execFileSync, spawn } from "node:child_process";
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { bytes } from "../../src/client/bytes.ts";
import { Client } from "../../src/client/client.ts";
import { AlarmAction, AlarmType } from "../../src/wire/generated/messages/rpc-maintenance.ts";
import { ProcessCluster } from "../cluster/process-cluster.ts";
import { OUR_ETCD } from "../compat/member-process.ts";
import { endWithTest } from "../end-with-test.ts";
import { freePort } from "../ports.ts";
import { findRoot } from "../tidy/source-file.ts";
import { atIntervals, until } from "../until.ts";

const START_MS = 120_000;
/** So many scrapes of a healthy cluster must raise no alert. */
const CALM_MS = 5000;

const deploy = join(findRoot(), "deploy");
const folder = mkdtempSync(join(tmpdir(), "quorate-monitoring-"));
const port = await freePort();
const cluster = await ProcessCluster.make(folder, Array(3).fill(OUR_ETCD));
const client = new Client({ endpoints: cluster.endpoints });

interface Sample {
  readonly metric: Readonly<Record<string, string>>;
  readonly value: readonly [number, string];
}

async function ask(query: string): Promise<Sample[]> {
  const url = `http://127.0.0.1:${port}/api/v1/query?query=${encodeURIComponent(query)}`;
  const answer = (await (await fetch(url)).json()) as {
    readonly error?: string;
    readonly data?: { readonly result: Sample[] };
  };
  if (answer.data === undefined) throw new Error(`${query}: ${answer.error}`);
  return answer.data.result;
}

async function firing(): Promise<string[]> {
  const alerts = await ask('ALERTS{alertstate="firing"}');
  return [...new Set(alerts.map(({ metric }) => metric["alertname"]!))].sort();
}

async function untilFiring(alert: string, trouble: string): Promise<void> {
  const isFiring = async (): Promise<boolean> => (await firing()).includes(alert);
  await until(isFiring, { ...atIntervals, what: `${alert} after ${trouble}` });
  console.log(`${trouble}: ${alert}`);
}

function startPrometheus(): void {
  const rules = readFileSync(join(deploy, "alerts.yml"), "utf8");
  // Nobody wants to wait for minutes here; promtool tests the times.
  writeFileSync(join(folder, "alerts.yml"), rules.replace(/^ +for: .*\n/gm, ""));
  const config = {
    global: { scrape_interval: "500ms", evaluation_interval: "500ms" },
    rule_files: ["alerts.yml"],
    scrape_configs: [{ job_name: "etcd", static_configs: [{ targets: cluster.endpoints }] }],
  };
  // JSON is YAML, too.
  writeFileSync(join(folder, "prometheus.yml"), JSON.stringify(config));
  const flags = [
    ...[`--config.file=${folder}/prometheus.yml`, `--storage.tsdb.path=${folder}/data`],
    ...[`--web.listen-address=127.0.0.1:${port}`, "--log.level=warn"],
  ];
  endWithTest(spawn("prometheus", flags, { stdio: ["ignore", "inherit", "inherit"] }));
}

/** Runs each query of the dashboard. Some have no result while nothing is wrong. */
async function checkDashboard(): Promise<void> {
  const text = readFileSync(join(deploy, "dashboard.json"), "utf8");
  const queries = [...text.matchAll(/"expr": (".*")/g)].map(([, query]) => JSON.parse(query!));
  const empty: string[] = [];
  for (const query of queries) {
    if ((await ask(query.replaceAll("$job", "etcd"))).length === 0) empty.push(query);
  }
  console.log(`${queries.length} queries of the dashboard; without a result now:`);
  for (const query of empty) console.log(`  ${query}`);
}

/** Writes until a member refuses. */
async function fillStore(): Promise<void> {
  const value = new Uint8Array(500_000);
  for (let n = 0; ; n++) await client.kv.put({ key: bytes(`/logs/${n}`), value });
}

try {
  for (const [command, file] of [["check", "alerts.yml"] as const, ["test", "alerts.test.yml"]]) {
    execFileSync("promtool", [command, "rules", join(deploy, file)], { stdio: "inherit" });
  }
  for (const member of cluster.members) member.start(["--quota-backend-bytes=20000000"]);
  await cluster.untilHealthy(START_MS);
  startPrometheus();
  const isScraped = async (): Promise<boolean> => {
    return (await ask("sum(up)").catch(() => []))[0]?.value[1] === "3";
  };
  await until(isScraped, { ...atIntervals, what: "Prometheus has scraped three members" });
  await client.kv.put({ key: bytes("a"), value: bytes("1") });
  await sleep(CALM_MS);
  // A busy machine is slow.
  const early = (await firing()).filter((name) => !name.endsWith("Slow"));
  if (early.length > 0) throw new Error(`alerts of a healthy cluster: ${early.join(", ")}`);
  console.log("a healthy cluster: no alert");
  await checkDashboard();

  await client.kv.put({ key: bytes("quorate.io/quotas//jobs/"), value: bytes(":1") });
  await client.kv.put({ key: bytes("/jobs/1"), value: bytes("") });
  await untilFiring("EtcdLimitNear", "the quota of a prefix is full");
  // The store must really be full: a member that has room disarms the alarm before it is scraped.
  await assert.rejects(fillStore, { message: /database space exceeded/ });
  await untilFiring("EtcdNoSpace", "the store is full");
  const alarm = { action: AlarmAction.ACTIVATE, memberID: cluster.members[0]!.place.id };
  await client.maintenance.alarm({ ...alarm, alarm: AlarmType.CORRUPT });
  await untilFiring("EtcdMembersDiffer", "the alarm CORRUPT");
  await cluster.members[1]!.stop();
  await untilFiring("EtcdMembersDown", "a member is killed");
  await cluster.members[2]!.stop();
  await untilFiring("EtcdNoLeader", "another one is killed");
} finally {
  client.close();
  await cluster.close();
  rmSync(folder, { recursive: true, force: true });
}
process.exit();
