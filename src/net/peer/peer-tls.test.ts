// Tests which peer certificates are accepted, and the errors for those that are rejected.

import assert from "node:assert/strict";
import { X509Certificate } from "node:crypto";
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { after, afterEach, test } from "node:test";
import { revocationList } from "../../../test/support/net/authority.ts";
import { mockDns } from "../../../test/support/net/name-server.ts";
import {
  closeNodes,
  introduce,
  type Node,
  portOf,
  RecordingLog,
  startNode,
} from "../../../test/support/net/peers.ts";
import { atIntervals, until, WAIT_MS } from "../../../test/support/until.ts";
import { silentLogger } from "../../base/log.ts";
import type { PeerResponse } from "../../io/io.ts";
import { NodeClock } from "../../io/node-clock.ts";
import type { PeerError } from "../../io/peer-error.ts";
import { type Message, MessageType, newMessage } from "../../wire/generated/messages/raft.ts";
import { selfCertFiles } from "../tls/auto-tls.ts";
import { RevocationList } from "../tls/revocation.ts";
import { generateCert } from "../tls/self-cert.ts";
import { PeerTls, type PeerTlsOptions } from "./peer-tls.ts";

const A = 0xan;
const B = 0xbn;
const DAY_MS = 24 * 3600 * 1000;
const RESEND_MS = 20;

const directory = mkdtempSync(join(tmpdir(), "peer-tls-"));
let fileCount = 0;
// Nodes that reject each other keep redialing, and their handshakes would delay the later tests.
afterEach(closeNodes);
after(() => rmSync(directory, { recursive: true, force: true }));

interface Identity {
  readonly certFile: string;
  readonly keyFile: string;
}

function identity(options: {
  hosts?: string[];
  commonName?: string;
  isExpired?: boolean;
}): Identity {
  const pair = generateCert({
    hosts: options.hosts ?? ["127.0.0.1"],
    commonName: options.commonName ?? `member ${fileCount}`,
    notBeforeMs: Date.now() - 10 * DAY_MS,
    notAfterMs: Date.now() + (options.isExpired === true ? -DAY_MS : DAY_MS),
  });
  const base = join(directory, String(fileCount++));
  writeFileSync(`${base}.crt`, pair.cert);
  writeFileSync(`${base}.key`, pair.key);
  return { certFile: `${base}.crt`, keyFile: `${base}.key` };
}

function bundle(...identities: Identity[]): string {
  const path = join(directory, `${fileCount++}.ca`);
  const certs = identities.map(({ certFile }) => new X509Certificate(read(certFile)).toString());
  writeFileSync(path, certs.join(""));
  return path;
}

function read(path: string): Buffer {
  return process.getBuiltinModule("node:fs").readFileSync(path);
}

function options(own: Identity, changes: Partial<PeerTlsOptions> = {}): PeerTlsOptions {
  return {
    ...own,
    clientCertFile: "",
    clientKeyFile: "",
    trustedCaFile: "",
    clientCertAuth: false,
    crlFile: "",
    allowedCns: [],
    allowedHostnames: [],
    skipClientSanVerification: false,
    isSelfSigned: false,
    minVersion: "TLS1.2",
    maxVersion: "",
    cipherSuites: [],
    ...changes,
  };
}

async function start(id: bigint, tls: PeerTlsOptions, log = new RecordingLog()): Promise<Node> {
  return startNode(id, { tls, log });
}

/** Starts two members that know each other. Returns them with B's log. */
async function pair(a: PeerTlsOptions, b: PeerTlsOptions): Promise<[Node, Node, RecordingLog]> {
  const log = new RecordingLog();
  const found: [Node, Node] = [await start(A, a), await start(B, b, log)];
  introduce(...found);
  return [...found, log];
}

function message(from: Node, to: Node): Message {
  return { ...newMessage(), type: MessageType.MsgHeartbeat, from: from.id, to: to.id, term: 1 };
}

