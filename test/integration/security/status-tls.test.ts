// What `etcdctl status` prints when a real member is healthy and only TLS is wrong.

import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { after, test } from "node:test";
import { assertGolden } from "../../simulation/status/golden.ts";
import { BARE_ENVIRONMENT, MemberProcess, OUR_ETCD } from "../../support/member-process.ts";
import { CertificateAuthority, type Identity } from "../../support/net/authority.ts";
import { freePort, freePorts } from "../../support/ports.ts";
import { programPath } from "../../support/programs.ts";

const root = mkdtempSync(join(tmpdir(), "quorate-status-"));
const ca = new CertificateAuthority(root, "etcd-ca");
const server = ca.issue("m1");
const admin = ca.issue("admin");
const [ports, tlsPort] = [await freePorts(), await freePort()];
const url = `https://127.0.0.1:${tlsPort}`;
// The plaintext port is used for the readiness check.
const member = await MemberProcess.start(OUR_ETCD, join(root, "m1"), ports, [
  `--listen-client-urls=http://127.0.0.1:${ports.client},${url}`,
  `--cert-file=${server.certFile}`,
  `--key-file=${server.keyFile}`,
  `--trusted-ca-file=${ca.certFile}`,
]);
after(async () => {
  await member.stop();
  rmSync(root, { recursive: true });
});

const CA_FLAG = `--cacert=${ca.certFile}`;

function certFlags({ certFile, keyFile }: Identity): string[] {
  return [`--cert=${certFile}`, `--key=${keyFile}`];
}

function status(endpoint: string, ...flags: string[]): Promise<{ out: string; code: number }> {
  const args = ["status", `--endpoints=${endpoint}`, ...flags];
  return new Promise((resolve) => {
    execFile(programPath("etcdctl"), args, { env: BARE_ENVIRONMENT }, (error, out) => {
      resolve({ out, code: Number(error?.code ?? 0) });
    });
  });
}

/**
 * Compares the output with its golden file. Masks paths, ports and times, and joins wrapped lines
 * because the line breaks depend on the masked text.
 */
function assertUnknownStatus(
  name: string,
  condition: string,
  { out, code }: { out: string; code: number },
): void {
  assert.equal(code, 3, out);
  const masked = out
    .replace(/(?<!\.|^UNKNOWN.*)\n {2}(?!Runbook)/gm, " ")
    .replaceAll(root, "/pki")
    .replace(/127\.0\.0\.1:\d+/g, "127.0.0.1:2379")
    .replace(/\d{4}-\d\d-\d\d[ T][\d:]+( UTC|Z)/g, "<time>")
    // Whether the client sees a close, a reset or an alert first is a race.
    .replace(/(server preface: ).*/g, "$1<error>.");
  assertGolden(name, condition, { out: masked, code });
}

test("--cacert is missing", async () => {
  assertUnknownStatus(
    "tls-cacert-missing",
    "--cacert was forgotten.",
    await status(url, ...certFlags(admin)),
  );
});

test("the client certificate is missing or has expired", async () => {
  const expired = certFlags(ca.issue("old-admin", { days: -1 }));
  const [none, old] = await Promise.all([status(url, CA_FLAG), status(url, CA_FLAG, ...expired)]);
  assertUnknownStatus("tls-client-certificate-missing", "--cert and --key were forgotten.", none);
  assertUnknownStatus(
    "tls-client-certificate-expired",
    "The certificate in --cert has expired.",
    old,
  );
});

test("the endpoint has the wrong scheme", async () => {
  const plaintext = await status(url.replace("https", "http"));
  assertUnknownStatus(
    "tls-wrong-scheme",
    "The endpoint is http://, but the port serves TLS.",
    plaintext,
  );
});

test("status mentions a connected client's certificate that expires tomorrow", async () => {
  const { out, code } = await status(url, CA_FLAG, ...certFlags(ca.issue("app", { days: 1.5 })));
  assert.equal(code, 0);
  assert.match(
    out,
    /^NOTICE {2}the client certificate "CN=app" expires in 1d 1\dh\n.* 127\.0\.0\.1/m,
  );
});

test("the server's certificate has expired", async () => {
  const { cert, key } = ca.issue("expired-m1", { days: -1 });
  writeFileSync(server.keyFile, key);
  writeFileSync(server.certFile, cert);
  const result = await status(url, CA_FLAG, ...certFlags(admin));
  assertUnknownStatus(
    "tls-server-certificate-expired",
    "The server's certificate has expired.",
    result,
  );
});
