// Self-signed certificates for --auto-tls and --peer-auto-tls. They are generated on first startup
// and reused afterwards.

import { existsSync, mkdirSync, writeFileSync } from "node:fs";
import { join, resolve } from "node:path";
import { KeyedSet } from "../../base/keyed-map.ts";
import type { Logger } from "../../base/log.ts";
import type { Clock } from "../../io/io.ts";

const YEAR_MS = 365 * 24 * 3600 * 1000;

interface SelfCertFiles {
  readonly certFile: string;
  readonly keyFile: string;
}

/**
 * Returns the paths of the certificate and key in `directory`, generating them if necessary.
 * `hosts` are host:port pairs such as "127.0.0.1:2380".
 * @throws Error when the directory cannot be written
 */
export async function selfCertFiles(options: {
  readonly directory: string;
  readonly hosts: readonly string[];
  readonly validityYears: number;
  readonly clock: Clock;
  readonly log: Logger;
}): Promise<SelfCertFiles> {
  const { directory, hosts, validityYears, clock, log } = options;
  if (validityYears === 0) {
    const error = new Error("selfSignedCertValidity is invalid,it should be greater than 0");
    log.warn("cannot generate cert", { error });
    throw error;
  }
  mkdirSync(directory, { recursive: true, mode: 0o700 });
  const certFile = resolve(join(directory, "cert.pem"));
  const keyFile = resolve(join(directory, "key.pem"));
  if (existsSync(certFile) && existsSync(keyFile)) return { certFile, keyFile };
  const notBeforeMs = clock.wallMs();
  const notAfterMs = notBeforeMs + validityYears * YEAR_MS;
  log.warn("automatically generate certificates", {
    "certificate-validity-bound-not-after": new Date(notAfterMs).toISOString(),
  });
  const names = hosts.map((host) => host.replace(/:\d+$/, "").replace(/^\[|\]$/g, ""));
  const unique = [...new KeyedSet(names)].filter((name) => name !== "");
  // Imported lazily from a separate JavaScript bundle, because the ASN.1 library is only needed to
  // generate a certificate.
  const { generateCert } = await import("./self-cert.ts");
  const pair = generateCert({ hosts: unique, notBeforeMs, notAfterMs, organization: "etcd" });
  writeFileSync(certFile, pair.cert, { mode: 0o600 });
  log.info("created cert file", { path: certFile });
  writeFileSync(keyFile, pair.key, { mode: 0o600 });
  log.info("created key file", { path: keyFile });
  return { certFile, keyFile };
}
