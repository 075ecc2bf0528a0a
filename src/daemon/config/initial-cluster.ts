// Validates `--initial-cluster` against this member's name and URLs. The URLs are hashed into
// permanent member and cluster IDs, so mistakes must be caught before bootstrap.

import { formatDurationMs } from "../../base/duration-text.ts";
import type { Logger } from "../../base/log.ts";
import type { EtcdUrl } from "../../base/urls.ts";
import { quote } from "../../cli/go-text.ts";
import type { EtcdConfig } from "../../config/flags.ts";
import { formatClusterUrls, isSocketFile, parseUrls, urlTexts } from "../../config/urls.ts";
import { type Clock, delay } from "../../io/io.ts";
import { joinHostPort } from "../../net/resolver.ts";

export type ClusterUrls = ReadonlyMap<string, readonly EtcdUrl[]>;

/** Looks up a host's canonical addresses in DNS. Rejects if the host has no address. */
export type Resolve = (hostname: string) => Promise<readonly string[]>;

/** etcd's timeout and retry interval for resolving peer host names. */
const RESOLVE_TIMEOUT_MS = 30_000;
const RESOLVE_RETRY_MS = 1000;

/**
 * Returns a resolver that retries failed lookups until 30 seconds after its first lookup. In a
 * StatefulSet, a pod's name appears in DNS a few seconds after the pod starts.
 */
export function withRetries(
  resolve: Resolve,
  log: Logger,
  clock: Pick<Clock, "monotonicMs" | "after">,
): Resolve {
  let deadlineMs: number | undefined;
  return async (host) => {
    deadlineMs ??= clock.monotonicMs() + RESOLVE_TIMEOUT_MS;
    for (;;) {
      try {
        return await resolve(host);
      } catch (error) {
        if (clock.monotonicMs() >= deadlineMs) throw error;
        const fields = { host, "retry-interval": formatDurationMs(RESOLVE_RETRY_MS), error };
        log.warn("failed to resolve URL Host", fields);
        await delay(clock, RESOLVE_RETRY_MS);
      }
    }
  };
}

/**
 * Returns true if both lists of URLs point to the same hosts, and otherwise describes the
 * difference.
 */
export async function compareUrls(
  a: readonly string[],
  b: readonly string[],
  resolve: Resolve,
): Promise<boolean | string> {
  return (await diffUrls(parseUrls(a), parseUrls(b), resolve)) ?? true;
}

/** Validates the configuration for joining an existing cluster. Returns the error, or undefined. */
export function checkExistingCluster(
  { name, discovery }: Pick<EtcdConfig, "name" | "discovery">,
  cluster: ClusterUrls,
): string | undefined {
  if (!cluster.has(name)) {
    return `couldn't find local name ${quote(name)} in the initial cluster configuration`;
  }
  if (discovery !== undefined) {
    return "discovery URL should not be set when joining existing initial cluster";
  }
  return checkDuplicateUrls(cluster);
}

function checkDuplicateUrls(cluster: ClusterUrls): string | undefined {
  const texts = [...cluster.values()].flatMap((urls) => urlTexts(urls));
  if (new Set(texts).size === texts.length) return undefined;
  return `initial cluster ${formatClusterUrls(cluster)} has duplicate url`;
}

type LocalMemberConfig = Pick<EtcdConfig, "name" | "advertisePeerUrls">;

/** Validates the configuration for bootstrapping a cluster. Returns the error, or undefined. */
export async function checkNewCluster(
  config: LocalMemberConfig,
  cluster: ClusterUrls,
  resolve: Resolve,
): Promise<string | undefined> {
  const listedUrls = cluster.get(config.name);
  if (listedUrls === undefined) {
    return `couldn't find local name ${quote(config.name)} in the initial cluster configuration`;
  }
  return (await checkAdvertisedUrls(config, listedUrls, resolve)) ?? checkDuplicateUrls(cluster);
}

async function checkAdvertisedUrls(
  config: LocalMemberConfig,
  listedUrls: readonly EtcdUrl[],
  resolve: Resolve,
): Promise<string | undefined> {
  const advertised = urlTexts(config.advertisePeerUrls);
  const listed = urlTexts(listedUrls);
  const difference = await diffUrls(config.advertisePeerUrls, listedUrls, resolve);
  if (difference === undefined) return undefined;
  const unadvertised = listed.filter((url) => !advertised.includes(url));
  if (unadvertised.length > 0) {
    const pairs = [...new Set(unadvertised)].map((url) => `${config.name}=${url}`).join(",");
    return (
      `--initial-cluster has ${pairs} but missing from ` +
      `--initial-advertise-peer-urls=${advertised.join(",")} (${difference})`
    );
  }
  const advertisedPairs = advertised.map((url) => `${config.name}=${url}`).join(",");
  const unlisted = advertised.filter((url) => !listed.includes(url));
  if (unlisted.length > 0) {
    return (
      `--initial-advertise-peer-urls has ${unlisted.join(",")} but missing from ` +
      `--initial-cluster=${advertisedPairs}`
    );
  }
  return `failed to resolve ${advertised.join(",")} to match --initial-cluster=${advertisedPairs} (${difference})`;
}

/**
 * Compares the URLs as strings first, then by the addresses that their host names resolve to.
 * Returns a description of the difference, or undefined if they match.
 */
async function diffUrls(
  advertised: readonly EtcdUrl[],
  listed: readonly EtcdUrl[],
  resolve: Resolve,
): Promise<string | undefined> {
  const format = (urls: readonly EtcdUrl[]) => urls.map((url) => quote(url.text)).join(" ");
  if (advertised.length !== listed.length) {
    return `len([${format(advertised)}]) != len([${format(listed)}])`;
  }
  if (advertised.every((url, index) => url.text === listed[index]!.text)) return undefined;
  try {
    const resolvedAdvertised = await Promise.all(advertised.map((url) => resolveUrl(url, resolve)));
    const resolvedListed = await Promise.all(listed.map((url) => resolveUrl(url, resolve)));
    // A host with several addresses matches a URL with any one of them.
    const unmatched = resolvedAdvertised.filter((urls) => {
      const index = resolvedListed.findIndex((others) => others.some((url) => urls.includes(url)));
      if (index >= 0) resolvedListed.splice(index, 1);
      return index < 0;
    });
    if (unmatched.length === 0) return undefined;
    const [a, b] = [unmatched, resolvedListed].map(
      (list) => list.map((urls) => urls[0]!).sort()[0]!,
    );
    return `resolved urls: ${quote(a!)} != ${quote(b!)}`;
  } catch (error) {
    return (error as Error).message;
  }
}

/** Returns one URL for each IP address of the host, with that address in place of the host name. */
async function resolveUrl(url: EtcdUrl, resolve: Resolve): Promise<string[]> {
  // `localhost` is not resolved, because its address varies by host and by IP version.
  if (isSocketFile(url) || url.hostname === "localhost") return [url.text];
  try {
    const addresses = await resolve(decodeURIComponent(url.hostname));
    return addresses.map((address) => `${url.scheme}://${joinHostPort(address, url.port)}`);
  } catch (error) {
    throw new Error(`failed to resolve ${quote(url.text)} (${(error as Error).message})`);
  }
}
