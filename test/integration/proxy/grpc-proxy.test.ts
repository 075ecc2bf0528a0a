import assert from "node:assert/strict";
import { spawnSync } from "node:child_process";
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { after, before, test } from "node:test";
import { plainText } from "../../../src/api/http/health-checks.ts";
import { type Fields, silentLogger } from "../../../src/base/log.ts";
import { bytes, text } from "../../../src/client/rpc/bytes.ts";
import { Client } from "../../../src/client/rpc/client.ts";
import { dial } from "../../../src/client/rpc/dial.ts";
import { unaryMethod } from "../../../src/client/rpc/methods.ts";
import { CheckedKv } from "../../../src/client/rpc/response-checks.ts";
import type { Watcher } from "../../../src/client/rpc/watcher.ts";
import { Gateway } from "../../../src/proxy/gateway.ts";
import { GrpcProxy, type GrpcProxyOptions } from "../../../src/proxy/grpc-proxy.ts";
import { WatchCoalescer } from "../../../src/proxy/watches.ts";
import { Errors } from "../../../src/wire/errors.ts";
import type { TxnRequestInit } from "../../../src/wire/generated/codecs/rpc-txn.ts";
import {
  decodeWatchResponse,
  encodeWatchRequest,
  type WatchResponse,
} from "../../../src/wire/generated/codecs/rpc-watch.ts";
import type { KeyValue } from "../../../src/wire/generated/messages/kv.ts";
import { METHODS, Paths } from "../../../src/wire/generated/services.ts";
import { Code } from "../../../src/wire/status.ts";
import { FakeStream } from "../../support/fake-call.ts";
import { MemberProcess, OUR_ETCD } from "../../support/member-process.ts";
import { CertificateAuthority } from "../../support/net/authority.ts";
import { freePort, freePorts } from "../../support/ports.ts";
import { atIntervals, until, WAIT_MS } from "../../support/until.ts";
import { LinkProxy } from "../cluster/link-proxy.ts";

const root = mkdtempSync(join(tmpdir(), "quorate-proxy-"));
let member: MemberProcess;
before(async () => {
  member = await MemberProcess.start(OUR_ETCD, join(root, "m1"), await freePorts());
});
after(async () => {
  await member.stop();
  rmSync(root, { recursive: true, force: true });
});

/** Starts a proxy. Returns a client that is connected to it, and its address. */
async function startProxy(
  options: Partial<GrpcProxyOptions>,
  metricsUrl = "",
): Promise<[Client, string]> {
  const address = `127.0.0.1:${await freePort()}`;
  const proxy = new GrpcProxy({
    log: silentLogger,
    endpoints: [member.endpoint],
    upstreamTls: undefined,
    tls: undefined,
    namespace: "",
    hasNamespaceLocks: false,
    advertisedUrl: options.resolverPrefix === undefined ? "" : address,
    maxRequestBytes: 1 << 21,
    maxResponseBytes: 2 ** 31 - 1,
    keepaliveTimeMs: 0,
    keepaliveTimeoutMs: 20_000,
    limits: {},
    syncIntervalMs: 0,
    resolverPrefix: "",
    resolverTtlSeconds: 0,
    leasingPrefix: "",
    isOrdered: false,
    logsMessages: false,
    pprof: undefined,
    ...options,
  });
  await proxy.serve(address, metricsUrl);
  const client = new Client({ endpoints: [address] });
  after(async () => {
    client.close();
    await proxy.close();
  });
  return [client, address];
}

