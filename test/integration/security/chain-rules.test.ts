// Chains that OpenSSL would accept, and that Go judges by further rules. A member's ports and every
// kind of outgoing connection must give Go's verdict, however the other side arranges its chain.

import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { once } from "node:events";
import { createServer as createHttpsServer, get } from "node:https";
import { type AddressInfo, createServer } from "node:net";
import type { Writable } from "node:stream";
import { type TestContext, test } from "node:test";
import { connect } from "node:tls";
import { promisify } from "node:util";
import { silentLogger } from "../../../src/base/log.ts";
import { S3Agent, s3Trust } from "../../../src/daemon/backup/s3-agent.ts";
import { NodeClock } from "../../../src/io/node-clock.ts";
import { connectSocket } from "../../../src/net/connect.ts";
import { dialTls } from "../../../src/net/grpc/client-tls.ts";
import { PeerTls } from "../../../src/net/peer/peer-tls.ts";
import { TlsAcceptor } from "../../../src/net/tls/acceptor.ts";
import { HandshakeQueue } from "../../../src/net/tls/handshake-queue.ts";
import type { PemPair } from "../../../src/net/tls/self-cert.ts";
import { tlsErrorText } from "../../../src/net/tls/tls-error-text.ts";
import { fileWith, issue } from "../../support/net/openssl-certificates.ts";
import { findRoot } from "../../support/repository.ts";

const CA = "basicConstraints=CA:TRUE\n";
const SIGNS = "keyUsage=digitalSignature,keyCertSign";
const names = (dnsName = "a.test") => `subjectAltName=IP:127.0.0.1,DNS:${dnsName}\n`;
const excludes = (name: string) => `${CA}nameConstraints=critical,excluded;DNS:${name}`;
const policy = (id: string) => `certificatePolicies=${id}\n`;
const ANY = policy("2.5.29.32.0");
const explicit = (after: number) => `${CA}policyConstraints=requireExplicitPolicy:${after}\n`;
const STRICT = `${explicit(0)}${policy("1.2.3")}`;
const MAPS = `${CA}${policy("1.2.3")}policyMappings=1.2.3:1.2.4`;

const NOT_A_CA = /not authorized to sign other|unknown authority/;
const EXCLUDED = /not authorized to sign for this name/;
const NO_POLICY = /invalid policies/;
const OK = /^accepted$/;

/** Each row has the extensions of each certificate, from the trusted one down to the leaf. */
const CASES: readonly (readonly [title: string, verdict: RegExp, ...chain: string[]])[] = [
  ["an ordinary chain", OK, CA, CA, names()],
  ["an issuer that is not marked as a CA", NOT_A_CA, SIGNS, names()],
  ["a trusted leaf that is not marked as a CA", OK, `${names()}${SIGNS}`],
  ["a root without extensions (version 1)", OK, "", names()],
  ["a wildcard over an excluded name", EXCLUDED, CA, excludes("db.x.test"), names("*.X.test")],
  [
    "a wildcard over a name that the root excludes",
    EXCLUDED,
    excludes("db.x.test"),
    CA,
    names("*.x.test"),
  ],
  [
    "a wildcard two labels above an excluded name",
    OK,
    CA,
    excludes("a.db.x.test"),
    names("*.x.test"),
  ],
  ["a wildcard beside an excluded name", OK, CA, excludes("db.x.test"), names("*.y.test")],
  ["a sibling of an excluded name", OK, CA, excludes("db.x.test"), names("web.x.test")],
  ["no policy where one is required", NO_POLICY, CA, STRICT, names()],
  ["another policy than the required one", NO_POLICY, CA, STRICT, names() + policy("1.2.4")],
  ["the required policy", OK, CA, STRICT, names() + policy("1.2.3")],
  ["any policy where one is required", OK, CA, STRICT, names() + ANY],
  ["a policy under a CA for any policy", OK, CA, explicit(0) + ANY, names() + policy("1.2.4")],
  [
    "any policy where that is inhibited",
    NO_POLICY,
    CA,
    `${STRICT}inhibitAnyPolicy=0`,
    names() + ANY,
  ],
  [
    "unrelated policies that no CA requires",
    OK,
    CA,
    CA + policy("1.2.3"),
    names() + policy("1.2.4"),
  ],
  ["a requirement that begins at the leaf", NO_POLICY, CA, explicit(1), names()],
  ["a requirement that begins below the leaf", OK, CA, explicit(2), names()],
  ["a requirement of the root, which does not count", OK, STRICT, names()],
  ["a mapped policy", OK, CA, STRICT, MAPS, names() + policy("1.2.4")],
  ["a policy that was mapped away", NO_POLICY, CA, STRICT, MAPS, names() + policy("1.2.3")],
  [
    "a mapped policy where mapping is inhibited",
    NO_POLICY,
    CA,
    `${CA}${policy("1.2.3")}policyConstraints=requireExplicitPolicy:0,inhibitPolicyMapping:0`,
    MAPS,
    names() + policy("1.2.4"),
  ],
];

