// The v3electionpb.Election service. An election is a lock (see lock-queue.ts) whose holder is the
// leader. The value of the holder's key is the leader's proclamation.

import { latin1Bytes } from "../../base/latin1.ts";
import { withUnknownCode } from "../../server/admission/method-policy.ts";
import {
  decodeCampaignRequest,
  decodeLeaderRequest,
  decodeProclaimRequest,
  decodeResignRequest,
  encodeCampaignResponse,
  encodeLeaderResponse,
  encodeProclaimResponse,
  encodeResignResponse,
  type LeaderKey,
  type LeaderResponseInit,
  type ProclaimRequest,
  sizeLeaderResponse,
  writeLeaderResponse,
} from "../../wire/generated/messages/v3election.ts";
import { Paths } from "../../wire/generated/services.ts";
import {
  awaitLeader,
  changeValue,
  leaveQueue,
  NO_LEADER,
  NOT_LEADER,
} from "../../wire/lock-queue.ts";
import { type Method, type StreamCall, type UnaryCall, unary } from "../../wire/rpc.ts";
import { Code, RpcError } from "../../wire/status.ts";
import type { FailableCall } from "../common/run-for-call.ts";
import { type Encoder, sendBytes, sendStreamMessage } from "../common/send.ts";
import {
  authorizeQueueRead,
  copyOf,
  endOfPrefix,
  type LockBackend,
  type LockQueue,
  prefixOf,
  QueueCall,
  type QueueObservation,
  searchQueue,
} from "./lock-queue.ts";

const missingLeader = new RpcError(Code.Unknown, '"leader" field must be provided');

export function electionMethods(member: LockBackend, queue: LockQueue): [string, Method][] {
  return [
    [
      Paths.Election.Campaign,
      unary((call, bytes, start, end) => {
        const request = decodeCampaignRequest(copyOf(bytes, start, end));
        queue.enter(call, request, ({ key, lease, createRevision: rev, enteredRevision }) => {
          const leader = { name: request.name, key: latin1Bytes(key), rev, lease };
          const header = member.headers.at(enteredRevision);
          sendBytes(call, encodeCampaignResponse({ header, leader }));
        });
      }),
    ],
    [
      Paths.Election.Proclaim,
      unary((call, bytes, start, end) => {
        proclaim(member, queue, call, decodeProclaimRequest(copyOf(bytes, start, end)));
      }),
    ],
    [
      Paths.Election.Resign,
      unary((call, bytes, start, end) => {
        const { leader } = decodeResignRequest(copyOf(bytes, start, end));
        if (leader === undefined) call.fail(missingLeader);
        else resign(member, queue, call, leader);
      }),
    ],
    [
      Paths.Election.Leader,
      unary((call, bytes, start, end) => {
        sendLeader(member, call, prefixOf(decodeLeaderRequest(bytes, start, end).name));
      }),
    ],
    [
      Paths.Election.Observe,
      {
        kind: "server-stream",
        handle: (call, bytes, start, end) => {
          const prefix = prefixOf(decodeLeaderRequest(bytes, start, end).name);
          return new ObserveCall(queue, call, prefix);
        },
      },
    ],
  ];
}

function proclaim(
  member: LockBackend,
  queue: LockQueue,
  call: UnaryCall,
  { leader, value }: ProclaimRequest,
): void {
  if (leader === undefined) {
    call.fail(missingLeader);
    return;
  }
  queue.withLease(leader.lease, call, (lease) => {
    queue.propose(
      changeValue(leader.key, leader.rev, lease, value),
      call,
      ({ txn: result, revision }) => {
        if (!result!.succeeded) call.fail(NOT_LEADER);
        else sendBytes(call, encodeProclaimResponse({ header: member.headers.at(revision) }));
      },
    );
  });
}

/** Gives up leadership. Succeeds as a no-op if the caller is not the leader. */
function resign(
  member: LockBackend,
  queue: LockQueue,
  call: UnaryCall,
  { key, rev }: LeaderKey,
): void {
  queue.propose(leaveQueue(key, rev), call, ({ revision }) => {
    sendBytes(call, encodeResignResponse({ header: member.headers.at(revision) }));
  });
}

function sendLeader(member: LockBackend, call: UnaryCall, prefix: string): void {
  whenReadable(member, call, prefix, () => {
    const header = member.headers.at();
    searchQueue(member, call, { prefix }, (leader) => {
      if (leader === undefined) call.fail(NO_LEADER);
      else sendBytes(call, encodeLeaderResponse({ header, kv: leader.kv }));
    });
  });
}

/** Calls `then` after a read barrier, if the caller may read the queue. */
function whenReadable(
  member: LockBackend,
  call: FailableCall,
  prefix: string,
  then: () => void,
): void {
  const fail = (error: RpcError): void => call.fail(withUnknownCode(error));
  const ready = (): void => {
    const rejection = authorizeQueueRead(member, call, prefix);
    if (rejection === null) then();
    else fail(rejection);
  };
  if (member.reads.confirm({ ready, fail })) ready();
}

/** Stop sending while more response bytes than this are unsent; resume at half of it. */
const MAX_QUEUED_BYTES = 256 * 1024;

const encoder: Encoder<LeaderResponseInit> = {
  size: sizeLeaderResponse,
  write: writeLeaderResponse,
};

/**
 * Election.Observe: streams the current leader and each later proclamation. When the leader's key
 * is deleted, the next response carries the new leader. A slow client may miss intermediate
 * proclamations, but always receives the latest.
 */
class ObserveCall extends QueueCall {
  readonly #call: StreamCall;

  constructor(queue: LockQueue, call: StreamCall, prefix: string) {
    super(queue, call, prefix);
    this.#call = call;
    whenReadable(queue.member, call, prefix, () => {
      if (this.isClosed) return;
      queue.judged.add(this);
      this.listen(prefix, endOfPrefix(prefix));
      awaitLeader(this, undefined, this.#send);
    });
  }

  readonly #send = (leader: QueueObservation): void => {
    const call = this.#call;
    if (call.queuedBytes > MAX_QUEUED_BYTES) {
      call.whenDrained(MAX_QUEUED_BYTES / 2, () => awaitLeader(this, undefined, this.#send));
      return;
    }
    const header = this.queue.member.headers.at(leader.revision);
    sendStreamMessage(call, encoder, { header, kv: leader.kv!.kv });
    awaitLeader(this, leader, this.#send);
  };
}
