// Records in the event log when this member loses and regains a peer or the quorum.

import { shortDurationText } from "../../base/duration-text.ts";
import { isLongWait } from "../../base/health-thresholds.ts";
import { KeyedMap } from "../../base/keyed-map.ts";
import type { Clock, Network } from "../../io/io.ts";
import type { Members } from "../../state/members.ts";
import { displayName } from "../../wire/health-report.ts";
import type { EventLog } from "../usage/event-log.ts";
import type { WaitMonitor } from "./wait-monitor.ts";

/** A peer is lost if two consecutive checks find it disconnected, which ignores a reconnection. */
const PEER_CHECK_INTERVAL_MS = 3000;

interface OutageRecorderDeps {
  readonly memberId: bigint;
  readonly clock: Pick<Clock, "monotonicMs">;
  readonly network: Pick<Network, "activeSinceMs">;
  readonly members: Pick<Members, "all" | "find">;
  readonly waits: Pick<WaitMonitor, "commitMs">;
  readonly events: Pick<EventLog, "record">;
}

export class OutageRecorder {
  readonly #deps: OutageRecorderDeps;
  /** The members that were disconnected at the last check. */
  readonly #disconnected = new KeyedMap<
    bigint,
    { readonly sinceMs: number; isRecorded: boolean }
  >();
  #peersCheckedMs: number;
  #waitingSinceMs: number | undefined;

  constructor(deps: OutageRecorderDeps) {
    this.#deps = deps;
    this.#peersCheckedMs = deps.clock.monotonicMs();
  }

  /** Called once per heartbeat interval, after `WaitMonitor.tick`. */
  tick(): void {
    const nowMs = this.#deps.clock.monotonicMs();
    this.#checkQuorum(nowMs);
    if (nowMs - this.#peersCheckedMs < PEER_CHECK_INTERVAL_MS) return;
    this.#peersCheckedMs = nowMs;
    this.#checkPeers(nowMs);
  }

  #checkQuorum(nowMs: number): void {
    const { waits, events } = this.#deps;
    if (isLongWait(waits.commitMs) === (this.#waitingSinceMs !== undefined)) return;
    if (this.#waitingSinceMs === undefined) {
      this.#waitingSinceMs = nowMs - waits.commitMs;
      events.record("quorum", "Lost the quorum: writes are not committing", { failed: true });
    } else {
      const duration = shortDurationText(nowMs - this.#waitingSinceMs);
      events.record("quorum", `Regained the quorum after ${duration}`);
      this.#waitingSinceMs = undefined;
    }
  }

  #checkPeers(nowMs: number): void {
    const { memberId, members, network, events } = this.#deps;
    for (const id of this.#disconnected.keys()) {
      if (members.find(id) === undefined) this.#disconnected.delete(id);
    }
    for (const peer of members.all()) {
      // A member without a name has never started.
      if (peer.id === memberId || peer.name === "") continue;
      const outage = this.#disconnected.get(peer.id);
      if (network.activeSinceMs(peer.id) !== undefined) {
        this.#disconnected.delete(peer.id);
        if (outage?.isRecorded !== true) continue;
        const duration = shortDurationText(nowMs - outage.sinceMs);
        events.record("peer", `${displayName(peer)} is reachable again after about ${duration}`);
      } else if (outage === undefined) {
        this.#disconnected.set(peer.id, { sinceMs: nowMs, isRecorded: false });
      } else if (!outage.isRecorded) {
        outage.isRecorded = true;
        events.record("peer", `${displayName(peer)} is unreachable`, { failed: true });
      }
    }
  }
}
