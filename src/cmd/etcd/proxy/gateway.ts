// Forwards TCP connections to the members of a cluster in turn. A member that cannot be reached is
// left out until a later attempt succeeds, or until no other member is left.

import { lookup } from "node:dns/promises";
import { type AddressInfo, connect, createServer, type Server, type Socket } from "node:net";
import type { Logger } from "../../../base/log.ts";

interface GatewayOptions {
  readonly endpoints: readonly string[];
  readonly retryDelayMs: number;
  readonly log: Logger;
}

interface Target {
  readonly address: string;
  readonly host: string;
  readonly port: number;
  isDown: boolean;
}

export class Gateway {
  readonly #options: GatewayOptions;
  readonly #targets: Target[];
  readonly #server: Server;
  readonly #sockets = new Set<Socket>();
  readonly #retry: NodeJS.Timeout;
  #next = 0;

  constructor(options: GatewayOptions) {
    this.#options = options;
    this.#targets = options.endpoints.map(targetOf);
    if (this.#targets.length === 0) throw new Error("no endpoints found");
    // A client may send its last bytes and wait for the rest of the response.
    this.#server = createServer({ allowHalfOpen: true }, (client) => this.#accept(client));
    this.#retry = setInterval(() => this.#retryAll(), options.retryDelayMs);
  }

  /**
   * Returns the port. @throws Error (rejects) when the address cannot be used, or is an endpoint:
   * the gateway would forward each connection to itself
   */
  async listen(address: string): Promise<number> {
    const { host, port } = targetOf(address);
    for (const target of this.#targets) {
      if (target.port !== port) continue;
      const [own, other] = await Promise.all([addressesOf(host), addressesOf(target.host)]);
      if (!other.some((one) => own.includes(one))) continue;
      const what = `SRV or endpoint (${target.address}) should not resolve to`;
      throw new Error(`${what} the gateway listen addr (${address})`);
    }
    await new Promise<void>((resolve, reject) => {
      this.#server.once("error", reject);
      this.#server.listen(port, host === "" ? undefined : host, resolve);
    });
    return (this.#server.address() as AddressInfo).port;
  }

  close(): void {
    clearInterval(this.#retry);
    this.#server.close();
    for (const socket of this.#sockets) socket.destroy();
  }

  #accept(client: Socket): void {
    this.#track(client);
    this.#forward(client, this.#targets);
  }

  /** Connects the client with the next of `untried` that responds, or disconnects it. */
  #forward(client: Socket, untried: readonly Target[]): void {
    const up = untried.filter(({ isDown }) => !isDown);
    const choice = up.length > 0 ? up : untried;
    const target = choice[this.#next++ % choice.length];
    if (target === undefined || client.destroyed) {
      client.destroy();
      return;
    }
    const member = this.#connect(target);
    const give = (): void => void member.destroy();
    client.once("close", give);
    member.once("connect", () => {
      member.once("close", () => client.destroy());
      client.pipe(member).pipe(client);
    });
    member.once("error", (error) => {
      if (!member.connecting && member.bytesRead + member.bytesWritten > 0) return;
      client.off("close", give);
      if (!target.isDown) {
        target.isDown = true;
        const interval = `${this.#options.retryDelayMs}ms`;
        this.#options.log.warn("deactivated endpoint", {
          address: target.address,
          interval,
          error,
        });
      }
      const others = untried.filter((one) => one !== target);
      this.#forward(client, others);
    });
  }

  #retryAll(): void {
    for (const target of this.#targets) {
      if (!target.isDown) continue;
      const member = this.#connect(target);
      member.once("error", () => {});
      member.once("connect", () => {
        target.isDown = false;
        this.#options.log.info("activated endpoint", { address: target.address });
        member.destroy();
      });
    }
  }

  #connect({ host, port }: Target): Socket {
    const socket = connect({ host, port, allowHalfOpen: true });
    this.#track(socket);
    return socket;
  }

  #track(socket: Socket): void {
    this.#sockets.add(socket);
    // A small message must not wait until the one before it is acknowledged.
    socket.setNoDelay(true);
    // The other side of the connection learns of it by "close".
    socket.on("error", () => {});
    socket.once("close", () => this.#sockets.delete(socket));
  }
}

async function addressesOf(host: string): Promise<string[]> {
  return (await lookup(host, { all: true })).map(({ address }) => address);
}

/** Splits `host:port` or a URL. @throws Error without a port */
function targetOf(text: string): Target {
  const address = text.replace(/^\w+:\/\//, "").replace(/\/.*$/, "");
  const colon = address.lastIndexOf(":");
  if (!/^:\d+$/.test(address.slice(colon))) throw new Error(`error parsing endpoint "${text}"`);
  const host = address.slice(0, colon).replace(/^\[|\]$/g, "");
  return { address, host, port: Number(address.slice(colon + 1)), isDown: false };
}
