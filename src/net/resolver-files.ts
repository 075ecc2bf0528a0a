// Parses the files that configure name resolution, with the defaults and limits of Go's resolver.

import { isIP, isIPv6 } from "node:net";

/** @fixed resolv.conf(5) sets this limit. */
const MAX_NAME_SERVERS = 3;
/** @fixed resolv.conf(5) sets this limit. */
const MAX_NDOTS = 15;
/** @fixed Keeps a timeout in seconds within the range of a timer. */
const MAX_OPTION_VALUE = 9999;

export interface ResolvConf {
  /** IP addresses, in the order in which they are tried. */
  readonly servers: readonly string[];
  /** Without a final dot. */
  readonly searchDomains: readonly string[];
  /** A name with at least this many dots is tried as it is, before the search domains. */
  readonly ndots: number;
  /** For one query to one server, over one transport. */
  readonly timeoutMs: number;
  /** How often each server is tried. */
  readonly attempts: number;
  /** If true, each query begins with the next server. */
  readonly rotates: boolean;
  /** If true, the queries for IPv4 and IPv6 are not sent concurrently. */
  readonly isSequential: boolean;
  readonly usesTcpOnly: boolean;
  /** If true, later changes to the file are ignored. */
  readonly isFinal: boolean;
}

/**
 * Without a search list, the domain of `ownHostname` is searched. Only a whole line can be a
 * comment, and it is ignored like any line with an unknown keyword.
 */
export function parseResolvConf(text: string, ownHostname: string): ResolvConf {
  const servers: string[] = [];
  let domains: string[] = [];
  let options: string[] = [];
  for (const [keyword, ...values] of text.split("\n").map(fieldsOf)) {
    const [first = ""] = values;
    if (keyword === "nameserver" && isAddress(first)) servers.push(first);
    else if (keyword === "domain" && first !== "") domains = [first];
    else if (keyword === "search") domains = values.filter((domain) => domain !== ".");
    else if (keyword === "options") options = options.concat(values);
  }
  if (domains.length === 0) domains = /\.(.+)/.exec(ownHostname)?.slice(1) ?? [];
  const hasOption = (...names: string[]): boolean => names.some((name) => options.includes(name));
  const option = (name: string, standard: number): number => {
    const value = options.findLast((item) => item.startsWith(`${name}:`))?.slice(name.length + 1);
    return value === undefined ? standard : Math.min(+/^\d*/.exec(value)![0], MAX_OPTION_VALUE);
  };
  return {
    servers: servers.length > 0 ? servers.slice(0, MAX_NAME_SERVERS) : ["127.0.0.1", "::1"],
    searchDomains: domains.map(withoutRoot),
    ndots: Math.min(option("ndots", 1), MAX_NDOTS),
    timeoutMs: 1000 * Math.max(1, option("timeout", 5)),
    attempts: Math.max(1, option("attempts", 2)),
    rotates: hasOption("rotate"),
    isSequential: hasOption("single-request", "single-request-reopen"),
    usesTcpOnly: hasOption("use-vc", "usevc", "tcp"),
    isFinal: hasOption("no-reload"),
  };
}

/** `isIP` rejects some names of interfaces, such as "br_lan". */
function isAddress(text: string): boolean {
  return isIP(text) !== 0 || isIPv6(text.replace(/%.+/, ""));
}

/** Returns the names to query for `name`, in order and with a final dot. */
export function searchCandidates(name: string, { searchDomains, ndots }: ResolvConf): string[] {
  if (!isDomainName(name)) return [];
  const bare = `${withoutRoot(name)}.`;
  const qualified = name === bare ? [] : searchDomains.map((domain) => `${bare}${domain}.`);
  const all = name.split(".").length > ndots ? [bare, ...qualified] : [...qualified, bare];
  // RFC 7686 forbids queries for the names of Tor's services.
  return all.filter((candidate) => fitsInQuery(candidate) && !/\.onion\.$/i.test(candidate));
}

