// The settings that should be the same on all members, because clients or Raft would otherwise
// behave differently depending on which member they reach or which member leads.
//
// Settings that describe a host or that an operator may deliberately vary are left out: paths,
// URLs, TLS files, logging, backups, scrubbing, log retention, leader priority, and per-connection
// and per-user limits. The values are public, because /metrics exports them.

import { formatDurationMs } from "../../base/duration-text.ts";
import type { Setting } from "../../wire/generated/messages/quorate.ts";
import { DEFAULT_AUTH, type MemberOptions } from "../options.ts";

/**
 * Returns the effective values, so that an omitted flag equals its default.
 * @param quotaBytes the effective backend quota; Infinity if there is none
 */
export function sharedSettings(options: MemberOptions, quotaBytes: number): Setting[] {
  const { tokens, clientCertAuth } = options.auth ?? DEFAULT_AUTH;
  const values = {
    "quota-backend-bytes": Number.isFinite(quotaBytes) ? quotaBytes : -1,
    "max-request-bytes": options.maxRequestBytes,
    "max-txn-ops": options.maxTxnOps,
    "heartbeat-interval": options.tickMs,
    "election-timeout": options.electionMs,
    "pre-vote": options.preVote,
    "auto-leader-transfer": options.autoLeaderTransfer,
    "max-learners": options.maxLearners,
    "strict-reconfig-check": options.strictReconfigCheck,
    "auto-maintenance": options.autoMaintenance,
    "auto-compaction-retention": retentionText(options),
    "auth-token": typeof tokens === "string" ? tokens : `jwt,sign-method=${tokens.method}`,
    "client-cert-auth": clientCertAuth,
    "unsafe-no-fsync": options.unsafeNoFsync,
  };
  return Object.entries(values).map(([flag, value]) => ({ flag, value: String(value) }));
}

/** Reports whether `sharedSettings` are those of a member with --auto-compaction-retention. */
export function hasRetention(settings: readonly Setting[]): boolean {
  return settings.some(({ flag, value }) => flag === "auto-compaction-retention" && value !== "0");
}

function retentionText({ autoCompaction }: MemberOptions): string {
  if (autoCompaction === undefined) return "0";
  return autoCompaction.mode === "periodic"
    ? formatDurationMs(autoCompaction.periodMs)
    : `${autoCompaction.retention} revisions`;
}