function getVersion(from: Node, to: Node, bypassesPool = false): Promise<PeerResponse | PeerError> {
  const request = { method: "GET", path: "/version", bypassesPool, timeoutMs: WAIT_MS } as const;
  return new Promise((resolve) => from.transport.request(to.url, request, resolve));
}

async function assertConnected(a: Node, b: Node): Promise<void> {
  // Messages go by POST until the stream is established. Some may be lost with a connection.
  const haveBothReceived = (): boolean =>
    [a, b].every(({ handlers }) => handlers.messages.length > 0);
  const send = (): void => {
    if (haveBothReceived()) return;
    a.transport.send([message(a, b)]);
    b.transport.send([message(b, a)]);
    setTimeout(send, RESEND_MS);
  };
  send();
  await a.handlers.until(() => a.handlers.messages.length > 0);
  await b.handlers.until(() => b.handlers.messages.length > 0);
}

/** Waits until the member has rejected a connection, ignoring client disconnects. */
async function rejection(log: RecordingLog): Promise<Record<string, unknown>> {
  const find = (): RecordingLog["lines"][number] | undefined =>
    log.lines.find(
      ({ message, fields }) =>
        message === "rejected connection on peer endpoint" && fields["error"] !== "EOF",
    );
  await until(() => find() !== undefined, { ...atIntervals, what: "a rejected connection" });
  return find()!.fields;
}

test("members with certificates from trusted CAs can connect", async () => {
  const [one, two] = [identity({}), identity({})];
  const trustedCaFile = bundle(one, two);
  const clientCertAuth = true;
  const [a, b] = await pair(
    options(one, { trustedCaFile, clientCertAuth }),
    options(two, { trustedCaFile, clientCertAuth }),
  );
  await assertConnected(a, b);
});

test("with self-signed certificates, connections are encrypted but not verified", async () => {
  const selfSigned = async (name: string): Promise<PeerTlsOptions> => {
    const hosts = ["127.0.0.1:2380"];
    const deps = { directory: join(directory, name), hosts, validityYears: 1 };
    const files = await selfCertFiles({ ...deps, clock: new NodeClock(), log: silentLogger });
    return options(files, { isSelfSigned: true });
  };
  const [a, b] = await pair(await selfSigned("one"), await selfSigned("two"));
  await assertConnected(a, b);
  // A restart reuses the same certificate.
  const again = await selfSigned("one");
  assert.deepEqual(read(again.certFile), read(join(directory, "one", "cert.pem")));
});

test("outgoing connections can use a separate client certificate", async () => {
  const [one, two] = [identity({}), identity({})];
  const client = identity({ commonName: "client" });
  const trustedCaFile = bundle(one, two, client);
  const both = { trustedCaFile, clientCertAuth: true };
  const own = { clientCertFile: client.certFile, clientKeyFile: client.keyFile };
  const [a, b] = await pair(options(one, { ...both, ...own }), options(two, both));
  await assertConnected(a, b);
});

test("a client without a certificate is rejected with Go's error", async () => {
  const [one, two] = [identity({}), identity({})];
  const trustedCaFile = bundle(one, two);
  const log = new RecordingLog();
  const target = await start(B, options(two, { trustedCaFile, clientCertAuth: true }), log);
  const { connect } = await import("node:tls");
  const socket = connect({ port: portOf(target), host: "127.0.0.1", rejectUnauthorized: false });
  socket.on("error", () => {});
  const { error } = await rejection(log);
  assert.equal(error, "tls: client didn't provide a certificate");
});

test("a certificate from an untrusted CA is rejected", async () => {
  const [one, two] = [identity({}), identity({})];
  const [a, b, log] = await pair(
    options(one, { trustedCaFile: bundle(one, two), clientCertAuth: true }),
    options(two, { trustedCaFile: bundle(two), clientCertAuth: true }),
  );
  const { error } = await rejection(log);
  const text = "tls: failed to verify certificate: x509: certificate signed by unknown authority";
  assert.equal(error, text);
  assert.deepEqual([a.handlers.messages, b.handlers.messages], [[], []]);
});

