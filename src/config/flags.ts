// The flags of the `etcd` command, as a table. A row is all that declares a flag. It gives the
// field's name and type, the flag's name, its syntax, default and help text, and an optional
// conversion:
//
//   readonly maxWals: MemberFlag<number> = flag("max-wals", uint, 5, "Number of WAL segments …");
//
//   command line ┐
//   environment  ├─► FlagValues ─► buildConfig ─► EtcdConfig ─► MemberOptions
//   file         ┘
//
// Every row becomes a field of `EtcdConfig`, which the process reads. A `MemberFlag` also becomes a
// field of `MemberOptions`. Durations are nanoseconds in flags and files, as in Go, and
// milliseconds in those fields.
//
// The sections are classes because `isolatedDeclarations` requires a written type for each row, and
// an object literal has no place for one.

import { assert } from "../base/assert.ts";
import { hasInvalidBytes } from "../base/byte-text.ts";
import type { EtcdUrl } from "../base/urls.ts";
import { ParseError, parseUint64, quote } from "../cli/go-text.ts";
import type { PeerTlsOptions } from "../net/peer/peer-tls.ts";
import type { GateSettings } from "./feature-gates.ts";
import {
  bool,
  choice,
  choices,
  duration,
  flag,
  gates,
  int,
  int64,
  interval,
  list,
  type MemberFlag,
  oneOf,
  onlyInFiles,
  origins,
  quorateOnly,
  type ServerFlag,
  shared,
  since,
  sortedList,
  sortedListFromString,
  text,
  uint,
  uint32,
  uint64,
  urls,
  validatedText,
} from "./flag.ts";
import { parseUniqueUrls } from "./urls.ts";

/** The sections that configure a server, which are all except "General". */
type ConfigRows = MemberSection &
  ClusterSection &
  DiscoverySection &
  SecuritySection &
  AuthSection &
  MonitoringSection &
  LoggingSection &
  TracingSection &
  FeatureSection &
  MaintenanceSection &
  UnsafeSection &
  DeprecatedSection;

/** The groups of flags that `buildConfig` merges, or leaves out if their feature is disabled. */
type FlagGroup = "backup" | "commonTls" | "discovery" | "peerTls" | "tls" | "tracing";

export interface EtcdConfig extends Options<Omit<ConfigRows, FlagGroup>> {
  readonly backendSmallBatchIntervalMs: number;
  readonly backup: Options<BackupFlags> | undefined;
  readonly discovery: DiscoveryConfig | undefined;
  readonly tls: TlsConfig;
  readonly peerTls: TlsConfig;
  readonly tracing: TracingConfig | undefined;
}

type MemberFlagName = {
  [Name in keyof ConfigRows]: "isMemberOption" extends keyof ConfigRows[Name] ? Name : never;
}[keyof ConfigRows];

/** The values of the rows whose type is `MemberFlag`. */
export type MemberFlagOptions = Pick<EtcdConfig, MemberFlagName>;

/** Limits for one connection or user. 0 means unlimited. */
export interface CallerLimits {
  /** Requests in flight. */
  readonly requests: number;
  /** Total size of the requests in flight. */
  readonly bytes: number;
  /** Requests per second. */
  readonly rate: number;
}

export type AutoMaintenanceMode = "on" | "observe" | "off";

/** Settings for exporting request traces. */
export type TracingConfig = Omit<Options<TracingFlags>, "isEnabled">;

/** Makes every option required. An unset option is "". */
type Resolved<Options> = { readonly [Name in keyof Options]-?: NonNullable<Options[Name]> };

/** TLS settings for the client ports or the peer port. */
export interface TlsConfig extends Omit<Resolved<PeerTlsOptions>, "isSelfSigned" | "serverName"> {
  /** The member generates its own certificate instead of reading files. */
  readonly autoTls: boolean;
  readonly selfSignedValidityYears: number;
}

/** Settings for the discovery service, a separate etcd cluster used to bootstrap this cluster. */
export type DiscoveryConfig = Options<DiscoveryServiceFlags>;

const SECOND_NS = 1e9;
const HOUR_NS = 3600 * SECOND_NS;

/** Lower bound for --watch-progress-notify-interval. */
const MIN_PROGRESS_NOTIFY_MS = 100;
/** Lower bound for --raft-read-timeout and --raft-write-timeout. */
export const MIN_RAFT_TIMEOUT_MS = 5000;
/** The backend commit interval under low load, unless --backend-batch-interval is set. */
const LOW_LOAD_COMMIT_INTERVAL_MS = 5000;

