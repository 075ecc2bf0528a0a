import assert from "node:assert/strict";
import { test } from "node:test";
import { SimHasher } from "../../../test/simulation/sim-hasher.ts";
import { TestCluster } from "../../../test/simulation/test-cluster.ts";
import { SEED } from "../../../test/support/seed.ts";
import {
  type AuthUserAddRequestInit,
  encodeAuthUserAddRequest,
} from "../../wire/generated/messages/rpc-auth.ts";
import { RequestField } from "../../wire/internal-raft-request.ts";
import { DEFAULT_AUTH } from "../options.ts";

const withPassword = (rootPassword: string) => ({ auth: { ...DEFAULT_AUTH, rootPassword } });

/** Asserts that every member requires authentication, and accepts `password` for root. */
function assertRootPassword(cluster: TestCluster, password: string): void {
  assert.ok(cluster.awaitReady() && cluster.awaitApplied());
  for (const { state, clock } of cluster.running) {
    assert.ok(state.authStore.isEnabled && state.authStore.isRoot("root"));
    const hash = Buffer.from(state.authStore.user("root")!.password).toString();
    let isMatch: boolean | Error | undefined;
    new SimHasher(clock).matches(password, hash, (result) => {
      isMatch = result;
    });
    assert.ok(cluster.until(() => isMatch !== undefined));
    assert.equal(isMatch, true);
  }
}

test("no member of a new cluster is ready before authentication is enabled", () => {
  const cluster = new TestCluster({ seed: SEED, size: 3, options: withPassword("secret") });
  cluster.startAll();
  const isOpen = (): boolean =>
    cluster.running.some((member) => cluster.isReady(member) && !member.auth.isEnabled);
  cluster.until(() => isOpen() || cluster.running.every((member) => cluster.isReady(member)));
  assert.ok(!isOpen());
  assertRootPassword(cluster, "secret");
});

test("members that crash after creating the root user finish the job when they restart", () => {
  const cluster = new TestCluster({ seed: SEED, size: 3, options: withPassword("secret") });
  cluster.startAll();
  assert.ok(cluster.until(() => cluster.leader?.state.authStore.user("root") !== undefined));
  for (const at of [1, 2, 3]) cluster.crash(at);
  cluster.startAll();
  assertRootPassword(cluster, "secret");
});

test("the password is not applied again once authentication is enabled", () => {
  const cluster = TestCluster.started({ seed: SEED, size: 3, options: withPassword("first") });
  cluster.crash(1);
  cluster.start(1, withPassword("second"));
  assertRootPassword(cluster, "first");
});

test("an existing root user gets the password, even one that was created without any", () => {
  const users: AuthUserAddRequestInit[] = [
    { name: "root", hashedPassword: btoa("another hash") },
    { name: "root", options: { noPassword: true } },
  ];
  for (const user of users) {
    const cluster = TestCluster.started({ seed: SEED, size: 1 });
    const { admission, state } = cluster.member(1);
    const waiter = { settle() {}, fail() {} };
    admission.chain.writeInternal(RequestField.AuthUserAdd, encodeAuthUserAddRequest(user), waiter);
    assert.ok(cluster.until(() => state.authStore.user("root") !== undefined));
    cluster.crash(1);
    cluster.start(1, withPassword("secret"));
    assertRootPassword(cluster, "secret");
  }
});
