// The peer requests of --auto-join. docs/internals/auto-join.md explains the protocol.
//
// A member is empty if it has no WAL. The founders are the members listed in --initial-cluster.
//
//   POST /quorate/join/…   body           from → to
//   probe                  nothing        any member, or `etcd init` → any member
//   announce               the sender     running member → empty member
//   prepare?ticket=T       the founders   `etcd init` → empty founder
//   bootstrap?ticket=T     nothing        `etcd init` → the first founder
//   admit?version=X.Y.Z    the sender     empty member → running member
//   standing?cluster=ID&member=ID         member with data → running member
//
// `probe` asks for the recipient's state. `announce` gives the recipient an address at which it can
// find its cluster. `prepare` asks it to durably save the founders of a new cluster, and
// `bootstrap` to start that cluster. `admit` asks it to add the sender to its cluster. `standing`
// asks it whether a member was removed, and by whom.
//
// Bodies are lists of members, encoded as for GET /members. A successful response reports the
// recipient's state. With a shared secret, every request carries an HMAC of its path and body, and
// every response an HMAC of its contents and of the request's HMAC. A nonce in the path makes each
// request unique, so a response cannot be replayed.

import { createHmac, timingSafeEqual } from "node:crypto";
import { KeyedSet } from "../../base/keyed-map.ts";
import { printable } from "../../base/printable.ts";
import { parseEtcdUrl } from "../../base/urls.ts";
import type { Network, PeerRequest, PeerResponse, Random } from "../../io/io.ts";
import type { Task } from "../../io/task.ts";
import {
  decodePeerMembers,
  encodePeerMembers,
  JOIN_PREFIX,
  methodNotAllowed,
  queryPeer,
  textResponse,
} from "../../server/peer-http.ts";
import { idText, type MemberRecord } from "../../state/members.ts";

/** Allows for a DNS lookup and a TLS handshake between regions. */
export const PROBE_TIMEOUT_MS = 2000;
/** The pause before a sender asks again. */
export const RETRY_MS = 500;
/**
 * Limits an encoded list of members. A member needs a few hundred bytes.
 * @atLeast 2048 An ordinary cluster must fit.
 */
const MAX_MEMBERS_BYTES = 16 * 1024;
/** Limits how long a request can keep a member busy with probes. Members rarely have two URLs. */
const MAX_PEER_URLS = 8;
/** Limits the text of a peer's error, which is logged. */
const MAX_ERROR_BYTES = 1024;

/** The HTTP statuses that the sender acts on. */
export const JoinStatus = {
  /** The request or the response lacks a valid signature. */
  Unauthenticated: 403,
  /** The recipient runs without --auto-join. */
  Unsupported: 404,
  /** For `standing`: auto-join has removed the ID, and the member may join again. */
  Evicted: 409,
  /** For `standing`: an operator has removed the ID. For `admit`: the sender needs a new ID. */
  Removed: 410,
  /** For `prepare`: the recipient cannot found this cluster until an operator changes it. */
  Unfit: 412,
} as const;

/** How a member that is waiting to join responds to etcd's peer requests. */
export const NO_DATA_TEXT = "the member is starting without data";

/** @fixed A shorter nonce could repeat. */
const NONCE_BYTES = 16;
const SIGNATURE_HEADER = "quorate-join-signature";
const STATE_HEADER = "quorate-join-state";
/** An empty member has no cluster ID, and sends its ticket instead. */
const CLUSTER_ID_HEADER = "x-etcd-cluster-id";

export interface JoinRequest {
  readonly action: "probe" | "announce" | "prepare" | "bootstrap" | "admit" | "standing";
  readonly members?: readonly MemberRecord[];
  readonly query?: Readonly<Record<string, string>>;
}

/** A member's state, as reported in its responses. */
export type PeerState = EmptyState | ClusterState;

export interface EmptyState {
  readonly isEmpty: true;
  readonly self: MemberRecord;
  /**
   * A random number that the next `prepare` or `bootstrap` request must quote. It is kept only in
   * memory, and changes with each accepted request, so that no request can take effect later.
   */
  readonly ticket: bigint;
}

