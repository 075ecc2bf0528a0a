// The replicated auth store: users, roles, and whether authentication is enabled.
//
// Every successful change except AuthEnable increments the auth revision. A request that was
// authenticated at an older auth revision is rejected at apply time, so it never runs with outdated
// permissions. The state is stored in three buckets (key ─► value):
//
//   bucket auth        authEnabled, authRevision
//   bucket authUsers   name ─► User { password (bcrypt), roles in order, options }
//   bucket authRoles   name ─► Role { permissions by key }
//
// Encodings, ordering and errors match etcd's server/auth/store.go, because Quorate and etcd
// members must write identical buckets.

import { createHash } from "node:crypto";
import { encodeBase64, hashSync } from "bcryptjs";
import { bytesOf, byteText } from "../../base/byte-text.ts";
import { crc32c } from "../../base/crc32c.ts";
import { GeneratorJob, type Job, type Steps } from "../../base/job.ts";
import { KeyedMap, KeyedSet } from "../../base/keyed-map.ts";
import { type Logger, silentLogger } from "../../base/log.ts";
import { AuthKey, Bucket, readUint64, uint64Bytes } from "../../storage/schema.ts";
import { Errors } from "../../wire/errors.ts";
import { decodeUser, type Permission, PermissionType } from "../../wire/generated/messages/auth.ts";
import type {
  AuthRoleRevokePermissionRequest,
  AuthUserAddRequest,
  AuthUserChangePasswordRequest,
} from "../../wire/generated/messages/rpc-auth.ts";
import { Code, RpcError } from "../../wire/status.ts";
import type { RecordStore } from "../mvcc/record-store.ts";
import { visitEntries } from "../mvcc/visit-entries.ts";
import { decodeRole, isValidRange, keyRangeOf, Role } from "./role-permissions.ts";
import { User } from "./user.ts";

/** The name of the user that must exist to enable authentication, and of the superuser role. */
export const ROOT = "root";

/** etcd's ErrNoPasswordUser. It is also returned for a password hash that is not valid base64. */
export const NO_PASSWORD_USER_ERROR: RpcError = new RpcError(
  Code.Unknown,
  "auth: authentication failed, password was given for no password user",
);

/** Notified of changes that affect tokens, cached passwords or open streams. */
export interface AuthStoreListener {
  /** The user was deleted or has a new password. */
  userChanged(name: string): void;
  /** Authentication was disabled, or the store was replaced by a snapshot from the leader. */
  allUsersChanged(): void;
  /** Some user may have fewer permissions than before. */
  permissionsReduced(): void;
  /** A user has logged in on some member. `token` is empty unless simple tokens are in use. */
  loggedIn(name: string, token: string): void;
  /** A simple token was revoked on some member. */
  loggedOut(token: string): void;
}

/**
 * Names are bbolt keys, and exceeding bbolt's key size limit would crash an etcd member.
 * @fixed It affects the result of apply.
 */
const MAX_NAME_BYTES = 32_768;

/** The cost of rewriting a user when one of its roles is deleted, and of each byte of the user. */
const USER_COST_US = 5;
const USER_BYTE_COST_US = 0.005;

/** The names of the permission types, indexed by enum value. */
const PERMISSION_NAMES = Object.keys(PermissionType);

const OFF = new Uint8Array([0]);
const ON = new Uint8Array([1]);
const NO_PASSWORD = new Uint8Array(0);

type AuthRecords = Pick<RecordStore, "get" | "put" | "delete" | "forEach">;

export class AuthStore {
  listener: AuthStoreListener | undefined;
  /** True when authentication is enabled, so that requests need a user. */
  isEnabled = false;
  revision = 0;
  /** Incremented by every change that may affect permissions. Used to invalidate caches. */
  generation = 0;

  readonly #records: AuthRecords;
  readonly #log: Logger;
  #users = new KeyedMap<string, User>();
  #roles = new KeyedMap<string, Role>();
  /** The names of the users that have a role, by role. No set is empty. */
  #holders = new KeyedMap<string, KeyedSet<string>>();
  /** The sum of the checksums of all users and roles, modulo 2^32. */
  #grantsChecksum = 0;

  /** Changes are logged with etcd's exact messages, because security monitoring matches on them. */
  constructor(records: AuthRecords, log: Logger = silentLogger) {
    this.#records = records;
    this.#log = log;
  }

