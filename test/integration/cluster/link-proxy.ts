// A fault-injecting TCP proxy between clients and one member. Data that a fault delays is delivered
// when the fault ends, as it would be by TCP retransmission.
//
//   cut              connections are reset, and new ones are refused
//   black hole       no data is delivered, and no connection closes
//   half-open        connections are closed on the member's side only
//   drop requests    data flows only from the member to the clients
//   drop responses   data flows only from the clients to the member

import { connect, createServer, type Server, type Socket } from "node:net";

export type LinkFault = "cut" | "black hole" | "half-open" | "drop requests" | "drop responses";

export class LinkProxy {
  readonly #server: Server;
  readonly #targetPort: number;
  /** Maps each connection's client-side socket to its member-side socket. */
  readonly #links = new Map<Socket, Socket>();
  /** Connections that are stalled until the fault ends. */
  readonly #stalled = new Set<Socket>();
  #fault: LinkFault | undefined;

  static async listen(port: number, targetPort: number): Promise<LinkProxy> {
    const proxy = new LinkProxy(targetPort);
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

  fail(fault: LinkFault): void {
    this.#fault = fault;
    for (const [client, member] of this.#links) {
      if (fault === "cut") client.destroy();
      else if (fault === "half-open") {
        this.#links.delete(client);
        this.#stalled.add(client);
        member.destroy();
      } else {
        if (fault !== "drop responses") client.unpipe(member).pause();
        if (fault !== "drop requests") member.unpipe(client).pause();
      }
    }
  }

  heal(): void {
    const fault = this.#fault;
    this.#fault = undefined;
    for (const [client, member] of this.#links) {
      if (client.destroyed || member.destroyed) this.#end(client, member);
      else join(client, member);
    }
    // Half-open connections are finally reset.
    for (const client of this.#stalled) {
      if (fault === "half-open" || client.destroyed) client.destroy();
      else this.#connect(client);
    }
    this.#stalled.clear();
  }

  close(): void {
    this.#server.close();
    this.heal();
    for (const client of this.#links.keys()) client.destroy();
  }

  #accept(client: Socket): void {
    client.on("error", () => {});
    if (this.#fault === "cut") client.destroy();
    else if (this.#fault === undefined || this.#fault === "half-open") this.#connect(client);
    else this.#stalled.add(client);
  }

  #connect(client: Socket): void {
    const member = connect(this.#targetPort, "127.0.0.1");
    this.#links.set(client, member);
    for (const socket of [client, member]) {
      socket.setNoDelay(true);
      socket.on("error", () => {});
      // During a fault, a close is not propagated to the other side.
      socket.on("close", () => {
        if (this.#fault === undefined || this.#fault === "cut") this.#end(client, member);
      });
    }
    join(client, member);
  }

  #end(client: Socket, member: Socket): void {
    this.#links.delete(client);
    client.destroy();
    member.destroy();
  }
}

function join(client: Socket, member: Socket): void {
  client.unpipe(member).pipe(member);
  member.unpipe(client).pipe(client);
}
