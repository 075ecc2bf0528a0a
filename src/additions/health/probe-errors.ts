import type { PeerErrorKind } from "../../io/peer-error.ts";
import type { MemberHealth } from "../../wire/generated/messages/quorate.ts";

export function hasProbeError({ probeErrorKind }: MemberHealth, kind: PeerErrorKind): boolean {
  return probeErrorKind === kind;
}

export function hasTlsError(member: MemberHealth): boolean {
  return hasProbeError(member, "tls");
}

export function hasDnsError(member: MemberHealth): boolean {
  return hasProbeError(member, "dns");
}

/**
 * Reports whether Raft messages can reach the member. That can be true even if probes fail with a
 * TLS or DNS error, because an established Raft stream keeps working after the certificate that
 * opened it has expired, and needs no name server.
 */
export function isConnected(member: MemberHealth): boolean {
  return member.reachable || (member.raftConnected && (hasTlsError(member) || hasDnsError(member)));
}
