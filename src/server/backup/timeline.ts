// A timeline identifies one history of a cluster, as in PostgreSQL, so that continuous backup can
// keep the histories apart. A restore or --force-new-cluster starts a new history, which reuses log
// indexes and revisions of the old one. The cluster ID cannot identify a history, because the new
// history may have the same cluster ID as the old one.
//
// The timeline ID is random, and is stored in the data directory but not in the database. A restore
// therefore loses it, and --force-new-cluster deletes it. A member without an ID adopts a peer's.
// If no peer has one, the member with the lowest member ID creates it. Members left over from
// before a restore or --force-new-cluster are not asked (cluster/incarnation.ts).
//
// This is not consensus: after a badly timed partition, one history can have two IDs. That is safe,
// because each member's continuous backup is complete by itself. Agreeing through the Raft log is
// not practical: etcd members would also have to apply the entry, and it would have to be stored in
// state that etcd's own restore erases.

import { dirname } from "node:path/posix";
import { type Clock, type Disk, type Random, readSmallFile, writeSmallFile } from "../../io/io.ts";
import { sleep, type Task } from "../../io/task.ts";
import type { DataDir } from "../../storage/data-dir.ts";

const ID_BYTES = 6;
const ID_PATTERN = /^[0-9a-f]{12}$/;
const RETRY_MS = 500;
/**
 * How many times a member polls its peers, waiting for one with a lower member ID to create the
 * timeline, before it creates one itself.
 */
const MAX_ATTEMPTS = 10;

/**
 * Maps member ID to timeline ID, for the peers that responded and have continuous backup enabled.
 * The timeline ID is "" if the peer has none yet.
 */
type PeerTimelines = ReadonlyMap<bigint, string>;

export interface TimelineDeps {
  readonly clock: Clock;
  readonly random: Random;
  readonly memberId: bigint;
  readonly peerStatus: { fetchTimelines(): Task<PeerTimelines> };
}

/**
 * Adopts a peer's timeline ID or creates a new one. `abandoned` is the ID that this member is
 * giving up, if any. It is never adopted, even if a peer still reports it.
 */
export function* chooseTimeline(deps: TimelineDeps, abandoned: string | undefined): Task<string> {
  for (let attempt = 1; ; attempt++) {
    const timelines = yield* deps.peerStatus.fetchTimelines();
    const adopted = [...timelines.values()].find((id) => ID_PATTERN.test(id) && id !== abandoned);
    if (adopted !== undefined) return adopted;
    const isLowest = [...timelines.keys()].every((peerId) => peerId > deps.memberId);
    if (isLowest || attempt === MAX_ATTEMPTS) {
      return Buffer.from(deps.random.bytes(ID_BYTES)).toString("hex");
    }
    yield* sleep(deps.clock, RETRY_MS);
  }
}

/** Returns the stored ID, or undefined if the file is missing or unreadable. */
export function loadTimeline(disk: Disk, dataDir: DataDir): string | undefined {
  try {
    return ID_PATTERN.exec(readSmallFile(disk, pathOf(dataDir)).trim())?.[0];
  } catch {
    return undefined;
  }
}

/** Durably stores the ID, or deletes it if `timeline` is undefined. @throws an I/O error */
export function saveTimeline(disk: Disk, dataDir: DataDir, timeline: string | undefined): void {
  const path = pathOf(dataDir);
  disk.remove(path);
  if (timeline !== undefined) writeSmallFile(disk, path, `${timeline}\n`);
  disk.syncDirectory(dirname(path));
}

function pathOf({ snapDirectory }: DataDir): string {
  return `${dirname(snapDirectory)}/quorate-timeline`;
}
