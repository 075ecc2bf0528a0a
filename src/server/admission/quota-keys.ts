// Quotas of prefixes are ordinary keys of the cluster:
//
//   quorate.io/quotas//events/ = 200M:50000       /events/ may hold 200 MiB and 50,000 keys
//   quorate.io/quotas//jobs/   = :1000            /jobs/ may hold 1,000 keys of any size
//
// Bytes may have the suffix K, M or G (powers of 1024). As ordinary keys the quotas are replicated,
// backed up, protected by roles, and kept when a cluster moves to or from Go members.

/** The prefix of all quota keys. Keys below it never count towards a quota. */
export const QUOTA_KEYS = "quorate.io/quotas/";
/**
 * Maximum number of quotas in force; further ones are ignored. Each of them slows every put down.
 */
export const QUOTAS_MAX = 64;

export interface PrefixQuota {
  /** Ends with a slash. */
  readonly prefix: string;
  /** Infinity if there is no limit on bytes. */
  readonly bytesMax: number;
  readonly keysMax: number;
}

const UNITS: Readonly<Record<string, number>> = { "": 1, K: 1024, M: 1024 ** 2, G: 1024 ** 3 };
const LIMITS = /^(?:(\d{1,15})([KMG]?))?(?::(\d{1,15}))?$/;

/** Parses a quota. Returns the reason if it is invalid. Texts are Latin-1, as keys are. */
export function parseQuota(prefix: string, limits: string): PrefixQuota | string {
  if (prefix === "" || !prefix.endsWith("/")) return "a prefix with a quota ends with a slash";
  const [, bytes = "", unit = "", keys = ""] = LIMITS.exec(limits) ?? [];
  if (bytes === "" && keys === "") return "a quota is BYTES[K|M|G][:KEYS] or :KEYS";
  return {
    prefix,
    bytesMax: bytes === "" ? Number.POSITIVE_INFINITY : Number(bytes) * UNITS[unit]!,
    keysMax: keys === "" ? Number.POSITIVE_INFINITY : Number(keys),
  };
}
