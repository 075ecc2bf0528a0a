// Sends a simple GET over HTTP/1.1 to an endpoint, with the client's TLS options.

import type { IncomingMessage } from "node:http";
import { type ClientTls, contextOf } from "../net/grpc/client-tls.ts";

const TIMEOUT_MS = 5_000;

/** Returns the body of a 200 response, or undefined. */
export async function fetchText(
  endpoint: string,
  path: string,
  tls: ClientTls | undefined,
): Promise<string | undefined> {
  const hasScheme = /^https?:\/\//.test(endpoint);
  const base = hasScheme ? endpoint : `${tls === undefined ? "http" : "https"}://${endpoint}`;
  const url = new URL(path, base);
  const { get } =
    url.protocol === "https:" ? await import("node:https") : await import("node:http");
  const options = {
    timeout: TIMEOUT_MS,
    rejectUnauthorized: tls?.rejectUnauthorized !== false,
    ...(url.protocol === "https:" ? { secureContext: contextOf(tls ?? {}) } : {}),
  };
  return new Promise((resolve) => {
    const request = get(url, options, (response: IncomingMessage) => {
      const parts: Buffer[] = [];
      response.on("data", (part: Buffer) => parts.push(part));
      response.on("error", () => resolve(undefined));
      response.on("end", () => {
        resolve(response.statusCode === 200 ? Buffer.concat(parts).toString() : undefined);
      });
    });
    request.on("error", () => resolve(undefined));
    request.on("timeout", () => request.destroy());
  });
}
