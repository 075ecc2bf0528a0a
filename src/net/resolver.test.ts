import assert from "node:assert/strict";
import { Socket as DatagramSocket } from "node:dgram";
import { promises as dns } from "node:dns";
import { once } from "node:events";
import { test } from "node:test";
import { setImmediate } from "node:timers/promises";
import { mockDns, NameServer, resolverFor } from "../../test/support/net/name-server.ts";
import { freePort } from "../../test/support/ports.ts";
import { until } from "../../test/support/until.ts";
import { connectSocket, lookupTimeoutOf } from "./connect.ts";
import { lookupHost, NameResolver } from "./resolver.ts";
import { parseNameSources, parseResolvConf } from "./resolver-files.ts";
import { discoverEndpoints } from "./srv-endpoints.ts";

const LOCAL = "nameserver 127.0.0.1\ndomain .\n";
const IMPATIENT = "options timeout:1 attempts:1\n";
const only = (address: string) => (query: string) => (query.startsWith("A ") ? [address] : []);

test("equivalent spellings of an address resolve to the same text", async () => {
  assert.deepEqual(await lookupHost("FD00:0:0:0:0:0:0:1"), ["fd00::1"]);
  assert.deepEqual(await lookupHost("::ffff:10.0.0.1"), ["10.0.0.1"]);
  assert.deepEqual(await lookupHost("fe80::1%lo"), ["fe80::1%lo"]);
});

test("resolv.conf has Go's defaults and limits", () => {
  assert.deepEqual(parseResolvConf("", "n1.db.test"), {
    servers: ["127.0.0.1", "::1"],
    searchDomains: ["db.test"],
    ndots: 1,
    timeoutMs: 5000,
    attempts: 2,
    rotates: false,
    isSequential: false,
    usesTcpOnly: false,
    isFinal: false,
  });
  const servers = ["name", "10.0.0.1 # x", "fd00::1", "10.0.0.3", "10.0.0.4"];
  const text =
    `;nameserver 10.0.0.9\n${servers.map((server) => `nameserver ${server}\r\n`).join("")}` +
    "domain old\nsearch a. b\noptions ndots:99 timeout:0\noptions attempts:3 rotate single-request";
  assert.deepEqual(parseResolvConf(text, "n1.db.test"), {
    servers: ["10.0.0.1", "fd00::1", "10.0.0.3"],
    searchDomains: ["a", "b"],
    ndots: 15,
    timeoutMs: 1000,
    attempts: 3,
    rotates: true,
    isSequential: true,
    usesTcpOnly: false,
    isFinal: false,
  });
});

test("the host's domain is searched after systemd-resolved's empty search list", () => {
  assert.deepEqual(parseResolvConf("search .\n", "box.etcd.test").searchDomains, ["etcd.test"]);
});

test("nsswitch.conf orders the sources, and plugins come last", () => {
  for (const [text, sources] of [
    ["", "files dns"],
    ["#hosts: files\npasswd: sss\nhosts: dns files # mdns", "dns files"],
    ["hosts: files", "files"],
    ["hosts: files mdns4_minimal [NOTFOUND=return] dns", "files dns plugins"],
    ["hosts: resolve [!UNAVAIL=return] files myhostname", "dns files plugins"],
  ] as const) {
    assert.equal(parseNameSources(text).join(" "), sources, text);
  }
});

test("concurrent lookups of a name share their queries, and results are not cached", async (t) => {
  const v6 = "fd00::1";
  const server = await NameServer.start(t, (query) => (query === "A a.test" ? ["10.0.0.1"] : [v6]));
  const { resolver } = resolverFor(server);
  const both = await Promise.all([resolver.lookupHost("a.test"), resolver.lookupHost("a.test")]);
  assert.deepEqual(both.flat(), ["10.0.0.1", "fd00::1", "10.0.0.1", "fd00::1"]);
  assert.deepEqual(server.queries.toSorted(), ["A a.test", "AAAA a.test"]);
  await resolver.lookupHost("a.test");
  assert.equal(server.queries.length, 4);
});

test("a new name server is used immediately, even while the old one is being asked", async (t) => {
  const old = await NameServer.start(t, () => "silence");
  const reply = (query: string) => (query.startsWith("PTR") ? ["a.test"] : only("10.0.0.2")(query));
  await NameServer.start(t, reply, { host: "127.0.0.2", port: old.port });
  const { resolver, write } = resolverFor(old);
  const controller = new AbortController();
  const stuck = resolver.lookupHost("a.test", controller.signal);
  await until(() => old.queries.length === 2);
  write({ "resolv.conf": "nameserver 127.0.0.2\n" });
  assert.deepEqual(await resolver.lookupHost("a.test"), ["10.0.0.2"]);
  assert.deepEqual(await resolver.lookupNames("10.0.0.2"), ["a.test"]);
  controller.abort();
  await assert.rejects(stuck, { name: "AbortError" });
});

