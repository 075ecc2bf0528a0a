// DNS discovery: finds the members of a new cluster in the SRV records
// `_etcd-server-ssl._tcp.<domain>` (https) and `_etcd-server._tcp.<domain>` (http). The record that
// points to this host is given this member's name, and the other records are named 0, 1 and so on.

import { pushAll } from "../../base/lists.ts";
import type { Logger } from "../../base/log.ts";
import type { EtcdUrl } from "../../base/urls.ts";
import { quote } from "../../cli/go-text.ts";
import type { EtcdConfig } from "../../config/flags.ts";
import { urlTexts } from "../../config/urls.ts";
import { joinHostPort, lookupHost, lookupSrv } from "../../net/resolver.ts";

interface SrvRecord {
  readonly name: string;
  readonly port: number;
}

/** The two DNS queries that discovery needs. Tests pass a fake. */
export interface DnsResolver {
  /** Resolves to the SRV records. Rejects if there are none. */
  srv(name: string): Promise<readonly SrvRecord[]>;
  /** Resolves to a host's addresses. Rejects if there are none. */
  addresses(host: string): Promise<readonly string[]>;
}

const nodeDns: DnsResolver = { srv: lookupSrv, addresses: lookupHost };

type Settings = Pick<
  EtcdConfig,
  "name" | "discoverySrv" | "discoverySrvName" | "advertisePeerUrls"
>;

/** Resolves to the cluster in `--initial-cluster` format. Rejects if this member is not in it. */
export async function clusterFromDns(
  config: Settings,
  log: Logger,
  dns: DnsResolver = nodeDns,
): Promise<string> {
  const found: string[] = [];
  const errors: string[] = [];
  for (const [scheme, service] of [
    ["https", "etcd-server-ssl"],
    ["http", "etcd-server"],
  ] as const) {
    const suffix = config.discoverySrvName === "" ? "" : `-${config.discoverySrvName}`;
    const result = await lookupService(config, scheme, service + suffix, dns);
    if (result instanceof Error) errors.push(result.message);
    else pushAll(found, result);
    log.info(`get cluster for ${service} SRV`, {
      "service-scheme": scheme,
      "service-name": service + suffix,
      "server-name": config.name,
      "discovery-srv": config.discoverySrv,
      "advertise-peer-urls": urlTexts(config.advertisePeerUrls),
      "found-cluster": result instanceof Error ? [] : result,
      ...(result instanceof Error ? { error: result.message } : {}),
    });
  }
  const error = errors.join("\n");
  if (errors.length > 0) log.warn("failed to resolve during SRV discovery", { error });
  if (found.length === 0) throw new Error(error);
  for (const node of found) log.info("got bootstrap from DNS for etcd-server", { node });
  if (!found.some((node) => node.startsWith(`${config.name}=`))) {
    throw new Error(`cannot find local etcd member ${quote(config.name)} in SRV records`);
  }
  return found.join(",");
}

/** Returns the `name=url` pairs of one service, or an Error when it has no records. */
async function lookupService(
  config: Settings,
  scheme: "http" | "https",
  service: string,
  dns: DnsResolver,
): Promise<string[] | Error> {
  try {
    const localAddresses = await resolveLocalAddresses(config.advertisePeerUrls, dns);
    const pairs: string[] = [];
    let failure: Error | undefined;
    let nextName = 0;
    for (const record of await dns.srv(`_${service}._tcp.${config.discoverySrv}`)) {
      const host = record.name.replace(/\.$/, "");
      try {
        const localUrl = (await dns.addresses(record.name))
          .map((address) => localAddresses.get(joinHostPort(address, record.port)))
          .find((url) => url !== undefined);
        const url = `${scheme}://${joinHostPort(host, record.port)}`;
        if (localUrl !== undefined && localUrl.scheme !== scheme) {
          failure = new Error(
            `bootstrap at ${url} from DNS for ${service} has scheme mismatch with expected ` +
              `peer ${localUrl.text}`,
          );
        } else {
          pairs.push(`${localUrl === undefined ? nextName++ : config.name}=${url}`);
        }
      } catch (error) {
        failure = error as Error;
      }
    }
    if (pairs.length > 0 || failure === undefined) return pairs;
    throw failure;
  } catch (error) {
    const reason = (error as Error).message;
    return new Error(`error querying DNS SRV records for _${service} ${reason}`);
  }
}

/** Resolves this member's peer URLs. Returns a map from each `address:port` to its URL. */
async function resolveLocalAddresses(
  urls: readonly EtcdUrl[],
  dns: DnsResolver,
): Promise<Map<string, EtcdUrl>> {
  const localAddresses = new Map<string, EtcdUrl>();
  for (const url of urls) {
    for (const address of await dns.addresses(url.hostname)) {
      localAddresses.set(joinHostPort(address, url.port), url);
    }
  }
  return localAddresses;
}
