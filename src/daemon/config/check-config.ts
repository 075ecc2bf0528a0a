// Validates a configuration. The checks use etcd's order and error messages, because operators
// search for those messages. Only the first error is reported.

import { isIP } from "node:net";
import { resolve } from "node:path";
import { catchError } from "../../additions/backup/backup-store.ts";
import { hasInvalidBytes } from "../../base/byte-text.ts";
import { formatDuration } from "../../base/duration-text.ts";
import { fileErrorText } from "../../base/file-error.ts";
import type { Logger } from "../../base/log.ts";
import type { EtcdUrl } from "../../base/urls.ts";
import { ParseError, quote } from "../../cli/go-text.ts";
import { gateEnabled } from "../../config/feature-gates.ts";
import { duration, interval } from "../../config/flag.ts";
import { type EtcdConfig, FLAGS, type FlagValues, type TlsConfig } from "../../config/flags.ts";
import { isSecure, isSocketFile, urlTexts } from "../../config/urls.ts";
import { checkTlsFiles } from "../../net/tls/check-files.ts";
import { openSslCiphers } from "../../net/tls/context.ts";
import { requiresClientCertificate } from "../../net/tls/options.ts";
import { parseS3Location } from "../backup/location.ts";
import { hasSecureClientUrl, verifiesPeers } from "./port-tls.ts";
import { parseRotationSettings } from "./rotation.ts";

const MILLION = 1e6;
/** Upper limit of the election timeout. A longer election would look like an outage. */
const MAX_ELECTION_MS = 50_000;
/** At shorter intervals, a scan would never pause, and backups would rotate out within seconds. */
const MIN_INTERVAL_NS = 1e9;
/** A shorter duration in a file is probably a number of seconds. */
const MIN_PLAUSIBLE_DURATION_NS = 1e6;

const URL_SCHEME = /^\w+:\/\//;

const UNIT_ADVICE = "a number in a configuration file counts as nanoseconds unless it has a unit";

export const ADVERTISE_CLIENT_URLS_UNSET =
  "--advertise-client-urls is required when --listen-client-urls is set explicitly";

/** Returns the first error, or undefined. Settings that are valid but risky only log a warning. */
export function checkConfig(
  config: EtcdConfig,
  values: FlagValues,
  log: Logger,
): string | undefined {
  return (
    checkAddresses(config, log) ??
    checkBootstrap(config, values) ??
    checkAutoJoin(config, values) ??
    checkTimeouts(config) ??
    checkDurations(values, log) ??
    checkBackup(config, values) ??
    checkAuditLog(config) ??
    checkRelativePaths(config) ??
    checkOtherSettings(config, log) ??
    checkTls(config.tls)
  );
}

/**
 * Enforces the minimum of Quorate's own intervals. etcd's flags have none, so they get a warning.
 */
function checkDurations(values: FlagValues, log: Logger): string | undefined {
  const isFromFile = values.get("config-file") !== "";
  for (const { name, kind } of FLAGS) {
    const ns = values.get(name) as number;
    if (kind === interval && ns !== 0 && ns < MIN_INTERVAL_NS) {
      const problem = `--${name} must be at least 1s (set to ${formatDuration(ns)})`;
      return isFromFile ? `${problem}; ${UNIT_ADVICE}, as in 24h` : problem;
    }
    if (kind === duration && isFromFile && ns > 0 && ns < MIN_PLAUSIBLE_DURATION_NS) {
      log.warn(`${name} is only ${formatDuration(ns)}, because ${UNIT_ADVICE}`);
    }
  }
  return undefined;
}

/** Checks the paths that the member makes absolute, which fails if the result is not UTF-8. */
function checkRelativePaths({ backup, dataDir, tls, peerTls }: EtcdConfig): string | undefined {
  const paths = [
    ...(backup === undefined || URL_SCHEME.test(backup.directory) ? [] : [backup.directory]),
    ...(tls.autoTls || peerTls.autoTls ? [dataDir] : []),
  ];
  const invalid = paths.map((path) => resolve(path)).find(hasInvalidBytes);
  return invalid && `the path ${invalid} is not valid UTF-8`;
}

function checkAuditLog({ auditLogRotation }: EtcdConfig): string | undefined {
  if (auditLogRotation === "") return undefined;
  const error = catchError(() => parseRotationSettings(auditLogRotation));
  return error instanceof Error ? `--audit-log-rotation-config-json: ${error.message}` : undefined;
}

