// Client-side TLS: the client certificate and the trusted CAs. An option given as a function is
// evaluated for every connection, so certificates can be rotated without a restart.

import type { X509Certificate } from "node:crypto";
import type { Socket } from "node:net";
import type { SecureContext, TLSSocket } from "node:tls";
import { type ConnectOptions, connectSocket, type DialTls, type Target } from "../connect.ts";
import { nodeTls } from "../lazy-node.ts";
import { expiryError, serverNameError } from "../tls/certificate-checks.ts";
import { isRoot, verifyErrorOf } from "../tls/chains.ts";
import { defaultCas, GO_SECURITY_LEVEL, makeContext, systemCas } from "../tls/context.ts";
import { type KeyPair, parseCertificates, parseKeyPair } from "../tls/pem-files.ts";
import { withFileNames } from "../tls/read-tls-file.ts";
import { verificationError } from "../tls/tls-error-text.ts";
import { arrangeCas, type TrustStore, trustAt } from "../tls/trust-store.ts";

/** A certificate or key as PEM text. */
export type PemText = string | Uint8Array;
/** PEM text, or a function that reads it. */
export type Pem = PemText | (() => PemText | undefined);

/** TLS options for connections to members, named as in Node's `tls.connect`. */
export interface ClientTls {
  /** The CAs to trust instead of Node's bundled CAs. */
  readonly ca?: Pem | undefined;
  /** The client certificate, for servers that require one. */
  readonly cert?: Pem | undefined;
  /** The private key for `cert`. */
  readonly key?: Pem | undefined;
  /** The name to verify in the server's certificate. Default: the endpoint's host. */
  readonly servername?: string | undefined;
  /** Set to false to skip certificate verification. Insecure; use only in tests. */
  readonly rejectUnauthorized?: boolean | undefined;
}

/**
 * True on Bun. BoringSSL has neither security levels nor finite-field Diffie-Hellman, and Bun's
 * sockets lack the internals from which Node's verification result is read.
 */
const USES_BORINGSSL = process.versions["boringssl"] !== undefined;

type DialOptions = Pick<ConnectOptions, "onData"> & { readonly alpnProtocol?: string };

/**
 * Dials a server with TLS. Every failure, including an unreadable certificate or key, is reported
 * as the socket's "error" event.
 */
export function dialTls(
  target: Target,
  tls: ClientTls,
  { alpnProtocol = "h2", onData }: DialOptions = {},
): Socket {
  const { servername } = tls;
  const host = servername ?? ("host" in target ? target.host : socketHost(target.path));
  // On a Unix socket, a certificate for "localhost" is accepted too.
  const otherNames = servername === undefined && "path" in target ? ["localhost"] : [];
  const options = () => ({ ...dialOptions(tls, host, otherNames), alpnProtocols: [alpnProtocol] });
  const socket = connectSocket(target, { tls: options, onData });
  // Go's message for an expired certificate has its date. The date is read before Node verifies
  // the certificate, because Node then destroys the connection. `getPeerCertificate` is avoided,
  // because a forged certificate can crash it in Node.js 20.
  if (USES_BORINGSSL) return socket;
  let notAfter = "";
  socket.prependListener("secure", () => {
    if (verifyErrorOf(socket as TLSSocket) !== "CERT_HAS_EXPIRED") return;
    notAfter = (socket as TLSSocket).getPeerX509Certificate()?.validTo ?? "";
  });
  return socket.on("error", (error: NodeJS.ErrnoException) => {
    const reason = error.code === "CERT_HAS_EXPIRED" ? expiryError(notAfter, Date.now()) : null;
    if (reason !== null) error.message = verificationError(reason);
  });
}

/**
 * Returns the options for `connectSocket`. The certificate may have one of `otherNames` instead of
 * `host`.
 * @throws Error if a certificate or key is unreadable or unusable
 */
export function dialOptions(
  tls: ClientTls,
  host: string,
  otherNames: readonly string[] = [],
): DialTls {
  const { context: secureContext, trust } = contextForDial(tls);
  if (tls.rejectUnauthorized === false) return { secureContext, serverName: host, verify: "skip" };
  const nameError = (certificate: X509Certificate) =>
    serverNameError(certificate, [...otherNames, host]);
  return {
    secureContext,
    serverName: host,
    verify: { cas: trust?.cas ?? defaultCas(), nameError },
  };
}

