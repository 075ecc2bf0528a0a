// With kubeadm's flags, all of a member's ports must apply the same certificate checks. etcd once
// applied the revocation list to only one port (GHSA-3wh4-j44w-pg92).

import assert from "node:assert/strict";
import { mkdtempSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";
import { TlsAcceptor } from "../../../src/net/tls/acceptor.ts";
import { isAdmitted } from "../../support/net/admission.ts";
import { CertificateAuthority, type Identity } from "../../support/net/authority.ts";
import { freePort } from "../../support/ports.ts";
import { temporaryDirectory } from "../../support/temporary-directory.ts";
import { InProcessMember } from "./in-process-member.ts";

const root = temporaryDirectory("ports");

const ca = new CertificateAuthority(root);
const foreign = new CertificateAuthority(root, "foreign");
const server = ca.issue("node1");
/** Issued like kubeadm's: for client use only, without host names. */
const healthcheck = ca.issue("healthcheck", { hosts: [], usages: ["clientAuth"] });
const revoked = ca.issue("revoked", { hosts: [] });
ca.revoke(revoked);

const clients: Readonly<Record<string, Identity | undefined>> = {
  healthcheck,
  anonymous: undefined,
  foreign: foreign.issue("foreign", { hosts: [] }),
  revoked,
  expired: ca.issue("expired", { hosts: [], days: -1 }),
  serverOnly: ca.issue("servers", { hosts: [], usages: ["serverAuth"] }),
  wrongAddress: ca.issue("elsewhere", { hosts: ["10.1.2.3"] }),
};

interface Ports {
  readonly client: number;
  readonly http: number;
  readonly metrics: number;
  readonly peer: number;
}

async function freePorts(): Promise<Ports> {
  const client = await freePort();
  const http = await freePort();
  return { client, http, metrics: await freePort(), peer: await freePort() };
}

/**
 * Returns the flags that kubeadm gives etcd 3.6 and later, plus an HTTP port and a revocation list.
 */
function flags(ports: Ports, more: readonly string[] = []): string[] {
  const url = (port: number): string => `https://127.0.0.1:${port}`;
  return [
    `--advertise-client-urls=${url(ports.client)}`,
    `--cert-file=${server.certFile}`,
    "--client-cert-auth=true",
    `--data-dir=${mkdtempSync(join(root, "data-"))}`,
    "--feature-gates=InitialCorruptCheck=true",
    `--initial-advertise-peer-urls=${url(ports.peer)}`,
    `--initial-cluster=node1=${url(ports.peer)}`,
    `--key-file=${server.keyFile}`,
    `--listen-client-urls=${url(ports.client)}`,
    `--listen-metrics-urls=${url(ports.metrics)}`,
    `--listen-peer-urls=${url(ports.peer)}`,
    "--name=node1",
    `--peer-cert-file=${server.certFile}`,
    "--peer-client-cert-auth=true",
    `--peer-key-file=${server.keyFile}`,
    `--peer-trusted-ca-file=${ca.certFile}`,
    "--snapshot-count=10000",
    `--trusted-ca-file=${ca.certFile}`,
    "--watch-progress-notify-interval=5s",
    `--listen-client-http-urls=${url(ports.http)}`,
    `--client-crl-file=${ca.crlFile}`,
    `--peer-crl-file=${ca.crlFile}`,
    ...more,
  ];
}

/** Returns which clients get a response on which port. */
async function admissions(ports: Ports): Promise<Record<string, string>> {
  const found: Record<string, string> = {};
  for (const [name, identity] of Object.entries(clients)) {
    const admittingPorts: string[] = [];
    for (const [port, number] of Object.entries(ports)) {
      const kind = port === "client" ? "grpc" : "http";
      if (await isAdmitted({ kind, number }, ca.cert, identity)) admittingPorts.push(port);
    }
    found[name] = admittingPorts.join(" ");
  }
  return found;
}

const EXPECTED: Readonly<Record<string, string>> = {
  healthcheck: "client http metrics peer",
  anonymous: "",
  foreign: "",
  revoked: "",
  expired: "",
  serverOnly: "",
  // As in etcd, only the metrics and peer ports check the client's address against its certificate.
  wrongAddress: "client http",
};

test("each port admits exactly the clients that it should", async () => {
  const ports = await freePorts();
  const member = await InProcessMember.start(flags(ports));
  try {
    assert.deepEqual(await admissions(ports), EXPECTED);
  } finally {
    await member.stop();
  }
});

test("the check detects a mutant that uses the revocation list for one port only", async (t) => {
  const { certificateError } = TlsAcceptor.prototype;
  let first: TlsAcceptor | undefined;
  t.mock.method(
    TlsAcceptor.prototype,
    "certificateError",
    function (this: TlsAcceptor, ...args: Parameters<typeof certificateError>) {
      first ??= this;
      return this === first ? certificateError.apply(this, args) : null;
    },
  );
  const ports = await freePorts();
  const member = await InProcessMember.start(flags(ports));
  try {
    assert.notDeepEqual(await admissions(ports), EXPECTED);
  } finally {
    await member.stop();
  }
});
