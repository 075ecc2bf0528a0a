// Certificates that Go and OpenSSL treat differently. Each must work, or fail `etcd validate`.

import assert from "node:assert/strict";
import { X509Certificate } from "node:crypto";
import { readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";
import type { SecureContext, SecureContextOptions } from "node:tls";
import { silentLogger } from "../../../src/base/log.ts";
import { processConfigDeps } from "../../../src/daemon/load-config.ts";
import { validate } from "../../../src/daemon/validate.ts";
import { NodeClock } from "../../../src/io/node-clock.ts";
import { dialOptions } from "../../../src/net/grpc/client-tls.ts";
import { contextOptions } from "../../../src/net/tls/context.ts";
import { ReloadingTlsContext } from "../../../src/net/tls/reloading-context.ts";
import { generateCert, type PemPair } from "../../../src/net/tls/self-cert.ts";
import { trialHandshake } from "../../../src/net/tls/trial-handshake.ts";
import { fileWith, issue, openssl } from "../../support/net/openssl-certificates.ts";
import { freePorts } from "../../support/ports.ts";
import { temporaryDirectory } from "../../support/temporary-directory.ts";

const DAY_MS = 24 * 3600_000;
const CA = "basicConstraints=critical,CA:TRUE\n";
const LEAF = "subjectAltName=IP:127.0.0.1\nauthorityKeyIdentifier=none\n";
const root = temporaryDirectory("certificate-shapes");
const ports = await freePorts();

/** All of these CAs have the same subject. */
function caAged(days: number): PemPair {
  const validity = { notBeforeMs: Date.now() - days * DAY_MS, notAfterMs: Date.now() + DAY_MS };
  return generateCert({ commonName: "etcd-ca", hosts: [], ...validity });
}

function filesOf({ cert, key }: PemPair, ...cas: PemPair[]) {
  const trustedCaFile = fileWith(cas.map((ca) => ca.cert).join(""));
  return { certFile: fileWith(cert), keyFile: fileWith(key), trustedCaFile };
}
type Files = ReturnType<typeof filesOf>;

/** Without `ca`, which lists the CAs of `secureContext`, only the context itself decides. */
async function accepts(secureContext: SecureContext, remote: PemPair, ca = remote.cert) {
  const server = contextOptions(filesOf(remote), /* verifiesRemote */ false);
  const result = await trialHandshake(server, { secureContext, ca } as SecureContextOptions);
  return result.serverCertError === undefined;
}

function memberContext(files: Files, clock = new NodeClock()): ReloadingTlsContext {
  return new ReloadingTlsContext(files, { remote: "verified", clock, log: silentLogger });
}

/** Returns the exit code and the output of `etcd validate`, with TLS on one of the ports. */
async function validated(files: Files, port: "peer" | "client" = "peer"): Promise<string> {
  const url = (name: typeof port) =>
    `${name === port ? "https" : "http"}://127.0.0.1:${ports[name]}`;
  const prefix = port === "peer" ? "ETCD_PEER" : "ETCD";
  const environment = {
    ETCD_NAME: "n1",
    ETCD_DATA_DIR: join(root, "data"),
    ETCD_LISTEN_CLIENT_URLS: url("client"),
    ETCD_ADVERTISE_CLIENT_URLS: url("client"),
    ETCD_LISTEN_PEER_URLS: url("peer"),
    ETCD_INITIAL_ADVERTISE_PEER_URLS: url("peer"),
    [`${prefix}_CERT_FILE`]: files.certFile,
    [`${prefix}_KEY_FILE`]: files.keyFile,
    [`${prefix}_TRUSTED_CA_FILE`]: files.trustedCaFile,
  };
  const lines: string[] = [];
  const print = (text: string): void => void lines.push(text);
  const code = await validate(
    {
      ...processConfigDeps([]),
      environment,
      stdout: print,
      stderr: print,
    },
    { kind: "restart" },
  );
  return `${code} ${lines.join("")}`;
}

async function assertWorks(leaf: PemPair, ...cas: PemPair[]): Promise<void> {
  const files = filesOf(leaf, ...cas);
  assert.ok(await accepts(memberContext(files).current(), leaf), "a member rejects it");
  const tls = { ...leaf, ca: readFileSync(files.trustedCaFile) };
  const { secureContext, verify } = dialOptions(tls, "localhost");
  assert.ok(verify !== "skip");
  assert.ok(await accepts(secureContext!, leaf, verify.cas.join("")), "etcdctl rejects it");
  assert.match(await validated(files), /^0 /);
}

test("1024-bit RSA keys work, but shorter keys and SHA-1 do not, as in Go", async () => {
  const key = openssl("genrsa 1024");
  const [ca, smallCa] = [issue("ca", CA), issue("ca", CA, { key })];
  await assertWorks(issue("member", LEAF, { by: smallCa }), smallCa);
  await assertWorks(issue("member", LEAF, { by: ca, key }), ca);
  const tinyCa = issue("ca", CA, { key: openssl("genrsa 768") });
  assert.match(await validated(filesOf(issue("member", LEAF, { by: tinyCa }), tinyCa)), /^1 /);
  const sha1 = issue("member", LEAF, { by: ca, flags: "-sha1" });
  assert.match(await validated(filesOf(sha1, ca)), /^1 .*(too weak|OpenSSL does not accept)/s);
});

test("a list of only TLS 1.3 cipher suites excludes TLS 1.2", async () => {
  const files = { ...filesOf(caAged(1)), cipherSuites: ["TLS_AES_128_GCM_SHA256"] };
  const server = contextOptions(files, /* verifiesRemote */ false);
  await trialHandshake(server, {});
  await assert.rejects(trialHandshake(server, { maxVersion: "TLSv1.2" }));
});

test("an expired intermediate CA does not hide its renewal, and is not trusted", async (t) => {
  const top = issue("top", CA);
  const renewed = issue("middle", CA, { by: top });
  const expired = issue("middle", CA, { by: top, key: renewed.key, flags: "-days -1" });
  const leaf = issue("member", LEAF, { by: renewed });
  const chain = { ...leaf, cert: leaf.cert + renewed.cert };
  await assertWorks(chain, top, expired);
  assert.ok(!(await accepts(memberContext(filesOf(chain, top, expired)).current(), leaf)));
  assert.ok(!(await accepts(memberContext(filesOf(chain, expired)).current(), chain)));

  // The member was started before the CA expired.
  const clock = new NodeClock();
  const startMs = Date.parse(new X509Certificate(expired.cert).validTo) - DAY_MS;
  const { mock } = t.mock.method(clock, "wallMs", () => startMs);
  const running = memberContext(filesOf(chain, top, expired), clock);
  mock.restore();
  assert.ok(await accepts(running.current(), chain));
});

test("of two CAs with one subject, the one in use is preferred", async () => {
  const [older, newer] = [caAged(9), caAged(1)];
  const [ofOlder, ofNewer] = [issue("a", LEAF, { by: older }), issue("b", LEAF, { by: newer })];
  await assertWorks(ofOlder, newer, older);
  assert.match(await validated(filesOf(ofOlder, newer, older), "client"), /^0 .*several CAs/s);
  const unrelated = issue("member", LEAF);
  assert.ok(await accepts(memberContext(filesOf(unrelated, newer, older)).current(), ofOlder));
  const rotated = filesOf(ofNewer, older, newer);
  assert.ok(await accepts(memberContext(rotated).current(), ofNewer));
  assert.match(await validated(rotated), /^1 .*an older one with the same subject/s);
});

test("adding a CA with the same subject locks out no client, and removing a CA does", async () => {
  // The added CA is first in the file, is older, and has signed the member's certificate.
  const [current, added] = [issue("etcd-ca", CA), caAged(9)];
  const client = issue("client", LEAF, { by: current });
  const files = filesOf(issue("member", LEAF, { by: added }), current);
  const context = memberContext(files);
  writeFileSync(files.trustedCaFile, added.cert + current.cert);
  assert.ok(await accepts(context.current(), client));
  writeFileSync(files.trustedCaFile, added.cert);
  assert.ok(!(await accepts(context.current(), client)));
});

test("validate fails for the certificates that only Go accepts", async () => {
  const ca = issue("ca", `${CA}nameConstraints=critical,permitted;DNS:corp.test`);
  await assertWorks(issue("member", LEAF, { by: ca }), ca);
  const dotted = filesOf(issue("etcd.peer", LEAF, { by: ca }), ca);
  assert.match(await validated(dotted), /^1 .*members would reject .* OpenSSL/s);
  assert.match(await validated(dotted, "client"), /^1 .*etcdctl would reject .* OpenSSL/s);
  const namedLikeCa = issue("ca", LEAF, { by: ca });
  const cannotSign = issue("member", `${LEAF}keyUsage=keyEncipherment`, { by: ca });
  for (const leaf of [namedLikeCa, cannotSign])
    assert.match(await validated(filesOf(leaf, ca)), /^1 /);
});

// Without the fix, Node would follow the cycle forever, and the test would time out.
test("CAs that have cross-signed each other work if one of them is also listed as a root", async () => {
  const [a, b] = [issue("a", CA), issue("b", CA)];
  const crossed = [issue("a", CA, { by: b, key: a.key }), issue("b", CA, { by: a, key: b.key })];
  const leaves = [a, b].map((by) => issue("leaf", LEAF, { by }));
  assert.throws(() => memberContext(filesOf(leaves[0]!, ...crossed)), /have signed each other/);
  const others = Array.from({ length: 40 }, (_, at) => issue(`other${at}`, CA));
  const context = memberContext(filesOf(leaves[0]!, ...crossed, b, ...others)).current();
  for (const leaf of leaves) assert.ok(await accepts(context, leaf));
});

test("validate fails for a certificate that only OpenSSL accepts", async () => {
  const unmarked = issue("ca", "keyUsage=keyCertSign");
  const files = filesOf(issue("member", LEAF, { by: unmarked }), unmarked);
  assert.match(await validated(files), /^1 .*members would reject .*INVALID_CA/s);
});

test("a CA that gains its CA flag works although the unmarked copy is still listed", async () => {
  const unmarked = issue("ca", "keyUsage=keyCertSign");
  const marked = issue("ca", CA, { key: unmarked.key });
  await assertWorks(issue("member", LEAF, { by: unmarked }), unmarked, marked);
});

test("OpenSSL's trust settings in a CA file still forbid the use of a CA", async () => {
  const ca = issue("ca", CA);
  const leaf = issue("member", LEAF, { by: ca });
  for (const [flag, isAccepted] of [
    ["-addtrust", true],
    ["-addreject", false],
  ] as const) {
    const marked = { ...ca, cert: openssl(`x509 -trustout ${flag} serverAuth`, ca.cert) };
    assert.equal(await accepts(memberContext(filesOf(leaf, marked)).current(), leaf), isAccepted);
  }
});
