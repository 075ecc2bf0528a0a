// Changes the membership, one member at a time. A change is checked here, proposed as a V1
// ConfChange, and validated again by every member at apply time (state/members.ts). The client gets
// its response only after Raft has been told that the change is applied (Advance, in etcd/raft),
// because the leader would reject a subsequent change until then.
//
//   add, remove, update ─► strict reconfig check ─► raft.proposeConfChange
//                       ─► prepareResponse (at apply) ─► sendResponses (after Advance)
//   promote ─► learner-promotion.ts, because only the leader can check readiness
//
// Raft silently drops a change while another is pending or no leader is known. If no leader is
// known, the change is proposed again on each tick. If another change is pending, the request for
// the dropped change times out.

import { assert } from "../../base/assert.ts";
import type { Logger } from "../../base/log.ts";
import type { Clock, Random } from "../../io/io.ts";
import { attemptRpc, type Task, type TaskScope } from "../../io/task.ts";
import type { Raft } from "../../raft/raft.ts";
import {
  EVICTION_CONTEXT,
  encodeMember,
  encodePromotion,
  idText,
  type MemberRecord,
  type Members,
} from "../../state/members.ts";
import type { ConfChangeOutcome } from "../../state/state.ts";
import { Errors } from "../../wire/errors.ts";
import { type ConfChange, ConfChangeType } from "../../wire/generated/messages/raft.ts";
import { Code, RpcError } from "../../wire/status.ts";
import { requestTimeoutMs } from "../options.ts";
import type { CancelableCall } from "../replication/proposals.ts";
import { RequestIds } from "../replication/request-ids.ts";
import { memberIdOf } from "./identity.ts";
import type { ReconfigCheck } from "./reconfig-check.ts";

/** Called once, with the resulting members sorted by ID, or with an error. */
export type MembersDone = (result: readonly MemberRecord[] | RpcError) => void;

interface MembershipDeps {
  readonly clock: Clock;
  readonly random: Random;
  readonly tasks: TaskScope;
  readonly log: Logger;
  readonly memberId: bigint;
  readonly members: Members;
  readonly raft: Pick<Raft, "proposeConfChange">;
  /** Undefined without `--strict-reconfig-check`. */
  readonly check: ReconfigCheck | undefined;
  readonly options: { readonly electionMs: number };
  /** Returns the error for a request that began at `sinceMs` and has timed out. */
  readonly timeoutError: (sinceMs: number) => RpcError;
  /** Notifies the Ready loop that Raft has work. */
  readonly wake: () => void;
}

interface PendingChange {
  readonly change: ConfChange;
  readonly startedAtMs: number;
  readonly done: MembersDone;
  /** If it is canceled before Raft has accepted the change, the change is dropped. */
  readonly call: CancelableCall | undefined;
  /** True once Raft has accepted the change. */
  isAccepted: boolean;
}

/** The names of the change types in log lines, from the protobuf enum. */
const CHANGE_NAMES = Object.fromEntries(
  Object.entries(ConfChangeType).map(([name, number]) => [number, name]),
) as Record<number, string>;

const NO_CONTEXT = new Uint8Array(0);
const proposalDropped = new RpcError(Code.Unknown, "raft proposal dropped");

export class Membership {
  readonly #deps: MembershipDeps;
  readonly #ids: RequestIds;
  readonly #timeoutMs: number;
  /** Pending changes by the lower 48 bits of their request IDs, oldest first. */
  readonly #pending = new Map<number, PendingChange>();
  /** Responses of applied changes, to be sent once Raft has been told that they are applied. */
  #responses: (() => void)[] = [];

  constructor(deps: MembershipDeps) {
    this.#deps = deps;
    this.#ids = RequestIds.fromRandom(deps.memberId, deps.random.fork("membership change IDs"));
    this.#timeoutMs = requestTimeoutMs(deps.options);
  }

  /**
   * Adds a member, whose ID is derived from its URLs and the time. `done` also receives the new
   * member's record, which is meaningful only if `result` is not an error.
   */
  add(
    peerUrls: readonly string[],
    isLearner: boolean,
    done: (result: readonly MemberRecord[] | RpcError, added: MemberRecord) => void,
    call?: CancelableCall,
  ): void {
    const { clock, members } = this.#deps;
    const sorted = [...peerUrls].sort();
    let second = Math.floor(clock.wallMs() / 1000);
    let id = memberIdOf(sorted, String(second));
    // A removed ID can never return, and a member can be added and replaced within one second.
    while (members.isRemoved(id)) id = memberIdOf(sorted, String(++second));
    const added: MemberRecord = { id, peerUrls: sorted, isLearner, name: "", clientUrls: [] };
    this.addMember(added, (result) => done(result, added), call);
  }

  /** Adds a member whose ID the caller has chosen. */
  addMember(added: MemberRecord, done: MembersDone, call?: CancelableCall): void {
    const { check } = this.#deps;
    const rejection = check?.checkAddition(added) ?? null;
    const type = added.isLearner ? "ConfChangeAddLearnerNode" : "ConfChangeAddNode";
    if (rejection !== null) done(rejection);
    else {
      const propose = (): void => this.#propose(type, added.id, encodeMember(added), done, call);
      this.#afterCheck(check?.checkAdditionCopies(), propose, done);
    }
  }

  remove(id: bigint, done: MembersDone, call?: CancelableCall): void {
    this.#remove(id, NO_CONTEXT, done, call);
  }