class MemberSection {
  readonly name: MemberFlag<string> = flag(
    "name",
    text,
    "default",
    "Name of this member, unique within its cluster.",
  );
  readonly dataDir: MemberFlag<string> = flag(
    "data-dir",
    text,
    "",
    "Path to the data directory. Default: <name>.etcd.",
  );
  readonly walDir: ServerFlag<string> = flag(
    "wal-dir",
    text,
    "",
    "Path to the WAL directory, to put it on a dedicated disk. Default: in the data directory.",
  );
  readonly snapshotCount: MemberFlag<number> = flag(
    "snapshot-count",
    uint64,
    10_000,
    "Number of applied entries between Raft snapshots. 256 MiB of WAL also triggers one.",
  );
  readonly tickMs: MemberFlag<number> = shared(
    flag("heartbeat-interval", uint, 100, "Milliseconds between heartbeats."),
  );
  readonly electionMs: MemberFlag<number> = shared(
    flag(
      "election-timeout",
      uint,
      1000,
      "Milliseconds without a heartbeat before an election. At least five heartbeat intervals.",
    ),
  );
  readonly leaderPriority: MemberFlag<number> = quorateOnly(
    flag(
      "leader-priority",
      int,
      0,
      "Leadership moves to the healthy member with the highest priority. May be negative.",
    ),
  );
  readonly autoLeaderTransfer: MemberFlag<boolean> = shared(
    quorateOnly(
      flag(
        "auto-leader-transfer",
        bool,
        true,
        "Transfer leadership to a member that has a better disk, reaches more members, or has a " +
          "higher priority.",
      ),
    ),
  );
  readonly initialElectionTickAdvance: MemberFlag<boolean> = flag(
    "initial-election-tick-advance",
    bool,
    true,
    "Shorten the first election timeout, once two peers are connected.",
  );
  readonly listenPeerUrls: ServerFlag<readonly EtcdUrl[]> = flag(
    "listen-peer-urls",
    urls,
    parseUniqueUrls("http://localhost:2380"),
    "URLs to listen on for peer connections.",
  );
  readonly listenClientUrls: ServerFlag<readonly EtcdUrl[]> = flag(
    "listen-client-urls",
    urls,
    parseUniqueUrls("http://localhost:2379"),
    "URLs to listen on for gRPC and HTTP clients.",
  );
  readonly listenClientHttpUrls: ServerFlag<readonly EtcdUrl[]> = since(
    ["3.4.25", "3.5.8"],
    flag(
      "listen-client-http-urls",
      urls,
      [],
      "URLs to listen on for HTTP clients. If set, --listen-client-urls serves only gRPC.",
    ),
  );
  readonly maxSnapshots: MemberFlag<number> = flag(
    "max-snapshots",
    uint,
    5,
    "Number of Raft snapshot files to keep; 0 keeps all. Deprecated, as in etcd.",
  );
  readonly maxWals: MemberFlag<number> = flag(
    "max-wals",
    uint,
    5,
    "Number of WAL segments to keep, unless more are still needed; 0 keeps all.",
  );
  readonly memoryMlock: ServerFlag<boolean> = since(
    ["3.6.0"],
    flag("memory-mlock", bool, false, "Keep the database's pages in memory."),
  );
  readonly quotaBackendBytes: MemberFlag<number> = shared(
    flag(
      "quota-backend-bytes",
      int64,
      0,
      "Quota for live data, or for the database file unless --auto-maintenance is on. 0 means 2 GiB; a negative value disables it.",
    ),
  );
  readonly freelistType: ServerFlag<string> = since(
    ["3.5.0"],
    flag(
      "backend-bbolt-freelist-type",
      text,
      "",
      "'array' or 'map'. Accepted for etcd compatibility; both use the same in-memory freelist.",
    ),
  );
  readonly backendBatchIntervalMs: MemberFlag<number> = flag(
    "backend-batch-interval",
    duration,
    0,
    "Maximum time between backend commits; 0 means 100ms, or 5s under low load.",
    (ms) => ms || 100,
  );
  readonly backendBatchLimit: MemberFlag<number> = flag(
    "backend-batch-limit",
    int,
    0,
    "Maximum number of operations per backend commit; 0 means 10000.",
    (count) => count || 10_000,
  );
  readonly maxTxnOps: MemberFlag<number> = shared(
    flag("max-txn-ops", uint, 128, "Maximum number of operations in a transaction."),
  );
  readonly maxRequestBytes: MemberFlag<number> = shared(
    flag("max-request-bytes", uint, 1_572_864, "Maximum size of a request in bytes."),
  );
  readonly maxConcurrentStreams: ServerFlag<number> = since(
    ["3.4.20", "3.5.5"],
    flag(
      "max-concurrent-streams",
      uint32,
      0xffff_ffff,
      "Maximum number of concurrent gRPC streams per connection. Capped at 65536.",
    ),
  );
  readonly grpcKeepaliveMinTimeMs: ServerFlag<number> = flag(
    "grpc-keepalive-min-time",
    duration,
    5 * SECOND_NS,
    "Minimum interval between client pings. Clients that ping more often are disconnected.",
  );
  readonly grpcKeepaliveIntervalMs: ServerFlag<number> = flag(
    "grpc-keepalive-interval",
    duration,
    2 * HOUR_NS,
    "How often to ping idle clients; 0 disables pings.",
  );
  readonly grpcKeepaliveTimeoutMs: ServerFlag<number> = flag(
    "grpc-keepalive-timeout",
    duration,
    20 * SECOND_NS,
    "Disconnect a client that does not acknowledge a ping within this time; 0 disables the timeout.",
  );
  readonly socketReusePort: ServerFlag<boolean> = since(
    ["3.5.0"],
    flag(
      "socket-reuse-port",
      bool,
      false,
      "Set SO_REUSEPORT on listeners, so that another process can bind the same port.",
    ),
  );
  readonly socketReuseAddress: ServerFlag<boolean> = since(
    ["3.5.0"],
    flag(
      "socket-reuse-address",
      bool,
      false,
      "No effect, because listeners always set SO_REUSEADDR.",
    ),
  );
  readonly enableGrpcGateway: ServerFlag<boolean> = flag(
    "enable-grpc-gateway",
    bool,
    true,
    "Also serve the API as JSON over HTTP. The console needs it.",
  );
  readonly raftReadTimeoutMs: ServerFlag<number> = since(
    ["3.5.0"],
    flag(
      "raft-read-timeout",
      duration,
      5 * SECOND_NS,
      "Read timeout for peer connections. At least 5s.",
      (ms) => Math.max(ms, MIN_RAFT_TIMEOUT_MS),
    ),
  );
  readonly raftWriteTimeoutMs: ServerFlag<number> = since(
    ["3.5.0"],
    flag(
      "raft-write-timeout",
      duration,
      5 * SECOND_NS,
      "Write timeout for peer connections. At least 5s.",
      (ms) => Math.max(ms, MIN_RAFT_TIMEOUT_MS),
    ),
  );
  readonly featureGates: ServerFlag<GateSettings> = since(
    ["3.6.0"],
    flag(
      "feature-gates",
      gates,
      new Map<string, boolean>(),
      "Feature gates to set, such as Name=true,Other=false.",
    ),
  );
}

