// Logs the configuration at startup and warns about risky settings. As in etcd, the configuration
// is one line keyed by flag name, because operators and their tools search for it.

import { availableParallelism, cpus } from "node:os";
import { join } from "node:path";
import { formatDuration, formatDurationMs } from "../../base/duration-text.ts";
import { BUILD_COMMIT, ETCD_VERSION, PRODUCT_VERSION } from "../../base/etcd-version.ts";
import { humanSize } from "../../base/human-size.ts";
import { type Logger, silentLogger } from "../../base/log.ts";
import { architectureName, goVersionText } from "../../cli/product-version.ts";
import { redactSecrets } from "../../cli/redact.ts";
import { formatGates, gateEnabled } from "../../config/feature-gates.ts";
import { type EtcdConfig, findFlag } from "../../config/flags.ts";
import { formatClusterUrls, urlTexts } from "../../config/urls.ts";
import type { Stall } from "../../io/stall-meter.ts";
import { SUPPORTS_REUSE_PORT } from "../../net/server/listener.ts";
import { DEFAULT_QUOTA_BYTES } from "../../state/accounting/quota.ts";
import { parseRetention } from "../config/auto-compaction.ts";
import type { ClusterUrls } from "../config/initial-cluster.ts";
import { localAddress } from "../config/port-tls.ts";

/** etcd warns above 8 GiB. Quorate has been tested with 30 GB of data, and this leaves headroom. */
const RECOMMENDED_MAX_QUOTA_BYTES = 100 * 1024 ** 3;
/** etcd warns above this limit, because requests of that size are not tested. */
const RECOMMENDED_MAX_REQUEST_BYTES = 10 * 1024 ** 2;

interface StartupInfo {
  readonly config: EtcdConfig;
  readonly memberInitialized: boolean;
  readonly initialCluster: ClusterUrls;
}

export function logListening(config: EtcdConfig, log: Logger): void {
  if (config.socketReuseAddress || config.socketReusePort) {
    log.info("configuring socket options", {
      "reuse-address": config.socketReuseAddress,
      "reuse-port": config.socketReusePort,
    });
  }
  if (config.socketReusePort && !SUPPORTS_REUSE_PORT) {
    log.warn("ignoring --socket-reuse-port, which requires Linux and Node.js 22.12 or later");
  }
  log.info("configuring peer listeners", { "listen-peer-urls": urlTexts(config.listenPeerUrls) });
  log.info("configuring client listeners", {
    "listen-client-urls": urlTexts(config.listenClientUrls),
  });
}

export function logStart(
  { config, initialCluster, memberInitialized }: StartupInfo,
  log: Logger,
): void {
  const { autoCompactionMode, autoCompactionRetention } = config;
  const retention = formatDuration(parseRetention(autoCompactionMode, autoCompactionRetention));
  log.info("starting an etcd server", {
    "etcd-version": ETCD_VERSION,
    "git-sha": `${BUILD_COMMIT || "none"} (Quorate ${PRODUCT_VERSION})`,
    "go-version": goVersionText(),
    "go-os": process.platform,
    "go-arch": architectureName(),
    "max-cpu-set": availableParallelism(),
    "max-cpu-available": cpus().length,
    "member-initialized": memberInitialized,
    name: config.name,
    "data-dir": config.dataDir,
    "wal-dir": config.walDir,
    "wal-dir-dedicated": config.walDir,
    "member-dir": join(config.dataDir, "member"),
    "force-new-cluster": config.forceNewCluster,
    "heartbeat-interval": formatDurationMs(config.tickMs),
    "election-timeout": formatDurationMs(config.electionMs),
    "initial-election-tick-advance": config.initialElectionTickAdvance,
    "snapshot-count": config.snapshotCount,
    "max-wals": config.maxWals,
    "max-snapshots": config.maxSnapshots,
    "snapshot-catchup-entries": config.snapshotCatchupEntries,
    "initial-advertise-peer-urls": urlTexts(config.advertisePeerUrls),
    "listen-peer-urls": urlTexts(config.listenPeerUrls),
    "advertise-client-urls": urlTexts(config.advertiseClientUrls),
    "listen-client-urls": urlTexts(config.listenClientUrls),
    "listen-metrics-urls": urlTexts(config.listenMetricsUrls),
    // Use the silent logger, because the peer transport already logs how this address is selected.
    "local-address": localAddress(config, silentLogger) ?? "",
    cors: config.cors,
    "host-whitelist": config.hostWhitelist,
    "initial-cluster": formatClusterUrls(initialCluster),
    "initial-cluster-state": config.initialClusterState,
    "initial-cluster-token": memberInitialized ? "" : config.initialClusterToken,
    "quota-backend-bytes": config.quotaBackendBytes || DEFAULT_QUOTA_BYTES,
    "max-request-bytes": config.maxRequestBytes,
    "max-concurrent-streams": config.maxConcurrentStreams,
    "pre-vote": config.preVote,
    "feature-gates": formatGates(config.featureGates),
    "initial-corrupt-check": gateEnabled(config.featureGates, "InitialCorruptCheck"),
    "corrupt-check-time-interval": formatDurationMs(config.corruptCheckMs),
    "compact-check-time-interval": formatDurationMs(config.compactHashCheckMs),
    "auto-compaction-mode": config.autoCompactionMode,
    "auto-compaction-retention": retention,
    "auto-compaction-interval": retention,
    ...discoveryFields(config),
    "downgrade-check-interval": formatDurationMs(config.downgradeCheckMs),
    "max-learners": config.maxLearners,
    "v2-deprecation": "write-only",
  });
  logSizeLimits(config, log);
  if (/^simple\b/.test(config.authToken)) log.warn("simple token is not cryptographically signed");
}

