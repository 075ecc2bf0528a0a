// An allowlist of error-level log messages. Any other error is a violation, because it would alert
// an operator about a fault that the cluster is supposed to tolerate. Two warnings are checked too,
// because only a failing disk or an operator can justify them.

import type { SimNode } from "./sim-node.ts";
import { Violation } from "./violation.ts";

const ALLOWED: readonly RegExp[] = [
  // The members rejected a configuration change. etcd logs the same messages.
  /^Validation on configuration change failed$/,
  /^rejecting promote learner: learner is not ready$/,
  // A write that was applied after the NOSPACE alarm. No other error is logged with this message.
  /^failed to apply request$/,
  // The raft log contains a downgrade that the API would have rejected.
  /^Cannot downgrade from (cluster|minimal-server)-version to downgrade-target$/,
  /^Failed to monitor cluster version$/,
];

export const BACKUP_FAILED: RegExp = /^(continuous )?backup failed$/;
/** The reasons for which a member distrusts its own data, and therefore takes no backup. */
export const CORRUPT_ALARM: RegExp = /the CORRUPT alarm is active/;
export const DATA_MISMATCH: RegExp = /does not match a majority of its peers/;

/** Allowed only on nodes with injected disk faults. */
const ALLOWED_WITH_DISK_FAULTS: readonly RegExp[] = [BACKUP_FAILED];

/** The reasons for a failed backup that any partition, or failed or lagging member, can cause. */
const ALLOWED_BACKUP_FAILURES: readonly RegExp[] = [
  /could not be compared/,
  /a snapshot from the leader replaced the database/,
];

/** On a healthy disk, this warning means that the received snapshot differs from what was sent. */
const DISK_FAULT_WARNING = "failed to save incoming database snapshot";

/** Unless an operator has replaced the WAL, this warning means that valid records were deleted. */
export const RECORDS_DELETED: RegExp = /^deleting local records/;

export class ErrorLogChecker {
  readonly #onExempt: (name: string) => void;
  readonly #justified = new Set<RegExp>();
  readonly #backupFailures = new Set<RegExp>(ALLOWED_BACKUP_FAILURES);
  readonly #snapshotFailures = ["the member is stopping"];

  /** `onExempt` is called for each line that is let through, with the name of its exemption. */
  constructor(onExempt: (name: string) => void) {
    this.#onExempt = onExempt;
  }

  /** Allows a message for the rest of the run, because an injected fault justifies it. */
  allow(pattern: RegExp): void {
    this.#justified.add(pattern);
  }

  /** Like `allow`, for the failed backups whose reason matches. */
  allowBackupFailure(reason: RegExp): void {
    this.#backupFailures.add(reason);
  }

  /** Like `allow`, for the incoming snapshots that are rejected with an error containing `text`. */
  allowSnapshotFailure(text: string): void {
    this.#snapshotFailures.push(text);
  }

  check(
    level: string,
    node: SimNode,
    hasFaultyDisk: boolean,
    message: string,
    fields: object | undefined,
  ): Violation | undefined {
    const isCheckedWarning =
      (message === DISK_FAULT_WARNING && !hasFaultyDisk) || RECORDS_DELETED.test(message);
    if (level !== "error" && !isCheckedWarning) return undefined;
    const text = JSON.stringify(fields, (_key, value) => {
      if (typeof value === "bigint") return value.toString(16);
      return value instanceof Error ? value.message : value;
    });
    const exemption = this.#exemptionOf(node, hasFaultyDisk, message, text);
    if (exemption === undefined) {
      return new Violation("no unexpected error in the log", `m${node.number}: ${message} ${text}`);
    }
    this.#onExempt(exemption);
    return undefined;
  }

  /** `text` has the line's fields. */
  #exemptionOf(
    node: SimNode,
    hasFaultyDisk: boolean,
    message: string,
    text: string,
  ): string | undefined {
    const allowed = hasFaultyDisk ? [...ALLOWED, ...ALLOWED_WITH_DISK_FAULTS] : ALLOWED;
    if ([...allowed, ...this.#justified].some((pattern) => pattern.test(message))) return message;
    if (message === DISK_FAULT_WARNING) {
      const cause = this.#snapshotFailures.find((one) => text.includes(one));
      return cause && `${message} (${cause})`;
    }
    if (!BACKUP_FAILED.test(message)) return undefined;
    const reason = [...this.#backupFailures].find((pattern) => pattern.test(text))?.source;
    if (reason !== undefined) return `${message} (${reason})`;
    // A member can be without a leader for minutes, for example until the faults end.
    const isLeaderless = text.includes("has not caught up") && !node.member!.status.hasLeader;
    return isLeaderless ? `${message} (no leader)` : undefined;
  }
}
