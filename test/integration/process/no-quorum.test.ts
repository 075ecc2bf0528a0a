// Tests what a member reports after it loses quorum, and when it starts without one.

import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { mkdtempSync, readFileSync } from "node:fs";
import { request } from "node:https";
import { join } from "node:path";
import { test } from "node:test";
import { Client } from "../../../src/client/rpc/client.ts";
import { STATUS_PING_PAYLOAD } from "../../../src/wire/rpc.ts";
import { ClusterCertificates } from "../../support/cluster-certificates.ts";
import { BARE_ENVIRONMENT, OUR_ETCD } from "../../support/member-process.ts";
import { CertificateAuthority } from "../../support/net/authority.ts";
import { ProcessCluster } from "../../support/process-cluster.ts";
import { programPath } from "../../support/programs.ts";
import { temporaryDirectory } from "../../support/temporary-directory.ts";
import { atIntervals, until } from "../../support/until.ts";

const root = temporaryDirectory("no-majority");

/** The exit code of `etcdctl status` for a cluster in critical health. */
const CRITICAL = 2;
const SECRET = Buffer.from("secret");

/** Polls `etcdctl status` until it reports CRITICAL, and returns its output. */
async function untilCritical(endpoint: string, ...flags: readonly string[]): Promise<string> {
  const args = ["status", `--endpoints=${endpoint}`, ...flags];
  let output = "";
  const isCritical = (): Promise<boolean> =>
    new Promise((resolve) => {
      execFile(programPath("etcdctl"), args, { env: BARE_ENVIRONMENT }, (error, out) => {
        output = out;
        resolve(error?.code === CRITICAL);
      });
    });
  await until(isCritical, atIntervals);
  return output;
}

test("a member that starts without a quorum serves only its status, and other clients wait", async (t) => {
  const cluster = await ProcessCluster.create(mkdtempSync(join(root, "two-")), [
    OUR_ETCD,
    OUR_ETCD,
  ]);
  t.after(() => cluster.close());
  const endpoints = [cluster.endpoints[0]!];
  const url = `http://${endpoints[0]}`;
  cluster.members[0]!.start(["--enable-pprof"]);
  assert.match(
    await untilCritical(endpoints[0]!),
    /^CRITICAL: quorum is lost.*m1 can reach 1 of 2 voting members/s,
  );

  const client = new Client({ endpoints });
  // This client identifies itself as `etcdctl status` does, so the member does not make it wait.
  const statusClient = new Client({ endpoints, initialPing: Buffer.from(STATUS_PING_PAYLOAD) });
  t.after(() => [client, statusClient].map((each) => each.close()));
  const waitingCalls = [fetch(`${url}/version`), client.maintenance.status({})];
  await assert.rejects(statusClient.kv.put({ key: SECRET }), { message: /has not joined/ });
  const headers = { "Quorate-Console": "1", connection: "close" };
  const call = async (path: string, body?: object): Promise<number> => {
    const post = body === undefined ? {} : { method: "POST", body: JSON.stringify(body) };
    return (await fetch(`${url}${path}`, { headers, ...post })).status;
  };
  const responses = Promise.all([
    call("/console"),
    call("/v3/admin/status", {}),
    call("/v3/kv/range", { key: "AA==", serializable: true }),
    call("/v3/admin/throttle/add", { selector: { address: "10.0.0.7" }, writes_per_second: 1 }),
    call("/v3/maintenance/snapshot", {}),
    call("/debug/pprof/heap"),
  ]);
  assert.deepEqual(
    await Promise.race([responses, ...waitingCalls]),
    [200, 200, 503, 503, 503, 503],
  );
  cluster.members[1]!.start();
  await Promise.all(waitingCalls);
  await statusClient.kv.range({ key: SECRET });
});

test("with TLS and authentication, a leaderless member reports its status without addresses", async (t) => {
  const folder = mkdtempSync(join(root, "secure-"));
  const issuer = new CertificateAuthority(folder, "authority");
  const tls = new ClusterCertificates(folder, issuer);
  const cluster = await ProcessCluster.start(folder, [OUR_ETCD, OUR_ETCD], { tls });
  t.after(() => cluster.close());
  const [survivor, other] = [cluster.members[0]!, cluster.members[1]!];
  const client = survivor.connect();
  await client.kv.put({ key: SECRET, value: SECRET });
  await client.auth.userAdd({ name: "root", password: "words" });
  await client.auth.userGrantRole({ user: "root", role: "root" });
  await client.auth.authEnable();
  client.close();
  const { trustedFile } = tls;
  const { certFile, keyFile } = issuer.issue("root", { hosts: [], usages: ["clientAuth"] });
  const [ca, cert, key] = [trustedFile, certFile, keyFile].map((file) => readFileSync(file));
  /** Calls the gateway as the console does. The certificate's CN must not count as a login. */
  const call = (method: string, body: object, identity: object = { cert, key }): Promise<string> =>
    new Promise((resolve, reject) => {
      const options = { method: "POST", headers: { "Quorate-Console": "1" }, ca, ...identity };
      request(`${survivor.endpoint}/v3/${method}`, { ...options, agent: false }, (response) => {
        response.toArray().then((chunks) => resolve(chunks.join("")), reject);
      })
        .on("error", reject)
        .end(JSON.stringify(body));
    });
  const read = { key: SECRET.toString("base64"), serializable: true };
  assert.match(await call("admin/status", {}), /user name is empty/);
  const login = { name: "root", password: "words" };
  assert.match(await call("auth/authenticate", login), /"token"/);

  const flags = [`--cacert=${trustedFile}`, `--cert=${certFile}`, `--key=${keyFile}`];
  const withAddress = /Error seen by m1: dial tcp 127\.0\.0\.1:\d+: connect: connection refused/;
  const redacted = /Error seen by m1: connection refused/;
  await other.stop("SIGKILL");
  assert.match(await untilCritical(survivor.endpoint, ...flags), withAddress);
  assert.match(
    await untilCritical(survivor.endpoint, ...flags, "--user=root:words"),
    /m2 is unreachable/,
  );
  assert.doesNotMatch(await call("admin/status", {}), /127\.0\.0\.1|checksum/);
  assert.match(await call("kv/range", read), /user name is empty/);

  await survivor.stop("SIGTERM");
  survivor.start();
  assert.match(await untilCritical(survivor.endpoint, ...flags), redacted);
  assert.match(await untilCritical(survivor.endpoint, ...flags, "--user=root:words"), redacted);
  assert.match(await call("admin/status", {}), /"status":"CRITICAL"/);
  assert.match(await call("kv/range", read), /has not joined/);
  await assert.rejects(call("admin/status", {}, {}));
});