class LoggingSection {
  readonly logger: ServerFlag<string> = flag(
    "logger",
    text,
    "zap",
    "Logging backend. Only 'zap' is supported.",
  );
  readonly logOutputs: ServerFlag<readonly string[]> = flag(
    "log-outputs",
    sortedList,
    ["default"],
    "Log destinations: 'default' (stderr), 'stderr', 'stdout' or file paths.",
  );
  readonly logLevel: ServerFlag<string> = flag(
    "log-level",
    text,
    "info",
    "Log level: debug, info, warn, error, panic or fatal.",
  );
  readonly logFormat: ServerFlag<string> = since(
    ["3.6.0"],
    flag("log-format", text, "json", "Log format: json or console."),
  );
  readonly enableLogRotation: ServerFlag<boolean> = since(
    ["3.5.0"],
    flag(
      "enable-log-rotation",
      bool,
      false,
      "Rotate the log file. Requires exactly one file in --log-outputs.",
    ),
  );
  readonly logRotation: ServerFlag<string> = since(
    ["3.5.0"],
    flag(
      "log-rotation-config-json",
      text,
      '{"maxsize": 100, "maxage": 0, "maxbackups": 0, "localtime": false, "compress": false}',
      "Log rotation settings: maxsize in MiB (0 means 100), maxage in days and maxbackups (0 means no limit).",
    ),
  );
  readonly warningUnaryRequestMs: MemberFlag<number> = since(
    ["3.6.0"],
    flag(
      "warning-unary-request-duration",
      duration,
      0.3 * SECOND_NS,
      "Log a warning for unary requests that take longer than this.",
      (ms) => ms || 300,
    ),
  );
}

class FeatureSection {
  readonly corruptCheckMs: MemberFlag<number> = since(
    ["3.6.0"],
    flag(
      "corrupt-check-time",
      duration,
      0,
      "Interval between the leader's cluster-wide corruption checks; 0 disables them.",
    ),
  );
  /** In `MemberOptions`, this is 0 unless the feature gate is enabled. */
  readonly compactHashCheckMs: MemberFlag<number> = since(
    ["3.6.0"],
    flag(
      "compact-hash-check-time",
      duration,
      60 * SECOND_NS,
      "Interval between compaction hash checks. Requires the CompactHashCheck feature gate.",
    ),
  );
  readonly compactionBatchLimit: MemberFlag<number> = since(
    ["3.6.0"],
    flag(
      "compaction-batch-limit",
      int,
      0,
      "Maximum number of revisions that a compaction deletes in one batch; 0 means 1000.",
      (count) => count || 1000,
    ),
  );
  readonly compactionSleepMs: MemberFlag<number> = since(
    ["3.6.0"],
    flag(
      "compaction-sleep-interval",
      duration,
      0,
      "Minimum pause between batches of a compaction that is not urgent; 0 means that compaction is paced by need.",
    ),
  );
  readonly watchProgressNotifyMs: MemberFlag<number> = since(
    ["3.6.0"],
    flag(
      "watch-progress-notify-interval",
      duration,
      0,
      "How often to send progress notifications to idle watchers; 0 means 10m.",
      (ms) => (ms > 0 ? Math.max(ms, MIN_PROGRESS_NOTIFY_MS) : 600_000),
    ),
  );
  readonly warningApplyMs: MemberFlag<number> = since(
    ["3.6.0"],
    flag(
      "warning-apply-duration",
      duration,
      0.1 * SECOND_NS,
      "Log a warning for Raft entries that take longer than this to apply.",
    ),
  );
  readonly bootstrapDefragThresholdBytes: MemberFlag<number> = since(
    ["3.6.0"],
    flag(
      "bootstrap-defrag-threshold-megabytes",
      uint,
      0,
      "Defragment at startup if it would reclaim at least this many megabytes; 0 disables it.",
      (megabytes) => megabytes * 1024 * 1024,
    ),
  );
  readonly maxLearners: MemberFlag<number> = shared(
    since(["3.6.0"], flag("max-learners", int, 1, "Maximum number of learners in the cluster.")),
  );
  readonly snapshotCatchupEntries: MemberFlag<number> = since(
    ["3.6.0"],
    flag(
      "snapshot-catchup-entries",
      uint64,
      5000,
      "Number of Raft entries by which a follower may lag before it gets a snapshot. If the database exceeds 64 MiB, it catches up from the WAL instead if that is faster.",
    ),
  );
  readonly downgradeCheckMs: MemberFlag<number> = since(
    ["3.6.0"],
    flag(
      "downgrade-check-time",
      duration,
      5 * SECOND_NS,
      "How often to check whether a downgrade is complete.",
    ),
  );
}

class UnsafeSection {
  readonly forceNewCluster: MemberFlag<boolean> = flag(
    "force-new-cluster",
    bool,
    false,
    "Create a new single-member cluster from this member's data.",
  );
  readonly unsafeNoFsync: MemberFlag<boolean> = shared(
    flag("unsafe-no-fsync", bool, false, "Disable fsync. A crash can lose acknowledged writes."),
  );
}

/** Flags that etcd 3.7 has deprecated but still accepts. */
class DeprecatedSection {
  readonly discardsV2Data: MemberFlag<boolean> = since(
    ["3.5.0"],
    flag(
      "v2-deprecation",
      choices("not-yet", "write-only", "write-only-skip-check", "write-only-drop-data", "gone"),
      [] as readonly string[],
      "With 'write-only-skip-check', start even if the data contains v2 keys, and discard them.",
      (stages) => stages.includes("write-only-skip-check"),
    ),
  );
}

