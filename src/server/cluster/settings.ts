// The values of the flags that should be the same on all members. Their rows in config/flags.ts
// are marked as `shared`.

import { assert } from "../../base/assert.ts";
import { formatDurationMs } from "../../base/duration-text.ts";
import { SHARED_FLAGS } from "../../config/flags.ts";
import type { Setting } from "../../wire/generated/messages/quorate.ts";
import { DEFAULT_AUTH, type MemberOptions } from "../options.ts";

/**
 * Returns the effective values, so that an omitted flag equals its default.
 * @param quotaBytes the effective backend quota; Infinity if there is none
 */
export function sharedSettings(options: MemberOptions, quotaBytes: number): Setting[] {
  const { tokens, clientCertAuth } = options.auth ?? DEFAULT_AUTH;
  /** The flags whose effective value is not simply their field in the options. */
  const derived: Readonly<Record<string, unknown>> = {
    "quota-backend-bytes": Number.isFinite(quotaBytes) ? quotaBytes : -1,
    "auto-compaction-retention": retentionText(options),
    "auth-token": typeof tokens === "string" ? tokens : `jwt,sign-method=${tokens.method}`,
    "client-cert-auth": clientCertAuth,
  };
  return SHARED_FLAGS.map(([field, { name }]) => {
    const value = derived[name] ?? options[field as keyof MemberOptions];
    assert(value !== undefined && typeof value !== "object", "shared flag without a value", name);
    return { flag: name, value: String(value) };
  });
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
