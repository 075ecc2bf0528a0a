// A proxy that partitions the members of a process cluster. Each member advertises its proxy's
// address, and the proxy forwards to the member's real peer port. The dialing member identifies
// itself in the X-Server-From header, so the proxy can drop its connections selectively and leave
// new ones hanging.
//
//   m1 ── dials ──► m2's proxy ──► m2        cut(m1): m1's connections no longer reach m2
//
// A raft stream is dialed by its receiver, so this cut is a one-way partition: m1 stops hearing m2.

import { once } from "node:events";
import { connect, createServer, type Server, type Socket } from "node:net";

/** Limits how much of a request the proxy reads to find the sender's name. */
const MAX_HEAD_BYTES = 16 * 1024;
const SENDER = /^x-server-from: *([0-9a-f]+)\r$/im;

interface Link {
  /** The dialing member's ID. Undefined until a request includes it. */
  from: bigint | undefined;
  readonly upstream: Socket;
  readonly downstream: Socket;
}

export class PeerProxy {
  readonly #server: Server;
  readonly #targetPort: number;
  readonly #links = new Set<Link>();
  readonly #stalled = new Set<Socket>();
  readonly #cutFrom = new Set<bigint>();

  static async listen(port: number, targetPort: number): Promise<PeerProxy> {
    const proxy = new PeerProxy(targetPort);
    await new Promise<void>((resolve, reject) => {
      proxy.#server.once("error", reject);
      proxy.#server.listen(port, "127.0.0.1", resolve);
    });
    return proxy;
  }

  private constructor(targetPort: number) {
    this.#targetPort = targetPort;
    this.#server = createServer((socket) => this.#accept(socket));
  }

  /** Cuts all connections that `from` dials. */
  cut(from: bigint): void {
    this.#cutFrom.add(from);
    for (const link of this.#links) if (link.from === from) this.#silence(link);
  }

  /** Leaves the sender's side open, so that the peer appears silent, as behind a failed switch. */
  #silence(link: Link): void {
    link.upstream.destroy();
    link.downstream.unpipe();
    this.#links.delete(link);
    this.#stalled.add(link.downstream);
  }

  heal(): void {
    this.#cutFrom.clear();
    for (const socket of this.#stalled) socket.destroy();
    this.#stalled.clear();
  }

  close(): void {
    this.#server.close();
    this.heal();
    for (const { upstream, downstream } of this.#links) {
      upstream.destroy();
      downstream.destroy();
    }
  }

  #accept(downstream: Socket): void {
    let head = "";
    downstream.on("error", () => {});
    downstream.on("close", () => this.#stalled.delete(downstream));
    const onData = (bytes: Buffer): void => {
      head += bytes.toString("latin1");
      if (!head.includes("\r\n\r\n") && head.length < MAX_HEAD_BYTES) return;
      downstream.off("data", onData);
      downstream.pause();
      this.#connect(downstream, head, senderOf(head));
    };
    downstream.on("data", onData);
  }

  #connect(downstream: Socket, head: string, from: bigint | undefined): void {
    if (from !== undefined && this.#cutFrom.has(from)) {
      this.#stalled.add(downstream);
      return;
    }
    const upstream = connect(this.#targetPort, "127.0.0.1");
    const link: Link = { from, upstream, downstream };
    this.#links.add(link);
    const end = (): void => {
      if (!this.#links.delete(link)) return;
      upstream.destroy();
      downstream.destroy();
    };
    upstream.on("error", end).on("close", end);
    downstream.on("close", end);
    upstream.write(head, "latin1");
    upstream.setNoDelay(true);
    downstream.setNoDelay(true);
    upstream.pipe(downstream);
    if (from !== undefined) downstream.pipe(upstream);
    else downstream.on("data", (bytes) => this.#forward(link, bytes)).resume();
  }

  /** Some requests lack X-Server-From, so later requests on the connection are inspected too. */
  #forward(link: Link, bytes: Buffer): void {
    if (!this.#links.has(link)) return;
    link.from ??= senderOf(bytes.toString("latin1"));
    if (link.from !== undefined && this.#cutFrom.has(link.from)) this.#silence(link);
    else link.upstream.write(bytes);
  }
}

/** Relays connections to `targetPort` instead of cutting them, and delays each direction. */
export async function listenDelaying(
  port: number,
  targetPort: number,
  delayMs: number,
): Promise<Server> {
  const relay = (from: Socket, to: Socket): void => {
    from.on("data", (bytes) => setTimeout(() => to.write(bytes), delayMs));
    from.on("close", () => setTimeout(() => to.destroySoon(), delayMs));
    // A close event follows every error.
    from.on("error", () => {});
  };
  const server = createServer({ noDelay: true }, (caller) => {
    const member = connect({ host: "127.0.0.1", port: targetPort, noDelay: true });
    relay(caller, member);
    relay(member, caller);
  });
  await once(server.listen(port, "127.0.0.1"), "listening");
  return server;
}

function senderOf(head: string): bigint | undefined {
  const sender = SENDER.exec(head)?.[1];
  return sender === undefined ? undefined : BigInt(`0x${sender}`);
}
