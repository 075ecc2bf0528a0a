import assert from "node:assert/strict";
import { promises as dns } from "node:dns";
import { test } from "node:test";
import { lookupHost, lookupHostOrStale, lookupNames, lookupSrv } from "./resolver.ts";

test("equivalent spellings of an address resolve to the same text", async () => {
  assert.deepEqual(await lookupHost("FD00:0:0:0:0:0:0:1"), ["fd00::1"]);
  assert.deepEqual(await lookupHost("::ffff:10.0.0.1"), ["10.0.0.1"]);
  assert.deepEqual(await lookupHost("fe80::1%lo"), ["fe80::1%lo"]);
});

test("concurrent lookups of a name share one query, and results are not cached", async (t) => {
  const { mock } = t.mock.method(dns, "lookup", async () => [{ address: "10.0.0.1", family: 4 }]);
  await Promise.all([lookupHost("a.test"), lookupHost("a.test")]);
  assert.equal(mock.callCount(), 1);
  await lookupHost("a.test");
  assert.equal(mock.callCount(), 2);
});

test("a host's previous address is used only while its lookup is stuck", async (t) => {
  const { mock } = t.mock.method(dns, "lookup", async () => [{ address: "10.0.0.1", family: 4 }]);
  assert.deepEqual(await lookupHostOrStale("b.test"), ["10.0.0.1"]);
  mock.mockImplementation(async () => [{ address: "10.0.0.2", family: 4 }]);
  assert.deepEqual(await lookupHostOrStale("b.test"), ["10.0.0.2"]);
  mock.mockImplementation(() => new Promise<never>(() => {}));
  assert.deepEqual(await lookupHostOrStale("b.test"), ["10.0.0.2"]);
});

test("SRV lookups follow the search list and ndots", async (t) => {
  const record = { name: "etcd-0", port: 2380, priority: 0, weight: 0 };
  const queried: string[] = [];
  t.mock.method(dns, "resolveSrv", async (name: string) => {
    queried.push(name);
    if (name === "_s._tcp.etcd.svc") return [record];
    throw Object.assign(new Error(name), { code: "ENOTFOUND" });
  });
  const search = "search old\nsearch ns.svc svc\n";
  assert.deepEqual(await lookupSrv("_s._tcp.etcd", `${search}options ndots:5\n`), [record]);
  assert.deepEqual(queried.splice(0), ["_s._tcp.etcd.ns.svc", "_s._tcp.etcd.svc"]);
  await lookupSrv("_s._tcp.etcd", search);
  assert.deepEqual(queried.splice(0), ["_s._tcp.etcd", "_s._tcp.etcd.ns.svc", "_s._tcp.etcd.svc"]);
  await assert.rejects(lookupSrv("_s._tcp.etcd.", search), /_s._tcp.etcd. on .*: no such host$/);
  assert.deepEqual(queried, ["_s._tcp.etcd."]);
});

test("a name is not cut off at a NUL character", async () => {
  await assert.rejects(lookupHost("localhost\0.example"), { code: "ENOTFOUND" });
});

test("an address has every name in the hosts file, and only otherwise those in DNS", async (t) => {
  t.mock.method(dns, "reverse", async (address: string) => {
    if (address === "10.0.0.2") return ["ptr.test"];
    throw new Error("no such record");
  });
  const hosts = "10.0.0.1 n1.db.test n1 # old\n#10.0.0.2 gone\n\t10.0.0.1\tother.\nFD00:0::1 six";
  assert.deepEqual(await lookupNames("10.0.0.1", hosts), ["n1.db.test", "n1", "other"]);
  assert.deepEqual(await lookupNames("fd00::1", hosts), ["six"]);
  assert.deepEqual(await lookupNames("10.0.0.2", hosts), ["ptr.test"]);
  assert.deepEqual(await lookupNames("10.0.0.3", hosts), []);
});
