// Allocates ports for the servers that tests start.
//
// Binding port 0 and releasing it is racy, because another server or an outgoing connection can
// take the port before the intended process binds it. Instead, ports come from below the ephemeral
// range. A test process reserves a block by listening on its first port for as long as it runs, and
// hands out the other ports of that block.

import { createServer, type Server } from "node:net";

const FIRST_PORT = 10_000;
/** Linux's default ephemeral range begins at 32,768. */
const END_PORT = 32_000;
const BLOCK_PORTS = 100;
const BLOCKS = (END_PORT - FIRST_PORT) / BLOCK_PORTS;

export interface Ports {
  readonly client: number;
  readonly peer: number;
}

/** Holds the reserving listeners, so that they are not garbage-collected. */
const reserved: Server[] = [];
let next = 0;
let end = 0;
let pending: Promise<unknown> = Promise.resolve();

export async function freePorts(): Promise<Ports> {
  return { client: await freePort(), peer: await freePort() };
}

/** Returns an unused port that this process has not returned before. */
export function freePort(): Promise<number> {
  return consecutivePorts(1);
}

/** Returns the first of `count` consecutive free ports. */
export function consecutivePorts(count: number): Promise<number> {
  const found = pending.then(() => find(count));
  pending = found.catch(() => {});
  return found;
}

async function find(count: number): Promise<number> {
  for (;;) {
    if (next + count > end) await reserveBlock();
    const first = next;
    next += count;
    // Probe the ports, because a process leaked by an earlier run may still be listening.
    const ports = Array.from({ length: count }, (_, at) => first + at);
    const servers = await Promise.all(ports.map((port) => listen(port)));
    await Promise.all(servers.map(closed));
    if (!servers.includes(undefined)) return first;
  }
}

async function reserveBlock(): Promise<void> {
  for (let attempt = 0; attempt < BLOCKS; attempt++) {
    const first = FIRST_PORT + ((process.pid + attempt) % BLOCKS) * BLOCK_PORTS;
    const server = await listen(first);
    if (server === undefined) continue;
    reserved.push(server.unref());
    next = first + 1;
    end = first + BLOCK_PORTS;
    return;
  }
  throw new Error(`all ports from ${FIRST_PORT} to ${END_PORT} are reserved`);
}

/** Listens on all interfaces. Resolves with undefined if the port is in use on any of them. */
function listen(port: number): Promise<Server | undefined> {
  return new Promise((resolve) => {
    const server = createServer((socket) => socket.destroy());
    server.once("error", () => resolve(undefined));
    server.listen(port, () => resolve(server));
  });
}

function closed(server: Server | undefined): Promise<unknown> {
  return new Promise((resolve) => (server === undefined ? resolve(0) : server.close(resolve)));
}
