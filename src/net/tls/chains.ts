// Relates certificates to the CAs that signed them, for outgoing connections, reports,
// configuration checks and revocation. Nothing here admits a chain that OpenSSL has rejected.

import type { X509Certificate } from "node:crypto";
import type { DetailedPeerCertificate, PeerCertificate, TLSSocket } from "node:tls";
import { KeyedMap } from "../../base/keyed-map.ts";
import { certificateFromDer } from "../pem.ts";
import { chainViolation } from "./chain-rules.ts";
import { readCertificates } from "./pem-files.ts";
import { chainErrorText, errorNameOf, verificationError } from "./tls-error-text.ts";

/**
 * Real chains are shorter, and a client could otherwise make us verify a hundred signatures.
 * @atLeast 4 An ordinary chain must fit.
 */
const MAX_CHAIN_LENGTH = 10;
/** Parsing costs a tenth of a handshake, and most connections repeat a few certificates. */
const MAX_CACHED_CERTIFICATES = 64;

/** By SHA-256 fingerprint. */
const parsedCertificates = new KeyedMap<string, X509Certificate>();

/**
 * Returns the other side's certificate, if it sent one, followed by its issuers. Node finds these
 * by name among the certificates that were sent and the trusted CAs, and verifies no signature.
 *
 * `getPeerX509Certificate` is not used, because it leaks about 5 kB of native memory for each
 * further certificate that was sent, and anyone can send a hundred in each handshake.
 */
export function peerChain(socket: TLSSocket): X509Certificate[] {
  // The object is empty without a certificate, and null once the socket is destroyed.
  return linksOf(socket.getPeerCertificate(true)).map(({ fingerprint256, raw }) =>
    parseCached(fingerprint256, raw),
  );
}

function linksOf(first: PeerCertificate): DetailedPeerCertificate[] {
  const links: DetailedPeerCertificate[] = [];
  let link = first as DetailedPeerCertificate | undefined;
  while (link?.raw !== undefined && links.length < MAX_CHAIN_LENGTH) {
    links.push(link);
    link = link.issuerCertificate === link ? undefined : link.issuerCertificate;
  }
  return links;
}

/** The other side of a handshake whose chain OpenSSL has accepted. */
interface VerifiedPeer {
  /** The result of `getPeerCertificate(true)`. */
  readonly linked: PeerCertificate;
  /** Without the socket, a chain that was sent out of order may be rejected. */
  readonly socket: TLSSocket | undefined;
  /** The CAs that OpenSSL trusts, in its order. */
  readonly cas: readonly X509Certificate[];
}

/**
 * Applies chain-rules.ts with Node's public API alone, and returns OpenSSL's name for the error.
 *
 * Node does not reveal the path that OpenSSL has verified. It links certificates by name, so the
 * other side can insert look-alikes without constraints, or end the links early by its order. The
 * path is therefore built again, and is rejected unless its signatures lead to a trusted CA.
 */
export function chainRuleError({ linked, socket, cas }: VerifiedPeer): string | undefined {
  const nowMs = Date.now();
  // Deno passes a plain Uint8Array.
  const links = linksOf(linked).map(({ raw }) => certificateFromDer(Buffer.from(raw)));
  // OpenSSL skips an expired issuer, so the links that follow it say nothing about its path.
  const invalidAt = links.findIndex((link) => !isValidAt(link, nowMs));
  const path =
    signedPath(invalidAt < 0 ? links : links.slice(0, invalidAt), cas, nowMs) ??
    signedPath(sentCertificates(socket), cas, nowMs);
  return path ? chainViolation(path.map(({ raw }) => raw)) : "UNABLE_TO_GET_ISSUER_CERT";
}

/** Returns why an outgoing connection must reject a server's chain, in Go's words, or null. */
export function serverChainError(server: VerifiedPeer): string | null {
  const code = chainRuleError(server);
  return code === undefined ? null : (chainErrorText(code) ?? verificationError(code));
}

/**
 * Returns the path from `sent[0]` to one of `cas`. Like OpenSSL, each step takes the first valid
 * issuer by name, prefers a trusted one, and does not backtrack.
 */