  /** Loads all users and roles from `records`. Call `finishRestore` afterward. */
  *restore(records: Pick<AuthRecords, "get" | "forEach"> = this.#records): Steps {
    yield* visitEntries(records, Bucket.authUsers, (key, value) => {
      const name = byteText(key);
      const user = User.of(decodeUser(value));
      this.#setUser(name, user);
      for (const role of user.roles) this.#addHolder(role, name);
    });
    yield* visitEntries(records, Bucket.authRoles, (key, value) => {
      this.#setRole(byteText(key), decodeRole(value));
    });
    this.isEnabled = records.get(Bucket.auth, AuthKey.enabled)?.[0] === 1;
    const revision = records.get(Bucket.auth, AuthKey.revision);
    if (revision !== undefined) this.revision = readUint64(revision);
  }

  finishRestore(): void {
    // A new store starts at revision 1.
    if (this.revision === 0) this.#incrementRevision();
    this.generation++;
    this.listener?.permissionsReduced();
  }

  /**
   * Replaces this store's state with the state of `other`, which was loaded from a snapshot. Call
   * `finishRestore` afterward.
   */
  adopt(other: AuthStore): void {
    this.#users = other.#users;
    this.#roles = other.#roles;
    this.#holders = other.#holders;
    this.#grantsChecksum = other.#grantsChecksum;
    this.isEnabled = other.isEnabled;
    this.revision = other.revision;
    this.listener?.allUsersChanged();
  }