/** Checks the lengths of RFC 1035, section 2.3.4. `name` ends with a dot. */
function fitsInQuery(name: string): boolean {
  return (
    name === "." || /^(?=.{0,254}$)([^.]{1,63}\.)+$/.test(Buffer.from(name).toString("latin1"))
  );
}

/** Accepts host names, and the underscores of service names. A name of only digits is no name. */
export function isDomainName(name: string): boolean {
  const hasValidLabels = /^[\w.-]+$/.test(name) && !/(^|\.)-|-(\.|$)/.test(name);
  return (
    name === "." || (hasValidLabels && /[^\d.]/.test(name) && fitsInQuery(`${withoutRoot(name)}.`))
  );
}

/** "plugins" stands for all sources that only the C library can use, such as mDNS or LDAP. */
export type NameSource = "files" | "dns" | "plugins";

/** Returns the sources in nsswitch.conf, in order. As in Go, a plugin implies DNS. */
export function parseNameSources(text: string): NameSource[] {
  const lines = text.split("\n").map((line) => line.replace(/#.*/s, "").trim());
  const isValid = lines.every((line) => line === "" || line.includes(":"));
  const hostsLines = lines.flatMap((line) => /^hosts\s*:(.*)/.exec(line)?.[1] ?? []);
  const named = fieldsOf(hostsLines.join(" ").replace(/\[[^\]]*\]/g, " "));
  const listed = isValid && named.length > 0 ? named : ["files", "dns"];
  const isBuiltIn = (source: string): source is NameSource =>
    source === "files" || source === "dns";
  const ordered = listed.flatMap((source): NameSource[] => {
    if (isBuiltIn(source)) return [source];
    return listed.includes("dns") ? [] : ["dns"];
  });
  const unique = ordered.filter((source, at) => ordered.indexOf(source) === at);
  return listed.every(isBuiltIn) ? unique : [...unique, "plugins"];
}

export interface HostsEntry {
  readonly address: string;
  /** In lowercase, and in the form of `hostsName`. */
  readonly names: readonly string[];
}

/**
 * Returns the entries whose line contains `part`, which must be in lowercase. The file can have
 * 100,000 lines if it serves as a blocklist, so the other lines are not parsed.
 */
export function hostsEntries(lowercaseText: string, part: string): HostsEntry[] {
  const entries: HostsEntry[] = [];
  for (let at = lowercaseText.indexOf(part); at >= 0 && at < lowercaseText.length; ) {
    const end = lowercaseText.indexOf("\n", at);
    const start = lowercaseText.lastIndexOf("\n", at - 1) + 1;
    const line = lowercaseText.slice(start, end < 0 ? undefined : end);
    const [address = "", ...names] = fieldsOf(line.replace(/#.*/s, ""));
    if (isIP(address)) entries.push({ address: canonicalIp(address), names: names.map(hostsName) });
    at = end < 0 ? -1 : lowercaseText.indexOf(part, end + 1);
  }
  return entries;
}

/** The final dot makes no difference in the hosts file, except after a single label. */
export function hostsName(name: string): string {
  return name.includes(".") ? `${withoutRoot(name)}.` : name;
}

function fieldsOf(line: string): string[] {
  return line.match(/\S+/g) ?? [];
}

export function withoutRoot(name: string): string {
  return name.replace(/\.$/, "");
}

/**
 * Formats an IPv6 address as specified in RFC 5952, and an IPv4-mapped address as plain IPv4, like
 * Go's `IP.String`. Other text is returned unchanged.
 */
export function canonicalIp(host: string): string {
  if (!isIPv6(host) || host.includes("%")) return host;
  const short = new URL(`http://[${host}]`).hostname.slice(1, -1);
  const mapped = /^::ffff:(\w+):(\w+)$/.exec(short);
  if (mapped === null) return short;
  const words = mapped.slice(1).map((word) => Number.parseInt(word, 16));
  return words.flatMap((word) => [word >> 8, word & 0xff]).join(".");
}
