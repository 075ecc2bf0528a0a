// TLS between members. This module configures outgoing connections: the certificate that this
// member presents and the CAs that it trusts. Incoming connections are handled by `TlsAcceptor`,
// the class that client ports also use.

import type { X509Certificate } from "node:crypto";
import type { Socket } from "node:net";
import { resolve } from "node:path";
import type { SecureContext, TLSSocket } from "node:tls";
import { KeyedMap } from "../../base/keyed-map.ts";
import type { Logger } from "../../base/log.ts";
import type { Clock } from "../../io/io.ts";
import type { DialTls } from "../connect.ts";
import type { DnsError } from "../dns-query.ts";
import { TlsAcceptor } from "../tls/acceptor.ts";
import { allowlistError, allowsClientAuth, serverNameError } from "../tls/certificate-checks.ts";
import { HandshakeQueue } from "../tls/handshake-queue.ts";
import { requiresClientCertificate, type TlsOptions } from "../tls/options.ts";
import { readCertificates } from "../tls/pem-files.ts";
import { ReloadingTlsContext } from "../tls/reloading-context.ts";

/** A running peer redials sooner than this, even if each lookup has to time out first. */
const SOURCE_FAILURE_TTL_MS = 30_000;
/** The number of addresses for which a failure is kept. A cluster has far fewer members. */
const MAX_SOURCE_FAILURES = 64;

interface PeerDialFiles {
  readonly certFile: string;
  readonly keyFile: string;
  readonly trustedCaFile: string;
  readonly isSelfSigned: boolean;
  readonly serverName: string;
}

export interface PeerTlsDeps {
  readonly clock: Clock;
  readonly log: Logger;
  /** The queue of incoming TLS handshakes, which all ports of a process share. */
  readonly handshakes?: HandshakeQueue | undefined;
}

/**
 * Warns at startup if other members will reject this member's certificate, because the reason would
 * otherwise appear only in their logs.
 */
function warnIfNotClientAuth({ certFile }: PeerTlsOptions, log: Logger): void {
  if (allowsClientAuth(readCertificates(certFile)[0]!)) return;
  const reason = "its extended key usage lacks clientAuth";
  const fields = { "cert-file": certFile, reason };
  log.warn("other members will reject this member's certificate", fields);
}

export class PeerTls {
  readonly #options: PeerTlsOptions;
  readonly #context: ReloadingTlsContext;
  /**
   * Undefined if the member has no certificate and therefore uses TLS only for outgoing
   * connections.
   */
  readonly #acceptor: TlsAcceptor | undefined;
  readonly #clock: Clock;
  /** The peers whose last connection was rejected because of DNS, by IP address. */
  readonly #sourceFailures = new KeyedMap<string, { error: DnsError; atMs: number }>();
  #onSecure: (socket: TLSSocket) => void = () => {};

  /** @throws Error when a file is missing, or does not contain a certificate or key */
  constructor(options: PeerTlsOptions, { clock, log, handshakes }: PeerTlsDeps) {
    this.#options = options;
    this.#clock = clock;
    const { clientCertFile = "", clientKeyFile = "" } = options;
    const clientPair =
      clientCertFile === "" ? {} : { certFile: clientCertFile, keyFile: clientKeyFile };
    const canServe = options.certFile !== "" || options.keyFile !== "";
    if (canServe)
      this.#acceptor = new TlsAcceptor({
        clock,
        log,
        tls: options,
        endpoint: "peer",
        verifiesSourceAddress: !options.skipClientSanVerification,
        handshakes: handshakes ?? new HandshakeQueue(clock),
        onSecure: (socket) => this.#onSecure(socket),
        onSourceChecked: (address, error) => {
          if (this.#sourceFailures.size >= MAX_SOURCE_FAILURES) this.#sourceFailures.clear();
          if (error === undefined) this.#sourceFailures.delete(address);
          else this.#sourceFailures.set(address, { error, atMs: clock.monotonicMs() });
        },
        onRejected: () => {},
      });
    this.#context = new ReloadingTlsContext(
      { ...options, ...clientPair },
      { remote: options.isSelfSigned ? "ignored" : "verified", clock, log },
    );
    if (canServe && requiresClientCertificate(options))
      warnIfNotClientAuth({ ...options, ...clientPair }, log);
  }

  /** What another process needs in order to connect to the peers as this member. */
  get dialFiles(): PeerDialFiles {
    const { certFile, keyFile, clientCertFile, clientKeyFile, trustedCaFile } = this.#options;
    const absolute = (path = ""): string => (path === "" ? "" : resolve(path));
    return {
      certFile: absolute(clientCertFile || certFile),
      keyFile: absolute(clientKeyFile || keyFile),
      trustedCaFile: absolute(trustedCaFile),
      isSelfSigned: this.#options.isSelfSigned,
      serverName: this.#options.serverName ?? "",
    };
  }

  /** Sets the callback for peer connections that have passed the handshake and all checks. */
  serve(onSecure: (socket: TLSSocket) => void): void {
    this.#onSecure = onSecure;
  }

  accept(socket: Socket): void {
    if (this.#acceptor === undefined) socket.destroy();
    else this.#acceptor.accept(socket);
  }

  /** Returns the failed lookup because of which connections from `address` are being rejected. */
  sourceLookupError(address: string): DnsError | undefined {
    const failure = this.#sourceFailures.get(address);
    if (failure === undefined) return undefined;
    return this.#clock.monotonicMs() - failure.atMs < SOURCE_FAILURE_TTL_MS
      ? failure.error
      : undefined;
  }

  /** Returns the context of outgoing connections, which is replaced when its files change. */
  currentContext(): SecureContext {
    return this.#context.current();
  }

  /** Returns the TLS options of a connection to `host`. */
  clientOptions(host: string): DialTls {
    const { isSelfSigned, serverName = "" } = this.#options;
    const names = serverName === "" ? [host] : [host, serverName];
    const nameError = (certificate: X509Certificate): string | null =>
      serverNameError(certificate, names) ?? allowlistError(certificate, this.#options);
    return {
      secureContext: this.currentContext(),
      serverName: host,
      verify: isSelfSigned ? "skip" : { cas: this.#context.trustedCas(), nameError },
    };
  }
}

/** Options of TLS between members: --peer-cert-file and the other --peer-… flags. */
export interface PeerTlsOptions extends TlsOptions {
  readonly skipClientSanVerification: boolean;
  /**
   * True with --peer-auto-tls, where every member has a self-signed certificate and peers cannot be
   * verified.
   */
  readonly isSelfSigned: boolean;
  /** The --discovery-srv domain, which a peer's certificate may match instead of its host. */
  readonly serverName?: string | undefined;
}