const own = issue("own", names());
const HTTP = { alpnProtocol: "http/1.1" };
// The S3 agent must reach the local server directly.
process.env["no_proxy"] = "*";

async function memberVerdict(t: TestContext, leaf: PemPair, ca: string): Promise<string> {
  const clock = new NodeClock();
  let decide = (_verdict: string): void => {};
  const acceptor = new TlsAcceptor({
    clock,
    log: silentLogger,
    tls: { certFile: fileWith(own.cert), keyFile: fileWith(own.key), trustedCaFile: fileWith(ca) },
    endpoint: "client",
    verifiesSourceAddress: false,
    handshakes: new HandshakeQueue(clock),
    onSecure: () => decide("accepted"),
    onRejected: ({ reason }) => decide(reason),
  });
  const server = createServer((socket) => acceptor.accept(socket.on("error", () => {})));
  await once(server.listen(0, "127.0.0.1"), "listening");
  const { port } = server.address() as AddressInfo;
  const socket = connect({ ...leaf, host: "127.0.0.1", port, ca: own.cert }).on("error", () => {});
  t.after(() => [socket.destroy(), server.close()]);
  return new Promise((resolve) => (decide = resolve));
}

async function serve(t: TestContext, leaf: PemPair): Promise<{ host: string; port: number }> {
  const server = createHttpsServer(leaf, (_, response) => response.end());
  await once(server.listen(0, "127.0.0.1"), "listening");
  t.after(() => server.close().closeAllConnections());
  return { host: "127.0.0.1", port: (server.address() as AddressInfo).port };
}

async function verdictOf(connection: Writable, event = "secureConnect"): Promise<string> {
  const textOf = (error: Error) => tlsErrorText(error) ?? error.message;
  const verdict = await once(connection, event).then(() => "accepted", textOf);
  connection.on("error", () => {}).destroy();
  return verdict;
}

async function assertVerdict(t: TestContext, leaf: PemPair, ca: string, verdict: RegExp) {
  assert.match(await memberVerdict(t, leaf, ca), verdict, "a member's port");
  const target = await serve(t, leaf);
  assert.match(await verdictOf(dialTls(target, { ca }, HTTP)), verdict, "a client");

  const files = { certFile: "", keyFile: "", trustedCaFile: fileWith(ca) };
  const peer = new PeerTls(
    { ...files, isSelfSigned: false, skipClientSanVerification: false },
    { clock: new NodeClock(), log: silentLogger },
  );
  const toPeer = connectSocket(target, { tls: () => peer.clientOptions(target.host) });
  assert.match(await verdictOf(toPeer), verdict, "a peer");

  const agent = new S3Agent("https:", s3Trust([Buffer.from(ca)]));
  const request = get({ ...target, agent, headers: { connection: "close" } });
  assert.match(await verdictOf(request, "response"), verdict, "S3");
}

function issueChain(extensions: readonly string[]): PemPair[] {
  const chain: PemPair[] = [];
  for (const text of extensions)
    chain.unshift(issue(`level${chain.length}`, text, chain[0] ? { by: chain[0] } : {}));
  return chain;
}

