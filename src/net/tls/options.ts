// The TLS options of a port: its certificate, and which clients it accepts.

export interface TlsOptions {
  readonly certFile: string;
  readonly keyFile: string;
  /** Presented instead of `certFile` on outgoing connections. */
  readonly clientCertFile?: string | undefined;
  readonly clientKeyFile?: string | undefined;
  /** The trusted CA bundle; "" means the system CAs. */
  readonly trustedCaFile?: string | undefined;
  /** If true, clients must present a certificate. Setting `trustedCaFile` has the same effect. */
  readonly clientCertAuth?: boolean | undefined;
  /** A certificate revocation list, as DER or PEM; "" means none. */
  readonly crlFile?: string | undefined;
  /** If set, the remote certificate must have one of these common names or host names. */
  readonly allowedCns?: readonly string[] | undefined;
  readonly allowedHostnames?: readonly string[] | undefined;
  /** --tls-min-version and --tls-max-version: "" (TLS 1.2 and later), "TLS1.2" or "TLS1.3". */
  readonly minVersion?: string | undefined;
  readonly maxVersion?: string | undefined;
  /** --cipher-suites, with Go's names. Empty means Go's default. */
  readonly cipherSuites?: readonly string[] | undefined;
}

/**
 * Reports whether clients must present a certificate. As in etcd, they must if `trustedCaFile` or
 * `clientCertAuth` is set.
 */
export function requiresClientCertificate(tls: TlsOptions): boolean {
  return (tls.trustedCaFile ?? "") !== "" || tls.clientCertAuth === true;
}

/** @throws Error with etcd's messages */
export function checkOptions(options: TlsOptions): void {
  const { certFile, keyFile, clientCertFile = "", clientKeyFile = "" } = options;
  if (certFile === "" || keyFile === "") {
    throw new Error(
      `KeyFile and CertFile must both be present[key: ${keyFile}, cert: ${certFile}]`,
    );
  }
  if ((clientCertFile === "") !== (clientKeyFile === "")) {
    // The unmatched "]" is in etcd's message too.
    throw new Error(
      "ClientKeyFile and ClientCertFile must both be present or both absent: " +
        `key: ${clientKeyFile}, cert: ${clientCertFile}]`,
    );
  }
  const { allowedCns = [], allowedHostnames = [] } = options;
  if (allowedCns.length > 0 && allowedHostnames.length > 0) {
    const show = (list: readonly string[]) =>
      `[${list.map((name) => JSON.stringify(name)).join(" ")}]`;
    throw new Error(
      "AllowedCNs and AllowedHostnames are mutually exclusive " +
        `(cns=${show(allowedCns)}, hostnames=${show(allowedHostnames)})`,
    );
  }
}
