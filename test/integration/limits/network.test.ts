// Shrinks the limits of the code that the simulator replaces or leaves out: HTTP/2, TLS, the JSON
// gateway, the peer transport, the real disk, the clients and the command lines. Three members and
// their clients run in this process and use real sockets, and every way of reading the data must
// return what was written.

import assert from "node:assert/strict";
import { once } from "node:events";
import { request } from "node:https";
import { join } from "node:path";
import { json } from "node:stream/consumers";
import { type TestContext, test } from "node:test";
import { inspect } from "node:util";
import { bytes, text } from "../../../src/client/rpc/bytes.ts";
import { Client } from "../../../src/client/rpc/client.ts";
import { runEtcdutl } from "../../../src/cmd/etcdutl/root.ts";
import { startEtcd } from "../../../src/embed/start-etcd.ts";
import { NodeClock } from "../../../src/io/node-clock.ts";
import { NodeDisk } from "../../../src/io/node-disk.ts";
import { setProgrammingErrorHandler } from "../../../src/io/task.ts";
import { EventType, type KeyValue } from "../../../src/wire/generated/messages/kv.ts";
import { SimRandom } from "../../simulation/sim-random.ts";
import { MemoryConsole } from "../../support/fake-etcdctl.ts";
import { type LimitValues, setLimits } from "../../support/limits.ts";
import { runLive } from "../../support/live-etcdctl.ts";
import { CertificateAuthority } from "../../support/net/authority.ts";
import { IS_FULL, scaled } from "../../support/scale.ts";
import { SEED } from "../../support/seed.ts";
import { temporaryDirectory } from "../../support/temporary-directory.ts";

const SEEDS = Number(process.env["SIM_SEEDS"] ?? scaled(2, 50));
const FIRST_SEED = Number(process.env["SIM_FROM"] ?? (IS_FULL ? SEED : 1));
const PASSWORD = "secret";
const WRITERS = 3;
const REPORTED_EVENTS = 60;
const ALL = { key: bytes("/"), rangeEnd: bytes("0") };
/** These limits reject or drop requests, so only `overload` shrinks them. */
const REAL_LIMITS: LimitValues = {
  MAX_INCOMING_CONNECTIONS: undefined,
  QUEUED_BYTES_SOFT_LIMIT: undefined,
  "call-engine.ts:MAX_ATTEMPTS": undefined,
  MAX_APPLY_BACKLOG: undefined,
  MAX_PRIORITY_BACKLOG: undefined,
  "memory-plan.ts:MAX_UNCOMMITTED_BYTES": undefined,
  MAX_WAITING_WRITES: undefined,
  MAX_HELD_PROPOSALS: undefined,
  MAX_POSTPONED_BYTES: undefined,
  "stream-writer.ts:MAX_QUEUED_MESSAGES": undefined,
  "stream-writer.ts:MAX_QUEUED_BYTES": undefined,
  "forwarding.ts:MAX_QUEUED": undefined,
  "passwords.ts:MAX_QUEUED_JOBS": undefined,
};
/** A full send queue drops heartbeats too, so an overload can cause an election. */
const OVERLOAD_ERRORS =
  /too many requests|request timed out|proposal dropped|no leader|leader changed/;
/** Each of these steps waits for the real disk, so steps of a few bytes would take minutes. */
const DISK_STEP_LIMITS: LimitValues = {
  "store.ts:TRUNCATE_STEP_BYTES": 4096,
  "backend-snapshot.ts:CHUNK_BYTES": 1024,
  "backend-snapshot.ts:LARGE_CHUNK_BYTES": 8192,
};

type Contents = Map<string, string>;

const contentsOf = (kvs: readonly KeyValue[]): Contents =>
  new Map(kvs.map(({ key, value }) => [text(key), text(value)]));

for (let seed = FIRST_SEED; seed < FIRST_SEED + SEEDS; seed++) {
  test(`all interfaces agree under small limits (SIM_FROM=${seed})`, { timeout: 120_000 }, (t) => {
    const events: string[] = [];
    // An RPC error has no stack, so only the members' logs can show what was slow, and why.
    return run(t, seed, events).catch((cause: unknown) => {
      throw new Error(events.slice(-REPORTED_EVENTS).join("\n"), { cause });
    });
  });
  test(`overload loses no acknowledged write (SIM_FROM=${seed})`, { timeout: 120_000 }, (t) =>
    overload(t, seed),
  );
}