/** Returns the leaf with its intermediate CAs. */
function presented(chain: readonly PemPair[]): PemPair {
  const sent = chain.slice(0, Math.max(1, chain.length - 1));
  return { key: chain[0]!.key, cert: sent.map(({ cert }) => cert).join("") };
}

for (const [title, verdict, ...extensions] of CASES) {
  test(`${title} is ${verdict === OK ? "accepted" : "rejected"}`, async (t) => {
    const chain = issueChain(extensions);
    const [leaf, ca] = [presented(chain), chain.at(-1)!.cert];
    await assertVerdict(t, leaf, ca, verdict);
  });
}

test("the rules end at the first trusted CA", async (t) => {
  const chain = issueChain([CA, STRICT, names()]);
  await assertVerdict(t, presented(chain), chain[1]!.cert, OK);
});

const UNTRUSTED = /unknown authority/;

/** Returns the first certificate, with the others as its chain in the given order. */
function sending(leaf: PemPair, ...issuers: PemPair[]): PemPair {
  return { key: leaf.key, cert: [leaf, ...issuers].map(({ cert }) => cert).join("") };
}

test("a copy of the root without its constraints changes nothing", async (t) => {
  const root = issue("root", excludes("db.x.test"));
  const copy = issue("root", CA, { key: root.key });
  const leafFor = (name: string) => sending(issue("leaf", names(name), { by: root }), copy);
  await assertVerdict(t, leafFor("*.x.test"), root.cert, EXCLUDED);
  await assertVerdict(t, leafFor("*.y.test"), root.cert, OK);
});

test("an expired copy of an intermediate CA changes nothing", async (t) => {
  const root = issue("root", CA);
  const middle = issue("middle", STRICT, { by: root });
  const expired = issue("middle", CA, { by: root, key: middle.key, flags: "-days -1" });
  const leafWith = (more: string) =>
    sending(issue("leaf", names() + more, { by: middle }), expired, middle);
  await assertVerdict(t, leafWith(""), root.cert, NO_POLICY);
  await assertVerdict(t, leafWith(policy("1.2.3")), root.cert, OK);
});

test("the order of the intermediate CAs changes nothing", async (t) => {
  for (const [name, verdict] of [
    ["*.x.test", EXCLUDED],
    ["*.y.test", OK],
  ] as const) {
    const [leaf, lower, upper, root] = issueChain([CA, excludes("db.x.test"), CA, names(name)]);
    await assertVerdict(t, sending(leaf!, upper!, lower!), root!.cert, verdict);
  }
});

test("a client rejects a chain whose path it cannot see", async (t) => {
  const [leaf, lower, upper, root] = issueChain([CA, excludes("db.x.test"), CA, names("*.x.test")]);
  const padding = Array.from({ length: 12 }, () => own);
  const target = await serve(t, sending(leaf!, ...padding, upper!, lower!));
  const socket = dialTls(target, { ca: root!.cert }, HTTP);
  assert.match(await verdictOf(socket), UNTRUSTED);
});

test("the rules also apply with the default CAs", async (t) => {
  const root = issue("root", excludes("db.x.test"));
  const copy = issue("root", CA, { key: root.key });
  const env = { ...process.env, NODE_EXTRA_CA_CERTS: fileWith(root.cert) };
  const module = new URL("../../../src/net/peer/dial.ts", import.meta.url);
  for (const [name, verdict] of [
    ["*.x.test", EXCLUDED],
    ["*.y.test", OK],
  ] as const) {
    const target = await serve(t, sending(issue("leaf", names(name), { by: root }), copy));
    const address = { ...target, socketPath: null, isSecure: true, invalidReason: null };
    const script = `const { dial } = await import("${module}");
      const report = (text) => [process.stdout.write(text), socket.destroy()];
      const socket = dial(${JSON.stringify(address)}, {}, { onReady: () => report("accepted") });
      socket.on("error", ({ message }) => report(message));`;
    const args = ["--import", "./tools/register.js", "--input-type=module", "--eval", script];
    const options = { env, cwd: findRoot() };
    assert.match((await promisify(execFile)(process.execPath, args, options)).stdout, verdict);
  }
});
