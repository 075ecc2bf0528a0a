// Which releases of etcd have each of our flags, for `etcd validate --rollback`.
// test/compat/cluster/old-clusters.test.ts compares this table with real binaries.

/**
 * The first release with a feature, in each minor version that gained it, oldest first. Later minor
 * versions have it from the start. An empty list means that no release of etcd has it.
 */
type FirstReleases = readonly string[];

/** Older releases read an allowlist of certificate names as a single name. */
export const SINCE_NAME_LISTS: FirstReleases = ["3.5.15"];

/** The flags that etcd 3.4.0 does not have. */
const ADDED_FLAGS: readonly { readonly since: FirstReleases; readonly names: RegExp }[] = [
  { since: ["3.4.20", "3.5.5"], names: /^max-concurrent-streams$/ },
  { since: ["3.4.25", "3.5.8"], names: /^(listen-client-http-urls|tls-(min|max)-version)$/ },
  {
    since: ["3.5.0"],
    names: anyOf(
      "(peer-)?client-(cert|key)-file",
      "backend-bbolt-freelist-type",
      "enable-log-rotation",
      "log-rotation-config-json",
      "raft-(read|write)-timeout",
      "self-signed-cert-validity",
      "socket-reuse-(address|port)",
      "v2-deprecation",
    ),
  },
  {
    since: ["3.6.0"],
    names: anyOf(
      "(compact-hash|corrupt|downgrade)-check-time",
      "bootstrap-defrag-threshold-megabytes",
      "compaction-(batch-limit|sleep-interval)",
      "discovery-(?!srv|fallback).+",
      "distributed-tracing-.+",
      "enable-distributed-tracing",
      "feature-gates",
      "log-format",
      "max-learners",
      "memory-mlock",
      "peer-skip-client-san-verification",
      "snapshot-catchup-entries",
      "warning-(apply|unary-request)-duration",
      "watch-progress-notify-interval",
    ),
  },
  {
    since: [],
    names: anyOf(
      "(connection|user)-limits",
      "(consistency-check|scrub)-interval",
      "audit-log",
      "auth-legacy-access",
      "auto-(join|join-secret-file|leader-transfer|maintenance|repair)",
      "backup-.+",
      "console",
      "leader-priority",
      "root-password-file",
    ),
  },
];

function anyOf(...patterns: readonly string[]): RegExp {
  return RegExp(`^(${patterns.join("|")})$`);
}

/** Reports whether the release `version`, such as "3.5.1", has a feature. */
export function hasFeature(version: string, since: FirstReleases): boolean {
  const numbersOf = (text: string): number[] => text.split(".").map(Number);
  const [, minor = 0, patch = 0] = numbersOf(version);
  const first = since.map(numbersOf).findLast(([, firstMinor]) => firstMinor! <= minor);
  return first !== undefined && (minor > first[1]! || patch >= first[2]!);
}

/** Reports whether the release `version` of etcd has the flag `name`, which is one of `FLAGS`. */
export function etcdHasFlag(version: string, name: string): boolean {
  const added = ADDED_FLAGS.find(({ names }) => names.test(name));
  return added === undefined || hasFeature(version, added.since);
}
