// Client-side TLS: the client certificate and the trusted CAs. An option given as a function is
// evaluated for every connection, so certificates can be rotated without a restart.

import type { Socket } from "node:net";
import type { SecureContext } from "node:tls";
import { nodeCrypto, nodeTls } from "../lazy-node.ts";
import { sniOption, tcpOptions } from "../tcp.ts";
import { expiryError, hostnameError } from "../tls/certificate-checks.ts";
import { GO_SECURITY_LEVEL, hasCertificate, makeContext, systemCas } from "../tls/context.ts";
import { tlsErrorText, verificationError } from "../tls/tls-error-text.ts";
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

type Target = { readonly host: string; readonly port: number } | { readonly path: string };

/** State carried over from the previous connection, for session resumption. */
interface SessionState {
  readonly context: SecureContext;
  session: Buffer | undefined;
  /** When the server's certificate expires; "" if it is not known. */
  notAfter: string;
}

/** Dials one server, resuming the previous TLS session unless the credentials have changed. */
export class TlsDialer {
  readonly #tls: ClientTls;
  #last: SessionState | undefined;

  constructor(tls: ClientTls) {
    this.#tls = tls;
  }

  /** Translates a TLS error into Go's wording. */
  readonly errorText: (error: Error) => string | undefined = tlsErrorText;

  /** @throws Error if reading the CA, certificate or key fails, or `ca` has no certificate */
  connect(target: Target): Socket {
    const { servername, rejectUnauthorized = true } = this.#tls;
    const host = servername ?? ("host" in target ? target.host : socketHost(target.path));
    const secureContext = cachedSecureContext(this.#tls);
    if (this.#last?.context !== secureContext) {
      this.#last = { context: secureContext, session: undefined, notAfter: "" };
    }
    const last = this.#last;
    const expiryReason = (): string | null => expiryError(last.notAfter, Date.now());
    // OpenSSL would resume the session even though the certificate has expired.
    if (expiryReason() !== null) last.session = undefined;
    const socket = nodeTls().connect({
      ...("host" in target ? tcpOptions(target.host, target.port) : target),
      ALPNProtocols: ["h2"],
      secureContext,
      rejectUnauthorized,
      ...sniOption(host),
      ...(last.session === undefined ? {} : { session: last.session }),
      checkServerIdentity: (_, { raw }) => {
        const certificate = new (nodeCrypto().X509Certificate)(raw);
        // On a Unix socket, a certificate for "localhost" is accepted too.
        const isLocal = servername === undefined && "path" in target;
        if (isLocal && hostnameError(certificate, "localhost") === null) return undefined;
        const reason = hostnameError(certificate, host);
        return reason === null ? undefined : new Error(verificationError(reason));
      },
    });
    // Record the certificate's expiry time before Node verifies the certificate. If the certificate
    // has expired, Node destroys the connection, and the certificate can no longer be read.
    socket.prependListener("secure", () => {
      // A resumed session has no certificate of its own.
      last.notAfter = socket.getPeerCertificate()?.valid_to ?? last.notAfter;
    });
    socket.on("session", (session: Buffer) => {
      last.session = session;
    });
    // The resumed TLS session may have caused the error, so the next attempt does not use it.
    socket.on("error", (error: NodeJS.ErrnoException) => {
      last.session = undefined;
      const reason = error.code === "CERT_HAS_EXPIRED" ? expiryReason() : null;
      if (reason !== null) error.message = verificationError(reason);
    });
    return socket;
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
  const ca = configuredCa ?? (needsCas ? systemCas() : undefined);
  const options = {
    // As in Go, every certificate in the bundle is a trust anchor, even an intermediate CA.
    allowPartialTrustChain: true,
    // Disable finite-field Diffie-Hellman (kDHE), because the lowered security level would allow
    // weak groups for it. Go does not support it either.
    ciphers: `${nodeTls().DEFAULT_CIPHERS}:!kDHE:${GO_SECURITY_LEVEL}`,
    ...(ca === undefined ? {} : { ca: arrangeCas(ca, { nowMs: Date.now(), ownPem: cert }).pem }),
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
