// Builds the TLS options of the client and peer ports. With --auto-tls and --peer-auto-tls the
// member generates a certificate once and keeps it in its data directory.

import { isIP } from "node:net";
import { join } from "node:path";
import type { Logger } from "../../base/log.ts";
import { gateEnabled } from "../../config/feature-gates.ts";
import type { EtcdConfig, TlsConfig } from "../../config/flags.ts";
import { isSecure, urlTexts } from "../../config/urls.ts";
import type { Clock } from "../../io/io.ts";
import type { PeerTls, PeerTlsDeps, PeerTlsOptions } from "../../net/peer/peer-tls.ts";
import type { PeerTransportOptions } from "../../net/peer/transport.ts";
import { selfCertFiles } from "../../net/tls/auto-tls.ts";
import type { ExpiryMonitor } from "../../net/tls/expiry-monitor.ts";

interface PortTlsDeps {
  readonly clock: Clock;
  readonly log: Logger;
  readonly expiry: ExpiryMonitor;
}

/**
 * Returns the port's TLS options, or undefined if it does not use TLS. Rejects if a self-signed
 * certificate cannot be generated.
 */
export async function portTls(
  config: EtcdConfig,
  port: "client" | "peer",
  deps: PortTlsDeps,
): Promise<PeerTlsOptions | undefined> {
  const options = await makeOptions(config, port, deps);
  if (options === undefined) return undefined;
  deps.log.info(`starting with ${port} TLS`, {
    "tls-info":
      `cert = ${options.certFile}, key = ${options.keyFile}, ` +
      `client-cert=${options.clientCertFile}, client-key=${options.clientKeyFile}, ` +
      `trusted-ca = ${options.trustedCaFile}, client-cert-auth = ${options.clientCertAuth}, ` +
      `crl-file = ${options.crlFile}`,
    "cipher-suites": options.cipherSuites,
  });
  deps.expiry.add(port, options);
  return options;
}

async function makeOptions(
  config: EtcdConfig,
  port: "client" | "peer",
  { clock, log }: PortTlsDeps,
): Promise<PeerTlsOptions | undefined> {
  const tls = port === "peer" ? config.peerTls : config.tls;
  // Like etcd, ignore the client port's certificate if no client URL uses TLS. It is then not an
  // error if the certificate files are missing.
  if (port === "client" && !hasSecureClientUrl(config)) return undefined;
  if (tls.certFile !== "" || tls.keyFile !== "") {
    // As in etcd: without a trusted CA file, a peer's certificate is also accepted if it was issued
    // for the discovery domain instead of the peer's host.
    const serverName = port === "peer" && tls.trustedCaFile === "" ? config.discoverySrv : "";
    return { ...tls, isSelfSigned: false, serverName };
  }
  if (!tls.autoTls) return undefined;
  const urls =
    port === "peer"
      ? config.listenPeerUrls
      : [...config.listenClientUrls, ...config.listenClientHttpUrls];
  const files = await selfCertFiles({
    directory: join(config.dataDir, "fixtures", port),
    hosts: urls.map((url) => url.host),
    validityYears: tls.selfSignedValidityYears,
    clock,
    log,
  });
  const effectiveTls = port === "client" ? tls : withoutRestrictions(tls, log);
  return { ...effectiveTls, ...files, isSelfSigned: true };
}

/** Reports whether any client, HTTP or metrics listener uses TLS. */
export function hasSecureClientUrl(config: EtcdConfig): boolean {
  const { listenClientUrls, listenClientHttpUrls, listenMetricsUrls } = config;
  return [...listenClientUrls, ...listenClientHttpUrls, ...listenMetricsUrls].some(isSecure);
}

/** Reports whether every peer connection needs a certificate from --peer-trusted-ca-file. */
export function verifiesPeers({ listenPeerUrls, peerTls }: EtcdConfig): boolean {
  return listenPeerUrls.every(isSecure) && peerTls.certFile !== "" && peerTls.trustedCaFile !== "";
}

/**
 * Removes all peer certificate restrictions, because members with self-signed certificates cannot
 * verify each other. etcd drops the restrictions silently, whereas we log a warning.
 */
function withoutRestrictions(tls: TlsConfig, log: Logger): TlsConfig {
  const { trustedCaFile, clientCertAuth, crlFile, allowedCns, allowedHostnames } = tls;
  const names = [...allowedCns, ...allowedHostnames];
  if (trustedCaFile !== "" || clientCertAuth || crlFile !== "" || names.length > 0) {
    log.warn("peer certificate restrictions are ignored because --peer-auto-tls is set");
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

/** The dial timeout is this plus one election timeout, like etcd's peerDialTimeout. */
const BASE_DIAL_TIMEOUT_MS = 1000;

/** Loopback and unspecified addresses, which other hosts cannot reach. */
const UNROUTABLE_ADDRESS = /^(?:127\..*|0\.0\.0\.0|::1?)$/;

/** Returns the peer transport's options. Rejects if the certificate files are unusable. */
export async function peerTransportOptions(
  config: EtcdConfig,
  deps: PeerTlsDeps & PortTlsDeps,
): Promise<Pick<PeerTransportOptions, "timeouts" | "tls" | "localAddress">> {
  return {
    timeouts: {
      dialMs: BASE_DIAL_TIMEOUT_MS + config.electionMs,
      readMs: config.raftReadTimeoutMs,
      writeMs: config.raftWriteTimeoutMs,
    },
    tls: await peerTls(config, deps),
    localAddress: localAddress(config, deps.log),
  };
}

/**
 * Returns the source address for peer connections (feature gate SetMemberLocalAddr): the first
 * routable IP address in the advertised URLs. On a multihomed host, peers then see connections from
 * the address that they expect.
 */
export function localAddress(
  { featureGates, advertisePeerUrls }: Pick<EtcdConfig, "featureGates" | "advertisePeerUrls">,
  log: Logger,
): string | undefined {
  if (!gateEnabled(featureGates, "SetMemberLocalAddr")) return undefined;
  const fields = { "advertise-peer-urls": urlTexts(advertisePeerUrls) };
  log.info("searching for a suitable member local address in AdvertisePeerURLs", fields);
  const suitable = advertisePeerUrls.find(
    ({ hostname }) => isIP(hostname) !== 0 && !UNROUTABLE_ADDRESS.test(hostname),
  );
  if (suitable === undefined) {
    const message = "unable to set a member local address due to lack of suitable local addresses";
    log.warn(message, fields);
  } else log.info("setting member local address", { LocalAddr: suitable.hostname });
  return suitable?.hostname;
}

/**
 * Returns the TLS options for a member that has no peer certificate. Such a member can still dial
 * https peers, for example through TLS proxies. It must then trust only the configured CA and
 * names, not every public CA.
 */
function dialOnlyOptions(tls: TlsConfig): PeerTlsOptions | undefined {
  const { trustedCaFile, allowedCns, allowedHostnames } = tls;
  const hasRestrictions = trustedCaFile !== "" || allowedCns.length + allowedHostnames.length > 0;
  return hasRestrictions ? { ...tls, isSelfSigned: false } : undefined;
}

async function peerTls(
  config: EtcdConfig,
  deps: PeerTlsDeps & PortTlsDeps,
): Promise<PeerTls | undefined> {
  const options = (await portTls(config, "peer", deps)) ?? dialOnlyOptions(config.peerTls);
  if (options === undefined) return undefined;
  // Loaded on demand, because most members do not use peer TLS.
  const { PeerTls } = await import("../../net/peer/peer-tls.ts");
  return new PeerTls(options, deps);
}
