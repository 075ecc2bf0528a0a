// Helpers for HTTP requests between members: sending them, and formatting responses as etcd does.
// Quorate's own methods are built on these, in peer-rpc.ts.

import { byteText } from "../base/byte-text.ts";
import { printable } from "../base/printable.ts";
import type { Network, PeerRequest, PeerResponse } from "../io/io.ts";
import { PeerError } from "../io/peer-error.ts";
import { attempt, type Task, waitFor } from "../io/task.ts";
import {
  decodeMemberValue,
  encodeMember,
  type MemberRecord,
  parseWithIds,
} from "../state/members.ts";

/** The paths of auto-join's protocol (additions/auto-join/protocol.ts). */
export const JOIN_PREFIX = "/quorate/join/";

interface PeerQuery<Result> {
  readonly network: Pick<Network, "request">;
  readonly urls: readonly string[];
  readonly request: PeerRequest;
  /** Decodes the response. If it throws, the next URL is tried. */
  readonly read: (response: PeerResponse) => Result;
  /** Called for each address that failed. */
  readonly onFailure?: (url: string, error: Error) => void;
}

/**
 * Tries a member's peer URLs in order, and returns the first usable result.
 * @throws the last error
 */
export function* queryPeer<Result>(query: PeerQuery<Result>): Task<Result> {
  let lastError: Error = new PeerError("local", "the member has no address");
  for (const url of query.urls) {
    const result = yield* attempt(queryUrl(query, url));
    if (!(result instanceof Error)) return result;
    query.onFailure?.(url, result);
    lastError = result;
  }
  throw lastError;
}

function* queryUrl<Result>(
  { network, request, read }: PeerQuery<Result>,
  url: string,
): Task<Result> {
  return read(yield* waitFor<PeerResponse>((resume) => network.request(url, request, resume)));
}

/** Longer error messages from a peer are cut off, because they end up in logs and reports. */
const MAX_ERROR_TEXT_BYTES = 200;

/** Returns the start of the message in a peer's error response. */
export function errorTextOf({ status, body }: PeerResponse): string {
  const text = Buffer.from(body.subarray(0, MAX_ERROR_TEXT_BYTES)).toString().trim();
  return printable(text) || `HTTP status ${status}`;
}

// Formats responses to peers as Go's net/http does.

/** Returns a line of text with the same headers as Go's http.Error. */
export function textResponse(status: number, text: string): PeerResponse {
  const headers = {
    "content-type": "text/plain; charset=utf-8",
    "x-content-type-options": "nosniff",
  };
  return { status, headers, body: Buffer.from(`${text}\n`) };
}

export function jsonResponse(status: number, body: string | Uint8Array): PeerResponse {
  const bytes = typeof body === "string" ? Buffer.from(body) : body;
  return { status, headers: { "content-type": "application/json" }, body: bytes };
}

export function methodNotAllowed(allow: string): PeerResponse {
  const response = textResponse(405, "Method Not Allowed");
  return { ...response, headers: { allow, ...response.headers } };
}

// The JSON list of members that peers exchange in GET /members and in the response to a promotion.

const encoder = new TextEncoder();

/** Encodes the members, followed by a newline as Go's encoder writes it. */
export function encodePeerMembers(members: readonly MemberRecord[]): Uint8Array {
  const list = members.map((member) => byteText(encodeMember(member))).join(",");
  return encoder.encode(`[${list}]\n`);
}

/** @throws SyntaxError if `bytes` is not a list of members */
export function decodePeerMembers(bytes: Uint8Array): MemberRecord[] {
  const list = parseWithIds(bytes);
  if (list === null) return [];
  if (!Array.isArray(list)) throw new SyntaxError("the response is not a list of members");
  return list.map((value) => {
    // `isPromote` belongs to a membership change, not to the member.
    const { isPromote: _isPromote, ...member } = decodeMemberValue(value);
    return member;
  });
}

/** A peer's response to GET /members. */
export interface PeerMembers {
  readonly clusterId: bigint;
  readonly members: readonly MemberRecord[];
  readonly headers: PeerResponse["headers"];
}

/** @throws Error if none of `urls` gives a usable response */
export function fetchPeerMembers(
  query: Pick<PeerQuery<PeerMembers>, "network" | "urls" | "onFailure">,
  timeoutMs: number,
): Task<PeerMembers> {
  const read = ({ headers, body }: PeerResponse): PeerMembers => {
    const members = decodePeerMembers(body);
    const clusterId = headers["x-etcd-cluster-id"] ?? "";
    if (!/^[0-9a-f]{1,16}$/i.test(clusterId)) {
      throw new Error(`invalid cluster ID in the response: "${clusterId}"`);
    }
    return { clusterId: BigInt(`0x${clusterId}`), members, headers };
  };
  return queryPeer({ ...query, request: { method: "GET", path: "/members", timeoutMs }, read });
}