/** Flags of much older releases, which etcd still accepts and ignores. */
export const IGNORED_FLAGS: readonly string[] = [
  "cluster-active-size",
  "cluster-remove-delay",
  "cluster-sync-interval",
  "config",
  "force",
  "max-result-buffer",
  "max-retry-attempts",
  "peer-election-timeout",
  "peer-heartbeat-interval",
  "retry-interval",
  "snapshot",
  "v",
  "vv",
];

class ClusterSection {
  readonly advertisePeerUrls: ServerFlag<readonly EtcdUrl[]> = flag(
    "initial-advertise-peer-urls",
    urls,
    parseUniqueUrls("http://localhost:2380"),
    "Peer URLs to advertise to the other members.",
  );
  readonly initialCluster: ServerFlag<string> = flag(
    "initial-cluster",
    text,
    "default=http://localhost:2380",
    "Comma-separated name=url pairs for the members of a new cluster.",
  );
  readonly initialClusterState: ServerFlag<"new" | "existing"> = flag(
    "initial-cluster-state",
    choice("new", "existing"),
    "new",
    "'new' to bootstrap a cluster or 'existing' to join one. Ignored if the member has data, and with --auto-join.",
  );
  readonly initialClusterToken: MemberFlag<string> = flag(
    "initial-cluster-token",
    text,
    "etcd-cluster",
    "Token that gives a new cluster a unique ID, even if it reuses another cluster's URLs.",
  );
  readonly autoJoin: ServerFlag<boolean> = quorateOnly(
    flag(
      "auto-join",
      bool,
      false,
      "If this member has no data, generate a new member ID, then join the existing cluster or wait for 'etcd init'.",
    ),
  );
  readonly autoJoinSecretFile: ServerFlag<string> = quorateOnly(
    flag(
      "auto-join-secret-file",
      text,
      "",
      "File with a secret that all members share. --auto-join needs either this file or peer certificates.",
    ),
  );
  readonly advertiseClientUrls: ServerFlag<readonly EtcdUrl[]> = flag(
    "advertise-client-urls",
    urls,
    parseUniqueUrls("http://localhost:2379"),
    "Client URLs to advertise to clients and the other members.",
  );
  readonly strictReconfigCheck: MemberFlag<boolean> = shared(
    flag(
      "strict-reconfig-check",
      bool,
      true,
      "Reject membership changes that would cause quorum loss.",
    ),
  );
  readonly preVote: MemberFlag<boolean> = shared(
    flag(
      "pre-vote",
      bool,
      true,
      "Enable Raft's pre-vote phase, so that a rejoining member does not disrupt the leader.",
    ),
  );
  readonly autoCompactionRetention: ServerFlag<string> = shared(
    flag(
      "auto-compaction-retention",
      text,
      "0",
      "History to retain, as long as it fits. With 0, only auto-maintenance compacts automatically.",
    ),
  );
  readonly autoCompactionMode: ServerFlag<string> = flag(
    "auto-compaction-mode",
    text,
    "periodic",
    "Retention mode: 'periodic' for a duration (in hours if it has no unit) or 'revision'.",
  );
}

class DiscoveryServiceFlags {
  readonly token: ServerFlag<string> = since(
    ["3.6.0"],
    flag(
      "discovery-token",
      text,
      "",
      "Token that identifies the new cluster to the discovery service.",
    ),
  );
  readonly endpoints: ServerFlag<readonly string[]> = since(
    ["3.6.0"],
    flag(
      "discovery-endpoints",
      sortedList,
      [],
      "Endpoints of the discovery service, an etcd cluster used to bootstrap a new cluster.",
    ),
  );
  readonly dialTimeoutMs: ServerFlag<number> = since(
    ["3.6.0"],
    flag(
      "discovery-dial-timeout",
      duration,
      2 * SECOND_NS,
      "Timeout for connecting to the discovery service.",
    ),
  );
  readonly requestTimeoutMs: ServerFlag<number> = since(
    ["3.6.0"],
    flag(
      "discovery-request-timeout",
      duration,
      5 * SECOND_NS,
      "Timeout for requests to the discovery service.",
    ),
  );
  readonly keepaliveTimeMs: ServerFlag<number> = since(
    ["3.6.0"],
    flag(
      "discovery-keepalive-time",
      duration,
      2 * SECOND_NS,
      "Keepalive interval for the connection to the discovery service.",
    ),
  );
  readonly keepaliveTimeoutMs: ServerFlag<number> = since(
    ["3.6.0"],
    flag(
      "discovery-keepalive-timeout",
      duration,
      6 * SECOND_NS,
      "Keepalive timeout for the connection to the discovery service.",
    ),
  );
  readonly insecureTransport: ServerFlag<boolean> = since(
    ["3.6.0"],
    flag(
      "discovery-insecure-transport",
      bool,
      true,
      "Connect to the discovery service without TLS.",
    ),
  );
  readonly insecureSkipVerify: ServerFlag<boolean> = since(
    ["3.6.0"],
    flag(
      "discovery-insecure-skip-tls-verify",
      bool,
      false,
      "Skip verification of the discovery service's certificate. For testing only.",
    ),
  );
  readonly certFile: ServerFlag<string> = since(
    ["3.6.0"],
    flag("discovery-cert", text, "", "Client certificate for the discovery service."),
  );
  readonly keyFile: ServerFlag<string> = since(
    ["3.6.0"],
    flag("discovery-key", text, "", "Private key for --discovery-cert."),
  );
  readonly trustedCaFile: ServerFlag<string> = since(
    ["3.6.0"],
    flag(
      "discovery-cacert",
      text,
      "",
      "CA bundle for verifying the discovery service's certificate.",
    ),
  );
  readonly user: ServerFlag<string> = since(
    ["3.6.0"],
    flag("discovery-user", text, "", "User for the discovery service, or user:password."),
  );
  readonly password: ServerFlag<string> = since(
    ["3.6.0"],
    flag("discovery-password", text, "", "Password for the discovery service."),
  );
}