/** Sends more concurrent requests than the queues hold. They may fail, but only as overloaded. */
async function overload(t: TestContext, seed: number): Promise<void> {
  const ids = [...setLimits({ seed }).keys()];
  const only = ids.filter((id) => Object.keys(REAL_LIMITS).some((key) => id.endsWith(key)));
  setLimits();
  const errors: unknown[] = [];
  setProgrammingErrorHandler((error) => errors.push(error));
  const cluster = await startEtcd({ members: 3, flags: ["--bcrypt-cost=4"] });
  const clients = cluster.endpoints.map((endpoint) => new Client({ endpoints: [endpoint] }));
  t.after(async () => {
    for (const client of clients) client.close();
    await cluster.stop();
    assert.deepEqual(errors, []);
  });
  const { id } = await clients[0]!.lease.leaseGrant({ ttl: 600 });

  // No data structure is sized by these limits, so they can change while the members run.
  setLimits({ seed, only });
  const acknowledged: string[] = [];
  const requests = Array.from({ length: 60 }, (_, at) => {
    const { kv, lease, auth } = clients[at % clients.length]!;
    const key = `/${at}`;
    return [
      kv.put({ key: bytes(key), value: new Uint8Array(2000) }).then(() => acknowledged.push(key)),
      lease.leaseTimeToLive({ id }),
      auth.userAdd({ name: key, password: PASSWORD }),
    ];
  });
  const results = await Promise.allSettled(requests.flat());
  setLimits();
  const failures = results.flatMap((one) => (one.status === "rejected" ? one.reason.message : []));
  t.diagnostic(`${failures.length} requests failed: ${[...new Set(failures)].join("; ")}`);
  for (const message of failures) assert.match(message, OVERLOAD_ERRORS);
  for (const { kv } of clients) {
    // An election may still be in progress.
    await kv.put({ key: bytes("/after") }, { idempotent: true });
    const stored = contentsOf((await kv.range(ALL)).kvs);
    for (const key of acknowledged) assert.ok(stored.has(key), `${key} is lost`);
  }
}

/** Adds the members' warnings and Raft events to `events`. */
async function run(t: TestContext, seed: number, events: string[]): Promise<void> {
  setLimits({ seed, values: { ...REAL_LIMITS, ...DISK_STEP_LIMITS } });
  const errors: unknown[] = [];
  setProgrammingErrorHandler((error) => errors.push(error));
  const random = new SimRandom(seed);
  const directory = temporaryDirectory("limits", t);
  const ca = new CertificateAuthority(directory);
  const { certFile, keyFile } = ca.issue("server");
  const cluster = await startEtcd({
    members: 3,
    flags: [
      `--cert-file=${certFile}`,
      `--key-file=${keyFile}`,
      "--heartbeat-interval=100",
      "--election-timeout=2000",
      // If the host's disk stalls, an election or the request timeout fails the writes in flight.
      "--unsafe-no-fsync",
      "--bcrypt-cost=4",
      "--snapshot-count=10",
      `--snapshot-catchup-entries=${random.pick([2, 5000])}`,
    ],
    log(line) {
      if (/error|panic|fatal/.test(line.level)) errors.push(line);
      if (line.level !== "warn" && line.logger !== "raft") return;
      const fields = inspect(line.fields, { breakLength: Infinity });
      events.push(`${Math.round(performance.now())} ms: ${line.message} ${fields}`);
    },
  });
  const clients = cluster.endpoints.map(
    (endpoint) =>
      new Client({
        endpoints: [endpoint],
        tls: { ca: ca.cert },
        username: "app",
        password: PASSWORD,
        // A login waits for its member to catch up, which is slow under small limits.
        dialTimeoutMs: 60_000,
      }),
  );
  t.after(async () => {
    for (const client of clients) client.close();
    await cluster.stop();
    assert.deepEqual(errors, []);
  });

  const connection = [`--endpoints=${cluster.endpoints[0]}`, `--cacert=${ca.certFile}`];
  const ctl = (...words: string[]) => etcdctl([...connection, "--command-timeout=60s", ...words]);
  for (const name of ["root", "app"]) {
    await ctl("user", "add", `${name}:${PASSWORD}`);
    await ctl("role", "add", name);
    await ctl("user", "grant-role", name, name);
  }
  await ctl("role", "grant-permission", "app", "read", "/", "--prefix");
  for (let writer = 0; writer < WRITERS; writer++) {
    await ctl("role", "grant-permission", "app", "readwrite", `/${writer}/`, "--prefix");
  }
  await ctl("auth", "enable");
  connection.push(`--user=root:${PASSWORD}`);

  const expected: Contents = new Map();
  const mirrors = [mirror(clients[0]!), mirror(clients[0]!), mirror(clients[1]!)];
  await write(clients[0]!, expected, random);
  const checkpoint = await clients[0]!.kv.range(ALL);
  // The third member catches up from the log or from a snapshot.
  await cluster.members[2]!.stop();
  await write(clients[1]!, expected, random);
  await cluster.members[2]!.start();
  const { revision } = (await clients[1]!.kv.range(ALL)).header!;
  mirrors.push(mirror(clients[1]!));

  for (const [at, { kv }] of clients.entries()) {
    const responses = await Promise.all([kv.range(ALL), kv.range(ALL), kv.rangeStreamed(ALL)]);
    for (const { kvs } of responses) assert.deepEqual(contentsOf(kvs), expected);
    assert.deepEqual(await readFromGateway(cluster.endpoints[at]!, ca), expected);
  }
  for (const contentsAt of mirrors) assert.deepEqual(await contentsAt(revision), expected);

  const sorted = await ctl("get", "/", "--prefix", "--sort-by=VALUE", "--print-value-only");
  assert.deepEqual(sorted.trimEnd().split("\n"), [...expected.values()].sort());
  await ctl("du");
  // A revert does not write keys that have a lease.
  const { lease } = clients[0]!;
  for (const { id } of (await lease.leaseLeases()).leases) await lease.leaseRevoke({ id });
  const target = `--to-revision=${checkpoint.header!.revision}`;
  await ctl("revert", "/", target, "--detach-expired-leases", "--yes");
  await ctl("compact", `${revision}`, "--physical");
  await ctl("defrag");
  const snapshot = join(directory, "snapshot.db");
  const restored = join(directory, "restored");
  await ctl("snapshot", "save", snapshot);
  assert.deepEqual(contentsOf((await clients[0]!.kv.range(ALL)).kvs), contentsOf(checkpoint.kvs));
  await etcdutl("snapshot", "restore", snapshot, `--data-dir=${restored}`);
  await etcdutl("defrag", `--data-dir=${restored}`);
  await etcdutl("doctor", restored);
  const [live] = JSON.parse(await ctl("endpoint", "hashkv", "-w=json"));
  const offline = JSON.parse(await etcdutl("hashkv", join(restored, "member/snap/db"), "-w=json"));
  assert.equal(offline.hash, live.HashKV.hash);
}