test("the next server is asked after a timeout, failure or referral, but not for a missing name", async (t) => {
  const replies = {
    silent: "silence",
    broken: "failure",
    lame: "referral",
    missing: undefined,
  } as const;
  const first = await NameServer.start(t, (query) => replies[query.split(" ")[1] as "silent"]);
  await NameServer.start(t, only("10.0.0.2"), { host: "127.0.0.2", port: first.port });
  const { resolver } = resolverFor(first, {
    "resolv.conf": `${LOCAL}nameserver 127.0.0.2\n${IMPATIENT}`,
  });
  for (const name of ["silent", "broken", "lame"])
    assert.deepEqual(await resolver.lookupHost(name), ["10.0.0.2"]);
  const message = `lookup missing on 127.0.0.1:${first.port}: no such host`;
  await assert.rejects(resolver.lookupHost("missing"), { message, code: "ENOTFOUND" });
});

test("a truncated response is not read, and the query is repeated over TCP", async (t) => {
  const reply = (query: string, isTcp?: boolean) => (isTcp ? only("10.0.0.1")(query) : "truncated");
  const server = await NameServer.start(t, reply, { port: await freePort(), hasTcp: true });
  assert.deepEqual(await resolverFor(server).resolver.lookupHost("a.test"), ["10.0.0.1"]);
});

test("a query waits as long as resolv.conf says, even above 5 seconds", async (t) => {
  const server = await NameServer.start(t, () => "silence");
  const conf = `${LOCAL}options timeout:30 attempts:1`;
  const { resolver } = resolverFor(server, { "resolv.conf": conf });
  t.mock.timers.enable({ apis: ["setTimeout"] });
  let error: Error | undefined;
  const lookup = resolver.lookupSrv("a.test").catch((thrown) => (error = thrown));
  while (server.queries.length === 0) await setImmediate();
  t.mock.timers.tick(29_999);
  await setImmediate();
  assert.ok(error === undefined);
  t.mock.timers.tick(1);
  assert.match(`${await lookup}`, /i\/o timeout$/);
});

test("with no-reload, only the hosts file is read again", async (t) => {
  const server = await NameServer.start(t, only("10.0.0.1"));
  const { resolver, write } = resolverFor(server, { "resolv.conf": `${LOCAL}options no-reload` });
  write({ "resolv.conf": `${LOCAL}search svc`, hosts: "10.0.0.2 b" });
  assert.deepEqual(await resolver.lookupHost("b"), ["10.0.0.2"]);
  await resolver.lookupHost("a");
  assert.deepEqual(server.queries.toSorted(), ["A a", "AAAA a"]);
});

test("a given name server replaces those in resolv.conf", async (t) => {
  const unused = await NameServer.start(t, only("10.0.0.1"));
  const { directory, port } = unused;
  await NameServer.start(t, only("10.0.0.2"), { host: "127.0.0.2", port });
  resolverFor(unused);
  const resolver = new NameResolver({ directory, port, nameServer: "127.0.0.2" });
  assert.deepEqual(await resolver.lookupHost("a.test"), ["10.0.0.2"]);
});

test("an international name is queried in Punycode", async (t) => {
  const server = await NameServer.start(t, only("10.0.0.1"));
  await resolverFor(server).resolver.lookupHost("zürich.test");
  assert.ok(server.queries.includes("A xn--zrich-kva.test"));
});

test("the target of an SRV record does not go through the search list", async (t) => {
  const reply = (query: string) =>
    query === "SRV _etcd-client._tcp.etcd.test" ? ["0 0 2379 n1.etcd.test"] : undefined;
  const server = await mockDns(t, reply, { "resolv.conf": `${LOCAL}search x\noptions ndots:5` });
  const [endpoint] = await discoverEndpoints("etcd.test.", "");
  server.queries.length = 0;
  await assert.rejects(lookupHost(new URL(endpoint!.url).hostname));
  assert.deepEqual(server.queries.toSorted(), ["A n1.etcd.test", "AAAA n1.etcd.test"]);
});

test("a failed query is not reported as a missing name", async (t) => {
  const server = await NameServer.start(t, (query) =>
    query === "A a.svc" ? "failure" : undefined,
  );
  const { resolver } = resolverFor(server, { "resolv.conf": `${LOCAL}search svc\n` });
  await assert.rejects(resolver.lookupHost("a"), /^DnsError: lookup a on .*: server misbehaving$/);
  assert.equal(server.queries.filter((query) => query === "A a.svc").length, 2);
});

