// Publishes a member's name and client URLs through Raft at startup. The member is not ready until
// the entry is applied. The publisher also owns the version monitor (version-monitor.ts).
//
// Raft forwards a proposal to the leader only once, so it is lost if the connection breaks. A
// member can also miss its own entry, if it receives a snapshot instead of the entries up to that
// point. The proposal is idempotent, so the publisher sends it again without waiting for the
// previous attempt to time out.

import type { Fields, Logger } from "../../base/log.ts";
import type { Clock, Network, Timer } from "../../io/io.ts";
import { idText } from "../../state/members.ts";
import type { State } from "../../state/state.ts";
import { encodeClusterMemberAttrSetRequest } from "../../wire/generated/messages/membership.ts";
import { RequestField } from "../../wire/internal-raft-request.ts";
import type { RpcError } from "../../wire/status.ts";
import type { InternalWriter } from "../admission/internal-write.ts";
import type { MemberOptions } from "../options.ts";
import { NO_NETWORK } from "../peer-http.ts";
import type { Waiter } from "../replication/proposals.ts";
import { VersionMonitor } from "./version-monitor.ts";

interface PublisherDeps {
  readonly clock: Clock;
  readonly log: Logger;
  readonly options: MemberOptions;
  readonly memberId: bigint;
  readonly clusterId: bigint;
  readonly state: State;
  readonly admission: InternalWriter;
  /** Omitted if the member has no peer transport. */
  readonly network?: Pick<Network, "request">;
  readonly isLeader: () => boolean;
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

export class Publisher {
  readonly #deps: PublisherDeps;
  #phase: "waiting" | "publishing" | "published" = "waiting";
  readonly #monitor: VersionMonitor;
  #retryTimer: Timer | undefined;
  /** Number of proposals so far. Only a failure of the latest one is reported. */
  #attempt = 0;
  #isStopped = false;

  constructor(deps: PublisherDeps) {
    this.#deps = deps;
    this.#monitor = new VersionMonitor({ network: NO_NETWORK, ...deps });
  }

  /** Called when a leader is known. */
  onLeaderKnown(): void {
    if (this.#phase === "waiting") this.#publish();
  }

  /**
   * Called when a snapshot has replaced the state, which may or may not include this member's name
   * and client URLs.
   */
  onSnapshotInstalled(): void {
    if (this.#phase !== "publishing") return;
    if (this.#isPublishedInState()) this.#markPublished();
    else this.#publish();
  }

  /**
   * Called when the first entry of a leader's term has been applied, or when the cluster version
   * may have to change.
   */
  checkVersion(): void {
    this.#monitor.check();
  }

  /** Called when the cluster version may have changed. */
  syncStorageVersion(): void {
    this.#monitor.syncStorageVersion();
  }

  stop(): void {
    this.#isStopped = true;
    this.#retryTimer?.cancel();
    this.#monitor.stop();
  }

  #publish(resendMs = this.#deps.options.electionMs * FIRST_RESEND_ELECTION_TIMEOUTS): void {
    const { options, memberId, admission, log } = this.#deps;
    this.#phase = "publishing";
    const attempt = ++this.#attempt;
    // Resend if there is no result within `resendMs`. The next attempt waits twice as long.
    this.#publishLater(resendMs, 2 * resendMs);
    const body = encodeClusterMemberAttrSetRequest({
      memberID: memberId,
      memberAttributes: { name: options.name, clientUrls: options.clientUrls },
    });
    const failed = ({ message }: RpcError): void => {
      if (this.#isStopped || this.#phase === "published" || attempt !== this.#attempt) return;
      const fields = { ...this.#logFields(), error: message };
      log.warn("failed to publish local member to cluster through raft", fields);
      // Back off, because proposals fail immediately during a leadership transfer and while this
      // member installs a snapshot.
      this.#publishLater(Math.min(attempt * RETRY_MS, options.electionMs));
    };
    const waiter: Waiter = { settle: () => this.#markPublished(), fail: failed };
    admission.writeInternal(RequestField.ClusterMemberAttrSet, body, waiter);
  }

  #markPublished(): void {
    if (this.#phase === "published") return;
    this.#phase = "published";
    this.#retryTimer?.cancel();
    const { clusterId, log } = this.#deps;
    const fields = { ...this.#logFields(), "cluster-id": idText(clusterId) };
    log.info("published local member to cluster through raft", fields);
    this.#deps.onPublished();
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

  #publishLater(delayMs: number, resendMs?: number): void {
    this.#retryTimer?.cancel();
    this.#retryTimer = this.#deps.clock.after(delayMs, () => this.#publish(resendMs));
  }
}
