// A timeline identifies one history of a cluster, as in PostgreSQL. A restore never combines the
// backups of two timelines, and retention deletes only within its own. A restore,
// --force-new-cluster or a copy of a data directory starts a new history, which reuses log indexes
// and revisions of the old one, and often its cluster ID and member IDs too.
//
// The timeline ID is random, and is stored in a local record and not in the database, so a restore
// and --force-new-cluster both discard it. A member without an ID adopts a peer's.
// If no peer has one, the member with the lowest member ID creates it. Members left over from
// before a restore or --force-new-cluster are not asked (cluster/incarnation.ts).
//
// A copy of a data directory has the record too, so a member keeps its ID only if its directory is
// still the same file, and the destination has nothing from it that it has not written. The second
// test finds a disk snapshot that was cloned or rolled back, once the original has stored more.
//
// This is not consensus: if a partition outlasts the waits below, one history can have two IDs.
// That is safe, because each member's backups are complete by themselves. Agreeing through the
// Raft log is not practical: etcd members would also have to apply the entry, and it would have to
// be stored in state that etcd's own restore erases.

import { dirname } from "node:path/posix";
import { assert } from "../../base/assert.ts";
import type { Logger } from "../../base/log.ts";
import type { Clock, Random } from "../../io/io.ts";
import { sleep, type Task } from "../../io/task.ts";
import type { DataDir } from "../../storage/data-dir.ts";
import { type FileIdentity, Records } from "../../storage/local-record-table.ts";
import type { PeerStatus } from "../cluster/peer-status.ts";
import { backupsOf, ownerName } from "./backup-files.ts";
import type { BackupSource } from "./backup-source.ts";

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

interface TimelineDeps {
  readonly clock: Clock;
  readonly random: Random;
  readonly log: Logger;
  readonly clusterId: bigint;
  readonly memberId: bigint;
  readonly dataDir: Pick<DataDir, "records">;
  readonly peerStatus: Pick<PeerStatus, "fetchTimelines">;
  readonly source: Pick<BackupSource, "awaitCaughtUp">;
  /** The revision of the database at startup. */
  readonly revision: number;
  readonly identifyFile: ((path: string) => FileIdentity) | undefined;
}

/** The timeline that this member's backups belong to. */
export class MemberTimeline {
  readonly #deps: TimelineDeps;
  readonly #directory: FileIdentity | undefined;
  #id: string | undefined;
  /** An ID that has been chosen, but is not recorded until the destination has responded. */
  #chosen: string | undefined;
  /** An ID that has turned out to describe another history. It is never adopted again. */
  #abandoned: string | undefined;
  /** The highest number that this data directory has used for a directory of segments, if known. */
  #archiveNumber: number | undefined;
  #isEstablished = false;