  /** Covers what decides whether a request is authorized. It is 0 without authentication. */
  get checksum(): number {
    return this.isEnabled ? crc32c(uint64Bytes(this.revision), 0, 8, this.#grantsChecksum) : 0;
  }

  user(name: string): User | undefined {
    return this.#users.get(name);
  }

  role(name: string): Role | undefined {
    return this.#roles.get(name);
  }

  /** The names of all users, not sorted. */
  get userNames(): string[] {
    return [...this.#users.keys()];
  }

  get roleNames(): string[] {
    return [...this.#roles.keys()];
  }

  isRoot(name: string): boolean {
    return this.hasRole(name, ROOT);
  }

  hasRole(name: string, role: string): boolean {
    return this.#holders.get(role)?.has(name) === true;
  }

  enable(): RpcError | null {
    if (this.isEnabled) {
      this.#log.info("authentication is already enabled; ignored auth enable request");
      return null;
    }
    if (!this.#users.has(ROOT)) return Errors.RootUserNotExist;
    if (!this.isRoot(ROOT)) return Errors.RootRoleNotExist;
    this.#records.put(Bucket.auth, AuthKey.enabled, ON);
    this.isEnabled = true;
    this.generation++;
    this.listener?.permissionsReduced();
    this.#log.info("enabled authentication");
    return null;
  }

  disable(): void {
    if (!this.isEnabled) return;
    this.#records.put(Bucket.auth, AuthKey.enabled, OFF);
    this.isEnabled = false;
    this.#incrementRevision();
    this.listener?.allUsersChanged();
    this.#log.info("disabled authentication");
  }

  /** Applies a login. The proposing member has checked the password, which is not in the log. */
  logIn(name: string, token: string): RpcError | null {
    if (!this.isEnabled) return Errors.AuthNotEnabled;
    const user = this.#users.get(name);
    if (user === undefined || user.options?.noPassword === true) return Errors.AuthFailed;
    this.listener?.loggedIn(name, token);
    return null;
  }

  /** Applies a logout. Knowing the token is enough to revoke it. */
  logOut(token: string): null {
    this.listener?.loggedOut(token);
    return null;
  }

  addUser(request: AuthUserAddRequest): RpcError | null {
    const { name, options = { noPassword: false } } = request;
    if (name === "") return Errors.UserEmpty;
    const error = checkName(name);
    if (error !== null) return error;
    if (this.#users.has(name)) return Errors.UserAlreadyExist;
    const password = options.noPassword ? NO_PASSWORD : decodePasswordHash(request);
    if (password === undefined) return NO_PASSWORD_USER_ERROR;
    this.#saveUser(name, User.of({ name: bytesOf(name), password, roles: [], options }));
    this.#incrementRevision();
    this.#log.info("added a user", { "user-name": name });
    return null;
  }

  deleteUser(name: string): RpcError | null {
    if (this.isEnabled && name === ROOT) return Errors.InvalidAuthMgmt;
    const user = this.#users.get(name);
    if (user === undefined) return Errors.UserNotFound;
    this.#setUser(name, undefined);
    for (const role of user.roles) this.#removeHolder(role, name);
    this.#records.delete(Bucket.authUsers, bytesOf(name));
    this.#incrementRevision();
    this.listener?.permissionsReduced();
    this.listener?.userChanged(name);
    this.#log.info("deleted a user", { "user-name": name, "user-roles": user.roles });
    return null;
  }

  changePassword(request: AuthUserChangePasswordRequest): RpcError | null {
    const { name } = request;
    const user = this.#users.get(name);
    if (user === undefined) return Errors.UserNotFound;
    const hasPassword = user.options?.noPassword !== true;
    const password = hasPassword ? decodePasswordHash(request) : NO_PASSWORD;
    if (password === undefined) return NO_PASSWORD_USER_ERROR;
    this.#saveUser(name, user.withPassword(password));
    this.#incrementRevision();
    this.listener?.userChanged(name);
    const fields = { "user-name": name, "user-roles": user.roles };
    this.#log.info("changed a password of a user", fields);
    return null;
  }

  grantRole(name: string, role: string): RpcError | null {
    const user = this.#users.get(name);
    if (user === undefined) return Errors.UserNotFound;
    if (role !== ROOT && !this.#roles.has(role)) return Errors.RoleNotFound;
    if (this.hasRole(name, role)) return null;
    const changed = user.withRole(role);
    this.#saveUser(name, changed);
    this.#addHolder(role, name);
    this.#incrementRevision();
    const fields = { "user-name": name, "user-roles": changed.roles, "added-role-name": role };
    this.#log.info("granted a role to a user", fields);
    return null;
  }

  revokeRole(name: string, role: string): RpcError | null {
    if (this.isEnabled && name === ROOT && role === ROOT) return Errors.InvalidAuthMgmt;
    const user = this.#users.get(name);
    if (user === undefined) return Errors.UserNotFound;
    if (!this.hasRole(name, role)) return Errors.RoleNotGranted;
    const changed = this.#takeRole(name, role);
    this.#incrementRevision();
    this.listener?.permissionsReduced();
    this.#log.info("revoked a role from a user", {
      "user-name": name,
      "old-user-roles": user.roles,
      "new-user-roles": changed.roles,
      "revoked-role-name": role,
    });
    return null;
  }

  addRole(name: string): RpcError | null {
    if (name === "") return Errors.RoleEmpty;
    const error = checkName(name);
    if (error !== null) return error;
    if (this.#roles.has(name)) return Errors.RoleAlreadyExist;
    this.#saveRole(name, new Role(bytesOf(name), []));
    this.#incrementRevision();
    this.#log.info("created a role", { "role-name": name });
    return null;
  }

  /** Returns the job that deletes a role, after removing it from all users. */
  deleteRole(name: string): RpcError | Job {
    if (this.isEnabled && name === ROOT) return Errors.InvalidAuthMgmt;
    if (!this.#roles.has(name)) return Errors.RoleNotFound;
    return new GeneratorJob(this.#removeRole(name));
  }

  *#removeRole(name: string): Steps {
    for (const userName of this.#holders.get(name) ?? [])
      yield USER_COST_US + this.#takeRole(userName, name).record.length * USER_BYTE_COST_US;
    this.#setRole(name, undefined);
    this.#records.delete(Bucket.authRoles, bytesOf(name));
    this.#incrementRevision();
    this.listener?.permissionsReduced();
    this.#log.info("deleted a role", { "role-name": name });
  }

  /**
   * Grants a permission. If the role already has a permission for the same range, that permission
   * is replaced.
   */
  grantPermission(name: string, permission: Permission | undefined): RpcError | null {
    if (permission === undefined) return Errors.PermissionNotGiven;
    if (!isValidRange(keyRangeOf(permission))) return Errors.InvalidAuthMgmt;
    const role = this.#roles.get(name);
    if (role === undefined) return Errors.RoleNotFound;
    this.#saveRole(name, role.withPermission(permission));
    this.#incrementRevision();
    // A grant can also reduce access, for example by replacing READWRITE with READ.
    this.listener?.permissionsReduced();
    // etcd's message says "user", although `name` is a role.
    this.#log.info("granted/updated a permission to a user", {
      "user-name": name,
      "permission-name": PERMISSION_NAMES[permission.permType],
      ...rangeFields(permission),
    });
    return null;
  }

  revokePermission(request: AuthRoleRevokePermissionRequest): RpcError | null {
    const role = this.#roles.get(request.role);
    if (role === undefined) return Errors.RoleNotFound;
    const changed = role.withoutPermission(keyRangeOf(request));
    if (changed === undefined) return Errors.PermissionNotGranted;
    this.#saveRole(request.role, changed);
    this.#incrementRevision();
    this.listener?.permissionsReduced();
    const fields = { "role-name": request.role, ...rangeFields(request) };
    this.#log.info("revoked a permission on range", fields);
    return null;
  }

  /** Removes a role from a user that has it. Returns the changed user. */
  #takeRole(name: string, role: string): User {
    const changed = this.#users.get(name)!.withoutRole(role);
    this.#saveUser(name, changed);
    this.#removeHolder(role, name);
    return changed;
  }

  #addHolder(role: string, name: string): void {
    const holders = this.#holders.get(role) ?? new KeyedSet();
    this.#holders.set(role, holders.add(name));
  }

  #removeHolder(role: string, name: string): void {
    const holders = this.#holders.get(role);
    if (holders?.delete(name) && holders.size === 0) this.#holders.delete(role);
  }

  #saveUser(name: string, user: User): void {
    this.#setUser(name, user);
    this.#records.put(Bucket.authUsers, user.name, user.record);
  }

  #saveRole(name: string, role: Role): void {
    this.#setRole(name, role);
    this.#records.put(Bucket.authRoles, role.name, role);
  }

