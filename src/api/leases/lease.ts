// The etcdserverpb.Lease service. Grants and revocations go through the Raft log. Only the leader
// tracks remaining TTLs, so followers forward TTL queries. See keep-alive.ts for renewals.

import { sortIndexes } from "../../base/incremental-sort.ts";
import type { Steps } from "../../base/job.ts";
import { identifyCaller } from "../../server/client-identity.ts";
import type { LeaseTimes } from "../../server/leases/forwarding.ts";
import { leaseKeyEncoder, sortLeaseKeys } from "../../state/lease/lease-keys.ts";
import type { Lease } from "../../state/lease/leases.ts";
import { SORT_BYTES_PER_SLOT } from "../../state/mvcc/key-sort.ts";
import { Errors } from "../../wire/errors.ts";
import {
  decodeLeaseGrantRequest,
  decodeLeaseRevokeRequest,
  encodeLeaseGrantRequest,
  encodeLeaseLeasesResponse,
  encodeLeaseTimeToLiveResponse,
  type LeaseGrantResponseInit,
  type LeaseRevokeResponseInit,
  type LeaseTimeToLiveRequest,
  type LeaseTimeToLiveResponseInit,
  sizeLeaseGrantResponse,
  sizeLeaseRevokeResponse,
  sizeLeaseTimeToLiveResponse,
  writeLeaseGrantResponse,
  writeLeaseRevokeResponse,
  writeLeaseTimeToLiveResponse,
} from "../../wire/generated/messages/rpc-lease.ts";
import { Paths } from "../../wire/generated/services.ts";
import { RequestField } from "../../wire/internal-raft-request.ts";
import { sizeBig, writeBig } from "../../wire/protobuf/writer.ts";
import { type Method, type UnaryCall, unary } from "../../wire/rpc.ts";
import type { RpcError } from "../../wire/status.ts";
import { runStepsForCall } from "../common/run-for-call.ts";
import { afterReadBarrier, type Encoder, ProposalWaiter, send, unaryRpc } from "../common/send.ts";
import { sendList } from "../kv/list-sender.ts";
import { KeepAliveCall } from "./keep-alive.ts";
import type { Lessor } from "./lessor.ts";

const grantResponse: Encoder<LeaseGrantResponseInit> = {
  size: sizeLeaseGrantResponse,
  write: writeLeaseGrantResponse,
};
const revokeResponse: Encoder<LeaseRevokeResponseInit> = {
  size: sizeLeaseRevokeResponse,
  write: writeLeaseRevokeResponse,
};
const timeToLiveResponse: Encoder<LeaseTimeToLiveResponseInit> = {
  size: sizeLeaseTimeToLiveResponse,
  write: writeLeaseTimeToLiveResponse,
};

/** The tags of `LeaseLeasesResponse.leases` and `LeaseStatus.ID`. */
const LEASES_TAG = (2 << 3) | 2;
const ID_TAG = 1 << 3;

/** Written by hand, because the generic codec would take most of a listing's time. No ID is 0. */
const leaseIdEncoder: Encoder<bigint> = {
  size: (id) => 3 + sizeBig(id),
  write(id, target, at) {
    const end = writeBig(target, at + 3, id);
    target[at] = LEASES_TAG;
    target[at + 1] = end - at - 2;
    target[at + 2] = ID_TAG;
    return end;
  },
};

/** The TTL reported for a lease that does not exist. */
const NO_LEASE_TTL = -1;

export function leaseMethods(member: Lessor): [string, Method][] {
  const renewalsInFlight = { count: 0 };
  return [
    [
      Paths.Lease.LeaseGrant,
      unary((call, bytes, start, end) => grant(member, call, bytes, start, end)),
    ],
    [
      Paths.Lease.LeaseRevoke,
      unary((call, bytes, start, end) => {
        // Validate first, because every member must be able to decode the log entry.
        decodeLeaseRevokeRequest(bytes, start, end);
        const waiter = new ProposalWaiter(call, ({ revision }) => {
          send(call, revokeResponse, { header: member.headers.encode(revision) });
        });
        member.admission.write(
          call,
          RequestField.LeaseRevoke,
          bytes,
          start,
          end,
          /* costBytes */ 0,
          waiter,
        );
      }),
    ],
    unaryRpc(Paths.Lease.LeaseTimeToLive, (call, request) => timeToLive(member, call, request)),
    unaryRpc(Paths.Lease.LeaseLeases, (call) => listLeases(member, call)),
    [
      Paths.Lease.LeaseKeepAlive,
      { kind: "bidi-stream", open: (call) => new KeepAliveCall(member, call, renewalsInFlight) },
    ],
  ];
}

