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
import type { Clock, Network, PeerResponse } from "../../io/io.ts";
import type { Raft } from "../../raft/raft.ts";
import { idText, type MemberRecord, type Members } from "../../state/members.ts";
import { Errors } from "../../wire/errors.ts";
import { RpcError } from "../../wire/status.ts";
import { requestTimeoutMs } from "../options.ts";
import { decodePeerMembers } from "../peer-http.ts";
import type { AppliedWait } from "../replication/applied-wait.ts";
import type { MembersDone, Membership } from "./membership.ts";
import type { ReconfigCheck } from "./reconfig-check.ts";

/** The fraction of the leader's log that a learner must have (etcd: readyPercentThreshold). */
const READY_RATIO = 0.9;
/** Delay before a request without a usable response is retried. */
const RETRY_MS = 100;

/** etcd's error message for a member that is not a learner. */
export const NOT_LEARNER_MESSAGE = "membership: can only promote a learner member";

/** A promotion that was forwarded to the leader. */
interface ForwardedPromotion {
  readonly id: bigint;
  readonly token: string | undefined;
  readonly deadlineMs: number;
  readonly done: MembersDone;
  /** True if the member was a learner when the client asked for its promotion. */
  readonly wasLearner: boolean;
  /**
   * True once an attempt got no usable response. The leader may still have promoted the learner.
   */
  isInDoubt: boolean;
}

interface LearnerPromotionDeps {
  readonly clock: Clock;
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

export class LearnerPromotion {
  readonly successes: Counter = new Counter();
  readonly failures: Family<Counter> = new Family(["Reason"], () => new Counter());
  readonly #deps: LearnerPromotionDeps;
  #isStopped = false;

  constructor(deps: LearnerPromotionDeps) {
    this.#deps = deps;
  }

  /** Promotes a learner. `token` is the caller's auth token, which the leader checks again. */
  promote(id: bigint, done: MembersDone, token?: string): void {
    const { clock, members, options } = this.#deps;
    const wasLearner = members.find(id)?.isLearner === true;
    const deadlineMs = clock.monotonicMs() + requestTimeoutMs(options);
    this.#promoteLocally(id, (result) => {
      if (!(result instanceof RpcError)) this.successes.add();
      else if (result === Errors.NotLeader) {
        this.#forward({ id, token, deadlineMs, done, wasLearner, isInDoubt: false });
        return;
      } else this.failures.with(result.message).add();
      done(result);
    });
  }

  stop(): void {
    this.#isStopped = true;
  }

  #promoteLocally(id: bigint, done: MembersDone): void {
    const { appliedWait, reconfigCheck, membership } = this.#deps;
    appliedWait.wait((isApplied) => {
      const rejection = isApplied ? this.#checkReady(id) : Errors.TimeoutWaitAppliedIndex;
      const error = rejection ?? reconfigCheck?.checkPromotion(id) ?? null;
      if (error !== null) done(error);
      else membership.promote(id, done);
    });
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

  /**
   * Sends the request to the leader, and retries until there is a final response or the request
   * times out.
   */
  #forward(forwarded: ForwardedPromotion): void {
    const { clock, raft, members, memberId, options } = this.#deps;
    const leftMs = forwarded.deadlineMs - clock.monotonicMs();
    const leader = members.find(raft.lead);
    if (this.#isStopped || leftMs <= 0) {
      const timeoutError = leader === undefined ? Errors.NoLeader : Errors.Timeout;
      forwarded.done(this.#isStopped ? Errors.Stopped : timeoutError);
    } else if (leader === undefined) {
      clock.after(Math.min(options.electionMs, leftMs), () => this.#forward(forwarded));
    } else if (leader.id === memberId) {
      this.#promoteLocally(forwarded.id, (result) => {
        if (result === Errors.NotLeader) this.#retryLater(forwarded);
        else this.#complete(forwarded, result);
      });
    } else {
      this.#send([...leader.peerUrls], leftMs, forwarded);
    }
  }

  #retryLater(forwarded: ForwardedPromotion): void {
    this.#deps.clock.after(RETRY_MS, () => this.#forward(forwarded));
  }

  #send(urls: string[], timeoutMs: number, forwarded: ForwardedPromotion): void {
    const { network, log } = this.#deps;
    const url = urls.shift();
    if (url === undefined) {
      this.#retryLater(forwarded);
      return;
    }
    const path = `/members/promote/${forwarded.id}`;
    const headers = forwarded.token === undefined ? {} : { authorization: forwarded.token };
    network.request(url, { method: "POST", path, headers, timeoutMs }, (response) => {
      const result = response instanceof Error ? response : resultOf(response);
      // RpcError does not extend Error, so a final rejection takes the else branch.
      if (result instanceof Error) {
        log.debug("failed to forward the promotion of a learner", {
          "remote-peer-url": url,
          "member-id": idText(forwarded.id),
          error: result,
        });
        forwarded.isInDoubt = true;
        this.#send(urls, timeoutMs, forwarded);
      } else this.#complete(forwarded, result);
    });
  }

  #complete(forwarded: ForwardedPromotion, result: readonly MemberRecord[] | RpcError): void {
    const { id, done } = forwarded;
    const { members } = this.#deps;
    const wasPromotedEarlier =
      forwarded.wasLearner && forwarded.isInDoubt && result === Errors.MemberNotLearner;
    if (!wasPromotedEarlier) done(result);
    else if (members.find(id)?.isLearner === false) done(members.all());
    // An earlier attempt succeeded, but this member has not applied the promotion yet.
    else this.#retryLater(forwarded);
  }
}

/**
 * Returns the members, an RpcError if the response is final, or an Error if the request should be
 * retried.
 */
function resultOf({ status, body }: PeerResponse): MemberRecord[] | RpcError | Error {
  const text = Buffer.from(body).toString("utf8");
  if (status === 404) return Errors.MemberNotFound;
  if (status === 412) {
    if (text.includes(Errors.LearnerNotReady.message)) return Errors.LearnerNotReady;
    if (text.includes(NOT_LEARNER_MESSAGE)) return Errors.MemberNotLearner;
  }
  if (status !== 200) return new Error(`member promote: unknown error(${text.trim()})`);
  try {
    return decodePeerMembers(body);
  } catch (error) {
    return error as Error;
  }
}