/** @throws Error without a `code`, so that a missing file is not reported as a network error */
function contextForDial(tls: ClientTls): CachedContext {
  try {
    return cachedContext(tls);
  } catch (cause) {
    throw new Error((cause as Error).message, { cause });
  }
}

/** Returns the name that etcd's client verifies on a Unix socket: the file name without a port. */
function socketHost(path: string): string {
  return path.slice(path.lastIndexOf("/") + 1).replace(/:\d*$/, "");
}

const NO_TEXT = new Uint8Array(0);

interface CachedContext {
  readonly texts: readonly (Buffer | undefined)[];
  readonly trust: TrustStore | undefined;
  readonly context: SecureContext;
}

/** A client's connections share one context, because parsing the system CAs takes 100 ms. */
const contextCache = new WeakMap<ClientTls, CachedContext>();

/**
 * Returns a cached context, which is rebuilt when the CA, certificate or key changes, and when a CA
 * becomes valid or expires.
 * @throws Error if one of them is unreadable or unusable
 */
export function cachedSecureContext(tls: ClientTls): SecureContext {
  return cachedContext(tls).context;
}

function cachedContext(tls: ClientTls): CachedContext {
  const contents = [tls.ca, tls.cert, tls.key].map(read);
  const nowMs = Date.now();
  const last = contextCache.get(tls);
  const isUnchanged = last?.texts.every((text, at) => isEqual(text, contents[at])) === true;
  const keptTrust =
    isUnchanged && last.trust !== undefined ? trustAt(last.trust, nowMs) : undefined;
  if (isUnchanged && keptTrust === last.trust) return last;

  const [caText, certText, keyText] = contents;
  const hasPair = certText !== undefined || keyText !== undefined;
  const pair = hasPair ? parseKeyPair(certText ?? NO_TEXT, keyText ?? NO_TEXT) : undefined;
  const trust = keptTrust ?? (caText && trustStoreOf(caText, pair, nowMs));
  // The release executable starts Node.js without its built-in CAs, which take long to parse.
  const needsCas =
    tls.rejectUnauthorized !== false && process.execArgv.includes("--use-openssl-ca");
  const ca = trust?.pem ?? (needsCas ? systemCas() : undefined);
  const options = {
    // Disable finite-field Diffie-Hellman (kDHE), because the lowered security level would allow
    // weak groups for it. Go does not support it either.
    ...(!USES_BORINGSSL && { ciphers: `${nodeTls().DEFAULT_CIPHERS}:!kDHE:${GO_SECURITY_LEVEL}` }),
    // As in Go, every certificate in the bundle is a trust anchor, even an intermediate CA. Without
    // a bundle, that option would make Node.js 20 forget NODE_EXTRA_CA_CERTS.
    ...(ca && { ca, allowPartialTrustChain: true }),
    ...(pair && { cert: presentedChain(pair), key: pair.key }),
  };
  const context = withFileNames([certText, keyText], () => makeContext(options));
  // The contents are copied, because the application may reuse its buffers.
  const cached = { texts: contents.map((bytes) => bytes && Buffer.from(bytes)), trust, context };
  contextCache.set(tls, cached);
  return cached;
}

function trustStoreOf(caText: Uint8Array, pair: KeyPair | undefined, nowMs: number): TrustStore {
  // This may be the system's bundle, in which Go also skips what it cannot parse.
  const cas = parseCertificates(caText, { skipsMalformed: true });
  return withFileNames([caText], () => {
    if (cas.length === 0) throw new Error("x509: the CA bundle contains no certificates");
    return arrangeCas(cas, { nowMs, ownChain: pair?.chain ?? [] });
  });
}

/**
 * OpenSSL appends trusted CAs to a certificate that has no chain of its own, and etcd looks up each
 * of them in its revocation list, by serial number alone. Only the FFI can turn that off, and
 * clients must work without it. A lone certificate is therefore sent twice, which servers ignore
 * as they do any extraneous certificate (RFC 8446, 4.4.2).
 */
function presentedChain({ chain }: KeyPair): string {
  const isLone = chain.length === 1 && !isRoot(chain[0]!);
  return chain.join("").repeat(isLone ? 2 : 1);
}

function read(pem: Pem | undefined): Uint8Array | undefined {
  const text = typeof pem === "function" ? pem() : pem;
  return typeof text === "string" ? Buffer.from(text) : text;
}

function isEqual(a: Buffer | undefined, b: Uint8Array | undefined): boolean {
  return a === undefined || b === undefined ? a === b : a.equals(b);
}
