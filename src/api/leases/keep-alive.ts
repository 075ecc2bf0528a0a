// Lease.LeaseKeepAlive: each message renews a lease, and the response has its full TTL, or 0 if
// there is no such lease. Responses keep the order of the requests, though the first may wait until
// this member has confirmed that it leads, or has asked the leader. A client that sends without
// reading makes requests queue up. They are charged to it (io/shared-budget.ts).
//
//   onMessage ─► waiting ─► confirmed to lead? ─► renew ─► answer ─► next
//                   ▲ while a renewal is in progress, or the client does not read

import { Fifo } from "../../base/fifo.ts";
import type { Renewal } from "../../server/leases/clock.ts";
import type { RemoteRenewal } from "../../server/leases/forwarding.ts";
import type { Member } from "../../server/member.ts";
import type { ReadWaiter } from "../../server/requests/reads.ts";
import { LeaseReview } from "../../state/auth/rights.ts";
import { decodeLeaseKeepAliveRequest } from "../../wire/generated/messages/rpc-lease.ts";
import { Paths } from "../../wire/generated/services.ts";
import { sizeBig, sizeNumber, writeBig, writeNumber } from "../../wire/protobuf/writer.ts";
import type { StreamCall, StreamHandler } from "../../wire/rpc.ts";
import type { RpcError } from "../../wire/status.ts";
import { mayBeOutdated } from "../auth/admission.ts";
import { runForCall } from "../run-for-call.ts";

/** What this needs of a member. */
type KeepAliveMember = Pick<
  Member,
  | "auth"
  | "awaitRead"
  | "clock"
  | "confirmRead"
  | "hasLeader"
  | "header"
  | "isLongAgo"
  | "isReadReady"
  | "leaseClock"
  | "leaseForwarding"
  | "log"
  | "mvcc"
  | "options"
  | "revision"
  | "term"
>;

const ID_TAG = 2 << 3;
const TTL_TAG = 3 << 3;

/** Stop processing requests while more response bytes than this are unsent. */
const QUEUED_BYTES_MAX = 64 * 1024;
/**
 * What a queued request costs. It takes 32 bytes, but the garbage collector visits it again and
 * again: a million of them make it pause for some 50 ms.
 */
const WAITING_BYTES = 1024;

export class KeepAliveCall implements StreamHandler, Renewal, RemoteRenewal, ReadWaiter {
  readonly #member: KeepAliveMember;
  readonly #call: StreamCall;
  readonly #waiting = new Fifo<bigint>();
  #chargedCount = 0;
  /** The lease that is being renewed; 0n if none. */
  #id = 0n;
  #isBusy = false;
  #isPumping = false;
  #hasEnded = false;
  #isClosed = false;
  /** When the confirmation was requested that this member leads. */
  #askedMs = 0;
  /** The header's revision: that of the store before the renewal. */
  #revision = 0;

  constructor(member: KeepAliveMember, call: StreamCall) {
    this.#member = member;
    this.#call = call;
  }

  onMessage(bytes: Uint8Array, start: number, end: number): void {
    this.#waiting.push(decodeLeaseKeepAliveRequest(bytes, start, end).id);
    this.#pump();
  }

  onEnd(): void {
    this.#hasEnded = true;
    this.#pump();
  }

  onCancel(): void {
    this.#isClosed = true;
    this.#waiting.clear();
    this.#charge();
  }

