// A reverse proxy that serves a member under a path prefix, as nginx or an ingress would.

import { once } from "node:events";
import { createServer, request } from "node:http";
import type { AddressInfo } from "node:net";
import { pipeline } from "node:stream";

interface PrefixProxy {
  /** `HOST:PORT/PREFIX`. */
  readonly endpoint: string;
  close(): void;
}

/**
 * `target` is a member's `HOST:PORT`. If it is down, the proxy responds with an HTML page.
 * `bodyDelayMs` returns the time between a response's headers and its body.
 */
export async function startPrefixProxy(
  prefix: string,
  target: string,
  bodyDelayMs: (url: string) => number = () => 0,
): Promise<PrefixProxy> {
  const server = createServer((incoming, response) => {
    const { url = "", method } = incoming;
    if (!url.startsWith(`/${prefix}/`)) {
      response.writeHead(410).end("outside the prefix");
      return;
    }
    const headers = { ...incoming.headers, "x-forwarded-for": "192.0.2.1" };
    const address = `http://${target}${url.slice(prefix.length + 1)}`;
    const outgoing = request(address, { method, headers, agent: false }, (reply) => {
      response.writeHead(reply.statusCode!, reply.headers).flushHeaders();
      reply.on("error", () => response.destroy());
      setTimeout(() => pipeline(reply, response, () => {}), bodyDelayMs(url));
    });
    outgoing.on("error", () => {
      if (!response.headersSent) response.writeHead(502).end("<h1>Bad Gateway</h1>");
    });
    incoming.pipe(outgoing);
  });
  await once(server.listen(0, "127.0.0.1"), "listening");
  const { port } = server.address() as AddressInfo;
  return {
    endpoint: `127.0.0.1:${port}/${prefix}`,
    close: () => server.close().closeAllConnections(),
  };
}
