import assert from "node:assert/strict";
import { test } from "node:test";
import { type Attempt, Lockouts, MAX_CREDENTIALS } from "./lockouts.ts";

function attemptOf(proof: string, user = "app"): Attempt {
  const client = { user, certificateName: "", address: "10.0.0.21", agent: "" };
  return { credential: "password", proof, identify: () => client };
}

class Harness {
  nowMs = 0;
  readonly lockouts = new Lockouts({ monotonicMs: () => this.nowMs });

  /** Rejects a credential every 3 s, and returns the users that are then locked out. */
  reject(proof: string, count: number): string[] {
    for (let n = 0; n < count; n++) {
      this.nowMs += 3000;
      this.lockouts.onRejected(attemptOf(proof), "wrong password");
    }
    return this.lockouts.list().map(({ client }) => client!.user);
  }
}

test("only repeated rejections of a credential that used to work are a lockout", () => {
  const harness = new Harness();
  harness.lockouts.onAccepted(attemptOf("old"));
  assert.deepEqual(harness.reject("guess", 100), []);
  assert.deepEqual(harness.reject("old", 2), []);
  assert.deepEqual(harness.reject("old", 1), ["app"]);
});

test("a lockout ends when the client is accepted with any credential, or goes away", () => {
  const harness = new Harness();
  const { lockouts } = harness;
  lockouts.onAccepted(attemptOf("old"));
  harness.reject("old", 3);
  lockouts.onAccepted(attemptOf("other", "another user"));
  assert.equal(lockouts.list().length, 1);
  lockouts.onAccepted(attemptOf("new"));
  assert.deepEqual(lockouts.list(), []);
  // Another process on that host still has the old password.
  assert.deepEqual(harness.reject("old", 1), ["app"]);
  harness.nowMs += 151_000;
  assert.deepEqual(lockouts.list(), []);
});

test("the least recently accepted credential is forgotten", () => {
  const harness = new Harness();
  for (let n = 0; n <= MAX_CREDENTIALS; n++) harness.lockouts.onAccepted(attemptOf(`${n}`));
  assert.deepEqual([harness.reject("0", 3), harness.reject("1", 3)], [[], ["app"]]);
});
