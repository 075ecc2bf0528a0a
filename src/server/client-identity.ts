// How a member identifies a client: by user, certificate name, address and user agent. The port is
// left out, so that a client that opens a connection per request is still a single client.

import type { ClientSelector } from "../wire/generated/messages/quorate.ts";
import type { Caller, ClientInfo } from "../wire/rpc.ts";

/**
 * Clients choose their certificate names and user agents, so these are truncated to this length.
 * User names are not, because only administrators can choose them.
 */
const MAX_NAME_LENGTH = 128;

/** Returns the client's identity, in the form in which the admin API reports it. */
export function identify(
  clientInfo: Pick<ClientInfo, "commonName" | "remoteAddress" | "agent">,
  user: string,
): ClientSelector {
  return {
    user,
    certificateName: truncateName(clientInfo.commonName),
    address: hostOf(clientInfo.remoteAddress),
    agent: truncateName(clientInfo.agent),
  };
}

/** Like `identify`, but also remembers the result as the client that is using the connection. */
export function identifyCaller(clientInfo: ClientInfo, user: string): ClientSelector {
  const { connection, agent } = clientInfo;
  const cached = connection.identity as ClientSelector | null;
  if (cached?.user === user && cached.agent === truncateName(agent)) return cached;
  const identity = identify(clientInfo, user);
  connection.identity = identity;
  return identity;
}

/** Returns the client that is using a connection. Its user is "" until a request has named one. */
export function clientOfConnection(connection: ClientInfo): ClientSelector {
  return (connection.identity as ClientSelector | null) ?? identify(connection, "");
}

/** Returns the client's identity as a key for a Map. It is never empty. */
export function clientIdOf({ user, certificateName, address, agent }: ClientSelector): string {
  return `${user}\n${certificateName}\n${address}\n${agent}`;
}

/**
 * Returns the part of the identity that a client cannot choose. Use it to share a resource fairly,
 * because a client could multiply its share by varying its user agent.
 */
export function userOrHost(call: Caller, user: string): string {
  return user || hostOf(call.remoteAddress);
}

/** Reports whether the client matches all non-empty fields of the selector. */
export function isSelected(
  selector: ClientSelector,
  clientInfo: ClientInfo,
  user: string,
): boolean {
  return (
    matches(selector.user, user) &&
    matches(selector.certificateName, clientInfo.commonName) &&
    matches(selector.agent, clientInfo.agent) &&
    (selector.address === "" || isAddressOf(clientInfo.remoteAddress, selector.address))
  );
}

/** The truncated value matches too, because `etcdctl top` shows long values in that form. */
function matches(wanted: string, actual: string): boolean {
  return wanted === "" || wanted === actual || wanted === truncateName(actual);
}

/** Truncates a certificate name or user agent to the length that is reported. */
export function truncateName(text: string): string {
  return text.slice(0, MAX_NAME_LENGTH);
}

/** Returns an address without its port. */
function hostOf(remoteAddress: string): string {
  return remoteAddress.slice(0, hostLength(remoteAddress));
}

/** Like `hostOf(remoteAddress) === host`, but without allocating, because it runs per throttle. */
function isAddressOf(remoteAddress: string, host: string): boolean {
  return remoteAddress.startsWith(host) && hostLength(remoteAddress) === host.length;
}

function hostLength(remoteAddress: string): number {
  const colon = remoteAddress.lastIndexOf(":");
  return colon < 0 ? remoteAddress.length : colon;
}
