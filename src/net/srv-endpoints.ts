// DNS SRV discovery of client endpoints (`--discovery-srv`), for etcdctl and the proxies.

import { lookupSrv } from "./resolver.ts";

/** A client URL, with the priority and weight of its SRV record (RFC 2782). */
export interface SrvEndpoint {
  readonly url: string;
  /** Endpoints with a lower number are preferred. */
  readonly priority: number;
  /** The relative share of connections among endpoints of the same priority. */
  readonly weight: number;
}

/** Returns the endpoints in the SRV records of `name`, or an error message if the lookup fails. */
async function queryService(name: string, scheme: string): Promise<SrvEndpoint[] | string> {
  try {
    return (await lookupSrv(name)).map(({ name: host, port, priority, weight }) => ({
      // The final dot stays, because it keeps the host from going through the search list.
      url: `${scheme}://${host}:${port}`,
      priority,
      weight,
    }));
  } catch (error) {
    return (error as Error).message;
  }
}

/**
 * Returns the endpoints in the SRV records of `domain`, https first.
 *
 * @throws Error if neither the https nor the http service has records
 */
export async function discoverEndpoints(
  domain: string,
  serviceName: string,
): Promise<SrvEndpoint[]> {
  const suffix = serviceName === "" ? "" : `-${serviceName}`;
  const secure = await queryService(`_etcd-client-ssl${suffix}._tcp.${domain}`, "https");
  const plaintext = await queryService(`_etcd-client${suffix}._tcp.${domain}`, "http");
  if (typeof secure === "string" && typeof plaintext === "string") {
    throw new Error(`dns lookup errors: ${secure} and ${plaintext}`);
  }
  return [
    ...(typeof secure === "string" ? [] : secure),
    ...(typeof plaintext === "string" ? [] : plaintext),
  ];
}