test("the gateway forwards connections and skips a member that is down", async () => {
  const port = await freePort();
  const gateway = new Gateway({
    endpoints: [{ url: `127.0.0.1:${port}` }, { url: `http://${member.endpoint}` }],
    retryDelayMs: 20,
    log: silentLogger,
  });
  const address = `127.0.0.1:${await gateway.listen("127.0.0.1:0")}`;
  for (const key of ["a", "b", "c"]) {
    const client = new Client({ endpoints: [address] });
    await client.kv.put({ key: bytes(key), value: bytes("1") });
    client.close();
  }
  const second = new Gateway({
    endpoints: [{ url: member.endpoint }],
    retryDelayMs: 1000,
    log: silentLogger,
  });
  await second.listen(`127.0.0.1:${port}`);
  // The first endpoint works again, so both get connections.
  await until(async () => {
    const response = await fetch(`http://${address}/health`);
    return response.ok;
  }, atIntervals);
  gateway.close();
  second.close();
  const loop = new Gateway({
    endpoints: [{ url: `127.0.0.1:${port}` }],
    retryDelayMs: 1000,
    log: silentLogger,
  });
  const expected = { message: /should not resolve to the gateway listen addr/ };
  await assert.rejects(loop.listen(`localhost:${port}`), expected);
  loop.close();
  await assert.rejects(fetch(`http://${address}/health`));
});

test("clients use keys, transactions, watches, leases and locks through the proxy", async () => {
  const [client, address] = await startProxy({ advertisedUrl: "http://proxy.test:23790" });
  const { id: lease } = await client.lease.leaseGrant({ ttl: 60 });
  const watch = client.watcher({ key: bytes("w/"), rangeEnd: bytes("w0") });
  const first = watch[Symbol.asyncIterator]().next();
  await watch.created;
  await client.kv.put({ key: bytes("w/1"), value: bytes("v"), lease });
  await first;
  assert.equal(text((await client.kv.range({ key: bytes("w/1") })).kvs[0]!.value), "v");
  const { members } = await client.cluster.memberList();
  assert.deepEqual(members[0]!.clientURLs, ["http://proxy.test:23790"]);
  await client.lease.leaseRevoke({ id: lease });
  assert.equal((await client.kv.range({ key: bytes("w/1") })).count, 0);
  const health = await fetch(`http://${address}/health`);
  assert.deepEqual(await health.json(), { health: "true", reason: "" });
  assert.match(
    await fetchText(`${address}/proxy/metrics`),
    /^etcd_grpc_proxy_cache_hits_total 0$/m,
  );
  assert.match(await fetchText(`${address}/metrics`), /^etcd_server_has_leader 1$/m);
});

async function fetchText(address: string): Promise<string> {
  return (await fetch(`http://${address}`)).text();
}

async function watchersAtMember(): Promise<number> {
  const metrics = await fetchText(`${member.endpoint}/metrics`);
  return Number(/^etcd_debugging_mvcc_watcher_total (\d+)$/m.exec(metrics)![1]);
}

test("watchers are coalesced into one upstream watcher, and each sees every change once", async () => {
  const [client, address] = await startProxy({});
  const before = await watchersAtMember();
  const range = { key: bytes("many/"), rangeEnd: bytes("many0") };
  const put = async (n: number): Promise<number> =>
    (await member.client.kv.put({ key: bytes(`many/${n % 7}`), value: bytes(`${n}`) })).header!
      .revision;
  const revisions: number[] = [];
  for (let n = 0; n < 50; n++) revisions.push(await put(n));
  const seen: { readonly from: number; readonly revisions: number[] }[] = [];
  const watchers: Watcher[] = [];
  const begin = async (startRevision: number): Promise<void> => {
    const watcher = client.watcher({ ...range, startRevision });
    const entry = { from: startRevision, revisions: [] as number[] };
    watchers.push(watcher);
    void (async () => {
      for await (const { events } of watcher) {
        for (const { kv } of events) entry.revisions.push(kv!.modRevision);
      }
    })();
    const { header } = await watcher.created;
    seen.push({ ...entry, from: startRevision === 0 ? header!.revision + 1 : startRevision });
  };
  for (let n = 50; n < 150; n++) {
    if (n % 10 === 0) void begin(n % 20 === 0 ? 0 : revisions[(n * 7) % revisions.length]!);
    revisions.push(await put(n));
  }
  const last = revisions.at(-1)!;
  await until(() => seen.length === 10 && seen.every((entry) => entry.revisions.at(-1) === last));
  for (const { from, revisions: got } of seen) {
    assert.deepEqual(
      got,
      revisions.filter((revision) => revision >= from),
    );
  }
  await until(async () => (await watchersAtMember()) === before + 1, atIntervals);
  assert.match(
    await fetchText(`${address}/proxy/metrics`),
    /^etcd_grpc_proxy_watchers_coalescing_total 9$/m,
  );
  for (const watcher of watchers) watcher.close();
  await until(async () => (await watchersAtMember()) === before, atIntervals);
});

