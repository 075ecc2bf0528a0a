// The v3electionpb.Election service. An election is a lock (see lock-queue.ts) whose holder is the
// leader. "Leader" in this file never means the Raft leader. Candidates wait in the lock's queue,
// which has one key per candidate. The value of the holder's key is the leader's proclamation: the
// value that it set with Campaign or Proclaim.

import { latin1Bytes } from "../../base/latin1.ts";
import { withUnknownCode } from "../../server/admission/lock-errors.ts";
import {
  decodeLeaderRequest,
  type LeaderResponseInit,
  sizeLeaderResponse,
  writeLeaderResponse,
} from "../../wire/generated/messages/v3election.ts";
import { Paths } from "../../wire/generated/services.ts";
import {
  awaitLeader,
  leaveQueueTxn,
  NO_LEADER,
  NOT_LEADER,
  updateValueTxn,
} from "../../wire/lock-queue.ts";
import type { Method, StreamCall } from "../../wire/rpc.ts";
import { Code, RpcError } from "../../wire/status.ts";
import type { FailableCall } from "../common/run-for-call.ts";
import { type Encoder, sendStreamMessage, unaryRpc } from "../common/send.ts";
import {
  authorizeQueueRead,
  type LockBackend,
  type LockQueue,
  QueueCall,
  type QueueObservation,
  queuePrefix,
  queueRangeEnd,
  searchQueue,
} from "./lock-queue.ts";

const missingLeader = new RpcError(Code.Unknown, '"leader" field must be provided');

export function electionMethods(member: LockBackend, queue: LockQueue): [string, Method][] {
  return [
    unaryRpc(Paths.Election.Campaign, (call, request, respond) => {
      queue.enter(call, request, ({ key, lease, createRevision: rev, enteredRevision }) => {
        const leader = { name: request.name, key: latin1Bytes(key), rev, lease };
        respond({ header: member.headers.encode(enteredRevision), leader });
      });
    }),
    unaryRpc(Paths.Election.Proclaim, (call, { leader, value }, respond) => {
      if (leader === undefined) {
        call.fail(missingLeader);
        return;
      }
      queue.ensureLease(leader.lease, call, (lease) => {
        const change = updateValueTxn(leader.key, leader.rev, lease, value);
        queue.propose(change, call, ({ txn, revision }) => {
          if (txn!.succeeded) respond({ header: member.headers.encode(revision) });
          else call.fail(NOT_LEADER);
        });
      });
    }),
    // Succeeds as a no-op if the caller is not the leader.
    unaryRpc(Paths.Election.Resign, (call, { leader }, respond) => {
      if (leader === undefined) {
        call.fail(missingLeader);
        return;
      }
      queue.propose(leaveQueueTxn(leader.key, leader.rev), call, ({ revision }) => {
        respond({ header: member.headers.encode(revision) });
      });
    }),
    unaryRpc(Paths.Election.Leader, (call, { name }, respond) => {
      const prefix = queuePrefix(name);
      whenReadable(member, call, prefix, () => {
        const header = member.headers.encode();
        searchQueue(member, call, { prefix }, (leader) => {
          if (leader === undefined) call.fail(NO_LEADER);
          else respond({ header, kv: leader.kv });
        });
      });
    }),
    [
      Paths.Election.Observe,
      {
        kind: "server-stream",
        handle: (call, bytes, start, end) => {
          const prefix = queuePrefix(decodeLeaderRequest(bytes, start, end).name);
          return new ObserveCall(queue, call, prefix);
        },
      },
    ],
  ];
}

/**
 * Waits until a read is linearizable, and then calls `then` if the caller may read the keys under
 * `prefix`. Otherwise it fails the call.
 */
function whenReadable(
  member: LockBackend,
  call: FailableCall,
  prefix: string,
  then: () => void,
): void {
  // As in etcd, the errors of this service have the code Unknown.
  const fail = (error: RpcError): void => call.fail(withUnknownCode(error));
  const ready = (): void => {
    const rejection = authorizeQueueRead(member, call, prefix);
    if (rejection === null) then();
    else fail(rejection);
  };
  if (member.reads.readyOrWait({ ready, fail })) ready();
}

/**
 * An Observe stream stops sending while its unsent responses exceed this size, and resumes when
 * they have dropped to half this size.
 */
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
      // Fail this call later if its user loses permission to read the keys.
      queue.reauthorizer.add(this);
      this.listen(prefix, queueRangeEnd(prefix));
      awaitLeader(this, /* last */ undefined, this.#send);
    });
  }

  readonly #send = (leader: QueueObservation): void => {
    const call = this.#call;
    if (call.queuedBytes > MAX_QUEUED_BYTES) {
      // `leader` may be stale by the time the stream has drained, so look it up again then.
      call.whenDrained(MAX_QUEUED_BYTES / 2, () =>
        awaitLeader(this, /* last */ undefined, this.#send),
      );
      return;
    }
    const header = this.queue.member.headers.encode(leader.revision);
    sendStreamMessage(call, encoder, { header, kv: leader.kv!.encoded });
    awaitLeader(this, leader, this.#send);
  };
}
