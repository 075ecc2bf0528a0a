// A minimal HTTP GET that uses the client's TLS options.

import type { IncomingMessage } from "node:http";
import { connectSocket } from "../net/connect.ts";
import { type ClientTls, dialTls } from "../net/grpc/client-tls.ts";

/** For the whole request, because a server that sends a byte now and then is never idle. */
const TIMEOUT_MS = 5_000;
/** @fixed etcd's extensive metrics have less than 1 MB. */
const MAX_BODY_BYTES = 16 << 20;

/**
 * Returns the response body, or undefined after a network error, a timeout or a non-200 status, or
 * if the body is too large.
 */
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
    createConnection: () =>
      isSecure ? dialTls(target, tls ?? {}, { alpnProtocol: "http/1.1" }) : connectSocket(target),
  };
  return new Promise((resolve) => {
    const finish = (text: string | undefined): void => {
      clearTimeout(timer);
      request.destroy();
      resolve(text);
    };
    const fail = (): void => finish(undefined);
    const request = get(url, options, (response: IncomingMessage) => {
      response.on("error", fail);
      if (response.statusCode !== 200) return fail();
      const parts: Buffer[] = [];
      let sizeBytes = 0;
      response.on("data", (part: Buffer) => {
        sizeBytes += part.length;
        if (sizeBytes > MAX_BODY_BYTES) fail();
        else parts.push(part);
      });
      response.on("end", () => finish(Buffer.concat(parts).toString()));
    });
    request.on("error", fail);
    const timer = setTimeout(fail, TIMEOUT_MS);
  });
}
