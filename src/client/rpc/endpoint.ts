// Endpoint parsing. An endpoint has the form `host:port`, `http://host:port`, `https://…`,
// `unix://path` or `unixs://path`. As in etcd's clients, a malformed endpoint is not rejected
// here. Instead, connecting to it fails.

import type { Address } from "../../net/grpc/client.ts";
import type { ClientTls } from "../../net/grpc/client-tls.ts";

export interface Endpoint {
  /** The endpoint as the user wrote it. */
  readonly text: string;
  readonly address: Address;
  readonly authority: string;
  /** "configured": use TLS if the client has a TLS configuration. */
  readonly tls: "never" | "always" | "configured";
}

const tlsModeByScheme: Readonly<Record<string, Endpoint["tls"]>> = {
  http: "never",
  https: "always",
  unix: "configured",
  unixs: "always",
};

const MAX_PORT = 65535;

function tcpAddress(authority: string): Address {
  const match = /^(?:\[([^\]]*)\]|([^:[\]]*)):(\d+)$/.exec(authority);
  if (match === null) {
    return { kind: "bad", reason: `dial tcp: address ${authority}: missing port in address` };
  }
  const port = Number(match[3]);
  // A URL escapes the "%" before the zone of a link-local address.
  const host = match[1]?.replace("%25", "%") ?? match[2]!;
  if (port > MAX_PORT) {
    return { kind: "bad", reason: `dial tcp: address ${match[3]}: invalid port` };
  }
  // An endpoint without a host means localhost, as in other clients.
  return { kind: "tcp", host: host || "localhost", port };
}

export function parseEndpoint(text: string): Endpoint {
  // Endpoint lists often have a space after each comma.
  const target = text.trim();
  const match = /^(https?|unixs?):(?:\/\/)?(.*)$/s.exec(target);
  // Without "//", a target such as `http:2379` is a host name and a port.
  if (match === null || (!target.includes("://") && target.startsWith("http"))) {
    return { text, address: tcpAddress(target), authority: target, tls: "configured" };
  }
  const scheme = match[1]!;
  const rest = match[2]!;
  const tls = tlsModeByScheme[scheme]!;
  if (scheme.startsWith("unix")) {
    return { text, address: { kind: "unix", path: rest }, authority: "localhost", tls };
  }
  const authority = rest.split(/[/?#]/, 1)[0]!.replace(/^[^@]*@/, "");
  return { text, address: tcpAddress(authority), authority, tls };
}

/** Reports whether the connection to `endpoint` is encrypted, given these TLS options. */
export function usesTls(endpoint: string, tls: ClientTls | undefined): boolean {
  const mode = parseEndpoint(endpoint).tls;
  return mode === "always" || (mode === "configured" && tls !== undefined);
}

/**
 * Reports whether a password or token may be sent to a URL that a member advertises. If all the
 * endpoints that the user `configured` use TLS, the member must not be able to turn it off.
 */
export function mayCarryCredentials(
  url: string,
  configured: readonly string[],
  tls: ClientTls | undefined,
): boolean {
  return usesTls(url, tls) || !configured.every((endpoint) => usesTls(endpoint, tls));
}
