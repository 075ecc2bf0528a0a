// What an access file declares, and what a cluster has, in the same terms. Keys and prefixes are
// Latin-1 strings with one character per byte, so that any key is kept and compared exactly.

import { latin1, latin1Bytes } from "../../../../base/latin1.ts";
import { prefixEnd } from "../../../../client/rpc/key-range.ts";
import { OPEN_END } from "../../../../state/auth/role-permissions.ts";

/** The roles that `apply` creates for its own use begin with this. */
export const RESERVED_PREFIX = "etcdctl-apply/";

export const ACCESS_KINDS = ["read", "write", "readwrite"] as const;

export interface Permission {
  readonly access: (typeof ACCESS_KINDS)[number];
  readonly key: string;
  /** Empty for a single key, and `OPEN_END` for no upper bound. */
  readonly rangeEnd: string;
}

/** A role's permissions, one for each range, by `rangeId`. */
export type Permissions = ReadonlyMap<string, Permission>;

function rangeId({ key, rangeEnd }: Omit<Permission, "access">): string {
  return `${key.length}:${key}${rangeEnd}`;
}

/** Merges the entries for the same range, of which etcd can store several. */
export function permissionsOf(entries: readonly Permission[]): Permissions {
  const merged = new Map<string, Permission>();
  for (const entry of entries) {
    const { access } = merged.get(rangeId(entry)) ?? entry;
    merged.set(rangeId(entry), access === entry.access ? entry : { ...entry, access: "readwrite" });
  }
  return merged;
}

export function rangeOfPrefix(prefix: string): Omit<Permission, "access"> {
  return { key: prefix || "\0", rangeEnd: latin1(prefixEnd(latin1Bytes(prefix))) };
}

/** Returns the fields with which a file names the permission's range. */
export function rangeFields({ key, rangeEnd }: Permission): [name: string, key: string][] {
  if (rangeEnd === "") return [["key", key]];
  if (key === "\0" && rangeEnd === OPEN_END) return [["prefix", ""]];
  if (rangeEnd === rangeOfPrefix(key).rangeEnd) return [["prefix", key]];
  if (rangeEnd === OPEN_END) return [["from-key", key]];
  return [
    ["key", key],
    ["range-end", rangeEnd],
  ];
}

export type Password =
  | { readonly kind: "text"; readonly text: string }
  /** The user logs in only by certificate. */
  | { readonly kind: "none" }
  /** The file leaves the password as it is. */
  | { readonly kind: "unmanaged" };

export interface DeclaredUser {
  readonly roles: ReadonlySet<string>;
  readonly password: Password;
  readonly line: number;
}

export interface AccessFile {
  /** Undefined leaves authentication as it is. */
  readonly authentication: boolean | undefined;
  readonly users: ReadonlyMap<string, DeclaredUser>;
  readonly roles: ReadonlyMap<string, Permissions>;
  /** The value of each quota's key (quota-keys.ts), by prefix. */
  readonly quotas: ReadonlyMap<string, string>;
}

export interface AccessState extends Pick<AccessFile, "roles" | "quotas"> {
  readonly authentication: boolean;
  /** Undefined if a member may run etcd 3.4, which does not report it. */
  readonly authRevision: number | undefined;
  /** Each user's roles. */
  readonly users: ReadonlyMap<string, ReadonlySet<string>>;
}