  /**
   * Renews the lease after this member has confirmed that it leads. If that took long, the member
   * may have been paused, and another one may have ended the lease. So it asks once more.
   */
  ready(): void {
    if (this.#isClosed) return;
    if (this.#member.isLongAgo(this.#askedMs)) {
      this.#askedMs = Number.POSITIVE_INFINITY;
      this.#member.awaitRead(this);
      return;
    }
    const refusal = this.#member.auth.refuseRenewal(this.#call, this.#id);
    if (refusal !== null) {
      this.#refuse(refusal);
      return;
    }
    this.#revision = this.#member.revision;
    this.#member.leaseClock.renew(this.#id, this);
  }

  fail(error: RpcError): void {
    if (this.#isClosed) return;
    this.onCancel();
    this.#call.fail(error);
  }

  notPrimary(): void {
    this.#forward();
  }

  /** Retries here, because this member became the leader while it asked another one. */
  here(): void {
    if (!this.#isClosed) this.#confirm();
  }

  /**
   * Forwards the renewal to the leader. If this member's state rejects the user, it catches up and
   * checks again first.
   */
  #forward(): void {
    if (this.#isClosed) return;
    const refusal = this.#member.auth.refuseRenewal(this.#call, this.#id);
    if (refusal === null) this.#forwardNow();
    else if (!mayBeOutdated(this.#member)) this.#refuse(refusal);
    else {
      this.#member.awaitRead({
        ready: () => {
          const again = this.#member.auth.refuseRenewal(this.#call, this.#id);
          if (again === null) this.#forwardNow();
          else this.#refuse(again);
        },
        fail: (error) => this.fail(error),
      });
    }
  }

  /** Ends the stream, unless the many keys of the lease must be checked first. */
  #refuse(refusal: RpcError): void {
    if (!(refusal instanceof LeaseReview)) this.fail(refusal);
    else
      runForCall(this.#member, this.#call, Paths.Lease.LeaseKeepAlive, refusal, () =>
        this.#confirm(),
      );
  }

  #forwardNow(): void {
    if (this.#isClosed) return;
    this.#revision = this.#member.revision;
    this.#member.leaseForwarding.renew(this.#id, this.#call.remoteAddress, this);
  }

  #confirm(): void {
    if (!this.#member.leaseClock.isPrimary) {
      this.#forward();
      return;
    }
    this.#askedMs = this.#member.clock.monotonicMs();
    if (this.#member.confirmRead(this)) this.ready();
  }

  renewed(ttlSeconds: number): void {
    if (this.#isClosed) return;
    this.#answer(ttlSeconds);
    this.#isBusy = false;
    this.#pump();
  }

  /**
   * Processes queued requests in a loop, not recursively, because most renewals finish before
   * `renew` returns.
   */
  #pump(): void {
    if (this.#isPumping) return;
    this.#isPumping = true;
    while (!this.#isBusy && !this.#isClosed && this.#waiting.length > 0) {
      this.#isBusy = true;
      if (this.#call.queuedBytes > QUEUED_BYTES_MAX) {
        this.#call.whenDrained(QUEUED_BYTES_MAX / 2, this.#drained);
        break;
      }
      this.#id = this.#waiting.shift();
      this.#confirm();
    }
    this.#isPumping = false;
    this.#charge();
    if (!this.#hasEnded || this.#isBusy || this.#isClosed || this.#waiting.length > 0) return;
    this.#isClosed = true;
    this.#call.end();
  }

  /** Charges what waits now; usually nothing does. */
  #charge(): void {
    const count = this.#waiting.length;
    if (count !== this.#chargedCount) {
      this.#call.charge?.((count - this.#chargedCount) * WAITING_BYTES);
      this.#chargedCount = count;
    }
  }

  readonly #drained = (): void => {
    this.#isBusy = false;
    this.#pump();
  };

  #answer(ttlSeconds: number): void {
    const { header, term } = this.#member;
    const revision = this.#revision;
    let size = header.size(revision, term);
    if (this.#id !== 0n) size += 1 + sizeBig(this.#id);
    if (ttlSeconds !== 0) size += 1 + sizeNumber(ttlSeconds);
    let at = this.#call.reserve(size);
    const target = this.#call.buffer;
    at = header.write(target, at, revision, term);
    if (this.#id !== 0n) {
      target[at] = ID_TAG;
      at = writeBig(target, at + 1, this.#id);
    }
    if (ttlSeconds !== 0) {
      target[at] = TTL_TAG;
      writeNumber(target, at + 1, ttlSeconds);
    }
    this.#call.sendMessage();
  }
}
