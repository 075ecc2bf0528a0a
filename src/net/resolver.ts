// Resolves every name, in the way of Go's own resolver: from /etc/hosts and from DNS, in the order
// of /etc/nsswitch.conf, and with the servers, search list and timeouts that /etc/resolv.conf has
// at that moment.
//
// Node's `lookup` calls getaddrinfo on libuv's pool instead. There it competes with disk writes,
// cannot be canceled, and delays the exit of the process. It is used only where Go also turns to
// the system: on other platforms than Linux, and for names that only a plugin knows.

import { readFileSync } from "node:fs";
import { isIP, isIPv4 } from "node:net";
import { KeyedMap, KeyedSet } from "../base/keyed-map.ts";
import type { DnsRecords, SrvRecord } from "./dns-message.ts";
import {
  DnsError,
  MALFORMED,
  type NameServerAddress,
  NO_SUCH_HOST,
  type QueryOptions,
  queryServers,
} from "./dns-query.ts";
import {
  canonicalIp,
  hostsEntries,
  hostsName,
  isDomainName,
  type NameSource,
  parseNameSources,
  parseResolvConf,
  type ResolvConf,
  searchCandidates,
  withoutRoot,
} from "./resolver-files.ts";
import { isTransient, WatchedFiles } from "./watched-files.ts";

const DNS_PORT = 53;
const INVALID_NAMES = "DNS response contained records which contain invalid names";
/** How long `lookupHostOrStale` waits. It leaves time to connect within a probe's one second. */
const STALE_AFTER_MS = 250;
/**
 * Each lookup holds up to two sockets.
 * @atLeast 64 A member looks up all its peers, and the names in their certificates, concurrently.
 */
const MAX_PENDING_LOOKUPS = 256;
/** The number of hosts whose last addresses are kept. A member dials far fewer. */
const MAX_REMEMBERED_HOSTS = 1000;

interface Settings {
  readonly conf: ResolvConf;
  readonly sources: readonly NameSource[];
  /** The hosts file, in lowercase. */
  readonly hosts: string;
}

type SearchOptions = ResolvConf & QueryOptions;

interface ResolverOptions {
  /** Where the three files are. Default: /etc. */
  readonly directory?: string;
  /** The port of all name servers. Default: 53. */
  readonly port?: number;
  /** The host name or address of a server that replaces those in resolv.conf. */
  readonly nameServer?: string;
}

interface PendingLookup {
  readonly settings: Settings;
  readonly controller: AbortController;
  readonly result: Promise<unknown>;
  callerCount: number;
}

/**
 * Each lookup rejects with a `DnsError`, or with the reason of its `signal`. It never returns an
 * empty list.
 */
export class NameResolver {
  readonly #settings: WatchedFiles<Settings>;
  readonly #pending = new KeyedMap<string, PendingLookup>();
  /**
   * The last result for each host that has been dialed, unless its last lookup failed. It is empty
   * until a lookup has finished.
   */
  readonly #lastAddresses = new KeyedMap<string, readonly string[]>();
  readonly #port: number;
  readonly #nameServer: string | undefined;
  #queryCount = 0;

  constructor({ directory = "/etc", port = DNS_PORT, nameServer }: ResolverOptions = {}) {
    this.#port = port;
    this.#nameServer = nameServer;
    const paths = ["resolv.conf", "nsswitch.conf", "hosts"].map((name) => `${directory}/${name}`);
    let last: Settings | undefined;
    const read = (): Settings => (last = settingsOf(paths.map(readSystemFile), last));
    this.#settings = new WatchedFiles(paths, read, /* onError */ () => {});
  }

