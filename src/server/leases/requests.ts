// Handles the lease renewals and time-to-live requests that followers forward to the leader. The
// leader first applies everything that is committed, so that it finds a lease that was just granted
// through another member. A renewal skips that wait if those entries cannot affect its lease.
//
// Every wait has a short deadline, after which the follower retries. An etcd follower has no
// timeout per attempt, so a leader whose disk hangs would otherwise keep it from trying the next
// leader until its clients' leases had expired.

import { memoryPlan } from "../../base/memory-plan.ts";
import type { Clock, PeerResponse } from "../../io/io.ts";
import { encodeLeaseKeys } from "../../state/lease/lease-keys.ts";
import type { State } from "../../state/state.ts";
import { decodeLeaseInternalRequest } from "../../wire/generated/messages/lease.ts";
import {
  decodeLeaseKeepAliveRequest,
  encodeLeaseKeepAliveResponse,
  encodeLeaseTimeToLiveResponse,
  type LeaseTimeToLiveRequest,
} from "../../wire/generated/messages/rpc-lease.ts";
import { ProtoError } from "../../wire/protobuf/reader.ts";
import { writeUint32 } from "../../wire/protobuf/writer.ts";
import type { MemberOptions } from "../options.ts";
import { textResponse } from "../peer-http.ts";
import type { AppliedWait } from "../replication/applied-wait.ts";
import type { ReadBarrier, ReadWaiter } from "../replication/reads.ts";
import type { LeaseClock } from "./clock.ts";
import { decodeRenewalBatch, encodeRenewalBatch, RETRY_SENTINEL } from "./renewal-batch.ts";

/** Maximum size of a request, as in etcd. A valid one contains only an ID and a flag. */
const MAX_REQUEST_BYTES = 64 * 1024;
/**
 * The maximum time to delay the response to a renewal or a batch. Some renewals must wait for a log
 * entry to be applied. For example, the renewal of an expired lease waits for its revocation. That
 * can take a long time, and must not hold up the renewals of other clients.
 */
const RENEWAL_WAIT_MS = 250;

const TOO_MANY_KEYS = "the lease has too many keys to forward: ask a member that runs Quorate";
const NOT_FOUND = "lease not found";
const NOT_PRIMARY = "not a primary lessor";
/** etcd's text for status 408. A follower looks only at the status, whatever the wait was for. */
const APPLY_TIMEOUT_TEXT = "waiting for node to catch up its applied index has timed out";

/**
 * The tag of the only field of LeaseInternalResponse, and the maximum size of that field's tag and
 * length prefix.
 */
const RESPONSE_TAG = (1 << 3) | 2;
/** @fixed The size of a protobuf tag and length. */
const MAX_WRAPPER_BYTES = 6;

type Body = Uint8Array | undefined;
type Respond = (response: PeerResponse) => void;

/** Handles POST /leases, whose body is a LeaseKeepAliveRequest. */
export function handleLeaseRenewal(
  deps: { readonly clock: Clock; readonly leaseClock: LeaseClock; readonly applied: AppliedWait },
  body: Body,
  respond: Respond,
): void {
  const request = decodeOrReject(body, decodeLeaseKeepAliveRequest, respond);
  if (request === undefined) return;
  const { id } = request;
  const cancelDeadline = startDeadline(deps.clock, RENEWAL_WAIT_MS, respond);
  const finish: Respond = (response) => {
    if (cancelDeadline()) respond(response);
  };
  const renew = (isApplied: boolean): void => {
    if (!isApplied) {
      finish(textResponse(408, APPLY_TIMEOUT_TEXT));
      return;
    }
    deps.leaseClock.renew(id, {
      renewed: (ttl) => {
        if (ttl === 0) finish(textResponse(404, NOT_FOUND));
        else finish(protobufResponse(encodeLeaseKeepAliveResponse({ id, ttl })));
      },
      notPrimary: () => finish(textResponse(400, NOT_PRIMARY)),
      fail: ({ message }) => finish(textResponse(500, message)),
    });
  };
  if (deps.leaseClock.mustAwaitApply(id)) deps.applied.wait(renew);
  else renew(true);
}

/** Handles POST /quorate/leases; see renewal-batch.ts. */
export function handleRenewalBatch(
  deps: { readonly clock: Clock; readonly leaseClock: LeaseClock; readonly applied: AppliedWait },
  body: Body,
  respond: Respond,
): void {
  const ids = body && decodeRenewalBatch(body);
  if (ids === undefined) {
    respond(textResponse(400, "error unmarshalling request"));
    return;
  }
  const ttls = ids.map(() => RETRY_SENTINEL);
  let pendingCount = ids.length;
  const finish = (): void => {
    // A renewal that completes later makes the count negative, so it cannot respond again.
    pendingCount = 0;
    timer.cancel();
    const headers = { "content-type": "application/octet-stream" };
    respond({ status: 200, headers, body: encodeRenewalBatch(ttls) });
  };
  const timer = deps.clock.after(RENEWAL_WAIT_MS, finish);
  const renew = (at: number): void => {
    const settle = (ttl: bigint): void => {
      ttls[at] = ttl;
      if (--pendingCount === 0) finish();
    };
    deps.leaseClock.renew(ids[at]!, {
      renewed: (ttl) => settle(BigInt(ttl)),
      notPrimary: () => settle(RETRY_SENTINEL),
      fail: () => settle(RETRY_SENTINEL),
    });
  };
  const waiting: number[] = [];
  for (const [at, id] of ids.entries()) {
    if (deps.leaseClock.mustAwaitApply(id)) waiting.push(at);
    else renew(at);
  }
  if (waiting.length === 0) return;
  deps.applied.wait((isApplied) => {
    if (isApplied) for (const at of waiting) renew(at);
  });
}

