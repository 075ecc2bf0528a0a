// Decides what has happened to a data directory since the member last ran on it.
//
// Scripts that were written for etcd delete, copy and replace `member/wal` and `member/snap`, and
// leave our local records beside them. `classify` is the only place that interprets the result, and
// `OUTCOMES` is the only place that says what follows. Every fact is an operator's request or a
// proof. A copy of a stopped member is indistinguishable from the original, so it is "same".
//
// directory-facts.ts gathers the facts. Files that are damaged, or that do not fit each other,
// never get here (log-and-database.ts).

import type { RecordScope } from "../../storage/local-record-table.ts";

export interface DirectoryFacts {
  /**
   *   none       there is no WAL, or nothing was ever committed to it
   *   restored   the WAL is as a restore wrote it, and no startup has recorded that restore
   *   forced     an operator is running --force-new-cluster or `etcdutl recover`
   *   used       any other WAL
   */
  readonly log: "none" | "restored" | "forced" | "used";
  /** Whether the cluster that this member joins lists its ID as one that has started before. */
  readonly hasRunBefore: boolean;
  /** Whether a local record describes other IDs, later entries or other members than the log. */
  readonly hasStaleRecords: boolean;
  /** Whether a local record proves that the member acknowledged entries beyond the log's end. */
  readonly lacksEntries: boolean;
  readonly isQuarantined: boolean;
  /**
   * What confirms the member's name and peer URLs, which only --auto-join checks.
   *
   *   unchanged    they are as at the last startup, or nothing says what they should be
   *   membership   they have changed, and the membership agrees
   *   nothing      the directory belongs to another name or other URLs
   */
  readonly owner: "unchanged" | "membership" | "nothing";
}

export type Verdict =
  | "same"
  | "moved"
  | "new"
  | "wiped"
  | "restored"
  | "forced"
  | "replaced"
  | "rolled back"
  | "foreign";

export function classify(facts: DirectoryFacts): Verdict {
  if (facts.owner === "nothing") return "foreign";
  if (facts.log === "none") return facts.hasRunBefore ? "wiped" : "new";
  if (facts.log === "restored") return "restored";
  // Without a database, the records may be the only evidence that the WAL has lost entries.
  if (facts.hasStaleRecords) return facts.isQuarantined ? "rolled back" : "replaced";
  if (facts.log === "forced") return "forced";
  if (facts.lacksEntries) return "rolled back";
  return facts.owner === "membership" ? "moved" : "same";
}

interface Outcome {
  /** For the documentation, in Markdown. */
  readonly cause: string;
  /** Keep all local records, delete those of a scope, or keep them and do not start. */
  readonly action: "keep" | { readonly reset: Exclude<RecordScope, "directory"> } | "refuse";
}

export const OUTCOMES: Readonly<Record<Verdict, Outcome>> = {
  same: {
    cause: "The member restarts, on its own directory or on a complete copy of it",
    action: "keep",
  },
  moved: {
    cause: "With `--auto-join`, the name or the peer URLs have changed, and the membership agrees",
    action: "keep",
  },
  new: {
    cause: "There is no WAL, and no peer has said that this member has run before",
    action: { reset: "log" },
  },
  wiped: {
    cause: "There is no WAL, but the cluster lists this member as one that has started",
    action: { reset: "log" },
  },
  restored: {
    cause: "The WAL has a vote in term 1, which only `etcdutl snapshot restore` writes",
    action: { reset: "log" },
  },
  forced: {
    cause: "An operator runs `--force-new-cluster` or `etcdutl recover`",
    action: { reset: "history" },
  },
  replaced: {
    cause:
      "The records describe another member, a longer log, or a `--force-new-cluster` that the files lack",
    action: { reset: "log" },
  },
  "rolled back": {
    cause: "The WAL ends before an entry that this member is known to have acknowledged",
    action: "refuse",
  },
  foreign: {
    cause: "With `--auto-join`, the directory belongs to another name or other peer URLs",
    action: "refuse",
  },
};
