// Handshakes over real sockets: files replaced while a port is open, resumed sessions, and slow
// clients.

import assert from "node:assert/strict";
import {
  createCipheriv,
  createHmac,
  generateKeyPairSync,
  sign,
  X509Certificate,
} from "node:crypto";
import { once } from "node:events";
import { mkdtempSync, readFileSync, writeFileSync } from "node:fs";
import {
  type AddressInfo,
  createServer,
  connect as dial,
  type Server,
  type Socket,
} from "node:net";
import { join } from "node:path";
import { duplexPair } from "node:stream";
import { after, test } from "node:test";
import {
  type ConnectionOptions,
  connect,
  createSecureContext,
  createServer as createTlsServer,
  TLSSocket,
} from "node:tls";
import { AsnConvert, OctetString } from "@peculiar/asn1-schema";
import * as x509 from "@peculiar/asn1-x509";
import { SteppedClock } from "../../../test/support/manual-clock.ts";
import { CertificateAuthority, type Identity } from "../../../test/support/net/authority.ts";
import { mockDns } from "../../../test/support/net/name-server.ts";
import { findRoot } from "../../../test/support/repository.ts";
import { temporaryDirectory } from "../../../test/support/temporary-directory.ts";
import { until } from "../../../test/support/until.ts";
import { silentLogger } from "../../base/log.ts";
import { clientNameOf } from "../remote-address.ts";
import { TlsAcceptor } from "./acceptor.ts";
import { installChainVerifier } from "./chain-verifier.ts";
import { checkTlsFiles } from "./check-files.ts";
import { HandshakeQueue } from "./handshake-queue.ts";
import type { TlsOptions } from "./options.ts";
import { RevocationList, revocationError } from "./revocation.ts";
import { generateCert } from "./self-cert.ts";
import { UNTRUSTED_CLIENT } from "./tls-error-text.ts";

const root = temporaryDirectory("secured");

const authority = new CertificateAuthority(root);
const server = authority.issue("server");
const client = authority.issue("client", { hosts: [] });

/** A port that sends "welcome" to each client that it accepts. */
class TestPort {
  readonly clock: SteppedClock = new SteppedClock();
  readonly handshakes: HandshakeQueue = new HandshakeQueue(this.clock);
  readonly rejections: string[] = [];
  readonly errors: string[] = [];
  /** The latest session that a client could try to resume, even if it was then rejected. */
  lastSession: Buffer | undefined;
  serve: (socket: Socket) => void = (socket) => void socket.write("welcome");
  readonly #server: Server;
  readonly #sockets = new Set<Socket>();