export interface ClusterState {
  readonly isEmpty: false;
  readonly clusterId: bigint;
  readonly members: readonly MemberRecord[];
}

/** A response with a status other than 200. */
export class JoinRejection extends Error {
  readonly status: number;

  constructor(status: number, message: string) {
    super(message);
    this.status = status;
  }
}

export type JoinResult = PeerState | Error;

/** Sends and receives join requests. */
export class JoinChannel {
  readonly #network: Pick<Network, "request">;
  readonly #random: Random;
  readonly #secret: string | undefined;

  /** Without `secret`, the transport must authenticate peers. */
  constructor(
    { network, random }: { readonly network: Pick<Network, "request">; readonly random: Random },
    secret: string | undefined,
  ) {
    this.#network = network;
    this.#random = random.fork("join nonces");
    this.#secret = secret;
  }

  /**
   * Sends a request to the first of `urls` that accepts it.
   * @throws JoinRejection, or another Error if there is no usable response
   */
  send(
    urls: readonly string[],
    { action, members = [], query, timeoutMs }: JoinRequest & { readonly timeoutMs?: number },
  ): Task<PeerState> {
    const nonce = Buffer.from(this.#random.bytes(NONCE_BYTES)).toString("hex");
    const path = `${JOIN_PREFIX}${action}?${new URLSearchParams({ ...query, nonce })}`;
    const body = encodePeerMembers(members);
    const signature = this.#sign(path, body);
    const request = {
      method: "POST",
      path,
      headers: { [SIGNATURE_HEADER]: signature },
      body,
      timeoutMs: timeoutMs ?? PROBE_TIMEOUT_MS,
    };
    const read = (response: PeerResponse): PeerState => {
      if (hasSignature(response, this.#signResponse(signature, response)))
        return decodeState(response);
      throw unsignedResponseError(response);
    };
    return queryPeer({ network: this.#network, urls, request, read });
  }

  /** Authenticates and decodes a request, passes it to `handle`, and encodes the result. */
  receive(
    { method, path, headers = {}, body = new Uint8Array(0) }: PeerRequest,
    respond: (response: PeerResponse) => void,
    handle: (request: Required<JoinRequest>, done: (result: JoinResult) => void) => void,
  ): void {
    if (method !== "POST") respond(methodNotAllowed("POST"));
    else if (body.length > MAX_MEMBERS_BYTES)
      respond(textResponse(413, "the request is too large"));
    else if (!hasSignature({ headers }, this.#sign(path, body))) {
      const text = "the members have different --auto-join-secret-file contents";
      respond(textResponse(JoinStatus.Unauthenticated, text));
    } else {
      const respondSigned = (response: PeerResponse): void => {
        const signature = this.#signResponse(headers[SIGNATURE_HEADER]!, response);
        respond({ ...response, headers: { ...response.headers, [SIGNATURE_HEADER]: signature } });
      };
      const request = decodeRequest(path, body);
      if (request === undefined) respondSigned(textResponse(400, "malformed join request"));
      else if (this.#secret === undefined && !request.members.every(usesTls)) {
        // The probe of a plaintext URL would not prove that the sender owns it.
        const text = "peer URLs must use TLS unless --auto-join-secret-file is set";
        respondSigned(textResponse(JoinStatus.Unauthenticated, text));
      } else handle(request, (result) => respondSigned(encodeResult(result)));
    }
  }

  /** `head` is a request's path, which starts with "/", or the JSON array from `#signResponse`. */
  #sign(head: string, body: Uint8Array): string {
    if (this.#secret === undefined) return "none";
    return createHmac("sha256", this.#secret).update(`${head}\n`).update(body).digest("hex");
  }

  #signResponse(requestSignature: string, { status, headers, body }: PeerResponse): string {
    const head = [requestSignature, status, headers[STATE_HEADER], headers[CLUSTER_ID_HEADER]];
    return this.#sign(JSON.stringify(head), body);
  }
}

function hasSignature({ headers }: Pick<PeerResponse, "headers">, signature: string): boolean {
  const actual = Buffer.from(headers[SIGNATURE_HEADER] ?? "");
  const expected = Buffer.from(signature);
  return actual.length === expected.length && timingSafeEqual(actual, expected);
}

/**
 * Anyone at the peer's address could have sent such a response, so its status is not passed on. The
 * exception is 404, which a member without --auto-join cannot sign, and which costs no data.
 */
function unsignedResponseError(response: PeerResponse): JoinRejection {
  if (response.status === JoinStatus.Unsupported) {
    return new JoinRejection(JoinStatus.Unsupported, "it is running without --auto-join");
  }
  const text = `${errorText(response)} (unsigned response with HTTP status ${response.status})`;
  return new JoinRejection(JoinStatus.Unauthenticated, text);
}

function errorText({ body }: Pick<PeerResponse, "body">): string {
  return printable(Buffer.from(body.subarray(0, MAX_ERROR_BYTES)).toString().trim());
}

/** Reports whether two members have the same peer URLs, in any order. */
export function haveSameUrls(a: MemberRecord, b: MemberRecord): boolean {
  return a.peerUrls.toSorted().join() === b.peerUrls.toSorted().join();
}

function decodeRequest(path: string, body: Uint8Array): Required<JoinRequest> | undefined {
  const [action, search] = path.slice(JOIN_PREFIX.length).split("?", 2);
  try {
    const members = decodePeerMembers(body);
    const isValid =
      ((action === "probe" || action === "bootstrap" || action === "standing") &&
        members.length === 0) ||
      (action === "prepare" && members.length > 0) ||
      ((action === "announce" || action === "admit") && members.length === 1);
    if (!isValid || !members.every(isWellFormed)) return undefined;
    if (new KeyedSet(members.map(({ id }) => id)).size < members.length) return undefined;
    return {
      action,
      members: members.map(withoutAttributes),
      query: Object.fromEntries(new URLSearchParams(search)),
    };
  } catch {
    return undefined;
  }
}

/**
 * Reports whether a member has a valid ID and valid peer URLs. This matters because etcd members
 * exit if the membership contains a malformed URL.
 * @throws UrlError
 */
function isWellFormed({ id, peerUrls }: MemberRecord): boolean {
  const isValidId = id !== 0n && id === BigInt.asUintN(64, id);
  const isValidCount = peerUrls.length > 0 && peerUrls.length <= MAX_PEER_URLS;
  return isValidId && isValidCount && peerUrls.every((url) => parseEtcdUrl(url).text === url);
}

function usesTls({ peerUrls }: MemberRecord): boolean {
  return peerUrls.every((url) => /^(https|unixs):/.test(url));
}

/** Drops the fields that a peer must not choose, because founders are written to the first log. */
function withoutAttributes({ id, name, peerUrls }: MemberRecord): MemberRecord {
  return { id, name, peerUrls, isLearner: false, clientUrls: [] };
}

function encodeResult(result: JoinResult): PeerResponse {
  if (result instanceof Error) {
    return textResponse(result instanceof JoinRejection ? result.status : 503, result.message);
  }
  const headers = {
    "content-type": "application/json",
    [STATE_HEADER]: result.isEmpty ? "empty" : "member",
    [CLUSTER_ID_HEADER]: idText(result.isEmpty ? result.ticket : result.clusterId),
  };
  const members = result.isEmpty ? [result.self] : result.members;
  return { status: 200, headers, body: encodePeerMembers(members) };
}

/** @throws JoinRejection, or another Error if the response is malformed */
function decodeState({ status, headers, body }: PeerResponse): PeerState {
  if (status !== 200) throw new JoinRejection(status, errorText({ body }));
  const isEmpty = headers[STATE_HEADER] === "empty";
  const hex = headers[CLUSTER_ID_HEADER] ?? "";
  const members = decodePeerMembers(body);
  const isValid = isEmpty
    ? members.length === 1 && members.every(isWellFormed)
    : headers[STATE_HEADER] === "member";
  if (!isValid || !/^[0-9a-f]{1,16}$/.test(hex)) throw new Error("malformed join response");
  return isEmpty
    ? { isEmpty, self: withoutAttributes(members[0]!), ticket: BigInt(`0x${hex}`) }
    : { isEmpty, clusterId: BigInt(`0x${hex}`), members };
}