class GrantWaiter extends ProposalWaiter {
  readonly #member: Lessor;
  readonly #call: UnaryCall;

  constructor(member: Lessor, call: UnaryCall) {
    const client = identifyCaller(call.clientInfo, member.auth.authInfoOf(call).username);
    super(call, ({ revision, leaseId, leaseTtl }) => {
      member.leaseRecords.granted(leaseId, client);
      send(call, grantResponse, {
        header: member.headers.encode(revision),
        id: leaseId,
        ttl: leaseTtl,
      });
    });
    this.#member = member;
    this.#call = call;
  }

  override fail(error: RpcError): void {
    if (error === Errors.NoSpace) this.#member.admission.recordRejectedWrite(this.#call);
    super.fail(error);
  }
}

function grant(
  member: Lessor,
  call: UnaryCall,
  bytes: Uint8Array,
  start: number,
  end: number,
): void {
  const { id, ttl } = decodeLeaseGrantRequest(bytes, start, end);
  const request =
    id !== 0n
      ? bytes.subarray(start, end)
      : encodeLeaseGrantRequest({ id: member.nextLeaseId(), ttl });
  member.admission.writeMessage(
    call,
    RequestField.LeaseGrant,
    request,
    new GrantWaiter(member, call),
  );
}

/** Responds with the remaining TTL. Listing the keys requires read permission on all of them. */
function timeToLive(member: Lessor, call: UnaryCall, request: LeaseTimeToLiveRequest): void {
  if (!request.keys || !member.auth.isEnabled) {
    serveTimeToLive(member, call, request);
    return;
  }
  const ready = (): void => {
    const lease = member.leases.find(request.id);
    const leases = lease === undefined ? [] : [lease];
    checkReadable(member, call, Paths.Lease.LeaseTimeToLive, leases, () => {
      serveTimeToLive(member, call, request);
    });
  };
  // Make the read linearizable. If `readyOrWait` returns false, it calls `ready` or `fail` later.
  if (member.reads.readyOrWait({ ready, fail: call.fail.bind(call) })) ready();
}

function serveTimeToLive(member: Lessor, call: UnaryCall, request: LeaseTimeToLiveRequest): void {
  if (!member.leaseClock.isPrimary) {
    forwardTimeToLive(member, call, request);
    return;
  }
  const waiter = {
    ready: () => sendTimeToLive(member, call, request),
    fail: call.fail.bind(call),
  };
  if (member.reads.readyOrWait(waiter)) waiter.ready();
}

function sendTimeToLive(member: Lessor, call: UnaryCall, request: LeaseTimeToLiveRequest): void {
  const { leaseClock } = member;
  if (!leaseClock.isPrimary) {
    forwardTimeToLive(member, call, request);
    return;
  }
  const lease = member.leases.find(request.id);
  const times = lease && {
    ttl: Math.floor(leaseClock.remainingSeconds(lease)),
    grantedTTL: lease.ttl,
  };
  sendTimes(member, call, request, times);
}

/**
 * Asks the leader, the only member that knows the remaining TTL. The keys come from this member's
 * own state, so that neither has to hold them in memory.
 */
function forwardTimeToLive(member: Lessor, call: UnaryCall, request: LeaseTimeToLiveRequest): void {
  member.leaseForwarding.timeToLive(request.id, call.remoteAddress, {
    handleLocally: () => serveTimeToLive(member, call, request),
    received: (times) => {
      const respond = (): void => sendTimes(member, call, request, times);
      if (request.keys && times !== undefined) afterReadBarrier(member, call, respond);
      else respond();
    },
    fail: call.fail.bind(call),
  });
}