function checkAutoJoin(config: EtcdConfig, values: FlagValues): string | undefined {
  const { autoJoin, autoJoinSecretFile } = config;
  if (!autoJoin) return undefined;
  // The default --initial-cluster lists only this member, so every member would bootstrap a cluster
  // of its own.
  if (!values.isSet("initial-cluster") || config.initialCluster === "") {
    return "--auto-join requires --initial-cluster, with the same value on every member";
  }
  if (verifiesPeers(config) || autoJoinSecretFile !== "") return undefined;
  return (
    "--auto-join requires authenticated peers; set --auto-join-secret-file, or use https for all " +
    "--listen-peer-urls with --peer-cert-file and --peer-trusted-ca-file"
  );
}

/**
 * A public key for the age encryption tool, in Bech32 encoding. The encryption library validates
 * the key's checksum on first use.
 */
const AGE_RECIPIENT = /^age1[0-9a-z]{58,}$/;

function checkBackup({ backup }: EtcdConfig, values: FlagValues): string | undefined {
  if (backup === undefined) {
    return values.get("backup-continuous")
      ? "--backup-continuous requires --backup-dir"
      : undefined;
  }
  if (backup.intervalMs === 0) {
    return "--backup-interval must be at least 1s; to disable automatic backups, unset --backup-dir";
  }
  // The message omits the value, because it may be a private key.
  if (backup.ageRecipients?.some((recipient) => !AGE_RECIPIENT.test(recipient))) {
    return '--backup-age-recipients expects public keys ("age1…"), as printed by "age-keygen -y"';
  }
  if (!URL_SCHEME.test(backup.directory)) return undefined;
  const error = catchError(() => parseS3Location(backup.directory));
  return error === null ? undefined : `--backup-dir: ${error.message}`;
}

function checkAddresses(config: EtcdConfig, log: Logger): string | undefined {
  const listenError =
    checkBindable(config.listenPeerUrls) ??
    checkBindable(config.listenClientUrls) ??
    checkBindable(config.listenClientHttpUrls);
  if (listenError !== undefined) return listenError;
  if (config.listenClientHttpUrls.length === 0) {
    log.warn(
      "Running http and grpc server on single port. This is not recommended for production.",
    );
  }
  const metricsError = checkBindable(config.listenMetricsUrls);
  if (metricsError !== undefined) return metricsError;
  const peerError = checkHasHost(config.advertisePeerUrls);
  if (peerError !== undefined) {
    const given = quote(urlTexts(config.advertisePeerUrls).join(","));
    return `--initial-advertise-peer-urls ${given} must be "host:port" (${peerError})`;
  }
  const clientError = checkHasHost(config.advertiseClientUrls);
  if (clientError !== undefined) {
    const given = quote(urlTexts(config.advertiseClientUrls).join(","));
    const forms = `"host:port", "unix:/path/to/socket" or "unixs:/path/to/socket"`;
    return `--advertise-client-urls ${given} must be in the format ${forms} (${clientError})`;
  }
  return undefined;
}

/** Rejects host names. A listener needs an IP address, because DNS records can change. */
function checkBindable(urls: readonly EtcdUrl[]): string | undefined {
  const invalid = urls.find(
    (url) => !isSocketFile(url) && url.hostname !== "localhost" && !isIpWithoutZone(url.hostname),
  );
  return invalid && `expected IP in URL for binding (${invalid.text})`;
}

function isIpWithoutZone(hostname: string): boolean {
  return isIP(hostname) !== 0 && !hostname.includes("%");
}

function checkHasHost(urls: readonly EtcdUrl[]): string | undefined {
  const invalid = urls.find((url) => !isSocketFile(url) && url.hostname === "");
  return invalid && `unexpected empty host (${invalid.text})`;
}

function checkBootstrap(config: EtcdConfig, values: FlagValues): string | undefined {
  const state = config.initialClusterState;
  if (state !== "new" && state !== "existing") return `unexpected clusterState ${quote(state)}`;
  const endpoints = config.discovery?.endpoints ?? [];
  const hasEndpoints = endpoints.length > 0;
  const methods = [config.initialCluster !== "", config.discoverySrv !== "", hasEndpoints];
  if (methods.filter((isSet) => isSet).length > 1) {
    return (
      "multiple discovery or bootstrap flags are set. " +
      'Choose one of "initial-cluster", "discovery-endpoints" or "discovery-srv"'
    );
  }
  if ((values.get("discovery-token") !== "") !== hasEndpoints) {
    return "both --discovery-token and --discovery-endpoints must be set";
  }
  if (endpoints.some((endpoint) => endpoint.trim() === "")) {
    return "--discovery-endpoints must not contain empty endpoints";
  }
  // Without this check, a member with a key file but no certificate would connect to the discovery
  // service without TLS.
  const { certFile = "", keyFile = "" } = config.discovery ?? {};
  if ((certFile === "") !== (keyFile === "")) {
    return `KeyFile and CertFile must both be present[key: ${keyFile}, cert: ${certFile}]`;
  }
  return undefined;
}

