// Builds OpenSSL context options from flags and files.

import type { X509Certificate } from "node:crypto";
import type { SecureContext, SecureContextOptions } from "node:tls";
import { KeyedSet } from "../../base/keyed-map.ts";
import { nodeCrypto, nodeTls } from "../lazy-node.ts";
import { decodePem, encodePem } from "../pem.ts";
import type { TlsOptions } from "./options.ts";
import { caPem, parseCertificates, parseKeyPair, readCertificates } from "./pem-files.ts";
import { readTlsFile } from "./read-tls-file.ts";
import { arrangeCas, type TrustHints, type TrustStore } from "./trust-store.ts";

type Version = "TLSv1.2" | "TLSv1.3";

/**
 * A suffix for cipher lists that allows 1024-bit RSA keys, as Go does. In OpenSSL 3, this level
 * still rejects shorter keys, and certificates that are signed with SHA-1 or MD5.
 */
export const GO_SECURITY_LEVEL = "@SECLEVEL=1";

/** `SecureContextOptions` plus the options that Node's types do not declare yet. */
export type ContextOptions = Omit<SecureContextOptions, "ca"> & {
  readonly allowPartialTrustChain: boolean;
  /** The CA file's bundle, or each of the system's CAs. Empty if nothing is verified. */
  readonly ca: (Buffer | string)[];
  /** How the CA file was arranged, if there is one. Node ignores this field. */
  readonly trust: TrustStore | undefined;
  /** The certificate and key files, for error messages. Node ignores this field too. */
  readonly pairFiles?: string;
};

/**
 * For a reload, `previous` is the `trust` of the options that are being replaced.
 * @throws Error with Go's message for an unknown version or cipher suite, or if a file is unusable
 */
export function contextOptions(
  tls: TlsOptions,
  verifiesRemote: boolean,
  { nowMs = Date.now(), previous }: { nowMs?: number; previous?: TrustStore | undefined } = {},
): ContextOptions {
  const { certFile, keyFile, trustedCaFile = "", cipherSuites = [] } = tls;
  const maxVersion = parseTlsVersion(tls.maxVersion ?? "");
  const hasPair = certFile !== "" || keyFile !== "";
  const pair = hasPair ? parseKeyPair(readTlsFile(certFile), readTlsFile(keyFile)) : undefined;
  const hints = { nowMs, ownChain: pair?.chain ?? [], previous };
  const hasCaFile = verifiesRemote && trustedCaFile !== "";
  const trust = hasCaFile ? arrangeCaFile(trustedCaFile, hints) : undefined;
  // The system's CAs are all roots, and would take too long to parse a second time. Without any CA,
  // OpenSSL has nothing to append to the chain that we present.
  const ca = trust !== undefined ? [trust.pem] : verifiesRemote ? systemCaBlocks() : [];
  const minVersion = parseTlsVersion(tls.minVersion ?? "") ?? "TLSv1.2";
  // OpenSSL rejects a security level without any TLS 1.2 suite, so exclude TLS 1.2 by its version.
  const isTls13Only =
    cipherSuites.length > 0 && cipherSuites.every((name) => TLS13_SUITES.includes(name));
  return {
    ...(pair && { cert: pair.chain.join(""), key: pair.key, pairFiles: `${certFile}, ${keyFile}` }),
    trust,
    ca,
    // As in Go, every certificate in the bundle is a trust anchor, even an intermediate CA.
    allowPartialTrustChain: true,
    // A resumed session has no chain to check, and OpenSSL issues tickets before our own checks can
    // reject a client. Without tickets nothing is resumed, because Node keeps no session cache.
    ...(verifiesRemote ? { secureOptions: nodeCrypto().constants.SSL_OP_NO_TICKET } : {}),
    minVersion: isTls13Only ? "TLSv1.3" : minVersion,
    ...(maxVersion === undefined ? {} : { maxVersion }),
    ciphers: `${openSslCiphers(isTls13Only ? [] : cipherSuites)}:${GO_SECURITY_LEVEL}`,
    honorCipherOrder: true,
  };
}

