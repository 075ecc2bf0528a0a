// Options for TCP connections that match Go's dialer, where Node's defaults differ from it.

import { isIP, type LookupFunction, type Socket, type TcpNetConnectOpts } from "node:net";
import { lookupHostOrStale } from "./resolver.ts";

/** Idle time before TCP keepalive probes detect a host that has vanished. etcd uses the same. */
export const TCP_KEEPALIVE_DELAY_MS = 30_000;

/**
 * How long to wait for one address of a host before trying the next. Go lets the earlier attempt
 * continue in parallel, but Node abandons it, so Node's default of 250 ms fails on high-latency
 * links.
 */
const ADDRESS_ATTEMPT_MS = 1000;

const lookup: LookupFunction = (host, { all, family }, done) => {
  lookupHostOrStale(host).then(
    (addresses) => {
      const found = addresses.map((address) => ({ address, family: isIP(address) }));
      // When a local address is set, Node asks for a single remote address of the same IP family.
      const first = found.find((candidate) => candidate.family === family) ?? found[0]!;
      if (all === true) done(null, found);
      else done(null, first.address, first.family);
    },
    (error: NodeJS.ErrnoException) => done(error, []),
  );
};

/** Returns the options for `net.connect` or `tls.connect` to reach a host. */
export function tcpOptions(host: string, port: number, localAddress?: string): TcpNetConnectOpts {
  const options = { host, port, lookup, autoSelectFamilyAttemptTimeout: ADDRESS_ATTEMPT_MS };
  if (localAddress === undefined) return options;
  return { ...options, localAddress, family: isIP(localAddress) };
}

/**
 * Disables Nagle's algorithm and enables TCP keepalive, as Go does on every connection. These are
 * method calls because `tls.connect` ignores the corresponding options.
 */
export function configureSocket(socket: Socket): Socket {
  return socket.setNoDelay(true).setKeepAlive(true, TCP_KEEPALIVE_DELAY_MS);
}

/**
 * Returns the TLS option that sends a host name as SNI. `tls.connect` sends none by default, but
 * load balancers route on it. RFC 6066 allows neither IP addresses nor a trailing dot.
 */
export function sniOption(host: string): { readonly servername?: string } {
  return isIP(host) === 0 ? { servername: host.replace(/\.$/, "") } : {};
}
