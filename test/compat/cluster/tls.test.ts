// Quorate and etcd members authenticate each other with mutual TLS.

import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";
import { generateCert } from "../../../src/net/tls/self-cert.ts";
import { variants } from "../../support/scale.ts";
import { temporaryDirectory } from "../../support/temporary-directory.ts";
import { load, SHORT_LOG, withCluster } from "./mixed-cluster.ts";

const DAY_MS = 24 * 3600 * 1000;

const root = temporaryDirectory("tls");

/** Creates one self-signed certificate that serves as the CA and as every member's identity. */
function certificate(): { readonly certFile: string; readonly keyFile: string } {
  const nowMs = Date.now();
  const { cert, key } = generateCert({
    hosts: ["127.0.0.1"],
    commonName: "member",
    notBeforeMs: nowMs - DAY_MS,
    notAfterMs: nowMs + DAY_MS,
  });
  const [certFile, keyFile] = [join(root, "member.crt"), join(root, "member.key")];
  writeFileSync(certFile, cert);
  writeFileSync(keyFile, key);
  return { certFile, keyFile };
}

const { certFile, keyFile } = certificate();
const settings: readonly (readonly [string, readonly string[]])[] = [
  [
    "mutual TLS with an allowed CN",
    [
      `--peer-cert-file=${certFile}`,
      `--peer-key-file=${keyFile}`,
      `--peer-trusted-ca-file=${certFile}`,
      "--peer-client-cert-auth",
      "--peer-cert-allowed-cn=member",
    ],
  ],
  ["auto TLS", ["--peer-auto-tls"]],
];

for (const [name, flags] of variants(settings, 1)) {
  test(`${name}: each member leads once and sends a snapshot`, { timeout: 600_000 }, async () => {
    const flavors = ["ours", "3.7", "3.6"] as const;
    await withCluster(root, flavors, [...SHORT_LOG, ...flags], async (cluster) => {
      for (const [index, member] of cluster.members.entries()) {
        await cluster.makeLeader(member);
        const absent = cluster.members[(index + 1) % flavors.length]!;
        await absent.stop("SIGTERM");
        await load(cluster, index, 400);
        absent.start();
        await absent.untilHealthy();
        await cluster.assertEqual();
      }
    });
  });
}
