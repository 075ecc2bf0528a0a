// Five incidents in which etcd's Go client misbehaves on a healthy cluster with authentication. The
// operator's etcdctl knows only a member that none of the clients uses.

import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { after, type TestContext, test } from "node:test";
import { promisify } from "node:util";
import { bytes } from "../../src/client/rpc/bytes.ts";
import { OUR_ETCD } from "../support/member-process.ts";
import { ProcessCluster } from "../support/process-cluster.ts";
import { programPath } from "../support/programs.ts";
import { atIntervals, until } from "../support/until.ts";
import { GoProgram, goProgram } from "./go-program.ts";

const TIME = String.raw`\d{4}-\S+Z`;
const WINDOW = String.raw`(?:${TIME} ±\w+|before ${TIME})`;

const directory = mkdtempSync(join(tmpdir(), "quorate-incidents-"));
const program = goProgram();
const cluster = await ProcessCluster.start(directory, [OUR_ETCD, OUR_ETCD, OUR_ETCD], {
  flags: ["--bcrypt-cost=4", "--unsafe-no-fsync"],
  hasDefaultTimeouts: true,
});
after(async () => {
  await cluster.close();
  rmSync(directory, { recursive: true, force: true });
});

const { auth } = cluster.members[0]!.client;
await auth.roleAdd({ name: "app" });
await auth.roleGrantPermission({
  name: "app",
  perm: { permType: 2, key: bytes("/"), rangeEnd: bytes("0") },
});
for (const name of ["root", "hung", "next", "quiet", "leaker", "old", "new", "shop"]) {
  await auth.userAdd({ name, password: "words" });
  await auth.userGrantRole({ user: name, role: name === "root" ? "root" : "app" });
}
await auth.authEnable();

async function etcdctl(command: string, user = "root", member = 0): Promise<string> {
  const flags = [`--endpoints=${cluster.endpoints[member]}`, `--user=${user}:words`];
  return (await promisify(execFile)(programPath("etcdctl"), [...flags, ...command.split(" ")]))
    .stdout;
}

/** Returns the command's output once the incident has developed far enough for it to match. */
async function untilShown(command: string, pattern: RegExp): Promise<string> {
  let out = "";
  const isShown = async (): Promise<boolean> => {
    out = await etcdctl(command);
    return pattern.test(out);
  };
  await until(isShown, atIntervals).catch((error) => assert.fail(`${error}\n${out}`));
  return out;
}

async function startClient(t: TestContext, user: string, member: 1 | 2, ttlSeconds = 60) {
  const client = await GoProgram.start(
    program,
    cluster.endpoints[member]!,
    ttlSeconds,
    `${user}:words`,
  );
  t.after(() => client.kill());
  return client;
}

test("a hung job keeps renewing its lock", async (t) => {
  const [hung, next] = [await startClient(t, "hung", 1), await startClient(t, "next", 2)];
  await hung.request("lock /jobs/report");
  next.send("lock /jobs/report");
  const out = await untilShown("lease inspect /jobs/report", /waiter 1 .*\w{16} +\d+s ago/);
  t.diagnostic(out);
  for (const [state, { lease }, user] of [
    ["holder", hung, "hung"],
    ["waiter 1", next, "next"],
  ] as const) {
    const client = `address=127.0.0.1 user=${user} agent=grpc-go`;
    assert.match(
      out,
      new RegExp(`/jobs/report +${state} +${WINDOW} +0*${lease} +\\d+s ago +${client}`),
    );
  }
  for (const command of ["lease inspect", "top"])
    await assert.rejects(etcdctl(command, "next"), /permission denied/);
});

test("an application goes quiet, and its lease expires", async (t) => {
  const quiet = await startClient(t, "quiet", 1, /* ttlSeconds */ 3);
  await quiet.request("campaign /service/main pg1");
  await untilShown("lease inspect /service/", /holder .*\w{16} +\d+s ago/);
  quiet.freeze();
  await untilShown("lease inspect /service/", /Expired leases.*: 1/);
  // Only the member that served the client can name it, and it may apply the expiry a few
  // milliseconds after the leader. A linearizable read makes that member catch up first.
  await etcdctl("get /service/", "quiet", /* member */ 1);
  const out = await etcdctl("lease inspect /service/");
  t.diagnostic(out);
  const row = `${quiet.lease} +3s +(${TIME}) +\\d+ +(${TIME}) +address=\\S+ user=quiet .* 1: /service/main/`;
  const [, expired, renewed] = new RegExp(row).exec(out) ?? assert.fail(out);
  assert.ok(Date.parse(expired!) - Date.parse(renewed!) >= 2000, out);
});

test("a client leaks watches, and then stops reading them", async (t) => {
  const [leaker, writer] = [await startClient(t, "leaker", 1), await startClient(t, "shop", 2)];
  await leaker.request("watch /config/ 200");
  assert.match(await etcdctl("top"), / 1 +200 +- +leaker /);
  leaker.freeze();
  await writer.request("put /config/ 20 10000");
  // The size of the queue depends on how much the client's flow control window has admitted.
  t.diagnostic(await untilShown("top", / 200 +\d+s, [\d.]+ [kM]B, \d+ revisions +leaker /));
});

test("a new client floods a member that has seen more clients than it tracks", async (t) => {
  const post = async (path: string, body: object, headers = {}) => {
    const url = `http://127.0.0.1:${cluster.members[1]!.config.clientPort}/v3/${path}`;
    const response = await fetch(url, { method: "POST", body: JSON.stringify(body), headers });
    assert.equal(response.status, 200);
    return (await response.json()) as { token: string };
  };
  const { token } = await post("auth/authenticate", { name: "shop", password: "words" });
  for (let pod = 0; pod < 260; pod++) {
    await post(
      "kv/put",
      { key: btoa("/state") },
      { authorization: token, "user-agent": `pod-${pod}` },
    );
  }
  const old = await startClient(t, "old", 1);
  await old.request("put /state/ 20 1");
  await old.kill();
  await (await startClient(t, "new", 1)).request("flood /counter");
  const out = await etcdctl("top");
  assert.match(out, /^WRITES\/S .*\n[1-9].* new /m);
  assert.doesNotMatch(out, / old | pod-100 /);
});

test("a prefix is deleted, and the printed command restores it", async (t) => {
  const shop = await startClient(t, "shop", 2);
  await shop.request("put /shop/ 30 1");
  const [, , revision] = (await shop.request("delete /shop/")).split(" ");
  await shop.request("put /shop/later 2 1");
  const out = await etcdctl("history --prefix /shop/ --limit 5");
  t.diagnostic(out);
  assert.match(out, new RegExp(`^${revision} +${WINDOW} +0 +30 +/shop/0$`, "m"));
  await etcdctl(`${/etcdctl (revert .*)/.exec(out)![1]} --yes`);
  assert.match(await etcdctl("get --prefix /shop/ --count-only -w fields"), /"Count" : 32/);
});
