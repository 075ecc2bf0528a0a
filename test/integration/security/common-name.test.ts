// A certificate's common name authenticates gRPC calls, but not JSON gateway calls.

import assert from "node:assert/strict";
import { request } from "node:https";
import { join } from "node:path";
import { test } from "node:test";
import { Client } from "../../../src/client/rpc/client.ts";
import { CertificateAuthority, type Identity } from "../../support/net/authority.ts";
import { freePorts } from "../../support/ports.ts";
import { temporaryDirectory } from "../../support/temporary-directory.ts";
import { InProcessMember } from "./in-process-member.ts";

const root = temporaryDirectory("names");

const ca = new CertificateAuthority(root);

function connect(port: number, { cert, key }: Identity): Client {
  const tls = { ca: ca.cert, cert, key };
  return new Client({ endpoints: [`https://127.0.0.1:${port}`], tls });
}

interface Received {
  readonly status: number;
  readonly text: string;
}

function post(port: number, path: string, { cert, key }: Identity): Promise<Received> {
  return new Promise((resolve, reject) => {
    const target = { port, host: "127.0.0.1", path, method: "POST", agent: false };
    const outgoing = request({ ...target, ca: ca.cert, cert, key }, (response) => {
      let text = "";
      response.on("data", (chunk) => {
        text += chunk;
      });
      response.on("end", () => resolve({ status: response.statusCode ?? 0, text }));
    });
    outgoing.on("error", reject);
    outgoing.end(JSON.stringify({ key: "aw==" }));
  });
}

test("the common name authenticates a gRPC call, and the gateway rejects it", async () => {
  const server = ca.issue("server");
  const ports = await freePorts();
  const url = `https://127.0.0.1:${ports.client}`;
  const peer = `http://127.0.0.1:${ports.peer}`;
  const member = await InProcessMember.start([
    `--data-dir=${join(root, "data")}`,
    `--initial-cluster=default=${peer}`,
    `--listen-client-urls=${url}`,
    `--advertise-client-urls=${url}`,
    `--listen-peer-urls=${peer}`,
    `--initial-advertise-peer-urls=${peer}`,
    `--cert-file=${server.certFile}`,
    `--key-file=${server.keyFile}`,
    "--client-cert-auth",
    `--trusted-ca-file=${ca.certFile}`,
  ]);
  const admin = ca.issue("root", { hosts: [] });
  const unknownUser = ca.issue("ann", { hosts: [] });
  const [known, unknown] = [connect(ports.client, admin), connect(ports.client, unknownUser)];
  try {
    const before = await post(ports.client, "/v3/kv/range", admin);
    assert.equal(before.status, 200);
    await known.auth.userAdd({ name: "root", options: { noPassword: true } });
    await known.auth.userGrantRole({ user: "root", role: "root" });
    await known.auth.authEnable();

    await known.kv.put({ key: Buffer.from("k"), value: Buffer.from("v") });
    await assert.rejects(unknown.kv.range({ key: Buffer.from("k") }), {
      message: "etcdserver: permission denied",
    });
    for (const path of ["/v3/kv/range", "/v3beta/kv/range"]) {
      const { status, text } = await post(ports.client, path, admin);
      assert.equal(status, 400);
      assert.equal(
        text,
        "CommonName of client sending a request against gateway will be ignored " +
          "and not used as expected\n",
      );
    }
    assert.equal((await post(ports.client, "/health", admin)).status, 405);
  } finally {
    known.close();
    unknown.close();
    await member.stop();
  }
});
