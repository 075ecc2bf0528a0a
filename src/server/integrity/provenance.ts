// Remembers, across restarts, what must be known about a database before it is trusted.
//
// Copies. A database that arrived as a snapshot has every error of its source, even one that is
// undetected. Its agreement with the source proves nothing, so it is not a witness: it does not
// count in a comparison (divergence.ts). It does not matter who the source was, so chains of copies
// and removed sources need no tracking. A copy becomes a witness once a comparison has verified it,
// because any later error would have to arise in it separately.
//
// Disputes. A member whose data has differed from a peer's, without a majority on its side, may
// have diverged. It sends no snapshots and takes no backups. A peer does not withdraw its objection
// by going down, so a dispute ends only when:
//
// - the two members agree again, or a majority of witnesses agrees with this member;
// - the peer has conceded, which means that it is quarantined and no longer disputes this member;
// - the peer is removed from the cluster.
//
// A member that is outvoted drops its disputes. One that is quarantined for a failed checksum keeps
// them, because that says nothing about who was right.
//
// Both kinds of record have a log index, because a comparison at an earlier index, for example with
// a lagging member, says nothing about them.
//
// The records are in the file `member/quorate-provenance`. They cannot be in the database, because
// they differ between members and must survive its replacement. Without the file, a member is an
// undisputed witness, which is true of every member that has built its database from the log.
//
// If the file is corrupted, the records are lost, and may have included a dispute. The member then
// counts as a copy, and sends no snapshots and takes no backups, until a comparison has verified
// it. It does not report an assumed dispute to its peers, because they would then withhold their
// snapshots too.

import { assert } from "../../base/assert.ts";
import { KeyedMap } from "../../base/keyed-map.ts";
import { type SupervisorDeps, supervise } from "../../io/supervise.ts";
import { fromSync, type Task } from "../../io/task.ts";
import type { Raft } from "../../raft/raft.ts";
import type { Members } from "../../state/members.ts";
import { Records } from "../../storage/local-record-table.ts";
import type { LocalRecords } from "../../storage/local-records.ts";
import { type Comparison, majorityDigest, unanimousDigest } from "./divergence.ts";

interface ProvenanceDeps extends SupervisorDeps {
  readonly records: LocalRecords;
  readonly raft: Pick<Raft, "lastIndex">;
  readonly members: Pick<Members, "find" | "confState">;
  readonly memberId: bigint;
}

/** By member ID, the log index from which a record applies. */
type IndexByMember = Map<bigint, number>;

export class Provenance {
  readonly #deps: ProvenanceDeps;
  readonly #copies: IndexByMember;
  readonly #disputes: IndexByMember;
  #isLost: boolean;
  /** Identifies the records as they are on disk. Undefined if the file may be corrupted. */
  #savedState: string | undefined;
  #isRetrying = false;

  constructor(deps: ProvenanceDeps) {
    const { records, raft, memberId } = deps;
    this.#deps = deps;
    const stored = records.read(Records.provenance);
    this.#copies = new KeyedMap(stored?.copies);
    this.#disputes = new KeyedMap(stored?.disputes);
    this.#isLost = stored?.isLost ?? false;
    // The corrupted file may have recorded a dispute at any index. This member therefore counts as
    // an unverified copy as of its last entry, so that a comparison at an earlier index cannot
    // clear it.
    if (this.#isLost && !this.#copies.has(memberId)) this.#copies.set(memberId, raft.lastIndex);
    this.#savedState = this.#isLost ? undefined : this.#state();
  }

  /** True if the file was corrupted, and no comparison has verified this member's data since. */
  get isLost(): boolean {
    return this.#isLost;
  }

  /**
   * The members that are known here to hold an unverified copy: this member, and recipients of its
   * snapshots that cannot keep the record themselves because they run etcd.
   */
  get copies(): bigint[] {
    return [...this.#copies.keys()];
  }

  /** The members that dispute this member's data. */
  get disputedBy(): bigint[] {
    return [...this.#disputes.keys()].filter((id) => this.#deps.members.find(id) !== undefined);
  }

  /**
   * Durably records that a member's database is about to be replaced with a snapshot at `index`.
   * @throws Error on an I/O error, in which case the snapshot must not be used
   */
  recordCopy(id: bigint, index: number): void {
    this.#copies.set(id, index);
    this.#save();
  }

  /**
   * Records an objection that a peer has reported, about a log index of at most `index`. The next
   * `update` saves it, unless that comparison already ends the dispute.
   */
  noteDispute(id: bigint, index: number): void {
    if (!this.#disputes.has(id)) this.#disputes.set(id, index);
  }

  /** Withdraws this member's objections, because a majority has outvoted it. */
  concede(): void {
    this.#disputes.clear();
    this.#trySave();
  }

  /** Updates the records with the result of a comparison. */
  update(comparison: Comparison): void {
    const { members, memberId } = this.#deps;
    assert(
      !this.#isLost || this.#copies.has(memberId),
      "data with a lost provenance counts as verified",
      memberId,
    );
    const { index, digests, conceded } = comparison;
    const { voters } = members.confState();
    const majority = majorityDigest(comparison, voters);
    const isRemoved = (id: bigint): boolean => id !== memberId && members.find(id) === undefined;

    // Unanimity also verifies a copy, because there is no other data left to protect. Otherwise a
    // cluster that has grown from one member would never have a majority of witnesses.
    const verified = majority ?? unanimousDigest(comparison, voters);
    for (const [id, since] of this.#copies) {
      const isVerified = index >= since && verified !== undefined && digests.get(id) === verified;
      if (isVerified || isRemoved(id)) this.#copies.delete(id);
    }
    if (!this.#copies.has(memberId)) this.#isLost = false;

    const own = digests.get(memberId);
    for (const [id, since] of this.#disputes) {
      const isSupported = own !== undefined && (own === majority || own === digests.get(id));
      const hasEnded = (index >= since && isSupported) || conceded.has(id) || isRemoved(id);
      if (hasEnded) this.#disputes.delete(id);
    }
    if (own !== undefined && own !== majority) {
      for (const [id, digest] of digests) {
        if (digest !== own && !this.#disputes.has(id)) this.#disputes.set(id, index);
      }
    }
    this.#trySave();
  }

  #state(): string {
    return `${[...this.#copies]} ${[...this.#disputes]}`;
  }

  /** Blocks on the disk, but only if the records have changed, which is rare. */
  #save(): void {
    const { records } = this.#deps;
    const state = this.#state();
    if (state === this.#savedState) return;
    const copies = [...this.#copies];
    const disputes = [...this.#disputes];
    // Delete the file if there is nothing to record. An empty file could still become corrupted,
    // and the member would then withhold snapshots and backups for no reason.
    if (copies.length === 0 && disputes.length === 0) records.remove(Records.provenance);
    else records.write(Records.provenance, { copies, disputes, isLost: this.#isLost });
    this.#savedState = state;
  }

  /** After an error, the records still apply in memory. */
  #trySave(): void {
    try {
      this.#save();
    } catch {
      if (!this.#isRetrying) this.#deps.tasks.spawn("provenance", this.#retrySave());
    }
  }

  *#retrySave(): Task {
    this.#isRetrying = true;
    yield* supervise(this.#deps, { name: "update of the provenance file" }, () =>
      fromSync(() => this.#save()),
    );
    this.#isRetrying = false;
  }
}
