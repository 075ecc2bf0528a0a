// Starts a member with common etcd configurations: etcd's sample file, a kubeadm static pod,
// Debian's unit with /etc/default/etcd, and a Helm chart's environment. Only addresses and
// directories are replaced.

import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { mkdtempSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";
import { generateCert } from "../../../src/net/tls/self-cert.ts";
import { BARE_ENVIRONMENT, OUR_ETCD } from "../../support/member-process.ts";
import { freePort } from "../../support/ports.ts";
import { temporaryDirectory } from "../../support/temporary-directory.ts";
import { within } from "../../support/until.ts";

const DAY_MS = 24 * 3600 * 1000;
const root = temporaryDirectory("usual");

type Environment = Readonly<Record<string, string>>;

/** Starts a member, waits until it serves clients and stops it. Returns its log. */
async function run(args: readonly string[], environment: Environment = {}): Promise<string> {
  const member = spawn(OUR_ETCD, args, {
    cwd: mkdtempSync(join(root, "cwd-")),
    env: { ...BARE_ENVIRONMENT, ...environment },
    stdio: ["ignore", "ignore", "pipe"],
  });
  let log = "";
  member.stderr.setEncoding("utf8").on("data", (chunk: string) => {
    log += chunk;
    if (/"successfully notified init daemon"/.test(log)) member.kill();
  });
  const exited = new Promise((resolve) =>
    member.once("close", (code, signal) => resolve(signal ?? code)),
  );
  const exitStatus = await within(exited, `the startup and shutdown of etcd ${args.join(" ")}`);
  assert.equal(exitStatus, "SIGTERM", log.slice(-2000));
  return log;
}

async function urls(scheme = "http", host = "127.0.0.1") {
  return {
    client: `${scheme}://${host}:${await freePort()}`,
    peer: `${scheme}://${host}:${await freePort()}`,
  };
}

test("a member starts with etcd's sample configuration file", async () => {
  const { client, peer } = await urls("http", "localhost");
  const path = join(root, "etcd.conf.yml");
  const security =
    "{cert-file: , key-file: , client-cert-auth: false, trusted-ca-file: , auto-tls: no}";
  const lines = [
    "name: 'default'",
    "data-dir:",
    "wal-dir:",
    "snapshot-count: 10000",
    "heartbeat-interval: 100",
    "election-timeout: 1000",
    "quota-backend-bytes: 0",
    `listen-peer-urls: ${peer}`,
    `listen-client-urls: ${client}`,
    "max-snapshots: 5",
    "max-wals: 5",
    "cors:",
    `initial-advertise-peer-urls: ${peer}`,
    `advertise-client-urls: ${client}`,
    "discovery:",
    "discovery-fallback: 'proxy'",
    "discovery-proxy:",
    "discovery-srv:",
    // The sample leaves this empty, which only works with the default ports.
    `initial-cluster: default=${peer}`,
    "initial-cluster-token: 'etcd-cluster'",
    "initial-cluster-state: 'new'",
    "strict-reconfig-check: false",
    "enable-pprof: true",
    "proxy: 'off'",
    "proxy-failure-wait: 5000",
    "proxy-refresh-interval: 30000",
    "proxy-dial-timeout: 1000",
    "proxy-write-timeout: 5000",
    "proxy-read-timeout: 0",
    `client-transport-security: ${security}`,
    `peer-transport-security: ${security}`,
    "self-signed-cert-validity: 1",
    "log-level: debug",
    "logger: zap",
    "log-outputs: [stderr]",
    "force-new-cluster: false",
    "auto-compaction-mode: periodic",
    'auto-compaction-retention: "1"',
    "cipher-suites: [",
    "  TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256,",
    "  TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384",
    "]",
    "tls-min-version: 'TLS1.2'",
    "tls-max-version: 'TLS1.3'",
  ];
  writeFileSync(path, `${lines.join("\n")}\n`);
  assert.match(await run(["--config-file", path]), /"pprof is enabled"/);
  assert.match(await run([], { ETCD_CONFIG_FILE: path }), /"pprof is enabled"/);
});

test("a member starts with the flags of a kubeadm static pod", async () => {
  const { client, peer } = await urls("https");
  const nowMs = Date.now();
  const pair = generateCert({
    hosts: ["127.0.0.1", "localhost"],
    commonName: "node-1",
    notBeforeMs: nowMs - DAY_MS,
    notAfterMs: nowMs + DAY_MS,
  });
  const [cert, key] = [join(root, "server.crt"), join(root, "server.key")];
  writeFileSync(cert, pair.cert);
  writeFileSync(key, pair.key);
  await run([
    `--advertise-client-urls=${client}`,
    `--cert-file=${cert}`,
    "--client-cert-auth=true",
    `--data-dir=${join(root, "kubeadm")}`,
    "--feature-gates=InitialCorruptCheck=true",
    `--initial-advertise-peer-urls=${peer}`,
    `--initial-cluster=node-1=${peer}`,
    `--key-file=${key}`,
    `--listen-client-urls=${client},https://localhost:${await freePort()}`,
    `--listen-metrics-urls=http://127.0.0.1:${await freePort()}`,
    `--listen-peer-urls=${peer}`,
    "--name=node-1",
    `--peer-cert-file=${cert}`,
    "--peer-client-cert-auth=true",
    `--peer-key-file=${key}`,
    `--peer-trusted-ca-file=${cert}`,
    "--snapshot-count=10000",
    `--trusted-ca-file=${cert}`,
    "--watch-progress-notify-interval=5s",
  ]);
});

/** Returns the address variables that both of the following tests need. */
async function addresses(name: string, host: string): Promise<Environment> {
  const { client, peer } = await urls();
  const bound = (url: string): string => url.replace("127.0.0.1", host);
  return {
    ETCD_NAME: name,
    ETCD_LISTEN_CLIENT_URLS: bound(client),
    ETCD_ADVERTISE_CLIENT_URLS: client,
    ETCD_LISTEN_PEER_URLS: bound(peer),
    ETCD_INITIAL_ADVERTISE_PEER_URLS: peer,
    ETCD_INITIAL_CLUSTER: `${name}=${peer}`,
  };
}

test("a member starts with Debian's /etc/default/etcd", async () => {
  await run([], {
    ...(await addresses("host", "127.0.0.1")),
    DAEMON_ARGS: "",
    ETCD_DATA_DIR: join(root, "debian"),
    ETCD_UNSUPPORTED_ARCH: "arm64",
    ETCD_HEARTBEAT_INTERVAL: "100",
    ETCD_ELECTION_TIMEOUT: "1000",
    ETCD_MAX_WALS: "5",
    ETCD_INITIAL_CLUSTER_STATE: "new",
    ETCD_INITIAL_CLUSTER_TOKEN: "etcd-cluster",
  });
});

test("a member starts with a Helm chart's environment", async () => {
  const log = await run([], {
    ...(await addresses("etcd-0", "0.0.0.0")),
    BITNAMI_DEBUG: "false",
    MY_POD_IP: "127.0.0.1",
    MY_POD_NAME: "etcd-0",
    ALLOW_NONE_AUTHENTICATION: "yes",
    ETCDCTL_API: "3",
    ETCD_ON_K8S: "yes",
    ETCD_START_FROM_SNAPSHOT: "no",
    ETCD_DISASTER_RECOVERY: "no",
    ETCD_LOG_LEVEL: "info",
    ETCD_CLUSTER_DOMAIN: "etcd-headless.default.svc.cluster.local",
    ETCD_DATA_DIR: join(root, "helm"),
    ETCD_INITIAL_CLUSTER_STATE: "new",
    ETCD_INITIAL_CLUSTER_TOKEN: "etcd-cluster-k8s",
    ETCD_AUTO_COMPACTION_MODE: "periodic",
    ETCD_AUTO_COMPACTION_RETENTION: "10h",
  });
  // The member warns about the chart's own variables, as etcd does, and about nothing else.
  assert.match(log, /"unrecognized environment variable"[^\n]*ETCD_ON_K8S=/);
});
