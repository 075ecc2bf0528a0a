// Declares every local record: a small file in `member/` that only Quorate reads, with state that
// differs between members and therefore cannot be in the database. local-records.ts stores them.
// Startup, `etcdutl doctor`, the simulator and docs/internals/storage.md all use this table.

/**
 * The data that a record describes, from the longest-lived to the shortest-lived. Replacing one of
 * them also replaces those after it.
 *
 *   directory   lasts until the operator deletes `member/`
 *   log         replaced by a bootstrap, a restore, or a copy of other WAL and database files
 *   history     replaced by --force-new-cluster or `etcdutl recover`
 *   database    replaced by a repair
 */
export const RECORD_SCOPES = ["directory", "log", "history", "database"] as const;
export type RecordScope = (typeof RECORD_SCOPES)[number];

/**
 * What a member does with a corrupted record. "discard" is correct only if the record's absence is
 * safe. `effect` and `remedy` are shown to the operator, as clauses without a final period.
 */
export type CorruptionPolicy<Value> =
  | { readonly action: "discard"; readonly effect: string }
  | { readonly action: "assume"; readonly value: Value; readonly effect: string }
  | { readonly action: "refuse to start"; readonly remedy: string };

/** `Value` may contain anything that JSON can represent, and member IDs (`bigint`). */
export interface LocalRecord<Value> {
  readonly fileName: string;
  /**
   * Increase it only if an older release would misread the value, because a record with another
   * version counts as corrupted. An optional field needs no new version.
   */
  readonly version: number;
  /** For the documentation, in Markdown. Links are relative to docs/internals/. */
  readonly description: string;
  readonly belongsTo: RecordScope;
  readonly ifCorrupted: CorruptionPolicy<Value>;
  /** True if every startup writes it again, so that a file that cannot be read does not matter. */
  readonly isRewritten?: true;
  /** Parses a file that an operator has written. Returns undefined for any other text. */
  readonly parseEdited?: (text: string) => Value | undefined;
}

interface StoredIdentity {
  readonly id: bigint;
  readonly founders: readonly {
    readonly id: bigint;
    readonly name: string;
    readonly isLearner: boolean;
    readonly peerUrls: readonly string[];
    readonly clientUrls: readonly string[];
  }[];
}

interface StoredEviction {
  readonly memberId: bigint;
  /** The name under which the data is set aside. */
  readonly directoryName: string;
}

/** The paths are absolute, or "" if they are not set. */
interface StoredPeerTls {
  readonly certFile: string;
  readonly keyFile: string;
  readonly trustedCaFile: string;
  readonly isSelfSigned: boolean;
  readonly serverName: string;
}

interface StoredRestore {
  /** The version of the checksum algorithm. */
  readonly format: number;
  readonly index: number;
  readonly revision: number;
  readonly fingerprint: number;
  /** True once the member has joined the restored cluster. */
  readonly hasJoined: boolean;
  /** By how many revisions the start of a watch may exceed the current revision. */
  readonly watchLead?: number;
}

interface StoredAdmissions {
  readonly unverified: readonly bigint[];
  readonly excluded: readonly bigint[];
  /** The index at which the log has removed the excluded members. */
  readonly removalIndex: number;
  readonly tokens: readonly string[];
  readonly refuted?: readonly bigint[];
  /** True if the member has joined its cluster, and was neither restored nor forced. */
  readonly isJoiner?: boolean;
}

interface StoredProvenance {
  readonly copies: readonly (readonly [id: bigint, index: number])[];
  readonly disputes: readonly (readonly [id: bigint, index: number])[];
  /** True if an earlier version of this record was corrupted. */
  readonly isLost: boolean;
}

interface StoredTimelineClaim {
  readonly timeline: string;
  /** The names of the latest claims that this data directory has made, oldest first. */
  readonly claims?: readonly string[];
  /** Set once another writer has been seen in this timeline. */
  readonly isClosed?: true;
}

export type AbstentionReason = "unasked" | "wiped";

export type PeerKind = "etcd" | "quorate" | "quorate-without-auto-maintenance";

/** NAME=URL[,URL…] on one line. A stored record never matches, because it contains quotes. */
const EDITED_OWNER = /^[^"\n]*=[^"\n]+$/;