  constructor(options: Partial<TlsOptions> = {}, verifiesSourceAddress = false) {
    // OpenSSL uses the real time.
    this.clock.advance(Date.now() - this.clock.wallMs());
    const tls = { certFile: server.certFile, keyFile: server.keyFile, ...options };
    const recordRejection = (
      _: string,
      { error = "" }: Readonly<Record<string, unknown>> = {},
    ): void => {
      this.rejections.push(String(error));
    };
    const acceptor = new TlsAcceptor({
      clock: this.clock,
      log: {
        ...silentLogger,
        debug: recordRejection,
        warn: recordRejection,
        error: (_, fields) => void this.errors.push(String(fields?.["error"])),
      },
      tls,
      endpoint: "client",
      verifiesSourceAddress,
      handshakes: this.handshakes,
      onSecure: (socket) => this.serve(socket),
      onRejected() {},
    });
    this.#server = createServer((socket) => {
      this.#sockets.add(socket);
      socket.on("error", () => socket.destroy());
      acceptor.accept(socket);
    });
  }

  async open(): Promise<this> {
    await new Promise<void>((resolve) => this.#server.listen(0, "127.0.0.1", resolve));
    after(() => this.close());
    return this;
  }

  get port(): number {
    return (this.#server.address() as AddressInfo).port;
  }

  /** Resolves with the socket if the client is accepted, or else with undefined. */
  connect(
    identity: Identity | undefined,
    options: ConnectionOptions = {},
  ): Promise<Admitted | undefined> {
    const credentials = identity === undefined ? {} : { cert: identity.cert, key: identity.key };
    return new Promise((resolve) => {
      const target = { port: this.port, host: "127.0.0.1", ca: authority.cert };
      const socket = connect({ ...target, ...credentials, ...options });
      socket.on("error", () => socket.destroy());
      socket.on("close", () => resolve(undefined));
      socket.on("session", (session: Buffer) => (this.lastSession = session));
      socket.once("data", () => resolve({ socket }));
    });
  }

  close(): void {
    this.#server.close();
    for (const socket of this.#sockets) socket.destroy();
  }
}

interface Admitted {
  readonly socket: TLSSocket;
}

test("a new revocation list or CA file applies to the next connection", async () => {
  const trustedCaFile = join(root, "trusted.crt");
  writeFileSync(trustedCaFile, authority.cert);
  // Write an empty CRL.
  authority.revoke();
  const testPort = await new TestPort({ trustedCaFile, crlFile: authority.crlFile }).open();
  const first = await testPort.connect(client);

  // Open connections survive.
  authority.revoke(client);
  assert.equal(await testPort.connect(client), undefined);
  assert.match(testPort.rejections.at(-1)!, /^transport: certificate serial [0-9a-f]+ revoked$/);
  assert.equal(first!.socket.destroyed, false);

  const next = new CertificateAuthority(root, "next");
  const newcomer = next.issue("newcomer", { hosts: [] });
  const known = authority.issue("known", { hosts: [] });
  assert.ok(await testPort.connect(known));
  assert.equal(await testPort.connect(newcomer), undefined);
  writeFileSync(trustedCaFile, next.cert);
  assert.ok(await testPort.connect(newcomer));
  assert.equal(await testPort.connect(known), undefined);
  assert.match(testPort.rejections.at(-1)!, /x509: certificate signed by unknown authority$/);
});

test("a session is resumed only on a port that verifies no certificates", async () => {
  for (const maxVersion of ["TLSv1.2", "TLSv1.3"] as const) {
    for (const trustedCaFile of ["", authority.certFile]) {
      const testPort = await new TestPort({ trustedCaFile }).open();
      await testPort.connect(client, { maxVersion });
      await until(() => testPort.lastSession !== undefined || trustedCaFile !== "");
      const again = await testPort.connect(client, { maxVersion, session: testPort.lastSession });
      assert.equal(again?.socket.isSessionReused(), trustedCaFile === "", maxVersion);
    }
  }
});

test("without a CA file, the system CAs are loaded in time slices", async (t) => {
  const certFile = join(root, "replaced.crt");
  const bundle = join(root, "system.crt");
  const others = ["one", "two", "three"].map((name) => new CertificateAuthority(root, name));
  writeFileSync(certFile, server.cert);
  writeFileSync(bundle, [authority, ...others].map(({ cert }) => cert).join("\n"));
  const before = process.env["SSL_CERT_FILE"];
  process.env["SSL_CERT_FILE"] = bundle;
  t.after(() => {
    if (before === undefined) delete process.env["SSL_CERT_FILE"];
    else process.env["SSL_CERT_FILE"] = before;
  });
  const testPort = await new TestPort({ certFile, clientCertAuth: true }).open();
  const clients = others.map((one) => one.issue("friend", { hosts: [] }));
  const newcomer = new CertificateAuthority(root, "newest").issue("friend", { hosts: [] });
  const areAdmitted = async (): Promise<boolean[]> =>
    Promise.all(
      [...clients, newcomer].map(async (one) => (await testPort.connect(one)) !== undefined),
    );
  assert.deepEqual(await areAdmitted(), [true, true, true, false]);
  // Changing the certificate file triggers a reload.
  writeFileSync(certFile, `${server.cert}\n`);
  assert.deepEqual(await areAdmitted(), [true, true, true, false]);
  assert.deepEqual(await areAdmitted(), [true, true, true, false]);
});

test("an error in one new connection ends only that connection", async () => {
  const testPort = await new TestPort().open();
  const { serve } = testPort;
  testPort.serve = () => {
    throw new Error("planted fault");
  };
  assert.equal(await testPort.connect(undefined), undefined);
  assert.deepEqual(testPort.errors, ["planted fault"]);
  testPort.serve = serve;
  assert.ok(await testPort.connect(undefined));
});

test("a partially written file is ignored, and the previous version stays in use", async () => {
  const trustedCaFile = join(root, "half.crt");
  const crlFile = join(root, "half.crl");
  writeFileSync(trustedCaFile, authority.cert);
  const revoked = authority.issue("revoked", { hosts: [] });
  const clean = authority.issue("clean", { hosts: [] });
  authority.revoke(revoked);
  const list = process.getBuiltinModule("node:fs").readFileSync(authority.crlFile);
  writeFileSync(crlFile, list);
  const testPort = await new TestPort({ trustedCaFile, crlFile }).open();
  writeFileSync(crlFile, list.subarray(0, 20));
  for (const content of ["", authority.cert.slice(0, 200), authority.cert.slice(0, -5)]) {
    writeFileSync(trustedCaFile, content);
    assert.ok(await testPort.connect(clean));
    assert.equal(await testPort.connect(revoked), undefined);
  }
});

test("a new certificate is not used until its key is written, even if the key type changes", async () => {
  const certFile = join(root, "pair.crt");
  const keyFile = join(root, "pair.key");
  const { privateKey } = generateKeyPairSync("rsa", { modulusLength: 2048 });
  writeFileSync(certFile, server.cert);
  writeFileSync(keyFile, server.key);
  const testPort = await new TestPort({ certFile, keyFile }).open();
  writeFileSync(keyFile, privateKey.export({ type: "pkcs8", format: "pem" }));
  assert.ok(await testPort.connect(undefined));
  assert.throws(
    () => checkTlsFiles({ certFile, keyFile }),
    /private key does not match public key/,
  );
});

test("an intermediate CA in the bundle is a trust anchor", async () => {
  const middle = new CertificateAuthority(root, "middle", authority);
  const member = middle.issue("member", { hosts: [] });
  const testPort = await new TestPort({ trustedCaFile: middle.certFile }).open();
  assert.ok(await testPort.connect(member));
  assert.equal(await testPort.connect(authority.issue("other", { hosts: [] })), undefined);
});

test("a client whose own certificate is in the bundle is identified by that certificate", async () => {
  const middle = new CertificateAuthority(root, "unlisted", authority);
  const pinned = middle.issue("pinned", { hosts: [] });
  const testPort = await new TestPort({ trustedCaFile: pinned.certFile }).open();
  let name = "";
  testPort.serve = (socket) => void socket.write((name = clientNameOf(socket)));
  assert.ok(await testPort.connect({ ...pinned, cert: pinned.cert + middle.cert }));
  assert.equal(name, "pinned");
});

test("a certificate that fails OpenSSL's key usage check is rejected", async () => {
  const certificates = join(findRoot(), "test/integration/security/certificates");
  const testPort = await new TestPort({ trustedCaFile: join(certificates, "trusted.pem") }).open();
  // "encrypts" lacks digitalSignature, and the other two lack clientAuth.
  for (const name of ["encrypts", "any", "serves"]) {
    const pem = readFileSync(join(certificates, `${name}.pem`), "latin1");
    const identity = { cert: pem, key: pem, certFile: "", keyFile: "" };
    assert.equal(await testPort.connect(identity), undefined, name);
  }
  const reason = "certificate specifies an incompatible key usage";
  assert.deepEqual(
    testPort.rejections.map((text) =>
      text.replace(/.*x509: /, "").replace(/, the .*digitalSignature.*\)/, ", …)"),
    ),
    [`${reason} (where present, …)`, reason, reason],
  );
});

test("a certificate that names a trusted CA but was signed with another key is rejected", async () => {
  const testPort = await new TestPort({ trustedCaFile: authority.certFile }).open();
  const impostor = new CertificateAuthority(mkdtempSync(join(root, "impostor-")));
  const forged = impostor.issue("root", { hosts: [] });
  assert.equal(await testPort.connect(forged), undefined);
  assert.equal(await testPort.connect({ ...forged, cert: forged.cert + impostor.cert }), undefined);
});

test("a chain that no trusted CA has signed ends the handshake, and is never read", async (t) => {
  const testPort = await new TestPort({ trustedCaFile: authority.certFile }).open();
  const impostor = new CertificateAuthority(mkdtempSync(join(root, "impostor-")));
  const forged = impostor.issue("root", { hosts: [], days: -1 });
  const stranger = new CertificateAuthority(root, "stranger").issue("stranger");
  const { mock } = t.mock.method(TLSSocket.prototype, "getPeerCertificate");
  for (const { cert, key } of [
    forged,
    { ...forged, cert: forged.cert + impostor.cert },
    stranger,
  ]) {
    const socket = connect({ port: testPort.port, cert, key, rejectUnauthorized: false });
    await assert.rejects(once(socket, "data"), /SSL alert number/);
  }
  await until(() => testPort.rejections.length === 3);
  assert.deepEqual(new Set(testPort.rejections), new Set([UNTRUSTED_CLIENT]));
  assert.equal(mock.callCount(), 0);
});

test("a client certificate cannot act as a CA", async () => {
  const testPort = await new TestPort({ trustedCaFile: authority.certFile }).open();
  const { cert, key } = generateCert({
    hosts: [],
    commonName: "root",
    issuer: { commonName: "client", key: client.key },
    isCa: false,
    notBeforeMs: Date.now() - 1e6,
    notAfterMs: Date.now() + 1e9,
  });
  assert.equal(await testPort.connect({ ...client, cert: cert + client.cert, key }), undefined);
});

test("a port that requires certificates accepts only the allowed names, and reports them", async () => {
  const trustedCaFile = authority.certFile;
  const named = authority.issue("named", { hosts: ["app.example"] });
  for (const rule of [{ allowedCns: ["named"] }, { allowedHostnames: ["app.example"] }]) {
    const testPort = await new TestPort({ trustedCaFile, ...rule }).open();
    const names: string[] = [];
    testPort.serve = (socket) =>
      void socket.write("welcome", () => names.push(clientNameOf(socket)));
    assert.equal(await testPort.connect(undefined), undefined);
    assert.equal(await testPort.connect(client), undefined);
    assert.ok(await testPort.connect(named));
    assert.deepEqual(names, ["named"]);
  }
});

test("a client's source address must match an IP address or DNS name in its certificate", async (t) => {
  const SOURCE = "127.7.7.7";
  let ptrRecord = "";
  // The lookups would time out long after the test.
  const files = { "resolv.conf": "nameserver 127.0.0.1\ndomain .\noptions timeout:5 attempts:999" };
  await mockDns(
    t,
    (query) => {
      if (query.includes("unanswered")) return "silence";
      if (query.startsWith("PTR")) return ptrRecord === "" ? "silence" : [ptrRecord];
      return query.startsWith("AAAA") ? [] : [query === "A here.example" ? SOURCE : "192.0.2.1"];
    },
    files,
  );
  const testPort = await new TestPort(
    { trustedCaFile: authority.certFile },
    /* verifiesSourceAddress */ true,
  ).open();
  for (const [host, reverseName, isAdmitted] of [
    [SOURCE, "", true],
    ["192.0.2.1", "", false],
    ["here.example", "other.example", true],
    ["unanswered.example here.example", "", true],
    ["there.example", "other.example", false],
    ["there.example", "there.example", true],
    ["*.pods.example", "a.pods.example", true],
    ["*.pods.example", "evilpods.example", false],
  ] as const) {
    ptrRecord = reverseName;
    const admitted = await testPort.connect(authority.issue("caller", { hosts: host.split(" ") }), {
      localAddress: SOURCE,
    } as ConnectionOptions);
    assert.equal(admitted !== undefined, isAdmitted, `${host} from ${reverseName}`);
  }
});

test("revoking an intermediate CA rejects its clients", async () => {
  const top = new CertificateAuthority(root, "top");
  const middle = new CertificateAuthority(root, "revoked-middle", top);
  const leaf = middle.issue("leaf", { hosts: [] });
  const chain = { ...leaf, cert: leaf.cert + middle.cert };
  // Write an empty CRL.
  top.revoke();
  const testPort = await new TestPort({ trustedCaFile: top.certFile, crlFile: top.crlFile }).open();
  assert.ok(await testPort.connect(chain));
  top.revoke({ ...leaf, cert: middle.cert });
  const filler = top.issue("filler").cert;
  // OpenSSL skips an expired namesake of the revoked CA, but Node links the chain through it.
  const expired = new CertificateAuthority(root, "revoked-middle", top, /* days */ -1).cert;
  for (const maxVersion of ["TLSv1.2", "TLSv1.3"] as const) {
    for (const padding of ["", filler.repeat(100), expired]) {
      const padded = { ...leaf, cert: leaf.cert + padding + middle.cert };
      // The second attempt has the ticket, if any, from the first.
      for (let attempt = 0; attempt < 2; attempt++) {
        const options = { maxVersion, session: testPort.lastSession };
        assert.equal(await testPort.connect(padded, options), undefined);
        assert.match(testPort.rejections.at(-1)!, /revoked$/);
      }
    }
  }
  // A chain that Node has linked through a namesake cannot be checked.
  const linked = [leaf.cert, expired, top.cert].map((pem) => new X509Certificate(pem));
  const list = new RevocationList(readFileSync(top.crlFile));
  const error = revocationError(linked, list, { cas: [linked[2]!], nowMs: Date.now() });
  assert.match(error!, /cannot be checked for revocation/);
});

test("with a revocation list, intermediate CAs may be sent in any order", async () => {
  const top = new CertificateAuthority(root, "first");
  const expired = new CertificateAuthority(root, "second", top, /* days */ -1).cert;
  const upper = new CertificateAuthority(root, "second", top);
  const lower = new CertificateAuthority(root, "third", upper);
  const leaf = lower.issue("leaf", { hosts: [] });
  const orders = [upper.cert + lower.cert, expired + top.cert + upper.cert + lower.cert];
  top.revoke();
  const testPort = await new TestPort({ trustedCaFile: top.certFile, crlFile: top.crlFile }).open();
  for (const cas of orders) assert.ok(await testPort.connect({ ...leaf, cert: leaf.cert + cas }));
  top.revoke({ ...leaf, cert: upper.cert });
  for (const cas of orders) {
    assert.equal(await testPort.connect({ ...leaf, cert: leaf.cert + cas }), undefined);
    assert.match(testPort.rejections.at(-1)!, /revoked$/);
  }
});

/** Returns `client` with a certificate whose CRL distribution points are the DER in `hex`. */
function withCrlPoints(hex: string): Identity {
  const certificate = AsnConvert.parse(new X509Certificate(client.cert).raw, x509.Certificate);
  const extnValue = new OctetString(Buffer.from(hex.replaceAll(" ", ""), "hex"));
  const { tbsCertificate } = certificate;
  tbsCertificate.extensions!.push(
    new x509.Extension({ extnID: x509.id_ce_cRLDistributionPoints, extnValue }),
  );
  const signature = sign(
    "sha256",
    Buffer.from(AsnConvert.serialize(tbsCertificate)),
    authority.key,
  );
  certificate.signatureValue = Uint8Array.from(signature).buffer;
  const der = Buffer.from(AsnConvert.serialize(certificate));
  return { ...client, cert: new X509Certificate(der).toString() };
}

test("as in Go, a CRL distribution point must not be named relative to the issuer", async (t) => {
  const testPort = await new TestPort({ trustedCaFile: authority.certFile }).open();
  const url = "3007 a005 a003 860178";
  const name = "a10a 3008 0603550403 0c0178";
  for (const [points, isAdmitted] of [
    [`3009 ${url}`, true],
    [`3019 ${url} 300e a00c ${name}`, false],
    // OpenSSL also reads an indefinite length, and a tag of two bytes.
    [`3080 300e a00c ${name} 0000`, false],
    [`3011 300f bf000c ${name}`, false],
  ] as const) {
    const identity = withCrlPoints(points);
    assert.equal((await testPort.connect(identity)) !== undefined, isAdmitted, points);
  }

  // A client must end the handshake too, because the rest of it would expand the names.
  const { cert, key } = withCrlPoints(`3010 300e a00c ${name}`);
  const rogue = createTlsServer({ cert, key, maxVersion: "TLSv1.2" }).listen(0, "127.0.0.1");
  t.after(() => rogue.close());
  await once(rogue, "listening");
  const secureContext = createSecureContext({ ca: authority.cert });
  installChainVerifier(secureContext);
  const { port } = rogue.address() as AddressInfo;
  const socket = connect({ port, host: "127.0.0.1", secureContext, rejectUnauthorized: false });
  t.after(() => socket.destroy());
  await assert.rejects(once(socket, "secureConnect"));
});

test("a trusted CA is revoked only by its own issuer's list", async () => {
  const top = new CertificateAuthority(root, "upper");
  const middle = new CertificateAuthority(root, "listed-middle", top);
  const leaf = middle.issue("leaf", { hosts: [] });
  const namesake = new CertificateAuthority(mkdtempSync(join(root, "other-")), "listed-middle")
    .cert;
  const trustedCaFile = join(root, "both.crt");
  writeFileSync(trustedCaFile, middle.cert + top.cert);
  // Many guides give an intermediate CA and its first certificate the same serial number.
  for (const issuer of [middle, top]) {
    issuer.revoke({ ...leaf, cert: middle.cert });
    const testPort = await new TestPort({ trustedCaFile, crlFile: issuer.crlFile }).open();
    for (const cert of [leaf.cert, leaf.cert + namesake]) {
      assert.equal((await testPort.connect({ ...leaf, cert })) === undefined, issuer === top);
    }
  }
});

test("a root CA is not revoked with a certificate that has its serial number", async () => {
  const top = new CertificateAuthority(root, "counting");
  const [revoked, clean] = [top.issue("revoked"), top.issue("clean")];
  top.revoke(revoked, { ...revoked, cert: top.cert });
  const testPort = await new TestPort({ trustedCaFile: top.certFile, crlFile: top.crlFile }).open();
  for (const cert of [clean.cert, clean.cert + top.cert])
    assert.ok(await testPort.connect({ ...clean, cert }));
  assert.equal(await testPort.connect(revoked), undefined);
});

test("the certificates that a rejected client sends do not stay in memory", async () => {
  const testPort = await new TestPort({ trustedCaFile: authority.certFile }).open();
  const expired = authority.issue("expired", { days: -1 });
  const secureContext = createSecureContext({
    ca: authority.cert,
    key: expired.key,
    cert: expired.cert.repeat(150),
  });
  const rssAfter = async (count: number): Promise<number> => {
    for (let i = 0; i < count; i++) await testPort.connect(undefined, { secureContext });
    return process.memoryUsage.rss();
  };
  const before = await rssAfter(10);
  // `getPeerX509Certificate` leaks at least 30 MB here.
  const grownBytes = (await rssAfter(50)) - before;
  assert.ok(grownBytes < 15e6, `${grownBytes} bytes`);
});

test("an unusable revocation list is rejected at startup", () => {
  const files = { certFile: server.certFile, keyFile: server.keyFile };
  assert.throws(() => checkTlsFiles({ ...files, crlFile: server.keyFile }), /malformed crl/);
});

test("TLS versions and cipher suites are enforced", async () => {
  const modern = await new TestPort({ minVersion: "TLS1.3" }).open();
  assert.equal(await modern.connect(undefined, { maxVersion: "TLSv1.2" }), undefined);
  assert.ok(await modern.connect(undefined));
  const cipherSuites = ["TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384"];
  const old = await new TestPort({ maxVersion: "TLS1.2", cipherSuites }).open();
  assert.equal(await old.connect(undefined, { minVersion: "TLSv1.3" }), undefined);
  const other = { ciphers: "ECDHE-ECDSA-AES128-GCM-SHA256" };
  assert.equal(await old.connect(undefined, other), undefined);
  assert.ok(await old.connect(undefined));
});

test("a replaced server certificate is used for the next connection", async () => {
  const { certFile, keyFile } = authority.issue("rotated");
  const testPort = await new TestPort({ certFile, keyFile }).open();
  const next = authority.issue("rotated");
  const admitted = await testPort.connect(undefined);
  assert.equal(admitted?.socket.getPeerX509Certificate()?.toString().trim(), next.cert.trim());
});

test("TLS renegotiation is rejected", async () => {
  const testPort = await new TestPort().open();
  const admitted = await testPort.connect(undefined, { maxVersion: "TLSv1.2" });
  const { socket } = admitted!;
  const closed = new Promise((resolve) => socket.on("close", resolve));
  socket.renegotiate({}, () => {});
  await closed;
});

/** Returns `count` KeyUpdate records and one with data, each encrypted with the next key. */
function keyUpdates(trafficSecret: Buffer, count: number): Buffer {
  const expand = (secret: Buffer, label: string, length: number): Buffer => {
    const name = Buffer.from(`tls13 ${label}`);
    const info = Buffer.from([0, length, name.length, ...name, 0, 1]);
    return createHmac("sha256", secret).update(info).digest().subarray(0, length);
  };
  const header = Buffer.from([23, 3, 3, 0, 22]);
  // The last byte is the content type.
  const update = Buffer.from([24, 0, 0, 1, 0, 22]);
  const data = Buffer.from([1, 2, 3, 4, 5, 23]);
  const parts: Buffer[] = [];
  for (let at = 0, secret = trafficSecret; at <= count; at++) {
    const message = at < count ? update : data;
    const cipher = createCipheriv(
      "aes-128-gcm",
      expand(secret, "key", 16),
      expand(secret, "iv", 12),
    );
    parts.push(header, cipher.setAAD(header).update(message), cipher.final(), cipher.getAuthTag());
    secret = expand(secret, "traffic upd", 32);
  }
  return Buffer.concat(parts);
}

test("a flood of key updates closes the connection, but a few do not", async () => {
  const testPort = await new TestPort().open();
  for (const [count, isClosed] of [
    [100, false],
    [2000, true],
  ] as const) {
    const accepted = new Promise<Socket>((resolve) => (testPort.serve = resolve));
    // The records are written below the client's own TLS layer.
    const raw = dial(testPort.port, "127.0.0.1").on("error", () => {});
    const [inner, outer] = duplexPair();
    raw.pipe(outer).pipe(raw);
    const lines: string[] = [];
    connect({ socket: inner, rejectUnauthorized: false, ciphers: "TLS_AES_128_GCM_SHA256" })
      .on("keylog", (line) => lines.push(`${line}`.trim()))
      .on("error", () => {});
    const socket = (await accepted).resume();
    let hasData = false;
    socket.on("data", () => (hasData = true));
    const secret = lines.find((line) => line.startsWith("CLIENT_TRAFFIC_SECRET_0"))!.split(" ")[2]!;
    raw.write(keyUpdates(Buffer.from(secret, "hex"), count));
    await until(() => socket.destroyed || hasData);
    assert.deepEqual([socket.destroyed, hasData], [isClosed, !isClosed]);
    raw.destroy();
  }
});

test("a client that connects and sends nothing is disconnected, and delays no other client", async () => {
  const testPort = await new TestPort().open();
  const silent = dial(testPort.port, "127.0.0.1");
  silent.on("error", () => {});
  const closed = new Promise((resolve) => silent.on("close", resolve));
  // Send half of a ClientHello, which would start the expensive work once complete.
  silent.write(Buffer.from([0x16, 3, 1, 2, 0, 1, 0]));
  assert.ok(await testPort.connect(undefined));
  testPort.clock.advance(12_000);
  await closed;
  assert.deepEqual(testPort.rejections, ["i/o timeout"]);
});

test("a queued handshake is removed when its client disconnects", async (t) => {
  const testPort = await new TestPort().open();
  const { handshakes } = testPort;
  // The handshake is never scheduled.
  const ready = t.mock.method(handshakes, "markReady", () => {});
  const client = connect({ port: testPort.port, host: "127.0.0.1", ca: authority.cert });
  client.on("error", () => {});
  await until(() => ready.mock.callCount() === 1);
  assert.equal(handshakes.size, 1);
  client.destroy();
  await until(() => handshakes.size === 0);
});