test("an expired certificate is rejected", async () => {
  const [one, two] = [identity({ isExpired: true }), identity({})];
  const both = { trustedCaFile: bundle(one, two), clientCertAuth: true };
  const [, , log] = await pair(options(one, both), options(two, both));
  const { error } = await rejection(log);
  assert.match(String(error), /x509: certificate has expired or is not yet valid$/);
});

for (const [problem, isExpired, expected] of [
  ["expired", true, /certificate has expired/],
  ["untrusted", false, /unknown authority/],
] as const) {
  test(`a new connection reveals an ${problem} certificate while the pooled one works`, async () => {
    const [one, two, next] = [identity({}), identity({}), identity({ isExpired })];
    const trustedCaFile = isExpired ? bundle(one, two, next) : bundle(one, two);
    const a = await start(A, options(one, { trustedCaFile }));
    const b = await start(B, options(two, { trustedCaFile }));
    const request = (bypassesPool: boolean) => getVersion(a, b, bypassesPool);
    assert.ok(!((await request(/* bypassesPool */ false)) instanceof Error));
    writeFileSync(two.certFile, read(next.certFile));
    writeFileSync(two.keyFile, read(next.keyFile));
    assert.ok(!((await request(/* bypassesPool */ false)) instanceof Error));
    const error = await request(/* bypassesPool */ true);
    assert.ok(error instanceof Error);
    assert.equal(error.kind, "tls");
    assert.match(error.message, expected);
  });
}

test("a server certificate for another host is rejected", async () => {
  const [one, two] = [identity({}), identity({ hosts: ["127.0.0.9"] })];
  const trustedCaFile = bundle(one, two);
  const a = await start(A, options(one, { trustedCaFile }));
  const b = await start(B, options(two, { trustedCaFile }));
  const response = await getVersion(a, b);
  assert.equal(
    (response as Error).message,
    "tls: failed to verify certificate: x509: certificate is valid for 127.0.0.9, not 127.0.0.1",
  );
});

test("a server's certificate may be for the discovery domain", async () => {
  const [one, two] = [identity({}), identity({ hosts: ["cluster.example"] })];
  const trustedCaFile = bundle(one, two);
  const b = await start(B, options(two, { trustedCaFile }));
  const requestVersion = async (serverName: string): Promise<unknown> => {
    const a = await start(A, options(one, { trustedCaFile, serverName }));
    return getVersion(a, b);
  };
  assert.ok(!((await requestVersion("cluster.example")) instanceof Error));
  assert.match(
    String(await requestVersion("other.example")),
    /valid for cluster.example, not other.example$/,
  );
});

test("a client certificate for another address is rejected unless the check is disabled", async () => {
  const [one, two] = [identity({}), identity({})];
  const otherAddress = identity({ hosts: ["10.1.2.3"] });
  const both = { trustedCaFile: bundle(one, two, otherAddress), clientCertAuth: true };
  const client = { clientCertFile: otherAddress.certFile, clientKeyFile: otherAddress.keyFile };
  const [, , log] = await pair(options(one, { ...both, ...client }), options(two, both));
  const fields = await rejection(log);
  assert.deepEqual(fields["ip-addresses"], ["10.1.2.3"]);
  assert.match(
    String(fields["error"]),
    /^x509: certificate is valid for 10\.1\.2\.3, not 127\.0\.0\.1$/,
  );
  const lax = { ...both, skipClientSanVerification: true };
  const [a, b] = await pair(options(one, { ...lax, ...client }), options(two, lax));
  await assertConnected(a, b);
});

test("only allowed common names and host names are accepted", async () => {
  const [one, two] = [identity({ commonName: "m1" }), identity({ commonName: "m2" })];
  const both = { trustedCaFile: bundle(one, two), clientCertAuth: true };
  const allowedCns = ["m1", "m2"];
  const [a, b] = await pair(
    options(one, { ...both, allowedCns }),
    options(two, { ...both, allowedHostnames: ["x", "127.0.0.1"] }),
  );
  await assertConnected(a, b);
  const [, , log] = await pair(options(one, both), options(two, { ...both, allowedCns: ["m2"] }));
  const { error } = await rejection(log);
  assert.equal(error, "client certificate authentication failed");
});

