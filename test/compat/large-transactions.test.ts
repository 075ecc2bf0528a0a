// If a condition of a large transaction is false, the transaction aborts itself by reading a future
// revision (packages/client/src/commit-once.ts). Every member must abort it, even a member that
// skips the transaction's reads because it has no client to respond to.

import assert from "node:assert/strict";
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { test } from "node:test";
import { connect } from "../../packages/client/src/index.ts";
import { stockBinaries } from "../../tools/stock.ts";
import { checkLargeTransactions } from "../integration/client/large-transactions.ts";
import { OUR_ETCD } from "../support/member-process.ts";
import { ProcessCluster } from "../support/process-cluster.ts";

const HEALTHY_WITHIN_MS = 120_000;

test("large transactions work at each member of a mixed cluster, and all members agree", async (t) => {
  const directory = mkdtempSync(join(tmpdir(), "quorate-large-"));
  const programs = [OUR_ETCD, stockBinaries("3.7")["etcd"]!, stockBinaries("3.6")["etcd"]!];
  const cluster = await ProcessCluster.create(directory, programs);
  t.after(async () => {
    await cluster.close();
    rmSync(directory, { recursive: true, force: true });
  });
  for (const member of cluster.members) member.start();
  await cluster.untilHealthy(HEALTHY_WITHIN_MS);
  for (const [index, endpoint] of cluster.endpoints.entries()) {
    await using etcd = await connect(endpoint);
    await checkLargeTransactions(etcd.namespace(`${index}/`));
  }
  const contents = [];
  for (const endpoint of cluster.endpoints) {
    await using etcd = await connect(endpoint);
    contents.push(await etcd.list().toArray());
  }
  for (const content of contents) assert.deepEqual(content, contents[0]);
});
