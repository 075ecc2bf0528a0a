// With --console-cert-login, a client certificate logs in to the console, but gives nothing to
// other web pages, for which the browser sends it too. test/e2e/console.ts repeats the attacks in a
// real browser.

import assert from "node:assert/strict";
import { once } from "node:events";
import { readFileSync } from "node:fs";
import { connect, type IncomingHttpHeaders } from "node:http2";
import { test } from "node:test";
import { Paths } from "../../../src/wire/generated/services.ts";
import { ClusterCertificates } from "../../support/cluster-certificates.ts";
import { OUR_ETCD } from "../../support/member-process.ts";
import { CertificateAuthority, type Identity } from "../../support/net/authority.ts";
import { ProcessCluster } from "../../support/process-cluster.ts";
import { temporaryDirectory } from "../../support/temporary-directory.ts";
import { eventually } from "../../support/until.ts";

type Headers = Readonly<Record<string, string | undefined>>;

const folder = temporaryDirectory("console-certificate");

test("a certificate authenticates only the console's own requests", async (t) => {
  const issuer = new CertificateAuthority(folder, "authority");
  const tls = new ClusterCertificates(folder, issuer);
  // Even the most permissive --cors must not lend the certificate to another page.
  const cluster = await ProcessCluster.start(folder, [OUR_ETCD, OUR_ETCD], {
    tls,
    flags: ["--cors=*"],
  });
  t.after(() => cluster.close());
  const [first, second] = [cluster.members[0]!, cluster.members[1]!];
  const restart = async (member: typeof first, flags: string[]) => {
    await member.stop("SIGTERM");
    member.start(flags);
  };
  const client = second.connect();
  t.after(() => client.close());
  const { members } = await client.cluster.memberList({});
  await client.auth.userAdd({ name: "root", options: { noPassword: true } });
  await client.auth.userAdd({ name: "ann", password: "words" });
  await client.auth.userGrantRole({ user: "root", role: "root" });
  await client.auth.authEnable();

  const [root, ann] = ["root", "ann"].map((name) => issuer.issue(name, { hosts: [] }));
  let { endpoint } = first;
  /** Sends what the console sends, except for `changes`. */
  const send = async (path: string, body: object, changes: Headers = {}, identity = root) => {
    const { cert, key } = identity as Identity;
    const session = connect(endpoint, { ca: readFileSync(tls.trustedFile), cert, key });
    const fromConsole = {
      "quorate-console": "1",
      "sec-fetch-site": "same-origin",
      origin: endpoint,
    };
    const request = { ":method": "POST", ":path": path, ...fromConsole, ...changes };
    // The stream reports the error too.
    session.on("error", () => {});
    try {
      const stream = session.request(request).end(JSON.stringify(body));
      const [headers] = (await once(stream, "response")) as [IncomingHttpHeaders];
      return { headers, text: (await stream.toArray()).join("") };
    } finally {
      session.destroy();
    }
  };
  const put = (changes?: Headers, identity?: Identity) =>
    send("/v3/kv/put", { key: btoa("k") }, changes, identity);

  // By default, no headers make the certificate count, because it could be a reverse proxy's.
  await eventually(async () =>
    assert.match((await send("/v3/kv/range", { key: btoa("k") })).text, /user name is empty/),
  );
  const rejected = await put();
  assert.match(rejected.text, /user name is empty/);
  assert.equal(rejected.headers["quorate-certificate-name"], undefined);

  await restart(first, ["--console-cert-login"]);
  await eventually(async () =>
    assert.match((await send("/v3/kv/range", { key: btoa("k") })).text, /"revision":"1"/),
  );
  const accepted = await put();
  assert.match(accepted.text, /"revision":"2"/);
  assert.equal(accepted.headers["quorate-certificate-name"], btoa("root"));
  assert.match((await put({}, ann)).text, /permission denied/);
  const login = await send("/v3/auth/authenticate", { name: "ann", password: "words" });
  const authorization = JSON.parse(login.text).token;
  assert.match((await put({ authorization })).text, /permission denied/);
  const other = members.find(({ clientURLs }) => clientURLs.includes(second.endpoint))!;
  const events = { member_id: String(other.id) };
  assert.match((await send("/v3/admin/events", events)).text, /Member started/);
  assert.match((await send("/v3/admin/events", events, {}, ann)).text, /permission denied/);

  // The page derives what it offers from these responses.
  assert.match((await send("/v3/auth/status", {}, {}, ann)).text, /"enabled":true/);
  assert.match((await send("/v3/auth/user/get", { name: "root" })).text, /"roles":\["root"\]/);
  assert.doesNotMatch(
    (await send("/v3/auth/user/get", { name: "ann" }, {}, ann)).text,
    /code|roles/,
  );
  // A logout ends the password login, and leaves the certificate as it is.
  assert.match((await send("/v3/admin/logout", {}, { authorization })).text, /"revoked":true/);
  assert.match((await put({ authorization })).text, /invalid auth token/);
  assert.doesNotMatch((await send("/v3/admin/logout", {})).text, /code|revoked/);
  assert.match((await put()).text, /"revision":"3"/);

  const attacks: Headers[] = [
    { "quorate-console": undefined },
    { "sec-fetch-site": "cross-site" },
    { "sec-fetch-site": "same-site" },
    { "sec-fetch-site": undefined },
    { origin: "https://evil.example" },
    { origin: "https://127.0.0.1:1" },
    { origin: endpoint.replace("https:", "http:") },
    { origin: "null" },
    { origin: undefined },
  ];
  for (const attack of attacks) {
    const { text, headers } = await put(attack);
    assert.match(text, /user name is empty|^CommonName/, JSON.stringify(Object.entries(attack)));
    assert.equal(headers["quorate-certificate-name"], undefined);
  }

  // gRPC always accepts the certificate, so no page may get permission to send its content type.
  const preflight = {
    ":method": "OPTIONS",
    "quorate-console": undefined,
    "sec-fetch-site": "cross-site",
    origin: "https://evil.example",
  };
  for (const path of ["/v3/kv/put", Paths.KV.Put]) {
    const { headers } = await send(path, {}, preflight);
    assert.equal(headers["access-control-allow-headers"], undefined, path);
  }

  await restart(second, ["--console-cert-login", "--console=off"]);
  endpoint = second.endpoint;
  await eventually(async () => assert.match((await put()).text, /user name is empty/));
});