  #setUser(name: string, user: User | undefined): void {
    const change = (user?.checksum ?? 0) - (this.#users.get(name)?.checksum ?? 0);
    this.#grantsChecksum = (this.#grantsChecksum + change) >>> 0;
    if (user === undefined) this.#users.delete(name);
    else this.#users.set(name, user);
  }

  #setRole(name: string, role: Role | undefined): void {
    const change = (role?.checksum ?? 0) - (this.#roles.get(name)?.checksum ?? 0);
    this.#grantsChecksum = (this.#grantsChecksum + change) >>> 0;
    if (role === undefined) this.#roles.delete(name);
    else this.#roles.set(name, role);
  }

  #incrementRevision(): void {
    this.revision++;
    this.generation++;
    this.#records.put(Bucket.auth, AuthKey.revision, uint64Bytes(this.revision));
  }
}

/** Returns an error if the user or role name is too long, otherwise null. */
export function checkName(name: string): RpcError | null {
  return bytesOf(name).length > MAX_NAME_BYTES ? Errors.RequestTooLarge : null;
}

function rangeFields({ key, rangeEnd }: Pick<Permission, "key" | "rangeEnd">) {
  return { key: Buffer.from(key).toString(), "range-end": Buffer.from(rangeEnd).toString() };
}

/** Base64 as Go's standard encoding accepts it. */
const BASE64 = /^[A-Za-z0-9+/]*={0,2}$/;

/**
 * Returns the bcrypt hash that the proposing member put in the request, or undefined if it is not
 * valid base64. Before 3.5, etcd wrote the plaintext password to the raft log, and each member
 * hashed it with its own salt. A new member that replays such a log does the same, with etcd's
 * default cost, which blocks for about 0.1 s. Its salt comes from the name, to be deterministic.
 */
function decodePasswordHash(request: AuthUserChangePasswordRequest): Uint8Array | undefined {
  if (request.password !== "" && request.hashedPassword === "") {
    const salt = encodeBase64(createHash("sha256").update(request.name).digest(), 16);
    return bytesOf(hashSync(request.password, `$2a$10$${salt}`));
  }
  const text = request.hashedPassword.replace(/[\r\n]/g, "");
  if (text.length % 4 !== 0 || !BASE64.test(text)) return undefined;
  return Buffer.from(text, "base64");
}
