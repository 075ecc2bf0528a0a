// Reads request bodies on the peer port, with a size limit per body and a shared memory budget. An
// oversized body is rejected and its connection is closed.

import type { Clock, PeerHandlers, PeerResponse } from "../../io/io.ts";
import type { SharedBudget } from "../../io/shared-budget.ts";
import type { Message } from "../../wire/generated/messages/raft.ts";
import type { Http1Exchange } from "../http1/connection.ts";
import { type HttpExchange, sendPlainError } from "../http1/exchange.ts";
import { UnreadBytes } from "../unread-bytes.ts";

/**
 * etcd's limit for requests with a body (leases, hashes).
 * @fixed Peers rely on it when they size their requests.
 */
export const MAX_PEER_REQUEST_BYTES: number = 64 * 1024;
/** Limits the time for one body to arrive; the same value as in etcd. */
const BODY_TIMEOUT_MS = 300_000;

export class RequestBodies {
  readonly #clock: Clock;
  readonly #budget: SharedBudget;

  constructor(clock: Clock, budget: SharedBudget) {
    this.#clock = clock;
    this.#budget = budget;
  }

  /** Calls `done` once, with an error if the body is too large, too slow or truncated. */
  read(exchange: Http1Exchange, maxBytes: number, done: (body: Uint8Array | Error) => void): void {
    // Most periodic requests have no body, and need neither a timer nor an account.
    const { "content-length": length = "0", "transfer-encoding": encoding } = exchange.headers;
    if (length === "0" && encoding === undefined) {
      done(new Uint8Array(0));
      return;
    }
    // Use one buffer rather than a list of chunks, because a client could send one byte per chunk.
    const input = new UnreadBytes();
    let isDone = false;
    const finish = (body: Uint8Array | Error): void => {
      if (isDone) return;
      isDone = true;
      timer.cancel();
      account.close();
      done(body);
    };
    const reject = (text: string): void => {
      // The connection ends with the response, and the rest of the body is discarded.
      exchange.closesConnection = true;
      finish(new Error(text));
    };
    // The budget is shared fairly among client networks (an IPv4 address or an IPv6 /64 prefix).
    const account = this.#budget.open(exchange.network, {
      evict: () => reject("http: too many incomplete request bodies"),
    });
    const timer = this.#clock.after(BODY_TIMEOUT_MS, () => reject("i/o timeout"));
    exchange.body = {
      onData: (chunk) => {
        if (isDone) return;
        if (account.chargedBytes + chunk.length <= maxBytes) {
          account.charge(chunk.length);
          input.append(chunk);
        } else reject("http: request body too large");
      },
      onEnd: () => finish(input.bytes.slice(0, input.end)),
      onClosed: () => finish(new Error("unexpected EOF")),
    };
  }
}

// The functions below send responses on the peer port, in the same format as Go's net/http.

export function sendResponse(
  exchange: HttpExchange,
  { status, headers, body }: PeerResponse,
): void {
  const canonicalHeaders = Object.entries(headers).map(
    ([name, value]) => [canonicalHeaderName(name), value] as const,
  );
  exchange.respond(status, canonicalHeaders, body);
}

export function sendMethodNotAllowed(exchange: HttpExchange, allow: string): void {
  exchange.setHeader("Allow", allow);
  sendPlainError(exchange, 405, "Method Not Allowed");
}

/** Part of the response to a message from a removed member. etcd sends the same text. */
export const REMOVED_TEXT = "from removed member";
/** The response to traffic addressed to another member, such as the URL's previous owner. */
export const TO_MISMATCH = "to field mismatch";

/**
 * Returns the error response for a message that this member must reject, or null if there is none.
 *
 * An etcd member takes every 403 to mean that it was removed from the cluster, and shuts down
 * permanently. We therefore respond with 412 to a message that is addressed to another member, as
 * we do for a misaddressed stream. (etcd 3.7 responds to such a message with 500.)
 */
export function messageRejection(local: PeerHandlers, message: Message): PeerResponse | null {
  if (local.isRemoved(message.from)) {
    const body = JSON.stringify({ message: `cannot process message ${REMOVED_TEXT}` });
    const headers = { "content-type": "application/json" };
    return { status: 403, headers, body: Buffer.from(body) };
  }
  if (message.to === local.memberId) return null;
  const headers = {
    "content-type": "text/plain; charset=utf-8",
    "x-content-type-options": "nosniff",
  };
  return { status: 412, headers, body: Buffer.from(`${TO_MISMATCH}\n`) };
}

/** Capitalizes a header name as Go does, so "x-etcd-cluster-id" becomes "X-Etcd-Cluster-Id". */
function canonicalHeaderName(name: string): string {
  return name.replace(/(^|-)[a-z]/g, (start) => start.toUpperCase());
}
