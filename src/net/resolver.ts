// Name resolution with the behavior of Go's resolver, where Node's defaults differ from it.

import type { SrvRecord } from "node:dns";
import { isIP, isIPv6 } from "node:net";
import { KeyedMap } from "../base/keyed-map.ts";
import { readOrEmpty } from "../io/read-or-empty.ts";

// Loaded on first use, because most processes only see IP addresses.
const nodeDns = () => process.getBuiltinModule("node:dns");

/** Go caps the `ndots` option at this value, as glibc does. */
const MAX_NDOTS = 15;

const pendingLookups = new KeyedMap<string, Promise<readonly string[]>>();

/** How long `lookupHostOrStale` waits. It leaves time to connect within a probe's one second. */
const STALE_AFTER_MS = 250;
/** The last result for each host that has been dialed, unless its last lookup failed. */
const lastAddresses = new KeyedMap<string, readonly string[]>();

/**
 * Returns all addresses of a host in canonical form, in the system's order of preference.
 *
 * Concurrent lookups of one name share a query (single flight). A lookup occupies a thread of
 * libuv's pool and cannot be canceled, so without sharing, redialing a peer whose name server does
 * not respond would queue up lookups without limit. The lookups for healthy peers would wait behind
 * them.
 *
 * @throws Error (rejects) with Node's `code`, such as `ENOTFOUND`
 */
export async function lookupHost(host: string): Promise<readonly string[]> {
  if (isIP(host) !== 0) return [canonicalIp(host)];
  // Some versions of Node would look up the part before the NUL, which is another host.
  if (host.includes("\0")) throw Object.assign(new Error("no such host"), { code: "ENOTFOUND" });
  let pending = pendingLookups.get(host);
  if (pending === undefined) {
    pending = nodeDns()
      .promises.lookup(host, { all: true })
      .then((found) => found.map(({ address }) => canonicalIp(address)))
      .finally(() => pendingLookups.delete(host));
    pendingLookups.set(host, pending);
  }
  return pending;
}

/**
 * Like `lookupHost`, but returns the host's previous addresses if the lookup is slow (serve-stale,
 * RFC 8767). Lookups share libuv's pool with disk writes, so a hung disk can block them, and a
 * member needs to reach its peers to decide what to do about that disk.
 */
export function lookupHostOrStale(host: string): Promise<readonly string[]> {
  const lookup = lookupHost(host);
  lookup.then(
    (addresses) => lastAddresses.set(host, addresses),
    () => lastAddresses.delete(host),
  );
  const stale = lastAddresses.get(host);
  if (stale === undefined) return lookup;
  return new Promise((resolve, reject) => {
    const timer = setTimeout(resolve, STALE_AFTER_MS, stale);
    lookup.then(resolve, reject).finally(() => clearTimeout(timer));
  });
}

/**
 * Returns the names of an IP address, like Go's `LookupAddr`: all its names in the hosts file, or
 * else its PTR records. Node's `reverse` omits the first name of each line in that file, and
 * `lookupService` returns only the first. Never rejects, but returns no names after a failure.
 */
export async function lookupNames(
  address: string,
  hostsFile: string = readOrEmpty("/etc/hosts"),
): Promise<readonly string[]> {
  const wanted = canonicalIp(address);
  const names = hostsFile.split("\n").flatMap((line) => {
    const [listed = "", ...lineNames] = line.replace(/#.*/, "").trim().split(/\s+/);
    return canonicalIp(listed) === wanted ? lineNames : [];
  });
  if (names.length > 0) return names.map((name) => name.replace(/\.$/, ""));
  try {
    return await nodeDns().promises.reverse(wanted);
  } catch {
    return [];
  }
}

/**
 * Formats an IPv6 address as specified in RFC 5952, and an IPv4-mapped address as plain IPv4, like
 * Go's `IP.String`. Other text is returned unchanged.
 */
function canonicalIp(host: string): string {
  if (!isIPv6(host) || host.includes("%")) return host;
  const short = new URL(`http://[${host}]`).hostname.slice(1, -1);
  const mapped = /^::ffff:(\w+):(\w+)$/.exec(short);
  if (mapped === null) return short;
  const words = mapped.slice(1).map((word) => Number.parseInt(word, 16));
  return words.flatMap((word) => [word >> 8, word & 0xff]).join(".");
}

/** Returns `host:port`, with brackets around an IPv6 address. */
export function joinHostPort(host: string, port: number | string): string {
  return `${host.includes(":") ? `[${host}]` : host}:${port}`;
}

/**
 * Returns the SRV records of a name, ordered by priority. Unlike Node's `resolveSrv`, it applies
 * the search list of /etc/resolv.conf, which short service names in Kubernetes depend on.
 *
 * @throws Error (rejects) with Go's message when there are no records
 */
export async function lookupSrv(
  name: string,
  resolvConf: string = readOrEmpty("/etc/resolv.conf"),
): Promise<SrvRecord[]> {
  const dns = nodeDns();
  let reason = "no such host";
  for (const candidate of searchCandidates(name, resolvConf)) {
    try {
      const records = await dns.promises.resolveSrv(candidate);
      if (records.length > 0) return records.sort((a, b) => a.priority - b.priority);
    } catch (error) {
      const { code } = error as NodeJS.ErrnoException;
      if (code === "ETIMEOUT" || code === "ETIMEDOUT") reason = "i/o timeout";
    }
  }
  throw new Error(`lookup ${name} on ${dns.getServers()[0] ?? "127.0.0.1"}:53: ${reason}`);
}

/** Returns the names to query for `name`, in order, as specified in resolv.conf(5). */
function searchCandidates(name: string, resolvConf: string): string[] {
  if (name.endsWith(".")) return [name];
  const { hostname } = process.getBuiltinModule("node:os");
  let domains = [hostname().replace(/^[^.]*\.?/, "")];
  let ndots = 1;
  for (const line of resolvConf.split("\n")) {
    const [keyword, ...values] = line.trim().split(/\s+/);
    if (keyword === "search" || keyword === "domain") domains = values;
    const option = keyword === "options" ? /\bndots:(\d+)/.exec(line) : null;
    if (option !== null) ndots = Math.min(Number(option[1]), MAX_NDOTS);
  }
  const qualified = domains
    .filter((domain) => domain !== "" && domain !== ".")
    .map((domain) => `${name}.${domain}`);
  return name.split(".").length > ndots ? [name, ...qualified] : [...qualified, name];
}