test("a slow watcher is detached from its group and misses no events", async () => {
  const upstream = dial({ endpoints: [member.endpoint], healthChecks: true });
  const watches = new WatchCoalescer(upstream, () => {});
  const before = await watchersAtMember();
  /** Opens a stream with two watchers of the same key, and returns what it receives. */
  const open = async (): Promise<[FakeStream, WatchResponse[]]> => {
    const received: WatchResponse[] = [];
    const call = new FakeStream((bytes) => void received.push(decodeWatchResponse(bytes)));
    const handler = watches.open(call, {}, (bytes) => bytes);
    const request = encodeWatchRequest({ createRequest: { key: bytes("slow") } });
    for (let n = 0; n < 2; n++) handler.onMessage(request, 0, request.length);
    await until(() => received.length === 2);
    return [call, received];
  };
  const [, fast] = await open();
  const [slowCall, slow] = await open();
  await until(async () => (await watchersAtMember()) === before + 1, atIntervals);
  // From now on, this client reads messages only when the test calls `read`.
  slowCall.readsImmediately = false;
  const revisions: number[] = [];
  for (let n = 0; n < 20; n++) {
    const put = { key: bytes("slow"), value: new Uint8Array(200_000) };
    revisions.push((await member.client.kv.put(put)).header!.revision);
  }
  const seenBy = (received: readonly WatchResponse[], id: number): number[] =>
    received
      .filter(({ watchId }) => watchId === BigInt(id))
      .flatMap(({ events }) => events.map(({ kv }) => kv!.modRevision));
  await until(() => seenBy(fast, 1).length === 20);
  assert.ok(slowCall.queuedBytes < 2 << 20);
  await until(() => {
    slowCall.read(1);
    return seenBy(slow, 0).length === 20 && seenBy(slow, 1).length === 20;
  });
  for (const received of [fast, slow]) {
    assert.deepEqual([seenBy(received, 0), seenBy(received, 1)], [revisions, revisions]);
  }
  await until(async () => (await watchersAtMember()) === before + 1, atIntervals);
  upstream.close();
});

test("a watch stream reports progress and rejects the same requests as a member", async () => {
  const [client] = await startProxy({ namespace: "progress/" });
  const stream = await client.watch.watch();
  const next = async () => (await stream.next())!;
  stream.send({ createRequest: { key: bytes("a") } });
  stream.send({ createRequest: { key: bytes("b"), watchId: 7n } });
  stream.send({ createRequest: { key: bytes("b"), watchId: 7n } });
  stream.send({ createRequest: { key: bytes("b"), rangeEnd: bytes("a") } });
  stream.send({ createRequest: { key: bytes("c") } });
  const created = [await next(), await next(), await next(), await next(), await next()];
  assert.deepEqual(
    created.map(({ watchId, cancelReason }) => [watchId, cancelReason]),
    [
      [0n, ""],
      [7n, ""],
      [-1n, "mvcc: duplicate watch ID provided on the WatchStream"],
      [-1n, "mvcc: watcher range is empty"],
      [1n, ""],
    ],
  );
  const { header } = await client.kv.put({ key: bytes("b"), value: bytes("1") });
  const change = await next();
  assert.deepEqual([change.watchId, text(change.events[0]!.kv!.key)], [7n, "b"]);
  stream.send({ progressRequest: {} });
  const progress = await next();
  assert.deepEqual([progress.watchId, progress.header!.revision], [-1n, header!.revision]);
  stream.send({ cancelRequest: { watchId: 7n } });
  assert.deepEqual([(await next()).canceled, stream.cancel()], [true, undefined]);
});

