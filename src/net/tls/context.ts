// Builds OpenSSL context options from flags and files.

import type { SecureContext, SecureContextOptions } from "node:tls";
import { nodeCrypto, nodeTls } from "../lazy-node.ts";
import { checkOptions, requiresClientCertificate, type TlsOptions } from "./options.ts";
import { readTlsFile } from "./read-tls-file.ts";
import { RevocationList } from "./revocation.ts";
import { arrangeCas, type TrustHints, type TrustStore, unarranged } from "./trust-store.ts";

/** The last line of a PEM block. */
const PEM_END = /-----END [A-Z0-9 ]+-----/;

type Version = "TLSv1.2" | "TLSv1.3";

/**
 * A suffix for cipher lists that allows 1024-bit RSA keys, as Go does. In OpenSSL 3, this level
 * still rejects shorter keys, and certificates that are signed with SHA-1 or MD5.
 */
export const GO_SECURITY_LEVEL = "@SECLEVEL=1";

/**
 * Validates the TLS files at startup, so that errors surface before the first connection.
 * @throws Error if options conflict or files are unusable
 */
export function checkTlsFiles(tls: TlsOptions): void {
  checkOptions(tls);
  const { certFile, keyFile, clientCertFile = "", clientKeyFile = "", crlFile = "" } = tls;
  checkPair(contextOptions(tls, requiresClientCertificate(tls)), certFile, keyFile);
  if (clientCertFile !== "") {
    const pair = { certFile: clientCertFile, keyFile: clientKeyFile };
    checkPair(contextOptions(pair, /* verifiesRemote */ false), clientCertFile, clientKeyFile);
  }
  // The constructor throws if the file cannot be parsed.
  if (crlFile !== "") new RevocationList(readTlsFile(crlFile));
}

function checkPair(options: ContextOptions, certFile: string, keyFile: string): void {
  withFileNames(certFile, keyFile, () => makeContext(options));
}

/** `SecureContextOptions` plus the options that Node's types do not declare yet. */
export type ContextOptions = SecureContextOptions & {
  readonly allowPartialTrustChain: boolean;
  readonly ca?: Buffer;
  /** How the CA file was arranged, if there is one. Node ignores this field. */
  readonly trust: TrustStore | undefined;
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
  const pair = certFile === "" && keyFile === "" ? undefined : readPair(certFile, keyFile);
  const hints = { nowMs, ownPem: pair?.cert, previous };
  const trust = verifiesRemote ? trustStoreOf(trustedCaFile, hints) : undefined;
  const ca = trust?.pem;
  const minVersion = parseTlsVersion(tls.minVersion ?? "") ?? "TLSv1.2";
  // OpenSSL rejects a security level without any TLS 1.2 suite, so exclude TLS 1.2 by its version.
  const isTls13Only =
    cipherSuites.length > 0 && cipherSuites.every((name) => TLS13_SUITES.includes(name));
  return {
    ...pair,
    trust,
    ...(ca === undefined ? {} : { ca }),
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

interface KeyPair {
  readonly cert: Buffer;
  readonly key: Buffer;
}

function readPair(certFile: string, keyFile: string): KeyPair {
  const pair = { cert: readPem(certFile), key: readPem(keyFile) };
  withFileNames(certFile, keyFile, () => {
    checkPem(pair.cert, "certificate");
    checkPem(pair.key, "key");
    // Check the match here, because OpenSSL would accept an RSA certificate with an EC key: it
    // stores a separate certificate and key for each key type.
    const { createPrivateKey, X509Certificate } = nodeCrypto();
    if (new X509Certificate(pair.cert).checkPrivateKey(createPrivateKey(pair.key))) return;
    throw new Error("tls: private key does not match public key");
  });
  return pair;
}

function checkPem(content: Buffer, kind: string): void {
  if (content.includes("-----BEGIN ")) return;
  throw new Error(`tls: failed to find any PEM data in ${kind} input`);
}

/** Calls `use`, and adds the file names to any error. */
function withFileNames(certFile: string, keyFile: string, use: () => void): void {
  try {
    use();
  } catch (error) {
    throw new Error(`${(error as Error).message} (${certFile}, ${keyFile})`, { cause: error });
  }
}

/** Reads a PEM file and rejects it if it is partially written, which OpenSSL would not notice. */
function readPem(path: string): Buffer {
  const content = readTlsFile(path);
  const text = content.toString("latin1");
  const isComplete = text.split("-----BEGIN ").length === text.split(PEM_END).length;
  if (!isComplete) throw new Error(`incomplete PEM data in ${path}`);
  return content;
}

/** The system's CAs are all roots, and would take too long to parse a second time. */
function trustStoreOf(trustedCaFile: string, hints: TrustHints): TrustStore {
  if (trustedCaFile === "") return unarranged(systemCas());
  return arrangeCas(readCaBundle(trustedCaFile), hints);
}

/** @throws Error if the file is unreadable, is partially written or has no certificate */
export function readCaBundle(path: string): Buffer {
  const bundle = readPem(path);
  if (!hasCertificate(bundle)) throw new Error(`no certificate in ${path}`);
  return bundle;
}

function parseTlsVersion(name: string): Version | undefined {
  if (name === "") return undefined;
  if (name === "TLS1.2") return "TLSv1.2";
  if (name === "TLS1.3") return "TLSv1.3";
  const quoted = JSON.stringify(name);
  throw new Error(`unexpected TLS version ${quoted} (must be one of: TLS1.2, TLS1.3)`);
}

/**
 * Reports whether a PEM file contains a certificate. OpenSSL accepts an empty CA bundle and then
 * rejects every connection.
 */
export function hasCertificate(pem: Buffer): boolean {
  return /-----BEGIN ([A-Z0-9]+ )?CERTIFICATE-----/.test(pem.toString("latin1"));
}

/**
 * Creates an OpenSSL context for a client or a server.
 * @throws Error. A key mismatch uses Go's wording, because operators search for that text.
 */
export function makeContext(options: SecureContextOptions): SecureContext {
  try {
    return nodeTls().createSecureContext(options);
  } catch (error) {
    const { message } = error as Error;
    const isKeyMismatch = message.includes("key values mismatch");
    const text = isKeyMismatch ? "private key does not match public key" : message;
    throw new Error(`tls: ${text}`, { cause: error });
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

/**
 * Returns the system's CA bundle, or else Node's built-in list. Like Go, we prefer the system's
 * bundle, because Node's list lacks private CAs installed on the host.
 */
export function systemCas(): Buffer {
  const chosen = process.env["SSL_CERT_FILE"] ?? "";
  for (const path of chosen === "" ? SYSTEM_CA_PATHS : [chosen]) {
    try {
      return readTlsFile(path);
    } catch {
      // Try the next location.
    }
  }
  return Buffer.from(nodeTls().rootCertificates.join("\n"));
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
