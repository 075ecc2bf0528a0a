// Publishes a member's name and client URLs through Raft at startup. The member is not ready until
// the entry is applied and, with --root-password-file, until authentication is enabled.
//
// Raft forwards a proposal to the leader only once, so it is lost if the connection breaks. A
// member can also miss its own entry, if it receives a snapshot instead of the entries up to that
// point. The proposal is idempotent, so the publisher sends it again without waiting for the
// previous attempt to time out.

import type { Fields, Logger } from "../../base/log.ts";
import type { Clock } from "../../io/io.ts";
import { attempt, Condition, race, sleep, type Task, type TaskScope } from "../../io/task.ts";
import { idText } from "../../state/members.ts";
import type { State } from "../../state/state.ts";
import { encodeClusterMemberAttrSetRequest } from "../../wire/generated/messages/membership.ts";
import { RequestField } from "../../wire/internal-raft-request.ts";
import { type InternalWriter, proposeInternal } from "../admission/internal-write.ts";
import type { Authentication } from "../auth/authentication.ts";
import type { MemberOptions } from "../options.ts";
import { ensureAuthEnabled } from "./root-password.ts";

interface PublisherDeps {
  readonly clock: Clock;
  readonly tasks: TaskScope;
  readonly log: Logger;
  readonly options: MemberOptions;
  readonly memberId: bigint;
  readonly clusterId: bigint;
  readonly state: State;
  readonly auth: Pick<Authentication, "hashOwnPassword">;
  readonly admission: InternalWriter;
  /** Called when the name and client URLs are published and the member may serve requests. */
  readonly onPublished: () => void;
}

/**
 * Delay before retrying a failed proposal. It is multiplied by the number of attempts, up to an
 * election timeout.
 */
const RETRY_MS = 100;
/**
 * Delay before a proposal without a result is first sent again, in election timeouts. It doubles
 * with each resend.
 */
const FIRST_RESEND_ELECTION_TIMEOUTS = 1 / 2;

interface Proposal {
  error: Error | undefined;
}

export class Publisher {
  readonly #deps: PublisherDeps;
  /** Notified when a proposal ends or a snapshot is installed. */
  readonly #changed = new Condition();
  #hasBegun = false;
  #isPublished = false;
  #needsResend = false;

  constructor(deps: PublisherDeps) {
    this.#deps = deps;
  }

  /** Called when a leader is known. */
  onLeaderKnown(): void {
    if (this.#hasBegun) return;
    this.#hasBegun = true;
    this.#deps.tasks.spawn("publish", this.#publish());
  }

  /**
   * Called when a snapshot has replaced the state, which may or may not include this member's name
   * and client URLs.
   */
  onSnapshotInstalled(): void {
    if (!this.#hasBegun) return;
    if (this.#isPublishedInState()) this.#isPublished = true;
    else this.#needsResend = true;
    this.#changed.notify();
  }

  *#publish(): Task {
    const { clock, tasks, clusterId, log, options, state, onPublished } = this.#deps;
    const firstResendMs = options.electionMs * FIRST_RESEND_ELECTION_TIMEOUTS;
    let resendMs = firstResendMs;
    for (let count = 1; !this.#isPublished; count++) {
      // Each proposal has its own task, because it may still succeed after the next one was sent.
      const proposal: Proposal = { error: undefined };
      this.#needsResend = false;
      tasks.spawn("publish proposal", this.#propose(proposal));
      const isSettled = (): boolean => this.#isPublished || this.#needsResend;
      const hasEnded = (): boolean => isSettled() || proposal.error !== undefined;
      yield* race([this.#changed.until(hasEnded), sleep(clock, resendMs)]);
      resendMs = hasEnded() ? firstResendMs : 2 * resendMs;
      if (isSettled() || proposal.error === undefined) continue;
      const fields = { ...this.#logFields(), error: proposal.error.message };
      log.warn("failed to publish local member to cluster through raft", fields);
      // Back off, because proposals fail immediately during a leadership transfer and while this
      // member installs a snapshot.
      const backoffMs = Math.min(count * RETRY_MS, options.electionMs);
      yield* race([this.#changed.until(isSettled), sleep(clock, backoffMs)]);
    }
    const fields = { ...this.#logFields(), "cluster-id": idText(clusterId) };
    log.info("published local member to cluster through raft", fields);
    const rootPassword = options.auth?.rootPassword;
    if (rootPassword !== undefined) {
      yield* ensureAuthEnabled({ ...this.#deps, authStore: state.authStore }, rootPassword);
    }
    onPublished();
  }

  *#propose(proposal: Proposal): Task {
    const { options, memberId, admission } = this.#deps;
    const body = encodeClusterMemberAttrSetRequest({
      memberID: memberId,
      memberAttributes: { name: options.name, clientUrls: options.clientUrls },
    });
    const field = RequestField.ClusterMemberAttrSet;
    const result = yield* attempt(proposeInternal(admission, field, body));
    if (result instanceof Error) proposal.error = result;
    else this.#isPublished = true;
    this.#changed.notify();
  }

  #logFields(): Fields {
    const { options, memberId } = this.#deps;
    return {
      "local-member-id": idText(memberId),
      "local-member-attributes": `{Name:${options.name} ClientURLs:[${options.clientUrls.join(" ")}]}`,
      // etcd logs its request timeout here: 5 s plus two election timeouts.
      "publish-timeout": `${5 + (2 * options.electionMs) / 1000}s`,
    };
  }

  #isPublishedInState(): boolean {
    const { options, memberId, state } = this.#deps;
    const local = state.members.find(memberId);
    return local?.name === options.name && local.clientUrls.join() === options.clientUrls.join();
  }
}
