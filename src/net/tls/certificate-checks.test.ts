import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { X509Certificate } from "node:crypto";
import { readFileSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";
import { revocationList } from "../../../test/support/net/authority.ts";
import { findRoot } from "../../../test/support/repository.ts";
import { TYPESCRIPT_ARGS } from "../../../tools/paths.ts";
import {
  allowlistError,
  allowsClientAuth,
  commonNameOf,
  hostnameError,
} from "./certificate-checks.ts";
import { RevocationList } from "./revocation.ts";
import { generateCert } from "./self-cert.ts";

/** Made with `openssl req -x509 -subj "/CN=ann/CN=root"`. */
const TWO_NAMES = `-----BEGIN CERTIFICATE-----
MIIBjzCCATWgAwIBAgIUbsjlhDC7T4jdvt6OXSOfYSYUDFswCgYIKoZIzj0EAwIw
HTEMMAoGA1UEAwwDYW5uMQ0wCwYDVQQDDARyb290MB4XDTI2MTIyMjEzMTA0N1oX
DTI2MTIyMzEzMTA0N1owHTEMMAoGA1UEAwwDYW5uMQ0wCwYDVQQDDARyb290MFkw
EwYHKoZIzj0CAQYIKoZIzj0DAQcDQgAErHaDDlYN2y3OJjaNP1SROPBmTFeGppFO
4nvpHC9J7SJStZOtbI7+OBrysgWV3tf9eIwAEGkns0PU3kgCBU8QZaNTMFEwHQYD
VR0OBBYEFPFigR/4M3prFyri0vjF0NsognA3MB8GA1UdIwQYMBaAFPFigR/4M3pr
Fyri0vjF0NsognA3MA8GA1UdEwEB/wQFMAMBAf8wCgYIKoZIzj0EAwIDSAAwRQIh
AIa3jdGaXa3LohvVr/HX8GmsbOtkfoxn5ZtAbN4nY5+/AiAoOKBQRTCUW23/vq5v
He2enqxHvW0O11xugVid3RmNkg==
-----END CERTIFICATE-----`;

test("the last of two common names wins, as in Go", () => {
  const certificate = new X509Certificate(TWO_NAMES);
  assert.equal(commonNameOf(certificate), "root");
  const tls = { certFile: "", keyFile: "" };
  assert.equal(allowlistError(certificate, { ...tls, allowedCns: ["root"] }), null);
  assert.notEqual(allowlistError(certificate, { ...tls, allowedCns: ["ann"] }), null);
});

test("node:tls is fully initialized even if a common name is read first", () => {
  const program = `
    const { commonNameOf } = await import("${new URL("certificate-checks.ts", import.meta.url)}");
    commonNameOf(new (process.getBuiltinModule("node:crypto").X509Certificate)(\`${TWO_NAMES}\`));
    console.log(typeof process.getBuiltinModule("node:tls").createSecureContext);`;
  const args = [...TYPESCRIPT_ARGS, "--input-type=module", "-e", program];
  assert.equal(execFileSync(process.execPath, args).toString(), "function\n");
});

test("a certificate is valid for the hosts that Go accepts", () => {
  const isValidFor = (name: string, host: string): boolean => {
    const notAfterMs = Date.now() + 1e9;
    const { cert } = generateCert({ hosts: [name], notBeforeMs: Date.now(), notAfterMs });
    return hostnameError(new X509Certificate(cert), host) === null;
  };
  assert.ok(isValidFor("*.example.com", "a.example.com"));
  assert.ok(isValidFor("A.example.com", "a.example.com"));
  for (const [name, host] of [
    ["*.example.com", "b.a.example.com"],
    ["*.example.com", "example.com"],
    // OpenSSL would accept partial wildcards, and treat a host with a leading dot as a pattern.
    ["a*.example.com", "ab.example.com"],
    ["a.example.com", ".example.com"],
  ] as const) {
    assert.ok(!isValidFor(name, host), `${name} ${host}`);
  }
});

/**
 * Reads a test certificate. Its name describes its key usage: "any" has only anyExtendedKeyUsage,
 * "serves" has only serverAuth, and "encrypts" has serverAuth and clientAuth but cannot sign.
 */
function readCertificate(name: string): X509Certificate {
  return new X509Certificate(
    readFileSync(join(findRoot(), `test/integration/security/certificates/${name}.pem`)),
  );
}

test("a server-only certificate is detected", () => {
  assert.deepEqual(
    ["any", "encrypts", "serves"].map((name) => allowsClientAuth(readCertificate(name))),
    [false, true, false],
  );
});

test("a serial number is looked up without its leading zeros", () => {
  const list = new RevocationList(revocationList(["0abc", "00ff"]));
  assert.deepEqual(
    ["0ABC", "abc", "FF", "bc"].map((serial) => list.has(serial)),
    [true, true, true, false],
  );
});

test("a negative serial number is found, and differs from the positive one with its bytes", () => {
  const list = new RevocationList(revocationList(["fedcba99", "ff"]));
  assert.deepEqual(
    ["-01234567", "-01", "01234567", "FF"].map((serial) => list.has(serial)),
    [true, true, false, false],
  );
});

test("a wildcard stands for exactly one label, even in a short name", () => {
  const { cert } = generateCert({ hosts: ["*.etcd", "n*.db"], notBeforeMs: 0, notAfterMs: 1e12 });
  const hosts = ["etcd-0.etcd", "A.ETCD.", "etcd", ".etcd", "a.b.etcd", "aetcd", "n1.db"];
  const matching = hosts.filter((host) => hostnameError(new X509Certificate(cert), host) === null);
  assert.deepEqual(matching, ["etcd-0.etcd", "A.ETCD."]);
});
