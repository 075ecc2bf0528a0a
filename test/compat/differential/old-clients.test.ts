// Compares etcd 3.4 and 3.5.1 with a cluster that was migrated from them. A response may have more
// fields than etcd's, but must not lack or change one. The exceptions below are listed in
// docs/COMPATIBILITY.md, and by `etcd validate --migration` if they can break a working client.

// @nightly because it needs several releases of etcd.

import assert from "node:assert/strict";
import { mkdtempSync } from "node:fs";
import { join } from "node:path";
import { type TestContext, test } from "node:test";
import fc from "fast-check";
import { Client } from "../../../src/client/rpc/client.ts";
import { gatewayRoutes } from "../../../src/net/gateway/gateway.ts";
import { decodeAuthRoleGetResponse } from "../../../src/wire/generated/codecs/rpc-auth.ts";
import { JsonMessageReader } from "../../../src/wire/json/message-reader.ts";
import { Code } from "../../../src/wire/status.ts";
import { type EtcdRelease, etcdBinary } from "../../../tools/stock.ts";
import { Exemptions } from "../../support/exemptions.ts";
import { OUR_ETCD } from "../../support/member-process.ts";
import { type ClusterMember, ProcessCluster } from "../../support/process-cluster.ts";
import { programPath } from "../../support/programs.ts";
import { SEED } from "../../support/seed.ts";
import { temporaryDirectory } from "../../support/temporary-directory.ts";
import { operatorOf } from "../cluster/operator.ts";
import { authCalls, USERS } from "./auth-requests.ts";
import { type JsonCall, jsonCalls } from "./json-requests.ts";
import { type Call, hasReversedRange, wellFormed } from "./requests.ts";
import { describeCall, hex } from "./responses.ts";

const CALLS = 1500;
const OPTIONS = { timeout: 600_000 };
const CLUSTER = {
  flags: ["--bcrypt-cost=4"],
  peerLinks: "direct",
  hasDefaultTimeouts: true,
} as const;
const root = temporaryDirectory("old-clients");

/** Starts a cluster, which is closed after the test. */
async function start(context: TestContext, programs: string[]): Promise<ProcessCluster> {
  const cluster = await ProcessCluster.start(mkdtempSync(join(root, "c-")), programs, CLUSTER);
  context.after(() => cluster.close());
  for (const member of cluster.members) {
    const { etcdserver } = JSON.parse((await member.probe("/version")).body);
    const decided = `"etcdcluster":"${etcdserver.slice(0, 3)}`;
    await member.untilReady(async () => (await member.probe("/version")).body.includes(decided));
  }
  return cluster;
}

async function startMigrated(context: TestContext, programs: string[]): Promise<ProcessCluster> {
  const cluster = await start(context, programs);
  await Promise.all(cluster.members.map((member) => member.stop("SIGTERM")));
  for (const member of cluster.members)
    member.start(["--auto-maintenance=off", "--auth-legacy-access=allow"], OUR_ETCD);
  await cluster.untilHealthy();
  return cluster;
}

/** Returns a single member that runs `release`, and one that was migrated from it. */
async function startPair(
  context: TestContext,
  release: EtcdRelease,
): Promise<[ClusterMember, ClusterMember]> {
  const programs = [etcdBinary(release)];
  const [stock, ours] = [await start(context, programs), await startMigrated(context, programs)];
  return [stock.members[0]!, ours.members[0]!];
}

async function enableAuth({ client: { auth } }: ClusterMember): Promise<void> {
  for (const name of USERS) await auth.userAdd({ name, password: name });
  await auth.userGrantRole({ user: "root", role: "root" });
  await auth.authEnable();
}

// The gateway.

interface HttpResult {
  readonly status: number;
  /** Parsed, if it is JSON. */
  readonly body: unknown;
}

/** These fields differ between any two members. */
const OWN_FIELDS = /^(cluster_id|member_id|raft\w+|dbSize\w*|leader|\w+URLs|hash)$/;

async function send(
  { endpoint }: ClusterMember,
  { path, body }: JsonCall,
  init: RequestInit = {},
): Promise<HttpResult> {
  const response = await fetch(`http://${endpoint}${path}`, { method: "POST", body, ...init });
  const text = await response.text();
  const withoutOwn = (name: string, value: unknown) => (OWN_FIELDS.test(name) ? "own" : value);
  return { status: response.status, body: text[0] === "{" ? JSON.parse(text, withoutOwn) : text };
}

