import type { Socket } from "node:net";
import type { Duplex } from "node:stream";
import type { Certificate, TLSSocket } from "node:tls";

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

/** Returns the common name of the client's verified certificate, or "". */
export function clientNameOf(socket: Duplex): string {
  const { authorized, getPeerCertificate } = socket as Partial<TLSSocket>;
  if (authorized !== true || getPeerCertificate === undefined) return "";
  // Node returns null once the socket is destroyed, although its type declarations say otherwise.
  return subjectCommonName(getPeerCertificate.call(socket)?.subject);
}

/** Returns a subject's common name, or "". If there are several, the last wins, as in Go. */
export function subjectCommonName(subject: Certificate | undefined): string {
  const names: string | string[] | undefined = subject?.CN;
  return (Array.isArray(names) ? names.at(-1) : names) ?? "";
}
