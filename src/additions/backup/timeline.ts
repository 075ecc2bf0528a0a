// A timeline identifies one history of a cluster, as in PostgreSQL. A restore never combines the
// backups of two timelines, and retention deletes only within its own. A restore,
// --force-new-cluster or a clone of a data directory starts a new history, which reuses log indexes
// and revisions of the old one, and often its cluster ID and member IDs too.
//
// The timeline ID is random, and is stored in a local record and not in the database, so a restore
// and --force-new-cluster both discard it. A member without an ID adopts a peer's.
// If no peer has one, the member with the lowest member ID creates it. Members left over from
// before a restore or --force-new-cluster are not asked (cluster/incarnation.ts).
//
// A clone has the record too, and cannot tell itself from a restarted or moved original. So a
// member keeps its ID until the destination shows another writer (claims.ts).
//
// This is not consensus: if a partition outlasts the waits below, one history can have two IDs.
// That is safe, because each member's backups are complete by themselves. Agreeing through the
// Raft log is not practical: etcd members would also have to apply the entry, and it would have to
// be stored in state that etcd's own restore erases.

import { assert } from "../../base/assert.ts";
import { KeyedMap } from "../../base/keyed-map.ts";
import type { Logger } from "../../base/log.ts";
import type { Clock, Random } from "../../io/io.ts";
import { sleep, type Task, waitFor } from "../../io/task.ts";
import type { PeerStatus } from "../../server/cluster/peer-status.ts";
import type { BackupOptions } from "../../server/options.ts";
import type { DataDir } from "../../storage/data-dir.ts";
import { Records } from "../../storage/local-record-table.ts";
import type { BackupSource } from "./backup-source.ts";
import { type BackupStore, catchError, checkIntervalOf } from "./backup-store.ts";
import { claimName, claimsOf, closedName, hasRival, parseClaims } from "./claims.ts";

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
/**
 * How many check intervals a member waits after its first claim before it deletes a backup. If it
 * is a clone, the original sees the claim within one interval, unless its check fails.
 * @atLeast 2 One check must fit.
 */
const INTERVALS_BEFORE_DELETION = 3;
/**
 * Bounds the record to about 3 kB.
 * @atLeast 4 A rival's claim must not precede all that are remembered.
 */
const MAX_KNOWN_CLAIMS = 32;

interface TimelineDeps {
  readonly clock: Clock;
  readonly random: Random;
  readonly log: Logger;
  readonly memberId: bigint;
  /** See `ownerName`. */
  readonly owner: string;
  readonly options: BackupOptions;
  readonly dataDir: Pick<DataDir, "records">;
  readonly store: Pick<BackupStore, "put">;
  readonly peerStatus: Pick<PeerStatus, "poll">;
  readonly source: Pick<BackupSource, "awaitCaughtUp" | "lastIndex">;
}

/** This process's use of one timeline. */
export interface Tenure {
  readonly id: string;
  /** True if the ID is from the data directory, and not from a peer or new. */
  readonly isResumed: boolean;
  /** The end of the log when the tenure began. */
  readonly lastIndex: number;
  /** Files may be stored from "waiting" on, and deleted once it is "established". */
  phase: "starting" | "waiting" | "established";
  /** When "waiting" ends, on the monotonic clock. */
  establishedAtMs: number;
  /** This process's latest claim, which may be stored although that was reported as a failure. */
  claim?: { readonly name: string; isStored: boolean };
}

/** What a member has seen at the destination. */
interface Inspection {
  /** The top level, and when its listing began. */
  readonly names: readonly string[];
  readonly listedMs: number;
  /** What continuous backup has found among the segments. */
  readonly segments: { readonly hasRival: boolean; readonly directory: number } | undefined;
}

/** The timeline that this member's backups belong to. */
export class MemberTimeline {
  /** Undefined until `choose` has returned, unless the data directory has a timeline. */
  tenure: Tenure | undefined;
  readonly #deps: TimelineDeps;
  /** See `hasRival`. Undefined without a record, in which case the stored claims count as known. */
  #known: readonly string[] | undefined;
  /** The IDs that this member has left. They are not adopted, even if a peer still reports one. */
  readonly #left: string[] = [];
  /** An ID that it has left, and that the destination may not show as closed yet. */
  #closing: string | undefined;

  constructor(deps: TimelineDeps) {
    const { records } = deps.dataDir;
    this.#deps = deps;
    const id = records.read(Records.timeline);
    if (id === undefined) return;
    const record = records.read(Records.timelineClaim);
    if (record?.timeline === id) this.#known = record.claims ?? [];
    if (record?.timeline === id && record.isClosed) this.#leave(id, /* closes */ true);
    else this.#begin(id, /* isResumed */ true);
  }

  /**
   * The ID that peers adopt, or "". It is reported before it is claimed, since their wait is short.
   */
  get id(): string {
    return this.tenure?.id ?? "";
  }

  get isClaimed(): boolean {
    return this.tenure !== undefined && this.tenure.phase !== "starting";
  }