function arrangeCaFile(path: string, hints: TrustHints): TrustStore {
  const cas = readCas(path);
  try {
    return arrangeCas(cas, hints);
  } catch (cause) {
    throw new Error(`${(cause as Error).message} (${path})`, { cause });
  }
}

/** OpenSSL would accept an empty bundle, and then reject every connection. */
function readCas(path: string): X509Certificate[] {
  const cas = readCertificates(path);
  if (cas.length === 0) throw new Error(`no certificate in ${path}`);
  return cas;
}

/** Returns a CA file for OpenSSL. @throws Error if it is unreadable, malformed or empty */
export function readCaBundle(path: string): Buffer {
  return caPem(readCas(path));
}

function parseTlsVersion(name: string): Version | undefined {
  if (name === "") return undefined;
  if (name === "TLS1.2") return "TLSv1.2";
  if (name === "TLS1.3") return "TLSv1.3";
  const quoted = JSON.stringify(name);
  throw new Error(`unexpected TLS version ${quoted} (must be one of: TLS1.2, TLS1.3)`);
}

/**
 * Creates an OpenSSL context for a client or a server.
 * @throws Error if OpenSSL rejects the certificate or key, for example as too weak
 */
export function makeContext(
  options: SecureContextOptions & Pick<ContextOptions, "pairFiles">,
): SecureContext {
  try {
    return nodeTls().createSecureContext(options);
  } catch (cause) {
    const files = options.pairFiles === undefined ? "" : ` (${options.pairFiles})`;
    throw new Error(`tls: ${(cause as Error).message}${files}`, { cause });
  }
}

/** CA bundle locations by distribution. The first that exists wins, as in Go. */
const SYSTEM_CA_PATHS: readonly string[] = [
  "/etc/ssl/certs/ca-certificates.crt",
  "/etc/pki/tls/certs/ca-bundle.crt",
  "/etc/ssl/ca-bundle.pem",
  "/etc/pki/tls/cacert.pem",
  "/etc/pki/ca-trust/extracted/pem/tls-ca-bundle.pem",
  "/etc/ssl/cert.pem",
];

/** Returns the files that can hold the system's CA bundle, in order of preference. */
export function systemCaPaths(): readonly string[] {
  const chosen = process.env["SSL_CERT_FILE"] ?? "";
  return chosen === "" ? SYSTEM_CA_PATHS : [chosen];
}

/**
 * Returns the system's CA bundle, or else Node's built-in list. Like Go, we prefer the system's
 * bundle, because Node's list lacks private CAs installed on the host.
 */
export function systemCas(): Buffer {
  return Buffer.from(systemCaBlocks().join("\n"));
}

/** By Node's own list, which a program can replace. */
const defaultCasCache = new WeakMap<readonly string[], X509Certificate[]>();

/**
 * Returns every CA that Node may trust in a context without `ca`. Whether it uses its own list or
 * the system's depends on how it was built and started, and Node.js 20 does not tell.
 */
export function defaultCas(): readonly X509Certificate[] {
  const tls: { rootCertificates: readonly string[]; getCACertificates?(): string[] } = nodeTls();
  const own = tls.getCACertificates?.() ?? tls.rootCertificates;
  if (!defaultCasCache.has(own)) {
    const blocks = new KeyedSet([
      ...decodePem(Buffer.from(own.join("\n"))).map(encodePem),
      ...(readCaBlocks([process.env["NODE_EXTRA_CA_CERTS"] ?? ""]) ?? []),
      ...systemCaBlocks(),
    ]);
    defaultCasCache.set(own, parseCas([...blocks]));
  }
  return defaultCasCache.get(own)!;
}

/** Returns the certificates in Node's option `ca`. Like Go, it skips what it cannot parse. */
export function parseCas(ca: readonly (Buffer | string)[]): X509Certificate[] {
  return ca.flatMap((pem) => parseCertificates(Buffer.from(pem), { skipsMalformed: true }));
}

function systemCaBlocks(): string[] {
  return readCaBlocks(systemCaPaths()) ?? [...nodeTls().rootCertificates];
}

/** Returns the certificates of the first readable file. */
function readCaBlocks(paths: readonly string[]): string[] | undefined {
  for (const path of paths) {
    try {
      return decodePem(readTlsFile(path))
        .filter(({ label }) => label.endsWith("CERTIFICATE"))
        .map(encodePem);
    } catch {
      // Try the next location.
    }
  }
  return undefined;
}

