// Captures the request ID of a client's proposal, which links its response to a log entry. The API
// does not expose the ID, so this module intercepts the ID generator. A write gets its ID when it
// is proposed, so the two places where it can wait before that are intercepted too.

import { Raft } from "../../../src/raft/raft.ts";
import { WriteQueue } from "../../../src/server/admission/write-queue.ts";
import { Proposals, type Waiter } from "../../../src/server/replication/proposals.ts";
import { Reads } from "../../../src/server/replication/reads.ts";
import { RequestIds } from "../../../src/server/replication/request-ids.ts";
import { Proposal, RequestField, readProposal } from "../../../src/wire/internal-raft-request.ts";

interface TrackedRequest {
  requestId: string | undefined;
  /** Called when Raft accepts a put that was made for this request. */
  onPutProposed?: () => void;
}

/** The request that the member is handling right now. */
let current: TrackedRequest | undefined;
const waitingForSpace = new WeakMap<Waiter, TrackedRequest | undefined>();

/** Runs `handle`, and sets `request.requestId` whenever the request is proposed, now or later. */
export function trackRequestId(request: TrackedRequest | undefined, handle: () => void): void {
  const outer = current;
  current = request;
  try {
    handle();
  } finally {
    current = outer;
  }
}

const { nextLow } = RequestIds.prototype;
RequestIds.prototype.nextLow = function (this: RequestIds): number {
  const low = nextLow.call(this);
  if (current !== undefined) current.requestId = `${this.high}.${low}`;
  return low;
};

const { wait } = Reads.prototype;
Reads.prototype.wait = function (this: Reads, waiter): void {
  const request = current;
  wait.call(this, {
    ready: () => trackRequestId(request, () => waiter.ready()),
    fail: (error) => waiter.fail(error),
  });
};

const { add } = WriteQueue.prototype;
WriteQueue.prototype.add = function (this: WriteQueue, write, hasShortage): void {
  waitingForSpace.set(write.waiter, current);
  add.call(this, write, hasShortage);
};

const { propose } = Proposals.prototype;
Proposals.prototype.propose = function (this: Proposals, ...proposal): void {
  const [, , , , waiter] = proposal;
  trackRequestId(waitingForSpace.get(waiter) ?? current, () => propose.apply(this, proposal));
};

const awaitingLeader = new WeakMap<Uint8Array, TrackedRequest | undefined>();
const decoded = new Proposal();
const proposeToRaft = Raft.prototype.propose;
Raft.prototype.propose = function (this: Raft, data) {
  const request = awaitingLeader.get(data) ?? current;
  const result = proposeToRaft.call(this, data);
  if (result === "unavailable") awaitingLeader.set(data, request);
  if (result === "ok" && request?.onPutProposed !== undefined) {
    readProposal(data, decoded);
    if (decoded.field === RequestField.Put) request.onPutProposed();
  }
  return result;
};
