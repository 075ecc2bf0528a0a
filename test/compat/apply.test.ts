// `etcdctl apply` against each release of etcd, and against clusters that mix releases.

import assert from "node:assert/strict";
import { join } from "node:path";
import { test } from "node:test";
import { etcdBinary } from "../../tools/stock.ts";
import { AccessCluster, CHEAP_BCRYPT } from "../support/access-cluster.ts";
import { MemberProcess } from "../support/member-process.ts";
import { freePorts } from "../support/ports.ts";
import { IS_FULL, variants } from "../support/scale.ts";
import { temporaryDirectory } from "../support/temporary-directory.ts";
import { type Flavor, withCluster } from "./cluster/mixed-cluster.ts";

const directory = temporaryDirectory("apply");
const USERS = "users:\n  root: { password-env: secret-root, roles: [root] }\n";
const ENABLED = `authentication: true\n${USERS}`;
const QUOTA = "quotas: [{ prefix: /a/, keys: 1 }]\n";

for (const release of variants(["3.7", "3.6", "3.5", "3.5.1", "3.4"] as const, 2)) {
  test(`apply works with etcd ${release}`, async (t) => {
    const [program, dataDir] = [etcdBinary(release), join(directory, release)];
    const member = await MemberProcess.start(program, dataDir, await freePorts(), [CHEAP_BCRYPT]);
    const cluster = new AccessCluster([member.endpoint]);
    t.after(() => Promise.all([cluster.client.close(), member.stop()]));

    assert.match((await cluster.apply(QUOTA)).err, /etcd, which runs on "m1", does not enforce/);
    assert.equal((await cluster.apply(ENABLED + QUOTA, ["--skip-quotas"])).code, 0);

    // A password that someone else has changed is noticed, and one that cannot be set is rejected.
    const file = `${ENABLED}  app: { password-env: secret-1 }\n  cert: { no-password: true }\n`;
    assert.equal((await cluster.apply(file)).code, 0);
    assert.equal((await cluster.apply(file)).logins, release === "3.4" ? 1 : 0);
    await cluster.client.auth.userChangePassword({ name: "app", password: "other" });
    assert.match((await cluster.apply(file)).out, /1 change\n {2}set the password of user "app"/);
    assert.equal(await cluster.canLogIn("app", "secret-1"), true);
    const asApp = await cluster.etcdctl(["--user=app:secret-1", "auth", "can", "app", "get", "k"]);
    // The other releases show only root whether authentication is enabled.
    if (release === "3.4" || release === "3.7")
      assert.match(asApp.out, /^no: app has no roles/, asApp.err);
    const impossible = await cluster.apply(`${ENABLED}  cert: { password-env: secret-1 }\n`);
    assert.match(impossible.err, /user "cert" was created without a password/);

    await cluster.checkRandomFiles({ hasQuotas: false, count: 8 });
  });
}

/** Calls `check` once for each member, with only that member in --endpoints. */
function throughEachMember(
  flavors: readonly Flavor[],
  check: (cluster: AccessCluster) => Promise<void>,
): Promise<void> {
  return withCluster(directory, flavors, [CHEAP_BCRYPT], async ({ endpoints }) => {
    for (const endpoint of endpoints) {
      const cluster = new AccessCluster([endpoint]);
      await check(cluster).finally(() => cluster.client.close());
    }
  });
}

for (const release of variants(["3.6", "3.5"] as const, 1)) {
  test(`apply does not enable authentication while Quorate is mixed with etcd ${release}`, () =>
    throughEachMember([release, "ours"], async (cluster) => {
      const { code, err, writes } = await cluster.apply(ENABLED + QUOTA);
      assert.deepEqual([code, writes], [1, 0]);
      assert.match(err, /could make the members diverge/);
      assert.match(err, /does not enforce them/);
      assert.equal((await cluster.apply(USERS)).code, 0);
    }));
}

test(
  "apply crashes no member and sets no password while etcd 3.4 is mixed with a later release",
  { skip: !IS_FULL },
  () =>
    throughEachMember(["3.4", "3.5"], async (cluster) => {
      assert.match((await cluster.apply(USERS)).err, /cannot store the passwords/);
      assert.match((await cluster.etcdctl(["auth", "can", "a", "put", "k"])).out, /not enabled/);
      assert.equal((await cluster.apply("roles: { app: [] }")).code, 0);
    }),
);

test("apply works in a cluster of Quorate and etcd 3.7", () =>
  withCluster(directory, ["ours", "3.7", "ours"], [CHEAP_BCRYPT], async (members) => {
    const cluster = new AccessCluster(members.endpoints);
    try {
      await cluster.checkRandomFiles({ hasQuotas: false, count: 8 });
      assert.equal((await cluster.apply("authentication: false")).code, 0);
      await members.assertEqual();
    } finally {
      cluster.client.close();
    }
  }));
