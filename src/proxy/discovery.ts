// Decides which of the endpoints in DNS SRV records a proxy uses. DNS responses can be forged, so
// only TLS endpoints are accepted by default, and the gateway can also verify their certificates.
// (The gRPC proxy verifies them anyway, on every connection.)

import { once } from "node:events";
import type { Logger } from "../base/log.ts";
import { connectSocket } from "../net/connect.ts";
import { type ClientTls, cachedSecureContext, dialOptions } from "../net/grpc/client-tls.ts";
import { discoverEndpoints, type SrvEndpoint } from "../net/srv-endpoints.ts";
import { readTlsFile } from "../net/tls/read-tls-file.ts";

/** How long an endpoint may take to complete the TLS handshake. etcd's dial timeout is the same. */
const HANDSHAKE_TIMEOUT_MS = 5000;

interface DiscoveryOptions {
  readonly domain: string;
  /** The suffix of the SRV service name, or "". */
  readonly serviceName: string;
  /** If true, every endpoint is accepted without a check. */
  readonly isInsecure: boolean;
  /** The CA bundle that must have signed the endpoints' certificates. "" skips the verification. */
  readonly trustedCaFile: string;
}

/**
 * Returns the acceptable endpoints, which may be none, and logs why the others were rejected.
 * @throws Error (rejects) if the domain has no SRV records, or the CA bundle is unusable
 */
export async function discoverTrustedEndpoints(
  { domain, serviceName, isInsecure, trustedCaFile }: DiscoveryOptions,
  log: Logger,
): Promise<SrvEndpoint[]> {
  const found = await discoverEndpoints(domain, serviceName);
  const fieldsOf = (endpoints: readonly SrvEndpoint[]) => ({
    "srv-server": domain,
    endpoints: endpoints.map(({ url }) => url),
  });
  log.info("discovered cluster from SRV", fieldsOf(found));
  if (isInsecure) return found;
  const trust = trustedCaFile === "" ? undefined : { ca: readTlsFile(trustedCaFile) };
  // An unusable bundle is an error of the command, not of each endpoint.
  if (trust !== undefined) cachedSecureContext(trust);
  const problems = await Promise.all(
    found.map(async ({ url }) => {
      if (!url.startsWith("https:")) return `"${url}" is insecure`;
      if (trust === undefined) return undefined;
      const describe = (error: Error): string => `"${url}" failed to dial (${error.message})`;
      return verifyCertificate(url, domain, trust).catch(describe);
    }),
  );
  const trusted = found.filter((_, at) => problems[at] === undefined);
  if (trusted.length < found.length) {
    const error = problems.filter((problem) => problem !== undefined).join(",");
    log.warn("failed to validate discovered endpoints", { ...fieldsOf(trusted), error });
  } else log.info("using validated discovered SRV endpoints", fieldsOf(trusted));
  return trusted;
}

/**
 * Completes a TLS handshake. As between peers, the certificate may name either the host or the
 * discovery domain.
 *
 * @throws Error (rejects) if the endpoint is unreachable or its certificate is not trusted
 */
async function verifyCertificate(url: string, domain: string, trust: ClientTls): Promise<void> {
  // `URL` omits the default port.
  const { hostname, port } = new URL(url);
  const tls = () => dialOptions(trust, hostname, [domain]);
  const socket = connectSocket({ host: hostname, port: Number(port || 443) }, { tls });
  const timer = setTimeout(() => socket.destroy(new Error("i/o timeout")), HANDSHAKE_TIMEOUT_MS);
  try {
    await once(socket, "secureConnect");
  } finally {
    clearTimeout(timer);
    socket.destroy();
  }
}
