// Starts Quorate and etcd with the flags of a kubeadm static pod and certificates from openssl.
// Both etcdctl implementations send kubeadm's health probe to both servers, and all responses and
// errors must match.

import assert from "node:assert/strict";
import { type ChildProcess, execFile, execFileSync, spawn } from "node:child_process";
import {
  closeSync,
  mkdirSync,
  mkdtempSync,
  openSync,
  readFileSync,
  rmSync,
  writeFileSync,
} from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { after, before, test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { stockBinaries } from "../../tools/stock.ts";
import { BARE_ENVIRONMENT, OUR_ETCD } from "../support/member-process.ts";
import { freePort } from "../support/ports.ts";
import { programPath } from "../support/programs.ts";

const OUR_ETCDCTL = programPath("etcdctl");
const READY_WITHIN_MS = 120_000;

const root = mkdtempSync(join(tmpdir(), "quorate-kubeadm-"));
const children: ChildProcess[] = [];
after(async () => {
  for (const child of children) child.kill("SIGKILL");
  rmSync(root, { recursive: true, force: true });
});

const file = (name: string): string => join(root, name);

function openssl(...args: string[]): void {
  execFileSync("openssl", args, { stdio: "ignore", cwd: root });
}

function makeCa(name: string): void {
  const request = ["req", "-x509", "-newkey", "rsa:2048", "-nodes", "-days", "3650"];
  openssl(...request, "-keyout", `${name}.key`, "-out", `${name}.crt`, "-subj", `/CN=${name}`);
}

function issue(
  name: string,
  subject: string,
  usage: string,
  altNames: string,
  caName = "etcd-ca",
): void {
  const request = ["req", "-newkey", "rsa:2048", "-nodes", "-subj", subject];
  openssl(...request, "-keyout", `${name}.key`, "-out", `${name}.csr`);
  const altNamesLine = altNames === "" ? "" : `subjectAltName=${altNames}\n`;
  const extensions =
    "keyUsage=critical,digitalSignature,keyEncipherment\nbasicConstraints=CA:false\n";
  writeFileSync(file(`${name}.ext`), `${extensions}extendedKeyUsage=${usage}\n${altNamesLine}`);
  const sign = ["x509", "-req", "-in", `${name}.csr`, "-days", "365", "-CAcreateserial"];
  const ca = ["-CA", `${caName}.crt`, "-CAkey", `${caName}.key`, "-extfile", `${name}.ext`];
  openssl(...sign, ...ca, "-out", `${name}.crt`);
}

/** Revokes a certificate and writes the revocation list to crl.der. */
function revoke(name: string): void {
  writeFileSync(file("index.txt"), "");
  // Go rejects a revocation list without a number.
  writeFileSync(file("number"), "01\n");
  const settings = "database=index.txt\ncrlnumber=number\ndefault_md=sha256\ndefault_crl_days=30\n";
  writeFileSync(file("ca.cnf"), `[ca]\ndefault_ca=own\n[own]\n${settings}`);
  const caArgs = ["ca", "-config", "ca.cnf", "-keyfile", "etcd-ca.key", "-cert", "etcd-ca.crt"];
  openssl(...caArgs, "-revoke", `${name}.crt`);
  openssl(...caArgs, "-gencrl", "-out", "crl.pem");
  openssl("crl", "-in", "crl.pem", "-outform", "DER", "-out", "crl.der");
}

before(() => {
  makeCa("etcd-ca");
  makeCa("foreign-ca");
  const altNames = "DNS:localhost,DNS:node1,IP:127.0.0.1,IP:0:0:0:0:0:0:0:1";
  issue("server", "/CN=node1", "serverAuth,clientAuth", altNames);
  issue("peer", "/CN=node1", "serverAuth,clientAuth", altNames);
  const group = "/O=kubeadm:cluster-admins";
  issue("healthcheck-client", `${group}/CN=kube-etcd-healthcheck-client`, "clientAuth", "");
  issue("revoked", "/CN=revoked", "clientAuth", "");
  revoke("revoked");
});

interface Member {
  readonly port: number;
  readonly log: string;
}

/** Uses the flags of /etc/kubernetes/manifests/etcd.yaml, plus a revocation list. */
async function startMember(program: string, name: string): Promise<Member> {
  const [client, metrics, peer] = [await freePort(), await freePort(), await freePort()];
  const url = `https://127.0.0.1:${client}`;
  const peerUrl = `https://127.0.0.1:${peer}`;
  mkdirSync(file(name), { mode: 0o700 });
  const log = openSync(file(`${name}.log`), "w");
  const args = [
    `--advertise-client-urls=${url}`,
    `--cert-file=${file("server.crt")}`,
    "--client-cert-auth=true",
    `--data-dir=${file(name)}`,
    "--feature-gates=InitialCorruptCheck=true",
    `--initial-advertise-peer-urls=${peerUrl}`,
    `--initial-cluster=node1=${peerUrl}`,
    `--key-file=${file("server.key")}`,
    `--listen-client-urls=${url},https://127.0.0.2:${client}`,
    `--listen-metrics-urls=http://127.0.0.1:${metrics}`,
    `--listen-peer-urls=${peerUrl}`,
    "--name=node1",
    `--peer-cert-file=${file("peer.crt")}`,
    "--peer-client-cert-auth=true",
    `--peer-key-file=${file("peer.key")}`,
    `--peer-trusted-ca-file=${file("etcd-ca.crt")}`,
    "--snapshot-count=10000",
    `--trusted-ca-file=${file("etcd-ca.crt")}`,
    "--watch-progress-notify-interval=5s",
    `--client-crl-file=${file("crl.der")}`,
  ];
  children.push(spawn(program, args, { stdio: ["ignore", log, log], env: BARE_ENVIRONMENT }));
  closeSync(log);
  const deadline = performance.now() + READY_WITHIN_MS;
  for (;;) {
    // The pod's probes.
    const ready = await fetch(`http://127.0.0.1:${metrics}/readyz`).catch(() => undefined);
    if (ready?.ok === true) return { port: client, log: file(`${name}.log`) };
    if (performance.now() > deadline) throw new Error(readFileSync(file(`${name}.log`), "utf8"));
    await sleep(50);
  }
}

interface Probe {
  readonly host?: string;
  readonly ca?: string;
  readonly identity?: string;
  /** How long a rejected command retries. Default: 3 s. */
  readonly timeout?: string;
}

const probes: Readonly<Record<string, Probe>> = {
  "the probe's certificate": { identity: "healthcheck-client", timeout: "60s" },
  "a revoked certificate": { identity: "revoked" },
  "no certificate": {},
  "a server from an unknown CA": {
    ca: "foreign-ca",
    identity: "healthcheck-client",
  },
  "a server at another address": { host: "127.0.0.2", identity: "healthcheck-client" },
};

interface CommandResult {
  readonly stdout: string;
  readonly stderr: string;
  readonly status: number | null;
}

function run(program: string, args: readonly string[]): Promise<CommandResult> {
  return new Promise((resolve) => {
    const child = execFile(program, args, { env: BARE_ENVIRONMENT }, (_, stdout, stderr) =>
      resolve({ stdout, stderr, status: child.exitCode }),
    );
  });
}

/** Returns what a user and a script see: the last error, the response and the exit code. */
async function runProbe(program: string, port: number, probe: Probe): Promise<string[]> {
  const { host = "127.0.0.1", ca = "etcd-ca", identity, timeout = "3s" } = probe;
  const certFlags =
    identity === undefined
      ? []
      : [`--cert=${file(`${identity}.crt`)}`, `--key=${file(`${identity}.key`)}`];
  const args = [`--endpoints=https://${host}:${port}`, `--cacert=${file(`${ca}.crt`)}`];
  const { stdout, stderr, status } = await run(program, [
    ...args,
    ...certFlags,
    `--command-timeout=${timeout}`,
    "endpoint",
    "health",
  ]);
  const error = /latest balancer error: (.*)"\}/.exec(stderr)?.[1] ?? "";
  // With TLS 1.3, a client learns that its certificate was rejected only after the handshake. Go's
  // client is already writing by then.
  const isRejectedAfterHandshake = /error reading server preface|write tcp/.test(error);
  const reason = isRejectedAfterHandshake ? "rejected after the handshake" : error;
  const response = (
    stdout +
    stderr
      .split("\n")
      .filter((line) => !line.startsWith("{"))
      .join("\n")
  )
    .replaceAll(String(port), "PORT")
    .replace(/took = \S+/, "took");
  return [reason, response, `exit ${status}`];
}

test("with kubeadm's flags, every client and server combination gives the same result", async () => {
  const { etcd, etcdctl } = stockBinaries("3.7") as { etcd: string; etcdctl: string };
  const members = [await startMember(etcd, "stock"), await startMember(OUR_ETCD, "ours")];
  for (const [name, probe] of Object.entries(probes)) {
    const [expected, ...others] = await Promise.all(
      members.flatMap(({ port }) =>
        [etcdctl, OUR_ETCDCTL].map((program) => runProbe(program, port, probe)),
      ),
    );
    for (const response of others) assert.deepEqual(response, expected, name);
    assert.equal(expected!.at(-1), name === "the probe's certificate" ? "exit 0" : "exit 1");
  }
  for (const { log } of members) {
    const rejections = readFileSync(log, "utf8")
      .split("\n")
      .filter((line) => line.includes("rejected connection on client endpoint"))
      .map((line) => (JSON.parse(line) as { error: string }).error);
    assert.ok(rejections.includes("tls: client didn't provide a certificate"));
    assert.ok(rejections.includes("remote error: tls: bad certificate"));
    assert.ok(
      rejections.some((error) => /^transport: certificate serial \w+ revoked$/.test(error)),
    );
  }
});
