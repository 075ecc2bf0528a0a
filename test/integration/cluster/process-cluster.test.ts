// Tests the operations of `ProcessCluster` that other tests rely on for their verdicts.

import assert from "node:assert/strict";
import { mkdtempSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";
import { ClusterCertificates } from "../../support/cluster-certificates.ts";
import { OUR_ETCD } from "../../support/member-process.ts";
import { CertificateAuthority } from "../../support/net/authority.ts";
import { ProcessCluster } from "../../support/process-cluster.ts";
import { temporaryDirectory } from "../../support/temporary-directory.ts";

const root = temporaryDirectory("process-cluster");
const newDirectory = (): string => mkdtempSync(join(root, "c-"));
const key = Buffer.from("k");
const tls = new ClusterCertificates(root, new CertificateAuthority(root));

for (const [name, options] of [
  ["TLS and delayed links", { tls, peerLinks: { rttMs: 2 } }],
  ["partitionable links", {}],
] as const) {
  test(`${name}: a paused leader is succeeded and replaced`, async (t) => {
    const programs = [OUR_ETCD, OUR_ETCD, OUR_ETCD];
    const cluster = await ProcessCluster.start(newDirectory(), programs, options);
    t.after(() => cluster.close());
    const member = await cluster.leader();
    const { id } = member.config;
    const { header } = await member.client.kv.put({ key });
    await member.client.kv.compact({ revision: header!.revision });
    member.signal("SIGSTOP");
    assert.notEqual((await cluster.leader()).config.id, id);

    member.signal("SIGKILL");
    await member.untilExited();
    await assert.rejects(cluster.assertEqual(), /has exited \(SIGKILL\)/);
    member.launcher = ["sh", "-c", 'echo launched; exec "$@"', "sh"];
    await cluster.replace(member);
    assert.match(member.log, /^launched/);
    assert.notEqual(member.config.id, id);
    await cluster.makeLeader(member);
    assert.equal((await member.status()).leader, member.config.id);
    await cluster.assertEqual();
  });
}

test("assertEqual rejects different data at the same revision", async (t) => {
  const cluster = await ProcessCluster.create(newDirectory(), [OUR_ETCD, OUR_ETCD]);
  t.after(() => cluster.close());
  for (const member of cluster.members) {
    member.setInitialCluster([member], "new");
    member.start();
    await member.untilHealthy();
    await member.client.kv.put({ key, value: Buffer.from(member.config.name) });
  }
  await assert.rejects(cluster.assertEqual(), /HashKV differs at revision 2/);
});