function checkTimeouts(config: EtcdConfig): string | undefined {
  const { tickMs, electionMs } = config;
  if (tickMs === 0) return "--heartbeat-interval must be >0 (set to 0ms)";
  if (electionMs === 0) return "--election-timeout must be >0 (set to 0ms)";
  if (5 * tickMs > electionMs) {
    return (
      `--election-timeout[${electionMs}ms] should be at least as 5 times as ` +
      `--heartbeat-interval[${tickMs}ms]`
    );
  }
  if (electionMs > MAX_ELECTION_MS) {
    return (
      `--election-timeout[${electionMs}ms] is too long, ` +
      `and should be set less than ${MAX_ELECTION_MS}ms`
    );
  }
  // This is not a timeout, but etcd checks it at this point.
  if (config.advertiseClientUrls.length === 0) return ADVERTISE_CLIENT_URLS_UNSET;
  return undefined;
}

function checkOtherSettings(config: EtcdConfig, log: Logger): string | undefined {
  if (!Number.isSafeInteger(config.leaderPriority)) {
    return `--leader-priority must be between ${Number.MIN_SAFE_INTEGER} and ${Number.MAX_SAFE_INTEGER}`;
  }
  const mode = config.autoCompactionMode;
  if (mode === "") return "undefined auto-compaction-mode";
  if (mode !== "periodic" && mode !== "revision") {
    return `unknown auto-compaction-mode ${quote(mode)}`;
  }
  const samples = config.tracing?.samplesPerMillion ?? 0;
  if (samples < 0 || samples > MILLION) {
    const bound = samples < 0 ? "positive" : `less than ${MILLION}`;
    // The misspelling is etcd's.
    return `distributed tracing configurition is not valid: (tracing sampling rate must be ${bound})`;
  }
  const checkpoint = gateEnabled(config.featureGates, "LeaseCheckpoint");
  const persist = gateEnabled(config.featureGates, "LeaseCheckpointPersist");
  if (checkpoint && !persist) {
    log.warn(
      "Detected that checkpointing is enabled without persistence. " +
        "Consider enabling feature gate LeaseCheckpointPersist",
    );
  }
  if (persist && !checkpoint) {
    return (
      "enabling feature gate LeaseCheckpointPersist requires enabling feature gate " +
      "LeaseCheckpoint"
    );
  }
  if (config.compactHashCheckMs <= 0) {
    const given = formatDuration(/* nanoseconds */ config.compactHashCheckMs * 1e6);
    return `--compact-hash-check-time must be >0 (set to ${given})`;
  }
  if (config.name === "default") {
    log.warn(
      "it isn't recommended to use default name, please set a value for --name. " +
        "Note that etcd might run into issue when multiple members have the same default name",
      { name: config.name },
    );
  }
  return undefined;
}

/** Validates the TLS versions and cipher suites. Returns the error, or undefined. */
export function checkTls({
  minVersion,
  maxVersion,
  cipherSuites,
}: Pick<EtcdConfig["tls"], "minVersion" | "maxVersion" | "cipherSuites">): string | undefined {
  for (const version of [minVersion, maxVersion]) {
    if (version !== "" && version !== "TLS1.2" && version !== "TLS1.3") {
      return `unexpected TLS version ${quote(version)} (must be one of: TLS1.2, TLS1.3)`;
    }
  }
  if (maxVersion !== "" && minVersion > maxVersion) {
    return `min version (${minVersion}) is greater than max version (${maxVersion})`;
  }
  if (minVersion === "TLS1.3" && cipherSuites.length > 0) {
    return "cipher suites cannot be configured when only TLS1.3 is enabled";
  }
  return undefined;
}

/**
 * Checks that the listen URLs and certificates are consistent.
 *
 * @throws ParseError
 */
export function checkListeners(config: EtcdConfig, log: Logger): void {
  const { tls, listenClientUrls, listenClientHttpUrls } = config;
  checkCipherSuites(tls.cipherSuites);
  checkPeerListeners(config, log);
  warnAboutIneffectiveFlags("client", tls, [...listenClientUrls, ...listenClientHttpUrls], log);
  warnAboutIneffectiveFlags("peer", config.peerTls, config.listenPeerUrls, log);
  const hasFiles = tls.certFile !== "" || tls.keyFile !== "";
  const hasCertificate = hasFiles || tls.autoTls;
  if (hasFiles && tls.autoTls) log.warn("ignoring client auto TLS since certs given");
  for (const url of [...listenClientUrls, ...listenClientHttpUrls]) {
    if (isSecure(url) && !hasCertificate) {
      throw new ParseError(
        "TLS key/cert (--cert-file, --key-file) must be provided for client url " +
          `${url.text} with HTTPS scheme`,
      );
    }
    if (!isSecure(url) && hasCertificate) {
      log.warn(
        "scheme is http or unix while key and cert files are present; ignoring key and cert files",
        { "client-url": url.text },
      );
    }
    if (!isSecure(url) && tls.clientCertAuth) {
      log.warn(
        "scheme is http or unix while --client-cert-auth is enabled; " +
          "ignoring client cert auth for this URL",
        { "client-url": url.text },
      );
    }
  }
  const clientHosts = listenClientUrls.map((url) => url.host + url.path);
  const sharedUrl = listenClientHttpUrls.find((url) => clientHosts.includes(url.host + url.path));
  if (sharedUrl !== undefined) {
    throw new ParseError(
      "cannot bind both --listen-client-urls and --listen-client-http-urls " +
        `on the same url ${sharedUrl.text}`,
    );
  }
  checkCertificate(config);
}

