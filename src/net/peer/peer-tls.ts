// TLS between members. This module configures outgoing connections: the certificate that this
// member presents and the CAs that it trusts. Incoming connections use the same acceptor as client
// ports.

import { X509Certificate } from "node:crypto";
import type { Socket } from "node:net";
import type { ConnectionOptions, SecureContext, TLSSocket } from "node:tls";
import type { Logger } from "../../base/log.ts";
import type { Clock } from "../../io/io.ts";
import { sniOption } from "../tcp.ts";
import { TlsAcceptor } from "../tls/acceptor.ts";
import { allowedFault, hostFault, isForClients } from "../tls/certificate-checks.ts";
import { HandshakeQueue } from "../tls/handshake-queue.ts";
import { demandsCertificate, type TlsOptions } from "../tls/options.ts";
import { readCredentials } from "../tls/read-credentials.ts";
import { unverified } from "../tls/tls-error-text.ts";
import { WatchedContext } from "../tls/watched-files.ts";

export interface PeerTlsParts {
  readonly clock: Clock;
  readonly log: Logger;
  /** Shared by all ports of a process. */
  readonly handshakes?: HandshakeQueue | undefined;
}

/** Warns at startup, because otherwise the reason would appear only in other members' logs. */
function warnOfUsage({ certFile }: PeerTlsOptions, log: Logger): void {
  if (isForClients(new X509Certificate(readCredentials(certFile)))) return;
  const reason = "its extended key usage lacks clientAuth";
  const fields = { "cert-file": certFile, reason };
  log.warn("other members will reject this member's certificate", fields);
}

export class PeerTls {
  readonly #options: PeerTlsOptions;
  readonly #context: WatchedContext;
  /** Undefined if the member has no certificate and only dials. */
  readonly #acceptor: TlsAcceptor | undefined;
  #onSecure: (socket: TLSSocket) => void = () => {};

  /** @throws Error when a file is missing, or does not contain a certificate or key */
  constructor(options: PeerTlsOptions, { clock, log, handshakes }: PeerTlsParts) {
    this.#options = options;
    const { clientCertFile = "", clientKeyFile = "" } = options;
    const own = clientCertFile === "" ? {} : { certFile: clientCertFile, keyFile: clientKeyFile };
    const canServe = options.certFile !== "" || options.keyFile !== "";
    if (canServe)
      this.#acceptor = new TlsAcceptor({
        clock,
        log,
        tls: options,
        endpoint: "peer",
        checksCaller: !options.skipClientSanVerification,
        handshakes: handshakes ?? new HandshakeQueue(clock),
        onSecure: (socket) => this.#onSecure(socket),
        onRejected: () => {},
      });
    this.#context = new WatchedContext({ ...options, ...own }, !options.isSelfMade, clock, log);
    if (canServe && demandsCertificate(options)) warnOfUsage({ ...options, ...own }, log);
  }

  /** Sets the callback for peer connections that have passed the handshake and all checks. */
  serve(onSecure: (socket: TLSSocket) => void): void {
    this.#onSecure = onSecure;
  }

  accept(socket: Socket): void {
    if (this.#acceptor === undefined) socket.destroy();
    else this.#acceptor.accept(socket);
  }

  /** Returns the TLS options of a connection to `host`. */
  clientOptions(host: string): ConnectionOptions & { readonly secureContext: SecureContext } {
    const { isSelfMade } = this.#options;
    return {
      ...sniOption(host),
      secureContext: this.#context.current(),
      rejectUnauthorized: !isSelfMade,
      // Node calls this before sending any application data.
      checkServerIdentity: (_, { raw }) => {
        if (isSelfMade) return undefined;
        const certificate = new X509Certificate(raw);
        const fault = this.#nameFault(certificate, host);
        const text = fault === null ? allowedFault(certificate, this.#options) : unverified(fault);
        return text === null ? undefined : new Error(text);
      },
    };
  }

  #nameFault(certificate: X509Certificate, host: string): string | null {
    const { serverName = "" } = this.#options;
    const fault = hostFault(certificate, host);
    return fault !== null && serverName !== "" ? hostFault(certificate, serverName) : fault;
  }
}

/** Options of TLS between members: --peer-cert-file and the other --peer-… flags. */
export interface PeerTlsOptions extends TlsOptions {
  readonly skipClientSanVerification: boolean;
  /**
   * True with --peer-auto-tls, where every member has a self-signed certificate and peers cannot be
   * verified.
   */
  readonly isSelfMade: boolean;
  /** The --discovery-srv domain, which a peer's certificate may match instead of its host. */
  readonly serverName?: string | undefined;
}
