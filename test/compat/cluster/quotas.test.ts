// Tests prefix quotas in a cluster with an etcd member. Quotas are ordinary keys, so etcd
// replicates them, but only Quorate enforces them. Writes that etcd accepts over the quota must not
// make the members diverge.

import assert from "node:assert/strict";
import { test } from "node:test";
import { bytes } from "../../../src/client/rpc/bytes.ts";
import { Client } from "../../../src/client/rpc/client.ts";
import { encodePutRequest } from "../../../src/wire/generated/messages/rpc-kv.ts";
import { stockBinaries } from "../../../tools/stock.ts";
import { OUR_ETCD } from "../../support/member-process.ts";
import { type ClusterMember, ProcessCluster } from "../../support/process-cluster.ts";
import { temporaryDirectory } from "../../support/temporary-directory.ts";

const HEALTHY_WITHIN_MS = 60_000;
const QUOTA_EXCEEDED = /^etcdserver: quota of prefix "\/jobs\/" exceeded: /;

const root = temporaryDirectory("quotas");

const put = ({ kv }: Client, key: string): Promise<unknown> =>
  kv.put({ key: bytes(key), value: bytes("v") });

/** Waits until all members have applied the preceding writes, using linearizable reads. */
async function awaitApplied(clients: readonly Client[]): Promise<void> {
  for (const { kv } of clients) await kv.range({ key: bytes("any") });
}

test("Quorate enforces prefix quotas in a mixed cluster, and the members do not diverge", async () => {
  const stock = stockBinaries("3.7")["etcd"]!;
  const cluster = await ProcessCluster.create(root, [OUR_ETCD, OUR_ETCD, stock]);
  const clients = cluster.endpoints.map((endpoint) => new Client({ endpoints: [endpoint] }));
  try {
    for (const member of cluster.members) member.start();
    await cluster.untilHealthy(HEALTHY_WITHIN_MS);
    const [first, second, etcd] = clients as [Client, Client, Client];
    // The value is "bytes:keys", so this quota allows two keys of any size.
    await etcd.kv.put({ key: bytes("quorate.io/quotas//jobs/"), value: bytes(":2") });
    await awaitApplied(clients);
    await put(first, "/jobs/1");
    await put(second, "/jobs/2");
    await awaitApplied(clients);
    for (const ours of [first, second]) {
      await assert.rejects(put(ours, "/jobs/3"), ({ message }: Error) =>
        QUOTA_EXCEEDED.test(message),
      );
      const requestPut = encodePutRequest({ key: bytes("/jobs/3"), value: bytes("v") });
      const txn = ours.kv.txn({ success: [{ requestPut }] });
      await assert.rejects(txn, ({ message }: Error) => QUOTA_EXCEEDED.test(message));
      await put(ours, "/jobs/2");
      await put(ours, "/other/1");
    }
    // etcd does not check quotas, so it accepts this put, and our members apply it.
    await put(etcd, "/jobs/3");
    await awaitApplied(clients);
    await cluster.assertEqual();

    // The quotas still apply after a restart, whichever member leads.
    for (const index of [0, 1]) {
      const member: ClusterMember = cluster.members[index]!;
      await member.stop();
      member.start();
      await cluster.untilHealthy(HEALTHY_WITHIN_MS);
      await assert.rejects(put(clients[index]!, "/jobs/4"), ({ message }: Error) =>
        QUOTA_EXCEEDED.test(message),
      );
    }
    await etcd.kv.deleteRange({ key: bytes("/jobs/"), rangeEnd: bytes("/jobs0") });
    await awaitApplied(clients);
    await put(first, "/jobs/4");
    await etcd.kv.deleteRange({ key: bytes("quorate.io/quotas//jobs/") });
    await awaitApplied(clients);
    for (const key of ["/jobs/5", "/jobs/6", "/jobs/7"]) await put(second, key);
    await awaitApplied(clients);
    await cluster.assertEqual();
  } finally {
    for (const client of clients) client.close();
    await cluster.close();
  }
});
