// A role's permissions, sorted by key as in etcd. A new grant is compared only with the first
// permission that has the same key. It replaces that permission if their range ends are equal too,
// and is added otherwise.
//
// A role may have tens of thousands of permissions, and every grant rewrites the whole role. To
// keep that fast, the size and the checksum are derived from the previous ones, the record is
// encoded only once per commit, and keys are held as strings, which compare faster than bytes.

import { crc32c } from "../../base/crc32c.ts";
import { latin1 } from "../../base/latin1.ts";
import { partitionPoint } from "../../base/lists.ts";
import type { DeferredValue } from "../../storage/batch.ts";
import {
  encodePermission,
  type Permission,
  PermissionType,
} from "../../wire/generated/messages/auth.ts";
import { EMPTY_BYTES, Reader } from "../../wire/protobuf/reader.ts";
import {
  sizeBytesField,
  sizeDelimited,
  writeBytes,
  writeBytesField,
} from "../../wire/protobuf/writer.ts";
import { goSort, MIN_LONG_RANGE_LENGTH } from "./go-sort.ts";
import { PermissionTree } from "./permission-tree.ts";

export type Access = "read" | "write";

/** The range end that means "no upper bound". */
export const OPEN_END = "\0";

/** A key range in the API's convention, as latin1 strings. */
interface KeyRange {
  readonly key: string;
  /** Empty for a single key. */
  readonly rangeEnd: string;
}

export interface RolePermission extends KeyRange {
  readonly permType: PermissionType;
  /** The encoded `Permission`. */
  readonly message: Uint8Array;
}

/** A role never changes: a grant or a revocation returns a new one. */
export class Role implements DeferredValue {
  readonly name: Uint8Array;
  readonly permissions: readonly RolePermission[];
  readonly #unions = new Map<Access, RangeUnion>();
  #length: number | undefined;
  #checksum: number | undefined;

  constructor(name: Uint8Array, permissions: readonly RolePermission[]) {
    this.name = name;
    this.permissions = permissions;
  }

  /** The size of the record in the bucket. */
  get length(): number {
    this.#length ??= this.permissions.reduce(
      (sum, item) => sum + sizeOf(item),
      sizeBytesField(this.name),
    );
    return this.#length;
  }

  writeTo(target: Uint8Array, at: number): void {
    let offset = writeBytesField(target, at, NAME_TAG, this.name);
    for (const { message } of this.permissions) {
      target[offset] = PERMISSION_TAG;
      offset = writeBytes(target, offset + 1, message);
    }
  }

  /** Ignores the order of the permissions, which depends on the Go release that sorted them. */
  get checksum(): number {
    if (this.#checksum === undefined) {
      const seed = crc32c(this.name);
      const add = (sum: number, item: RolePermission): number =>
        (sum + checksumOf(item, seed)) >>> 0;
      this.#checksum = this.permissions.reduce(add, seed);
    }
    return this.#checksum;
  }

  /** Adds `permission`, or replaces the entry for its range. */
  withPermission(permission: Permission): Role {
    const { permissions } = this;
    const granted = decodePermission(encodePermission(permission));
    const first = partitionPoint(permissions, ({ key }) => key < granted.key);
    const found = permissions[first];
    if (found !== undefined && isSameRange(found, granted)) return this.#splice(first, 1, granted);
    // Permissions with equal keys must end up in the same order as with etcd's unstable Go sort. In
    // a long list that is sorted but for its last item, that sort moves only this item.
    if (permissions.length >= MIN_LONG_RANGE_LENGTH) {
      const afterLast = partitionPoint(permissions, ({ key }) => key <= granted.key);
      return this.#splice(afterLast, 0, granted);
    }
    const all = [...permissions, granted];
    goSort(all, (a, b) => a.key < b.key);
    return new Role(this.name, all);
  }

  /** Removes all entries for the range. Returns undefined if there is none. */
  withoutPermission(range: KeyRange): Role | undefined {
    const { permissions } = this;
    const matches: number[] = [];
    const first = partitionPoint(permissions, ({ key }) => key < range.key);
    for (let at = first; permissions[at]?.key === range.key; at++)
      if (isSameRange(permissions[at]!, range)) matches.push(at);
    if (matches.length === 0) return undefined;
    if (matches.length === 1) return this.#splice(matches[0]!, 1, undefined);
    return new Role(
      this.name,
      permissions.filter((item) => !isSameRange(item, range)),
    );
  }

  #splice(index: number, deleteCount: 0 | 1, added: RolePermission | undefined): Role {
    const { name, permissions } = this;
    const items = added === undefined ? [] : [added];
    const role = new Role(name, permissions.toSpliced(index, deleteCount, ...items));
    const seed = crc32c(name);
    const removed = deleteCount === 0 ? undefined : permissions[index];
    role.#length = this.length + sizeOf(added) - sizeOf(removed);
    role.#checksum = (this.checksum + checksumOf(added, seed) - checksumOf(removed, seed)) >>> 0;
    return role;
  }

  /** Returns the keys that the role may access. */
  keysFor(access: Access): RangeUnion {
    let union = this.#unions.get(access);
    if (union === undefined) {
      union = new RangeUnion();
      for (const permission of this.permissions) {
        if (allows(permission, access)) union.add(permission.key, endOf(permission));
      }
      this.#unions.set(access, union);
    }
    return union;
  }
}