  /** Removes a member on behalf of auto-join, which allows its host to join again. */
  evict(id: bigint, done: MembersDone): void {
    this.#remove(id, EVICTION_CONTEXT, done);
  }

  #remove(id: bigint, context: Uint8Array, done: MembersDone, call?: CancelableCall): void {
    const { check, members } = this.#deps;
    const rejection = check?.checkRemoval(id) ?? null;
    if (rejection !== null) done(rejection);
    else if (members.isLastVoter(id)) done(Errors.MemberNotEnoughStarted);
    else {
      const propose = (): void => this.#propose("ConfChangeRemoveNode", id, context, done, call);
      this.#afterCheck(check?.checkRemovalCopies(id), propose, done);
    }
  }

  update(id: bigint, peerUrls: readonly string[], done: MembersDone, call?: CancelableCall): void {
    // Only the peer URLs are applied. The other fields are placeholders.
    const changed = { id, peerUrls, isLearner: false, name: "", clientUrls: [] };
    this.#propose("ConfChangeUpdateNode", id, encodeMember(changed), done, call);
  }

  /** Promotes a learner to voter. The caller has checked that it is ready. */
  promote(id: bigint, done: MembersDone): void {
    const propose = (): void => this.#propose("ConfChangeAddNode", id, encodePromotion(id), done);
    this.#afterCheck(this.#deps.check?.checkPromotionCopies(id), propose, done);
  }

  /** Runs a check that has to ask the peers, if there is one, and then proposes or rejects. */
  #afterCheck(check: Task | undefined, propose: () => void, reject: MembersDone): void {
    const proceed = (error: unknown): void =>
      error instanceof RpcError ? reject(error) : propose();
    if (check === undefined) propose();
    else this.#deps.tasks.serve("reconfig check", attemptRpc(check), proceed, Errors.Stopped);
  }

  // --- Called by the Ready loop

  /** Prepares the response to an applied or rejected change, if this member proposed it. */
  prepareResponse(outcome: ConfChangeOutcome): void {
    const { log, members, memberId } = this.#deps;
    if (outcome.isReplay) return;
    if (outcome.error !== null) {
      log.error("Validation on configuration change failed", {
        shouldApplyV3: true,
        error: outcome.error.message,
      });
    }
    // The high bits of a request ID identify the member that proposed the change.
    if (outcome.idHigh !== this.#ids.high) return;
    const pending = this.#pending.get(outcome.idLow48);
    if (pending === undefined) return;
    this.#pending.delete(outcome.idLow48);
    if (outcome.error !== null && pending.call !== undefined) pending.call.mayHaveWritten = false;
    const result = outcome.error ?? members.all();
    const { type, nodeId } = pending.change;
    this.#responses.push(() => {
      log.info("applied a configuration change through raft", {
        "local-member-id": idText(memberId),
        "raft-conf-change": CHANGE_NAMES[type],
        "raft-conf-change-node-id": idText(nodeId),
      });
      pending.done(result);
    });
  }

  /** Sends the prepared responses. Called once Raft has been told about all applied entries. */
  sendResponses(): void {
    if (this.#responses.length === 0) return;
    const responses = this.#responses;
    this.#responses = [];
    for (const respond of responses) respond();
  }

  /**
   * Called on every tick. Proposes the changes that Raft has not accepted yet, and fails the
   * requests that have timed out.
   */
  tick(): void {
    const cutoffMs = this.#deps.clock.monotonicMs() - this.#timeoutMs;
    for (const [idLow, pending] of this.#pending) {
      if (pending.startedAtMs <= cutoffMs) this.#fail(idLow, this.#timeoutError(pending));
      else if (!pending.isAccepted) this.#proposeToRaft(idLow, pending);
    }
  }

  stop(): void {
    this.sendResponses();
    for (const idLow of [...this.#pending.keys()]) this.#fail(idLow, Errors.Stopped);
  }

  #propose(
    type: keyof typeof ConfChangeType,
    nodeId: bigint,
    context: Uint8Array,
    done: MembersDone,
    call?: CancelableCall,
  ): void {
    if (this.#deps.tasks.isCanceled) {
      done(Errors.Stopped);
      return;
    }
    const idLow = this.#ids.nextLow();
    assert(!this.#pending.has(idLow), "two membership changes have the same request ID", idLow);
    const change = { type: ConfChangeType[type], nodeId, context, id: this.#ids.toBigInt(idLow) };
    const startedAtMs = this.#deps.clock.monotonicMs();
    const pending: PendingChange = { change, startedAtMs, done, call, isAccepted: false };
    this.#pending.set(idLow, pending);
    this.#proposeToRaft(idLow, pending);
  }

  #proposeToRaft(idLow: number, pending: PendingChange): void {
    if (pending.call?.isCanceled === true) {
      this.#fail(idLow, Errors.Canceled);
      return;
    }
    const result = this.#deps.raft.proposeConfChange(pending.change);
    // No leader can take the change now, so `tick` retries it.
    if (result === "unavailable") return;
    pending.isAccepted = true;
    if (result === "ok") {
      if (pending.call !== undefined) pending.call.mayHaveWritten = true;
      this.#deps.wake();
    } else this.#fail(idLow, proposalDropped);
  }

  #timeoutError({ startedAtMs }: PendingChange): RpcError {
    return this.#deps.timeoutError(startedAtMs);
  }

  #fail(idLow: number, error: RpcError): void {
    const pending = this.#pending.get(idLow);
    this.#pending.delete(idLow);
    pending?.done(error);
  }
}