function signedPath(
  sent: readonly X509Certificate[],
  cas: readonly X509Certificate[],
  nowMs: number,
): X509Certificate[] | undefined {
  const path = sent.slice(0, 1);
  const candidates = [...cas, ...sent];
  // The iteration also visits what is added meanwhile.
  for (const link of path) {
    if (cas.some(({ raw }) => raw.equals(link.raw))) return path;
    const issuer = candidates.find(
      (other) => link.checkIssued(other) && isValidAt(other, nowMs) && !path.includes(other),
    );
    if (issuer === undefined || !link.verify(issuer.publicKey)) break;
    path.push(issuer);
  }
  return undefined;
}

/** Only a last resort, because it leaks memory (see `peerChain`). */
function sentCertificates(socket: TLSSocket | undefined): X509Certificate[] {
  const sent: X509Certificate[] = [];
  let link = socket?.getPeerX509Certificate?.();
  for (; link !== undefined && sent.length < MAX_CHAIN_LENGTH; link = link.issuerCertificate) {
    sent.push(link);
  }
  return sent;
}

/** Returns the Unix times at which a certificate becomes valid, and becomes invalid. */
export function validityOf({ validFrom, validTo }: X509Certificate): [number, number] {
  return [Date.parse(validFrom), Date.parse(validTo)];
}

export function isValidAt(certificate: X509Certificate, nowMs: number): boolean {
  const [fromMs, untilMs] = validityOf(certificate);
  return fromMs <= nowMs && nowMs < untilMs;
}

/**
 * Returns OpenSSL's name for the error in the other side's chain, or undefined if there is none. If
 * the socket is destroyed, the result of the verification is unknown, and "" makes that a failure.
 */
export function verifyErrorOf(socket: TLSSocket): string | undefined {
  const { _handle } = socket as TLSSocket & {
    readonly _handle: { verifyError(): NodeJS.ErrnoException | null } | null;
  };
  if (_handle === null) return "";
  const error = _handle.verifyError();
  return error ? errorNameOf(error) : undefined;
}

function parseCached(fingerprint: string, der: Buffer): X509Certificate {
  let certificate = parsedCertificates.get(fingerprint);
  if (certificate === undefined) {
    certificate = certificateFromDer(der);
    if (parsedCertificates.size >= MAX_CACHED_CERTIFICATES) parsedCertificates.clear();
    parsedCertificates.set(fingerprint, certificate);
  }
  return certificate;
}

const keyIds = new WeakMap<X509Certificate, string>();

/** Identifies a CA by its key, because a successor often has the same subject. */
export function keyIdOf(certificate: X509Certificate): string {
  if (!keyIds.has(certificate)) keyIds.set(certificate, exportKey(certificate));
  return keyIds.get(certificate)!;
}

function exportKey(certificate: X509Certificate): string {
  try {
    return certificate.publicKey.export({ type: "spki", format: "der" }).toString("base64");
  } catch {
    // Go accepts a bundle in which some CA has a key of an unknown type, but Node's getter throws.
    return certificate.fingerprint256;
  }
}

/** Returns the subject on one line, such as "O=example, CN=etcd-ca". */
export function subjectText(certificate: X509Certificate | undefined): string {
  // Node returns undefined for an empty subject, although its types say otherwise.
  return certificate?.subject?.replaceAll("\n", ", ") ?? "";
}

export function isSignedBy(certificate: X509Certificate, ca: X509Certificate): boolean {
  return certificate.checkIssued(ca) && certificate.verify(ca.publicKey);
}

/** Reports whether OpenSSL takes the certificate for self-signed. */
export function isRoot(certificate: X509Certificate): boolean {
  return certificate.checkIssued(certificate);
}

/** Reports whether a certificate of `chain` is `ca` itself or was signed by it. */
export function leadsTo(chain: readonly X509Certificate[], ca: X509Certificate): boolean {
  return chain.some((link) => link.fingerprint256 === ca.fingerprint256 || isSignedBy(link, ca));
}

/**
 * Returns the CAs of `bundle` from which signatures lead to `chain[0]`, regardless of expiry. They
 * are verified from the CA downward, because a key that the client chose can be very slow to use.
 */
export function signersOf(
  chain: readonly X509Certificate[],
  bundle: readonly X509Certificate[],
): X509Certificate[] {
  return bundle.filter((ca) => {
    let at = chain.findIndex((link) => leadsTo([link], ca));
    while (at > 0 && isSignedBy(chain[at - 1]!, chain[at]!)) at--;
    return at === 0;
  });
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
