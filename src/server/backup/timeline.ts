// A timeline identifies one history of a cluster, as in PostgreSQL, so that continuous backup can
// keep the histories apart. A restore or --force-new-cluster starts a new history, which reuses log
// indexes and revisions of the old one. The cluster ID cannot identify a history, because the new
// history may have the same cluster ID as the old one.
//
// The timeline ID is random, and is stored in a local record and not in the database, so a restore
// and --force-new-cluster both discard it. A member without an ID adopts a peer's.
// If no peer has one, the member with the lowest member ID creates it. Members left over from
// before a restore or --force-new-cluster are not asked (cluster/incarnation.ts).
//
// This is not consensus: if a partition outlasts the waits below, one history can have two IDs.
// That is safe, because each member's continuous backup is complete by itself. Agreeing through the
// Raft log is not practical: etcd members would also have to apply the entry, and it would have to
// be stored in state that etcd's own restore erases.

import type { Clock, Random } from "../../io/io.ts";
import { sleep, type Task } from "../../io/task.ts";
import type { PeerStatus } from "../cluster/peer-status.ts";

const ID_BYTES = 6;
const ID_PATTERN = /^[0-9a-f]{12}$/;
const RETRY_MS = 500;
/** How long a member waits for a peer that is not responding, and that may have a timeline. */
const UNRESPONSIVE_PEER_WAIT_MS = 5000;
/**
 * How long a member waits for a peer with a lower member ID to create the timeline. That peer may
 * itself be waiting for one that is not responding.
 */
const CREATOR_WAIT_MS = 2 * UNRESPONSIVE_PEER_WAIT_MS;

export interface TimelineDeps {
  readonly clock: Clock;
  readonly random: Random;
  readonly memberId: bigint;
  readonly peerStatus: Pick<PeerStatus, "fetchTimelines">;
}

/**
 * Adopts a peer's timeline ID or creates a new one. `abandoned` is the ID that this member is
 * giving up, if any. It is never adopted, even if a peer still reports it.
 */
export function* chooseTimeline(deps: TimelineDeps, abandoned: string | undefined): Task<string> {
  const startMs = deps.clock.monotonicMs();
  for (;;) {
    const waitedMs = deps.clock.monotonicMs() - startMs;
    const { timelines, isComplete } = yield* deps.peerStatus.fetchTimelines();
    const adopted = [...timelines.values()].find((id) => ID_PATTERN.test(id) && id !== abandoned);
    if (adopted !== undefined) return adopted;
    const isLowest = [...timelines.keys()].every((peerId) => peerId > deps.memberId);
    const waitMs = isLowest ? UNRESPONSIVE_PEER_WAIT_MS : CREATOR_WAIT_MS;
    if ((isLowest && isComplete) || waitedMs >= waitMs) {
      return Buffer.from(deps.random.bytes(ID_BYTES)).toString("hex");
    }
    yield* sleep(deps.clock, RETRY_MS);
  }
}
