import assert from "node:assert/strict";
import { test } from "node:test";
import { CertificateAuthority } from "../../../test/support/net/authority.ts";
import { temporaryDirectory } from "../../../test/support/temporary-directory.ts";
import { checkTlsFiles } from "./context.ts";

const root = temporaryDirectory("context");

test("a mismatched certificate and key are rejected with Go's error", () => {
  const authority = new CertificateAuthority(root, "ca");
  const one = authority.issue("one");
  const other = authority.issue("other");
  checkTlsFiles({ ...one, trustedCaFile: authority.certFile, clientCertAuth: true });
  assert.throws(
    () => checkTlsFiles({ ...one, keyFile: other.keyFile }),
    /^Error: tls: private key does not match public key \(.*one.*, .*other.*\)$/,
  );
});

test("a CA bundle without certificates is rejected", () => {
  const authority = new CertificateAuthority(root, "ca2");
  const one = authority.issue("one2");
  assert.throws(
    () => checkTlsFiles({ ...one, trustedCaFile: one.keyFile, clientCertAuth: true }),
    /^Error: no certificate in /,
  );
});