/** Runs concurrent writers, each under its own prefix and with its own lease. */
async function write({ kv, lease }: Client, expected: Contents, random: SimRandom): Promise<void> {
  const writers = Array.from({ length: WRITERS }, async (_, writer) => {
    const { id } = await lease.leaseGrant({ ttl: 600 });
    const attached = new Set<string>();
    for (let count = 0; count < 20; count++) {
      const key = `/${writer}/${random.below(5)}/${random.below(5)}/key`;
      if (random.oneIn(5)) {
        await kv.deleteRange({ key: bytes(key), prevKv: true });
        expected.delete(key);
        attached.delete(key);
        continue;
      }
      const lengthBytes = 1 + random.below(random.pick([10, 10, 300, 300, 3000, 40_000]));
      const value = Buffer.from(random.bytes(lengthBytes)).toString("hex");
      await kv.put({ key: bytes(key), value: bytes(value), lease: id, prevKv: true });
      expected.set(key, value);
      attached.add(key);
    }
    await lease.leaseKeepAliveOnce(id);
    const { keys } = await lease.leaseTimeToLive({ id, keys: true });
    assert.deepEqual(new Set(keys.map(text)), attached);
  });
  await Promise.all(writers);
}

/** Watches the whole history. The watcher is not read until the returned function is called. */
function mirror(client: Client): (revision: number) => Promise<Contents> {
  const watcher = client.watcher({ ...ALL, startRevision: 1, prevKv: true });
  return async (revision) => {
    const contents: Contents = new Map();
    for await (const { events } of watcher) {
      for (const { type, kv, prevKv } of events) {
        const key = text(kv!.key);
        assert.equal(prevKv && text(prevKv.value), contents.get(key));
        if (type === EventType.DELETE) contents.delete(key);
        else contents.set(key, text(kv!.value));
      }
      if (events.at(-1)?.kv?.modRevision === revision) break;
    }
    return contents;
  };
}

async function readFromGateway(endpoint: string, ca: CertificateAuthority): Promise<Contents> {
  const post = async <Result>(path: string, body: object, headers = {}): Promise<Result> => {
    const call = request(endpoint + path, { method: "POST", ca: ca.cert, agent: false, headers });
    const [response] = await once(call.end(JSON.stringify(body)), "response");
    const result = await json(response);
    assert.equal(response.statusCode, 200, JSON.stringify(result));
    return result as Result;
  };
  const login = { name: "root", password: PASSWORD };
  const { token } = await post<{ token: string }>("/v3/auth/authenticate", login);
  const range = { key: btoa("/"), range_end: btoa("0") };
  const { kvs } = await post<{ kvs: { key: string; value: string }[] }>("/v3/kv/range", range, {
    authorization: token,
  });
  return new Map(kvs.map(({ key, value }) => [atob(key), atob(value)]));
}

async function etcdctl(words: readonly string[]): Promise<string> {
  const { code, out, err } = await runLive(words);
  assert.equal(code, 0, `${words.join(" ")}: ${err}`);
  return out;
}

async function etcdutl(...words: string[]): Promise<string> {
  const console = new MemoryConsole();
  const code = await runEtcdutl(words, { console, disk: new NodeDisk(), clock: new NodeClock() });
  assert.equal(code, 0, `${words.join(" ")}: ${console.output}${console.errors}`);
  return console.output.toString();
}
