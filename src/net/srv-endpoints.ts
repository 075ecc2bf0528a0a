// DNS SRV discovery of client endpoints (`--discovery-srv`), for etcdctl and the proxies.

import { lookupSrv } from "./resolver.ts";

/** Returns the URLs in the SRV records of `name`, or an error message if the lookup fails. */
async function queryService(name: string, scheme: string): Promise<string[] | string> {
  try {
    const records = await lookupSrv(name);
    return records.map(({ name: host, port }) => `${scheme}://${host.replace(/\.$/, "")}:${port}`);
  } catch (error) {
    return (error as Error).message;
  }
}

/**
 * Returns the client URLs in the SRV records of `domain`, https first.
 *
 * @throws Error if neither the https nor the http service has records
 */
export async function discoverEndpoints(domain: string, serviceName: string): Promise<string[]> {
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
