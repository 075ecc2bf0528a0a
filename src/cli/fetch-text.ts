// A minimal HTTP GET that uses the client's TLS options.

import type { IncomingMessage } from "node:http";
import { connectSocket } from "../net/connect.ts";
import { type ClientTls, dialTls } from "../net/grpc/client-tls.ts";

const TIMEOUT_MS = 5_000;

/** Returns the response body, or undefined after a network error, a timeout or a non-200 status. */
export async function fetchText(
  endpoint: string,
  path: string,
  tls: ClientTls | undefined,
): Promise<string | undefined> {
  const hasScheme = /^https?:\/\//.test(endpoint);
  const base = hasScheme ? endpoint : `${tls === undefined ? "http" : "https"}://${endpoint}`;
  const url = new URL(path, base);
  const isSecure = url.protocol === "https:";
  const { get } = isSecure ? await import("node:https") : await import("node:http");
  const host = url.hostname.replace(/^\[|\]$/g, "");
  const target = { host, port: Number(url.port || (isSecure ? 443 : 80)) };
  const options = {
    timeout: TIMEOUT_MS,
    createConnection: () =>
      isSecure ? dialTls(target, tls ?? {}, "http/1.1") : connectSocket(target),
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
