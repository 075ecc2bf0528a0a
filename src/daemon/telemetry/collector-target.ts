// Parses --distributed-tracing-address. etcd hands it to gRPC, so it is a target as described in
// gRPC's doc/naming.md, and not an endpoint as etcd's clients know it.

import { isIPv6 } from "node:net";
import { type Endpoint, parseEndpoint } from "../../client/rpc/endpoint.ts";

export interface CollectorTarget {
  readonly endpoint: Endpoint;
  /** The server in `dns://SERVER/host:port`, which replaces those in resolv.conf. */
  readonly nameServer?: { readonly host: string; readonly port: number };
}

const GRPC_PORT = 443;
const DNS_PORT = 53;

/** Never throws, because etcd starts with any address. Connections to an invalid one fail. */
export function parseCollectorTarget(text: string): CollectorTarget {
  const match = /^(dns|passthrough|unix|unix-abstract):(?:\/\/([^/]*))?(.*)$/is.exec(text);
  const [, rawScheme = "dns", authority = "", path = text] = match ?? [];
  const scheme = rawScheme.toLowerCase();
  if (scheme.startsWith("unix")) {
    const name = (scheme === "unix" ? "" : "@") + authority + path;
    // Go writes "@" for the zero byte that begins the name of an abstract socket.
    return { endpoint: parseEndpoint(`unix://${name.replace(/^@/, "\0")}`) };
  }
  const endpoint = parseEndpoint(withPort(path.replace(/^\//, ""), GRPC_PORT));
  if (scheme !== "dns" || authority === "") return { endpoint };
  const { address } = parseEndpoint(withPort(authority, DNS_PORT));
  if (address.kind === "tcp" && address.port > 0 && path.length > 1)
    return { endpoint, nameServer: address };
  const reason = `invalid target "${text}": write dns:///HOST:PORT, or dns://NAME_SERVER/HOST:PORT`;
  return { endpoint: { ...endpoint, address: { kind: "bad", reason } } };
}

function withPort(address: string, port: number): string {
  if (isIPv6(address)) return `[${address}]:${port}`;
  return /^(\[.*\]|[^:]+)$/.test(address) ? `${address}:${port}` : address;
}
