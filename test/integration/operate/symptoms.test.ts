// The symptoms that depend on real connections, files and flags. The others are tested in
// test/simulation/status.

import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { once } from "node:events";
import { appendFileSync, copyFileSync, writeFileSync } from "node:fs";
import { connect } from "node:net";
import { join } from "node:path";
import { describe, type TestContext, test } from "node:test";
import {
  BARE_ENVIRONMENT,
  MemberProcess,
  memberFlags,
  OUR_ETCD,
} from "../../support/member-process.ts";
import { CertificateAuthority, type Identity } from "../../support/net/authority.ts";
import { freePort, freePorts } from "../../support/ports.ts";
import { programPath } from "../../support/programs.ts";
import { temporaryDirectory } from "../../support/temporary-directory.ts";
import { until } from "../../support/until.ts";

/** A release binary ignores NODE_OPTIONS. */
const IS_RELEASE = process.env["QUORATE_PROGRAMS"] !== undefined;
const root = temporaryDirectory("symptoms");

/** Returns the output, even if the program fails. */
function run(program: string, ...args: string[]): Promise<string> {
  return new Promise((resolve) => {
    execFile(program, args, { env: BARE_ENVIRONMENT }, (_, out, err) => resolve(out + err));
  });
}

async function startMember(t: TestContext, name: string, flags: (url: string) => string[]) {
  const ports = await freePorts();
  const url = `http://127.0.0.1:${ports.client}`;
  const member = await MemberProcess.start(OUR_ETCD, join(root, name), ports, flags(url));
  t.after(() => member.stop());
  return {
    url,
    ctl: (...args: string[]) => run(programPath("etcdctl"), `--endpoints=${url}`, ...args),
    get: async (path: string) => (await fetch(url + path)).text(),
    post: (path: string, body: object, init: RequestInit = {}) =>
      fetch(url + path, { method: "POST", body: JSON.stringify(body), ...init }).then(
        (response) => response.text(),
        String,
      ),
  };
}