test("a certificate is rejected as soon as it is added to the CRL", async () => {
  const [one, two] = [identity({}), identity({})];
  const crlFile = join(directory, "revoked.crl");
  writeFileSync(crlFile, revocationList([]));
  const both = { trustedCaFile: bundle(one, two), clientCertAuth: true };
  const [a, b, log] = await pair(options(one, both), options(two, { ...both, crlFile }));
  await assertConnected(a, b);
  const { serialNumber } = new X509Certificate(read(one.certFile));
  writeFileSync(crlFile, revocationList([serialNumber]));
  a.transport.removePeer(B);
  a.transport.addPeer(B, [b.url]);
  const { error } = await rejection(log);
  assert.equal(error, `transport: certificate serial ${serialNumber.toLowerCase()} revoked`);
});

test("a certificate that other members will reject causes a warning", () => {
  const log = new RecordingLog();
  const path = join(directory, "server-only");
  const validity = { notBeforeMs: Date.now(), notAfterMs: Date.now() + DAY_MS };
  const { cert, key } = generateCert({ hosts: [], usages: ["serverAuth"], ...validity });
  writeFileSync(`${path}.crt`, cert);
  writeFileSync(`${path}.key`, key);
  const files = { certFile: `${path}.crt`, keyFile: `${path}.key` };
  const deps = { clock: new NodeClock(), log };
  new PeerTls(options(files, { trustedCaFile: files.certFile }), deps);
  const reasons = log.lines.map(({ fields }) => fields["reason"]);
  assert.deepEqual(reasons, ["its extended key usage lacks clientAuth"]);
});

