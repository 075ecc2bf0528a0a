import assert from "node:assert/strict";
import { test } from "node:test";
import fc from "fast-check";
import { bytesOf } from "../../base/byte-text.ts";
import { crc32c } from "../../base/crc32c.ts";
import { encodeUser } from "../../wire/generated/messages/auth.ts";
import { User } from "./user.ts";

test("a changed user has the record and the checksum of one that is encoded anew", () => {
  const fields = fc.record({
    name: fc.constantFrom("a", "n".repeat(200)).map(bytesOf),
    password: fc.constantFrom("", "hash", "h".repeat(200)).map(bytesOf),
    options: fc.constantFrom(undefined, { noPassword: false }, { noPassword: true }),
  });
  // The last three are in a different order as UTF-16. One stands for the invalid byte 0x80.
  const role = fc.constantFrom("a", "ab", "b", "r".repeat(200), "\udc80", "\uffff", "😀");
  const property = fc.property(fields, fc.array(role, { size: "medium" }), (stored, toggled) => {
    let user = User.of({ ...stored, roles: [] });
    const held = new Set<string>();
    for (const name of toggled) {
      user = held.has(name) ? user.withoutRole(name) : user.withRole(name);
      if (!held.delete(name)) held.add(name);
      const roles = [...held].map(bytesOf).sort(Buffer.compare);
      assert.deepEqual(user.record, encodeUser({ ...stored, roles }));
      assert.deepEqual(user.roles.map(bytesOf), roles);
      assert.equal(user.checksum, crc32c(encodeUser({ name: stored.name, roles })));
    }
    assert.deepEqual([user.name, user.password], [stored.name, stored.password]);
    const password = bytesOf("new");
    assert.deepEqual(user.withPassword(password).password, password);
    assert.equal(user.withPassword(password).checksum, user.checksum);
  });
  fc.assert(property, { numRuns: 100 });
});
