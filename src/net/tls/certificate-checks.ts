// Checks applied to the remote certificate after its chain has been verified. The rules are etcd's.
// The left column names the ports to which each rule applies:
//
//   all ports           the certificate has an allowed name (--…-cert-allowed-cn,
//                       --…-allowed-hostname)
//   peers, metrics      the certificate is valid for the client's source address; a certificate
//                       without names is valid for all addresses
//   clients and peers   no certificate in the presented chain is revoked (--…-crl-file)

import type { X509Certificate } from "node:crypto";
import { isIP, isIPv6 } from "node:net";
import { nodeTls } from "../lazy-node.ts";
import { subjectCommonName } from "../remote-address.ts";
import type { TlsOptions } from "./options.ts";

/**
 * Maximum chain length, the same as OpenSSL's.
 * @atLeast 4 An ordinary chain must fit.
 */
const MAX_CHAIN_LENGTH = 100;
/** Maximum number of names in an error message, as in Go. */
const MAX_NAMES_IN_ERROR = 100;

/**
 * Matches each certificate in a PEM file that was read as Latin-1. As in OpenSSL, a block must
 * begin its line, apart from a byte order mark, so one that is commented out does not count.
 */
export const PEM_CERTIFICATE_PATTERN: RegExp =
  /(?<=^(?:\xef\xbb\xbf)?)-----BEGIN CERTIFICATE-----[^-]+-----END CERTIFICATE-----/gm;

interface Names {
  readonly ipAddresses: readonly string[];
  readonly dnsNames: readonly string[];
}

export function subjectAltNames(certificate: X509Certificate): Names {
  const parts = (certificate.subjectAltName ?? "").split(", ");
  const valuesOf = (kind: string): string[] =>
    parts.filter((part) => part.startsWith(kind)).map((part) => part.slice(kind.length));
  return { ipAddresses: valuesOf("IP Address:").map(shortAddress), dnsNames: valuesOf("DNS:") };
}

/** Returns the short form of an IPv6 address: `::1` for OpenSSL's `0:0:0:0:0:0:0:1`. */
function shortAddress(address: string): string {
  return isIPv6(address) ? new URL(`http://[${address}]`).hostname.slice(1, -1) : address;
}

/** Returns the common name of the subject, or "". */
export function commonNameOf(certificate: X509Certificate): string {
  // Load node:tls first. If `toLegacyObject` triggers the load, Node 20 leaves the module half
  // initialized.
  nodeTls();
  return subjectCommonName(certificate.toLegacyObject().subject);
}

/**
 * Returns null if the certificate is valid for `host`, or else Go's error message. The common name
 * is ignored.
 */
export function hostnameError(certificate: X509Certificate, host: string): string | null {
  const isAddress = isIP(host) !== 0;
  const match = isAddress
    ? certificate.checkIP(host.replace(/%.*/, ""))
    : checkName(certificate, host);
  if (match !== undefined) return null;
  const { ipAddresses, dnsNames } = subjectAltNames(certificate);
  if (certificate.subjectAltName === undefined && commonNameOf(certificate) === host) {
    return "x509: certificate relies on legacy Common Name field, use SANs instead";
  }
  if (isAddress && ipAddresses.length === 0) {
    return `x509: cannot validate certificate for ${host} because it doesn't contain any IP SANs`;
  }
  const validNames = isAddress ? ipAddresses : dnsNames;
  if (validNames.length === 0) {
    return `x509: certificate is not valid for any names, but wanted to match ${host}`;
  }
  if (validNames.length >= MAX_NAMES_IN_ERROR) {
    const kind = isAddress ? "IP SANs" : "names";
    return `x509: certificate is valid for ${validNames.length} ${kind}, but none matched ${host}`;
  }
  return `x509: certificate is valid for ${validNames.join(", ")}, not ${host}`;
}

/**
 * Returns Go's error message if the date `notAfter` has passed, or else null. OpenSSL checks
 * this too, but not when it resumes a session.
 */
export function expiryError(notAfter: string, nowMs: number): string | null {
  const notAfterMs = Date.parse(notAfter);
  // The comparison is negated so that an unparsable date (NaN) does not count as expired.
  if (!(nowMs > notAfterMs)) return null;
  const text = `current time ${goTime(nowMs)} is after ${goTime(notAfterMs)}`;
  return `x509: certificate has expired or is not yet valid: ${text}`;
}

