import assert from "node:assert/strict";
import { test } from "node:test";
import { AuthFixture } from "../../../test/model/auth-fixture.ts";
import { SimHasher } from "../../../test/simulation/sim-hasher.ts";
import { SimRandom } from "../../../test/simulation/sim-random.ts";
import { ManualClock } from "../../../test/support/manual-clock.ts";
import { noPasswordUser } from "../../state/auth/auth-store.ts";
import { Errors } from "../../wire/errors.ts";
import {
  encodeAuthUserAddRequest,
  encodeAuthUserChangePasswordRequest,
} from "../../wire/generated/messages/rpc-auth.ts";
import { RequestField } from "../../wire/internal-raft-request.ts";
import { RpcError } from "../../wire/status.ts";
import { Passwords } from "./passwords.ts";

class Bench {
  readonly clock: ManualClock = new ManualClock();
  readonly hasher: SimHasher = new SimHasher(this.clock);
  readonly state: AuthFixture = new AuthFixture();
  readonly passwords: Passwords;
  readonly responses: string[] = [];

  constructor() {
    const { authStore } = this.state.state;
    const random = new SimRandom(1);
    this.passwords = new Passwords({ accounts: authStore, random, hasher: this.hasher, cost: 10 });
  }

  /** Runs the hasher until every request has its response. */
  run(): void {
    this.clock.pass(100_000);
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

test("a correct password is compared once, a wrong one each time", () => {
  const bench = new Bench();
  bench.add("ann", "secret");
  for (const password of ["secret", "secret", "wrong", "wrong", "secret"]) {
    bench.check("ann", password);
    bench.run();
  }
  assert.deepEqual(bench.responses, ["ann yes", "ann yes", "ann no", "ann no", "ann yes"]);
  assert.equal(bench.hasher.comparisons, 3);
});

test("identical checks at the same time share one comparison", () => {
  const bench = new Bench();
  bench.add("ann", "secret");
  for (let i = 0; i < 500; i++) bench.check("ann", "secret");
  bench.run();
  assert.equal(bench.hasher.comparisons, 1);
  assert.equal(bench.responses.filter((response) => response === "ann yes").length, 500);
});

test("the number of logins that share one comparison is limited", () => {
  const bench = new Bench();
  bench.add("ann", "secret");
  for (let i = 0; i < 5000; i++) bench.check("ann", "wrong");
  bench.run();
  assert.equal(bench.hasher.comparisons, 10);
  assert.equal(bench.responses.length, 5000);
});

test("a cached password is invalidated when it changes", () => {
  const bench = new Bench();
  bench.add("ann", "old");
  bench.check("ann", "old");
  bench.run();
  bench.passwords.hash("new", "host", (hash) => {
    const request = encodeAuthUserChangePasswordRequest({
      name: "ann",
      hashedPassword: String(hash),
    });
    bench.state.apply(RequestField.AuthUserChangePassword, request);
  });
  bench.run();
  bench.check("ann", "old");
  bench.check("ann", "new");
  bench.run();
  assert.deepEqual(bench.responses, ["ann yes", "ann no", "ann yes"]);
});

test("an unknown user takes as long as a wrong password", () => {
  const bench = new Bench();
  bench.add("ann", "secret");
  const took = ["ann", "unknown"].map((name) => {
    const beganMs = bench.clock.monotonicMs();
    let endedMs = 0;
    bench.passwords.check(name, "guess", "host", (error) => {
      assert.equal(error, Errors.AuthFailed);
      endedMs = bench.clock.monotonicMs();
    });
    bench.run();
    return endedMs - beganMs;
  });
  assert.ok(took[0]! > 0);
  assert.equal(took[0], took[1]);
});

test("a host that guesses passwords only delays itself, and its queue is bounded", () => {
  const bench = new Bench();
  bench.add("ann", "secret");
  for (let i = 0; i < 1000; i++) bench.check(`guess ${i}`, "x", "bad host");
  const refused = bench.responses.length;
  assert.ok(refused > 850 && bench.responses.every((response) => response.includes("too many")));
  bench.check("ann", "secret", "good host");
  bench.run();
  // One comparison was already running, and the other host was next in the round-robin.
  assert.ok(bench.responses.slice(refused, refused + 4).includes("ann yes"));
});

test("several hosts that guess passwords do not lock out others", () => {
  const bench = new Bench();
  bench.add("ann", "secret");
  for (let i = 0; i < 1000; i++) bench.check(`guess ${i}`, "x", `bad host ${i % 5}`);
  bench.check("ann", "secret", "good host");
  bench.run();
  assert.ok(bench.responses.includes("ann yes"));
});

test("users without a password and passwords that are too long get etcd's errors", () => {
  const bench = new Bench();
  const options = { noPassword: true };
  bench.state.apply(RequestField.AuthUserAdd, encodeAuthUserAddRequest({ name: "cn", options }));
  bench.check("cn", "x");
  assert.deepEqual(bench.responses, [`cn ${noPasswordUser.message}`]);
  let result: string | RpcError = "";
  bench.passwords.hash("é".repeat(37), "host", (hash) => {
    result = hash;
  });
  assert.match((result as unknown as RpcError).message, /password length exceeds 72 bytes/);
});

test("an unknown user fails even if the password matches the dummy hash", () => {
  const { hasher, passwords } = new Bench();
  hasher.matches = (_password, _hash, done) => done(true);
  const results: unknown[] = [];
  passwords.check("nobody", "guess", "host", (error) => results.push(error));
  assert.deepEqual(results, [Errors.AuthFailed]);
});