test("only plugins' names are left to the C library, and not while DNS is down", async (t) => {
  const { mock } = t.mock.method(dns, "lookup", async () => [{ address: "10.0.0.7", family: 4 }]);
  const server = await NameServer.start(t, (query) => (/slow/.test(query) ? "silence" : undefined));
  const { resolver, write } = resolverFor(server, { "resolv.conf": LOCAL + IMPATIENT });
  await assert.rejects(resolver.lookupHost("a.local"), /no such host$/);
  write({ "nsswitch.conf": "hosts: files mdns4 dns" });
  assert.deepEqual(await resolver.lookupHost("a.local"), ["10.0.0.7"]);
  await assert.rejects(resolver.lookupHost("slow.test"), /lookup slow.test on .*: i\/o timeout$/);
  await assert.rejects(resolver.lookupHost("localhost\0.example"), { code: "ENOTFOUND" });
  assert.equal(mock.callCount(), 1);
});

test("a host's previous address is used only while its lookup is slow", async (t) => {
  const server = await NameServer.start(t, only("10.0.0.1"));
  const { resolver } = resolverFor(server);
  const controller = new AbortController();
  t.after(() => controller.abort());
  assert.deepEqual(await resolver.lookupHostOrStale("b.test"), ["10.0.0.1"]);
  server.reply = only("10.0.0.2");
  await until(async () => (await resolver.lookupHostOrStale("b.test"))[0] === "10.0.0.2");
  server.reply = () => "silence";
  assert.deepEqual(await resolver.lookupHostOrStale("b.test", controller.signal), ["10.0.0.2"]);
});

test("lookups follow the search list and ndots", async (t) => {
  const server = await NameServer.start(t, (query) =>
    query === "SRV _s._tcp.etcd.svc" ? ["2 0 2380 etcd-1", "1 5 2381 etcd-0"] : undefined,
  );
  const queried = () => server.queries.splice(0).map((query) => query.replace("SRV _s._tcp.", ""));
  const search = `${LOCAL}search ns.svc svc\n`;
  const { resolver, write } = resolverFor(server, { "resolv.conf": `${search}options ndots:5\n` });
  const records = await resolver.lookupSrv("_s._tcp.etcd");
  assert.deepEqual(
    records.map(({ name, port, weight }) => `${name}:${port} ${weight}`),
    ["etcd-0.:2381 5", "etcd-1.:2380 0"],
  );
  assert.deepEqual(queried(), ["etcd.ns.svc", "etcd.svc"]);
  write({ "resolv.conf": search });
  await resolver.lookupSrv("_s._tcp.etcd");
  assert.deepEqual(queried(), ["etcd", "etcd.ns.svc", "etcd.svc"]);
  await assert.rejects(resolver.lookupSrv("_s._tcp.etcd."), /_s._tcp.etcd. on .*: no such host$/);
  assert.deepEqual(queried(), ["etcd"]);
});

test("the hosts file takes precedence over DNS, in both directions", async (t) => {
  const v6 = `PTR 2.a.${"0.".repeat(28)}d.f.ip6.arpa`;
  const server = await NameServer.start(t, (query) =>
    ["PTR 2.0.0.10.in-addr.arpa", v6].includes(query) ? ["ptr.test"] : undefined,
  );
  const hosts =
    "FD00:0::1 six n1\n10.0.0.1 n1.db.test N1 # old\n#10.0.0.2 gone\n\t10.0.0.1\tother.\n10.0.0.11 n11";
  const { resolver, write } = resolverFor(server, { hosts });
  assert.deepEqual(await resolver.lookupHost("N1"), ["10.0.0.1", "fd00::1"]);
  assert.deepEqual(await resolver.lookupNames("10.0.0.1"), ["n1.db.test", "n1", "other"]);
  assert.deepEqual(await resolver.lookupNames("fd00::1"), ["six", "n1"]);
  assert.deepEqual(server.queries, []);
  for (const address of ["10.0.0.2", "fd00::a2"])
    assert.deepEqual(await resolver.lookupNames(address), ["ptr.test"]);
  for (const name of ["old", "gone"]) await assert.rejects(resolver.lookupHost(name), /no such/);
  write({ hosts: "10.0.0.3 n1" });
  assert.deepEqual(await resolver.lookupHost("n1"), ["10.0.0.3"]);
});

test("a lookup is canceled when the last socket that waits for it closes", async (t) => {
  const server = await mockDns(t, () => "silence");
  const { mock } = t.mock.method(DatagramSocket.prototype, "close");
  const sockets = [1, 2].map(() => connectSocket({ host: "a.test", port: 1 }));
  await until(() => server.queries.length === 2);
  assert.equal(lookupTimeoutOf(sockets[0]!)?.message, "lookup a.test: i/o timeout");
  await once(sockets[0]!.destroy(), "close");
  await setImmediate();
  assert.equal(mock.callCount(), 0);
  await once(sockets[1]!.destroy(), "close");
  await until(() => mock.callCount() === 2);
});
