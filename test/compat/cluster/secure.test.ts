// Runs a mixed cluster with TLS on all ports. Each member leads once, all must have the same data,
// and all must reject the same clients.

import assert from "node:assert/strict";
import { test } from "node:test";
import { stockBinaries } from "../../../tools/stock.ts";
import { ClusterCertificates } from "../../integration/cluster/cluster-certificates.ts";
import { type ClusterMember, ProcessCluster } from "../../integration/cluster/process-cluster.ts";
import { OUR_ETCD } from "../../support/member-process.ts";
import { runMixedLoad } from "../../support/mixed-load.ts";
import { isAdmitted } from "../../support/net/admission.ts";
import { CertificateAuthority, type Identity } from "../../support/net/authority.ts";
import { temporaryDirectory } from "../../support/temporary-directory.ts";
import { eventually } from "./mixed-cluster.ts";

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

async function makeLeader(cluster: ProcessCluster, member: ClusterMember): Promise<void> {
  const [target, ...others] = [member, ...cluster.members].map((peer) => peer.connect());
  try {
    const id = (await target!.maintenance.status()).header!.memberId;
    await eventually(async () => {
      for (const client of others) {
        const { leader, header } = await client.maintenance.status();
        if (leader !== header!.memberId || leader === id) continue;
        await client.maintenance.moveLeader({ targetID: id });
      }
      return (await target!.maintenance.status()).leader === id;
    });
  } finally {
    for (const client of [target!, ...others]) client.close();
  }
}

async function hashes(cluster: ProcessCluster): Promise<Set<number>> {
  const all = cluster.members.map((member) => member.connect());
  try {
    // A linearizable read makes each member apply everything that was written.
    const responses = await Promise.all(all.map(({ kv }) => kv.range({ key: Buffer.from("x") })));
    const revision = responses[0]!.header!.revision;
    const found = await Promise.all(all.map((client) => client.maintenance.hashKV({ revision })));
    return new Set(found.map(({ hash }) => hash));
  } finally {
    for (const client of all) client.close();
  }
}

test("TLS on all ports: each member leads once, and all reject the same clients", async () => {
  const [stock, older] = [stockBinaries("3.7")["etcd"]!, stockBinaries("3.6")["etcd"]!];
  const tls = new ClusterCertificates(root, ca);
  const cluster = await ProcessCluster.start(root, [OUR_ETCD, stock, older], { tls });
  try {
    for (const [seed, member] of cluster.members.entries()) {
      await makeLeader(cluster, member);
      const client = member.connect();
      await runMixedLoad(client, seed, OPERATIONS);
      client.close();
      assert.equal((await hashes(cluster)).size, 1);
    }
    const [ours, ...theirs] = await Promise.all(cluster.members.map(admissions));
    for (const stockResult of theirs) assert.deepEqual(ours, stockResult);
    assert.ok(ours!.includes("known at client: accepted"));
  } finally {
    await cluster.close();
  }
});