class DiscoverySection {
  readonly discovery: DiscoveryServiceFlags = new DiscoveryServiceFlags();
  readonly discoverySrv: ServerFlag<string> = flag(
    "discovery-srv",
    text,
    "",
    "DNS domain whose SRV records list the members of a new cluster.",
  );
  readonly discoverySrvName: ServerFlag<string> = flag(
    "discovery-srv-name",
    text,
    "",
    "Suffix for the service name in the SRV query.",
  );
  readonly discoveryFallback: ServerFlag<"exit" | "proxy"> = flag(
    "discovery-fallback",
    choice("exit", "proxy"),
    "exit",
    "Behavior when discovery fails. The member exits with either value.",
  );
}

class MonitoringSection {
  readonly enablePprof: ServerFlag<boolean> = flag(
    "enable-pprof",
    bool,
    false,
    "Serve CPU and heap profiles under /debug/pprof/ on the client URLs.",
  );
  readonly metrics: ServerFlag<string> = flag(
    "metrics",
    text,
    "basic",
    "Metrics detail: 'basic', or 'extensive' to add gRPC latency histograms.",
  );
  readonly listenMetricsUrls: ServerFlag<readonly EtcdUrl[]> = flag(
    "listen-metrics-urls",
    urls,
    [],
    "Additional URLs to listen on for /metrics, /health, /livez and /readyz.",
  );
  readonly metricsShowNames: ServerFlag<boolean> = quorateOnly(
    flag(
      "metrics-show-names",
      bool,
      false,
      "Label metrics with key prefixes, client identities and file paths. Anyone who can scrape " +
        "/metrics sees them, even with authentication enabled.",
    ),
  );
}

class TracingFlags {
  readonly isEnabled: ServerFlag<boolean> = since(
    ["3.6.0"],
    flag(
      "enable-distributed-tracing",
      bool,
      false,
      "Export request traces to an OpenTelemetry collector.",
    ),
  );
  readonly address: ServerFlag<string> = since(
    ["3.6.0"],
    flag(
      "distributed-tracing-address",
      text,
      "localhost:4317",
      "Address of the OpenTelemetry collector.",
    ),
  );
  readonly serviceName: ServerFlag<string> = since(
    ["3.6.0"],
    flag(
      "distributed-tracing-service-name",
      text,
      "etcd",
      "Service name in traces. Use the same name on all members.",
    ),
  );
  readonly instanceId: ServerFlag<string> = since(
    ["3.6.0"],
    flag(
      "distributed-tracing-instance-id",
      text,
      "",
      "Instance ID in traces. Must be unique to each member.",
    ),
  );
  readonly samplesPerMillion: ServerFlag<number> = since(
    ["3.6.0"],
    flag("distributed-tracing-sampling-rate", int, 0, "Number of requests to sample per million."),
  );
}

class TracingSection {
  readonly tracing: TracingFlags = new TracingFlags();
}

class AuthSection {
  readonly authToken: ServerFlag<string> = shared(
    flag(
      "auth-token",
      text,
      "simple",
      "Auth token type: 'simple', or 'jwt' followed by its options.",
    ),
  );
  readonly bcryptCost: ServerFlag<number> = flag(
    "bcrypt-cost",
    uint,
    10,
    "bcrypt cost factor for password hashes. Each increment doubles the hashing time.",
  );
  readonly authTokenTtlSeconds: ServerFlag<number> = flag(
    "auth-token-ttl",
    uint,
    300,
    "Seconds after its last use at which a simple token expires.",
  );
  readonly legacyAccess: MemberFlag<"allow" | "deny" | undefined> = quorateOnly(
    flag(
      "auth-legacy-access",
      oneOf("allow", "deny"),
      undefined,
      "With 'allow', listing the members, reading a status and renewing a lease need no login, as old clients expect. Unset means 'deny', but the first startup on data from etcd 3.4 or 3.5 with authentication requires a value.",
    ),
  );
  readonly rootPasswordFile: ServerFlag<string> = quorateOnly(
    flag(
      "root-password-file",
      text,
      "",
      "If authentication is disabled at startup, give root the password in this file and enable authentication before serving clients.",
    ),
  );
}

class ClientTlsFlags {
  readonly certFile: ServerFlag<string> = flag(
    "cert-file",
    text,
    "",
    "Server certificate for client connections (PEM).",
  );
  readonly keyFile: ServerFlag<string> = flag(
    "key-file",
    text,
    "",
    "Private key for --cert-file (PEM).",
  );
  readonly clientCertAuth: ServerFlag<boolean> = shared(
    flag(
      "client-cert-auth",
      bool,
      false,
      "Require a valid client certificate, whose common name can identify the user.",
    ),
  );
  readonly clientCertFile: ServerFlag<string> = since(
    ["3.5.0"],
    flag(
      "client-cert-file",
      text,
      "",
      "Client certificate for 'etcd validate --migration'. A member only validates it.",
    ),
  );
  readonly clientKeyFile: ServerFlag<string> = since(
    ["3.5.0"],
    flag("client-key-file", text, "", "Private key for --client-cert-file."),
  );
  readonly crlFile: ServerFlag<string> = flag(
    "client-crl-file",
    text,
    "",
    "Certificate revocation list for client certificates.",
  );
  readonly allowedHostnames: ServerFlag<readonly string[]> = flag(
    "client-cert-allowed-hostname",
    list,
    [],
    "Accept only client certificates that are valid for one of these host names.",
  );
  readonly trustedCaFile: ServerFlag<string> = flag(
    "trusted-ca-file",
    text,
    "",
    "CA bundle for verifying client certificates, which it makes mandatory.",
  );
  readonly autoTls: ServerFlag<boolean> = flag(
    "auto-tls",
    bool,
    false,
    "Generate a self-signed certificate for client connections.",
  );
  readonly allowedCns: ServerFlag<readonly string[]> = onlyInFiles(
    flag(
      "client-cert-allowed-cn",
      list,
      [],
      "Accept only clients whose certificate has one of these common names.",
    ),
  );
  readonly skipClientSanVerification: ServerFlag<boolean> = onlyInFiles(
    flag(
      "client-skip-client-san-verification",
      bool,
      false,
      "Do not verify a metrics client's address against the SANs in its certificate.",
    ),
  );
}

