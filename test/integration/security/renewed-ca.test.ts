// A CA is renewed with the same key, while its certificates still name the old CA certificate.

import assert from "node:assert/strict";
import { execSync } from "node:child_process";
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";
import { renewedCaError } from "../../../src/net/tls/chains.ts";
import { type ContextOptions, contextOptions } from "../../../src/net/tls/context.ts";
import { trialHandshake } from "../../../src/net/tls/trial-handshake.ts";
import { temporaryDirectory } from "../../support/temporary-directory.ts";

const cwd = temporaryDirectory("renewed-ca");
const tls = {
  certFile: join(cwd, "leaf.crt"),
  keyFile: join(cwd, "leaf.key"),
  trustedCaFile: join(cwd, "ca.crt"),
};
const openssl = (args: string) => execSync(`openssl ${args}`, { cwd, stdio: "pipe" });
const newKey = (name: string) => openssl(`ecparam -genkey -name prime256v1 -out ${name}.key`);
const newCa = (flags = "") => openssl(`req -x509 -key ca.key -subj /CN=ca -out ca.crt ${flags}`);

for (const [what, caFlags, keyId] of [
  ["serial number", "", "keyid,issuer:always"],
  [
    "key ID",
    "-addext subjectKeyIdentifier=0123456789abcdef -config /dev/null -addext basicConstraints=CA:TRUE",
    "keyid",
  ],
] as const) {
  test(`a reload survives a new ${what}, but not a new key`, async () => {
    for (const name of ["ca", "leaf"]) newKey(name);
    newCa(caFlags);
    writeFileSync(join(cwd, "ext"), `authorityKeyIdentifier=${keyId}`);
    openssl("req -new -key leaf.key -subj /CN=leaf -out leaf.csr");
    openssl("x509 -req -in leaf.csr -CA ca.crt -CAkey ca.key -extfile ext -out leaf.crt");
    let options: ContextOptions | undefined;
    const acceptsAfterReload = async (): Promise<boolean> => {
      options = contextOptions(tls, true, { previous: options?.trust });
      return (await trialHandshake(options, options)).clientCertError === undefined;
    };
    assert.ok(await acceptsAfterReload());
    assert.equal(renewedCaError(tls.certFile, tls.trustedCaFile), undefined);
    for (let count = 0; count < 2; count++) {
      newCa();
      assert.ok(await acceptsAfterReload());
    }
    assert.match(renewedCaError(tls.certFile, tls.trustedCaFile) ?? "", /add the previous CA/);
    newKey("ca");
    newCa();
    assert.ok(!(await acceptsAfterReload()));
  });
}
