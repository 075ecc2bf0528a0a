// The part of `etcd validate --rollback` that asks whether a release of etcd would start and accept
// writes with this member's configuration and data. It reads only local files, because the reason
// for a rollback may be that the cluster does not work.

import { ETCD_VERSION } from "../base/etcd-version.ts";
import { humanSize } from "../base/human-size.ts";
import { environmentName } from "../config/flag.ts";
import type { EtcdConfig } from "../config/flags.ts";
import { etcdHasFlag, hasFeature, SINCE_NAME_LISTS } from "../config/releases.ts";
import type { Disk } from "../io/io.ts";
import { needsFullStop } from "../server/cluster/version-monitor.ts";
import { DEFAULT_QUOTA_BYTES } from "../state/accounting/quota.ts";
import { compareMajorMinor, Members } from "../state/members.ts";
import { FileRecords } from "../state/mvcc/file-records.ts";
import { openDatabase } from "../storage/backup/backup.ts";
import { memberPaths } from "../storage/data-dir.ts";
import { parseRetention } from "./config/auto-compaction.ts";
import type { LoadedConfig } from "./load-config.ts";
import type { Findings } from "./validate.ts";

/** The releases that a member can go back to. */
const SUPPORTED_RELEASE = /^3\.[4-7]\.\d+$/;
/** The file grows until the member stops, and etcd needs room for its first writes. */
const MAX_QUOTA_RATIO = 0.95;

/** What etcd will find in the database. */
export interface StoredData {
  /** Undefined until the cluster has decided its version. */
  readonly clusterVersion: string | undefined;
  /** The size that etcd compares with its quota, which includes history and free pages. */
  readonly sizeBytes: number;
}

/**
 * Adds what stands in the way of the release `version`, such as "3.5.1", to `findings`, and returns
 * how to go back.
 */
export function checkRollback(
  version: string,
  {
    config,
    settingNames,
    commandLineNames,
    looselyTypedKeys,
  }: Pick<LoadedConfig, "config" | "settingNames" | "commandLineNames" | "looselyTypedKeys">,
  data: StoredData,
  findings: Findings,
): string {
  if (!SUPPORTED_RELEASE.test(version)) {
    findings.errors.add("--rollback needs a release of etcd from 3.4 to 3.7, such as 3.5.1");
    return "";
  }
  // This setting only preserves what etcd does, and etcd ignores it unless it is a flag.
  const names = settingNames.filter(
    (name) => name !== "auth-legacy-access" || commandLineNames.includes(name),
  );
  const errors = [
    ...missingFlagErrors(version, names),
    ...looselyTypedKeys.map(looseTypeError),
    ...nameListErrors(version, config),
    ...quotaErrors(config, data),
    ...dataVersionErrors(version, data),
  ];
  for (const text of errors) findings.errors.add(text);
  if (parseRetention(config.autoCompactionMode, config.autoCompactionRetention) === 0) {
    findings.warnings.add(
      "etcd does not compact by itself, so its database will fill up. Set " +
        "--auto-compaction-retention=1h, unless Kubernetes or a cron job compacts it",
    );
  }
  const procedure = needsFullStop(version)
    ? `etcd ${version} cannot use this data directory, so restore ALL members from a snapshot.`
    : "You can replace this member.";
  return `READY to go back. ${procedure} See docs/guides/migration.md.`;
}

/** Reads the database without its lock. @throws Error if it is unreadable */
export function readStoredData(disk: Disk, { dataDir, walDir }: EtcdConfig): StoredData {
  const { database } = memberPaths({ dataDir, walDir: walDir || undefined });
  const file = disk.open(database, { mode: "read" });
  try {
    const store = openDatabase(file);
    const limits = { maxLearners: Infinity, serverVersion: ETCD_VERSION };
    const members = new Members(new FileRecords(store), limits);
    members.restore();
    return { clusterVersion: members.clusterVersion, sizeBytes: store.db.sizeBytes };
  } finally {
    file.close();
  }
}

/** etcd exits on an unknown flag, and ignores an unknown variable, such as one for backups. */
function missingFlagErrors(version: string, names: readonly string[]): string[] {
  return names
    .filter((name) => !etcdHasFlag(version, name))
    .map((name) => `etcd ${version} does not have --${name} (${environmentName(name)}). Remove it`);
}

function looseTypeError(key: string): string {
  return (
    `etcd rejects the type of ${key} in the configuration file. Write a duration in nanoseconds, ` +
    "a list in brackets, text and URLs in quotes, and numbers and booleans without them"
  );
}

function nameListErrors(version: string, { tls, peerTls }: EtcdConfig): string[] {
  if (hasFeature(version, SINCE_NAME_LISTS)) return [];
  return Object.entries({
    "peer-cert-allowed-cn": peerTls.allowedCns,
    "peer-cert-allowed-hostname": peerTls.allowedHostnames,
    "client-cert-allowed-hostname": tls.allowedHostnames,
  })
    .filter(([, names]) => names.length > 1)
    .map(
      ([flag]) =>
        `etcd ${version} reads the list in --${flag} as a single name, and would reject every ` +
        "certificate. Remove the setting",
    );
}

function quotaErrors({ quotaBackendBytes }: EtcdConfig, { sizeBytes }: StoredData): string[] {
  const quotaBytes = quotaBackendBytes || DEFAULT_QUOTA_BYTES;
  if (quotaBytes < 0 || sizeBytes < quotaBytes * MAX_QUOTA_RATIO) return [];
  return [
    `the database file has ${humanSize(sizeBytes)}, and etcd rejects writes once it reaches the ` +
      `quota of ${humanSize(quotaBytes)}. Run "etcdctl reclaim --force", or raise --quota-backend-bytes`,
  ];
}

function dataVersionErrors(version: string, { clusterVersion }: StoredData): string[] {
  // The way back to 3.4 is a snapshot, which a cluster of version 3.5 can provide.
  const newest = needsFullStop(version) ? "3.5" : version;
  if (clusterVersion === undefined || compareMajorMinor(clusterVersion, newest) <= 0) return [];
  const advice =
    compareMajorMinor(version, "3.6") === 0
      ? 'Run "etcdctl downgrade enable 3.6" first'
      : "Choose the release that the cluster came from";
  return [`the cluster version is ${clusterVersion}, which etcd ${version} rejects. ${advice}`];
}
