// Tracks whether a peer is reachable. Any successful connection marks it active, and any failure
// marks it inactive.

import type { Logger } from "../../base/log.ts";
import type { Clock } from "../../io/io.ts";
import type { PeerMetrics } from "./peer-metrics.ts";

interface PeerActivityDeps {
  readonly clock: Clock;
  readonly log: Logger;
  readonly metrics: PeerMetrics;
  /** This member's ID in hex. */
  readonly localId: string;
}

export class PeerActivity {
  readonly #deps: PeerActivityDeps;
  readonly #peerId: string;
  #activeSinceMs: number | undefined;
  #lastFailureMs = Number.NEGATIVE_INFINITY;

  constructor(deps: PeerActivityDeps, id: string) {
    this.#deps = deps;
    this.#peerId = id;
  }

  get isActive(): boolean {
    return this.#activeSinceMs !== undefined;
  }

  /** The monotonic time at which the peer became active, or undefined while it is inactive. */
  get activeSinceMs(): number | undefined {
    return this.#activeSinceMs;
  }

  /** The time since the last call of `deactivate`, or infinity if there has been none. */
  get sinceFailureMs(): number {
    return this.#deps.clock.monotonicMs() - this.#lastFailureMs;
  }

  activate(): void {
    if (this.#activeSinceMs !== undefined) return;
    const { clock, log, metrics, localId } = this.#deps;
    this.#activeSinceMs = clock.monotonicMs();
    log.info("peer became active", { "peer-id": this.#peerId });
    metrics.activePeers.with(localId, this.#peerId).add(1);
  }

  /**
   * Marks the peer as inactive. The arguments form etcd's log message: `source` is the connection,
   * such as "stream Message", and `action` is what failed, such as "dial".
   */
  deactivate(source: string, action: string, reason: string): void {
    const { clock, log, metrics, localId } = this.#deps;
    this.#lastFailureMs = clock.monotonicMs();
    const error = `failed to ${action} ${this.#peerId} on ${source} (${reason})`;
    if (this.#activeSinceMs === undefined) {
      log.debug("peer deactivated again", { "peer-id": this.#peerId, error });
      return;
    }
    this.#activeSinceMs = undefined;
    const fields = { "peer-id": this.#peerId, error };
    log.warn("peer became inactive (message send to peer failed)", fields);
    metrics.activePeers.with(localId, this.#peerId).add(-1);
    metrics.disconnectedPeers.with(localId, this.#peerId).add();
  }

  /** Stops tracking a removed peer, without logging. */
  stopTracking(): void {
    const { metrics, localId } = this.#deps;
    if (this.#activeSinceMs !== undefined) metrics.activePeers.with(localId, this.#peerId).add(-1);
    this.#activeSinceMs = undefined;
  }
}
