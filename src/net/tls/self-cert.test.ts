import assert from "node:assert/strict";
import { createPrivateKey, X509Certificate } from "node:crypto";
import { test } from "node:test";
import { generateCert } from "./self-cert.ts";

test("a generated certificate has the requested subject, names and validity", () => {
  const { cert, key } = generateCert({
    organization: "etcd",
    commonName: "m1",
    hosts: ["a.example", "10.0.0.1", "::", "fe80::1%eth0", "::ffff:1.2.3.4"],
    // Dates before 2050 are encoded as UTCTime, later ones as GeneralizedTime.
    notBeforeMs: Date.parse("2026-01-02T03:04:05.678Z"),
    notAfterMs: Date.parse("2126-01-02T03:04:05.678Z"),
  });
  const certificate = new X509Certificate(cert);
  assert.equal(certificate.subject, "O=etcd\nCN=m1");
  assert.deepEqual(certificate.subjectAltName?.split(", "), [
    "DNS:a.example",
    "IP Address:10.0.0.1",
    "IP Address:0:0:0:0:0:0:0:0",
    "IP Address:FE80:0:0:0:0:0:0:1",
    "IP Address:0:0:0:0:0:FFFF:102:304",
  ]);
  assert.equal(certificate.validFrom, "Jan  2 03:04:05 2026 GMT");
  assert.equal(certificate.validTo, "Jan  2 03:04:05 2126 GMT");
  assert.ok(certificate.ca);
  assert.ok(certificate.verify(certificate.publicKey));
  assert.ok(certificate.checkPrivateKey(createPrivateKey(key)));
});
