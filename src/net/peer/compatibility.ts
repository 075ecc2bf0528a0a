// Checks whether two members are compatible, based on the headers that they exchange.
//
//   X-Server-From, X-Server-Version, X-Min-Cluster-Version, X-Etcd-Cluster-ID, X-PeerURLs
//
// Only major and minor versions are compared. Each member's version must be at least the other's
// minimum cluster version.

import { KeyedSet } from "../../base/keyed-map.ts";
import type { Fields, Logger } from "../../base/log.ts";
import type { PeerHandlers } from "../../io/io.ts";

export const INCOMPATIBLE_VERSION = "incompatible version";
export const CLUSTER_ID_MISMATCH = "cluster ID mismatch";

/** The version that etcd assumes when a peer sends none. */
const VERSION_BEFORE_HEADERS = "2.0.0";
/** The first etcd version that supports rafthttp's streams. */
const FIRST_VERSION_WITH_STREAMS = "2.1.0";

interface Version {
  readonly major: number;
  readonly minor: number;
}

function parseVersion(text: string): Version | undefined {
  const match = /^(\d{1,9})\.(\d{1,9})\.\d{1,9}(?:[-+][0-9A-Za-z.+-]*)?$/.exec(text);
  return match === null ? undefined : { major: Number(match[1]), minor: Number(match[2]) };
}

function compareVersions(a: Version, b: Version): number {
  return a.major - b.major || a.minor - b.minor;
}

export function hexId(id: bigint): string {
  return id.toString(16);
}

/** Returns undefined unless `text` is a 64-bit hexadecimal number. */
export function parseHexId(text: string): bigint | undefined {
  return /^[0-9a-fA-F]{1,16}$/.test(text) ? BigInt(`0x${text}`) : undefined;
}

/** The headers of every request between members. */
export function peerRequestHeaders(local: PeerHandlers): Record<string, string> {
  return {
    "X-Server-From": hexId(local.memberId),
    "X-Server-Version": local.version,
    "X-Min-Cluster-Version": local.minClusterVersion,
    "X-Etcd-Cluster-ID": hexId(local.clusterId),
    "X-PeerURLs": headerText(local.peerUrls().join(",")),
  };
}

/**
 * Encodes text as UTF-8 in a form that is valid as a header value. Peer URLs come from the
 * membership, where etcd allows almost any character. If a character in the header were rejected,
 * this member could not open any peer connection.
 */
function headerText(text: string): string {
  return Buffer.from(text)
    .toString("latin1")
    .replace(/[^\t\x20-\x7e\x80-\xff]/g, "?");
}

/**
 * Returns the body of the HTTP 412 response that rejects an incompatible peer, or null if the
 * members are compatible.
 */
export function checkCompatibility(
  local: PeerHandlers,
  header: (name: string) => string | undefined,
  log: Logger,
): string | null {
  const from = header("x-server-from") ?? "";
  const version = header("x-server-version") || VERSION_BEFORE_HEADERS;
  const minVersion = header("x-min-cluster-version") || VERSION_BEFORE_HEADERS;
  const fields = {
    "local-member-id": hexId(local.memberId),
    "local-member-cluster-id": hexId(local.clusterId),
    "local-member-server-version": local.version,
    "local-member-server-minimum-cluster-version": local.minClusterVersion,
    "remote-peer-server-name": from,
    "remote-peer-server-version": version,
    "remote-peer-server-minimum-cluster-version": minVersion,
  };
  const error = versionError(local, from, version, minVersion);
  if (error !== null) {
    warnOnce(log, "failed version compatibility check", { ...fields, error });
    return INCOMPATIBLE_VERSION;
  }
  const clusterId = header("x-etcd-cluster-id") ?? "";
  if (clusterId === hexId(local.clusterId)) {
    const id = parseHexId(from);
    if (id !== undefined) local.onPeerVersion?.(id, version);
    return null;
  }
  log.warn("request cluster ID mismatch", { ...fields, "remote-peer-cluster-id": clusterId });
  return CLUSTER_ID_MISMATCH;
}

const loggedWarnings = new WeakMap<Logger, Set<string>>();

/** Logs repetitions at the debug level, because incompatible peers redial ten times a second. */
export function warnOnce(log: Logger, message: string, fields: Fields): void {
  const logged = loggedWarnings.get(log) ?? new KeyedSet();
  if (logged.has(message)) log.debug(message, fields);
  else log.warn(message, fields);
  loggedWarnings.set(log, logged.add(message));
}

function versionError(
  local: PeerHandlers,
  from: string,
  version: string,
  minVersion: string,
): string | null {
  const remote = parseVersion(version);
  const remoteMin = parseVersion(minVersion);
  const tail = `remote[${from}]=${version}, local=${local.version}`;
  if (remote === undefined || compareVersions(remote, parseVersion(local.minClusterVersion)!) < 0) {
    return `remote version is too low: ${tail}`;
  }
  if (remoteMin === undefined || compareVersions(remoteMin, parseVersion(local.version)!) > 0) {
    return `local version is too low: ${tail}`;
  }
  return null;
}

/** Reports whether a peer with this version supports rafthttp's streams. */
export function supportsStreams(version: string | undefined): boolean {
  const remote = parseVersion(version || VERSION_BEFORE_HEADERS);
  return (
    remote !== undefined && compareVersions(remote, parseVersion(FIRST_VERSION_WITH_STREAMS)!) >= 0
  );
}