  constructor(deps: TimelineDeps) {
    const { records } = deps.dataDir;
    this.#deps = deps;
    this.#directory = deps.identifyFile?.(dirname(records.pathOf(Records.timeline)));
    this.#id = records.read(Records.timeline);
    const claim = records.read(Records.timelineClaim);
    if (claim === undefined || claim.timeline !== this.#id) return;
    if (isSameFile(claim.directory, this.#directory)) {
      this.#archiveNumber = claim.archiveNumber;
      return;
    }
    // Peers that are not copies can confirm the ID.
    deps.log.warn("the data directory is a copy, so it does not own the timeline of its backups", {
      timeline: this.#id,
    });
    this.#id = undefined;
  }

  /** Undefined while there is none. Until `establish` has succeeded, the ID may still change. */
  get id(): string | undefined {
    return this.#id;
  }

  /** The ID that peers adopt. It is reported before it is recorded, because their wait is short. */
  get announcedId(): string | undefined {
    return this.#id ?? this.#chosen;
  }

  /** Reports whether a directory of segments with this number is from another data directory. */
  isForeignDirectory(number: number): boolean {
    return number > (this.#archiveNumber ?? Infinity);
  }

  /** Gives up the ID if the destination's `names` show that this data directory is an old copy. */
  checkBackups(names: readonly string[]): void {
    const { clusterId, memberId, revision } = this.#deps;
    if (this.#id === undefined || this.#isEstablished) return;
    // A backup is a copy of a committed database, so it is never ahead of that database.
    const backups = backupsOf(names, `${ownerName(clusterId, memberId)}-`, this.#id);
    if (backups.some((backup) => backup.revision > revision)) this.abandon();
  }

  abandon(): void {
    assert(!this.#isEstablished, "a timeline was abandoned while in use", this.#id);
    this.#deps.log.warn(
      "the data directory is older than this member's backups; starting a new timeline",
      { timeline: this.#id },
    );
    this.#abandoned = this.#id;
    this.#id = this.#chosen = this.#archiveNumber = undefined;
  }

  /**
   * Returns the ID, after choosing and recording one if necessary. Call `checkBackups` first.
   * `open` returns the number of the member's newest directory of segments in a timeline.
   * @throws an I/O error, or the error of `open`
   */
  *establish(open?: (id: string) => Task<number>): Task<string> {
    const { dataDir, source } = this.#deps;
    if (this.#isEstablished) return this.#id!;
    // Catching up requires a quorum, so afterward there are peers to ask for their timeline.
    if (this.#id === undefined) yield* source.awaitCaughtUp();
    const id = this.announcedId ?? (yield* chooseTimeline(this.#deps, this.#abandoned));
    this.#chosen = id;
    if (this.#archiveNumber === undefined) {
      // The member may have archived this timeline before it lost its record of it.
      const archiveNumber = open === undefined ? 0 : yield* open(id);
      if (this.#id === undefined) dataDir.records.write(Records.timeline, id);
      this.#writeClaim(id, archiveNumber);
    }
    this.#id = id;
    this.#isEstablished = true;
    return id;
  }

  /** Records a directory of segments before it is created. @throws an I/O error */
  claimDirectory(number: number): void {
    if (this.isForeignDirectory(number)) this.#writeClaim(this.#id!, number);
  }

  #writeClaim(timeline: string, archiveNumber: number): void {
    const claim = { timeline, directory: this.#directory, archiveNumber };
    this.#deps.dataDir.records.write(Records.timelineClaim, claim);
    this.#archiveNumber = archiveNumber;
  }
}

/** The creation time is the better evidence, because two new file systems number files alike. */
function isSameFile(a: FileIdentity | undefined, b: FileIdentity | undefined): boolean {
  return a?.createdNs && b?.createdNs ? a.createdNs === b.createdNs : a?.inode === b?.inode;
}

/**
 * Adopts a peer's timeline ID or creates a new one. `abandoned` is the ID that this member is
 * giving up, if any. It is never adopted, even if a peer still reports it.
 */
function* chooseTimeline(deps: TimelineDeps, abandoned: string | undefined): Task<string> {
  const startMs = deps.clock.monotonicMs();
  // One lost response must not make this member the creator.
  let isLowest = true;
  for (;;) {
    const waitedMs = deps.clock.monotonicMs() - startMs;
    const { timelines, isComplete } = yield* deps.peerStatus.fetchTimelines();
    const adopted = [...timelines.values()].find((id) => ID_PATTERN.test(id) && id !== abandoned);
    if (adopted !== undefined) return adopted;
    isLowest &&= [...timelines.keys()].every((peerId) => peerId > deps.memberId);
    const waitMs = isLowest ? UNRESPONSIVE_PEER_WAIT_MS : CREATOR_WAIT_MS;
    if ((isLowest && isComplete) || waitedMs >= waitMs) {
      return Buffer.from(deps.random.bytes(ID_BYTES)).toString("hex");
    }
    yield* sleep(deps.clock, RETRY_MS);
  }
}
