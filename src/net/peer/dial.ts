// Dials a peer URL with the scheme http, https, unix or unixs.
//
// Peer URLs are part of the replicated membership, and etcd accepts invalid URLs, for example with
// port 238000. This code never throws for them. The dial fails like any other connection error and
// is retried later, when the URL may have been corrected.

import { Socket } from "node:net";
import { parseEtcdUrl } from "../../base/urls.ts";
import { connectSocket } from "../connect.ts";
import { type ClientTls, dialOptions } from "../grpc/client-tls.ts";
import { joinHostPort } from "../resolver.ts";
import type { PeerTls } from "./peer-tls.ts";

const MAX_PORT = 65_535;
/** A member without peer TLS flags can still dial an https:// URL. */
const DEFAULT_TLS: ClientTls = {};
/** As in Go, a URL with an empty port uses the scheme's default. */
const DEFAULT_PORTS = { http: 80, https: 443 } as const;

export interface PeerAddress {
  readonly isSecure: boolean;
  /** Path of the socket file, or null. */
  readonly socketPath: string | null;
  /** The host to dial, and the name that the peer's certificate must be valid for. */
  readonly host: string;
  readonly port: number;
  /** "127.0.0.1:2380", for logs. */
  readonly text: string;
  /** The Host header value. Go's server rejects one that contains a path. */
  readonly authority: string;
  /** Why the address is invalid, or null. */
  readonly invalidReason: string | null;
}

/** Parses a peer URL. Never throws; an invalid URL is reported in `invalidReason`. */
export function peerAddress(url: string): PeerAddress {
  try {
    const { scheme, host, hostname, port: digits, path } = parseEtcdUrl(url);
    const isSecure = scheme === "https" || scheme === "unixs";
    if (scheme === "unix" || scheme === "unixs") {
      const text = host + path;
      const place = { socketPath: text, host: hostname || "localhost", port: 0 };
      const invalidReason = text === "" ? `no socket file in ${url}` : null;
      return { isSecure, ...place, text, authority: "localhost", invalidReason };
    }
    const port = digits === "" ? DEFAULT_PORTS[scheme] : Number(digits);
    const name = decodeURIComponent(hostname);
    const text = joinHostPort(name, port);
    const invalidReason = port > MAX_PORT ? `dial tcp: address ${digits}: invalid port` : null;
    return { isSecure, socketPath: null, host: name, port, text, authority: text, invalidReason };
  } catch (error) {
    const invalidReason = url === "" ? "the member has no peer URL" : (error as Error).message;
    const nowhere = { isSecure: false, socketPath: null, host: "", port: 0 };
    return { ...nowhere, text: url, authority: "localhost", invalidReason };
  }
}

/** Options for outgoing connections. */
export interface DialOptions {
  readonly tls: PeerTls | undefined;
  /** The source address for outgoing connections; undefined lets the kernel choose. */
  readonly localAddress: string | undefined;
}

interface DialHooks {
  /** Called once the socket is writable. */
  onReady(): void;
  /** Replaces the socket's "data" event. The bytes are valid only during the call. */
  onData(bytes: Uint8Array): void;
}

/**
 * All errors, including an invalid address and unreadable certificate files, are emitted as the
 * socket's "error" event.
 */
export function dial(address: PeerAddress, options: DialOptions, hooks: DialHooks): Socket {
  const { host, port, socketPath: path, isSecure, invalidReason } = address;
  if (invalidReason !== null) return new Socket().destroy(new Error(invalidReason));
  const socket = connectSocket(path === null ? { host, port } : { path }, {
    tls: isSecure
      ? () => options.tls?.clientOptions(host) ?? dialOptions(DEFAULT_TLS, host)
      : undefined,
    localAddress: options.localAddress,
    // Probes give up sooner than a lookup fails over to the next name server.
    completesLookup: true,
    onData: (bytes) => hooks.onData(bytes),
  });
  return socket.once(isSecure ? "secureConnect" : "connect", () => hooks.onReady());
}