export const Records: {
  readonly join: LocalRecord<StoredIdentity>;
  readonly joined: LocalRecord<StoredIdentity>;
  readonly owner: LocalRecord<string>;
  readonly evicted: LocalRecord<StoredEviction>;
  readonly peerTls: LocalRecord<StoredPeerTls>;
  readonly peers: LocalRecord<readonly (readonly [id: bigint, kind: PeerKind])[]>;
  readonly started: LocalRecord<true>;
  readonly restored: LocalRecord<StoredRestore>;
  readonly incarnation: LocalRecord<StoredAdmissions>;
  readonly provenance: LocalRecord<StoredProvenance>;
  readonly lostEntries: LocalRecord<number>;
  readonly abstention: LocalRecord<AbstentionReason>;
  readonly timeline: LocalRecord<string>;
  readonly timelineClaim: LocalRecord<StoredTimelineClaim>;
  readonly lastBackup: LocalRecord<string>;
} = {
  join: {
    fileName: "quorate-join",
    version: 1,
    description:
      "[The member ID chosen by `--auto-join`](auto-join.md#a-member-id-belongs-to-one-disk), until a WAL uses it",
    belongsTo: "directory",
    ifCorrupted: { action: "discard", effect: "a member without data chooses a new ID" },
  },
  joined: {
    fileName: "quorate-joined",
    version: 1,
    description: "The same member ID, after a WAL has used it",
    belongsTo: "directory",
    ifCorrupted: {
      action: "discard",
      effect: "the member no longer notices if a volume is mounted over its data directory",
    },
  },
  owner: {
    fileName: "quorate-owner",
    version: 1,
    description:
      "[The name and peer URLs that the directory belongs to](auto-join.md#a-member-id-belongs-to-one-disk). An operator may overwrite it with `NAME=URL`",
    belongsTo: "directory",
    ifCorrupted: {
      action: "assume",
      value: "(unknown)",
      effect: "with --auto-join, the member starts only if its flags match the membership",
    },
    parseEdited: (text) => EDITED_OWNER.exec(text.trim())?.[0],
  },
  evicted: {
    fileName: "quorate-evicted",
    version: 1,
    description:
      "A note that this member [was evicted](auto-join.md#joining-again-after-an-eviction). The next startup sets the data aside if the WAL is still that member's",
    belongsTo: "directory",
    ifCorrupted: {
      action: "discard",
      effect: "the member starts with its data, and learns of its eviction again",
    },
  },
  peerTls: {
    fileName: "quorate-peer-tls",
    version: 1,
    description:
      "The paths of the peer certificates, with which [`etcdutl recover`](integrity.md#recovery-from-quorum-loss) probes the other members",
    belongsTo: "directory",
    ifCorrupted: { action: "discard", effect: "the next startup writes it again" },
    isRewritten: true,
  },
  peers: {
    fileName: "quorate-peers",
    version: 1,
    description:
      "Which peers [run etcd](../guides/migration.md#while-some-members-run-etcd), as of their latest responses",
    belongsTo: "directory",
    ifCorrupted: { action: "discard", effect: "each peer counts as etcd until it responds" },
    isRewritten: true,
  },
  started: {
    fileName: "quorate-started",
    version: 1,
    description:
      "A note that Quorate has started here before, so that [`--auth-legacy-access`](../COMPATIBILITY.md#calls-without-a-login) is no longer required",
    belongsTo: "directory",
    ifCorrupted: { action: "assume", value: true, effect: "the setting is not required" },
  },
  restored: {
    fileName: "quorate-restored",
    version: 1,
    description: "[A checksum of the data that was restored](integrity.md#restores)",
    belongsTo: "log",
    ifCorrupted: {
      action: "discard",
      effect:
        "a restored member that has not started yet needs another peer to compare its backup with",
    },
  },
  incarnation: {
    fileName: "quorate-incarnation",
    version: 1,
    description:
      "[The peers that may have missed a restore or `--force-new-cluster`](integrity.md#restores)",
    belongsTo: "log",
    ifCorrupted: {
      action: "refuse to start",
      remedy:
        "delete the file, but only if no host can still start with data from before the last " +
        "restore or --force-new-cluster",
    },
  },
  provenance: {
    fileName: "quorate-provenance",
    version: 1,
    description:
      "[Whether the database is an unverified copy, and which members dispute it](integrity.md#independent-evidence)",
    belongsTo: "log",
    ifCorrupted: {
      action: "assume",
      value: { copies: [], disputes: [], isLost: true },
      effect:
        "the member sends no snapshots and takes no backups until its peers have confirmed its data",
    },
  },
  lostEntries: {
    fileName: "quorate-lost-entries",
    version: 1,
    description:
      "An index that this member is known to have acknowledged, although [its WAL has lost it](integrity.md#damaged-files)",
    belongsTo: "history",
    ifCorrupted: {
      action: "assume",
      value: Number.MAX_SAFE_INTEGER,
      effect: "the member does not vote under its ID again",
    },
  },
  abstention: {
    fileName: "quorate-abstention",
    version: 1,
    description:
      "The reason why the member [must not vote yet](replication.md#a-member-without-data)",
    belongsTo: "history",
    ifCorrupted: {
      action: "assume",
      value: "wiped",
      effect: "the member does not vote until a leader has caught it up",
    },
  },
  timeline: {
    fileName: "quorate-timeline",
    version: 1,
    description: "[The timeline that backups belong to](backup.md#timelines)",
    belongsTo: "history",
    ifCorrupted: {
      action: "discard",
      effect: "the member adopts a peer's timeline, or starts a new one",
    },
  },
  timelineClaim: {
    fileName: "quorate-timeline-claim",
    version: 1,
    description:
      "[The claims that this member has stored with its backups](backup.md#claims), so that it can recognize a clone's",
    belongsTo: "history",
    ifCorrupted: { action: "discard", effect: "the member keeps its timeline" },
  },
  lastBackup: {
    fileName: "quorate-last-backup",
    version: 1,
    description: "[The last backup that was taken from this database](backup.md)",
    belongsTo: "database",
    ifCorrupted: { action: "discard", effect: "the member takes a new full backup" },
  },
};

export const ALL_RECORDS: readonly LocalRecord<unknown>[] = Object.values(Records);
