// Tests whether a TLS port admits a client.

import { request } from "node:https";
import { Client } from "../../../src/client/rpc/client.ts";
import type { Identity } from "./authority.ts";

interface Port {
  readonly kind: "grpc" | "http";
  readonly number: number;
}

/** `ca` is the server's CA. `identity` is the optional client certificate. */
export function isAdmitted(
  { kind, number }: Port,
  ca: string,
  identity: Identity | undefined,
): Promise<boolean> {
  const clientCert = identity === undefined ? {} : { cert: identity.cert, key: identity.key };
  return kind === "grpc"
    ? isGrpcAdmitted(number, { ca, ...clientCert })
    : isHttpAdmitted(number, { ca, ...clientCert });
}

interface ClientCredentials {
  readonly ca: string;
  readonly cert?: string;
  readonly key?: string;
}

function isGrpcAdmitted(port: number, tls: ClientCredentials): Promise<boolean> {
  return new Promise((resolve) => {
    const client = new Client({
      endpoints: [`https://127.0.0.1:${port}`],
      tls,
      onState: (_, state) => {
        if (state === "failed") finish(false);
      },
    });
    const finish = (isAccepted: boolean): void => {
      resolve(isAccepted);
      client.close();
    };
    client.maintenance.status().then(
      () => finish(true),
      () => finish(false),
    );
  });
}

/** Reports whether the server responds at all, with any status. */
function isHttpAdmitted(port: number, tls: ClientCredentials): Promise<boolean> {
  return new Promise((resolve) => {
    const outgoing = request(
      { port, host: "127.0.0.1", path: "/metrics", agent: false, ...tls },
      (response) => {
        response.resume();
        resolve(true);
      },
    );
    outgoing.on("error", () => resolve(false));
    outgoing.end();
  });
}
