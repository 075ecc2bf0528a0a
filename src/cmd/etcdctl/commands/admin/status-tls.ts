// Explains why a TLS connection to an endpoint failed, naming the certificate concerned.
//
// A failed handshake does not reveal the server's certificate, so a second handshake is made
// without verification. It sends no client certificate and no request.

import type { X509Certificate } from "node:crypto";
import type { TLSSocket } from "node:tls";
import { parseEndpoint } from "../../../../client/rpc/endpoint.ts";
import { connectSocket } from "../../../../net/connect.ts";
import { peerChain } from "../../../../net/tls/chains.ts";
import { readCertificates } from "../../../../net/tls/pem-files.ts";

const HANDSHAKE_TIMEOUT_MS = 2000;

/** The values of --cacert and --cert. Each is "" if its flag is not set. */
interface TlsFiles {
  readonly caFile: string;
  readonly certFile: string;
}

export interface FailureExplanation {
  /** A short lowercase phrase, like the summary of a `Problem` in a health report. */
  readonly summary: string;
  readonly advice: string;
}

/** Returns undefined if there is no evidence that TLS is the cause of `error`. */
export async function explainTlsFailure(
  endpoint: string,
  error: string,
  { caFile, certFile }: TlsFiles,
): Promise<FailureExplanation | undefined> {
  if (error.includes("does not look like a TLS handshake")) {
    return { summary: "the server is not using TLS", advice: "Use an http:// endpoint." };
  }
  const serverCert = await fetchCertificate(endpoint);
  if (serverCert === undefined && !error.includes("tls: ")) return undefined;
  if (error.includes("failed to verify certificate")) {
    return explainServerCertificate(error, serverCert, caFile);
  }
  // "configured" means that the endpoint uses TLS only if the client has a TLS configuration.
  const { tls } = parseEndpoint(endpoint);
  const isPlaintext = tls === "never" || (tls === "configured" && caFile + certFile === "");
  if (isPlaintext && !error.includes("tls: ")) {
    return { summary: "the server requires TLS", advice: "Use an https:// endpoint and --cacert." };
  }
  const [clientCert] = certificatesIn(certFile);
  if (clientCert === undefined) {
    return {
      summary: "the server closed the TLS connection",
      advice: "The server probably requires a client certificate. Pass --cert and --key.",
    };
  }
  const name = `the client certificate ${quoted(clientCert.subject)}`;
  if (isExpired(clientCert)) {
    return {
      summary: `${name} has expired`,
      advice: `${certFile} expired at ${expiryText(clientCert)}.`,
    };
  }
  return {
    summary: `the server did not accept ${name}`,
    advice: `${certFile} was issued by ${quoted(clientCert.issuer)}. To find the reason, search the server's log for "rejected connection".`,
  };
}

function explainServerCertificate(
  error: string,
  serverCert: X509Certificate | undefined,
  caFile: string,
): FailureExplanation {
  if (serverCert === undefined) {
    const advice = "etcdctl could not retrieve the certificate to find out why.";
    return { summary: "the server certificate failed verification", advice };
  }
  const name = `the server certificate ${quoted(serverCert.subject)}`;
  if (error.includes("unknown authority")) {
    const source =
      caFile === ""
        ? "which is not a system CA. Pass that CA's certificate with --cacert."
        : `which is not in ${caFile}.`;
    return {
      summary: `${name} is not trusted`,
      advice: `The certificate was issued by ${quoted(serverCert.issuer)}, ${source}`,
    };
  }
  if (!error.includes("has expired")) {
    return {
      summary: `${name} failed verification`,
      advice: "Use an endpoint that the certificate is valid for, or reissue it.",
    };
  }
  if (isExpired(serverCert)) {
    return {
      summary: `${name} has expired`,
      advice: `The certificate expired at ${expiryText(serverCert)}. Replace the server's --cert-file. The server reloads the file without a restart.`,
    };
  }
  const ca = certificatesIn(caFile).find(
    (issuer) => serverCert.checkIssued(issuer) && isExpired(issuer),
  );
  if (ca !== undefined) {
    return {
      summary: `the CA certificate ${quoted(ca.subject)} has expired`,
      advice: `The certificate is in ${caFile} and expired at ${expiryText(ca)}.`,
    };
  }
  return {
    summary: `${name} or one of its issuers is not valid at this time`,
    advice: `It is valid from ${utcText(serverCert.validFrom)} to ${expiryText(serverCert)}. Check this host's clock and the intermediate certificates.`,
  };
}

function fetchCertificate(endpoint: string): Promise<X509Certificate | undefined> {
  const { address } = parseEndpoint(endpoint);
  if (address.kind !== "tcp" && address.kind !== "unix") return Promise.resolve(undefined);
  const serverName = address.kind === "tcp" ? address.host : "";
  return new Promise((resolve) => {
    const socket = connectSocket(address, { tls: () => ({ serverName, verify: "skip" }) });
    const finish = (certificate: X509Certificate | undefined): void => {
      clearTimeout(timer);
      socket.destroy();
      resolve(certificate);
    };
    const timer = setTimeout(() => finish(undefined), HANDSHAKE_TIMEOUT_MS);
    socket.once("secureConnect", () => finish(peerChain(socket as TLSSocket)[0]));
    socket.on("error", () => finish(undefined));
  });
}

function certificatesIn(path: string): X509Certificate[] {
  return path === "" ? [] : readCertificates(path);
}

function isExpired(certificate: X509Certificate): boolean {
  return Date.parse(certificate.validTo) <= Date.now();
}

function expiryText(certificate: X509Certificate): string {
  return utcText(certificate.validTo);
}

/** Converts a time from OpenSSL's format to "2026-01-31 13:01 UTC". */
function utcText(time: string): string {
  return `${new Date(time).toISOString().slice(0, 16).replace("T", " ")} UTC`;
}

/** Quotes a distinguished name, which is unverified input and may contain control characters. */
function quoted(name: string | undefined): string {
  return JSON.stringify((name ?? "").replaceAll("\n", ", "));
}