test("proxies with the same resolver prefix list each other as members", async () => {
  const resolver = { resolverPrefix: "proxies", resolverTtlSeconds: 5 };
  const [first, address] = await startProxy(resolver);
  const [, other] = await startProxy(resolver);
  const expected = [address, other].sort();
  await until(async () => {
    const { members } = await first.cluster.memberList();
    return `${members.flatMap(({ clientURLs }) => clientURLs).sort()}` === `${expected}`;
  }, atIntervals);
});

test("a leasing proxy serves reads from its cache until another proxy writes", async () => {
  // A leasing proxy sends an uncached read to the member as a transaction.
  const txnCount = async (): Promise<string | undefined> =>
    /^grpc_server_started_total\{grpc_method="Txn".* (\d+)$/m.exec(
      await fetchText(`${member.endpoint}/metrics`),
    )?.[1];
  const [first] = await startProxy({ leasingPrefix: "leases/" });
  const [other] = await startProxy({ leasingPrefix: "leases/" });
  const read = async (client: Client): Promise<string> =>
    text((await client.kv.range({ key: bytes("leased") })).kvs[0]!.value);
  await first.kv.put({ key: bytes("leased"), value: bytes("1") });
  // Reads go to the members until the proxy has established its session.
  await until(async () => {
    await read(first);
    return (await member.client.kv.range({ key: bytes("leases/leased") })).count === 1;
  }, atIntervals);
  const before = await txnCount();
  for (let n = 0; n < 10; n++) assert.equal(await read(first), "1");
  assert.equal(await txnCount(), before);
  await other.kv.put({ key: bytes("leased"), value: bytes("2") });
  assert.equal(await read(first), "2");
  await first.kv.txn({ success: [{ requestPut: { key: bytes("leased"), value: bytes("3") } }] });
  assert.deepEqual([await read(first), await read(other)], ["3", "3"]);
  const { deleted } = await other.kv.deleteRange({
    key: bytes("lease"),
    rangeEnd: bytes("leasee"),
  });
  assert.equal(deleted, 1);
  assert.equal((await first.kv.range({ key: bytes("leased") })).count, 0);
});

/** Starts a leasing proxy, and reads `name` until the proxy owns its leasing key. */
async function leasingProxyOf(name: string) {
  const [client] = await startProxy({ leasingPrefix: "owners/" });
  const key = bytes(name);
  const read = async () => (await client.kv.range({ key })).kvs.map(({ value }) => text(value));
  await until(async () => {
    await read();
    return (await member.client.kv.range({ key: bytes(`owners/${name}`) })).count === 1;
  }, atIntervals);
  return { client, key, read };
}

test("a leasing proxy does not cache a key that got a lease after its first read", async () => {
  const { client, key, read } = await leasingProxyOf("ephemeral");
  const { id } = await client.lease.leaseGrant({ ttl: 600 });
  await client.kv.put({ key, value: bytes("1"), lease: id });
  assert.deepEqual(await read(), ["1"]);
  await member.client.lease.leaseRevoke({ id });
  assert.deepEqual(await read(), []);
});

test("a leasing proxy is not stale if a write that failed is applied later", async (t) => {
  const { client, key, read } = await leasingProxyOf("delayed");
  const { txn } = CheckedKv.prototype;
  let applyLate = async (): Promise<unknown> => assert.fail("the write was not sent");
  const delayWrite = (request: TxnRequestInit): Promise<never> => {
    applyLate = () => member.client.kv.txn(request);
    return Promise.reject(Errors.Timeout);
  };
  t.mock.method(CheckedKv.prototype, "txn", txn).mock.mockImplementationOnce(delayWrite);
  await assert.rejects(client.kv.put({ key, value: bytes("late") }), { message: /timed out/ });
  assert.deepEqual(await read(), []);
  await applyLate();
  const { kvs } = await member.client.kv.range({ key });
  assert.deepEqual(
    await read(),
    kvs.map(({ value }) => text(value)),
  );
});

test("watches, leases and reads resume after a full outage", async () => {
  const ports = await freePorts();
  const start = (): Promise<MemberProcess> =>
    MemberProcess.start(OUR_ETCD, join(root, "m2"), ports);
  let single = await start();
  const [client] = await startProxy({ endpoints: [single.endpoint] });
  const { id } = await client.lease.leaseGrant({ ttl: 60 });
  const renewals = await client.lease.leaseKeepAlive();
  const watcher = client.watcher({ key: bytes("a") });
  const change = watcher.next();
  await watcher.created;
  await single.kill();
  renewals.send({ id });
  const read = client.kv.range({ key: bytes("a") });
  const abandoned = client.kv.put({ key: bytes("b"), value: bytes("1") }, { timeoutMs: 100 });
  await assert.rejects(abandoned, { code: Code.DeadlineExceeded });
  // The proxy drops the abandoned put within 500 ms. Nothing outside the proxy shows when it has.
  await new Promise((resolve) => setTimeout(resolve, 1000));
  single = await start();
  assert.equal((await read).count, 0);
  assert.equal((await renewals.next())!.ttl, 60);
  renewals.cancel();
  await single.client.kv.put({ key: bytes("a"), value: bytes("2") });
  assert.equal(text((await change)!.events[0]!.kv!.value), "2");
  watcher.close();
  assert.equal((await single.client.kv.range({ key: bytes("b") })).count, 0);
  await single.stop();
});

test("--experimental-enable-grpc-logging logs requests and responses", async () => {
  const lines: string[] = [];
  const info = (message: string, fields?: Fields): void => {
    lines.push(`${message} ${JSON.stringify(fields)}`);
  };
  const log = { ...silentLogger, info };
  const [client] = await startProxy({ logsMessages: true, isOrdered: true, log });
  await client.kv.range({ key: bytes("logged"), serializable: true });
  await client.lease.leaseKeepAliveOnce(1n).catch(() => {});
  assert.deepEqual(
    lines.map((line) => /grpc.(\w+).content field .*"grpc.method":"(\w+)"/.exec(line)?.slice(1, 3)),
    [
      ["request", "Range"],
      ["response", "Range"],
      ["request", "LeaseKeepAlive"],
      ["response", "LeaseKeepAlive"],
    ],
  );
});

test("a namespace hides its prefix and all keys outside it", async () => {
  const [client] = await startProxy({ namespace: "tenant/" });
  await member.client.kv.put({ key: bytes("other"), value: bytes("0") });
  await client.kv.put({ key: bytes("a"), value: bytes("1") });
  const inside = await client.kv.range({ key: bytes("\0"), rangeEnd: bytes("\0") });
  assert.deepEqual(
    inside.kvs.map(({ key }) => text(key)),
    ["a"],
  );
  const { id: lease } = await client.lease.leaseGrant({ ttl: 60 });
  await member.client.kv.put({ key: bytes("another tenant's"), value: bytes("0"), lease });
  await client.kv.put({ key: bytes("own"), value: bytes("1"), lease });
  const { keys } = await client.lease.leaseTimeToLive({ id: lease, keys: true });
  assert.deepEqual(keys.map(text), ["own"]);
  const outside = await member.client.kv.range({ key: bytes("tenant/a") });
  assert.equal(text(outside.kvs[0]!.value), "1");
  await assert.rejects(client.kv.range({ key: bytes("") }), {
    message: "etcdserver: key is not provided",
  });
  // A member treats an empty watch key as "\0", which is outside the namespace.
  const watcher = client.watcher({ key: bytes("") });
  const change = watcher.next();
  await watcher.created;
  await member.client.kv.put({ key: bytes("\0"), value: bytes("outside") });
  await member.client.kv.put({ key: bytes("tenant/"), value: bytes("inside") });
  const { events } = (await change)!;
  assert.equal(text(events[0]!.kv!.value), "inside");
  watcher.close();
});

test("the proxy's client certificate must not have a common name", () => {
  const { certFile, keyFile } = new CertificateAuthority(root).issue("ann");
  const flags = ["--cert", certFile, "--key", keyFile];
  const { status, stderr } = spawnSync(OUR_ETCD, ["grpc-proxy", "start", ...flags]);
  assert.equal(`${status} ${stderr}`, `1 cert has non empty Common Name (ann): ${certFile}\n`);
});

test("a leasing prefix must not turn a client's key into a cluster setting", () => {
  const flags = ["--namespace", "q", "--experimental-leasing-prefix", "uorate"];
  const command = ["grpc-proxy", "start", "--listen-addr", "127.0.0.1:0", ...flags];
  const { status, stderr } = spawnSync(OUR_ETCD, command, { timeout: 15_000 });
  assert.match(`${status} ${stderr}`, /^1 invalid experimental-leasing-prefix .* "quorate.io\/"/);
});

test("a large response is not cached", async () => {
  const [client] = await startProxy({});
  const key = bytes("large");
  for (const letter of ["a", "b"]) {
    await member.client.kv.put({ key, value: Buffer.alloc(100_000, letter) });
    const { kvs } = await client.kv.range({ key, serializable: true });
    assert.equal(text(kvs[0]!.value).charAt(0), letter);
  }
});

test("a malformed request does not affect other requests", async () => {
  const [client, address] = await startProxy({ namespace: "tenant/" });
  const caller = dial({ endpoints: [address] });
  const malformed = {
    encode: () => Uint8Array.of(0x0a, 0x05),
    decode: (bytes: Uint8Array) => bytes,
  };
  const expected = { message: /error unmarshalling request/ };
  await assert.rejects(
    caller.unary({ ...malformed, path: Paths.KV.Range, effect: "read" }, {}),
    expected,
  );
  const watch = await caller.stream({ ...malformed, path: Paths.Watch.Watch });
  watch.send({});
  await assert.rejects(watch.next(), expected);
  caller.close();
  await client.kv.put({ key: bytes("after"), value: bytes("1") });
});

test("after a full outage, the gateway uses the first member that recovers", async () => {
  const port = await freePort();
  const options = { retryDelayMs: 3_600_000, log: silentLogger };
  const gateway = new Gateway({ ...options, endpoints: [{ url: `127.0.0.1:${port}` }] });
  const recovered = new Gateway({ ...options, endpoints: [{ url: member.endpoint }] });
  after(() => gateway.close());
  after(() => recovered.close());
  const url = `http://127.0.0.1:${await gateway.listen("127.0.0.1:0")}/health`;
  await assert.rejects(fetch(url));
  await recovered.listen(`127.0.0.1:${port}`);
  assert.equal((await fetch(url)).status, 200);
});

/** Starts a member with the user root. Authentication is not enabled yet. */
async function memberWithRoot(name: string): Promise<MemberProcess> {
  const upstream = await MemberProcess.start(OUR_ETCD, join(root, name), await freePorts());
  after(() => upstream.stop());
  await upstream.client.auth.userAdd({ name: "root", password: "words" });
  await upstream.client.auth.userGrantRole({ user: "root", role: "root" });
  return upstream;
}

test("a proxy is healthy when its members require authentication", async () => {
  const upstream = await memberWithRoot("healthy");
  await upstream.client.auth.authEnable();
  const [, address] = await startProxy({ endpoints: [upstream.endpoint] });
  await until(async () => (await fetch(`http://${address}/health`)).ok, atIntervals);
});

test("after authentication is enabled, a leasing proxy serves nothing to unauthenticated clients", async () => {
  const upstream = await memberWithRoot("leasing");
  const [client] = await startProxy({ endpoints: [upstream.endpoint], leasingPrefix: "leases/" });
  const [before, secret] = [{ key: bytes("before") }, { key: bytes("secret") }];
  await until(async () => {
    await client.kv.range(before);
    return (await upstream.client.kv.range({ key: bytes("leases/before") })).count === 1;
  }, atIntervals);
  await upstream.client.auth.authEnable();
  const { token } = await client.auth.authenticate({ name: "root", password: "words" });
  await client.kv.range(secret, { token });
  await assert.rejects(client.kv.range(secret), { message: /user name is empty/ });
  const isRejected = (): Promise<boolean> =>
    client.kv.range(before).then(
      () => false,
      () => true,
    );
  await until(isRejected, atIntervals);
});

test("a canceled watcher does not block progress notifications", async () => {
  const [client] = await startProxy({});
  const stream = await client.watch.watch({ timeoutMs: WAIT_MS });
  stream.send({ createRequest: { key: bytes("stays") } });
  stream.send({ createRequest: { key: bytes("goes") } });
  stream.send({ progressRequest: {} });
  stream.send({ cancelRequest: { watchId: 1n } });
  while ((await stream.next())!.watchId !== -1n);
  stream.cancel();
});

test("keepalives are not queued without bound while no member responds", async () => {
  const [client] = await startProxy({ endpoints: [`127.0.0.1:${await freePort()}`] });
  const stream = await client.lease.leaseKeepAlive({ timeoutMs: WAIT_MS });
  for (let n = 0; n <= 100_000; n++) stream.send({ id: 1n });
  await assert.rejects(stream.next(), { message: /too many requests/ });
});

test("an oversized token fails only its own call", async () => {
  const [client] = await startProxy({});
  const { id } = await client.lease.leaseGrant({ ttl: 60 });
  const { id: waiter } = await client.lease.leaseGrant({ ttl: 60 });
  const name = bytes("token-lock");
  const { key } = await invoke(client, Paths.Lock.Lock, { name, lease: id });
  // A write that is in flight on the shared connection until the lock is released.
  const waiting = invoke(client, Paths.Lock.Lock, { name, lease: waiter });
  for (const length of [20_000, 32_300, 32_380]) {
    await client.kv.range({ key: name }, { token: "~".repeat(length) }).catch(() => {});
  }
  await invoke(client, Paths.Lock.Unlock, { key });
  await waiting;
});

test("thousands of pipelined watch requests do not end the stream", async () => {
  const [client] = await startProxy({});
  const stream = await client.watch.watch();
  const count = 1500;
  for (let n = 0; n <= count; n++) stream.send({ createRequest: { key: bytes("burst") } });
  for (let watchId = 1n; watchId <= count; watchId++) stream.send({ cancelRequest: { watchId } });
  for (let canceled = 0; canceled < count; ) if ((await stream.next())!.canceled) canceled++;
  await client.kv.put({ key: bytes("burst"), value: bytes("1") });
  assert.equal((await stream.next())!.events.length, 1);
  stream.cancel();
});

test("a proxied watch continues after its token has become invalid", async () => {
  const upstream = await memberWithRoot("token");
  await upstream.client.auth.authEnable();
  const port = await freePort();
  const link = await LinkProxy.listen(port, Number(upstream.endpoint.split(":").at(-1)));
  const [, address] = await startProxy({ endpoints: [`127.0.0.1:${port}`] });
  const login = { username: "root", password: "words" };
  const client = new Client({ endpoints: [address], ...login });
  const direct = new Client({ endpoints: [upstream.endpoint], ...login });
  after(() => {
    for (const each of [client, direct, link]) each.close();
  });
  const watcher = client.watcher({ key: bytes("k") });
  const change = watcher.next();
  await watcher.created;
  link.fail("cut");
  // Changing the password invalidates the user's tokens.
  await direct.auth.userChangePassword({ name: "root", password: "words" });
  await direct.kv.put({ key: bytes("k"), value: bytes("1") });
  link.heal();
  assert.equal((await change)!.events.length, 1);
});

/** Calls a unary method for which `Client` has no service. */
function invoke(client: Client, path: string, request: object): Promise<Record<string, unknown>> {
  const method = METHODS.get(path)!;
  const response = client.engine.unary(
    unaryMethod(path, "write", method.request, method.response),
    request as never,
  );
  return response as Promise<Record<string, unknown>>;
}

test("by default, a namespace rejects every method of locks and elections", async () => {
  const [client] = await startProxy({ namespace: "locks/" });
  for (const path of [...Object.values(Paths.Lock), ...Object.values(Paths.Election)]) {
    const expected = { code: Code.FailedPrecondition, message: /--namespace-locks/ };
    await assert.rejects(invoke(client, path, { name: bytes("e") }), expected, path);
  }
});

test("with --namespace-locks, locks and elections stay inside the namespace", async () => {
  const [client] = await startProxy({ namespace: "locks/", hasNamespaceLocks: true });
  const outside = { key: bytes("foreign/key") };
  await member.client.kv.put({ ...outside, value: bytes("secret") });
  await assert.rejects(invoke(client, Paths.Election.Leader, { name: bytes("foreign") }), {
    message: /no leader/,
  });
  await invoke(client, Paths.Lock.Unlock, outside);
  assert.equal((await member.client.kv.range(outside)).count, 1);

  const { id: lease } = await client.lease.leaseGrant({ ttl: 60 });
  const name = bytes("e");
  const key = bytes(`e/${lease.toString(16)}`);
  const { leader } = await invoke(client, Paths.Election.Campaign, { name, lease });
  await invoke(client, Paths.Election.Proclaim, { leader, value: bytes("me") });
  assert.equal(text((await client.kv.range({ key })).kvs[0]!.value), "me");
  const { kv } = await invoke(client, Paths.Election.Leader, { name });
  assert.equal(text((kv as KeyValue).key), text(key));
  await invoke(client, Paths.Election.Resign, { leader });
  assert.equal((await client.kv.range({ key })).count, 0);
  const lock = await invoke(client, Paths.Lock.Lock, { name, lease });
  assert.equal((await client.kv.range({ key })).count, 1);
  await invoke(client, Paths.Lock.Unlock, { key: lock["key"] });
  assert.equal((await client.kv.range({ key })).count, 0);
});

test("a namespace rejects snapshots and the admin API, which cover all keys", async () => {
  const [client] = await startProxy({ namespace: "tenant/" });
  await assert.rejects(client.maintenance.snapshot().next(), { code: Code.PermissionDenied });
  for (const path of Object.values(Paths.Admin)) {
    await assert.rejects(invoke(client, path, {}), { code: Code.Unimplemented }, path);
  }
  assert.notEqual((await client.maintenance.status()).version, "");
});

test("incomplete TLS flags are an error, not a plaintext proxy", async () => {
  const { certFile, keyFile } = new CertificateAuthority(root).issue("");
  const listen = ["grpc-proxy", "start", "--listen-addr", `127.0.0.1:${await freePort()}`];
  for (const [flags, message] of [
    [["--trusted-ca-file", certFile], /KeyFile and CertFile are not presented/],
    [["--key", keyFile], /KeyFile and CertFile must both be present/],
    [["--cacert", join(root, "missing")], /ENOENT|no such file/],
  ] as const) {
    const { status, stderr } = spawnSync(OUR_ETCD, [...listen, ...flags], { timeout: 15_000 });
    assert.match(`${stderr}`, message);
    assert.equal(status, 1);
  }
});

test("the metrics port does not serve profiles", async () => {
  const metricsUrl = `http://127.0.0.1:${await freePort()}`;
  const [, address] = await startProxy({ pprof: () => plainText(200, "profile") }, metricsUrl);
  assert.equal(await fetchText(`${address}/debug/pprof/`), "profile");
  assert.equal((await fetch(`${metricsUrl}/debug/pprof/`)).status, 404);
});

test("endpoint sync does not replace TLS endpoints with plaintext ones", async () => {
  const [ports, tlsPort] = [await freePorts(), await freePort()];
  const secure = `https://127.0.0.1:${tlsPort}`;
  const plain = `http://127.0.0.1:${ports.client}`;
  const urls = ["--listen-client-urls", "--advertise-client-urls"];
  const flags = ["--auto-tls", ...urls.flatMap((flag) => [flag, `${plain},${secure}`])];
  const both = await MemberProcess.start(OUR_ETCD, join(root, "both"), ports, flags);
  after(() => both.stop());
  let synced: unknown;
  const info = (_: string, fields?: Fields): void => {
    synced ??= fields?.["endpoints"];
  };
  await startProxy({
    endpoints: [`127.0.0.1:${tlsPort}`],
    upstreamTls: { rejectUnauthorized: false },
    syncIntervalMs: 50,
    log: { ...silentLogger, info },
  });
  await until(() => synced !== undefined, atIntervals);
  assert.deepEqual(synced, [secure]);
});