/**
 * Returns the name that matches `host`, by the rule of Go's `VerifyHostname`: a leading "*" stands
 * for exactly one label. OpenSSL would also require two labels after it.
 */
function checkName(certificate: X509Certificate, host: string): string | undefined {
  const lowercase = (text: string) => text.replace(/[A-Z]+/g, (upper) => upper.toLowerCase());
  const name = lowercase(host).replace(/\.$/, "");
  const isValid = name.split(".").every((label) => /^\w[\w-]*$/.test(label));
  const patterns = isValid ? [name, name.replace(/^[^.]+\./, "*.")] : [lowercase(host)];
  return subjectAltNames(certificate).dnsNames.find((dns) => patterns.includes(lowercase(dns)));
}

function goTime(wallMs: number): string {
  return new Date(wallMs).toISOString().replace(/\.\d+/, "");
}

/** Returns null if the certificate has one of the allowed names, else the reason. */
export function allowlistError(
  certificate: X509Certificate,
  { allowedCns = [], allowedHostnames = [] }: TlsOptions,
): string | null {
  if (allowedCns.length === 0 && allowedHostnames.length === 0) return null;
  const isAllowed =
    allowedCns.length > 0
      ? allowedCns.includes(commonNameOf(certificate))
      : allowedHostnames.some((host) => hostnameError(certificate, host) === null);
  return isAllowed ? null : "client certificate authentication failed";
}

/**
 * Returns an error if any certificate in the presented chain is revoked. The trusted CA itself is
 * not checked.
 */
export function revocationError(
  certificate: X509Certificate,
  list: RevocationList | undefined,
): string | null {
  if (list === undefined) return null;
  let next: X509Certificate | undefined = certificate;
  for (let count = 0; next !== undefined && count < MAX_CHAIN_LENGTH; count++) {
    const serial = serialText(next.serialNumber);
    if (list.has(serial)) return `transport: certificate serial ${serial} revoked`;
    next = next.issuerCertificate;
  }
  return null;
}

/** The extended key usage clientAuth (RFC 5280, 4.2.1.12). */
const CLIENT_AUTH = "1.3.6.1.5.5.7.3.2";

/** Reports whether the extended key usages of a certificate, if it has any, include clientAuth. */
export function allowsClientAuth(certificate: X509Certificate): boolean {
  // Despite its name, Node's `keyUsage` lists the extended key usages. It is undefined if the
  // certificate has no such extension.
  const extended = certificate.keyUsage as readonly string[] | undefined;
  return extended === undefined || extended.includes(CLIENT_AUTH);
}

// Finds the serial numbers of revoked certificates in a CRL (RFC 5280, 5.1). As in etcd, the CRL's
// signature and expiry are ignored. etcd reads only DER; `openssl ca -gencrl` writes PEM, so we
// accept that as well. In the structure below, braces are ASN.1 sequences, "?" follows an optional
// field, and "tbs" is the signed part:
//
//   CertificateList = { tbs = { version?, algorithm, issuer, this update, next update?,
//                               { { serial number, … } … }?, extensions? }, … }
//
// A corporate CRL can have 100,000 entries and is reloaded on the main thread, so the entries stay
// encoded and each lookup is cached. @peculiar/x509 is not an option: it needs about 100 ms for
// 1,000 entries and rejects a CRL with 10,000.

/** Maximum number of cached lookups. */
const MAX_CACHED_LOOKUPS = 10_000;

const BEGIN = "-----BEGIN X509 CRL-----";
const END = "-----END X509 CRL-----";

export class RevocationList {
  /** The entries of each list in the file. */
  readonly #entries: readonly Uint8Array[];
  #cache = new Map<string, boolean>();

  /** The file may contain several CRLs. @throws Error if it is malformed */
  constructor(file: Uint8Array) {
    const lists = decodePem(file) ?? file;
    if (lists.length === 0) throw malformed();
    const entries: Uint8Array[] = [];
    const element = new DerReader(lists);
    while (element.next()) entries.push(entriesOf(element.sequence()));
    this.#entries = entries;
    // Scan all entries now, so that a corrupted CRL is detected at load time.
    this.has("");
  }