test("contradictory options get etcd's error texts", () => {
  const one = identity({});
  const construct = (changes: Partial<PeerTlsOptions>) => () =>
    new PeerTls(options(one, changes), { clock: new NodeClock(), log: silentLogger });
  assert.throws(
    construct({ keyFile: "" }),
    /KeyFile and CertFile must both be present\[key: , cert: /,
  );
  assert.throws(
    construct({ clientCertFile: "x" }),
    /must both be present or both absent: key: , cert: x/,
  );
  assert.throws(
    construct({ allowedCns: ["a", "b"], allowedHostnames: ["c"] }),
    /mutually exclusive \(cns=\["a" "b"\], hostnames=\["c"\]\)/,
  );
});

test("a revocation list made by openssl is accepted", () => {
  const opensslCrl = Buffer.from(OPENSSL_CRL, "base64");
  const found = (file: Uint8Array): string[] => {
    const list = new RevocationList(file);
    return ["1001", "abcdef0123456789", "77", "10", "1"].filter((serial) => list.has(serial));
  };
  assert.deepEqual(found(opensslCrl), ["1001", "abcdef0123456789"]);
  // The root CA and the intermediate CA each have a CRL.
  const pem = (list: Buffer): string =>
    `-----BEGIN X509 CRL-----\n${list.toString("base64")}\n-----END X509 CRL-----\n`;
  const other = revocationList(["77"]);
  const both = ["1001", "abcdef0123456789", "77"];
  assert.deepEqual(found(Buffer.from(pem(opensslCrl) + pem(other))), both);
  assert.deepEqual(found(Buffer.concat([opensslCrl, other])), both);
  assert.deepEqual(found(revocationList([])), []);
  const corrupted = revocationList(["77"]);
  corrupted[corrupted.indexOf(0x77) - 2] = 5;
  const cut = Buffer.from(pem(opensslCrl) + pem(other).slice(0, -20));
  for (const file of [
    new Uint8Array(0),
    Buffer.from("nothing"),
    opensslCrl.subarray(0, 40),
    corrupted,
    cut,
  ]) {
    assert.throws(() => new RevocationList(file), /malformed crl/);
  }
});

const OPENSSL_CRL =
  "MIHYMIGAAgEBMAoGCCqGSM49BAMCMA0xCzAJBgNVBAMMAmNhFw0yNjExMjExNDMzMThaFw0yNjEyMjExNDMzMTha" +
  "MDEwEwICEAEXDTI2MDEwMTAwMDAwMFowGgIJAKvN7wEjRWeJFw0yNjAxMDEwMDAwMDBaoA8wDTALBgNVHRQEBAIC" +
  "EAAwCgYIKoZIzj0EAwIDRwAwRAIgXKT8QZc5kD0QoxBODq3hNqd4MTJwC/NGPwTCSS63T+cCIF9a4xgJSGrno48k" +
  "GDevDSXqKU5jWSbz2nHc6LChT4Bo";

test("members verify each other's certificates over unixs://", async () => {
  const own = identity({ hosts: ["localhost"] });
  const tls = options(own, { trustedCaFile: bundle(own), clientCertAuth: true });
  const a = await startNode(A, { tls, url: `unixs://${join(directory, "a")}` });
  const b = await startNode(B, { tls, url: `unixs://${join(directory, "b")}` });
  introduce(a, b);
  await assertConnected(a, b);
});

test("a member dials only peers with an allowed name", () => {
  const peer = identity({ commonName: "other" });
  const errorWith = (allowedCns: string[]): string | undefined => {
    const deps = { clock: new NodeClock(), log: silentLogger };
    const tls = new PeerTls(options(peer, { trustedCaFile: peer.certFile, allowedCns }), deps);
    const { verify } = tls.clientOptions("127.0.0.1");
    assert.ok(verify !== "skip");
    const certificate = new X509Certificate(read(peer.certFile));
    return verify.nameError(certificate) ?? undefined;
  };
  assert.equal(errorWith(["other"]), undefined);
  assert.equal(errorWith(["member"]), "client certificate authentication failed");
});

test("a request that fails in its lookup, or times out there, is a DNS error", async (t) => {
  const files = { "resolv.conf": "nameserver 127.0.0.1\ndomain .\noptions timeout:1 attempts:1" };
  await mockDns(t, (query) => (query.endsWith("slow.test") ? "silence" : undefined), files);
  const node = await start(A, options(identity({})));
  for (const [host, timeoutMs, text] of [
    ["gone.test", WAIT_MS, /^dial tcp: lookup gone.test on .*: no such host$/],
    ["slow.test", 1, /^dial tcp: lookup slow.test: i\/o timeout$/],
  ] as const) {
    const request = { method: "GET", path: "/version", timeoutMs } as const;
    const error = (await new Promise<unknown>((resolve) =>
      node.transport.request(`https://${host}:2380`, request, resolve),
    )) as PeerError;
    assert.equal(error.kind, "dns");
    assert.match(error.message, text);
  }
});

test("peers that cannot verify each other's addresses in DNS report that as the cause", async (t) => {
  const server = await mockDns(t, (query) => {
    if (query.startsWith("PTR")) return "failure";
    return query.startsWith("A ") ? ["127.0.0.1"] : [];
  });
  const shared = identity({ hosts: ["*.pods.test"] });
  const tls = options(shared, { trustedCaFile: shared.certFile });
  const named = (node: Node) => ({ ...node, url: node.url.replace("127.0.0.1", "n.pods.test") });
  const [a, b] = [await start(A, tls), await start(B, tls)];
  await getVersion(b, named(a));
  const error = (await getVersion(a, named(b))) as PeerError;
  assert.equal(error.kind, "dns");
  assert.match(error.message, /^cannot verify the address 127.0.0.1: lookup .*arpa. on .*aving$/);
  const { reply } = server;
  server.reply = (query) => (query.startsWith("PTR") ? ["n.pods.test"] : reply(query));
  // The test node serves no such path, but it has responded.
  assert.equal(((await getVersion(a, named(b))) as PeerResponse).status, 404);
});
