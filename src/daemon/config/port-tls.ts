// Builds the TLS options of the client and peer ports. With --auto-tls and --peer-auto-tls the
// member generates a certificate once and keeps it in its data directory.

import { isIP } from "node:net";
import { join } from "node:path";
import type { Logger } from "../../base/log.ts";
import type { Clock } from "../../io/io.ts";
import type { PeerTls, PeerTlsDeps, PeerTlsOptions } from "../../net/peer/peer-tls.ts";
import type { PeerTransportOptions } from "../../net/peer/transport.ts";
import { selfCertFiles } from "../../net/tls/auto-tls.ts";
import type { ExpiryWatch } from "../../net/tls/expiry-watch.ts";
import { gateEnabled } from "./feature-gates.ts";
import type { EtcdConfig, TlsConfig } from "./flags.ts";
import { isSecure } from "./urls.ts";

interface PortTlsParts {
  readonly clock: Clock;
  readonly log: Logger;
  readonly expiry: ExpiryWatch;
}

/**
 * Returns undefined for ports without TLS. @throws Error (rejects) when a certificate cannot be
 * made
 */
export async function portTls(
  config: EtcdConfig,
  port: "client" | "peer",
  parts: PortTlsParts,
): Promise<PeerTlsOptions | undefined> {
  const options = await makeOptions(config, port, parts);
  if (options === undefined) return undefined;
  parts.log.info(`starting with ${port} TLS`, {
    "tls-info":
      `cert = ${options.certFile}, key = ${options.keyFile}, ` +
      `client-cert=${options.clientCertFile}, client-key=${options.clientKeyFile}, ` +
      `trusted-ca = ${options.trustedCaFile}, client-cert-auth = ${options.clientCertAuth}, ` +
      `crl-file = ${options.crlFile}`,
    "cipher-suites": options.cipherSuites,
  });
  parts.expiry.add(port, options);
  return options;
}

async function makeOptions(
  config: EtcdConfig,
  port: "client" | "peer",
  { clock, log }: PortTlsParts,
): Promise<PeerTlsOptions | undefined> {
  const tls = port === "peer" ? config.peerTls : config.tls;
  // etcd ignores the certificate if no URL has TLS: its files may even be missing.
  if (port === "client" && !hasSecureClientUrl(config)) return undefined;
  if (tls.certFile !== "" || tls.keyFile !== "") {
    // As in etcd: without a trusted CA file, the peers' certificates may be issued for the
    // discovery domain.
    const serverName = port === "peer" && tls.trustedCaFile === "" ? config.discoverySrv : "";
    return { ...tls, isSelfSigned: false, serverName };
  }
  if (!tls.isAutomatic) return undefined;
  const urls =
    port === "peer"
      ? config.listenPeerUrls
      : [...config.listenClientUrls, ...config.listenClientHttpUrls];
  const files = await selfCertFiles({
    directory: join(config.dataDir, "fixtures", port),
    hosts: urls.map((url) => url.host),
    validityYears: tls.madeValidityYears,
    clock,
    log,
  });
  const rules = port === "client" ? tls : withoutRules(tls, log);
  return { ...rules, ...files, isSelfSigned: true };
}

/** Reports whether clients, probes or monitors connect with TLS. */
export function hasSecureClientUrl(config: EtcdConfig): boolean {
  const { listenClientUrls, listenClientHttpUrls, listenMetricsUrls } = config;
  return [...listenClientUrls, ...listenClientHttpUrls, ...listenMetricsUrls].some(isSecure);
}

/**
 * Removes all rules about peer certificates. Members with generated certificates cannot verify each
 * other. etcd drops the rules silently; we log a warning.
 */
function withoutRules(tls: TlsConfig, log: Logger): TlsConfig {
  const { trustedCaFile, clientCertAuth, crlFile, allowedCns, allowedHostnames } = tls;
  const names = [...allowedCns, ...allowedHostnames];
  if (trustedCaFile !== "" || clientCertAuth || crlFile !== "" || names.length > 0) {
    log.warn("with --peer-auto-tls the certificates of other members are not checked");
  }
  return {
    ...tls,
    trustedCaFile: "",
    clientCertAuth: false,
    crlFile: "",
    allowedCns: [],
    allowedHostnames: [],
  };
}

// Extracts the part of the configuration that the transport between members needs.

/** Connect timeout: this plus one election timeout, as etcd's peerDialTimeout. */
const DIAL_MS = 1000;

/** Loopback and unspecified addresses, which other machines cannot reach. */
const UNSUITABLE = /^(?:127\..*|0\.0\.0\.0|::1?)$/;

/**
 * Returns the options of the transport. @throws Error (rejects) when certificate files cannot be
 * used
 */
export async function peerTransportOptions(
  config: EtcdConfig,
  parts: PeerTlsDeps & PortTlsParts,
): Promise<Pick<PeerTransportOptions, "timeouts" | "tls" | "localAddress">> {
  return {
    timeouts: {
      dialMs: DIAL_MS + config.electionMs,
      readMs: config.raftReadTimeoutMs,
      writeMs: config.raftWriteTimeoutMs,
    },
    tls: await peerTls(config, parts),
    localAddress: localAddress(config, parts.log),
  };
}

/**
 * Returns the first advertised URL that has an IP address (feature gate SetMemberLocalAddr). On a
 * machine with several addresses, peers then see connections from the one that they know.
 */
export function localAddress(
  { featureGates, advertisePeerUrls }: Pick<EtcdConfig, "featureGates" | "advertisePeerUrls">,
  log: Logger,
): string | undefined {
  if (!gateEnabled(featureGates, "SetMemberLocalAddr")) return undefined;
  const fields = { "advertise-peer-urls": advertisePeerUrls.map((url) => url.text) };
  log.info("searching for a suitable member local address in AdvertisePeerURLs", fields);
  const suitable = advertisePeerUrls.find(
    ({ hostname }) => isIP(hostname) !== 0 && !UNSUITABLE.test(hostname),
  );
  if (suitable === undefined) {
    const text = "unable to set a member local address due to lack of suitable local addresses";
    log.warn(text, fields);
  } else log.info("setting member local address", { LocalAddr: suitable.hostname });
  return suitable?.hostname;
}

/**
 * A member without a certificate can still dial https peers, for example through TLS proxies. It
 * must then trust only the configured CA and names, not every public CA.
 */
function dialOnlyOptions(tls: TlsConfig): PeerTlsOptions | undefined {
  const { trustedCaFile, allowedCns, allowedHostnames } = tls;
  const hasRules = trustedCaFile !== "" || allowedCns.length + allowedHostnames.length > 0;
  return hasRules ? { ...tls, isSelfSigned: false } : undefined;
}

async function peerTls(
  config: EtcdConfig,
  parts: PeerTlsDeps & PortTlsParts,
): Promise<PeerTls | undefined> {
  const options = (await portTls(config, "peer", parts)) ?? dialOnlyOptions(config.peerTls);
  if (options === undefined) return undefined;
  // Imported on demand: most members have no certificates.
  const { PeerTls } = await import("../../net/peer/peer-tls.ts");
  return new PeerTls(options, parts);
}