/** Handles POST /leases/internal, whose body is a LeaseInternalRequest. */
export function handleTimeToLive(
  deps: {
    readonly clock: Clock;
    readonly state: State;
    readonly leaseClock: LeaseClock;
    readonly options: Pick<MemberOptions, "electionMs" | "memoryBytes">;
    readonly readyOrWait: ReadBarrier["readyOrWait"];
  },
  body: Body,
  respond: Respond,
): void {
  const request = decodeOrReject(body, decodeLeaseInternalRequest, respond);
  if (request === undefined) return;
  const inner = request.leaseTimeToLiveRequest ?? { id: 0n, keys: false };
  // This deadline is longer than a renewal's, because each retry needs a new ReadIndex round. A
  // leader that cannot complete a round within the election timeout is about to be replaced.
  const cancelDeadline = startDeadline(deps.clock, deps.options.electionMs, respond);
  // As for a local request, a deposed leader must not report a lease that has been revoked.
  const waiter: ReadWaiter = {
    ready: () => {
      if (cancelDeadline()) timeToLive(deps, inner, respond);
    },
    fail: ({ message }) => {
      if (cancelDeadline()) respond(textResponse(500, message));
    },
  };
  if (deps.readyOrWait(waiter)) waiter.ready();
}

/**
 * Responds with status 408 after `timeoutMs`, unless the returned function is called first. That
 * function returns true if the caller may still respond, and false if the 408 has been sent.
 */
function startDeadline(clock: Clock, timeoutMs: number, respond: Respond): () => boolean {
  let hasExpired = false;
  const timer = clock.after(timeoutMs, () => {
    hasExpired = true;
    respond(textResponse(408, APPLY_TIMEOUT_TEXT));
  });
  return () => {
    timer.cancel();
    return !hasExpired;
  };
}

function timeToLive(
  deps: {
    readonly clock: Clock;
    readonly state: State;
    readonly leaseClock: LeaseClock;
    readonly options: Pick<MemberOptions, "memoryBytes">;
  },
  { id, keys: wantsKeys }: LeaseTimeToLiveRequest,
  respond: Respond,
): void {
  const { clock, state, leaseClock } = deps;
  const lease = state.leases.find(id);
  if (lease === undefined) {
    respond(textResponse(404, NOT_FOUND));
    return;
  }
  if (!leaseClock.isPrimary) {
    respond(textResponse(500, NOT_PRIMARY));
    return;
  }
  const ttl = Math.floor(leaseClock.remainingSeconds(lease));
  const head = encodeLeaseTimeToLiveResponse({ header: {}, id, ttl, grantedTTL: lease.ttl });
  if (!wantsKeys) {
    respond(
      protobufResponse(internalResponse(head, new Uint8Array(MAX_WRAPPER_BYTES + head.length))),
    );
    return;
  }
  const keys = encodeLeaseKeys(state.mvcc, lease, {
    headBytes: MAX_WRAPPER_BYTES + head.length,
    maxBytes: memoryPlan(deps.options.memoryBytes).listedLeaseKeys,
  });
  clock.jobs.clients.runSteps(keys, { operation: "lease keys for a peer", peer: null }, (bytes) => {
    if (bytes === undefined) respond(textResponse(500, TOO_MANY_KEYS));
    else respond(protobufResponse(internalResponse(head, bytes)));
  });
}

/**
 * Builds a LeaseInternalResponse in place. `head` is an encoded LeaseTimeToLiveResponse without its
 * keys. `bytes` begins with free space for the wrapper (the outer tag and length) and for `head`,
 * followed by the encoded keys, if any.
 */
function internalResponse(head: Uint8Array, bytes: Uint8Array): Uint8Array {
  const length = bytes.length - MAX_WRAPPER_BYTES;
  const wrapper = new Uint8Array(MAX_WRAPPER_BYTES);
  wrapper[0] = RESPONSE_TAG;
  const wrapperBytes = writeUint32(wrapper, 1, length);
  bytes.set(head, MAX_WRAPPER_BYTES);
  const start = MAX_WRAPPER_BYTES - wrapperBytes;
  bytes.set(wrapper.subarray(0, wrapperBytes), start);
  return bytes.subarray(start);
}

function decodeOrReject<Request>(
  body: Body,
  decode: (bytes: Uint8Array) => Request,
  respond: Respond,
): Request | undefined {
  const bytes = body ?? new Uint8Array(0);
  if (bytes.length > MAX_REQUEST_BYTES) {
    respond(textResponse(413, "request body too large"));
    return undefined;
  }
  try {
    return decode(bytes);
  } catch (error) {
    if (!(error instanceof ProtoError)) throw error;
    respond(textResponse(400, "error unmarshalling request"));
    return undefined;
  }
}

function protobufResponse(body: Uint8Array): PeerResponse {
  return { status: 200, headers: { "content-type": "application/protobuf" }, body };
}