class PeerTlsFlags {
  readonly certFile: ServerFlag<string> = flag(
    "peer-cert-file",
    text,
    "",
    "Certificate for peer connections (PEM).",
  );
  readonly keyFile: ServerFlag<string> = flag(
    "peer-key-file",
    text,
    "",
    "Private key for --peer-cert-file (PEM).",
  );
  readonly clientCertAuth: ServerFlag<boolean> = flag(
    "peer-client-cert-auth",
    bool,
    false,
    "Require peers to present a valid certificate.",
  );
  readonly clientCertFile: ServerFlag<string> = since(
    ["3.5.0"],
    flag("peer-client-cert-file", text, "", "Client certificate for outgoing peer connections."),
  );
  readonly clientKeyFile: ServerFlag<string> = since(
    ["3.5.0"],
    flag("peer-client-key-file", text, "", "Private key for --peer-client-cert-file."),
  );
  readonly trustedCaFile: ServerFlag<string> = flag(
    "peer-trusted-ca-file",
    text,
    "",
    "CA bundle for verifying peer certificates, which it makes mandatory.",
  );
  readonly allowedCns: ServerFlag<readonly string[]> = flag(
    "peer-cert-allowed-cn",
    list,
    [],
    "Accept only peer certificates with one of these common names.",
  );
  readonly allowedHostnames: ServerFlag<readonly string[]> = flag(
    "peer-cert-allowed-hostname",
    list,
    [],
    "Accept only peer certificates that are valid for one of these host names.",
  );
  readonly autoTls: ServerFlag<boolean> = flag(
    "peer-auto-tls",
    bool,
    false,
    "Generate a self-signed certificate for peer connections.",
  );
  readonly crlFile: ServerFlag<string> = flag(
    "peer-crl-file",
    text,
    "",
    "Certificate revocation list for peer certificates.",
  );
  readonly skipClientSanVerification: ServerFlag<boolean> = since(
    ["3.6.0"],
    flag(
      "peer-skip-client-san-verification",
      bool,
      false,
      "Do not verify a peer's address against the SANs in its certificate.",
    ),
  );
}

class CommonTlsFlags {
  readonly selfSignedValidityYears: ServerFlag<number> = since(
    ["3.5.0"],
    flag("self-signed-cert-validity", uint, 1, "Validity of self-signed certificates in years."),
  );
  readonly cipherSuites: ServerFlag<readonly string[]> = flag(
    "cipher-suites",
    list,
    [],
    "Allowed TLS 1.2 cipher suites, named as in Go's crypto/tls.",
  );
  readonly minVersion: ServerFlag<string> = since(
    ["3.4.25", "3.5.8"],
    flag("tls-min-version", text, "TLS1.2", "Minimum TLS version: TLS1.2 or TLS1.3."),
  );
  readonly maxVersion: ServerFlag<string> = since(
    ["3.4.25", "3.5.8"],
    flag(
      "tls-max-version",
      text,
      "",
      "Maximum TLS version: TLS1.2 or TLS1.3. Default: the latest.",
    ),
  );
}

class SecuritySection {
  readonly tls: ClientTlsFlags = new ClientTlsFlags();
  readonly peerTls: PeerTlsFlags = new PeerTlsFlags();
  readonly commonTls: CommonTlsFlags = new CommonTlsFlags();
  /** The default is none, whereas etcd allows all origins. */
  readonly cors: ServerFlag<readonly string[]> = flag(
    "cors",
    origins,
    [],
    "Origins allowed to make cross-origin requests, such as http://ui.example:80; * allows all.",
  );
  readonly hostWhitelist: ServerFlag<readonly string[]> = flag(
    "host-whitelist",
    sortedListFromString,
    ["*"],
    "Host header values accepted in plaintext HTTP requests; * allows all.",
  );
  readonly connectionLimits: MemberFlag<CallerLimits> = quorateOnly(
    flag(
      "connection-limits",
      validatedText(parseCallerLimits),
      "",
      "Per-connection limits: requests=N (concurrent requests), bytes=N (bytes in flight), rate=N (requests per second).",
      parseCallerLimits,
    ),
  );
  readonly userLimits: MemberFlag<CallerLimits> = quorateOnly(
    flag(
      "user-limits",
      validatedText(parseCallerLimits),
      "",
      "Per-user limits, in the same format as --connection-limits.",
      parseCallerLimits,
    ),
  );
  readonly auditLog: ServerFlag<string> = quorateOnly(
    flag(
      "audit-log",
      text,
      "",
      "Path to the audit log, which records requests, their callers and their results. Default: disabled.",
    ),
  );
  readonly auditLogMode: ServerFlag<"all" | "writes"> = quorateOnly(
    flag(
      "audit-log-mode",
      choice("all", "writes"),
      "all",
      "Which requests the audit log records: 'all', or only the 'writes', which can change something.",
    ),
  );
  readonly auditLogRotation: ServerFlag<string> = quorateOnly(
    flag(
      "audit-log-rotation-config-json",
      text,
      "",
      "Rotate the audit log, with settings as in --log-rotation-config-json. Default: no rotation.",
    ),
  );
  readonly console: ServerFlag<"off" | "read" | "write"> = quorateOnly(
    flag(
      "console",
      choice("off", "read", "write"),
      "read",
      "Web console at /console: 'off', 'read' or 'write'. With authentication enabled, 'read' " +
        "and 'write' are equivalent: users have their usual permissions. Without authentication, " +
        "'read' is read-only and 'write' allows changes from localhost.",
    ),
  );
  readonly consoleCertLogin: ServerFlag<boolean> = quorateOnly(
    flag(
      "console-cert-login",
      bool,
      false,
      "Let a browser log in to the console as the user in its client certificate. Do not set this " +
        "if a reverse proxy has a user's certificate, because its clients could act as that user.",
    ),
  );
}

