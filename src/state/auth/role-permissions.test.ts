import assert from "node:assert/strict";
import { test } from "node:test";
import fc from "fast-check";
import { assertWithSmallLimits } from "../../../test/support/property.ts";
import { encodeRole, type Permission, PermissionType } from "../../wire/generated/messages/auth.ts";
import { goSort } from "./go-sort.ts";
import { PermissionTree } from "./permission-tree.ts";
import {
  allows,
  decodeRole,
  endOf,
  GrantedKeys,
  keyRangeOf,
  Role,
  type RolePermission,
} from "./role-permissions.ts";

const { READ, WRITE, READWRITE } = PermissionType;
const NO_BYTES = new Uint8Array(0);

function roleWith(permissions: readonly Permission[]): Role {
  return permissions.reduce((role, item) => role.withPermission(item), new Role(NO_BYTES, []));
}

/** Returns the tree of all permissions, as a Go member builds it. */
function treeOf(roles: readonly Role[], access: "read" | "write"): PermissionTree {
  const tree = new PermissionTree();
  for (const { permissions } of roles) {
    for (const item of permissions) if (allows(item, access)) tree.add(item.key, endOf(item));
  }
  return tree;
}

const key = fc.string({ unit: fc.constantFrom("a", "b", "c"), minLength: 1, maxLength: 3 });
const keyBytes = key.map((text) => new Uint8Array(Buffer.from(text)));
const permission = fc.record({
  permType: fc.constantFrom(READ, WRITE, READWRITE),
  key: keyBytes,
  // Some ranges are inverted, which old etcd versions allowed.
  rangeEnd: fc.oneof(keyBytes, fc.constant(NO_BYTES), fc.constant(new Uint8Array(1))),
});
const wellFormed = permission.filter(({ key, rangeEnd }) => {
  return rangeEnd.length === 0 || rangeEnd[0] === 0 || Buffer.compare(key, rangeEnd) < 0;
});
const range = fc.tuple(key, fc.oneof(key, fc.constant("")));

for (const [kind, granted] of Object.entries({ wellFormed, any: permission })) {
  test(`GrantedKeys agrees with etcd's interval tree for ${kind} permissions`, () => {
    const roles = fc.array(fc.array(granted, { maxLength: 8 }), { maxLength: 4 });
    const property = fc.property(roles, fc.array(range), (permissions, ranges) => {
      const all = permissions.map(roleWith);
      for (const access of ["read", "write"] as const) {
        const keys = new GrantedKeys(all, access);
        const tree = treeOf(all, access);
        for (const [from, to] of ranges) {
          assert.equal(keys.has(from), tree.has(from), from);
          assert.equal(keys.covers(from, to), tree.covers(from, to), `${from} to ${to}`);
        }
      }
    });
    assertWithSmallLimits(property, { numRuns: 500 });
  });
}

test("thousands of interleaved ranges from two roles jointly cover a range", () => {
  const everyOtherRange = (begin: number): Role => {
    const permissions = Array.from({ length: 1500 }, (_, at): RolePermission => {
      const [key = "", rangeEnd = ""] = [begin + 2 * at, begin + 2 * at + 1].map((n) =>
        String(n).padStart(6, "0"),
      );
      return { permType: READ, key, rangeEnd, message: NO_BYTES };
    });
    return new Role(NO_BYTES, permissions);
  };
  const keys = new GrantedKeys([everyOtherRange(0), everyOtherRange(1)], "read");
  assert.ok(keys.covers("000000", "003000"));
  assert.ok(!keys.covers("000000", "003002"));
  assert.ok(!keys.covers("000000", ""));
  assert.ok(!new GrantedKeys([everyOtherRange(0)], "read").covers("000000", "000002"));
});

test("grants and revocations give the record that sorting and encoding the whole role would", () => {
  const name = Uint8Array.of(114);
  const change = fc.record({ permission, isGrant: fc.nat(5).map((number) => number > 0) });
  let longest = 0;
  const property = fc.property(fc.array(change, { minLength: 120, maxLength: 150 }), (changes) => {
    let role = new Role(name, []);
    let expected: (Permission & ReturnType<typeof rangeOf>)[] = [];
    for (const { permission, isGrant } of changes) {
      const item = { ...permission, ...rangeOf(permission) };
      const isSame = ({ from, to }: ReturnType<typeof rangeOf>): boolean =>
        from === item.from && to === item.to;
      if (isGrant) {
        role = role.withPermission(permission);
        const first = expected.findIndex(({ from }) => from >= item.from);
        if (first >= 0 && isSame(expected[first]!)) expected[first] = item;
        else goSort((expected = [...expected, item]), (a, b) => a.from < b.from);
      } else {
        const changed = role.withoutPermission(keyRangeOf(permission));
        assert.equal(changed !== undefined, expected.some(isSame));
        role = changed ?? role;
        expected = expected.filter((other) => !isSame(other));
      }
      const record = encodeRole({ name, keyPermission: expected });
      const written = new Uint8Array(role.length);
      role.writeTo(written, 0);
      assert.equal(Buffer.compare(written, record), 0);
      assert.equal(role.checksum, decodeRole(record).checksum);
      longest = Math.max(longest, expected.length);
    }
  });
  fc.assert(property, { numRuns: 20 });
  assert.ok(longest > 80, `only ${longest} permissions`);
});

function rangeOf(item: Permission): { from: string; to: string } {
  const { key, rangeEnd } = keyRangeOf(item);
  return { from: key, to: rangeEnd };
}

test("a check does not search each of a user's 10,000 roles", (t) => {
  const keyAt = (at: number): string => String(at).padStart(6, "0");
  const roles = Array.from({ length: 10_000 }, (_, at) => {
    return new Role(NO_BYTES, [
      { permType: READ, key: keyAt(at), rangeEnd: "", message: NO_BYTES },
    ]);
  });
  const keys = new GrantedKeys(roles, "read");
  for (let at = 0; at < roles.length; at += 1111) assert.ok(keys.has(keyAt(at)));
  const union = roles[0]!.keysFor("read");
  const search = t.mock.method(
    Object.getPrototypeOf(union) as typeof union,
    "endOfRangeContaining",
  );
  assert.ok(!keys.has("other"));
  assert.ok(search.mock.callCount() <= 3, `${search.mock.callCount()} searches`);
});