/**
 * Warns about access restrictions that have no effect. etcd accepts these configurations and admits
 * every client, so failing startup would break working deployments.
 */
function warnAboutIneffectiveFlags(
  port: "client" | "peer",
  tls: TlsConfig,
  urls: EtcdConfig["listenPeerUrls"],
  log: Logger,
): void {
  const prefix = port === "peer" ? "--peer-" : "--";
  const caFlag = `${prefix}trusted-ca-file`;
  const flags: string[] = [];
  if (tls.trustedCaFile !== "") flags.push(caFlag);
  if (tls.allowedCns.length > 0) flags.push(`--${port}-cert-allowed-cn`);
  if (tls.allowedHostnames.length > 0) flags.push(`--${port}-cert-allowed-hostname`);
  if (tls.crlFile !== "") flags.push(`--${port}-crl-file`);
  for (const url of urls) {
    const fields = { [`${port}-url`]: url.text, flags };
    if (!isSecure(url)) {
      if (flags.length > 0)
        log.warn("access restrictions are ignored on a URL without TLS", fields);
    } else if (!requiresClientCertificate(tls)) {
      if (flags.length > 0) log.warn(`access restrictions are ignored without ${caFlag}`, fields);
    } else if (tls.trustedCaFile === "") {
      const message = `certificates from all system CAs are accepted because ${caFlag} is not set`;
      log.warn(message, { [`${port}-url`]: url.text });
    }
  }
}

function checkPeerListeners({ peerTls, listenPeerUrls }: EtcdConfig, log: Logger): void {
  const hasFiles = peerTls.certFile !== "" || peerTls.keyFile !== "";
  const hasCertificate = hasFiles || peerTls.autoTls;
  if (hasFiles && peerTls.autoTls) {
    log.warn("ignoring peer auto TLS since certs given");
  }
  for (const url of listenPeerUrls) {
    const field = { "peer-url": url.text };
    if (isSecure(url)) {
      if (hasCertificate) continue;
      const error = `cannot listen on TLS for ${url.host}: KeyFile and CertFile are not presented`;
      log.error("creating peer listener failed", { error });
      throw new ParseError(error);
    }
    if (hasCertificate) {
      const message =
        "scheme is HTTP while key and cert files are present; ignoring key and cert files";
      log.warn(message, field);
    }
    if (peerTls.clientCertAuth) {
      log.warn(
        "scheme is HTTP while --peer-client-cert-auth is enabled; " +
          "ignoring client cert auth for this URL",
        field,
      );
    }
  }
  // These files are also used to dial peers, so they must be valid even if no listener uses TLS.
  if (hasFiles) checkFiles(peerTls);
}

/** Loads the certificate now, to fail with a clear message instead of at the first connection. */
function checkCertificate(config: EtcdConfig): void {
  if (!hasSecureClientUrl(config)) return;
  const { tls } = config;
  if (tls.certFile === "" && tls.keyFile === "") {
    if (tls.autoTls) return;
    // `checkListeners` has checked the client URLs, so only a metrics URL can lack a certificate.
    throw new ParseError(
      "client TLS key/cert (--cert-file, --key-file) must be provided for metrics secure url",
    );
  }
  checkFiles(tls);
}

function checkFiles(tls: TlsConfig): void {
  try {
    checkTlsFiles(tls);
  } catch (error) {
    const { code, path, message } = error as NodeJS.ErrnoException;
    if (path !== undefined && code !== undefined) {
      throw new ParseError(fileErrorText("open", path, error));
    }
    throw new ParseError(message);
  }
}

/** @throws ParseError */
function checkCipherSuites(names: readonly string[]): void {
  try {
    // Converting the names to OpenSSL's throws for an invalid name. The result is not needed here.
    openSslCiphers(names);
  } catch (error) {
    throw new ParseError((error as Error).message);
  }
}