const DAY_NS = 24 * 3600e9;

class BackupFlags {
  readonly directory: ServerFlag<string> = quorateOnly(
    flag(
      "backup-dir",
      text,
      "",
      "Directory or s3://BUCKET/PREFIX[?endpoint=URL&region=REGION] for automatic backups. " +
        "Default: backups are disabled.",
    ),
  );
  readonly intervalMs: ServerFlag<number> = quorateOnly(
    flag("backup-interval", interval, DAY_NS, "Interval between automatic backups. At least 1s."),
  );
  readonly keepCount: ServerFlag<number> = quorateOnly(
    flag("backup-keep", uint, 7, "Number of automatic backups to keep; 0 keeps all."),
  );
  readonly isContinuous: ServerFlag<boolean> = quorateOnly(
    flag(
      "backup-continuous",
      bool,
      false,
      "Archive all changes between full backups, for point-in-time recovery.",
    ),
  );
  readonly ageRecipients: ServerFlag<readonly string[]> = quorateOnly(
    flag(
      "backup-age-recipients",
      list,
      [],
      "Encrypt backups in the age format, using these comma-separated public keys. Default: no encryption.",
    ),
  );
}

class MaintenanceSection {
  readonly autoMaintenance: MemberFlag<AutoMaintenanceMode> = shared(
    quorateOnly(
      flag(
        "auto-maintenance",
        choice("on", "observe", "off"),
        "on",
        "'on' compacts and defragments before the quota is reached, 'observe' only logs what 'on' " +
          "would do, and 'off' disables auto-maintenance.",
      ),
    ),
  );
  readonly scrubIntervalMs: MemberFlag<number> = quorateOnly(
    flag(
      "scrub-interval",
      interval,
      HOUR_NS,
      "Interval between background scans for database corruption. At least 1s; 0 disables them.",
    ),
  );
  readonly consistencyCheckMs: MemberFlag<number> = quorateOnly(
    flag(
      "consistency-check-interval",
      interval,
      10 * SECOND_NS,
      "Interval between comparisons of this member's data with its peers'. At least 1s; 0 disables them.",
    ),
  );
  readonly autoRepair: MemberFlag<boolean> = quorateOnly(
    flag(
      "auto-repair",
      bool,
      true,
      "Replace a corrupted or diverged database with a peer's, and let " +
        "--auto-join replace a damaged member. If false, a corrupted member exits and a diverged member keeps serving.",
    ),
  );
  readonly backup: BackupFlags = new BackupFlags();
}

class GeneralSection {
  readonly configFile: ServerFlag<string> = flag(
    "config-file",
    text,
    "",
    "Read the configuration from this YAML or JSON file. All other flags are ignored.",
  );
  readonly showsVersion: ServerFlag<boolean> = flag(
    "version",
    bool,
    false,
    "Print the version and exit.",
  );
}

/** All flags, by section, in the order of the help text. */
const SECTIONS = {
  General: new GeneralSection(),
  Member: new MemberSection(),
  Clustering: new ClusterSection(),
  Discovery: new DiscoverySection(),
  Security: new SecuritySection(),
  Auth: new AuthSection(),
  Monitoring: new MonitoringSection(),
  Logging: new LoggingSection(),
  "Distributed tracing": new TracingSection(),
  Features: new FeatureSection(),
  "Auto-maintenance": new MaintenanceSection(),
  Unsafe: new UnsafeSection(),
  Deprecated: new DeprecatedSection(),
};

/** A table is an object whose fields are flags or other tables. */
function isFlag(row: object): row is ServerFlag {
  return "kind" in row;
}

function tableEntries(table: object): [field: string, flag: ServerFlag][] {
  return Object.entries(table).flatMap(([field, row]: [string, object]) =>
    isFlag(row) ? [[field, row]] : tableEntries(row),
  );
}

function flattenTable(table: object): ServerFlag[] {
  return tableEntries(table).map(([, definition]) => definition);
}

/** The flags that all members should agree on, each with the name of its field in the options. */
export const SHARED_FLAGS: readonly (readonly [field: string, flag: ServerFlag])[] = tableEntries(
  SECTIONS,
).filter(([, { isShared }]) => isShared);

export const FLAG_SECTIONS: readonly (readonly [string, readonly ServerFlag[]])[] = Object.entries(
  SECTIONS,
).map(([title, table]) => [
  title,
  flattenTable(table).filter((definition) => !definition.isOnlyInFiles),
]);

/** Sorted by name. */
export const FLAGS: readonly ServerFlag[] = FLAG_SECTIONS.flatMap(([, flags]) => flags).sort(
  (a, b) => (a.name < b.name ? -1 : 1),
);

const flagsByName = indexByName(FLAGS);
const settingsByName = indexByName(flattenTable(SECTIONS));

