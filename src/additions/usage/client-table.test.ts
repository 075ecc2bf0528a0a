import assert from "node:assert/strict";
import { test } from "node:test";
import { WriteKind } from "../../server/recorders.ts";
import { ClientInfo } from "../../wire/rpc.ts";
import { ClientTable, MAX_CLIENTS } from "./client-table.ts";

test("a client is identified by certificate, address and user agent, not by its port", () => {
  const clients = new ClientTable();
  for (let port = 1; port <= 5; port++) {
    const client = new ClientInfo(`10.0.0.1:${port}`, "", "etcdctl");
    clients.recordWrite(client, "", WriteKind.Put, 100, port);
    clients.recordWrite(client, "", WriteKind.Txn, 10, port);
  }
  const other = new ClientInfo("10.0.0.1:9", "kube-apiserver", "etcdctl");
  clients.recordWrite(other, "", WriteKind.Delete, 7, 6);
  clients.recordRejectedWrite(other, "", 6);
  assert.deepEqual(
    clients
      .topWriters(9)
      .map(({ client: { address, certificateName }, counts, bytes, rejected, lastMs }) => ({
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
  assert.equal(clients.totalWrites, 11);
  assert.equal(clients.writtenBytes, 557);
});

test("the busiest client stays listed despite churn, and its writes are never overcounted", () => {
  const clients = new ClientTable(10);
  const heavy = new ClientInfo("1.1.1.1:1", "", "heavy");
  let heavyWrites = 0;
  for (let i = 0; i < 5000; i++) {
    clients.recordWrite(
      new ClientInfo(`2.0.${i >> 8}.${i & 255}:1`, "", "passer-by"),
      "",
      WriteKind.Put,
      1,
      i,
    );
    // This client first appears when the table is full, and keeps opening new connections.
    if (i < 1000 || i % 4 !== 0) continue;
    clients.recordWrite(
      i % 8 === 0 ? heavy : new ClientInfo("1.1.1.1:7", "", "heavy"),
      "",
      WriteKind.Put,
      1,
      i,
    );
    heavyWrites++;
  }
  const row = clients.topWriters(10).find(({ client }) => client.agent === "heavy");
  assert.ok(row !== undefined, "a client with a fifth of all writes is listed");
  assert.ok(row.writes <= heavyWrites);
  assert.ok(row.writes + row.maxUncountedWrites >= heavyWrites);
  assert.equal(clients.totalWrites, 5000 + heavyWrites);
  assert.ok(clients.topWriters(99).length <= 10);
});

test("users that share a connection are counted separately, even if they are only throttled", () => {
  const clients = new ClientTable();
  const client = new ClientInfo("10.0.0.1:1", "", "proxy");
  for (const user of ["alice", "bob", "alice"])
    clients.recordWrite(client, user, WriteKind.Put, 1, 0);
  clients.recordRejectedWrite(client, "carol", 0);
  assert.deepEqual(
    clients
      .topWriters(9)
      .map(({ client, writes, rejected }) => `${client.user} ${writes} ${rejected}`),
    ["alice 2 0", "bob 1 0", "carol 0 1"],
  );
});

test("readers beyond the limit share a row until idle clients are evicted", () => {
  const clients = new ClientTable();
  for (let i = 0; i < MAX_CLIENTS; i++) clients.beginRead(new ClientInfo(`idle-${i}:1`, ""), "");
  const late = new ClientInfo("late:1", "");
  clients.beginRead(late, "");
  assert.equal(clients.readers().length, MAX_CLIENTS + 1);
  clients.evictIdleReaders();
  assert.equal(clients.readers().length, MAX_CLIENTS + 1);
  clients.evictIdleReaders();
  clients.beginRead(late, "");
  assert.deepEqual(
    clients.readers().map(({ client }) => client?.address),
    ["late", undefined],
  );
});

test("evicting a writer keeps its reads, and evicting a reader keeps its writes", () => {
  const clients = new ClientTable(1);
  const [first, second] = [new ClientInfo("first:1"), new ClientInfo("second:1")];
  const listed = () => ({
    readers: clients.readers().map(({ client, reads }) => `${client?.address} ${reads}`),
    writers: clients.topWriters(9).map(({ client, writes }) => `${client.address} ${writes}`),
  });
  clients.beginRead(first, "");
  clients.recordWrite(first, "", WriteKind.Put, 1, 0);
  clients.recordWrite(second, "", WriteKind.Put, 1, 0);
  clients.beginRead(first, "");
  assert.deepEqual(listed(), { readers: ["first 2"], writers: ["second 1"] });
  clients.recordWrite(first, "", WriteKind.Put, 1, 0);
  clients.evictIdleReaders();
  clients.evictIdleReaders();
  assert.deepEqual(listed(), { readers: [], writers: ["first 1"] });
});

test("a connection whose row was evicted finds the row that another connection has added", () => {
  const clients = new ClientTable(1);
  const write = (clientInfo: ClientInfo) =>
    clients.recordWrite(clientInfo, "", WriteKind.Put, 1, 0);
  const connection = new ClientInfo("host:1");
  for (const clientInfo of [connection, new ClientInfo("other:1"), new ClientInfo("host:2")]) {
    write(clientInfo);
  }
  write(connection);
  assert.deepEqual(
    clients.topWriters(9).map(({ client, writes }) => `${client.address} ${writes}`),
    ["host 2"],
  );
});

test("user agents that are reported alike share a row, so that no metric series is repeated", () => {
  const clients = new ClientTable();
  for (const suffix of ["a", "b"]) {
    const clientInfo = new ClientInfo("host:1", "", "x".repeat(200) + suffix);
    clients.recordWrite(clientInfo, "", WriteKind.Put, 1, 0);
  }
  assert.equal(clients.topWriters(9).length, 1);
});

test("a new writer outranks departed ones within seconds, and they are forgotten after a day", () => {
  const clients = new ClientTable(3);
  const write = (host: string, count: number, nowMs: number): void => {
    const clientInfo = new ClientInfo(`${host}:1`);
    for (let i = 0; i < count; i++) clients.recordWrite(clientInfo, "", WriteKind.Put, 1, nowMs);
  };
  const ranking = () => clients.topWriters(9).map(({ client }) => client.address);
  for (const host of ["old-1", "old-2", "old-3"]) write(host, 500, 0);
  write("new", 200, 5000);
  assert.deepEqual(ranking(), ["new", "old-2", "old-3"]);
  clients.decayWriters(24 * 3600_000 + 1);
  assert.deepEqual(ranking(), ["new"]);
});