/** Removes the fields of `value` that `model` lacks. */
function restrictTo(model: unknown, value: unknown): unknown {
  if (!(model instanceof Object && value instanceof Object)) return value;
  if (Array.isArray(value))
    return value.map((item, at) => restrictTo(Reflect.get(model, at), item));
  const shared = Object.entries(value).filter(([name]) => name in model);
  return Object.fromEntries(
    shared.map(([name, field]) => [name, restrictTo(Reflect.get(model, name), field)]),
  );
}

function assertCovers(ours: HttpResult, stock: HttpResult, what: string): void {
  // Only 3.4 has this status for FailedPrecondition.
  const expected = { ...stock, status: stock.status === 412 ? 400 : stock.status };
  // Early releases have no code for this error, which Patroni recognizes by its message.
  if (JSON.stringify(stock.body).includes("context deadline exceeded")) {
    assert.match(JSON.stringify(ours.body), /"context deadline exceeded"/, what);
  } else assert.deepEqual({ what, ours: restrictTo(stock, ours) }, { what, ours: expected });
}

/** The input that only etcd 3.4 and 3.5 accept, by our error message. */
const LAX_INPUT =
  /is already set|bytes field \w+: \[|int64 field \w+: "( \d|\d )"|unexpected token null/;

/** Returns our reason for rejecting the body, or "". */
function parseErrorOf({ path, body }: JsonCall): string {
  const reader = new JsonMessageReader(gatewayRoutes.get(path)!.request, "3.5");
  const bytes = Buffer.from(body);
  try {
    reader.push(bytes, 0, bytes.length);
    if (reader.isDone || reader.finish()) reader.takeMessage();
    return "";
  } catch (error) {
    return (error as Error).message;
  }
}

/** Matches the body, because our error can be about the first value, which old releases ignore. */
const DUPLICATE_FIELD = /("\w+":)(?:"[^"]*"|\{\}|[^{}"])*\1/;
/** An undefined sort order, which is rejected, crashes the old releases. */
const UNDEFINED_SORT = /"sort_?[oOtT]\w+":(99|-1|[5-9])/;
/** Of several mistakes in one transaction, the releases report different ones. */
const TXN_MISTAKE = /key not found|lease not found|required revision/;

