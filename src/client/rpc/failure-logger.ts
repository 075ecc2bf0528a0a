// Logs failed attempts for etcdctl and the proxy.

import type { Logger } from "../../base/log.ts";
import type { SocketAddresses } from "../../net/grpc/client.ts";
import { statusText } from "../../wire/status-text.ts";
import type { FailedAttempt } from "./call-engine.ts";

/** Returns a function that logs failed attempts as etcd's own clients do. */
export function failureLogger(
  log: Logger,
  endpoints: readonly string[],
): (failure: FailedAttempt) => void {
  const target = `etcd-endpoints:///${endpoints[0]?.replace(/^\w+:\/\//, "") ?? ""}`;
  return ({ method, attempt, error, peer }) =>
    log.warn("retrying of unary invoker failed", {
      target,
      peer: peerText(peer),
      method,
      attempt,
      error: statusText(error),
    });
}

/** Formats a peer like grpc-go. */
function peerText(peer: SocketAddresses | undefined): string {
  if (peer?.remoteAddress === undefined) {
    return "Peer{Addr: <nil>, LocalAddr: <nil>, AuthInfo: <nil>}";
  }
  const remote = `${peer.remoteAddress}:${peer.remotePort}`;
  const local = `${peer.localAddress}:${peer.localPort}`;
  const security = "encrypted" in peer ? "tls" : "insecure";
  return `Peer{Addr: '${remote}', LocalAddr: '${local}', AuthInfo: '${security}'}`;
}