  /** `serial` is in hex, without leading zeros. */
  has(serial: string): boolean {
    let isRevoked = this.#cache.get(serial);
    if (isRevoked === undefined) {
      const wanted = Buffer.from(serial.length % 2 === 0 ? serial : `0${serial}`, "hex");
      isRevoked = this.#entries.some((entries) => hasSerial(entries, wanted));
      if (this.#cache.size >= MAX_CACHED_LOOKUPS) this.#cache = new Map();
      this.#cache.set(serial, isRevoked);
    }
    return isRevoked;
  }
}

function serialText(hex: string): string {
  return hex.toLowerCase().replace(/^0+(?=.)/, "");
}

/** Returns the concatenated DER of the CRLs in a PEM file, or undefined if it has none. */
function decodePem(file: Uint8Array): Buffer | undefined {
  const text = Buffer.from(file.buffer, file.byteOffset, file.length);
  const lists: Buffer[] = [];
  for (let at = text.indexOf(BEGIN); at >= 0; at = text.indexOf(BEGIN, at + 1)) {
    const end = text.indexOf(END, at);
    if (end < 0) throw malformed();
    lists.push(Buffer.from(text.toString("latin1", at + BEGIN.length, end), "base64"));
  }
  return lists.length === 0 ? undefined : Buffer.concat(lists);
}

/** Returns the encoded revocation entries of one CertificateList. */
function entriesOf(list: Uint8Array): Uint8Array {
  const body = new DerReader(list);
  body.next();
  const part = new DerReader(body.sequence());
  part.next();
  // Skip the optional version.
  if (part.tag === Tag.Integer) part.next();
  // Skip the algorithm and the issuer.
  part.next();
  // Skip the two times, "this update" and "next update".
  let hasElement = part.next();
  while (hasElement && (part.tag === Tag.UtcTime || part.tag === Tag.GeneralizedTime)) {
    hasElement = part.next();
  }
  return hasElement && part.tag === Tag.Sequence ? part.sequence() : new Uint8Array(0);
}

function hasSerial(entries: Uint8Array, wanted: Uint8Array): boolean {
  const entry = new DerReader(entries);
  const serial = new DerReader(entries);
  while (entry.next()) {
    if (entry.tag !== Tag.Sequence) throw malformed();
    serial.enter(entry);
    if (!serial.next() || serial.tag !== Tag.Integer) throw malformed();
    // Skip the leading zero bytes, which `wanted` does not have.
    let from = serial.start;
    while (from < serial.end - 1 && entries[from] === 0) from++;
    if (serial.end - from === wanted.length && matchesAt(entries, from, wanted)) return true;
  }
  return false;
}

function matchesAt(bytes: Uint8Array, from: number, wanted: Uint8Array): boolean {
  for (let i = 0; i < wanted.length; i++) if (bytes[from + i] !== wanted[i]) return false;
  return true;
}

// A minimal DER reader for CRLs. Elements are tag-length-value triples and may be nested.

const Tag = {
  Integer: 0x02,
  UtcTime: 0x17,
  GeneralizedTime: 0x18,
  Sequence: 0x30,
} as const;

/** A cursor over DER elements. The current element's content is [start, end). */
class DerReader {
  tag = 0;
  start = 0;
  end = 0;
  readonly #bytes: Uint8Array;
  #limit: number;

  constructor(bytes: Uint8Array) {
    this.#bytes = bytes;
    this.#limit = bytes.length;
  }

  /** Positions the cursor before the first child of `outer`. */
  enter(outer: DerReader): void {
    this.#limit = outer.end;
    this.end = outer.start;
  }

  /** Moves to the next element. Returns false if there is none. @throws Error */
  next(): boolean {
    const bytes = this.#bytes;
    let at = this.end;
    if (at >= this.#limit) return false;
    this.tag = bytes[at]!;
    // A first byte below 0x80 is the length itself, and 0x80 + n means that n length bytes follow.
    // DER forbids 0x80 (indefinite length), so that value also stands in for a missing byte.
    let length = bytes[at + 1] ?? 0x80;
    at += 2;
    if (length === 0x80 || length > 0x84) throw malformed();
    if (length > 0x80) {
      const count = length - 0x80;
      length = 0;
      for (let i = 0; i < count; i++) length = length * 256 + (bytes[at++] ?? 0);
    }
    if (at + length > this.#limit) throw malformed();
    this.start = at;
    this.end = at + length;
    return true;
  }

  /** Returns the content. @throws Error if it is not a sequence */
  sequence(): Uint8Array {
    if (this.tag !== Tag.Sequence) throw malformed();
    return this.#bytes.subarray(this.start, this.end);
  }
}

function malformed(): Error {
  return new Error("x509: malformed crl");
}
