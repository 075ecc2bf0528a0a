import assert from "node:assert/strict";
import { test } from "node:test";
import { AuthFixture } from "../../../test/model/auth-fixture.ts";
import { SimHasher } from "../../../test/simulation/sim-hasher.ts";
import { SimRandom } from "../../../test/simulation/sim-random.ts";
import { ManualClock } from "../../../test/support/manual-clock.ts";
import { NO_PASSWORD_USER_ERROR } from "../../state/auth/auth-store.ts";
import { Errors } from "../../wire/errors.ts";
import {
  encodeAuthUserAddRequest,
  encodeAuthUserChangePasswordRequest,
} from "../../wire/generated/messages/rpc-auth.ts";
import { RequestField } from "../../wire/internal-raft-request.ts";
import { RpcError } from "../../wire/status.ts";
import { Passwords } from "./passwords.ts";

class Fixture {
  readonly clock: ManualClock = new ManualClock();
  readonly hasher: SimHasher = new SimHasher(this.clock);
  readonly state: AuthFixture = new AuthFixture();
  readonly passwords: Passwords;
  readonly responses: string[] = [];

  constructor() {
    const { authStore } = this.state.state;
    const random = new SimRandom(1);
    this.passwords = new Passwords({ authStore, random, hasher: this.hasher, cost: 10 });
  }

  /** Runs the hasher until every request has its response. */
  run(): void {
    this.clock.advance(100_000);
  }

  add(name: string, password: string): void {
    this.passwords.hash(password, "host", (hashedPassword) => {
      assert.ok(!(hashedPassword instanceof RpcError));
      const request = encodeAuthUserAddRequest({ name, hashedPassword });
      this.state.apply(RequestField.AuthUserAdd, request);
    });
    this.run();
  }

  check(name: string, password: string, host = "host"): void {
    this.passwords.check(name, password, host, (error) => {
      this.responses.push(
        `${name} ${error === null ? "yes" : error === Errors.AuthFailed ? "no" : error.message}`,
      );
    });
  }
}

test("a correct password is cached, but a wrong one is compared with the hash each time", () => {
  const fixture = new Fixture();
  fixture.add("ann", "secret");
  for (const password of ["secret", "secret", "wrong", "wrong", "secret"]) {
    fixture.check("ann", password);
    fixture.run();
  }
  assert.deepEqual(fixture.responses, ["ann yes", "ann yes", "ann no", "ann no", "ann yes"]);
  assert.equal(fixture.hasher.comparisons, 3);
});

test("identical checks at the same time share one comparison", () => {
  const fixture = new Fixture();
  fixture.add("ann", "secret");
  for (let i = 0; i < 500; i++) fixture.check("ann", "secret");
  fixture.run();
  assert.equal(fixture.hasher.comparisons, 1);
  assert.equal(fixture.responses.filter((response) => response === "ann yes").length, 500);
});

test("the number of logins that share one comparison is limited", () => {
  const fixture = new Fixture();
  fixture.add("ann", "secret");
  for (let i = 0; i < 5000; i++) fixture.check("ann", "wrong");
  fixture.run();
  assert.equal(fixture.hasher.comparisons, 10);
  assert.equal(fixture.responses.length, 5000);
});

test("a cached password is invalidated when it changes", () => {
  const fixture = new Fixture();
  fixture.add("ann", "old");
  fixture.check("ann", "old");
  fixture.run();
  fixture.passwords.hash("new", "host", (hash) => {
    const request = encodeAuthUserChangePasswordRequest({
      name: "ann",
      hashedPassword: String(hash),
    });
    fixture.state.apply(RequestField.AuthUserChangePassword, request);
  });
  fixture.run();
  fixture.check("ann", "old");
  fixture.check("ann", "new");
  fixture.run();
  assert.deepEqual(fixture.responses, ["ann yes", "ann no", "ann yes"]);
});

test("an unknown user takes as long as a wrong password", () => {
  const fixture = new Fixture();
  fixture.add("ann", "secret");
  const durationsMs = ["ann", "unknown"].map((name) => {
    const beganMs = fixture.clock.monotonicMs();
    let endedMs = 0;
    fixture.passwords.check(name, "guess", "host", (error) => {
      assert.equal(error, Errors.AuthFailed);
      endedMs = fixture.clock.monotonicMs();
    });
    fixture.run();
    return endedMs - beganMs;
  });
  assert.ok(durationsMs[0]! > 0);
  assert.equal(durationsMs[0], durationsMs[1]);
});

test("a host that guesses passwords only delays itself, and its queue is bounded", () => {
  const fixture = new Fixture();
  fixture.add("ann", "secret");
  for (let i = 0; i < 1900; i++) fixture.check(`guess ${i}`, "x", "bad host");
  const rejected = fixture.responses.length;
  assert.ok(rejected > 850 && fixture.responses.every((response) => response.includes("too many")));
  fixture.check("ann", "secret", "good host");
  fixture.run();
  // One comparison was already running, and the other host was next in the round-robin.
  assert.ok(fixture.responses.slice(rejected, rejected + 4).includes("ann yes"));
});

test("several hosts that guess passwords do not lock out others", () => {
  const fixture = new Fixture();
  fixture.add("ann", "secret");
  for (let i = 0; i < 1900; i++) fixture.check(`guess ${i}`, "x", `bad host ${i % 5}`);
  fixture.check("ann", "secret", "good host");
  fixture.run();
  assert.ok(fixture.responses.includes("ann yes"));
});

test("users without a password and passwords that are too long get etcd's errors", () => {
  const fixture = new Fixture();
  const options = { noPassword: true };
  fixture.state.apply(RequestField.AuthUserAdd, encodeAuthUserAddRequest({ name: "cn", options }));
  fixture.check("cn", "x");
  assert.deepEqual(fixture.responses, [`cn ${NO_PASSWORD_USER_ERROR.message}`]);
  let result: string | RpcError = "";
  fixture.passwords.hash("é".repeat(37), "host", (hash) => {
    result = hash;
  });
  assert.match((result as unknown as RpcError).message, /password length exceeds 72 bytes/);
});

test("an unknown user fails even if the password matches the dummy hash", () => {
  const { hasher, passwords } = new Fixture();
  hasher.matches = (_password, _hash, done) => done(true);
  const results: unknown[] = [];
  passwords.check("nobody", "guess", "host", (error) => results.push(error));
  assert.deepEqual(results, [Errors.AuthFailed]);
});