/** `times` is undefined if the lease does not exist. Listing keys needs a read barrier first. */
function sendTimes(
  member: Lessor,
  call: UnaryCall,
  { id, keys }: LeaseTimeToLiveRequest,
  times: LeaseTimes | undefined,
): void {
  if (!keys || times === undefined) {
    const header = member.headers.encode();
    send(call, timeToLiveResponse, { header, id, ttl: NO_LEASE_TTL, ...times });
    return;
  }
  sendList(member, call, () => {
    const lease = member.leases.find(id);
    if (lease === undefined) {
      sendTimes(member, call, { id, keys }, undefined);
      return undefined;
    }
    const { index } = member.mvcc;
    return {
      method: Paths.Lease.LeaseTimeToLive,
      head: encodeLeaseTimeToLiveResponse({ header: member.headers.encode(), id, ...times }),
      heldBytes: lease.keySlots.size * SORT_BYTES_PER_SLOT,
      select: sortLeaseKeys(index, lease),
      encoder: leaseKeyEncoder(index),
    };
  });
}

// The code below implements LeaseLeases and checks which leases a user may see. A user may see a
// lease only with read permission on all attached keys. There may be millions of keys, so they are
// checked in short steps between which the event loop can do other work.

/** The cost of checking one key, or of visiting one lease to check its keys. */
const CHECK_COST_US = 0.2;

function listLeases(member: Lessor, call: UnaryCall): void {
  const { leases, leaseClock } = member;
  const method = Paths.Lease.LeaseLeases;
  // Leases that are granted during the check may be missed by it.
  const maxCount = leases.count;
  const list = (): void =>
    sendList(member, call, () => ({
      method,
      head: encodeLeaseLeasesResponse({ header: member.headers.encode() }),
      heldBytes: maxCount * LISTING_BYTES_PER_LEASE,
      select: sortLeases(leases.all(), maxCount, (lease) => leaseClock.expiryMs(lease)),
      encoder: leaseIdEncoder,
    }));
  checkReadable(member, call, method, leases.all(), list);
}

/** Calls `then` if the caller may read all keys of the leases. Otherwise fails the call. */
function checkReadable(
  member: Lessor,
  call: UnaryCall,
  method: string,
  leases: Iterable<Lease>,
  then: () => void,
): void {
  // An administrator may read every key.
  if (member.auth.checkAdminCall(call) === null) {
    then();
    return;
  }
  runStepsForCall(member, call, method, checkAttachedKeys(member, call, leases), (rejection) => {
    if (rejection === null) then();
    else call.fail(rejection);
  });
}

/** Returns the error for the first key of the leases that the caller may not read, if any. */
function* checkAttachedKeys(
  member: Lessor,
  call: UnaryCall,
  leases: Iterable<Lease>,
): Steps<RpcError | null> {
  for (const lease of leases) {
    for (const slot of lease.keySlots.keys()) {
      const key = member.mvcc.index.keyOf(slot);
      const rejection = member.auth.checkKeys(call, "read", key, /* rangeEnd */ "");
      if (rejection !== null) return rejection;
      yield CHECK_COST_US;
    }
    yield CHECK_COST_US;
  }
  return null;
}

/** The cost of collecting or moving one lease. */
const LEASE_COST_US = 0.5;
/**
 * The memory of a listing: an ID before and after the sort, an expiry and the sorter's two arrays.
 * @fixed It follows from `sortLeases`.
 */
const LISTING_BYTES_PER_LEASE = 32;

/**
 * Returns the IDs of the leases, ordered by expiry time. Runs incrementally, because there may be a
 * million leases. It lists at most `maxCount` of them, so leases that are granted meanwhile may be
 * omitted.
 */
function* sortLeases(
  leases: Iterable<Lease>,
  maxCount: number,
  expiryMsOf: (lease: Lease) => number,
): Steps<BigInt64Array> {
  const ids = new BigInt64Array(maxCount);
  const expiriesMs = new Float64Array(maxCount);
  let count = 0;
  for (const lease of leases) {
    if (count === maxCount) break;
    ids[count] = lease.id;
    expiriesMs[count++] = expiryMsOf(lease);
    yield LEASE_COST_US;
  }

  const order = yield* sortIndexes(count, (a, b) => expiriesMs[a]! - expiriesMs[b]!);
  const sorted = new BigInt64Array(count);
  for (let at = 0; at < count; at++) {
    sorted[at] = ids[order[at]!]!;
    yield LEASE_COST_US;
  }
  return sorted;
}
