// Runs docs/guides/sites.md with Patroni and PostgreSQL, in network namespaces with a round trip of
// 20 ms between sites. Each scenario runs against Quorate and against stock etcd, and a table
// compares their outages. Only Quorate's results are asserted. Needs root, iproute2, Go, and what
// patroni.ts needs.
//
//   npm run test:e2e -- sites [SCENARIO...] [--server quorate|etcd] [--parallel N]
//
// Each run has its own namespaces and takes two to five minutes, most of which it waits.

import assert from "node:assert/strict";
import { chmodSync, mkdirSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { parseArgs } from "node:util";
import { parse } from "yaml";
import { stockPrograms } from "../compat/stock-etcd.ts";
import { HOST_NAMES, readDocument, type ServerHost } from "../integration/operate/hosts.ts";
import { guideCode } from "../support/guide.ts";
import { runIsolated } from "../support/isolation.ts";
import { patroniBin } from "./patroni-node.ts";
import { Deployment, type DeploymentOptions, happens, waitFor } from "./sites/deployment.ts";
import { createNetwork, cutLink, powerOff, powerOn, repairLink } from "./sites/network.ts";
import type { Writer } from "./sites/writer.ts";

const SERVERS = ["quorate", "etcd"];
/** Patroni's ttl plus its loop_wait, plus 5 s. Only waiting shows that it does not fail over. */
const FAILOVER_WINDOW_MS = 45_000;
/** The number of writes that shows that a client is being served steadily. */
const STEADY_WRITES = 30;
/** A connected standby must have all writes that are older than this. */
const MAX_STANDBY_LAG_MS = 2000;
const MAX_RECOVERY_COMMANDS = 3;

/** etcd cannot force a learner to take over, but it can restore the learner's database. */
const ETCD_RECOVERY = `systemctl stop etcd
  mv /var/lib/etcd/default /var/lib/etcd/old
  etcdutl snapshot restore /var/lib/etcd/old/member/snap/db --skip-hash-check \\
    --data-dir /var/lib/etcd/default --name n4 --initial-cluster n4=https://10.0.0.14:2380 \\
    --initial-advertise-peer-urls https://10.0.0.14:2380 --initial-cluster-token recovered \\
    --bump-revision 1000000000 --mark-compacted
  systemctl start etcd`;

/** One scenario against one server. */
interface Run extends Pick<DeploymentOptions, "directory" | "patroniBin" | "programs"> {
  readonly scenario: string;
  readonly server: string;
}

type Results = Record<string, string>;

/** With an arbiter, site A has n1 and the primary pg1, and site B has n2 and the replica pg2. */
const SCENARIOS: Readonly<Record<string, (run: Run) => Promise<void>>> = {
  standby,
  "lose-primary-site": (run) => loseSite(run, "n1"),
  "lose-replica-site": (run) => loseSite(run, "n2"),
  "lose-link-leader-with-primary": (run) => loseLink(run, "n1"),
  "lose-link-leader-with-replica": (run) => loseLink(run, "n2"),
};

const results: Results = {};

async function startWithArbiter(run: Run, leader: ServerHost): Promise<Deployment> {
  await createNetwork([["n1"], ["n2"], ["n3"]]);
  const deployment = new Deployment({ ...run, replicaHost: "n2", etcd3: {} });
  await deployment.startCluster();
  await deployment.hosts.runGuideSection("sites", "Two sites and an arbiter");
  await deployment.moveLeader(leader);
  await deployment.startPostgres();
  return deployment;
}

/** The site that has the Raft leader loses power, and later returns. */
async function loseSite(run: Run, lost: "n1" | "n2"): Promise<void> {
  const deployment = await startWithArbiter(run, lost);
  const { hosts, pg1, pg2 } = deployment;
  const survivor = lost === "n1" ? "n2" : "n1";
  const [lostServer, survivingServer] = lost === "n1" ? [pg1, pg2] : [pg2, pg1];
  const [lostKeys, keys] = [deployment.writeKeys(lost), deployment.writeKeys(survivor)];
  const rows = deployment.writeRows(survivor);
  await untilSteady(lostKeys, keys, rows);
  reportLatency("fastest put, leader's site", lostKeys);
  reportLatency("fastest put, other site", keys);
  const timeline = await pg1.timeline();
  assert.ok(await deployment.isLeader(lost));

  const faultMs = performance.now();
  powerOff([lost]);
  if (lost === "n2") await sleep(FAILOVER_WINDOW_MS);
  await untilSteady(keys, rows);
  reportOutage("store outage", keys, faultMs);
  reportOutage("PostgreSQL outage", rows, faultMs);
  if (lost === "n2") expect(run, "primary undisturbed", (await pg1.timeline()) === timeline, true);
  expect(run, "arbiter leads", await deployment.isLeader("n3"), false);
  report("rows lost", deployment.missingRows(survivingServer, rows.acknowledged()));

  powerOn([lost]);
  await hosts.run(lost, "systemctl start etcd");
  lostServer.start();
  await deployment.untilStreaming(lostServer);
  expect(run, "keys lost", await lostOnAnyMember(deployment, [lostKeys, keys]), 0);
}

/** Only the link between the two main sites fails. */
async function loseLink(run: Run, leader: "n1" | "n2"): Promise<void> {
  const deployment = await startWithArbiter(run, leader);
  const { pg1, pg2 } = deployment;
  const [keysInA, keysInB] = [deployment.writeKeys("n1"), deployment.writeKeys("n2")];
  const rows = deployment.writeRows("n1");
  await untilSteady(keysInA, keysInB, rows);
  const timeline = await pg1.timeline();
  assert.ok(await deployment.isLeader(leader));

  const faultMs = performance.now();
  cutLink(["n1"], ["n2"]);
  await sleep(FAILOVER_WINDOW_MS);
  reportOutage("store outage, primary's site", keysInA, faultMs);
  reportOutage("store outage, replica's site", keysInB, faultMs);
  reportOutage("PostgreSQL outage", rows, faultMs);
  const isServed = (writer: Writer): boolean =>
    writer.acknowledged(faultMs + FAILOVER_WINDOW_MS / 2).length >= STEADY_WRITES;
  expect(run, "both sites write", isServed(keysInA) && isServed(keysInB), true);
  expect(run, "replica promoted", await pg2.isPrimary(), false);

  repairLink(["n1"], ["n2"]);
  await untilSteady(keysInA, keysInB, rows);
  const hasMovedBack = await happens(async () => !(await deployment.isLeader("n3")));
  expect(run, "a main site leads afterward", hasMovedBack, true);
  expect(run, "primary undisturbed", (await pg1.timeline()) === timeline, true);
  expect(run, "keys lost", await lostOnAnyMember(deployment, [keysInA, keysInB]), 0);
}

/** Site A has n1 to n3 and pg1, and site B has the standby n4 and pg2. */
async function standby(run: Run): Promise<void> {
  await createNetwork([HOST_NAMES, ["n4"]]);
  const { etcd3 } = parse(guideCode("sites", "Patroni", "yaml"));
  // Otherwise Patroni starts with a random member, and hangs if that is an etcd learner.
  if (run.server === "etcd") etcd3.use_proxies = true;
  const deployment = new Deployment({ ...run, replicaHost: "n4", etcd3 });
  await deployment.startCluster();
  await deployment.hosts.run("n4", "mkdir /etc/etcd/pki");
  await deployment.hosts.runGuideSection("sites", "Prepare the standby");
  await deployment.hosts.runGuideSection("sites", "Add the standby");
  await deployment.startPostgres();
  const keys = deployment.writeKeys(...HOST_NAMES, "n4");
  const rows = deployment.writeRows("n4");
  await untilSteady(keys, rows);
  reportLatency("fastest put, main site", keys);

  await loseStandbyLink(run, deployment, keys);
  await untilSteady(rows);
  const backlog = rows.acknowledged();
  await waitFor(
    "pg2 catches up",
    async () => deployment.missingRows(deployment.pg2, backlog) === 0,
  );
  const recoveredMs = await failOver(run, deployment, { keys, rows });
  await failBack(run, deployment, { keys, rows });
  expect(run, "keys lost in failback", await lostOnAnyMember(deployment, [keys], recoveredMs), 0);
  const lostRows = deployment.missingRows(deployment.pg1, rows.acknowledged(recoveredMs));
  expect(run, "rows lost in failback", lostRows, 0);
}

/** While the link is down, pg2's Patroni reaches only the learner. It must not stay with it. */
async function loseStandbyLink(run: Run, deployment: Deployment, keys: Writer): Promise<void> {
  const faultMs = performance.now();
  cutLink(HOST_NAMES, ["n4"]);
  await sleep(FAILOVER_WINDOW_MS);
  reportOutage("store outage without the link", keys, faultMs);
  expect(run, "replica promoted without the link", await deployment.pg2.isPrimary(), false);
  repairLink(HOST_NAMES, ["n4"]);
  // The key has expired meanwhile.
  const isRegistered = (): Promise<boolean> => deployment.hasKey("n1", "/service/main/members/pg2");
  expect(run, "replica's Patroni reconnects", await happens(isRegistered), true);
}

interface Writers {
  readonly keys: Writer;
  readonly rows: Writer;
}

/** Returns the time of the recovery. The operator reacts immediately. */
async function failOver(run: Run, deployment: Deployment, writers: Writers): Promise<number> {
  const { keys, rows } = writers;
  const documented = guideCode("sites", "Recover the standby");
  const recovery = run.server === "etcd" ? ETCD_RECOVERY : documented;
  const commandCount = recovery.match(/^ *[^#\s].*[^\\\n]$/gm)!.length;
  report("recovery commands", commandCount);
  assert.ok(run.server === "etcd" || commandCount <= MAX_RECOVERY_COMMANDS);

  const faultMs = performance.now();
  powerOff(HOST_NAMES);
  await deployment.hosts.paste("n4", recovery);
  const recoveredMs = performance.now();
  await untilSteady(keys, rows);
  reportOutage("store outage", keys, faultMs);
  reportOutage("PostgreSQL outage", rows, faultMs);
  report("keys lost", await deployment.missingKeys("n4", keys, keys.acknowledged()));
  report("rows lost", deployment.missingRows(deployment.pg2, rows.acknowledged()));
  const older = keys.acknowledged(0, faultMs - MAX_STANDBY_LAG_MS);
  expect(run, "older keys lost", await deployment.missingKeys("n4", keys, older), 0);
  return recoveredMs;
}

async function failBack(run: Run, deployment: Deployment, writers: Writers): Promise<void> {
  const { hosts, pg1, pg2 } = deployment;
  const { keys, rows } = writers;
  const startMs = performance.now();
  const timeline = await pg2.timeline();
  cutLink(HOST_NAMES, ["n4"]);
  powerOn(HOST_NAMES);
  await hosts.runGuideSection("sites", "Fence the main site");
  repairLink(HOST_NAMES, ["n4"]);
  const runbook = readDocument("runbooks", "quorum-loss");
  const [, rebuild] = /### Rebuild the other members.*?```sh\n(.*?)```/s.exec(runbook)!;
  for (const host of HOST_NAMES) {
    await hosts.paste(host, `export ETCDCTL_ENDPOINTS=${hosts.endpoint("n4")}\n${rebuild}`);
  }
  await hosts.runGuideSection("sites", "Fail back");
  await hosts.runGuideSection("sites", "Add the standby");
  pg1.start();
  await deployment.untilStreaming(pg1);
  expect(run, "primary undisturbed by failback", (await pg2.timeline()) === timeline, true);
  await hosts.runGuideSection("sites", "Move the primary back");
  await waitFor("pg1 is the primary", () => pg1.isPrimary());
  await deployment.untilStreaming(pg2);
  await untilSteady(keys, rows);
  reportOutage("store outage in failback", keys, startMs);
  reportOutage("PostgreSQL outage in failback", rows, startMs);
  const members = await hosts.run("n1", "etcdctl member list | cut -d, -f3,6 | sort");
  assert.equal(members, " n1, false\n n2, false\n n3, false\n n4, true\n");
}

/** Returns the number of acknowledged writes that are missing, summed over n1 to n3. */
async function lostOnAnyMember(
  deployment: Deployment,
  writers: readonly Writer[],
  sinceMs = 0,
): Promise<number> {
  let count = 0;
  for (const host of HOST_NAMES) {
    for (const writer of writers) {
      count += await deployment.missingKeys(host, writer, writer.acknowledged(sinceMs));
    }
  }
  return count;
}

async function untilSteady(...writers: Writer[]): Promise<void> {
  await Promise.all(writers.map((writer) => writer.untilWritten(STEADY_WRITES)));
}

function report(what: string, value: string | number | boolean): void {
  results[what] = `${value}`;
}

function reportLatency(what: string, writer: Writer): void {
  report(what, `${writer.minLatencyMs().toFixed(0)} ms`);
}

function reportOutage(what: string, writer: Writer, sinceMs: number): void {
  report(what, `${(writer.outageMs(sinceMs) / 1000).toFixed(1)} s`);
}

/** Reports a value, and fails if Quorate's is not the expected one. */
function expect<Value extends number | boolean>(
  run: Run,
  what: string,
  actual: Value,
  expected: Value,
): void {
  report(what, actual);
  if (run.server === "quorate") assert.equal(actual, expected, `${what}: ${actual}`);
}

/** Runs in its own namespaces, so exiting releases everything. */
async function runScenario(run: Run): Promise<never> {
  process.on("exit", () => writeFileSync(join(run.directory, "results"), JSON.stringify(results)));
  await SCENARIOS[run.scenario]!(run);
  process.exit(0);
}

async function main(): Promise<void> {
  const { values, positionals } = parseArgs({
    args: process.argv.slice(3),
    allowPositionals: true,
    options: {
      server: { type: "string", multiple: true, default: SERVERS },
      parallel: { type: "string", default: "2" },
    },
  });
  const scenarios = positionals.length > 0 ? positionals : Object.keys(SCENARIOS);
  for (const name of scenarios) assert.ok(name in SCENARIOS, `unknown scenario ${name}`);
  for (const name of values.server) assert.ok(SERVERS.includes(name), `unknown server ${name}`);
  assert.ok(Number(values.parallel) >= 1, "--parallel needs a positive number");

  const root = mkdtempSync(join(tmpdir(), "quorate-sites-"));
  chmodSync(root, 0o755);
  const bin = patroniBin(root);
  const runs = scenarios.flatMap((scenario) =>
    values.server.map((server): Run => {
      // Both sides use Quorate's etcdctl, because the guide runs `member ok-to-stop`.
      const stock = server === "etcd" ? stockPrograms("3.7") : undefined;
      const programs = stock ? { etcd: stock.etcd, etcdutl: stock.etcdutl } : {};
      const directory = join(root, `${scenario}-${server}`);
      return { scenario, server, directory, patroniBin: bin, programs };
    }),
  );
  const failed: Run[] = [];
  const queue = [...runs];
  const worker = async (): Promise<void> => {
    for (let run = queue.shift(); run !== undefined; run = queue.shift()) {
      mkdirSync(run.directory);
      const code = await runIsolated({ SITES_RUN: JSON.stringify(run), TMPDIR: run.directory });
      console.log(`${run.scenario} with ${run.server}: ${code === 0 ? "passed" : "FAILED"}`);
      if (code !== 0) failed.push(run);
    }
  };
  await Promise.all(Array.from({ length: Number(values.parallel) }, worker));

  for (const scenario of scenarios) printResults(runs.filter((run) => run.scenario === scenario));
  assert.ok(failed.length === 0, `${failed.length} runs failed; their logs are in ${root}`);
  rmSync(root, { recursive: true });
}

/** Prints a table with a column for each run of one scenario. */
function printResults(runs: readonly Run[]): void {
  const table: Record<string, Results> = {};
  for (const { directory, server } of runs) {
    const recorded: Results = JSON.parse(readFileSync(join(directory, "results"), "utf8"));
    for (const [what, value] of Object.entries(recorded)) {
      table[what] = { ...table[what], [server]: value };
    }
  }
  console.log(`\n${runs[0]!.scenario}`);
  console.table(table);
}

const assignedRun = process.env["SITES_RUN"];
await (assignedRun === undefined ? main() : runScenario(JSON.parse(assignedRun)));
