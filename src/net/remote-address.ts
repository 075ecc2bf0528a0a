import type { Socket } from "node:net";
import type { Duplex } from "node:stream";

/** Prefix of IPv4-mapped addresses on a dual-stack socket. */
const MAPPED_PREFIX = "::ffff:";

/**
 * Returns the remote address, such as "127.0.0.1:50312" or "[::1]:50312". Returns "@" for a Unix
 * socket, and "" if the socket is already disconnected.
 */
export function remoteAddressOf(socket: Socket): string {
  const { remoteAddress, remotePort } = socket;
  if (remoteAddress === undefined) return socket.destroyed ? "" : "@";
  const isMapped = remoteAddress.startsWith(MAPPED_PREFIX) && remoteAddress.includes(".");
  const host = isMapped ? remoteAddress.slice(MAPPED_PREFIX.length) : remoteAddress;
  return `${host.includes(":") ? `[${host}]` : host}:${remotePort}`;
}

/**
 * Returns the key under which a client is counted when the server divides its resources fairly
 * among hosts. For IPv4, the key is the address. For IPv6, it is the /64 prefix, because a single
 * host can use any address in its prefix.
 */
export function clientNetworkOf(address = ""): string {
  if (!address.includes(":") || address.includes(".")) return address;
  const [head = "", tail] = address.split("::");
  const groups = head.split(":");
  const missing = tail === undefined ? 0 : 8 - groups.length - tail.split(":").length;
  return [...groups, ...new Array<string>(Math.max(0, missing)).fill("0")].slice(0, 4).join(":");
}

/** Like `clientNetworkOf`, for a result of `remoteAddressOf`. */
export function networkOfRemoteAddress(remoteAddress: string): string {
  return clientNetworkOf(remoteAddress.replace(/^\[|\]?:\d+$/g, ""));
}

const clientNames = new WeakMap<Duplex, string>();

/** Records the common name of a client whose certificate has passed all checks. */
export function setClientName(socket: Duplex, commonName: string): void {
  clientNames.set(socket, commonName);
}

/** Returns the common name of the client's verified certificate, or "". */
export function clientNameOf(socket: Duplex): string {
  return clientNames.get(socket) ?? "";
}