  /** Adopts a peer's ID or creates one, unless there is one. Calls must not overlap. */
  *choose(): Task {
    if (this.tenure !== undefined) return;
    const { clock, memberId, peerStatus, source } = this.#deps;
    // Catching up requires a quorum, so afterward there are peers to ask for their timeline.
    yield* source.awaitCaughtUp();
    const startMs = clock.monotonicMs();
    // One lost response must not make this member the creator.
    for (let isLowest = true; ; yield* sleep(clock, RETRY_MS)) {
      const waitedMs = clock.monotonicMs() - startMs;
      const { timelines, isComplete } = yield* fetchTimelines(peerStatus);
      const id = [...timelines.values()].find(
        (id) => ID_PATTERN.test(id) && !this.#left.includes(id),
      );
      isLowest &&= [...timelines.keys()].every((peerId) => peerId > memberId);
      const waitMs = isLowest ? UNRESPONSIVE_PEER_WAIT_MS : CREATOR_WAIT_MS;
      if (id !== undefined || (isLowest && isComplete) || waitedMs >= waitMs) {
        return this.#begin(id ?? this.#randomHex(), /* isResumed */ false);
      }
    }
  }

  /**
   * Leaves the timeline if it has had another writer. Otherwise, makes sure that the destination
   * has a claim of this process, and a new one if `renews` is set. Calls must not overlap.
   * @throws Error if the destination or the data directory fails
   */
  *confirm({ names, listedMs, segments }: Inspection, renews: boolean): Task {
    const { clock, owner, options, dataDir, log } = this.#deps;
    const { tenure } = this;
    assert(tenure !== undefined, "there is no timeline to confirm");
    const { id: timeline, lastIndex, phase } = tenure;
    const known = (this.#known ??= claimsOf(names, owner, timeline).map(({ name }) => name));
    if (segments?.hasRival || hasRival(names, { owner, timeline, lastIndex, known, phase })) {
      log.warn("another copy of a data directory has written to the timeline; starting a new one", {
        timeline,
      });
      // If the rival has the same peers, it can adopt their next timeline first. Closing that one
      // too would never end.
      const closes = this.#left.length === 0 || known.length > 0;
      this.#leave(timeline, closes);
      const record = { timeline, isClosed: true } as const;
      // Without the record, the next startup finds the rival again.
      if (closes) catchError(() => dataDir.records.write(Records.timelineClaim, record));
      return yield* this.#close();
    }
    yield* this.#close();
    const isListed = tenure.claim?.isStored === true && names.includes(tenure.claim.name);
    if (renews || !isListed) yield* this.#storeClaim(tenure, segments?.directory ?? 0);
    if (!isListed) {
      const hasPredecessor = names.some((name) => name.includes(owner) && name.includes(timeline));
      const waitMs = INTERVALS_BEFORE_DELETION * checkIntervalOf(options);
      tenure.establishedAtMs = hasPredecessor ? clock.monotonicMs() + waitMs : listedMs;
    }
    tenure.phase = listedMs >= tenure.establishedAtMs ? "established" : "waiting";
  }

  *#storeClaim(tenure: Tenure, directory: number): Task {
    const { owner, dataDir } = this.#deps;
    const { id: timeline, lastIndex } = tenure;
    if (tenure.claim?.isStored !== false) {
      const number = (parseClaims(this.#known!).at(-1)?.number ?? 0) + 1;
      const name = claimName({ owner, timeline, number, directory, lastIndex }, this.#randomHex());
      const claims = [...this.#known!, name].slice(-MAX_KNOWN_CLAIMS);
      if (!tenure.isResumed && !tenure.claim) dataDir.records.write(Records.timeline, timeline);
      // The record comes first, so that this data directory never finds a claim that it forgot.
      dataDir.records.write(Records.timelineClaim, { timeline, claims });
      this.#known = claims;
      tenure.claim = { name, isStored: false };
    }
    yield* this.#put(tenure.claim.name);
    tenure.claim.isStored = true;
  }

  #begin(id: string, isResumed: boolean): void {
    const { lastIndex } = this.#deps.source;
    this.tenure = { id, isResumed, lastIndex, phase: "starting", establishedAtMs: Infinity };
  }

  #leave(id: string, closes: boolean): void {
    this.tenure = undefined;
    this.#known = [];
    this.#left.push(id);
    if (closes) this.#closing = id;
  }

  *#close(): Task {
    if (this.#closing !== undefined) yield* this.#put(closedName(this.#closing));
    this.#closing = undefined;
  }

  #put(name: string): Task<null> {
    return waitFor((done) => this.#deps.store.put(name, [], done));
  }

  #randomHex(): string {
    return Buffer.from(this.#deps.random.bytes(ID_BYTES)).toString("hex");
  }
}

/**
 * Returns the timeline of each peer that responds and has automatic backups enabled, or "" if the
 * peer has none yet. `isComplete` is true if every peer has responded.
 */
function* fetchTimelines(
  peerStatus: Pick<PeerStatus, "poll">,
): Task<{ timelines: Map<bigint, string>; isComplete: boolean }> {
  const timelines = new KeyedMap<bigint, string>();
  const responses = yield* peerStatus.poll();
  for (const [id, response] of responses) {
    const backup = response instanceof Error ? undefined : response.report?.backup;
    if (backup !== undefined) timelines.set(id, backup.timeline);
  }
  const isComplete = ![...responses.values()].some((response) => response instanceof Error);
  return { timelines, isComplete };
}