function sizeOf(permission: RolePermission | undefined): number {
  return permission === undefined ? 0 : 1 + sizeDelimited(permission.message.length);
}

function checksumOf(permission: RolePermission | undefined, seed: number): number {
  return permission === undefined
    ? 0
    : crc32c(permission.message, 0, permission.message.length, seed);
}

// Protobuf tags, `(field number << 3) | wire type`. The first two belong to `Role`, and the others
// to `Permission`.
const NAME_TAG = (1 << 3) | 2;
const PERMISSION_TAG = (2 << 3) | 2;
const TYPE_TAG = 1 << 3;
const KEY_TAG = (2 << 3) | 2;
const RANGE_END_TAG = (3 << 3) | 2;

/** Decodes a role. The result holds views into `record`. */
export function decodeRole(record: Uint8Array): Role {
  const reader = new Reader(record, 0, record.length);
  const permissions: RolePermission[] = [];
  let name = EMPTY_BYTES;
  while (reader.at < reader.end) {
    const tag = reader.tag();
    if (tag === NAME_TAG) name = reader.view();
    else if (tag === PERMISSION_TAG) permissions.push(decodePermission(reader.view()));
    else reader.skip(tag);
  }
  return new Role(name, permissions);
}

const permissionReader = new Reader(EMPTY_BYTES, 0, 0);

function decodePermission(message: Uint8Array): RolePermission {
  const reader = permissionReader;
  reader.reset(message, 0, message.length);
  let permType: PermissionType = PermissionType.READ;
  let key = "";
  let rangeEnd = "";
  while (reader.at < reader.end) {
    const tag = reader.tag();
    if (tag === TYPE_TAG) permType = reader.int32() as PermissionType;
    else if (tag === KEY_TAG) key = readLatin1(reader);
    else if (tag === RANGE_END_TAG) rangeEnd = readLatin1(reader);
    else reader.skip(tag);
  }
  return { permType, key, rangeEnd, message };
}

function readLatin1(reader: Reader): string {
  const length = reader.length();
  const start = reader.at;
  reader.at = start + length;
  return latin1(reader.bytes, start, reader.at);
}

export function keyRangeOf({ key, rangeEnd }: Pick<Permission, "key" | "rangeEnd">): KeyRange {
  return { key: latin1(key), rangeEnd: latin1(rangeEnd) };
}

/**
 * Returns the exclusive end as `PermissionTree` and `RangeUnion` expect it, with "" for unbounded.
 */
export function endOf({ key, rangeEnd }: KeyRange): string {
  if (rangeEnd === "") return `${key}\0`;
  return rangeEnd === OPEN_END ? "" : rangeEnd;
}

export function allows({ permType }: RolePermission, access: Access): boolean {
  const { READ, WRITE, READWRITE } = PermissionType;
  return permType === READWRITE || permType === (access === "read" ? READ : WRITE);
}

/** Accepts a single key, a non-empty range, or an unbounded range (range end "\0"). */
export function isValidRange({ key, rangeEnd }: KeyRange): boolean {
  return key !== "" && (rangeEnd === "" || rangeEnd === OPEN_END || key < rangeEnd);
}

function isSameRange(a: KeyRange, b: KeyRange): boolean {
  return a.key === b.key && a.rangeEnd === b.rangeEnd;
}

// The keys that a user may read or write through all their roles.
//
// Merging tens of thousands of permissions takes too long for one step, and would have to be
// repeated after every auth change. Instead, each role caches the union of its own ranges, and a
// request is checked against the unions of all the user's roles:
//
//   role a   ├────┤      ├─────────┤
//   role b        ├──────┤                 together they cover ├──────────────┤
//
// Small unions are merged, one group per check, because a user may have many roles. If a permission
// or a request has an empty or inverted range (one whose end is not after its start), the check
// uses `PermissionTree` instead, which reproduces etcd's behavior for such ranges.