type Discovery = NonNullable<EtcdConfig["discovery"]>;

const DISCOVERY_FIELDS: Readonly<Record<string, (discovery: Discovery) => string | boolean>> = {
  "discovery-token": ({ token }) => token,
  "discovery-endpoints": ({ endpoints }) => redactSecrets(endpoints).join(","),
  "discovery-dial-timeout": ({ dialTimeoutMs }) => formatDurationMs(dialTimeoutMs),
  "discovery-request-timeout": ({ requestTimeoutMs }) => formatDurationMs(requestTimeoutMs),
  "discovery-keepalive-time": ({ keepaliveTimeMs }) => formatDurationMs(keepaliveTimeMs),
  "discovery-keepalive-timeout": ({ keepaliveTimeoutMs }) => formatDurationMs(keepaliveTimeoutMs),
  "discovery-insecure-transport": ({ insecureTransport }) => insecureTransport,
  "discovery-insecure-skip-tls-verify": ({ insecureSkipVerify }) => insecureSkipVerify,
  "discovery-cert": ({ certFile }) => certFile,
  "discovery-key": ({ keyFile }) => keyFile,
  "discovery-cacert": ({ trustedCaFile }) => trustedCaFile,
  // The value may be "user:password", and the password must not be logged.
  "discovery-user": ({ user }) => user.split(":", 1)[0]!,
};

/** Without discovery, the fields show the defaults of their flags. */
function discoveryFields({ discovery }: EtcdConfig) {
  const fields = Object.entries(DISCOVERY_FIELDS).map(([name, show]) => {
    return [name, discovery === undefined ? flagDefault(name) : show(discovery)];
  });
  return Object.fromEntries(fields);
}

function flagDefault(name: string): unknown {
  const { kind, defaultValue } = findFlag(name)!;
  return kind.goType === "bool" ? defaultValue : kind.format(defaultValue);
}

function logSizeLimits(config: EtcdConfig, log: Logger): void {
  if (config.maxRequestBytes > RECOMMENDED_MAX_REQUEST_BYTES) {
    log.warn("exceeded recommended request limit", {
      "max-request-bytes": config.maxRequestBytes,
      "max-request-size": humanSize(config.maxRequestBytes),
      "recommended-request-bytes": RECOMMENDED_MAX_REQUEST_BYTES,
      "recommended-request-size": humanSize(RECOMMENDED_MAX_REQUEST_BYTES),
    });
  }
  const quota = config.quotaBackendBytes;
  const name = { "quota-name": "v3-applier" };
  if (quota < 0) {
    log.info("disabled backend quota", { ...name, "quota-size-bytes": quota });
    return;
  }
  if (quota > RECOMMENDED_MAX_QUOTA_BYTES) {
    log.warn("quota exceeds the maximum value", {
      ...name,
      "quota-size-bytes": quota,
      "quota-size": humanSize(quota),
      "quota-maximum-size-bytes": RECOMMENDED_MAX_QUOTA_BYTES,
      "quota-maximum-size": humanSize(RECOMMENDED_MAX_QUOTA_BYTES),
    });
  }
  const bytes = quota || DEFAULT_QUOTA_BYTES;
  log.info(quota === 0 ? "enabled backend quota with default value" : "enabled backend quota", {
    ...name,
    "quota-size-bytes": bytes,
    "quota-size": humanSize(bytes),
  });
}

/**
 * Returns a function that logs an event-loop stall, with the method that took the longest and its
 * client's address. Keys and values are never logged.
 */
export function stallLogger(log: Logger): (stall: Stall) => void {
  return ({ tookMs, operation, operationMs, remoteAddress }) => {
    log.warn("event loop stalled", {
      took: `${tookMs.toFixed(3)}ms`,
      method: operation === "" ? "unknown" : operation,
      "method-took": `${operationMs.toFixed(3)}ms`,
      "remote-addr": remoteAddress,
    });
  };
}
