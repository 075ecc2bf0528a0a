// Sends one DNS query to the name servers, with the rules and error messages of Go's resolver.
//
// Each exchange has a socket and a random ID of its own, so a forged response must guess both. It
// begins over UDP, and is repeated over TCP if the response is truncated.

import type { SocketOptions } from "node:dgram";
import { isIPv4, Socket } from "node:net";
import { systemErrorText } from "../base/file-error.ts";
import type { DnsQuery, DnsRecords, DnsResponse } from "./dns-message.ts";
import { nodeCrypto } from "./lazy-node.ts";
import type { ResolvConf } from "./resolver-files.ts";

export const NO_SUCH_HOST = "no such host";
export const TIMED_OUT = "i/o timeout";
export const MALFORMED = "cannot unmarshal DNS message";
const INVALID = "invalid DNS response";

/** The response code NXDOMAIN. */
const NAME_ERROR = 3;

/** A failed lookup, with Go's message. Of a socket error, it has only the reason. */
export class DnsError extends Error {
  override name = "DnsError";
  /** The code that Node's own lookup has in this case, for libraries that look at it. */
  readonly code: "ENOTFOUND" | "EAI_AGAIN";
  readonly reason: string;
  /** The name server, as host:port. */
  readonly server: string | undefined;

  constructor(host: string, reason: string, server?: string) {
    super(`lookup ${host}${server === undefined ? "" : ` on ${server}`}: ${reason}`);
    this.code = reason === NO_SUCH_HOST ? "ENOTFOUND" : "EAI_AGAIN";
    this.reason = reason;
    this.server = server;
  }

  get isTimeout(): boolean {
    return this.reason === TIMED_OUT;
  }
}

export interface NameServerAddress {
  readonly host: string;
  readonly port: number;
  /** As host:port. */
  readonly text: string;
}

export interface QueryOptions extends Pick<ResolvConf, "timeoutMs" | "attempts" | "usesTcpOnly"> {
  /** Returns the servers' IP addresses, in the order in which the next query tries them. */
  nextServers(): readonly NameServerAddress[];
  readonly signal: AbortSignal;
}

/** A server has sent records. Unless `isMalformed`, there is at least one. */
export interface DnsAnswer<Record> extends Pick<DnsResponse<Record>, "records" | "isMalformed"> {
  /** As host:port. */
  readonly server: string;
}

/**
 * Tries the servers in turn until one has the records, or knows that there are none. `name` ends
 * with a dot.
 * @throws the signal's reason (rejects). Every other failure is returned.
 */
export async function queryServers<Type extends keyof DnsRecords>(
  name: string,
  type: Type,
  options: QueryOptions,
): Promise<DnsAnswer<DnsRecords[Type]> | DnsError> {
  const servers = options.nextServers();
  let failure = new DnsError(name, NO_SUCH_HOST);
  for (let attempt = 0; attempt < options.attempts; attempt++) {
    for (const address of servers) {
      const server = address.text;
      const query = { id: nodeCrypto().randomInt(0x10000), name, type };
      const response = await exchange(query, address, options);
      const reason = typeof response === "string" ? response : failureOf(response);
      if (reason === undefined) return { ...(response as DnsResponse<DnsRecords[Type]>), server };
      failure = new DnsError(name, reason, server);
      if (reason === NO_SUCH_HOST) return failure;
    }
  }
  return failure;
}

/** Returns why a response has no records. For any reason but `NO_SUCH_HOST`, we ask again. */
function failureOf(response: DnsResponse<unknown>): string | undefined {
  if (response.code === NAME_ERROR) return NO_SUCH_HOST;
  if (response.code !== 0) return "server misbehaving";
  if (response.isLameReferral) return "lame referral";
  if (response.hasType) return undefined;
  return response.isMalformed ? MALFORMED : NO_SUCH_HOST;
}

