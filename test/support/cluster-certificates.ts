// The certificate files of a cluster with TLS. Tests replace their contents to rotate them.

import { copyFileSync } from "node:fs";
import { join } from "node:path";
import type { CertificateAuthority } from "./net/authority.ts";
import { type CertFiles, CLIENT_NAME, type ClusterTls } from "./process-cluster.ts";

export class ClusterCertificates implements ClusterTls {
  readonly trustedFile: string;
  readonly #directory: string;
  readonly #names = new Set<string>();
  #ca: CertificateAuthority;

  /** Writes the files to `directory`. At first, only `ca` is trusted. */
  constructor(directory: string, ca: CertificateAuthority) {
    this.#directory = directory;
    this.#ca = ca;
    this.trustedFile = join(directory, "trusted.crt");
    copyFileSync(ca.certFile, this.trustedFile);
  }

  /** Issues the certificate on first use. */
  filesOf(name: string): CertFiles {
    if (!this.#names.has(name)) this.#issue(name);
    return this.#pathsOf(name);
  }

  /** Replaces all member and client certificates with new ones from this CA. */
  reissue(ca: CertificateAuthority): void {
    this.#ca = ca;
    for (const name of this.#names) this.#issue(name);
  }

  #issue(name: string): void {
    const identity =
      name === CLIENT_NAME
        ? this.#ca.issue(name, { hosts: [], usages: ["clientAuth"] })
        : this.#ca.issue(name);
    const { certFile, keyFile } = this.#pathsOf(name);
    copyFileSync(identity.certFile, certFile);
    copyFileSync(identity.keyFile, keyFile);
    this.#names.add(name);
  }

  #pathsOf(name: string): CertFiles {
    const stem = join(this.#directory, name);
    return { certFile: `${stem}.crt`, keyFile: `${stem}.key` };
  }
}