describe("symptoms", { concurrency: true }, () => {
  test("rejected certificates of a known CA, and a mismatched one, are reported", async (t) => {
    const [old, ca] = [new CertificateAuthority(root, "old"), new CertificateAuthority(root, "ca")];
    const server = ca.issue("server", { days: 40 });
    const trustedFile = join(root, "trusted.crt");
    writeFileSync(trustedFile, old.cert + ca.cert);
    const port = await freePort();
    const { ctl, get } = await startMember(t, "tls", (url) => [
      `--listen-client-urls=${url},https://127.0.0.1:${port}`,
      `--cert-file=${server.certFile}`,
      `--key-file=${server.keyFile}`,
      `--trusted-ca-file=${trustedFile}`,
    ]);
    const connectAs = ({ certFile, keyFile }: Identity): Promise<string> =>
      run("curl", "-sk", "--cert", certFile, "--key", keyFile, `https://127.0.0.1:${port}/version`);
    const [app, intruder] = [old.issue("app"), old.issue("intruder")];
    assert.match(await connectAs(app), /etcdserver/);
    writeFileSync(trustedFile, ca.cert);
    const expired = ca.issue("expired", { days: -1 });
    appendFileSync(intruder.certFile, ca.cert);
    const connectAll = async (): Promise<void> => {
      await connectAs(intruder);
      await once(connect(port, "127.0.0.1").end("GET /\r\n").resume(), "close");
      await connectAs(app);
      await connectAs(expired);
      await ctl("version");
    };
    const isLockedOut = async () => /cn=app.*cn=expired/s.test(await ctl("status"));
    await until(isLockedOut, { next: connectAll, what: "a lockout" });
    assert.deepEqual((await ctl("status")).match(/^(NOTICE|WARNING).*/gm), [
      "NOTICE  the certificate of the client cn=app address=127.0.0.1 was rejected repeatedly",
      "NOTICE  the certificate of the client cn=expired address=127.0.0.1 was rejected repeatedly",
      "NOTICE  no member takes automatic backups",
    ]);

    const expiries = async () => (await get("/metrics")).match(/^quorate_certificate_expiry.*/gm);
    const before = await expiries();
    copyFileSync(ca.issue("renewed").certFile, server.certFile);
    // On a fast host, the member still has the previous report in its cache.
    const isReported = async () =>
      /would fail after a restart.*private key does not match/s.test(await ctl("status"));
    await until(isReported, { what: "a warning about the mismatched certificate" });
    assert.deepEqual(await expiries(), before);
  });

  test("a changed password locks a client out, and anonymous clients change nothing", async (t) => {
    const { ctl, get, post, url } = await startMember(t, "secret-path", () => ["--bcrypt-cost=4"]);
    for (const user of ["root:pw", "app:old"]) await ctl("user", "add", user);
    await ctl("auth", "enable");
    const logIn = (name: string, password: string) =>
      post("/v3/auth/authenticate", { name, password });
    assert.match(await logIn("app", "old"), /token/);
    writeFileSync(join(root, "malformed"), Buffer.from([0, 0, 0, 0, 1, 0xff]));
    const grpc = ["--http2-prior-knowledge", "-H", "content-type: application/grpc", "-s"];
    const urls = [`${url}/etcdserverpb.KV/Put`];
    for (const body of [`@${join(root, "malformed")}`, "x", ""]) {
      await run("curl", ...grpc, "--data-binary", body, ...urls);
    }
    await post("/v3/kv/put", { key: "aw==" }, { headers: { "grpc-timeout": "20u" } });
    const metrics = await get("/metrics");
    assert.match(metrics, /^quorate_requests_total\{type="write"\} [34]$/m);
    assert.match(metrics, /^quorate_requests_failed_total\{type="write"\} 0$/m);
    assert.doesNotMatch(metrics + (await get("/debug/vars")), /secret-path/);

    assert.match(
      await post(
        "/v3/auth/user/changepw",
        { name: "app", password: "new" },
        {
          headers: { authorization: JSON.parse(await logIn("root", "pw")).token },
        },
      ),
      /header/,
    );
    let status = "";
    const logInAll = async (): Promise<void> => {
      await logIn("app", "old");
      status = await ctl("--user=root:pw", "status");
    };
    await until(() => /^HEALTHY.*was rejected/s.test(status), {
      next: logInAll,
      what: "a lockout",
    });
    assert.deepEqual(status.match(/^(NOTICE|WARNING).*/gm), [
      "NOTICE  the password of the client user=app address=127.0.0.1 was rejected repeatedly",
      "NOTICE  no member takes automatic backups",
    ]);
  });

  test("the reason for an uncaught exception is reported after the restart", {
    skip: IS_RELEASE,
  }, async (t) => {
    const [dataDir, ports] = [join(root, "crashed"), await freePorts()];
    const hook = join(root, "throw.cjs");
    writeFileSync(hook, 'process.on("SIGWINCH", () => { throw new Error("log gap 7"); });');
    const crashing = new MemberProcess({
      command: [OUR_ETCD, ...memberFlags(dataDir, ports)],
      endpoint: `127.0.0.1:${ports.client}`,
      logPath: `${dataDir}.log`,
      env: { ...BARE_ENVIRONMENT, NODE_OPTIONS: `--require=${hook}` },
    });
    await crashing.untilReady(() => crashing.isHealthy());
    await crashing.stop("SIGWINCH");
    const { ctl, post } = await startMember(t, "crashed", () => []);
    assert.match(await ctl("status"), /It last exited on an error: log gap 7/);
    assert.match(await post("/v3/admin/events", {}), /Exited on an error: log gap 7/);
  });

  test("a forgotten --force-new-cluster, and writes that their clients abandon", async (t) => {
    const { ctl, get, post } = await startMember(t, "forced", () => ["--force-new-cluster"]);
    assert.match(await ctl("status"), /^HEALTHY/);
    // The new voter never starts, so there is no quorum.
    await ctl("member", "add", "m2", `--peer-urls=http://127.0.0.1:${await freePort()}`);
    await Promise.all([
      post("/v3/kv/put", { key: "aw==" }, { signal: AbortSignal.timeout(1500) }),
      ctl("put", "k", "v", "--command-timeout=1500ms"),
    ]);
    const areCounted = async () =>
      /^quorate_requests_failed_total\{type="write"\} 2$/m.test(await get("/metrics"));
    await until(areCounted, { what: "two failed writes" });
    const status = await ctl("status");
    assert.match(status, /^Requests: +2 of 2 writes/m);
    assert.match(status, /was started with --force-new-cluster/);
    assert.match(await get("/console/runbooks/unsafe-restart.md"), /^# Unsafe restart/);
  });
});