  /** Returns all addresses of a host in canonical form, IPv4 first. */
  async lookupHost(host: string, signal?: AbortSignal): Promise<readonly string[]> {
    if (isIP(host) !== 0) return [canonicalIp(host)];
    const name = hostsName(host.toLowerCase());
    // Some versions of Node would pass the part before a NUL to the C library.
    if (name === "" || name.includes("\0")) throw new DnsError(host, NO_SUCH_HOST);
    const found = await this.#share(`host ${host}`, signal, (settings, options) =>
      firstResult(host, settings.sources, {
        files: async () =>
          hostsEntries(settings.hosts, withoutRoot(name))
            .filter(({ names }) => names.includes(name))
            .map(({ address }) => address),
        dns: () => searchAddresses(host, options),
        plugins: () => lookupInLibc(host),
      }),
    );
    const addresses = [...new KeyedSet(found.map(canonicalIp))];
    return [...addresses.filter(isIPv4), ...addresses.filter((address) => !isIPv4(address))];
  }

  /**
   * Like `lookupHost`, but returns the host's previous addresses if the lookup is slow
   * (serve-stale, RFC 8767). If the first name server is down, every lookup takes longer than a
   * probe of a peer may.
   */
  lookupHostOrStale(host: string, signal?: AbortSignal): Promise<readonly string[]> {
    const stale = this.#lastAddresses.get(host) ?? [];
    if (this.#lastAddresses.size >= MAX_REMEMBERED_HOSTS) this.#lastAddresses.clear();
    this.#lastAddresses.set(host, stale);
    const lookup = this.lookupHost(host, signal);
    lookup.then(
      (addresses) => this.#lastAddresses.set(host, addresses),
      (error) => error instanceof DnsError && this.#lastAddresses.delete(host),
    );
    if (stale.length === 0) return lookup;
    return new Promise((resolve, reject) => {
      const timer = setTimeout(resolve, STALE_AFTER_MS, stale);
      lookup.then(resolve, reject).finally(() => clearTimeout(timer));
    });
  }

  /** Reports whether `host` has been dialed, but its lookup is still pending or was abandoned. */
  isUnanswered(host: string): boolean {
    return this.#lastAddresses.get(host)?.length === 0;
  }

  /** Returns all names of an IP address, in lowercase and without a final dot. */
  async lookupNames(address: string, signal?: AbortSignal): Promise<readonly string[]> {
    const wanted = canonicalIp(address);
    const reverse = `${reverseName(wanted)}.`;
    const names = await this.#share(`names ${wanted}`, signal, (settings, options) =>
      firstResult(address, settings.sources, {
        // An IPv6 address has many spellings.
        files: async (failure) =>
          failure.reason !== NO_SUCH_HOST
            ? failure
            : hostsEntries(settings.hosts, isIPv4(wanted) ? wanted : ":")
                .filter((entry) => entry.address === wanted)
                .flatMap((entry) => entry.names),
        dns: () => searchRecords(reverse, "PTR", { ...options, subject: address }),
        plugins: async () => [],
      }),
    );
    const valid = names.filter(isDomainName);
    if (valid.length === 0) throw new DnsError(address, INVALID_NAMES);
    return valid.map((name) => withoutRoot(name).toLowerCase());
  }

  /** Returns the SRV records of a name, ordered by priority. Each target ends with a dot. */
  async lookupSrv(name: string): Promise<SrvRecord[]> {
    const records = await this.#share(`srv ${name}`, undefined, (_, options) =>
      searchRecords(name, "SRV", options),
    );
    if (records instanceof DnsError) throw records;
    if (!records.every((record) => isDomainName(record.name)))
      throw new DnsError(name, INVALID_NAMES);
    return records.toSorted((a, b) => a.priority - b.priority);
  }

  /**
   * Concurrent callers share a lookup (single flight), so that redialing a peer does not pile up
   * queries while the name server is down. It is canceled once all their signals have aborted.
   */
  #share<Result>(
    key: string,
    signal: AbortSignal | undefined,
    run: (settings: Settings, options: SearchOptions) => Promise<Result>,
  ): Promise<Result> {
    signal?.throwIfAborted();
    const settings = this.#settings.current();
    let lookup = this.#pending.get(key);
    // A lookup from before the files changed may be waiting for a name server that is gone.
    if (lookup?.settings !== settings || lookup.controller.signal.aborted) {
      if (this.#pending.size >= MAX_PENDING_LOOKUPS)
        throw new DnsError(key.replace(/^\S+ /, ""), "too many pending lookups");
      const controller = new AbortController();
      const result = this.#searchOptions(settings.conf, controller.signal)
        .then((options) => run(settings, options))
        .finally(() => {
          if (this.#pending.get(key)?.controller === controller) this.#pending.delete(key);
        });
      lookup = { settings, controller, result, callerCount: 0 };
      this.#pending.set(key, lookup);
    }
    return join(lookup, signal) as Promise<Result>;
  }

  async #searchOptions(conf: ResolvConf, signal: AbortSignal): Promise<SearchOptions> {
    const hosts =
      this.#nameServer === undefined
        ? conf.servers
        : await systemResolver().lookupHost(this.#nameServer, signal);
    const port = this.#port;
    const servers = hosts.map((host) => ({ host, port, text: joinHostPort(host, port) }));
    const nextServers = (): NameServerAddress[] => {
      const first = conf.rotates ? this.#queryCount++ % servers.length : 0;
      return [...servers.slice(first), ...servers.slice(0, first)];
    };
    return { ...conf, nextServers, signal };
  }
}

function join(lookup: PendingLookup, signal: AbortSignal | undefined): Promise<unknown> {
  lookup.callerCount++;
  return new Promise((resolve, reject) => {
    const leave = (): void => {
      reject(signal!.reason);
      if (--lookup.callerCount === 0) lookup.controller.abort();
    };
    signal?.addEventListener("abort", leave);
    lookup.result.then(resolve, reject).finally(() => signal?.removeEventListener("abort", leave));
  });
}

/** A missing file counts as empty. @throws Error if the process is out of file descriptors */
function readSystemFile(path: string): string {
  try {
    return readFileSync(path, "utf8");
  } catch (error) {
    if (isTransient(error)) throw error;
    return "";
  }
}

function settingsOf([resolvConf, nsswitch, hosts]: readonly string[], last?: Settings): Settings {
  const conf = last?.conf.isFinal
    ? last.conf
    : parseResolvConf(resolvConf!, process.getBuiltinModule("node:os").hostname());
  // Other systems have their own configuration, of which only macOS keeps a copy in resolv.conf.
  const elsewhere: NameSource[] = resolvConf === "" ? ["plugins"] : ["files", "plugins", "dns"];
  const sources = process.platform === "linux" ? parseNameSources(nsswitch!) : elsewhere;
  return { conf, sources, hosts: hosts!.toLowerCase() };
}

/** Returns what the first source with a result has found. @throws DnsError (rejects) */
async function firstResult(
  name: string,
  sources: readonly NameSource[],
  lookups: Readonly<Record<NameSource, (failureSoFar: DnsError) => Promise<string[] | DnsError>>>,
): Promise<string[]> {
  let failure = new DnsError(name, NO_SUCH_HOST);
  for (const source of sources) {
    // The C library would wait for the same name servers again.
    if (source === "plugins" && failure.isTimeout) break;
    const result = await lookups[source](failure);
    if (result instanceof DnsError) failure = result;
    else if (result.length > 0) return result;
  }
  throw failure;
}

/** Queries each name of the search list, until one has an IPv4 or IPv6 address. */
async function searchAddresses(host: string, options: SearchOptions): Promise<string[] | DnsError> {
  // Go's HTTP client converts such a name to Punycode, and so do we for every caller.
  const isInternational = /[^\0-\x7f]/.test(host);
  const name = isInternational ? process.getBuiltinModule("node:url").domainToASCII(host) : host;
  const failures: DnsError[] = [];
  for (const candidate of searchCandidates(name, options)) {
    const ipv4 = queryServers(candidate, "A", options);
    if (options.isSequential) await ipv4;
    const results = await Promise.all([ipv4, queryServers(candidate, "AAAA", options)]);
    const addresses = results.flatMap((result) =>
      result instanceof DnsError ? [] : result.records,
    );
    if (addresses.length > 0) return addresses;
    for (const result of results) {
      // Go reports a malformed answer or the name as it was given, or else the first failure.
      if (!(result instanceof DnsError))
        failures.unshift(new DnsError(host, MALFORMED, result.server));
      else if (candidate === `${name}.`) failures.unshift(result);
      else failures.push(result);
    }
  }
  return failureToReport(host, failures);
}

/** Queries each name of the search list, until one has records. `subject` is for errors. */
async function searchRecords<Type extends keyof DnsRecords>(
  name: string,
  type: Type,
  options: SearchOptions & { readonly subject?: string },
): Promise<DnsRecords[Type][] | DnsError> {
  const failures: DnsError[] = [];
  for (const candidate of searchCandidates(name, options)) {
    const result = await queryServers(candidate, type, options);
    if (result instanceof DnsError) failures.unshift(result);
    else if (!result.isMalformed) return result.records;
    else return new DnsError(options.subject ?? name, MALFORMED, result.server);
  }
  return failureToReport(name, failures);
}

/**
 * Go would report the first of `failures`. That can be "no such host" although another query got no
 * answer and the name may exist, so we put timeouts first and missing names last.
 */
function failureToReport(name: string, failures: readonly DnsError[]): DnsError {
  const failure =
    failures.find(({ isTimeout }) => isTimeout) ??
    failures.find(({ reason }) => reason !== NO_SUCH_HOST) ??
    failures[0];
  return new DnsError(name, failure?.reason ?? NO_SUCH_HOST, failure?.server);
}

async function lookupInLibc(host: string): Promise<string[]> {
  const { lookup } = process.getBuiltinModule("node:dns").promises;
  const found = await lookup(host, { all: true }).catch(() => []);
  return found.map(({ address }) => address);
}

/** Returns the name of an address's PTR records (RFC 1035, 3.5 and RFC 3596, 2.5). */
function reverseName(address: string): string {
  if (isIPv4(address)) return `${address.split(".").reverse().join(".")}.in-addr.arpa`;
  const [head = "", tail = ""] = canonicalIp(address.replace(/%.*/, ""))
    .split("::")
    .map((half) => half.replace(/([^:]+):?/g, (_, word: string) => word.padStart(4, "0")));
  return `${[...(head.padEnd(32 - tail.length, "0") + tail)].reverse().join(".")}.ip6.arpa`;
}

/** Returns `host:port`, with brackets around an IPv6 address. */
export function joinHostPort(host: string, port: number | string): string {
  return `${host.includes(":") ? `[${host}]` : host}:${port}`;
}

let resolver: NameResolver | undefined;

/** Returns the resolver for this host's files. They are read on first use. */
export function systemResolver(): NameResolver {
  resolver ??= new NameResolver();
  return resolver;
}

/** See `NameResolver`. */
export async function lookupHost(host: string): Promise<readonly string[]> {
  return isIP(host) === 0 ? systemResolver().lookupHost(host) : [canonicalIp(host)];
}

/** See `NameResolver`. */
export async function lookupSrv(name: string): Promise<SrvRecord[]> {
  return systemResolver().lookupSrv(name);
}