// The code below translates Go's (IANA) cipher suite names into OpenSSL's, for --cipher-suites.

/** The suites of TLS 1.2 that both Go and OpenSSL support. */
const openSslNames: Readonly<Record<string, string>> = {
  TLS_RSA_WITH_AES_128_CBC_SHA: "AES128-SHA",
  TLS_RSA_WITH_AES_256_CBC_SHA: "AES256-SHA",
  TLS_RSA_WITH_AES_128_CBC_SHA256: "AES128-SHA256",
  TLS_RSA_WITH_AES_128_GCM_SHA256: "AES128-GCM-SHA256",
  TLS_RSA_WITH_AES_256_GCM_SHA384: "AES256-GCM-SHA384",
  TLS_RSA_WITH_3DES_EDE_CBC_SHA: "DES-CBC3-SHA",
  TLS_RSA_WITH_RC4_128_SHA: "RC4-SHA",
  TLS_ECDHE_ECDSA_WITH_RC4_128_SHA: "ECDHE-ECDSA-RC4-SHA",
  TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA: "ECDHE-ECDSA-AES128-SHA",
  TLS_ECDHE_ECDSA_WITH_AES_256_CBC_SHA: "ECDHE-ECDSA-AES256-SHA",
  TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA256: "ECDHE-ECDSA-AES128-SHA256",
  TLS_ECDHE_RSA_WITH_RC4_128_SHA: "ECDHE-RSA-RC4-SHA",
  TLS_ECDHE_RSA_WITH_3DES_EDE_CBC_SHA: "ECDHE-RSA-DES-CBC3-SHA",
  TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA: "ECDHE-RSA-AES128-SHA",
  TLS_ECDHE_RSA_WITH_AES_256_CBC_SHA: "ECDHE-RSA-AES256-SHA",
  TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA256: "ECDHE-RSA-AES128-SHA256",
  TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256: "ECDHE-ECDSA-AES128-GCM-SHA256",
  TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384: "ECDHE-ECDSA-AES256-GCM-SHA384",
  TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256: "ECDHE-RSA-AES128-GCM-SHA256",
  TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384: "ECDHE-RSA-AES256-GCM-SHA384",
  TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256: "ECDHE-ECDSA-CHACHA20-POLY1305",
  TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256: "ECDHE-RSA-CHACHA20-POLY1305",
  TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305: "ECDHE-ECDSA-CHACHA20-POLY1305",
  TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305: "ECDHE-RSA-CHACHA20-POLY1305",
};

/**
 * The TLS 1.3 suites, which have the same names in Go and OpenSSL. Go always offers all three, even
 * if --cipher-suites lists others.
 */
const TLS13_SUITES = [
  "TLS_AES_128_GCM_SHA256",
  "TLS_AES_256_GCM_SHA384",
  "TLS_CHACHA20_POLY1305_SHA256",
];

/**
 * Go's default suites, in Go's order. Node's default list includes suites without forward secrecy
 * and prefers the slower AES-256.
 */
const DEFAULT_SUITES: readonly string[] = [
  "TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256",
  "TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256",
  "TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384",
  "TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384",
  "TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256",
  "TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256",
  "TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA",
  "TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA",
  "TLS_ECDHE_ECDSA_WITH_AES_256_CBC_SHA",
  "TLS_ECDHE_RSA_WITH_AES_256_CBC_SHA",
];

/**
 * Returns OpenSSL's cipher list for Go's names, or Go's default for an empty list.
 * @throws Error with etcd's message for an unknown name
 */
export function openSslCiphers(goNames: readonly string[]): string {
  const names = (goNames.length === 0 ? DEFAULT_SUITES : goNames)
    .filter((name) => !TLS13_SUITES.includes(name))
    .map((name) => {
      const openSslName = openSslNames[name];
      if (openSslName !== undefined) return openSslName;
      throw new Error(`unexpected TLS cipher suite ${JSON.stringify(name)}`);
    });
  return [...TLS13_SUITES, ...names].join(":");
}
