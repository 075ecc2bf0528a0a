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
// Both kinds of record have a log index, because a comparison at an earlier index, for example with
// a lagging member, says nothing about them.
//
// The records are in the file `member/quorate-provenance`. They cannot be in the database, because
// they differ between members and must survive its replacement. Without the file, a member is an
// undisputed witness, which is true of every member that has built its database from the log.

import { dirname } from "node:path/posix";
import type { Logger } from "../../base/log.ts";
import { type Disk, readSmallFile, removeQuietly, replaceSmallFile } from "../../io/io.ts";
import { idText, type Members } from "../../state/members.ts";
import type { DataDir } from "../../storage/data-dir.ts";
import { parseIdText } from "../peer-http.ts";
import { type Comparison, majorityDigest, unanimousDigest } from "./divergence.ts";

const FILE_NAME = "quorate-provenance";

interface ProvenanceDeps {
  readonly disk: Disk;
  readonly log: Logger;
  readonly dataDir: Pick<DataDir, "snapDirectory">;
  readonly members: Pick<Members, "find" | "confState">;
  readonly memberId: bigint;
}

/** By member ID, the log index from which a record applies. */
type Records = Map<bigint, number>;

export class Provenance {
  readonly #deps: ProvenanceDeps;
  readonly #path: string;
  #copies: Records = new Map();
  #disputes: Records = new Map();
  /** The records as they are on disk. */
  #savedText: string;

  constructor(deps: ProvenanceDeps) {
    this.#deps = deps;
    this.#path = `${dirname(deps.dataDir.snapDirectory)}/${FILE_NAME}`;
    // A crash may have interrupted `#save`.
    removeQuietly(deps.disk, `${this.#path}.tmp`);
    if (deps.disk.exists(this.#path)) this.#load();
    this.#savedText = this.#encode();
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

  #load(): void {
    const { disk, log, memberId } = this.#deps;
    try {
      const { copies, disputes } = JSON.parse(readSmallFile(disk, this.#path));
      this.#copies = decodeRecords(copies);
      this.#disputes = decodeRecords(disputes);
    } catch (error) {
      log.warn("failed to read the provenance file; treating the database as an unverified copy", {
        path: this.#path,
        error,
      });
      this.#copies.set(memberId, 0);
    }
  }

  #encode(): string {
    const content = {
      copies: encodeRecords(this.#copies),
      disputes: encodeRecords(this.#disputes),
    };
    return `${JSON.stringify(content)}\n`;
  }

  /** Blocks on the disk, but only if the records have changed, which is rare. */
  #save(): void {
    const { disk } = this.#deps;
    const text = this.#encode();
    if (text === this.#savedText) return;
    replaceSmallFile(disk, this.#path, text);
    this.#savedText = text;
  }

  /** After an error, the records still apply in memory, and the next update saves them. */
  #trySave(): void {
    try {
      this.#save();
    } catch (error) {
      this.#deps.log.warn("failed to write the provenance file", { path: this.#path, error });
    }
  }
}

function encodeRecords(records: Records): [string, number][] {
  return [...records].map(([id, index]) => [idText(id), index]);
}

/** @throws Error if `encoded` is not a result of `encodeRecords` */
function decodeRecords(encoded: [unknown, unknown][]): Records {
  const records: Records = new Map();
  for (const [id, index] of encoded) {
    if (!Number.isSafeInteger(index)) throw new SyntaxError("invalid log index");
    records.set(parseIdText(id), index as number);
  }
  return records;
}
