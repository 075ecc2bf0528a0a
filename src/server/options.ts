// The options of a member. Most are flags, which are declared with their defaults in
// config/flags.ts. This file adds the options that are derived from flags, and those for tests.

import type { MemberFlagOptions } from "../config/flags.ts";
import type { MemberRecord } from "../state/members.ts";

export interface JwtOptions {
  /** The algorithm, such as "RS256". */
  readonly method: string;
  /**
   * The public key as PEM. HS algorithms use the raw bytes of `privateKey` as the secret instead.
   */
  readonly publicKey?: Uint8Array | undefined;
  readonly privateKey?: Uint8Array | undefined;
  readonly ttlMs: number;
}

export interface AuthOptions {
  /** With "none", logins return no token, and users are identified only by client certificates. */
  readonly tokens: "simple" | "none" | JwtOptions;
  readonly simpleTokenTtlMs: number;
  /** Accept the common name of a verified client certificate as the user name. */
  readonly clientCertAuth: boolean;
  /** True if the peer port admits only callers that have a certificate. Default: false. */
  readonly verifiesPeers?: boolean;
  readonly bcryptCost: number;
  /** If set, the member is not ready until authentication is enabled. See root-password.ts. */
  readonly rootPassword?: string | undefined;
}

export const DEFAULT_AUTH: AuthOptions = {
  tokens: "simple",
  simpleTokenTtlMs: 300_000,
  clientCertAuth: false,
  bcryptCost: 10,
};

export interface BackupOptions {
  /** A directory or an s3:// URL. */
  readonly directory: string;
  readonly intervalMs: number;
  /** How many backups of this member to keep; 0 keeps all. */
  readonly keepCount: number;
  /** Also archive all changes between full backups. Default: false. */
  readonly isContinuous?: boolean;
  /**
   * The public keys with which backups are encrypted in the "age" format. Default: no encryption.
   */
  readonly ageRecipients?: readonly string[];
  /** Overrides `CHECK_INTERVAL_MS` (additions/backup/backup-store.ts), for short simulations. */
  readonly checkIntervalMs?: number;
}

export type AutoCompaction =
  | { readonly mode: "periodic"; readonly periodMs: number }
  | { readonly mode: "revision"; readonly retention: number };

/** An existing cluster, and this member's ID in it. */
export interface JoinedCluster {
  readonly memberId: bigint;
  readonly clusterId: bigint;
  /** The cluster's current members, including this one. */
  readonly members: readonly MemberRecord[];
}

export interface AutoJoinOptions {
  /** Authenticates join requests. Undefined if peer TLS alone authenticates them. */
  readonly secret: string | undefined;
  /** This member's --initial-advertise-peer-urls. */
  readonly peerUrls: readonly string[];
  /**
   * This member's URLs in --initial-cluster, if they differ from `peerUrls` but resolve to the same
   * addresses. For example, a pod may advertise its IP address and be listed by its host name.
   */
  readonly aliasUrls?: readonly string[] | undefined;
  /** The `etcd init` command line that an empty member logs. */
  readonly initCommand?: string | undefined;
}

/**
 * How many bytes of the database a member may read at startup. Reading this much takes less than a
 * second. To stay below this limit, the member saves a checkpoint of the key index and rebuilds the
 * freelist in the background.
 */
export const MAX_STARTUP_READ_BYTES: number = 64 << 20;

/**
 * Settings that have no flag, but that tests can change per member. A constant limit needs no
 * option, because tests can set it directly (test/support/limits.ts).
 */
export interface TestOptions {
  /** The time between two rounds of lease checkpoints. Default: 5 minutes. */
  readonly leaseCheckpointIntervalMs?: number | undefined;
  /** Limits every hold and backoff of leader placement. Default: up to an hour. */
  readonly maxPlacementWaitMs?: number | undefined;
  /** Overrides the result of `debtAllowanceBytes`. */
  readonly debtAllowanceBytes?: number | undefined;
  /** The WAL that may be kept for a lagging follower. Default: derived from the database's size. */
  readonly walCatchupBytes?: number | undefined;
  /** The size of a WAL segment. Default: 64 MB. */
  readonly walSegmentBytes?: number | undefined;
  /**
   * The number of keys that a large request processes before it yields to other work. Default: as
   * many as take about 0.5 ms.
   */
  readonly keysPerStep?: number | undefined;
}

export interface MemberOptions extends MemberFlagOptions, TestOptions {
  /** undefined: `<dataDir>/member/wal`. */
  readonly walDir: string | undefined;
  readonly clientUrls: readonly string[];
  /** The value of --initial-advertise-peer-urls. Peers use the URLs in the member list instead. */
  readonly peerUrls?: readonly string[];
  /** Peer URLs of every member of a new cluster by name, including this one. */
  readonly initialCluster: ReadonlyMap<string, readonly string[]>;
  /** Set on the first start of a member that was added to an existing cluster. */
  readonly joined?: JoinedCluster | undefined;
  /** Default: off. */
  readonly autoJoin?: AutoJoinOptions | undefined;
  /**
   * The commit interval for backend batches that have only a few small changes. Default:
   * `backendBatchIntervalMs`.
   */
  readonly backendSmallBatchIntervalMs?: number | undefined;
  /** undefined: off. */
  readonly autoCompaction?: AutoCompaction | undefined;
  /** Automatic backups. Default: off. */
  readonly backup?: BackupOptions | undefined;
  /** Default: simple tokens with a five-minute TTL, and no client certificate authentication. */
  readonly auth?: AuthOptions | undefined;
  /** The memory of the host or container. Default: unlimited. See `memoryPlan`. */
  readonly memoryBytes?: number | undefined;
  /** The feature gate LeaseCheckpoint. */
  readonly leaseCheckpoint: boolean;
}

/** The allowance as a fraction of the quota, and its bounds. */
const DEBT_ALLOWANCE_RATIO = 1 / 64;
const MIN_DEBT_ALLOWANCE_BYTES = 32 << 20;
const MAX_DEBT_ALLOWANCE_BYTES = 512 << 20;

/**
 * Returns by how much the database may grow because reclamation is behind or blocked, before the
 * member slows down writes or ends the reads that are in the way.
 */
export function debtAllowanceBytes(
  options: Pick<MemberOptions, "debtAllowanceBytes">,
  quotaBytes: number,
): number {
  const shareBytes = Math.max(MIN_DEBT_ALLOWANCE_BYTES, DEBT_ALLOWANCE_RATIO * quotaBytes);
  return options.debtAllowanceBytes ?? Math.min(MAX_DEBT_ALLOWANCE_BYTES, shareBytes);
}

/** How much larger a gRPC message may be than the request in it (etcd: grpcOverheadBytes). */
export const GRPC_OVERHEAD_BYTES: number = 512 * 1024;

/** The version of a cluster whose leader has never reached all members. */
export const MIN_CLUSTER_VERSION = "3.0.0";

/** Returns the timeout of proposals: 5 s and two election timeouts, as etcd's ReqTimeout. */
export function requestTimeoutMs(options: { readonly electionMs: number }): number {
  return 5000 + 2 * options.electionMs;
}

/**
 * Returns the minimum TTL of leases: one and a half election timeouts, so that clients can renew
 * with a new leader in time.
 */
export function minLeaseTtlSeconds(options: {
  readonly electionMs: number;
  readonly tickMs: number;
}): number {
  const electionTicks = Math.floor(options.electionMs / options.tickMs);
  return Math.ceil((Math.floor((3 * electionTicks) / 2) * options.tickMs) / 1000);
}
