// Tracks which history clients still need, on this member and on its peers: the revisions of the
// last five minutes, older ones that clients have read within that time, and the events that
// watchers have not received.
//
//   peer                          its needs
//   runs etcd, or is quarantined  unknown
//   unreachable for < 5 minutes   unknown
//   unreachable for longer        none, because its clients have moved to other members
//   is a learner                  none, because it has no watchers
//
// If a peer was only paused, its watchers still receive every event, because it applies the
// compaction later.

import { KeyedMap } from "../../base/keyed-map.ts";
import type { Clock } from "../../io/io.ts";
import { PeerError, type PeerErrorKind } from "../../io/peer-error.ts";
import { all, type Task } from "../../io/task.ts";
import type { MemberRecord, Members } from "../../state/members.ts";
import type { Mvcc } from "../../state/mvcc/mvcc.ts";
import type { WatchableStore } from "../../state/watch/watchable-store.ts";
import type { RetentionResponse } from "../../wire/generated/messages/peer.ts";
import { callPeer, type PeerCaller } from "../peer-rpc.ts";
import { HISTORY_WINDOW_MS, type HistoryNeeds } from "./policy.ts";

/** Stands for Infinity in a `RetentionResponse`. */
const NO_REVISION = -1;
const NO_NEEDS: HistoryNeeds = { revision: Infinity, watched: Infinity, isComplete: true };
const UNKNOWN_NEEDS: HistoryNeeds = { ...NO_NEEDS, isComplete: false };
/** A peer that fails in these ways may still be serving clients. */
const RUNNING_PEER_ERRORS: readonly PeerErrorKind[] = [
  "runs-etcd",
  "unsupported",
  "rejected",
  "invalid-response",
];

interface NeededHistoryDeps extends PeerCaller {
  readonly clock: Pick<Clock, "monotonicMs">;
  readonly mvcc: Pick<Mvcc, "compactRevision" | "currentRevision">;
  readonly members: Pick<Members, "all">;
  readonly watch: Pick<WatchableStore, "oldestUnsentRevision">;
}

export class NeededHistory {
  readonly #deps: NeededHistoryDeps;
  /**
   * The periods that cover the window, oldest first, each with the revision at its start and the
   * oldest one that was current or read during it. What clients saw before the member started is
   * unknown.
   */
  readonly #periods = [{ startMs: Number.NEGATIVE_INFINITY, startRevision: 0, revision: 0 }];
  /** When each unreachable peer first failed to respond. */
  readonly #unreachableSinceMs = new KeyedMap<bigint, number>();

  constructor(deps: NeededHistoryDeps) {
    this.#deps = deps;
  }

  /** Starts a new period. Call it at startup, and then every few seconds. */
  sample(): void {
    const periods = this.#periods;
    const startMs = this.#deps.clock.monotonicMs();
    const revision = this.#deps.mvcc.currentRevision;
    periods.push({ startMs, startRevision: revision, revision });
    while (startMs - periods[1]!.startMs >= HISTORY_WINDOW_MS) periods.shift();
  }

  /** The revision that was current five minutes ago, or 0 if the member has started since. */
  get windowRevision(): number {
    return this.#periods[0]!.startRevision;
  }

  /** Records that a client has read at `revision`, and may do so again. */
  recordRead(revision: number): void {
    const period = this.#periods.at(-1)!;
    // A watcher that resumes at the compact revision reports the revision before it.
    if (revision >= this.#deps.mvcc.compactRevision - 1 && revision < period.revision)
      period.revision = revision;
  }

  local(): HistoryNeeds {
    // An event can include the key's previous value, which is read at the revision before it.
    const watched = Math.max(0, this.#deps.watch.oldestUnsentRevision() - 1);
    const revision = this.#periods.reduce((min, period) => Math.min(min, period.revision), watched);
    return { revision, watched, isComplete: true };
  }

  /** Returns `local` as a peer expects it. */
  report(): Pick<RetentionResponse, "neededRevision" | "watchedRevision"> {
    const { revision, watched } = this.local();
    return {
      neededRevision: revision,
      watchedRevision: watched < Infinity ? watched : NO_REVISION,
    };
  }

  /** Returns the combined needs of all members. */
  *query(timeoutMs: number): Task<HistoryNeeds> {
    const { members, memberId } = this.#deps;
    const peers = members.all().filter(({ id, isLearner }) => id !== memberId && !isLearner);
    for (const id of this.#unreachableSinceMs.keys()) {
      if (!peers.some((peer) => peer.id === id)) this.#unreachableSinceMs.delete(id);
    }
    const needs = yield* all(peers.map((peer) => this.#queryPeer(peer, timeoutMs)));
    return needs.reduce(
      (left, right) => ({
        revision: Math.min(left.revision, right.revision),
        watched: Math.min(left.watched, right.watched),
        isComplete: left.isComplete && right.isComplete,
      }),
      this.local(),
    );
  }

  *#queryPeer(peer: MemberRecord, timeoutMs: number): Task<HistoryNeeds> {
    const call = { peer, method: "Retention", request: {}, timeoutMs } as const;
    const response = yield* callPeer(this.#deps, call);
    if (!(response instanceof PeerError) || RUNNING_PEER_ERRORS.includes(response.kind)) {
      this.#unreachableSinceMs.delete(peer.id);
      return response instanceof PeerError ? UNKNOWN_NEEDS : parseNeeds(response);
    }
    const nowMs = this.#deps.clock.monotonicMs();
    const sinceMs = this.#unreachableSinceMs.get(peer.id) ?? nowMs;
    this.#unreachableSinceMs.set(peer.id, sinceMs);
    return nowMs - sinceMs >= HISTORY_WINDOW_MS ? NO_NEEDS : UNKNOWN_NEEDS;
  }
}

function parseNeeds(response: RetentionResponse): HistoryNeeds {
  const { neededRevision, watchedRevision } = response;
  // These can become the revision of a compaction.
  const isValid = (value: number): boolean => Number.isSafeInteger(value) && value >= NO_REVISION;
  if (!isValid(neededRevision) || !isValid(watchedRevision)) return UNKNOWN_NEEDS;
  const decode = (value: number): number => (value === NO_REVISION ? Infinity : value);
  return {
    revision: decode(neededRevision),
    watched: decode(watchedRevision),
    isComplete: true,
  };
}
