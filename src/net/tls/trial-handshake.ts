// Finds out whether a certificate chain is accepted, by running a handshake in memory. Node has no
// other way to verify a chain.

import { duplexPair } from "node:stream";
import { connect, createServer, type SecureContextOptions, type TLSSocket } from "node:tls";
import { chainRuleError } from "./chains.ts";
import { parseCas } from "./context.ts";

/** OpenSSL's error name for the certificate of each side, or undefined if it was accepted. */
interface TrialResult {
  readonly serverCertError: string | undefined;
  readonly clientCertError: string | undefined;
}

/**
 * Connects two sides that verify each other's chain. Host names are not checked.
 * @throws Error if the handshake fails for another reason, such as no common cipher suite
 */
export async function trialHandshake(
  server: SecureContextOptions,
  client: SecureContextOptions,
): Promise<TrialResult> {
  const [serverEnd, clientEnd] = duplexPair();
  const errorOf = (socket: TLSSocket, { ca = [] }: SecureContextOptions): string | undefined =>
    socket.authorized
      ? chainRuleError({
          linked: socket.getPeerCertificate(true),
          socket,
          cas: parseCas([ca].flat()),
        })
      : String(socket.authorizationError);
  try {
    const [accepted, dialed] = await Promise.all([
      new Promise<TLSSocket>((resolve, reject) => {
        createServer({ ...server, requestCert: true, rejectUnauthorized: false })
          .on("secureConnection", (socket) => resolve(socket.on("error", reject)))
          .on("tlsClientError", reject)
          .emit("connection", serverEnd);
      }),
      new Promise<TLSSocket>((resolve, reject) => {
        const checks = { rejectUnauthorized: false, checkServerIdentity: () => undefined };
        const socket = connect({ ...client, ...checks, socket: clientEnd });
        socket.on("secureConnect", () => resolve(socket)).on("error", reject);
      }),
    ]);
    return { serverCertError: errorOf(dialed, client), clientCertError: errorOf(accepted, server) };
  } finally {
    serverEnd.destroy();
    clientEnd.destroy();
  }
}
