// Relates certificates to the CAs that signed them, for reports and configuration checks. Whether a
// connection is accepted is decided by OpenSSL alone.

import type { X509Certificate } from "node:crypto";
import { nodeCrypto } from "../lazy-node.ts";
import { PEM_CERTIFICATE_PATTERN } from "./certificate-checks.ts";
import { readTlsFile } from "./read-tls-file.ts";

/** Returns the certificates in a PEM file. @throws Error if it is unreadable or malformed */
export function readCertificates(path: string): X509Certificate[] {
  const pems = readTlsFile(path).toString("latin1").match(PEM_CERTIFICATE_PATTERN) ?? [];
  return pems.map((pem) => new (nodeCrypto().X509Certificate)(pem));
}

/** Returns the subject on one line, such as "O=example, CN=etcd-ca". */
export function subjectText(certificate: X509Certificate | undefined): string {
  // Node returns undefined for an empty subject, although its types say otherwise.
  return certificate?.subject?.replaceAll("\n", ", ") ?? "";
}

export function isSignedBy(certificate: X509Certificate, ca: X509Certificate): boolean {
  return certificate.checkIssued(ca) && certificate.verify(ca.publicKey);
}

/** Reports whether a certificate of `chain` is `ca` itself or was signed by it. */
export function leadsTo(chain: readonly X509Certificate[], ca: X509Certificate): boolean {
  return chain.some((link) => link.fingerprint256 === ca.fingerprint256 || isSignedBy(link, ca));
}

/**
 * Returns why OpenSSL rejects a chain that Go accepts, if its CA was renewed with the same key but
 * the chain's authority key ID still names the old CA certificate.
 */
export function renewedCaError(certFile: string, caFile: string): string | undefined {
  const chain = readCertificates(certFile);
  const cas = readCertificates(caFile);
  const hasSigned = (ca: X509Certificate): boolean =>
    chain.some((link) => link.issuer === ca.subject && link.verify(ca.publicKey));
  if (cas.some((ca) => leadsTo(chain, ca)) || !cas.some(hasSigned)) return undefined;
  return (
    `OpenSSL rejects ${certFile}, because it names another serial number or key ID than its CA ` +
    `has in ${caFile}; add the previous CA certificate to that file, or reissue the certificates`
  );
}
