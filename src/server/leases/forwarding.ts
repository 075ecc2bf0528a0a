// Forwards lease requests to the leader, which alone knows how long leases live. The request goes
// over the peer port. If the leader changes meanwhile, the new one is asked, until the request
// times out.
//
// Each request in progress has a connection to the leader, so there is a limit, and clients take
// turns: one that sends thousands of renewals delays its own.
//
//   renew       POST <leader>/leases            a LeaseKeepAliveRequest
//   timeToLive  POST <leader>/leases/internal   a LeaseInternalRequest

import { FairQueue } from "../../base/fair-queue.ts";
import type { Clock, Network, PeerResponse } from "../../io/io.ts";
import type { Raft } from "../../raft/raft.ts";
import type { Members } from "../../state/members.ts";
import { Errors } from "../../wire/errors.ts";
import { encodeLeaseInternalRequest } from "../../wire/generated/messages/lease.ts";
import {
  decodeLeaseKeepAliveResponse,
  encodeLeaseKeepAliveRequest,
} from "../../wire/generated/messages/rpc-lease.ts";
import { Reader } from "../../wire/protobuf/reader.ts";
import type { RpcError } from "../../wire/status.ts";
import { askPeer } from "../cluster/ask-peer.ts";
import { requestTimeoutMs } from "../options.ts";

/**
 * Limits the requests in progress. With a leader that is 100 ms away this is enough to renew 15,000
 * leases of 10 s.
 */
const IN_PROGRESS_MAX = 512;
/** Limits the requests that wait. Above it, the client with the most loses its oldest one. */
const WAITING_MAX = 50_000;
/** Delay before a request without a usable response is retried. */
const RETRY_MS = 50;
/**
 * Timeout of one attempt in election timeouts: the leader may be gone after that, so the current
 * one is asked. Both requests are safe to repeat; a second renewal has the same effect as the
 * first.
 */
const ATTEMPT_ELECTIONS = 2;

export interface LeaseForwardingParts {
  readonly clock: Clock;
  readonly network: Pick<Network, "ask">;
  readonly raft: Raft;
  readonly members: Members;
  readonly memberId: bigint;
  readonly options: { readonly electionMs: number };
  /** Returns true if this member leads and measures the leases. */
  readonly isPrimary: () => boolean;
}

interface Asking<Result> {
  readonly path: string;
  readonly body: Uint8Array;
  readonly read: (response: PeerResponse) => Result;
  /** Called if this member has become the leader: the caller handles the request locally. */
  readonly here: () => void;
  readonly done: (result: Result | RpcError) => void;
  readonly untilMs: number;
}

interface Waiting {
  begin(): void;
  refuse(): void;
}

/** The only field of LeaseInternalResponse, and the first of LeaseTimeToLiveResponse. */
const RESPONSE_TAG = (1 << 3) | 2;
const HEADER_TAG = (1 << 3) | 2;

/** The result for a lease that does not exist. */
interface NotFound {
  readonly isMissing: true;
}

const NOT_FOUND: NotFound = { isMissing: true };

/**
 * Receives the result of a forwarded renewal. One method is called once: `here` if this member has
 * become the leader and the caller must handle the request itself.
 */
export interface RemoteRenewal {
  here(): void;
  /** The lease was renewed for this many seconds; 0 if it does not exist. */
  renewed(ttlSeconds: number): void;
  fail(error: RpcError): void;
}

interface RemoteTimeToLive {
  here(): void;
  /**
   * Passes on the leader's encoded LeaseTimeToLiveResponse without its header; undefined if the
   * lease does not exist. It is not decoded, because it may have a million keys.
   */
  answered(response: Uint8Array | undefined): void;
  fail(error: RpcError): void;
}

export class LeaseForwarding {
  readonly #parts: LeaseForwardingParts;
  /** Requests that wait, by client. */
  readonly #waiting = new FairQueue<Waiting>();
  #inProgress = 0;
  #isStopped = false;

  constructor(parts: LeaseForwardingParts) {
    this.#parts = parts;
  }

