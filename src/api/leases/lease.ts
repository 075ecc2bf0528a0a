// The etcdserverpb.Lease service. Grants and revocations go through the Raft log. Only the leader
// tracks remaining TTLs, so followers forward TTL queries. See keep-alive.ts for renewals.

import { IncrementalSort } from "../../base/incremental-sort.ts";
import type { Job } from "../../base/job.ts";
import { LeaseKeysEncoder } from "../../state/lease/lease-keys.ts";
import type { Lease, Leases } from "../../state/lease/leases.ts";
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
import { sizeBig, sizeDelimited, writeBig, writeUint32 } from "../../wire/protobuf/writer.ts";
import { type Method, type UnaryCall, unary } from "../../wire/rpc.ts";
import type { RpcError } from "../../wire/status.ts";
import { runJobForCall } from "../common/run-for-call.ts";
import { type Encoder, ProposalWaiter, send, sendHeadAndRest, unaryRpc } from "../common/send.ts";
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
    super(call, ({ revision, leaseId, leaseTtl }) => {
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

function sendTimeToLive(
  member: Lessor,
  call: UnaryCall,
  { id, keys: wantsKeys }: LeaseTimeToLiveRequest,
): void {
  const { leaseClock } = member;
  if (!leaseClock.isPrimary) {
    forwardTimeToLive(member, call, { id, keys: wantsKeys });
    return;
  }
  const header = member.headers.encode();
  const lease = member.leases.find(id);
  if (lease === undefined) {
    send(call, timeToLiveResponse, { header, id, ttl: NO_LEASE_TTL });
    return;
  }
  const ttl = Math.floor(leaseClock.remainingSeconds(lease));
  const response = { header, id, ttl, grantedTTL: lease.ttl };
  if (!wantsKeys) {
    send(call, timeToLiveResponse, response);
    return;
  }
  const keys = new LeaseKeysEncoder(member.mvcc.index, lease, /* headBytes */ 0);
  const job = { step: () => keys.step() };
  runJobForCall(member, call, Paths.Lease.LeaseTimeToLive, job, () => {
    sendHeadAndRest(call, encodeLeaseTimeToLiveResponse(response), keys.bytes);
  });
}

/** Forwards the query to the leader, the only member that knows the remaining TTL. */
function forwardTimeToLive(
  member: Lessor,
  call: UnaryCall,
  { id, keys }: LeaseTimeToLiveRequest,
): void {
  member.leaseForwarding.timeToLive(id, keys, call.remoteAddress, {
    handleLocally: () => serveTimeToLive(member, call, { id, keys }),
    received: (response) => {
      const header = member.headers.encode();
      if (response === undefined) send(call, timeToLiveResponse, { header, id, ttl: NO_LEASE_TTL });
      // Append the leader's response, which is still encoded, to this member's header.
      else sendHeadAndRest(call, encodeLeaseTimeToLiveResponse({ header }), response);
    },
    fail: call.fail.bind(call),
  });
}

// The code below implements LeaseLeases and checks which leases a user may see. A user may see a
// lease only with read permission on all attached keys. There may be millions of keys, so they are
// checked in short steps between which the event loop can do other work.

/** Keys and leases checked per step (about 0.5 ms). */
const KEYS_PER_STEP = 2500;

function listLeases(member: Lessor, call: UnaryCall): void {
  const { leaseClock } = member;
  const list = new LeaseList(member.leases, (lease) => leaseClock.expiryMs(lease));
  const method = Paths.Lease.LeaseLeases;
  checkReadable(member, call, method, member.leases.all(), () => {
    runJobForCall(member, call, method, list, () => {
      sendHeadAndRest(
        call,
        encodeLeaseLeasesResponse({ header: member.headers.encode() }),
        list.bytes,
      );
    });
  });
}

/** Calls `then` if the caller may read all keys of the leases. Otherwise fails the call. */
function checkReadable(
  member: Lessor,
  call: UnaryCall,
  method: string,
  leases: Iterable<Lease>,
  then: () => void,
): void {
  const { auth } = member;
  // An administrator may read every key.
  if (auth.checkAdminCall(call) === null) {
    then();
    return;
  }
  const keys = attachedKeys(leases, (slot) => member.mvcc.index.keyOf(slot));
  let rejection: RpcError | null = null;
  const step = (): boolean => {
    for (let count = 0; count < KEYS_PER_STEP; count++) {
      const { value: key, done } = keys.next();
      if (done === true) return true;
      rejection = key === null ? null : auth.checkKeys(call, "read", key, /* rangeEnd */ "");
      if (rejection !== null) return true;
    }
    return false;
  };
  runJobForCall(member, call, method, { step }, () => {
    if (rejection === null) then();
    else call.fail(rejection);
  });
}

/**
 * Yields the keys attached to the leases, plus null after each lease so that leases without keys
 * also count toward `KEYS_PER_STEP`. A lease stores each key as a slot (its ID in the key index),
 * and `keyOf` converts a slot to its key.
 */
function* attachedKeys(
  leases: Iterable<Lease>,
  keyOf: (slot: number) => string,
): Generator<string | null, void, undefined> {
  for (const lease of leases) {
    for (const slot of lease.keySlots.keys()) yield keyOf(slot);
    yield null;
  }
}

/** Leases collected or encoded per step (under 0.5 ms). */
const LEASES_PER_STEP = 1000;
// Protobuf tags of `LeaseLeasesResponse.leases` and `LeaseStatus.ID`.
const LEASES_TAG = (2 << 3) | 2;
const ID_TAG = 1 << 3;

/**
 * Encodes the `leases` field of a LeaseLeasesResponse, ordered by expiry time. Runs incrementally,
 * because there may be a million leases.
 */
class LeaseList implements Job {
  readonly #iterator: Iterator<Lease>;
  readonly #expiryMsOf: (lease: Lease) => number;
  readonly #ids: BigInt64Array;
  readonly #expiriesMs: Float64Array;
  #count = 0;
  #sort: IncrementalSort | undefined;
  #sizeBytes = 0;
  #target: Uint8Array | undefined;
  #writtenCount = 0;
  /** The output offset of the next lease. */
  #at = 0;

  constructor(leases: Pick<Leases, "all" | "count">, expiryMsOf: (lease: Lease) => number) {
    this.#iterator = leases.all()[Symbol.iterator]();
    this.#expiryMsOf = expiryMsOf;
    // Leases granted while the job runs may be omitted.
    this.#ids = new BigInt64Array(leases.count);
    this.#expiriesMs = new Float64Array(leases.count);
  }

  /** Returns the encoded leases, once `step` has returned true. */
  get bytes(): Uint8Array {
    return this.#target!;
  }

  step(): boolean {
    if (this.#sort === undefined) this.#collect();
    else if (this.#target !== undefined) return this.#write(this.#target);
    else if (this.#sort.step()) this.#target = new Uint8Array(this.#sizeBytes);
    return false;
  }

  #collect(): void {
    for (let remaining = LEASES_PER_STEP; remaining > 0; remaining--) {
      const lease = this.#count < this.#ids.length ? this.#iterator.next().value : undefined;
      if (lease === undefined) {
        const expiriesMs = this.#expiriesMs;
        this.#sort = new IncrementalSort(this.#count, (a, b) => expiriesMs[a]! - expiriesMs[b]!);
        return;
      }
      this.#ids[this.#count] = lease.id;
      this.#expiriesMs[this.#count++] = this.#expiryMsOf(lease);
      this.#sizeBytes += 1 + sizeDelimited(1 + sizeBig(lease.id));
    }
  }

  #write(target: Uint8Array): boolean {
    const { order } = this.#sort!;
    const end = Math.min(this.#count, this.#writtenCount + LEASES_PER_STEP);
    let at = this.#at;
    for (; this.#writtenCount < end; this.#writtenCount++) {
      const id = this.#ids[order[this.#writtenCount]!]!;
      target[at] = LEASES_TAG;
      at = writeUint32(target, at + 1, 1 + sizeBig(id));
      target[at] = ID_TAG;
      at = writeBig(target, at + 1, id);
    }
    this.#at = at;
    return end === this.#count;
  }
}
