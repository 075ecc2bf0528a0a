// Promotes a learner to a voter once it has nearly caught up. Only the leader knows a learner's
// progress, so followers forward the request to it, and retry if the leader changes.
//
//   on the leader  waits until committed entries are applied, checks that the learner has 90% of
//                  the leader's log, and calls `Membership.promote`
//   on a follower  sends POST <leader>/members/promote/<ID in decimal>
//
// Retrying is safe even if the previous attempt succeeded, because every member rejects the
// promotion of a voter. If an earlier response was lost, that rejection counts as success.

import type { Logger } from "../../base/log.ts";
import { Counter, Family } from "../../base/metrics.ts";
import type { Clock, Network, PeerRequest, PeerResponse } from "../../io/io.ts";
import { attempt, sleep, type Task, type TaskScope, waitFor } from "../../io/task.ts";
import type { Raft } from "../../raft/raft.ts";
import { idText, type MemberRecord, type Members } from "../../state/members.ts";
import { Errors } from "../../wire/errors.ts";
import { RpcError, reportedError } from "../../wire/status.ts";
import { requestTimeoutMs } from "../options.ts";
import { decodePeerMembers, errorTextOf, queryPeer } from "../peer-http.ts";
import type { AppliedWait } from "../replication/applied-wait.ts";
import type { MembersDone, Membership } from "./membership.ts";
import type { ReconfigCheck } from "./reconfig-check.ts";

/** The fraction of the leader's log that a learner must have (etcd: readyPercentThreshold). */
const READY_RATIO = 0.9;
/** Delay before a request without a usable response is retried. */
const RETRY_MS = 100;

/** etcd's error message for a member that is not a learner. */
export const NOT_LEARNER_MESSAGE = "membership: can only promote a learner member";

type PromotionResult = readonly MemberRecord[] | RpcError;

interface LearnerPromotionDeps {
  readonly clock: Clock;
  readonly tasks: TaskScope;
  readonly log: Logger;
  readonly memberId: bigint;
  readonly members: Members;
  readonly membership: Membership;
  readonly raft: Pick<Raft, "status" | "isLeader" | "lead">;
  readonly network: Pick<Network, "request">;
  readonly appliedWait: AppliedWait;
  readonly reconfigCheck: ReconfigCheck | undefined;
  readonly options: { readonly electionMs: number };
}

/** The reasons for which a leader rejects a promotion. */
const REJECTIONS = [
  Errors.LearnerNotReady,
  Errors.MemberNotFound,
  Errors.MemberNotLearner,
  Errors.MemberNotEnoughStarted,
  Errors.TimeoutWaitAppliedIndex,
  Errors.Timeout,
];

export class LearnerPromotion {
  readonly successes: Counter = new Counter();
  readonly failures: Family<Counter> = new Family(["Reason"], () => new Counter()).startAtZero(
    REJECTIONS.map(({ message }) => message),
  );
  readonly #deps: LearnerPromotionDeps;

  constructor(deps: LearnerPromotionDeps) {
    this.#deps = deps;
  }

  /** Promotes a learner. `token` is the caller's auth token, which the leader checks again. */
  promote(id: bigint, done: MembersDone, token?: string): void {
    this.#deps.tasks.serve("learner promotion", this.#promote(id, token), done, Errors.Stopped);
  }

  /** Retries until there is a final result or the request times out. */
  *#promote(id: bigint, token: string | undefined): Task<PromotionResult> {
    const { clock, raft, members, memberId, options } = this.#deps;
    const wasLearner = members.find(id)?.isLearner === true;
    const deadlineMs = clock.monotonicMs() + requestTimeoutMs(options);
    const local = yield* this.#promoteLocally(id);
    if (local !== Errors.NotLeader) {
      if (local instanceof RpcError) this.failures.with(local.message).add();
      else this.successes.add();
      return local;
    }
    // True once an attempt got no usable response. The leader may still have promoted the learner.
    let isInDoubt = false;
    const onFailure = (url: string, error: Error): void => {
      isInDoubt = true;
      const fields = { "remote-peer-url": url, "member-id": idText(id), error };
      this.#deps.log.debug("failed to forward the promotion of a learner", fields);
    };
    for (;;) {
      const leftMs = deadlineMs - clock.monotonicMs();
      const leader = members.find(raft.lead);
      if (leftMs <= 0) return leader === undefined ? Errors.NoLeader : Errors.Timeout;
      if (leader === undefined) {
        yield* sleep(clock, Math.min(options.electionMs, leftMs));
        continue;
      }
      const request = promotionRequest(id, token, leftMs);
      const { network } = this.#deps;
      const query = { network, urls: leader.peerUrls, request, read: readResult, onFailure };
      const result = yield* leader.id === memberId
        ? this.#promoteLocally(id)
        : attempt(queryPeer(query));
      if (wasLearner && isInDoubt && result === Errors.MemberNotLearner) {
        // An earlier attempt succeeded. Respond once this member has applied the promotion too.
        if (members.find(id)?.isLearner === false) return members.all();
      } else if (!(result instanceof Error) && result !== Errors.NotLeader) {
        // RpcError does not extend Error, so this includes a final rejection. That says nothing
        // about an earlier attempt, which may still be applied.
        return result instanceof RpcError
          ? reportedError({ mayHaveWritten: isInDoubt }, result)
          : result;
      }
      yield* sleep(clock, RETRY_MS);
    }
  }

  *#promoteLocally(id: bigint): Task<PromotionResult> {
    const { appliedWait, reconfigCheck, membership } = this.#deps;
    const isApplied = yield* waitFor<boolean>((resume) => appliedWait.wait(resume));
    if (!isApplied) return Errors.TimeoutWaitAppliedIndex;
    const rejection = this.#checkReady(id) ?? reconfigCheck?.checkPromotion(id);
    return (
      rejection ?? (yield* waitFor<PromotionResult>((resume) => membership.promote(id, resume)))
    );
  }

  #checkReady(id: bigint): RpcError | null {
    const { raft, log } = this.#deps;
    if (!raft.isLeader) return Errors.NotLeader;
    const { progress, id: localId } = raft.status();
    const learner = progress.get(id);
    if (learner === undefined) return Errors.MemberNotFound;
    const leaderMatch = progress.get(localId)?.match ?? 0;
    const ratio = leaderMatch === 0 ? 1 : learner.match / leaderMatch;
    if (ratio >= READY_RATIO) return null;
    log.error("rejecting promote learner: learner is not ready", {
      "learner-ready-percent": ratio,
      "ready-percent-threshold": READY_RATIO,
    });
    return Errors.LearnerNotReady;
  }
}

function promotionRequest(id: bigint, token: string | undefined, timeoutMs: number): PeerRequest {
  const headers = token === undefined ? {} : { authorization: token };
  return { method: "POST", path: `/members/promote/${id}`, headers, timeoutMs };
}

/**
 * Returns the members, or an RpcError if the leader's rejection is final.
 * @throws Error if the request should be retried
 */
function readResult(response: PeerResponse): PromotionResult {
  const { status, body } = response;
  const text = errorTextOf(response);
  if (status === 404) return Errors.MemberNotFound;
  if (status === 412) {
    if (text.includes(Errors.LearnerNotReady.message)) return Errors.LearnerNotReady;
    if (text.includes(NOT_LEARNER_MESSAGE)) return Errors.MemberNotLearner;
  }
  if (status !== 200) throw new Error(`member promote: unknown error(${text})`);
  const members = decodePeerMembers(body);
  if (members.length === 0) throw new Error("member promote: the response has no members");
  return members;
}