for (const release of ["3.4", "3.5.1"] as const) {
  test(
    `a JSON body that etcd ${release} parses gets the same response`,
    OPTIONS,
    async (context) => {
      const [stock, ours] = await startPair(context, release);
      const exemptions = new Exemptions();
      let comparedCount = 0;
      for (const call of fc.sample(jsonCalls, { seed: SEED, numRuns: CALLS })) {
        const isListed =
          exemptions.applies("lax input", LAX_INPUT.test(parseErrorOf(call))) ||
          exemptions.applies("a duplicate field", DUPLICATE_FIELD.test(call.body)) ||
          exemptions.applies("an undefined sort order", UNDEFINED_SORT.test(call.body));
        // The old releases have no route for HashKV.
        if (isListed || call.path.endsWith("/hashkv")) continue;
        const expected = await send(stock, call);
        const text = JSON.stringify(expected.body);
        if (expected.status === 400 && !text.includes("etcdserver: ")) continue;
        const actual = await send(ours, call);
        const isMistake = [text, JSON.stringify(actual.body)].every((body) =>
          TXN_MISTAKE.test(body),
        );
        const isTxn = call.path.endsWith("/txn");
        if (exemptions.applies("a transaction with mistakes", isTxn && isMistake)) continue;
        assertCovers(actual, expected, `${call.path} ${call.body}`);
        comparedCount++;
      }
      context.diagnostic(`${exemptions}`);
      assert.ok(comparedCount > CALLS / 3, `only ${comparedCount} responses were compared`);
    },
  );

  test(
    `paths, errors and requests without a login are served as by etcd ${release}`,
    OPTIONS,
    async (context) => {
      const [stock, ours] = await startPair(context, release);
      const compare = async (path: string, request: unknown, init?: RequestInit): Promise<void> => {
        const call = { path, body: JSON.stringify(request) };
        const what = `${path} ${call.body} ${JSON.stringify(init)}`;
        assertCovers(await send(ours, call, init), await send(stock, call, init), what);
      };
      const key = "YQ==";
      await compare("/v3/kv/put", { key: `${key}\n`, value: `${"A".repeat(76)}\r\n${key}\r\n` });
      for (const path of ["/v3", "/v3beta", "/v3alpha", "/v3/nosuch"]) {
        await compare(`${path}/kv/range`, { key });
      }
      for (const path of ["/v3/kv/range", "/health", "/v2/keys", "/v2/members", "/"]) {
        await compare(path, undefined, { method: "GET" });
      }
      await compare("/v3/lease/grant", { ID: 5, TTL: 600 });
      const failing = {
        "kv/put": { key, lease: 7 },
        "kv/compaction": { revision: 99 },
        "lease/grant": { ID: 5, TTL: 600 },
        "lease/revoke": { ID: 7 },
        "auth/authenticate": { name: "ann", password: "wrong" },
        "auth/user/get": { name: "nobody" },
        "cluster/member/remove": { ID: 1 },
        "lock/lock": { name: key, lease: 7 },
        "election/leader": { name: key },
      };
      for (const [path, request] of Object.entries(failing)) await compare(`/v3/${path}`, request);
      await compare("/v3/lease/leases", null);

      const { validate } = operatorOf(stock, { ETCDCTL_USER: "root:root" });
      for (const member of [stock, ours]) await enableAuth(member);
      for (const headers of [{}, { authorization: "abcdefghijklmnop.2" }]) {
        await compare("/v3/kv/range", { key }, { headers });
        for (const ID of [5, 7]) await compare("/v3/lease/keepalive", { ID }, { headers });
        for (const path of ["/v3/cluster/member/list", "/v3/maintenance/status"]) {
          assert.equal((await send(ours, { path, body: "{}" }, { headers })).status, 200, path);
        }
      }
      const report = await validate("--migration", "--auth-legacy-access=allow");
      assert.match(report, /^0 READY.*negative revision.*bytes as an array.*root role/s);
      assert.equal(report.includes("412"), release === "3.4", report);
    },
  );

  test(`a gRPC call gets the same response as from etcd ${release}`, OPTIONS, (context) =>
    compareGrpcCalls(context, release),
  );
}

test("the comparison detects a mutant that authorizes no reads", OPTIONS, async (context) => {
  const asRoot = (user: string, { path }: Call) => (path.endsWith("/Range") ? "root" : user);
  await assert.rejects(compareGrpcCalls(context, "3.5.1", asRoot), /\/Range/);
});

/** `ourUserOf` lets a mutant choose as whom our member gets a call. */
async function compareGrpcCalls(
  context: TestContext,
  release: EtcdRelease,
  ourUserOf = (user: string, _call: Call): string => user,
): Promise<void> {
  const pair = await startPair(context, release);
  for (const member of pair) await enableAuth(member);
  const connect = (username: string): Client[] =>
    pair.map(({ endpoint }) => {
      const client = new Client({ endpoints: [endpoint], username, password: username });
      context.after(() => client.close());
      return client;
    });
  const clients = new Map<string, Client[]>(USERS.map((name) => [name, connect(name)]));
  const steps = fc.oneof(
    { weight: 1, arbitrary: fc.tuple(fc.constant("root"), authCalls) },
    { weight: 3, arbitrary: fc.tuple(fc.constantFrom(...USERS), wellFormed) },
  );
  const exemptions = new Exemptions();
  const isDenied = (response: string): boolean => response.includes("permission denied");
  for (const [user, call] of fc.sample(steps, { seed: SEED, numRuns: CALLS })) {
    const { path, message } = call;
    const isRootRole = path.endsWith("/RoleGet") && Buffer.from(message).includes("root");
    const hasGrown = isRootRole || /\/(HashKV|Alarm|AuthStatus)$/.test(path);
    if (exemptions.applies("the response has new fields or entries", hasGrown)) continue;
    // Only one member might permit a reversed range. In a transaction, their data would then
    // differ.
    const isReversed = user !== "root" && hasReversedRange(call);
    if (exemptions.applies("a reversed range in a Txn", isReversed && path.endsWith("/Txn")))
      continue;
    const actual = await describeCall(clients.get(ourUserOf(user, call))![1]!.engine, call);
    // The old releases lack these checks, and would execute the request.
    const isInvalid = /invalid sort option|invalid auth management/.test(actual);
    if (exemptions.applies("a new validation", isInvalid)) continue;
    const hasNewPermissions = /\/(Txn|Compact|LeaseLeases|LeaseTimeToLive)$/.test(path);
    if (exemptions.applies("a new permission", hasNewPermissions && isDenied(actual))) continue;
    const expected = await describeCall(clients.get(user)![0]!.engine, call);
    const isDeniedByOne = isDenied(expected) !== isDenied(actual);
    if (exemptions.applies("permission for a reversed range", isReversed && isDeniedByOne))
      continue;
    const isMistake =
      path.endsWith("/Txn") && [expected, actual].every((text) => TXN_MISTAKE.test(text));
    if (exemptions.applies("a transaction with mistakes", isMistake)) continue;
    const normalize = path.endsWith("/RoleGet") ? sortPermissions : String;
    assert.equal(normalize(actual), normalize(expected), `${user}: ${path} ${hex(message)}`);
  }
  context.diagnostic(`${exemptions}`);
}

