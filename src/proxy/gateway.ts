// A layer 4 proxy that forwards TCP connections to the members in round-robin order, honoring the
// priorities and weights of their SRV records. An unreachable member is skipped until a periodic
// probe succeeds, or until there is no other member left to try.

import type { Socket } from "node:net";
import { assert } from "../base/assert.ts";
import { bufferPool } from "../base/buffer-pool.ts";
import type { Logger } from "../base/log.ts";
import { type ConnectOptions, connectSocket } from "../net/connect.ts";
import { lookupHost } from "../net/resolver.ts";
import { Listener } from "../net/server/listener.ts";
import type { SrvEndpoint } from "../net/srv-endpoints.ts";

/**
 * How long to wait for a member before trying another one. Without a limit, a host that drops
 * packets would stall each new client until the kernel gives up, about two minutes later.
 */
const DIAL_TIMEOUT_MS = 2000;

/**
 * The fraction of connections for the endpoints with weight 0, if others of the same priority have
 * a weight. RFC 2782 asks for "a very small chance", and etcd uses this one.
 */
const UNWEIGHTED_SHARE = 0.01;

/** `url` may also be `host:port`. The priority and the weight default to 0. */
export type GatewayEndpoint = Pick<SrvEndpoint, "url"> & Partial<SrvEndpoint>;

interface GatewayOptions {
  readonly endpoints: readonly GatewayEndpoint[];
  readonly retryDelayMs: number;
  readonly log: Logger;
}

interface Address {
  readonly address: string;
  readonly host: string;
  readonly port: number;
}

interface Target extends Address {
  readonly priority: number;
  readonly weight: number;
  /** How many connections this target is behind its share. See `pickTarget`. */
  credit: number;
  isDown: boolean;
}

export class Gateway {
  readonly #options: GatewayOptions;
  readonly #targets: Target[];
  #listener: Listener | undefined;
  readonly #sockets = new Set<Socket>();
  readonly #retryTimer: NodeJS.Timeout;

  constructor(options: GatewayOptions) {
    this.#options = options;
    this.#targets = options.endpoints.map(({ url, priority = 0, weight = 0 }) => ({
      ...parseAddress(url),
      priority,
      weight,
      credit: 0,
      isDown: false,
    }));
    if (this.#targets.length === 0) throw new Error("no endpoints found");
    this.#retryTimer = setInterval(() => this.#retryAll(), options.retryDelayMs);
  }

  /**
   * Starts listening and returns the port.
   * @throws Error (rejects) if the address cannot be bound, or if it is also an endpoint, which
   * would create a forwarding loop
   */
  async listen(address: string): Promise<number> {
    const { host, port } = parseAddress(address);
    for (const target of this.#targets) {
      if (target.port !== port) continue;
      const [listenAddresses, targetAddresses] = await Promise.all([
        resolveAddresses(host),
        resolveAddresses(target.host),
      ]);
      if (!targetAddresses.some((candidate) => listenAddresses.includes(candidate))) continue;
      const what = `SRV or endpoint (${target.address}) should not resolve to`;
      throw new Error(`${what} the gateway listen addr (${address})`);
    }
    // The gateway only forwards bytes, so it accepts both plaintext and TLS connections.
    const listener = new Listener({ path: null, host, port, acceptsPlain: true, acceptsTls: true });
    await listener.bind();
    this.#listener = listener;
    listener.serve(this.#options.log, (client) => this.#accept(client));
    return parseAddress(listener.address).port;
  }

  close(): void {
    clearInterval(this.#retryTimer);
    this.#listener?.close();
    for (const socket of this.#sockets) socket.destroy();
  }

  #accept(client: Socket): void {
    // A client may half-close and still wait for the rest of the response.
    client.allowHalfOpen = true;
    this.#track(client);
    this.#forward(client, this.#targets);
  }

  /** Connects the client to the next reachable target in `untried`, or disconnects it. */
  #forward(client: Socket, untried: readonly Target[]): void {
    if (untried.length === 0 || client.destroyed) {
      client.destroy();
      return;
    }
    const up = untried.filter(({ isDown }) => !isDown);
    const target = pickTarget(up.length > 0 ? up : untried);
    const others = untried.filter((candidate) => candidate !== target);
    // Keep dialing even if the client disconnects, so that a dead host is detected even when
    // clients have short timeouts. The last target has no dial timeout.
    const upstream: Socket = this.#connect(target, {
      hasTimeout: others.length > 0,
      onData: (bytes) => relay(bytes, upstream, client),
    });
    const failOver = (error: Error): void => {
      this.#deactivate(target, error);
      this.#forward(client, others);
    };
    upstream.once("error", failOver);
    upstream.once("connect", () => {
      upstream.off("error", failOver);
      if (client.destroyed) {
        upstream.destroy();
        return;
      }
      upstream.once("error", (error: NodeJS.ErrnoException) => {
        if (error.code === "ETIMEDOUT") this.#deactivate(target, error);
      });
      client.once("close", () => upstream.destroy());
      upstream.once("close", () => client.destroy());
      upstream.once("end", () => client.end());
      client.pipe(upstream);
    });
  }

  #deactivate(target: Target, error: Error): void {
    if (target.isDown) return;
    target.isDown = true;
    const interval = `${this.#options.retryDelayMs}ms`;
    this.#options.log.warn("deactivated endpoint", { address: target.address, interval, error });
  }

  #retryAll(): void {
    for (const target of this.#targets) {
      if (!target.isDown) continue;
      const upstream = this.#connect(target, { hasTimeout: true });
      upstream.once("connect", () => {
        target.isDown = false;
        this.#options.log.info("activated endpoint", { address: target.address });
        upstream.destroy();
      });
    }
  }

  #connect(
    { host, port, address }: Target,
    { hasTimeout, onData }: { hasTimeout: boolean } & Pick<ConnectOptions, "onData">,
  ): Socket {
    const socket = connectSocket({ host, port }, { allowHalfOpen: true, onData });
    this.#track(socket);
    if (hasTimeout) {
      const expire = () => socket.destroy(new Error(`dial tcp ${address}: i/o timeout`));
      socket.setTimeout(DIAL_TIMEOUT_MS, expire).once("connect", () => socket.setTimeout(0));
    }
    return socket;
  }

  #track(socket: Socket): void {
    this.#sockets.add(socket);
    socket.once("close", () => this.#sockets.delete(socket));
  }
}

