// Gathers the facts about a data directory once, and carries out their verdict (verdict.ts).

import type { Logger } from "../../base/log.ts";
import { UnusableDataError } from "../../base/unusable-data-error.ts";
import type { State } from "../../state/state.ts";
import type { Backend } from "../../storage/backend.ts";
import { ALL_RECORDS, Records } from "../../storage/local-record-table.ts";
import type { AttachedLog, LocalRecords } from "../../storage/local-records.ts";
import { lostEntriesProblem } from "../repair/plan.ts";
import type { Ownership } from "./ownership.ts";
import { isRestoreRecorded, recordRestore, storeWatchLead } from "./restored.ts";
import { classify, type DirectoryFacts, OUTCOMES, type Verdict } from "./verdict.ts";

interface StartingDirectory {
  readonly records: LocalRecords;
  readonly state: State;
  readonly backend: Backend;
  /** The WAL that was opened, or that is about to be created. */
  readonly wal: AttachedLog & { readonly kind: "none" | "restored" | "used" };
  readonly hasRunBefore: boolean;
  readonly isRepairing: boolean;
  /** Undefined without --auto-join. */
  readonly ownership: Ownership | undefined;
}

/**
 * Makes the local records describe the directory on which a member is starting.
 * @throws Error or UnusableDataError if the member must not start, or an I/O error
 */
export function settleAtStartup(directory: StartingDirectory, log: Logger): Verdict {
  const { records, state, backend, wal, ownership } = directory;
  const listed = state.members.find(wal.memberId);
  const isStale = wal.kind !== "none" && hasStaleStamp(records, wal);
  const isKnownRestore = wal.kind === "restored" && !isStale && isRestoreRecorded(records, state);
  const kind = isKnownRestore ? "used" : wal.kind;
  const acknowledgedIndex = kind === "used" ? (records.read(Records.lostEntries) ?? 0) : 0;
  const facts: DirectoryFacts = {
    log: kind,
    hasRunBefore: directory.hasRunBefore,
    hasStaleRecords: isStale || (kind === "used" && isForceUndone(directory)),
    lacksEntries: acknowledgedIndex > wal.lastIndex,
    isQuarantined: directory.isRepairing,
    owner: ownership?.confirmedBy(listed) ?? "unchanged",
  };
  const verdict = classify(facts);
  if (verdict === "foreign") throw ownership!.refusal(listed);
  if (verdict === "rolled back") {
    throw new UnusableDataError(
      facts.hasStaleRecords
        ? "the local records were written beside another log"
        : lostEntriesProblem(acknowledgedIndex, wal.lastIndex),
    );
  }
  carryOut(verdict, records, wal, log);
  if (verdict === "restored") recordRestore(records, state, backend);
  if (!directory.isRepairing) storeWatchLead(records, backend);
  // The log has been shown to reach this index.
  records.remove(Records.lostEntries);
  if (ownership?.isRecorded === false) ownership.record();
  return verdict;
}

/** The same for a log whose history an operator is rewriting. @throws an I/O error */
export function settleForced(records: LocalRecords, wal: AttachedLog, log: Logger): void {
  const verdict = classify({
    log: "forced",
    hasStaleRecords: hasStaleStamp(records, wal),
    // The operator's request overrides the other facts.
    hasRunBefore: false,
    lacksEntries: false,
    isQuarantined: false,
    owner: "unchanged",
  });
  carryOut(verdict, records, wal, log);
}

function carryOut(verdict: Verdict, records: LocalRecords, wal: AttachedLog, log: Logger): void {
  const { action } = OUTCOMES[verdict];
  if (verdict === "replaced") log.warn("deleting local records, because the WAL has been replaced");
  if (typeof action === "object") records.reset(action.reset);
  records.attach(wal);
}

function hasStaleStamp(records: LocalRecords, wal: AttachedLog): boolean {
  return ALL_RECORDS.some((record) => records.isForeign(record, wal));
}

/** Reports whether a member that --force-new-cluster has removed is listed after that removal. */
function isForceUndone({ records, state }: StartingDirectory): boolean {
  const file = records.inspect(Records.incarnation);
  if (file.kind !== "valid" || state.appliedIndex < file.value.removalIndex) return false;
  return file.value.excluded.some((id) => state.members.find(id) !== undefined);
}
