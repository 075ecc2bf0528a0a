import assert from "node:assert/strict";
import { test } from "node:test";
import { ClientInfo } from "../../wire/rpc.ts";
import { WriteKind, Writers } from "./writers.ts";

test("a client is identified by certificate, address and user agent, not by its port", () => {
  const writers = new Writers();
  for (let port = 1; port <= 5; port++) {
    const client = new ClientInfo(`10.0.0.1:${port}`, "", "etcdctl");
    writers.record(client, "", WriteKind.Put, 100, port);
    writers.record(client, "", WriteKind.Txn, 10, port);
  }
  const other = new ClientInfo("10.0.0.1:9", "kube-apiserver", "etcdctl");
  writers.record(other, "", WriteKind.Delete, 7, 6);
  writers.recordRejected(other);
  assert.deepEqual(
    writers.top(9).map(({ address, certificateName, counts, bytes, rejected, lastMs }) => ({
      address,
      certificateName,
      counts,
      bytes,
      rejected,
      lastMs,
    })),
    [
      {
        address: "10.0.0.1",
        certificateName: "",
        counts: [5, 5, 0, 0],
        bytes: 550,
        rejected: 0,
        lastMs: 5,
      },
      {
        address: "10.0.0.1",
        certificateName: "kube-apiserver",
        counts: [0, 0, 1, 0],
        bytes: 7,
        rejected: 1,
        lastMs: 6,
      },
    ],
  );
  assert.equal(writers.totalWrites, 11);
  assert.equal(writers.bytes, 557);
});

test("the busiest client stays listed despite churn, and its writes are never overcounted", () => {
  const writers = new Writers(10);
  const heavy = new ClientInfo("1.1.1.1:1", "", "heavy");
  let heavyWrites = 0;
  for (let i = 0; i < 5000; i++) {
    writers.record(
      new ClientInfo(`2.0.${i >> 8}.${i & 255}:1`, "", "passer-by"),
      "",
      WriteKind.Put,
      1,
      i,
    );
    // This client first appears when the table is full, and keeps opening new connections.
    if (i < 1000 || i % 4 !== 0) continue;
    writers.record(
      i % 8 === 0 ? heavy : new ClientInfo("1.1.1.1:7", "", "heavy"),
      "",
      WriteKind.Put,
      1,
      i,
    );
    heavyWrites++;
  }
  const row = writers.top(10).find(({ agent }) => agent === "heavy");
  assert.ok(row !== undefined, "a client with a fifth of all writes is listed");
  assert.ok(row.writes <= heavyWrites);
  assert.ok(row.writes + row.maxUncountedWrites >= heavyWrites);
  assert.equal(writers.totalWrites, 5000 + heavyWrites);
  assert.ok(writers.top(99).length <= 10);
});

test("users that share a connection are counted separately, even if they are only throttled", () => {
  const writers = new Writers();
  const client = new ClientInfo("10.0.0.1:1", "", "proxy");
  for (const user of ["alice", "bob", "alice"]) writers.record(client, user, WriteKind.Put, 1, 0);
  writers.recordThrottled(client, "carol");
  assert.deepEqual(
    writers.top(9).map(({ user, writes, rejected }) => `${user} ${writes} ${rejected}`),
    ["alice 2 0", "bob 1 0", "carol 0 1"],
  );
});