/** The maximum number of ranges to merge in one check. That takes about a millisecond. */
const MAX_MERGED_RANGES = 4000;
/** A larger union is not merged, because each of the role's users would hold a copy of it. */
const MAX_SMALL_UNION_RANGES = 32;

export class GrantedKeys {
  readonly #roles: readonly Role[];
  readonly #access: Access;
  /** The first `#unmergedCount` are small, and have not been merged yet. */
  #unions: readonly RangeUnion[];
  #unmergedCount: number;
  readonly #isWellFormed: boolean;
  #tree: PermissionTree | undefined;

  /** The order of `roles` matters, because it determines the shape of the `PermissionTree`. */
  constructor(roles: readonly Role[], access: Access) {
    this.#roles = roles;
    this.#access = access;
    const unions = roles.map((role) => role.keysFor(access));
    this.#isWellFormed = unions.every(({ isWellFormed }) => isWellFormed);
    const small = unions.filter(({ size }) => size > 0 && size <= MAX_SMALL_UNION_RANGES);
    this.#unions = [...small, ...unions.filter(({ size }) => size > MAX_SMALL_UNION_RANGES)];
    this.#unmergedCount = small.length;
  }

  /** Reports whether the user may access the key. */
  has(key: string): boolean {
    if (!this.#isWellFormed) return this.#asTree().has(key);
    if (this.#unmergedCount > 1) this.#mergeGroup();
    for (const union of this.#unions)
      if (union.endOfRangeContaining(key) !== undefined) return true;
    return false;
  }

  /** Reports whether the user may access all keys in [from, to). */
  covers(from: string, to: string): boolean {
    const isWellFormedRange = from !== "" && (to === "" || from < to);
    if (!isWellFormedRange || !this.#isWellFormed) return this.#asTree().covers(from, to);
    if (this.#unmergedCount > 1) this.#mergeGroup();
    let at = from;
    for (;;) {
      let reached = at;
      for (const union of this.#unions) {
        const end = union.endOfRangeContaining(reached);
        if (end === "") return true;
        if (end !== undefined) reached = end;
      }
      if (to !== "" && reached >= to) return true;
      if (reached === at) return false;
      at = reached;
    }
  }

  #mergeGroup(): void {
    const unions = this.#unions;
    let count = 0;
    for (let budget = MAX_MERGED_RANGES; budget > 0 && count < this.#unmergedCount; count++)
      budget -= unions[count]!.size;
    this.#unions = [...unions.slice(count), RangeUnion.of(unions.slice(0, count))];
    this.#unmergedCount -= count;
  }

  #asTree(): PermissionTree {
    if (this.#tree !== undefined) return this.#tree;
    const tree = new PermissionTree();
    for (const { permissions } of this.#roles) {
      for (const permission of permissions) {
        if (allows(permission, this.#access)) tree.add(permission.key, endOf(permission));
      }
    }
    this.#tree = tree;
    return tree;
  }
}

// A union of ranges, stored as sorted ranges that neither overlap nor touch. Each range is
// [from, to) over latin1 strings, and an end of "" means unbounded.

class RangeUnion {
  /** False if an added range was empty or inverted, or started at the empty key. */
  isWellFormed = true;
  readonly #froms: string[] = [];
  readonly #tos: string[] = [];

  get size(): number {
    return this.#froms.length;
  }

  /** Merges several unions. */
  static of(unions: readonly RangeUnion[]): RangeUnion {
    const ranges = unions.flatMap((union) =>
      union.#froms.map((from, at) => ({ from, to: union.#tos[at]! })),
    );
    ranges.sort((a, b) => (a.from < b.from ? -1 : 1));
    const all = new RangeUnion();
    for (const { from, to } of ranges) all.add(from, to);
    return all;
  }

  /** Adds a range. Ranges must be added in ascending order of `from`. */
  add(from: string, to: string): void {
    if (from === "" || (to !== "" && from >= to)) {
      this.isWellFormed = false;
      return;
    }
    const tos = this.#tos;
    const last = tos.length - 1;
    const lastTo = tos[last];
    if (lastTo === undefined || (lastTo !== "" && lastTo < from)) {
      this.#froms.push(from);
      tos.push(to);
    } else if (lastTo !== "" && (to === "" || to > lastTo)) {
      tos[last] = to;
    }
  }

  /** Returns the end of the range that contains the key, or undefined if none does. */
  endOfRangeContaining(key: string): string | undefined {
    const froms = this.#froms;
    let low = 0;
    let high = froms.length;
    while (low < high) {
      const middle = (low + high) >>> 1;
      if (froms[middle]! <= key) low = middle + 1;
      else high = middle;
    }
    const to = this.#tos[low - 1];
    return to === undefined || to === "" || key < to ? to : undefined;
  }
}
