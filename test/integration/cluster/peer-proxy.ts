// A proxy that partitions the members of a process cluster. Each member advertises its proxy's
// address, and the proxy forwards to the member's real peer port. The dialing member identifies
// itself in the X-Server-From header, so the proxy can drop its connections selectively and leave
// new ones hanging.
//
//   m1 ── dials ──► m2's proxy ──► m2        cut(m1): m1's connections no longer reach m2
//
// A raft stream is dialed by its receiver, so this can also create one-way partitions.

import { connect, createServer, type Server, type Socket } from "node:net";

/** Limits how much of a request the proxy reads to find the sender's name. */
const HEAD_BYTES_MAX = 16 * 1024;
const SENDER = /^x-server-from: *([0-9a-f]+)\r$/im;

interface Cable {
  /** The dialing member's ID. Undefined until a request includes it. */
  from: bigint | undefined;
  readonly inner: Socket;
  readonly outer: Socket;
}

export class PeerProxy {
  readonly #server: Server;
  readonly #targetPort: number;
  readonly #cables = new Set<Cable>();
  readonly #waiting = new Set<Socket>();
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
    for (const cable of this.#cables) if (cable.from === from) this.#silence(cable);
  }

  /** Leaves the sender's side open, so that the peer appears silent, as behind a failed switch. */
  #silence(cable: Cable): void {
    cable.inner.destroy();
    cable.outer.unpipe();
    this.#cables.delete(cable);
    this.#waiting.add(cable.outer);
  }

  heal(): void {
    this.#cutFrom.clear();
    for (const socket of this.#waiting) socket.destroy();
    this.#waiting.clear();
  }

  close(): void {
    this.#server.close();
    this.heal();
    for (const { inner, outer } of this.#cables) {
      inner.destroy();
      outer.destroy();
    }
  }

  #accept(outer: Socket): void {
    let head = "";
    outer.on("error", () => {});
    outer.on("close", () => this.#waiting.delete(outer));
    const onData = (bytes: Buffer): void => {
      head += bytes.toString("latin1");
      if (!head.includes("\r\n\r\n") && head.length < HEAD_BYTES_MAX) return;
      outer.off("data", onData);
      outer.pause();
      this.#connect(outer, head, senderOf(head));
    };
    outer.on("data", onData);
  }

  #connect(outer: Socket, head: string, from: bigint | undefined): void {
    if (from !== undefined && this.#cutFrom.has(from)) {
      this.#waiting.add(outer);
      return;
    }
    const inner = connect(this.#targetPort, "127.0.0.1");
    const cable: Cable = { from, inner, outer };
    this.#cables.add(cable);
    const end = (): void => {
      if (!this.#cables.delete(cable)) return;
      inner.destroy();
      outer.destroy();
    };
    inner.on("error", end).on("close", end);
    outer.on("close", end);
    inner.write(head, "latin1");
    inner.setNoDelay(true);
    outer.setNoDelay(true);
    inner.pipe(outer);
    if (from !== undefined) outer.pipe(inner);
    else outer.on("data", (bytes) => this.#forward(cable, bytes)).resume();
  }

  /** Some requests lack X-Server-From, so later requests on the connection are inspected too. */
  #forward(cable: Cable, bytes: Buffer): void {
    if (!this.#cables.has(cable)) return;
    cable.from ??= senderOf(bytes.toString("latin1"));
    if (cable.from !== undefined && this.#cutFrom.has(cable.from)) this.#silence(cable);
    else cable.inner.write(bytes);
  }
}

function senderOf(head: string): bigint | undefined {
  const sender = SENDER.exec(head)?.[1];
  return sender === undefined ? undefined : BigInt(`0x${sender}`);
}
