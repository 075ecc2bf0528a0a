// Stores the random member ID of a member that runs with --auto-join, which ties the ID to the
// member's disk. A member is called empty if it has no WAL. The file has one of two names:
//
//   member/quorate-join     the member is empty, and may use the ID for its first WAL
//   member/quorate-joined   the same file after that WAL was created
//
// An empty member never reads the second file, so an ID that may have voted is never used with
// another log, even if only the WAL directory was lost.

import { createHash } from "node:crypto";
import type { Disk, Random } from "../../io/io.ts";
import type { MemberRecord } from "../../state/members.ts";
import {
  type DataDirOptions,
  localRecordsOf,
  makeDirectoryDurably,
  memberPaths,
} from "../../storage/data-dir.ts";
import { Records } from "../../storage/local-record-table.ts";
import type { LocalRecords } from "../../storage/local-records.ts";

export interface JoinIdentity {
  readonly id: bigint;
  /**
   * The founders: the initial members of the new cluster that this member has agreed to bootstrap.
   * Empty if it has not agreed to any.
   */
  readonly founders: readonly MemberRecord[];
}

/** The low bits of an ID that are random. The other 24 bits are a hash of them. */
const RANDOM_ID_BITS = 40;

/**
 * Reports whether a member chose this ID itself with --auto-join. The ID has to show that, because
 * etcd's member record has no field for it. Any other ID passes with a probability of 2^-24.
 */
export function isAutoJoinId(id: bigint): boolean {
  return id === tagged(id);
}

function tagged(id: bigint): bigint {
  const random = BigInt.asUintN(RANDOM_ID_BITS, id);
  const hash = createHash("sha256").update(`auto-join ${random}`).digest().readBigUInt64BE();
  return hash - BigInt.asUintN(RANDOM_ID_BITS, hash) + random;
}

export class IdentityFile {
  readonly #disk: Disk;
  readonly #directory: string;
  readonly #records: LocalRecords;

  constructor(disk: Disk, options: DataDirOptions) {
    this.#disk = disk;
    this.#directory = memberPaths(options).member;
    this.#records = localRecordsOf(disk, options);
  }

  /** Returns the identity that no WAL has used yet, if there is one. */
  readUnused(): JoinIdentity | undefined {
    return this.#records.read(Records.join);
  }

  /**
   * Returns the identity, used or not. An identity that a WAL has used is valid only for a member
   * that still has a WAL.
   */
  read(): JoinIdentity | undefined {
    return this.readUnused() ?? this.#records.read(Records.joined);
  }

  /** Saves and returns an identity with a new ID. */
  create(random: Random): JoinIdentity {
    return this.save({ id: tagged(Buffer.from(random.bytes(8)).readBigUInt64BE()), founders: [] });
  }

  /** Replaces the unused identity atomically and durably, and returns `identity`. */
  save(identity: JoinIdentity): JoinIdentity {
    makeDirectoryDurably(this.#disk, this.#directory);
    this.#records.write(Records.join, identity);
    return identity;
  }

  /**
   * Records that a WAL uses the identity. Must be called after the WAL was created and before the
   * member sends a Raft message.
   */
  markUsed(): void {
    this.#records.rename(Records.join, Records.joined);
  }
}
