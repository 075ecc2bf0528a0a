// Creates test certificates without openssl: an authority that issues and revokes them.

import assert from "node:assert/strict";
import { X509Certificate } from "node:crypto";
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { makeSelfCert, type PemPair, type Usage } from "../../../src/net/tls/self-cert.ts";

const DAY_MS = 24 * 3600 * 1000;

export interface Identity extends PemPair {
  readonly certFile: string;
  readonly keyFile: string;
}

interface IdentityOptions {
  /** Default: the loopback address. */
  readonly hosts?: readonly string[];
  readonly usages?: readonly Usage[];
  /** Days of validity from now. Default: 100. */
  readonly days?: number;
}

export class Authority {
  readonly certFile: string;
  readonly cert: string;
  readonly #name: string;
  readonly #key: string;
  readonly #directory: string;
  readonly #revoked: string[] = [];

  /**
   * Writes its files to `<directory>/<name>.…`. `above` signs the certificate; without it, it is
   * self-signed.
   */
  constructor(directory: string, name = "ca", above?: Authority, days = 300) {
    const { cert, key } = makeSelfCert({
      hosts: [],
      commonName: name,
      isAuthority: true,
      issuer: above === undefined ? undefined : { commonName: above.#name, key: above.#key },
      ...validity(days),
    });
    this.#directory = directory;
    this.#name = name;
    this.#key = key;
    this.cert = cert;
    this.certFile = join(directory, `${name}.crt`);
    writeFileSync(this.certFile, cert);
  }

  /** The path of the revocation list, which `revoke` rewrites. */
  get crlFile(): string {
    return join(this.#directory, `${this.#name}.crl`);
  }

  issue(commonName: string, options: IdentityOptions = {}): Identity {
    const pair = makeSelfCert({
      hosts: options.hosts ?? ["127.0.0.1"],
      commonName,
      usages: options.usages,
      issuer: { commonName: this.#name, key: this.#key },
      isAuthority: false,
      ...validity(options.days ?? 100),
    });
    const path = join(this.#directory, `${this.#name}-${commonName}`);
    const files = { certFile: `${path}.crt`, keyFile: `${path}.key` };
    writeFileSync(files.certFile, pair.cert);
    writeFileSync(files.keyFile, pair.key);
    return { ...pair, ...files };
  }

  /** Revokes the certificates and writes the revocation list with all revoked ones so far. */
  revoke(...identities: readonly Identity[]): void {
    for (const { cert } of identities) this.#revoked.push(new X509Certificate(cert).serialNumber);
    writeFileSync(this.crlFile, revocationList(this.#revoked));
  }
}

function validity(days: number): { notBeforeMs: number; notAfterMs: number } {
  const nowMs = Date.now();
  return { notBeforeMs: nowMs - 10 * DAY_MS, notAfterMs: nowMs + days * DAY_MS };
}

/**
 * Returns a revocation list in DER with serial numbers in hex, and only the fields that we read.
 */
function revocationList(serials: readonly string[]): Buffer {
  const time = der(0x17, Buffer.from("260101000000Z"));
  const entries = serials.map((serial) => der(0x30, der(2, Buffer.from(serial, "hex")), time));
  const revoked = entries.length === 0 ? [] : [der(0x30, ...entries)];
  const body = der(0x30, der(2, Buffer.from([1])), der(0x30), der(0x30), time, ...revoked);
  return der(0x30, body, der(0x30), der(3, Buffer.from([0])));
}

function der(tag: number, ...contents: Uint8Array[]): Buffer {
  const content = Buffer.concat(contents);
  assert.ok(content.length < 0x100, `${content.length} bytes need a longer length`);
  return Buffer.concat([Buffer.from([tag, 0x81, content.length]), content]);
}
