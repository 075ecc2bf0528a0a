// Runs a mixed cluster with TLS on all ports. Each member leads once, all must have the same data,
// and all must reject the same clients.

import assert from "node:assert/strict";
import { test } from "node:test";
import { stockBinaries } from "../../../tools/stock.ts";
import { ClusterCertificates } from "../../support/cluster-certificates.ts";
import { OUR_ETCD } from "../../support/member-process.ts";
import { runMixedLoad } from "../../support/mixed-load.ts";
import { isAdmitted } from "../../support/net/admission.ts";
import { CertificateAuthority, type Identity } from "../../support/net/authority.ts";
import { type ClusterMember, ProcessCluster } from "../../support/process-cluster.ts";
import { temporaryDirectory } from "../../support/temporary-directory.ts";

const OPERATIONS = 200;

const root = temporaryDirectory("secure");

const ca = new CertificateAuthority(root);
const clients: Readonly<Record<string, Identity | undefined>> = {
  known: ca.issue("known", { hosts: [] }),
  anonymous: undefined,
  foreign: new CertificateAuthority(root, "foreign").issue("foreign", { hosts: [] }),
  expired: ca.issue("late", { hosts: [], days: -1 }),
  serverOnly: ca.issue("servers", { hosts: [], usages: ["serverAuth"] }),
  wrongAddress: ca.issue("elsewhere", { hosts: ["10.1.2.3"] }),
};

async function admissions({ config }: ClusterMember): Promise<string[]> {
  const ports = { client: config.clientPort, peer: config.peerPort, metrics: config.metricsPort };
  const found: string[] = [];
  for (const [name, identity] of Object.entries(clients)) {
    for (const [port, number] of Object.entries(ports)) {
      const kind = port === "client" ? "grpc" : "http";
      const isAccepted = await isAdmitted({ kind, number }, ca.cert, identity);
      found.push(`${name} at ${port}: ${isAccepted ? "accepted" : "rejected"}`);
    }
  }
  return found;
}

test("TLS on all ports: each member leads once, and all reject the same clients", async () => {
  const [stock, older] = [stockBinaries("3.7")["etcd"]!, stockBinaries("3.6")["etcd"]!];
  const tls = new ClusterCertificates(root, ca);
  const cluster = await ProcessCluster.start(root, [OUR_ETCD, stock, older], { tls });
  try {
    for (const [seed, member] of cluster.members.entries()) {
      await cluster.makeLeader(member);
      await runMixedLoad(member.client, seed, OPERATIONS);
      await cluster.assertEqual();
    }
    const [ours, ...theirs] = await Promise.all(cluster.members.map(admissions));
    for (const stockResult of theirs) assert.deepEqual(ours, stockResult);
    assert.ok(ours!.includes("known at client: accepted"));
  } finally {
    await cluster.close();
  }
});