/** Returns the server's response, or the reason why there is none. */
async function exchange<Type extends keyof DnsRecords>(
  query: DnsQuery<Type>,
  server: NameServerAddress,
  options: QueryOptions,
): Promise<DnsResponse<DnsRecords[Type]> | string> {
  // Loaded on first use, because most processes only see IP addresses.
  const { encodeQuery, MAX_DATAGRAM_BYTES, readResponse } = await import("./dns-message.ts");
  // Go's setting for name servers that fail on EDNS.
  const request = encodeQuery(query, !/\bnetedns0=0\b/.test(process.env["GODEBUG"] ?? ""));
  if (!options.usesTcpOnly) {
    const response = await roundTrip(overUdp, { ...options, server, request }, (datagram) => {
      const read = readResponse(datagram.subarray(0, MAX_DATAGRAM_BYTES), query);
      // Anyone can send such a datagram, so it must not end the wait for the real response.
      if (read === "unreadable" || read === "unrelated") return undefined;
      return read === "invalid" ? INVALID : read;
    });
    if (typeof response === "string" || !response.isTruncated) return response;
  }
  return roundTrip(overTcp, { ...options, server, request }, (message) => {
    const read = readResponse(message, query);
    if (read === "unreadable") return MALFORMED;
    return typeof read === "string" ? INVALID : read;
  });
}

interface TransportHooks {
  readonly onMessage: (message: Buffer) => void;
  readonly onError: (error: Error) => void;
}

/** Sends a request, and returns the function that closes its socket. */
type Transport = (server: NameServerAddress, request: Buffer, hooks: TransportHooks) => () => void;

interface Trip extends Pick<QueryOptions, "timeoutMs" | "signal"> {
  readonly server: NameServerAddress;
  readonly request: Buffer;
}

/**
 * Returns the first result of `read`, or the reason why there is none.
 * @throws the signal's reason (rejects)
 */
async function roundTrip<Result>(
  transport: Transport,
  { server, request, timeoutMs, signal }: Trip,
  read: (message: Buffer) => Result | undefined,
): Promise<Result | string> {
  // A socket can fail without any I/O, and many such attempts in a row would block the thread.
  await new Promise((resolve) => setImmediate(resolve));
  signal.throwIfAborted();
  let settle!: (result: Result | string) => void;
  const settled = new Promise<Result | string>((resolve) => (settle = resolve));
  const giveUp = (): void => settle(TIMED_OUT);
  const onError = (error: Error): void => settle(systemErrorText(error) ?? error.message);
  const onMessage = (message: Buffer): void => {
    const result = read(message);
    if (result !== undefined) settle(result);
  };
  const timer = setTimeout(giveUp, timeoutMs);
  signal.addEventListener("abort", giveUp);
  let close: (() => void) | undefined;
  try {
    close = transport(server, request, { onMessage, onError });
  } catch (error) {
    onError(error as Error);
  }
  const result = await settled;
  close?.();
  clearTimeout(timer);
  signal.removeEventListener("abort", giveUp);
  signal.throwIfAborted();
  return result;
}

/** Node needs an interface's name, but systemd-resolved writes its number. */
function socketAddress(host: string): string {
  return host.replace(/(?<=%)\d+$/, (index) => {
    const interfaces = Object.entries(process.getBuiltinModule("node:os").networkInterfaces());
    const found = interfaces.find(([, all]) => all?.some(({ scopeid }) => scopeid === +index));
    return found?.[0] ?? index;
  });
}

const overUdp: Transport = ({ host, port }, request, { onMessage, onError }) => {
  const address = socketAddress(host);
  // Node would pass an address with an unusual interface name to the C library, which drops it.
  const lookup: SocketOptions["lookup"] = (name, _, done) => process.nextTick(done, null, name);
  const type = isIPv4(host) ? "udp4" : "udp6";
  const socket = process.getBuiltinModule("node:dgram").createSocket({ type, lookup });
  socket.on("message", onMessage).on("error", onError);
  // A connected socket receives only from the server, and learns when its port is closed.
  socket.on("connect", () => socket.send(request, (error) => error && onError(error)));
  socket.connect(port, address);
  return () => socket.removeAllListeners("connect").close();
};

/** Over TCP, two bytes of length precede each message (RFC 1035, section 4.2.2). */
const overTcp: Transport = ({ host, port }, request, { onMessage, onError }) => {
  const address = socketAddress(host);
  const received = Buffer.allocUnsafeSlow(2 + 0xffff);
  let size = 0;
  const socket = new Socket().on("error", onError).on("data", (data: Buffer) => {
    size += data.copy(received, size);
    const end = 2 + received.readUInt16BE(0);
    if (size >= end) onMessage(received.subarray(2, end));
  });
  socket.on("end", () => onError(new Error(size === 0 || size === 2 ? "EOF" : "unexpected EOF")));
  socket.connect(port, address);
  socket.write(Buffer.concat([Buffer.of(request.length >> 8, request.length), request]));
  return () => socket.destroy();
};