function indexByName(flags: readonly ServerFlag[]): ReadonlyMap<string, ServerFlag> {
  return new Map(flags.map((definition) => [definition.name, definition]));
}

export function findFlag(name: string): ServerFlag | undefined {
  return flagsByName.get(name);
}

/** Returns a flag, or a setting that exists only in configuration files. */
export function findSetting(name: string): ServerFlag | undefined {
  return settingsByName.get(name);
}

type Options<Rows> = {
  readonly [Key in keyof Rows]: Rows[Key] extends ServerFlag<infer Option>
    ? Option
    : Options<Rows[Key]>;
};

/** The value of each option, and which options were set explicitly. */
export class FlagValues {
  /** The text of the flags that only older releases of etcd have, by name. */
  readonly removed: Map<string, string> = new Map();
  /**
   * The keys of the configuration file whose values have a YAML type that etcd rejects for them.
   */
  readonly looselyTypedKeys: string[] = [];
  readonly #values = new Map<string, unknown>();

  /** @throws ParseError */
  parse(definition: ServerFlag, value: string): void {
    // A path would name another file, and a name or token would give the cluster another ID.
    if (hasInvalidBytes(value)) throw new ParseError("not valid UTF-8");
    this.#values.set(definition.name, definition.kind.parse(value, this.get(definition.name)));
  }

  /** Sets a value from a file, which needs no parsing. */
  set(name: string, value: unknown): void {
    this.#values.set(name, value);
  }

  clear(): void {
    this.#values.clear();
    this.removed.clear();
  }

  isSet(name: string): boolean {
    return this.#values.has(name);
  }

  /** Returns the names of the settings that are set. */
  names(): string[] {
    return [...this.#values.keys()];
  }

  /**
   * Returns an object with the same shape as `table`, in which each flag is replaced by its value.
   */
  read<Rows extends object>(table: Rows): Options<Rows> {
    const options = Object.entries(table).map(([key, row]: [string, object]) => {
      return [key, isFlag(row) ? row.toOption(this.get(row.name)) : this.read(row)];
    });
    return Object.fromEntries(options);
  }

  /**
   * Returns the flag's parsed value, or its default if it is not set. The conversion function in
   * the flag's row is not applied.
   */
  get(name: string): unknown {
    const definition = settingsByName.get(name);
    assert(definition !== undefined, `no flag --${name}`);
    return this.#values.has(name) ? this.#values.get(name) : definition.defaultValue;
  }
}

/**
 * Where the values came from. As in etcd, setting the listen URLs without the advertise URLs is an
 * error on the command line but not in a file.
 */
export type ConfigSource = "flags" | "file";

/**
 * Builds the configuration from the flags' values, and resolves options that depend on each other.
 */
export function buildConfig(values: FlagValues, source: ConfigSource): EtcdConfig {
  const {
    commonTls,
    discovery,
    tracing: { isEnabled: isTracingEnabled, ...tracing },
    backup,
    ...config
  } = values.read({
    ...new MemberSection(),
    ...new ClusterSection(),
    ...new DiscoverySection(),
    ...new SecuritySection(),
    ...new AuthSection(),
    ...new MonitoringSection(),
    ...new LoggingSection(),
    ...new TracingSection(),
    ...new FeatureSection(),
    ...new MaintenanceSection(),
    ...new UnsafeSection(),
    ...new DeprecatedSection(),
  });
  // Custom listen URLs require explicit advertise URLs, because the default would be wrong. The
  // default is then replaced by an empty list, which check-config.ts rejects.
  const isAdvertiseUrlMissing =
    source === "flags" &&
    values.isSet("listen-client-urls") &&
    !values.isSet("advertise-client-urls");
  const hasDiscoveryService = discovery.endpoints.length > 0;
  const usesDiscovery =
    hasDiscoveryService || config.discoverySrv !== "" || config.discoverySrvName !== "";
  const isBatchIntervalSet = values.get("backend-batch-interval") !== 0;
  return {
    ...config,
    advertiseClientUrls: isAdvertiseUrlMissing ? [] : config.advertiseClientUrls,
    // With discovery there is no initial cluster to parse. With a discovery service, the discovery
    // token is also the cluster token.
    initialCluster: usesDiscovery && !values.isSet("initial-cluster") ? "" : config.initialCluster,
    initialClusterToken: hasDiscoveryService ? discovery.token : config.initialClusterToken,
    discovery: hasDiscoveryService ? discovery : undefined,
    // By default, the backend commits less often under low load. If --backend-batch-interval is
    // set, it applies under low load too.
    backendSmallBatchIntervalMs: isBatchIntervalSet
      ? config.backendBatchIntervalMs
      : LOW_LOAD_COMMIT_INTERVAL_MS,
    tls: { ...commonTls, ...config.tls },
    peerTls: { ...commonTls, ...config.peerTls },
    tracing: isTracingEnabled ? tracing : undefined,
    backup: backup.directory === "" ? undefined : backup,
  };
}

/** Returns the configuration of a server that is started without any flags. */
export function defaultConfig(): EtcdConfig {
  return buildConfig(new FlagValues(), "flags");
}

/** Parses limits such as "requests=1000,bytes=67108864,rate=5000". @throws ParseError */
function parseCallerLimits(text: string): CallerLimits {
  const limits = { requests: 0, bytes: 0, rate: 0 };
  for (const pair of text.split(",")) {
    if (pair === "") continue;
    const [name = "", value = "", ...rest] = pair.split("=");
    if (!Object.hasOwn(limits, name) || rest.length > 0) {
      throw new ParseError(`invalid limit ${quote(pair)}: expected requests=N, bytes=N or rate=N`);
    }
    limits[name as keyof CallerLimits] = Number(parseUint64(value, 10));
  }
  return limits;
}
