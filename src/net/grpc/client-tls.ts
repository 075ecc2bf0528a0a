// TLS of a client: its certificate, and the authorities that it trusts. The options have the names
// of Node's `tls.connect`. An option that is a function is called for every connection, so that
// certificates can be replaced while the program runs.

import type { Socket } from "node:net";
import type { SecureContext } from "node:tls";
import { nodeCrypto, nodeTls } from "../lazy-node.ts";
import { sniOption, tcpOptions } from "../tcp.ts";
import { expiryFault, hostFault } from "../tls/certificate-checks.ts";
import { hasCertificate, makeContext } from "../tls/context.ts";
import { tlsErrorText, unverified } from "../tls/tls-error-text.ts";

/** A certificate or key as PEM text. */
export type PemText = string | Uint8Array;
/** PEM text, or a function that reads it. */
export type Pem = PemText | (() => PemText | undefined);

/** TLS for connections to members, with the names of Node's `tls.connect`. */
export interface ClientTls {
  /** The authorities to trust, instead of those that come with Node. */
  readonly ca?: Pem | undefined;
  /** The client's certificate, for servers that ask for one. */
  readonly cert?: Pem | undefined;
  /** The key of `cert`. */
  readonly key?: Pem | undefined;
  /** The name that the servers' certificate must have, when it is not the endpoint's host. */
  readonly servername?: string | undefined;
  /** False accepts any certificate: for tests only. */
  readonly rejectUnauthorized?: boolean | undefined;
}

type Target = { readonly host: string; readonly port: number } | { readonly path: string };

/** The last connection. */
interface Last {
  readonly context: SecureContext;
  session: Buffer | undefined;
  /** When the server's certificate expires; "" if it is not known. */
  certificateEnd: string;
}

/** Makes the connections to one server, and resumes the last session where nothing has changed. */
export class TlsDialer {
  readonly #tls: ClientTls;
  #last: Last | undefined;

  constructor(tls: ClientTls) {
    this.#tls = tls;
  }

  /** Returns Go's text for an error of TLS. */
  readonly errorText: (error: Error) => string | undefined = tlsErrorText;

  /** @throws what `readFileSync` throws, and Error for a file without a certificate */
  connect(target: Target): Socket {
    const { servername, rejectUnauthorized = true } = this.#tls;
    const host = servername ?? ("host" in target ? target.host : socketHost(target.path));
    const secureContext = contextOf(this.#tls);
    if (this.#last?.context !== secureContext) {
      this.#last = { context: secureContext, session: undefined, certificateEnd: "" };
    }
    const last = this.#last;
    const expired = (): string | null => expiryFault(last.certificateEnd, Date.now());
    // OpenSSL would resume the session all the same.
    if (expired() !== null) last.session = undefined;
    const socket = nodeTls().connect({
      ...("host" in target ? tcpOptions(target.host, target.port) : target),
      ALPNProtocols: ["h2"],
      secureContext,
      rejectUnauthorized,
      ...sniOption(host),
      ...(last.session === undefined ? {} : { session: last.session }),
      checkServerIdentity: (_, { raw }) => {
        const certificate = new (nodeCrypto().X509Certificate)(raw);
        const isLocal = servername === undefined && "path" in target;
        if (isLocal && hostFault(certificate, "localhost") === null) return undefined;
        const fault = hostFault(certificate, host);
        return fault === null ? undefined : new Error(unverified(fault));
      },
    });
    // Node discards an expired certificate together with the connection, so look at it before.
    socket.prependListener("secure", () => {
      // A resumed session has no certificate of its own.
      last.certificateEnd = socket.getPeerCertificate()?.valid_to ?? last.certificateEnd;
    });
    socket.on("session", (session: Buffer) => {
      last.session = session;
    });
    // The session may have caused the error, so the next attempt does not use it.
    socket.on("error", (error: NodeJS.ErrnoException) => {
      last.session = undefined;
      const fault = error.code === "CERT_HAS_EXPIRED" ? expired() : null;
      if (fault !== null) error.message = unverified(fault);
    });
    return socket;
  }
}

/** Returns the name that etcd's client verifies on a Unix socket: the file name without a port. */
function socketHost(path: string): string {
  return path.slice(path.lastIndexOf("/") + 1).replace(/:\d*$/, "");
}

interface Made {
  readonly texts: readonly (Buffer | undefined)[];
  readonly context: SecureContext;
}

/** All connections of a client share one: the system's authorities take 0.1 s to parse. */
const made = new WeakMap<ClientTls, Made>();

/**
 * Returns the same context until one of the texts has changed.
 * @throws what `readFileSync` throws, and Error for a file without a certificate
 */
export function contextOf(tls: ClientTls): SecureContext {
  const texts = [tls.ca, tls.cert, tls.key].map(read);
  const last = made.get(tls);
  if (last?.texts.every((text, at) => isEqual(text, texts[at])) === true) return last.context;
  const [ca, cert, key] = texts;
  const options = {
    // As in Go, each certificate of the bundle is trusted, also one that another authority signed.
    allowPartialTrustChain: true,
    ...(ca === undefined ? {} : { ca }),
    ...(cert === undefined ? {} : { cert }),
    ...(key === undefined ? {} : { key }),
  };
  if (ca !== undefined && !hasCertificate(ca)) {
    throw new Error("x509: no certificate among the trusted authorities");
  }
  const context = makeContext(options);
  made.set(tls, { texts, context });
  return context;
}

function read(pem: Pem | undefined): Buffer | undefined {
  const text = typeof pem === "function" ? pem() : pem;
  return text === undefined ? undefined : Buffer.from(text);
}

function isEqual(a: Buffer | undefined, b: Buffer | undefined): boolean {
  return a === undefined || b === undefined ? a === b : a.equals(b);
}
