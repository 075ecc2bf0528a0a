// Client-side TLS: the client certificate and the trusted CAs. An option given as a function is
// evaluated for every connection, so certificates can be rotated without a restart.

import type { Socket } from "node:net";
import type { SecureContext, TLSSocket } from "node:tls";
import { connectSocket, type DialTls, type Target } from "../connect.ts";
import { nodeTls } from "../lazy-node.ts";
import { expiryError, serverNameError } from "../tls/certificate-checks.ts";
import { verifyErrorOf } from "../tls/chains.ts";
import { GO_SECURITY_LEVEL, hasCertificate, makeContext, systemCas } from "../tls/context.ts";
import { verificationError } from "../tls/tls-error-text.ts";
import { arrangeCas } from "../tls/trust-store.ts";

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
 * Dials a server with TLS. Every failure, including an unreadable certificate or key, is reported
 * as the socket's "error" event.
 */
export function dialTls(target: Target, tls: ClientTls, alpnProtocol = "h2"): Socket {
  const { servername, rejectUnauthorized = true } = tls;
  const host = servername ?? ("host" in target ? target.host : socketHost(target.path));
  // On a Unix socket, a certificate for "localhost" is accepted too.
  const names = servername === undefined && "path" in target ? ["localhost", host] : [host];
  const options = (): DialTls => ({
    secureContext: contextForDial(tls),
    serverName: host,
    alpnProtocols: [alpnProtocol],
    verify: rejectUnauthorized ? (certificate) => serverNameError(certificate, names) : "skip",
  });
  const socket = connectSocket(target, { tls: options });
  // Go's message for an expired certificate has its date. The date is read before Node verifies
  // the certificate, because Node then destroys the connection. `getPeerCertificate` is avoided,
  // because a forged certificate can crash it in Node.js 20.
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

/** @throws Error without a `code`, so that a missing file is not reported as a network error */
function contextForDial(tls: ClientTls): SecureContext {
  try {
    return cachedSecureContext(tls);
  } catch (cause) {
    throw new Error((cause as Error).message, { cause });
  }
}

/** Returns the name that etcd's client verifies on a Unix socket: the file name without a port. */
function socketHost(path: string): string {
  return path.slice(path.lastIndexOf("/") + 1).replace(/:\d*$/, "");
}

interface CachedContext {
  readonly texts: readonly (Buffer | undefined)[];
  readonly context: SecureContext;
}

/** A client's connections share one context, because parsing the system CAs takes 100 ms. */
const contextCache = new WeakMap<ClientTls, CachedContext>();

/**
 * Returns a cached context, which is rebuilt when the CA, certificate or key changes.
 * @throws Error if reading one of them fails, or `ca` has no certificate
 */
export function cachedSecureContext(tls: ClientTls): SecureContext {
  const texts = [tls.ca, tls.cert, tls.key].map(read);
  const last = contextCache.get(tls);
  if (last?.texts.every((text, at) => isEqual(text, texts[at])) === true) return last.context;
  const [configuredCa, cert, key] = texts;
  // The release executable starts Node.js without its built-in CAs, which take long to parse.
  const needsCas =
    tls.rejectUnauthorized !== false && process.execArgv.includes("--use-openssl-ca");
  const hints = { nowMs: Date.now(), ownPem: cert };
  const arrangedCa = configuredCa && arrangeCas(configuredCa, hints).pem;
  const ca = arrangedCa ?? (needsCas ? systemCas() : undefined);
  const options = {
    // As in Go, every certificate in the bundle is a trust anchor, even an intermediate CA.
    allowPartialTrustChain: true,
    // Disable finite-field Diffie-Hellman (kDHE), because the lowered security level would allow
    // weak groups for it. Go does not support it either.
    ciphers: `${nodeTls().DEFAULT_CIPHERS}:!kDHE:${GO_SECURITY_LEVEL}`,
    ...(ca === undefined ? {} : { ca }),
    ...(cert === undefined ? {} : { cert }),
    ...(key === undefined ? {} : { key }),
  };
  if (ca !== undefined && !hasCertificate(ca)) {
    throw new Error("x509: the CA bundle contains no certificates");
  }
  const context = makeContext(options);
  contextCache.set(tls, { texts, context });
  return context;
}

function read(pem: Pem | undefined): Buffer | undefined {
  const text = typeof pem === "function" ? pem() : pem;
  return text === undefined ? undefined : Buffer.from(text);
}

function isEqual(a: Buffer | undefined, b: Buffer | undefined): boolean {
  return a === undefined || b === undefined ? a === b : a.equals(b);
}