test(
  "a learner, and a member without a quorum, fail as in etcd 3.5.1",
  OPTIONS,
  async (context) => {
    const etcd = etcdBinary("3.5.1");
    const observe = async (cluster: ProcessCluster, program: string): Promise<HttpResult[]> => {
      const { client } = await cluster.add(program, { isLearner: true });
      const key = Buffer.from("a");
      await assert.rejects(client.kv.range({ key }), { code: Code.Unavailable });
      await assert.rejects(client.kv.put({ key }), { code: Code.Unavailable });
      const [survivor, other, learner] = cluster.members;
      const sendAll = (member: ClusterMember, init?: RequestInit): Promise<HttpResult>[] =>
        ["kv/range", "kv/put", "lease/grant", "lease/keepalive"].map((path) =>
          send(member, { path: `/v3/${path}`, body: '{"key":"YQ==","ID":7}' }, init),
        );
      const fromLearner = await Promise.all(sendAll(learner!));
      await other!.stop();
      await survivor!.untilReady(async () => (await survivor!.status()).leader === 0n);
      const requireLeader = { headers: { "grpc-metadata-hasleader": "true" } };
      const fromSurvivor = [...sendAll(survivor!), ...sendAll(survivor!, requireLeader)];
      return [...fromLearner, ...(await Promise.all(fromSurvivor))];
    };
    const [expected, actual] = await Promise.all([
      observe(await start(context, [etcd, etcd]), etcd),
      observe(await startMigrated(context, [etcd, etcd]), OUR_ETCD),
    ]);
    for (const [at, result] of expected.entries()) assertCovers(actual[at]!, result, `call ${at}`);
  },
);

test("a cluster still serves old clients after a restore", OPTIONS, async (context) => {
  const [member] = (await startMigrated(context, [etcdBinary("3.5.1")])).members;
  const snapshotPath = `${member!.config.dataDir}.db`;
  assert.match(await operatorOf(member!).ctl(`snapshot save ${snapshotPath}`), /^0 /);
  const restored = await ProcessCluster.create(mkdtempSync(join(root, "c-")), [OUR_ETCD], CLUSTER);
  context.after(() => restored.close());
  await restored.restore(programPath("etcdutl"), snapshotPath);
  restored.members[0]!.start();
  await restored.untilHealthy();
  const { body } = await send(restored.members[0]!, { path: "/v3/kv/put", body: "{}" });
  assert.equal(Reflect.get(body as object, "error"), "etcdserver: key is not provided");
});

/** Permissions with the same key have no defined order, because etcd's sort is not stable. */
function sortPermissions(description: string): string {
  return description.replace(/(?<=^revision \d+: )\w+$/, (response) =>
    decodeAuthRoleGetResponse(Buffer.from(response, "hex"))
      .perm.map(({ permType, key, rangeEnd }) => `${hex(key)}-${hex(rangeEnd)}:${permType}`)
      .sort()
      .join(" "),
  );
}
