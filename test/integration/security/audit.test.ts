// Checks that the audit log records who did what, and contains no secrets.

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { request } from "node:https";
import { join } from "node:path";
import { test } from "node:test";
import { Client } from "../../../src/client/rpc/client.ts";
import { PermissionType } from "../../../src/wire/generated/messages/auth.ts";
import { Paths } from "../../../src/wire/generated/services.ts";
import { isAdmitted } from "../../support/net/admission.ts";
import { CertificateAuthority, type Identity } from "../../support/net/authority.ts";
import { freePorts } from "../../support/ports.ts";
import { temporaryDirectory } from "../../support/temporary-directory.ts";
import { within } from "../../support/until.ts";
import { InProcessMember } from "./in-process-member.ts";

const root = temporaryDirectory("audit");

const ca = new CertificateAuthority(root);
const admin = ca.issue("root", { hosts: [] });
const SECRET = "secret-7";

type Line = Readonly<Record<string, unknown>>;

/** Starts a member that writes `audit.log`, makes some calls, stops it and returns the lines. */
async function recordAuditLog(
  use: (port: number, client: Client) => Promise<void>,
): Promise<Line[]> {
  const server = ca.issue("server");
  const ports = await freePorts();
  const url = `https://127.0.0.1:${ports.client}`;
  const peer = `http://127.0.0.1:${ports.peer}`;
  const path = join(root, "audit.log");
  const member = await InProcessMember.start([
    `--data-dir=${join(root, "data")}`,
    `--initial-cluster=default=${peer}`,
    `--listen-client-urls=${url}`,
    `--advertise-client-urls=${url}`,
    "--unsafe-no-fsync",
    `--listen-peer-urls=${peer}`,
    `--initial-advertise-peer-urls=${peer}`,
    `--cert-file=${server.certFile}`,
    `--key-file=${server.keyFile}`,
    "--bcrypt-cost=4",
    "--client-cert-auth",
    `--trusted-ca-file=${ca.certFile}`,
    `--audit-log=${path}`,
  ]);
  const { cert, key } = admin;
  const client = new Client({ endpoints: [url], tls: { ca: ca.cert, cert, key } });
  try {
    await use(ports.client, client);
  } finally {
    client.close();
    await member.stop();
  }
  const text = readFileSync(path, "utf8");
  assert.doesNotMatch(text, new RegExp(SECRET));
  // SECRET in base64.
  assert.doesNotMatch(text, /c2VjcmV0LTc/);
  return text
    .trimEnd()
    .split("\n")
    .map((line) => JSON.parse(line));
}

function putOverJson(port: number, { cert, key }: Identity): Promise<void> {
  return new Promise((resolve, reject) => {
    const target = { port, host: "127.0.0.1", path: "/v3/kv/put", method: "POST", agent: false };
    const call = request({ ...target, ca: ca.cert, cert, key }, (response) => {
      response.resume().on("end", resolve);
    });
    call.on("error", reject);
    call.end(JSON.stringify({ key: btoa("json"), value: btoa(SECRET) }));
  });
}

test("audit records have the caller, keys and result, but no values or passwords", async () => {
  const [key, value] = [Buffer.from("k"), Buffer.from(SECRET)];
  const range = { key: Buffer.from("a"), rangeEnd: Buffer.from("b") };
  const lines = await recordAuditLog(async (port, client) => {
    const { auth, kv } = client;
    const probe = { encode: () => new Uint8Array(), decode: () => undefined };
    await client.engine.unary({ ...probe, path: Paths.Health.Check, effect: "read" }, {});
    await putOverJson(port, admin);
    await auth.userAdd({ name: "root", password: SECRET });
    await auth.userGrantRole({ user: "root", role: "root" });
    await auth.userAdd({ name: "ann", password: SECRET });
    await auth.roleAdd({ name: "as" });
    await auth.roleGrantPermission({
      name: "as",
      perm: { permType: PermissionType.WRITE, ...range },
    });
    await auth.authEnable();
    await kv.txn({ success: [{ requestPut: { key, value } }, { requestRange: { key } }] });
    await assert.rejects(auth.authenticate({ name: "ann", password: `${SECRET}!` }));
    await auth.authenticate({ name: "ann", password: SECRET });
    const watcher = client.watcher({ key, prevKv: true });
    // The first call of `next` opens the stream.
    const response = watcher.next();
    await within(watcher.created, "the watch creation response");
    await kv.put({ key: Buffer.from([0xff]), value });
    watcher.close();
    await within(response, "the end of the watch");
    const foreign = new CertificateAuthority(root, "foreign").issue("eve", { hosts: [] });
    assert.equal(await isAdmitted({ kind: "http", number: port }, ca.cert, foreign), false);
  });

  const find = (method: string, nth = 0): Line =>
    lines.filter((line) => String(line["method"]).endsWith(method))[nth] ?? {};
  const { time, address, ...json } = find("/Put");
  assert.match(String(time), /^\d{4}-\d\d-\d\dT[\d:.]+Z$/);
  assert.match(String(address), /^127\.0\.0\.1:\d+$/);
  assert.deepEqual(json, {
    user: "",
    certificate: "root",
    via: "gateway",
    method: "/etcdserverpb.KV/Put",
    request: { key: "json" },
    revision: "2",
    code: "OK",
  });
  const grant = { name: "as", perm: { permType: "WRITE", key: "a", range_end: "b" } };
  assert.deepEqual(find("/RoleGrantPermission")["request"], grant);
  const txn = find("/Txn");
  assert.deepEqual([txn["user"], txn["certificate"], txn["code"]], ["root", "root", "OK"]);
  const ops = [{ request_put: { key: "k" } }, { request_range: { key: "k" } }];
  assert.deepEqual(txn["request"], { success: ops });
  const rejected = find("/Authenticate");
  assert.deepEqual([rejected["request"], rejected["code"]], [{ name: "ann" }, "InvalidArgument"]);
  assert.equal(find("/Authenticate", 1)["code"], "OK");
  assert.deepEqual(find("/Put", 1)["request"], { key_base64: "/w==" });
  assert.deepEqual(find("Health/Check"), {});
  const begin = find("/Watch");
  assert.deepEqual(begin["request"], { create_request: { key: "k" } });
  assert.deepEqual([begin["phase"], begin["watch_id"]], ["begin", 0]);
  const end = find("/Watch", 1);
  assert.deepEqual([end["phase"], end["stream"]], ["end", begin["stream"]]);
  assert.match(String(find("connect")["error"]), /unknown authority/);
});
