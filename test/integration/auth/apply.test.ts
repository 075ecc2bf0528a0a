// `etcdctl apply` and `etcdctl auth export` against a real member.

import assert from "node:assert/strict";
import { generateKeyPairSync } from "node:crypto";
import { mkdtempSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { type TestContext, test } from "node:test";
import { bytes } from "../../../src/client/rpc/bytes.ts";
import { Client } from "../../../src/client/rpc/client.ts";
import { AccessCluster, CHEAP_BCRYPT } from "../../support/access-cluster.ts";
import { ENVIRONMENT } from "../../support/access-files.ts";
import { runLive } from "../../support/live-etcdctl.ts";
import { MemberProcess, OUR_ETCD } from "../../support/member-process.ts";
import { CertificateAuthority } from "../../support/net/authority.ts";
import { freePort, freePorts } from "../../support/ports.ts";
import { temporaryDirectory } from "../../support/temporary-directory.ts";

const directory = temporaryDirectory("apply");
const ROOT = "users:\n  root: { password-env: secret-root, roles: [root] }\n";
const ENABLED = `authentication: true\n${ROOT}`;

async function start(t: TestContext, ...flags: string[]) {
  const dataDir = join(mkdtempSync(join(directory, "m-")), "data");
  const member = await MemberProcess.start(OUR_ETCD, dataDir, await freePorts(), [
    CHEAP_BCRYPT,
    ...flags,
  ]);
  const cluster = new AccessCluster([member.endpoint]);
  t.after(() => Promise.all([cluster.client.close(), member.stop()]));
  const applied = async (text: string, ...words: string[]) => {
    const result = await cluster.apply(text, words);
    assert.equal(result.code, 0, result.err);
    return result;
  };
  const rejected = async (text: string, reason: RegExp, ...words: string[]) => {
    const { code, err, writes } = await cluster.apply(text, words);
    assert.match(err, reason);
    assert.deepEqual([code, writes], [1, 0]);
  };
  return { member, cluster, applied, rejected };
}

test("after each of a sequence of random files, the state equals the file", async (t) => {
  const { cluster } = await start(t);
  await cluster.checkRandomFiles({ hasQuotas: true, count: 15 });
});

test("apply continues when each of its steps invalidates its JWT", async (t) => {
  const { privateKey } = generateKeyPairSync("ec", { namedCurve: "P-256" });
  const path = join(directory, "jwt.key");
  writeFileSync(path, privateKey.export({ type: "sec1", format: "pem" }));
  const { cluster } = await start(t, `--auth-token=jwt,priv-key=${path},sign-method=ES256`);
  await cluster.checkRandomFiles({ hasQuotas: true, count: 6 });
});

test("passwords are checked by logging in only if the receipt cannot vouch for them", async (t) => {
  const { cluster, applied } = await start(t);
  const file = `${ENABLED}  a: { password-env: secret-1 }\n  b: { no-password: true }\n`;
  await applied(file);
  assert.equal((await applied(file)).logins, 0);
  const larger = `${file}  c: { password-env: secret-1 }\n`;
  assert.equal((await applied(larger)).logins, 0);

  await cluster.client.auth.roleAdd({ name: "unrelated" });
  const dry = await applied(larger, "--dry-run");
  assert.deepEqual([dry.logins, dry.writes], [3, 0]);
  assert.match((await applied(larger)).out, /No changes. Saved a receipt/);
  const again = await applied(larger);
  assert.deepEqual([again.logins, again.writes], [0, 0]);

  await cluster.client.auth.userChangePassword({ name: "a", password: "other" });
  assert.match((await applied(larger)).out, /1 change\n {2}set the password of user "a"\n/);
  const certificateOnly = `${ENABLED}  a: { no-password: true }\n`;
  await applied(certificateOnly);
  for (const password of ["secret-1", ""])
    assert.equal(await cluster.canLogIn("a", password), false);
  assert.equal((await applied(certificateOnly)).writes, 0);
});

test("a password that changes during a run makes the receipt invalid", async (t) => {
  const { cluster, applied } = await start(t);
  const file = `${ENABLED}  a: { password-env: secret-1 }\n`;
  await applied(file);
  let count = 0;
  await cluster.apply(`${file}roles: { r: [] }`, [], async () => {
    if (count++ === 0)
      await cluster.client.auth.userChangePassword({ name: "a", password: "other" });
  });
  assert.match((await applied(file)).out, /set the password of user "a"/);
});

test("enabling authentication gives root its password, even if it had none", async (t) => {
  const { cluster, applied } = await start(t);
  await cluster.client.auth.userAdd({ name: "root", options: { noPassword: true } });
  assert.match((await applied(ENABLED)).out, /cannot be compared while authentication is off/);
  assert.equal(await cluster.canLogIn("root", "secret-root"), true);
});

test("a plan that would lock out root or the caller changes nothing", async (t) => {
  const { cluster, applied, rejected } = await start(t);
  await rejected(
    "authentication: true",
    /lock out root, because that user would not have the role/,
  );
  await rejected(ENABLED, /you gave no credentials/, "--user=");
  await rejected(ENABLED, /password that you gave is not the file's/, "--user=root:other");
  await rejected(ENABLED, /lock out you \("admin"\)/, "--user=admin:other");
  const passwordless =
    "authentication: true\nusers: { root: { no-password: true, roles: [root] } }";
  await rejected(passwordless, /lock out root, because it would have no password/);
  await applied(ROOT);
  await rejected("authentication: true", /cannot be checked while authentication is off/);

  await applied(
    `${ENABLED}  admin: { password-env: secret-1, roles: [root] }\n  app: { password-env: secret-1 }`,
  );
  const asAdmin = "--user=admin:secret-1";
  await rejected(ENABLED, /lock out you \("admin"\)/, asAdmin, "--prune");
  await rejected("users: { admin: { roles: [] } }", /lock out you \("admin"\)/, asAdmin);
  await rejected("users: { root: { roles: [] } }", /lock out root/, asAdmin);
  await rejected(passwordless, /lock out root, because it would have no password/, asAdmin);
  await rejected("users: { new: {} }", /line 1: user "new" does not exist, so it needs/);
  await rejected(ENABLED, /apply needs the root role/, "--user=app:secret-1");
  const { token } = await cluster.client.auth.authenticate({ name: "admin", password: "secret-1" });
  await rejected(
    "roles: { r: [] }",
    /token does not name its user/,
    "--user=",
    `--auth-jwt-token=${token}`,
  );

  const rotated = "users: { admin: { password-env: secret-2, roles: [root] } }";
  assert.match((await applied(rotated, asAdmin)).out, /Your own password has changed/);
  assert.equal((await applied(rotated, "--user=admin:secret-2")).writes, 0);
});

for (const isCertificateLogin of [true, false]) {
  test(`a certificate enables authentication only if it will log in: ${isCertificateLogin}`, async (t) => {
    const ca = new CertificateAuthority(mkdtempSync(join(directory, "ca-")));
    const [server, root] = [ca.issue("server"), ca.issue("root")];
    const [url, ports] = [`https://127.0.0.1:${await freePort()}`, await freePorts()];
    const member = await MemberProcess.start(OUR_ETCD, `${ca.certFile}.data`, ports, [
      `--listen-client-urls=http://127.0.0.1:${ports.client},${url}`,
      `--cert-file=${server.certFile}`,
      `--key-file=${server.keyFile}`,
      `--trusted-ca-file=${ca.certFile}`,
      `--client-cert-auth=${isCertificateLogin}`,
    ]);
    t.after(() => member.stop());
    const tls = [`--cacert=${ca.certFile}`, `--cert=${root.certFile}`, `--key=${root.keyFile}`];
    const stdin = "authentication: true\nusers: { root: { no-password: true, roles: [root] } }";
    const apply = () =>
      runLive([`--endpoints=${url}`, "--command-timeout=60s", ...tls, "apply", "-f-", "--yes"], {
        stdin,
      });
    const first = await apply();
    if (!isCertificateLogin) return assert.match(first.err, /--client-cert-auth is off on "m1"/);
    assert.equal(first.code, 0, first.err);
    assert.equal((await apply()).out, "No changes.\n");
  });
}

test("a watch survives a change of access that keeps its permission", async (t) => {
  const { member, cluster, applied } = await start(t);
  const file = (access: string): string =>
    `${ENABLED}  app: { password-env: secret-1, roles: [app] }\n` +
    `roles: { app: [{ access: write, key: /a }, { access: ${access}, prefix: /a }] }`;
  await applied(file("readwrite"));
  const app = new Client({ endpoints: [member.endpoint], username: "app", password: "secret-1" });
  t.after(() => app.close());
  const stream = await app.watch.watch();
  stream.send({ createRequest: { key: bytes("/a/x") } });
  assert.equal((await stream.next())?.canceled, false);
  await applied(file("read"));
  await cluster.client.kv.put({ key: bytes("/a/x") });
  assert.equal((await stream.next())?.events.length, 1);
  await assert.rejects(app.kv.put({ key: bytes("/a/x") }), { message: /permission denied/ });
});

test("apply asks before it takes anything away, and notices a change made meanwhile", async (t) => {
  const { cluster } = await start(t);
  const run = (stdin: string, words: string[], atPrompt?: () => Promise<unknown>) =>
    cluster.etcdctl(["apply", "-f-", ...words], { stdin, atPrompt, environment: ENVIRONMENT });
  assert.equal((await run("roles: { a: [], b: [] }", [])).code, 0);
  assert.match(
    (await run("roles: { a: [] }", [])).out,
    /kept without --prune: 1 role.\nNo changes/,
  );
  assert.match((await run("roles: { a: [] }", ["--prune"])).err, /confirmation required/);
  const dryRun = await run("roles: { a: [] }", ["--prune", "--dry-run", "-w=json"]);
  assert.deepEqual(JSON.parse(dryRun.out), {
    result: "dry-run",
    changed: false,
    changes: [{ action: "delete-role", role: "b" }],
    unpruned: [],
  });
  const addRole = () => cluster.client.auth.roleAdd({ name: "c" });
  assert.match((await run("roles: { a: [] }", ["--prune"], addRole)).err, /another client has/);
  assert.deepEqual(Object.keys((await cluster.read()).roles), ["a", "b", "c"]);
});

test("a cluster that cannot be reached is named, with the cause", async () => {
  const endpoint = `127.0.0.1:${await freePort()}`;
  const words = [`--endpoints=${endpoint}`, "--command-timeout=2s", "apply", "-f-"];
  const { code, err } = await runLive(words, { stdin: "roles: {}" });
  assert.match(err, new RegExp(`${endpoint}: .*connection refused`));
  assert.equal(code, 2);
});
