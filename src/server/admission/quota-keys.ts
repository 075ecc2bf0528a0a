// A prefix quota limits the size and number of the keys under a prefix. Quotas are stored as
// ordinary keys, named quorate.io/quotas/<prefix>, with the value <bytes>:<keys>:
//
//   quorate.io/quotas//events/ = 200M:50000       /events/ may hold 200 MiB and 50,000 keys
//   quorate.io/quotas//jobs/   = :1000            /jobs/ may hold 1,000 keys of any size
//
// Sizes may have the suffix K, M or G (powers of 1024). As ordinary keys, quotas are replicated,
// backed up, and preserved when a cluster migrates to or from etcd. Only an administrator may
// change them (control-keys.ts).

/** The prefix of all quota keys. */
export const QUOTA_KEY_PREFIX = "quorate.io/quotas/";
/**
 * Maximum number of enforced quotas, because each adds work to every put. Further ones are ignored.
 */
export const MAX_QUOTAS = 64;

export interface PrefixQuota {
  /** Ends with a slash. */
  readonly prefix: string;
  /** Infinity if there is no limit on bytes. */
  readonly maxBytes: number;
  readonly maxKeys: number;
}

const UNITS: Readonly<Record<string, number>> = { "": 1, K: 1024, M: 1024 ** 2, G: 1024 ** 3 };
const LIMITS = /^(?:(\d{1,15})([KMG]?))?(?::(\d{1,15}))?$/;

/** Parses a quota. Returns an Error if it is invalid. The strings are Latin-1, like keys. */
export function parseQuota(prefix: string, limits: string): PrefixQuota | Error {
  if (prefix === "" || !prefix.endsWith("/")) return new Error("the prefix must end with a slash");
  const [, bytes = "", unit = "", keys = ""] = LIMITS.exec(limits) ?? [];
  if (bytes === "" && keys === "")
    return new Error("the quota must be BYTES[K|M|G][:KEYS] or :KEYS");
  return {
    prefix,
    maxBytes: bytes === "" ? Number.POSITIVE_INFINITY : Number(bytes) * UNITS[unit]!,
    maxKeys: keys === "" ? Number.POSITIVE_INFINITY : Number(keys),
  };
}
