// A forward proxy that resolves every host name to the loopback address. Tests therefore also use
// it to reach a server under a name of their choice.

import { once } from "node:events";
import { createServer, request as sendRequest } from "node:http";
import { type AddressInfo, connect, type Socket } from "node:net";
import { pipeline } from "node:stream";

export class ForwardProxy {
  /** The method and target of each request, such as "CONNECT s3.test:443". */
  readonly requests: string[] = [];
  /** A tunnel is closed once the server has sent this many bytes through it. */
  maxTunnelBytes: number = Number.POSITIVE_INFINITY;
  readonly #sockets = new Set<Socket>();
  readonly #server = createServer();

  static async start(): Promise<ForwardProxy> {
    const proxy = new ForwardProxy();
    await once(proxy.#server.listen(0, "127.0.0.1"), "listening");
    return proxy;
  }

  private constructor() {
    this.#server.on("connection", (socket) => this.#sockets.add(socket));
    this.#server.on("request", (request, response) => {
      const { method, url = "", headers } = request;
      this.requests.push(`${method} ${url}`);
      // Like a real proxy, reject a request that does not name its server in the URL.
      if (!URL.canParse(url)) return void response.writeHead(400).end();
      const forwarded = sendRequest(url, { method, headers, hostname: "127.0.0.1" }, (reply) => {
        pipeline(reply, response.writeHead(reply.statusCode!, reply.headers), () => {});
      });
      pipeline(request, forwarded, () => {});
    });
    this.#server.on("connect", ({ url = "" }, socket) => {
      this.requests.push(`CONNECT ${url}`);
      const upstream = connect(Number(url.split(":").at(-1)), "127.0.0.1");
      socket.write("HTTP/1.1 200 Connection established\r\n\r\n");
      pipeline(socket, upstream, socket, () => {});
      upstream.on("data", () => {
        if (upstream.bytesRead > this.maxTunnelBytes) socket.destroy();
      });
    });
  }

  get url(): string {
    return `http://localhost:${(this.#server.address() as AddressInfo).port}`;
  }

  close(): void {
    this.#server.close();
    for (const socket of this.#sockets) socket.destroy();
  }
}
