// A timeline identifies one history of a cluster, as in PostgreSQL. The cluster ID cannot do that,
// because a restore or --force-new-cluster can keep it while indexes and revisions start to repeat.
//
// The ID is random, and is stored in the data directory but not in the database. A restore
// therefore loses it, and --force-new-cluster deletes it. A member without an ID adopts a peer's.
// If no peer has one, the member with the lowest member ID creates it. Members of a previous
// incarnation are not asked (cluster/incarnation.ts).
//
// This is not consensus: after a badly timed partition, one history can have two IDs. That is safe,
// because each member's archive is complete by itself. Agreeing through the log instead would need
// an entry that etcd members also apply, and state that etcd's own restore erases.

import { dirname } from "node:path/posix";
import { type Clock, type Disk, type Random, readSmall, writeSmall } from "../../io/io.ts";
import type { DataDir } from "../../storage/data-dir.ts";

const ID_BYTES = 6;
const ID = /^[0-9a-f]{12}$/;
const RETRY_MS = 500;
/** How often a member asks a peer with a lower ID before it creates a timeline itself. */
const MAX_ATTEMPTS = 10;

/** The timelines of the responding peers that have continuous backup enabled; "" if undecided. */
type PeerTimelines = ReadonlyMap<bigint, string>;

export interface TimelineDeps {
  readonly clock: Clock;
  readonly random: Random;
  readonly memberId: bigint;
  readonly requestPeerTimelines: (done: (timelines: PeerTimelines) => void) => void;
}

/** Adopts or creates a timeline ID. The result is never `abandoned`. */
export function chooseTimeline(
  deps: TimelineDeps,
  abandoned: string | undefined,
  done: (timeline: string) => void,
  attempt = 1,
): void {
  deps.requestPeerTimelines((timelines) => {
    const adopted = [...timelines.values()].find((id) => ID.test(id) && id !== abandoned);
    const isLowest = [...timelines.keys()].every((id) => id > deps.memberId);
    if (adopted !== undefined) done(adopted);
    else if (isLowest || attempt === MAX_ATTEMPTS) {
      done(Buffer.from(deps.random.bytes(ID_BYTES)).toString("hex"));
    } else deps.clock.after(RETRY_MS, () => chooseTimeline(deps, abandoned, done, attempt + 1));
  });
}

/** Returns the stored ID, or undefined if the file is missing or unreadable. */
export function loadTimeline(disk: Disk, dataDir: DataDir): string | undefined {
  try {
    return ID.exec(readSmall(disk, pathOf(dataDir)).trim())?.[0];
  } catch {
    return undefined;
  }
}

/** Durably stores the ID, or deletes it if `timeline` is undefined. @throws an I/O error */
export function saveTimeline(disk: Disk, dataDir: DataDir, timeline: string | undefined): void {
  const path = pathOf(dataDir);
  disk.remove(path);
  if (timeline !== undefined) writeSmall(disk, path, `${timeline}\n`);
  disk.syncDirectory(dirname(path));
}

function pathOf({ snapDirectory }: DataDir): string {
  return `${dirname(snapDirectory)}/quorate-timeline`;
}
