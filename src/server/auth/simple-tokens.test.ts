import assert from "node:assert/strict";
import { test } from "node:test";
import { SimpleTokens } from "./simple-tokens.ts";

test("a token expires one TTL after its last use", () => {
  const tokens = new SimpleTokens(1000);
  tokens.add("a.1", "ann", 0);
  assert.deepEqual(tokens.find("a.1", /* authRevision */ 5, /* nowMs */ 900), {
    username: "ann",
    authRevision: 5,
  });
  assert.equal(tokens.find("a.1", 6, 1800)!.authRevision, 6);
  assert.equal(tokens.find("a.1", 6, 2800), undefined);
  assert.equal(tokens.find("a.2", 6, 0), undefined);
});

test("a password change revokes the user's tokens, but not later ones", () => {
  const tokens = new SimpleTokens(1000);
  tokens.add("a.1", "ann", 0);
  tokens.add("b.2", "bo", 0);
  assert.ok(tokens.find("a.1", 1, 0));
  tokens.revokeUserTokens("ann");
  tokens.add("a.3", "ann", 0);
  assert.equal(tokens.find("a.1", 1, 0), undefined);
  assert.ok(tokens.find("a.3", 1, 0));
  assert.ok(tokens.find("b.2", 1, 0));
  tokens.clear();
  assert.equal(tokens.find("b.2", 1, 0), undefined);
});

test("logins remove expired tokens and keep those in use", () => {
  const tokens = new SimpleTokens(1000);
  for (let n = 0; n < 100; n++) tokens.add(`old.${n}`, "ann", n);
  tokens.find("old.3", 1, 900);
  for (let n = 0; n < 20; n++) tokens.add(`new.${n}`, "ann", 1500);
  assert.equal(tokens.count, 21);
  assert.ok(tokens.find("old.3", 1, 1600));
});

test("repeated logins evict only the same user's tokens, in LRU order", () => {
  const tokens = new SimpleTokens(1000, /* maxCount */ 1000);
  tokens.add("b.0", "bo", 0);
  for (let n = 0; n < 5000; n++) {
    tokens.add(`a.${n}`, "ann", 0);
    assert.ok(tokens.find("a.0", 1, 0));
  }
  assert.equal(tokens.find("a.4000", 1, 0), undefined);
  // Other users can still log in, several times each.
  for (let user = 0; user < 30; user++) {
    for (let n = 0; n < 100; n++) tokens.add(`${user}.${n}`, `user ${user}`, 0);
  }
  for (const text of ["b.0", "a.0", "a.4999", "0.0", "29.0"]) {
    assert.ok(tokens.find(text, 1, 0), text);
  }
  assert.ok(tokens.count <= 1000 + 30 * 100);
});

test("an evicted token is not served from the cache of the last lookup", () => {
  const tokens = new SimpleTokens(1000, /* maxCount */ 1);
  tokens.add("a.0", "ann", 0);
  assert.ok(tokens.find("a.0", 1, 0));
  for (let n = 1; n <= 100; n++) tokens.add(`a.${n}`, "ann", 0);
  assert.equal(tokens.find("a.0", 1, 0), undefined);
});
