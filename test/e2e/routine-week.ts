// Takes a healthy cluster with TLS and authentication through a week of routine events, in about
// four minutes. The status must be HEALTHY whenever all members are up, and no alert above "info"
// may fire. The applications are etcd's own etcdctl and benchmark. Needs Go and Prometheus.
//
//   npm run test:e2e -- routine-week

import assert from "node:assert/strict";
import { type ChildProcess, execFile, spawn } from "node:child_process";
import { once } from "node:events";
import { copyFileSync, mkdirSync, mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { isDeepStrictEqual, promisify } from "node:util";
import { stockBinaries } from "../../tools/stock.ts";
import { killOnExit } from "../support/kill-on-exit.ts";
import {
  BARE_ENVIRONMENT,
  identityFlags,
  MemberProcess,
  OUR_ETCD,
} from "../support/member-process.ts";
import { CertificateAuthority, type Identity } from "../support/net/authority.ts";
import { freePort, freePorts } from "../support/ports.ts";
import { programPath } from "../support/programs.ts";
import { healthOf, Prometheus } from "../support/prometheus.ts";

/** The week is compressed, so an alert fires after this time instead of minutes. */
const ALERT_SECONDS = 20;
/** How long the alerts and the dashboard may differ from `etcdctl status`. */
const MAX_LAG_MS = 15_000;
/** Valid for eight hours, of which two are left. */
const SHORT_LIVED = { ageDays: 6 / 24, days: 2 / 24 };

const stock = { ...stockBinaries("3.7"), ...stockBinaries("benchmark") };
const folder = mkdtempSync(join(tmpdir(), "quorate-week-"));
const [ca, nextCa] = [
  new CertificateAuthority(folder, "ca"),
  new CertificateAuthority(folder, "next"),
];
const trustedFile = join(folder, "trusted.crt");
const hosts = await Promise.all(
  ["n1", "n2", "n3"].map(async (name) => {
    const { client, peer } = await freePorts();
    return {
      name,
      dataDir: join(folder, name),
      clientUrl: `https://127.0.0.1:${client}`,
      peerUrl: `https://127.0.0.1:${peer}`,
      metrics: `127.0.0.1:${await freePort()}`,
      identity: ca.issue(name),
    };
  }),
);
type Host = (typeof hosts)[number];
const members = new Map<Host, MemberProcess>();
const prometheus = new Prometheus(await freePort());
let root = ca.issue("root");
let app = ca.issue("app", SHORT_LIVED);
/** Odd from the moment that a member is told to stop until it is ready again. */
let restartPhase = 0;
let currentEvent = "";

async function startMember(host: Host, flags: readonly string[] = []): Promise<void> {
  const command = [
    OUR_ETCD,
    ...identityFlags(host),
    `--initial-cluster=${hosts.map(({ name, peerUrl }) => `${name}=${peerUrl}`)}`,
    `--listen-metrics-urls=http://${host.metrics}`,
    `--cert-file=${host.identity.certFile}`,
    `--key-file=${host.identity.keyFile}`,
    `--trusted-ca-file=${trustedFile}`,
    "--client-cert-auth",
    "--peer-auto-tls",
    `--backup-dir=${host.dataDir}-backups`,
    "--backup-continuous",
    ...flags,
  ];
  const member = new MemberProcess({
    command,
    endpoint: host.metrics,
    logPath: `${host.dataDir}.log`,
  });
  members.set(host, member);
  await member.untilReady(() => member.isHealthy());
}

function argsOf({ certFile, keyFile }: Identity, command: string): string[] {
  const endpoints = `--endpoints=${hosts.map(({ clientUrl }) => clientUrl)}`;
  return [
    endpoints,
    `--cacert=${trustedFile}`,
    `--cert=${certFile}`,
    `--key=${keyFile}`,
    ...command.split(" "),
  ];
}

async function run(
  program: string,
  identity: Identity,
  command: string,
  input = "",
): Promise<string> {
  const result = promisify(execFile)(program, argsOf(identity, command), { env: BARE_ENVIRONMENT });
  result.child.stdin!.on("error", () => {}).end(input);
  return (await result).stdout;
}

const admin = (command: string, input = "") => run(programPath("etcdctl"), root, command, input);
const client = (command: string, identity = app) => run(stock["etcdctl"]!, identity, command);

/** Starts a command that keeps running, and waits for its first output. */
async function deploy(command: string, identity = app): Promise<ChildProcess> {
  const child = spawn(stock["etcdctl"]!, argsOf(identity, command), {
    env: BARE_ENVIRONMENT,
    stdio: ["ignore", "pipe", "ignore"],
  });
  killOnExit(child);
  await once(child.stdout, "data", { signal: AbortSignal.timeout(60_000) });
  return child;
}

async function addUser(name: string): Promise<void> {
  await admin(`user add ${name}:secret`);
  await admin(`user grant-role ${name} apps`);
}

/** Behaves like a client that retries a few times per second. */
async function keepFailing(command: string, error: RegExp): Promise<void> {
  for (let count = 0; count < 12; count++) {
    await assert.rejects(client(command), error);
    await sleep(500);
  }
}

async function rollingRestart(flags: readonly string[]): Promise<void> {
  for (const host of hosts) {
    await admin(`member ok-to-stop ${host.name} --wait=1m`);
    restartPhase++;
    await members.get(host)!.stop();
    const other = hosts.find((one) => one !== host)!;
    await assert.rejects(admin(`member ok-to-stop ${other.name}`), { stdout: /^NOT OK/ });
    await startMember(host, flags);
    restartPhase++;
  }
}

const EVENTS: Readonly<Record<string, () => Promise<unknown>>> = {
  "a job holds a lock for over a minute, while others are interrupted or redeployed": async () => {
    const lease = (await client("lease grant 5")).split(" ")[1];
    const interrupted = [
      await deploy("lock /app/manual"),
      await deploy(`lease keep-alive ${lease}`),
    ];
    const replaced = await deploy("lock --ttl=5 /app/primary");
    await Promise.all([client("lock /app/nightly -- sleep 65"), changeUsers()]);
    for (const child of interrupted) child.kill("SIGINT");
    replaced.kill("SIGKILL");
    (await deploy("lock --ttl=5 /app/primary")).kill("SIGTERM");
  },
  "an import, which is then deleted, compacted and defragmented": async () => {
    const load = "put --total=20000 --val-size=1000 --key-space-size=20000 --sequential-keys";
    await run(stock["benchmark"]!, root, `${load} --clients=50 --conns=3`);
    // The two spaces pass an empty key.
    const { header } = JSON.parse(await admin("del --from-key  -w json"));
    await admin(`compact ${header.revision}`);
    await client("defrag --command-timeout=1m", root);
  },
  "a backup, and a temporary throttle": async () => {
    await admin("backup");
    await admin("throttle add user=batch --rate 5");
  },
  "the CA is rotated, and the members get short-lived certificates": async () => {
    writeFileSync(trustedFile, ca.cert + nextCa.cert);
    [root, app] = [nextCa.issue("root"), nextCa.issue("app", SHORT_LIVED)];
    for (const { name, identity } of hosts) install(nextCa.issue(name, SHORT_LIVED), identity);
    await client("put /app/key rotated");
    await deploy("lock /app/renewed");
  },
  "a rolling change of a setting": () => rollingRestart(["--max-txn-ops=256"]),
  "its rollback": () => rollingRestart([]),
  // Only elapsed time can show that nothing is reported late.
  "a quiet weekend": () => sleep(2000 * ALERT_SECONDS),
};

/** Mistyped passwords, permission probes, a new password, and a decommissioned application. */
async function changeUsers(): Promise<void> {
  for (const name of ["shop", "legacy"]) {
    await addUser(name);
    await client(`--user=${name}:secret put /app/${name} 1`);
  }
  await keepFailing("--user=shop:secert get /app/shop", /authentication failed/);
  await keepFailing("put /other 1", /permission denied/);
  await admin("user passwd shop --interactive=false", "changed\n");
  await keepFailing("--user=shop:secret get /app/shop", /authentication failed/);
  await client("--user=shop:changed get /app/shop");
  const legacy = await deploy("--user=legacy:secret lock /app/legacy");
  await admin("user revoke-role legacy apps");
  await keepFailing("--user=legacy:secret put /app/legacy 2", /permission denied/);
  await admin("user delete legacy");
  legacy.kill("SIGKILL");
}

function install(from: Identity, to: Pick<Identity, "certFile" | "keyFile">): void {
  copyFileSync(from.certFile, to.certFile);
  copyFileSync(from.keyFile, to.keyFile);
}

/** Writes and runs `etcdctl status` until `stop`. Returns the outputs with all members up. */
async function sampleStatus(stop: AbortSignal): Promise<{ event: string; output: string }[]> {
  const samples = [];
  let agreedMs = Date.now();
  while (!stop.aborted) {
    const phase = restartPhase;
    const [output] = await Promise.all([
      admin("status -w json").catch((error) => error.stdout),
      // A write can meet a member's shutdown.
      client("put /app/heartbeat 1").catch(() => {}),
    ]);
    const areAllUp = phase === restartPhase && phase % 2 === 0;
    if (areAllUp) samples.push({ event: currentEvent, output });
    const [expected, actual] = [healthOf(output), await prometheus.health()];
    if (!areAllUp || isDeepStrictEqual(actual, expected)) agreedMs = Date.now();
    else if (Date.now() - agreedMs > MAX_LAG_MS) assert.deepEqual(actual, expected);
    await sleep(500);
  }
  return samples;
}

try {
  writeFileSync(trustedFile, ca.cert);
  // A self-generated certificate is never renewed, so after a year it has expired.
  const fixtures = join(hosts[0]!.dataDir, "fixtures", "peer");
  mkdirSync(fixtures, { recursive: true, mode: 0o700 });
  install(nextCa.issue("generated", { days: -1 }), {
    certFile: `${fixtures}/cert.pem`,
    keyFile: `${fixtures}/key.pem`,
  });
  await Promise.all(hosts.map((host) => startMember(host)));
  await admin("role add apps");
  await admin("role grant-permission apps --prefix readwrite /app/");
  for (const name of ["root", "app", "batch"]) await addUser(name);
  await admin("auth enable");
  await deploy("lock /app/batch", ca.issue("batch", { days: 3 }));
  await prometheus.start({
    folder,
    targets: hosts.map(({ metrics }) => metrics),
    // EtcdDegraded keeps waiting ten times as long as the alert for a single restart.
    editRules: (rules) =>
      rules.replace(
        / for: (.*)/g,
        (_, was) => ` for: ${(was === "30m" ? 10 : 1) * ALERT_SECONDS}s`,
      ),
  });

  const end = new AbortController();
  const sampling = sampleStatus(end.signal);
  for (const [name, happen] of Object.entries(EVENTS)) {
    currentEvent = name;
    console.log(name);
    await happen();
  }
  end.abort();
  const samples = await sampling;
  const wrong = samples.filter(({ output }) => JSON.parse(output).status !== "HEALTHY");
  for (const { event, output } of wrong)
    console.log(`During "${event}": ${JSON.parse(output).summary}`);
  const fired = (severity: string) =>
    prometheus.firing(`last_over_time(ALERTS{alertstate="firing", severity${severity}}[1h])`);
  const [notices, alerts] = [await fired('="info"'), await fired('!="info"')];
  console.log(
    `${samples.length - wrong.length} of ${samples.length} samples HEALTHY; notices: ${notices}`,
  );
  assert.deepEqual({ wrong: wrong.length, alerts }, { wrong: 0, alerts: [] });
  // The events were noticed, so the silence is not that of a broken setup.
  assert.ok(notices.includes("EtcdCertificateExpiry"));
  const outputs = samples.map(({ output }) => output).join("");
  for (const notice of ["was rejected repeatedly", "self-signed certificate", "a throttle"]) {
    assert.ok(outputs.includes(notice), notice);
  }
} finally {
  await Promise.all([...members.values()].map((member) => member.kill()));
  rmSync(folder, { recursive: true, force: true });
}
process.exit();