  /** `client` is the address of the client's connection. */
  renew(id: bigint, client: string, renewal: RemoteRenewal): void {
    this.#start<{ readonly ttl: number } | NotFound>(client, {
      path: "/leases",
      body: encodeLeaseKeepAliveRequest({ id }),
      read: (response) => readResponse(response, decodeLeaseKeepAliveResponse),
      here: () => renewal.here(),
      done: (result) => {
        if ("isMissing" in result) renewal.renewed(0);
        else if ("ttl" in result) renewal.renewed(result.ttl);
        else renewal.fail(result);
      },
    });
  }

  timeToLive(id: bigint, keys: boolean, client: string, asked: RemoteTimeToLive): void {
    this.#start<{ readonly response: Uint8Array } | NotFound>(client, {
      path: "/leases/internal",
      body: encodeLeaseInternalRequest({ leaseTimeToLiveRequest: { id, keys } }),
      read: (response) => readResponse(response, (bytes) => ({ response: timeToLiveIn(bytes) })),
      here: () => asked.here(),
      done: (result) => {
        if ("isMissing" in result) asked.answered(undefined);
        else if ("response" in result) asked.answered(result.response);
        else asked.fail(result);
      },
    });
  }

  stop(): void {
    this.#isStopped = true;
  }

  #start<Result extends object>(client: string, asking: Omit<Asking<Result>, "untilMs">): void {
    const { clock, options } = this.#parts;
    const untilMs = clock.monotonicMs() + requestTimeoutMs(options);
    const end = (): void => {
      this.#inProgress--;
      this.#next();
    };
    const here = (): void => {
      end();
      asking.here();
    };
    const done = (result: Result | RpcError): void => {
      end();
      asking.done(result);
    };
    this.#waiting.add(client, {
      begin: () => this.#ask({ ...asking, here, done, untilMs }),
      refuse: () => asking.done(Errors.RequestTooManyRequests),
    });
    if (this.#waiting.size > WAITING_MAX) this.#waiting.evict()!.refuse();
    this.#next();
  }

  #next(): void {
    while (this.#inProgress < IN_PROGRESS_MAX && this.#waiting.size > 0) {
      this.#inProgress++;
      this.#waiting.nextOldest()!.begin();
    }
  }

  #ask<Result extends object>(asking: Asking<Result>): void {
    const { clock, raft, members, memberId, network, options, isPrimary } = this.#parts;
    const leftMs = asking.untilMs - clock.monotonicMs();
    const leader = members.find(raft.lead);
    if (this.#isStopped) asking.done(Errors.Stopped);
    else if (leftMs <= 0) asking.done(leader === undefined ? Errors.NoLeader : Errors.Timeout);
    else if (leader === undefined) {
      clock.after(Math.min(options.electionMs, leftMs), () => this.#ask(asking));
    } else if (leader.id === memberId) {
      // This member was elected, but may not have applied all entries of earlier terms yet.
      if (isPrimary()) asking.here();
      else clock.after(RETRY_MS, () => this.#ask(asking));
    } else {
      const { path, body, read, done } = asking;
      const headers = { "content-type": "application/protobuf" };
      const timeoutMs = Math.min(leftMs, ATTEMPT_ELECTIONS * options.electionMs);
      const request = { method: "POST", path, headers, body, timeoutMs } as const;
      const askedMs = clock.monotonicMs();
      askPeer({ network, urls: leader.peerUrls, request, read }, (result: Result | Error) => {
        // A late response came while this member was paused: the lease may have ended since.
        const isLate = clock.monotonicMs() - askedMs >= timeoutMs;
        if (isLate || result instanceof Error) clock.after(RETRY_MS, () => this.#ask(asking));
        else done(result);
      });
    }
  }
}

/**
 * Returns the response in a LeaseInternalResponse without its header, which comes first. @throws
 * Error
 */
function timeToLiveIn(bytes: Uint8Array): Uint8Array {
  const outer = new Reader(bytes, 0, bytes.length);
  if (outer.at === outer.end || outer.tag() !== RESPONSE_TAG) {
    throw new Error("the response is empty");
  }
  const length = outer.length();
  const reader = new Reader(bytes, outer.at, outer.at + length);
  if (reader.at < reader.end && bytes[reader.at] === HEADER_TAG) reader.skip(reader.tag());
  return bytes.subarray(reader.at, reader.end);
}

/** Decodes the leader's response. @throws Error if it is not usable */
function readResponse<Result>(
  { status, body }: PeerResponse,
  decode: (bytes: Uint8Array) => Result,
): Result | NotFound {
  if (status === 404 && Buffer.from(body).toString("latin1").trim() === "lease not found") {
    return NOT_FOUND;
  }
  if (status !== 200) throw new Error(`lease: unknown answer ${status}`);
  return decode(body);
}
