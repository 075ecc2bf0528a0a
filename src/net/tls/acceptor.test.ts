import assert from "node:assert/strict";
import { X509Certificate } from "node:crypto";
import { test } from "node:test";
import { createSecureContext } from "node:tls";
import { hostnameError } from "./certificate-checks.ts";
import { openSslCiphers } from "./context.ts";
import { generateCert } from "./self-cert.ts";
import { tlsErrorText } from "./tls-error-text.ts";

function error(code: string, message: string): Error & { code: string } {
  return Object.assign(new Error(message), { code });
}

test("OpenSSL alerts and errors are translated into Go's wording", () => {
  const alert = (number: number): string | undefined =>
    tlsErrorText(
      error("ERR_SSL_X", `1234:error:0A:SSL routines:x:y:z.c:918:SSL alert number ${number}\n`),
    );
  assert.equal(alert(42), "remote error: tls: bad certificate");
  assert.equal(alert(48), "remote error: tls: unknown certificate authority");
  const notTls = error("ERR_SSL_HTTP_REQUEST", "http request");
  assert.equal(tlsErrorText(notTls), "tls: first record does not look like a TLS handshake");
  assert.equal(tlsErrorText(error("ERR_OTHER", "something else")), undefined);
});

test("Go's cipher names are translated to OpenSSL's, in order", () => {
  const list = openSslCiphers([
    "TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256",
    "TLS_AES_128_GCM_SHA256",
    "TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305",
  ]);
  assert.match(list, /^TLS_AES_128[^:]*:[^:]*:[^:]*:ECDHE-RSA-AES128-GCM-SHA256:ECDHE-ECDSA-CHA/);
  assert.match(openSslCiphers([]), /^TLS_AES_128_GCM_SHA256:.*:ECDHE-RSA-AES256-SHA$/);
  createSecureContext({ ciphers: openSslCiphers([]) });
  assert.throws(() => openSslCiphers(["TLS_X"]), /unexpected TLS cipher suite "TLS_X"/);
});

test("a self-signed certificate is valid", () => {
  const notBeforeMs = Date.UTC(2026, 0, 2, 3, 4, 5);
  const notAfterMs = Date.UTC(2066, 11, 31);
  const hosts = ["127.0.0.1", "::1", "2001:db8::ff00:42:8329", "etcd.example", "*.nodes.local"];
  const organization = "etcd";
  const { cert, key } = generateCert({ hosts, notBeforeMs, notAfterMs, organization });
  const parsed = new X509Certificate(cert);
  assert.equal(parsed.subject, "O=etcd");
  assert.ok(parsed.verify(parsed.publicKey));
  assert.ok(parsed.ca);
  assert.equal(Date.parse(parsed.validFrom), notBeforeMs);
  assert.equal(Date.parse(parsed.validTo), notAfterMs);
  assert.ok(parsed.checkIP("127.0.0.1"));
  assert.ok(parsed.checkIP("2001:db8::ff00:42:8329"));
  assert.ok(parsed.checkIP("::1"));
  assert.equal(parsed.checkIP("127.0.0.2"), undefined);
  assert.ok(parsed.checkHost("etcd.example"));
  assert.ok(parsed.checkHost("a.nodes.local"));
  assert.match(key, /PRIVATE KEY/);
});

test("a certificate for another host gets Go's error text", () => {
  const validity = { notBeforeMs: 0, notAfterMs: Date.UTC(2066, 1, 1) };
  const errorFor = (hosts: readonly string[], host: string): string | null =>
    hostnameError(
      new X509Certificate(generateCert({ hosts, commonName: "cn.example", ...validity }).cert),
      host,
    );
  const both = ["::1", "127.0.0.1", "etcd.example", "*.nodes.example"];
  for (const host of ["::1", "127.0.0.1", "etcd.example", "a.nodes.example"]) {
    assert.equal(errorFor(both, host), null);
  }
  assert.equal(
    errorFor(both, "10.0.0.1"),
    "x509: certificate is valid for ::1, 127.0.0.1, not 10.0.0.1",
  );
  assert.equal(
    errorFor(both, "other"),
    "x509: certificate is valid for etcd.example, *.nodes.example, not other",
  );
  assert.equal(
    errorFor(["etcd.example"], "10.0.0.1"),
    "x509: cannot validate certificate for 10.0.0.1 because it doesn't contain any IP SANs",
  );
  assert.equal(
    errorFor(["10.0.0.1"], "other"),
    "x509: certificate is not valid for any names, but wanted to match other",
  );
  assert.equal(
    errorFor([], "cn.example"),
    "x509: certificate relies on legacy Common Name field, use SANs instead",
  );
});