/**
 * Forwards one read. Unlike `pipe`, this allocates no memory. `from` is paused until the kernel has
 * taken all the bytes, so a slow client holds only one buffer.
 */
function relay(bytes: Uint8Array, from: Socket, to: Socket): void {
  const buffer = bufferPool.acquire(bytes.length);
  buffer.set(bytes);
  to.write(buffer.subarray(0, bytes.length), () => {
    bufferPool.release(buffer);
    if (from.isPaused() && to.writableLength === 0) from.resume();
  });
  if (to.writableLength > 0) from.pause();
}

/**
 * Picks one of the candidates with the best priority, by smooth weighted round-robin: each of them
 * earns its share of one connection, and the one with the most credit pays for the connection.
 */
function pickTarget(candidates: readonly Target[]): Target {
  assert(candidates.length > 0, "there is no target to pick");
  const bestPriority = candidates.reduce(
    (best, { priority }) => Math.min(best, priority),
    Infinity,
  );
  const group = candidates.filter(({ priority }) => priority === bestPriority);
  const totalWeight = group.reduce((sum, { weight }) => sum + weight, 0);
  const unweightedCount = group.filter(({ weight }) => weight === 0).length;
  const shareOf = ({ weight }: Target): number => {
    if (totalWeight === 0) return 1 / group.length;
    if (weight === 0) return UNWEIGHTED_SHARE / unweightedCount;
    return (weight / totalWeight) * (unweightedCount > 0 ? 1 - UNWEIGHTED_SHARE : 1);
  };
  for (const target of group) target.credit += shareOf(target);
  const picked = group.reduce((best, target) => (target.credit > best.credit ? target : best));
  picked.credit -= 1;
  return picked;
}

/** Returns no addresses for a name that does not resolve yet. */
function resolveAddresses(host: string): Promise<readonly string[]> {
  return lookupHost(host || "0.0.0.0").catch(() => []);
}

/** Splits `host:port` or a URL. @throws Error without a port */
function parseAddress(text: string): Address {
  const address = text.replace(/^\w+:\/\//, "").replace(/\/.*$/, "");
  const colon = address.lastIndexOf(":");
  if (!/^:\d+$/.test(address.slice(colon))) throw new Error(`error parsing endpoint "${text}"`);
  const host = address.slice(0, colon).replace(/^\[|\]$/g, "");
  return { address, host, port: Number(address.slice(colon + 1)) };
}
