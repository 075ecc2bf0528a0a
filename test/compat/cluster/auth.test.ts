// Tests authentication in mixed Quorate and etcd clusters. Each member leads once. Meanwhile, the
// test changes users and sends their requests to random members, with tokens that are valid on all
// members. Although some requests are rejected, all members must end up with the same keys and with
// byte-identical users, roles and auth revision. The auth state must also survive a switch of
// binaries.

import { strict as assert } from "node:assert";
import { join } from "node:path";
import { test } from "node:test";
import fc from "fast-check";
import { Client } from "../../../src/client/rpc/client.ts";
import { NodeDisk } from "../../../src/io/node-disk.ts";
import { forEachEntry } from "../../../src/storage/overlay.ts";
import { Bucket } from "../../../src/storage/schema.ts";
import { Errors } from "../../../src/wire/errors.ts";
import { stockBinaries } from "../../../tools/stock.ts";
import { MemberProcess, OUR_ETCD } from "../../support/member-process.ts";
import { freePorts } from "../../support/ports.ts";
import type { ClusterMember, ProcessCluster } from "../../support/process-cluster.ts";
import { openStore } from "../../support/run-storage.ts";
import { scaled, variants } from "../../support/scale.ts";
import { temporaryDirectory } from "../../support/temporary-directory.ts";
import { atIntervals, until } from "../../support/until.ts";
import { authCalls, USERS } from "../differential/auth-requests.ts";
import { wellFormed } from "../differential/requests.ts";
import { describeCall, hex } from "../differential/responses.ts";
import { type Flavor, withCluster } from "./mixed-cluster.ts";

const CALLS = scaled(300, 1500);
const PASSWORD = "secret";
const FLAGS = ["--bcrypt-cost", "4"];
const root = temporaryDirectory("accounts");

const steps = fc.record({
  user: fc.constantFrom("root", "root", ...USERS),
  call: fc.oneof(authCalls, wellFormed),
  index: fc.nat(2),
});

/** One client per user and member. All of a user's clients share a token issued by one member. */
class Users {
  readonly #clients: Client[] = [];
  readonly #byUser = new Map<string, Client[]>();

  async logIn(members: readonly ClusterMember[]): Promise<void> {
    for (const [index, name] of USERS.entries()) {
      const issuer = members[index % members.length]!;
      const { token } = await issuer.client.auth.authenticate({ name, password: PASSWORD });
      const clients = members.map(({ endpoint }) => new Client({ endpoints: [endpoint], token }));
      this.#byUser.set(name, clients);
      this.#clients.push(...clients);
      // Use the token immediately, even on members that have not applied the login yet.
      await Promise.all(clients.map((client, index) => useToken(client, members[index]!)));
    }
  }

  of(user: string, index = 0): Client {
    return this.#byUser.get(user)![index]!;
  }

  close(): void {
    for (const client of this.#clients) client.close();
  }
}

/**
 * Sends requests until the member accepts the client's token. Quorate must accept it immediately,
 * because Quorate waits until it has applied the login. etcd waits only for the entry before the
 * login, so it might briefly reject the token.
 */
async function useToken(client: Client, { config }: ClusterMember): Promise<void> {
  const isAccepted = async (): Promise<boolean> => {
    try {
      await client.cluster.memberList({});
      return true;
    } catch (error) {
      if (
        config.program === OUR_ETCD ||
        (error as Error).message !== Errors.InvalidAuthToken.message
      ) {
        throw error;
      }
      return false;
    }
  };
  await until(isAccepted, { ...atIntervals, what: "a member to accept the token" });
}

async function addUsers({ auth }: Client): Promise<void> {
  for (const name of USERS) await auth.userAdd({ name, password: PASSWORD });
  await auth.userGrantRole({ user: "root", role: "root" });
}

/** Returns everything that the database stores about users and roles. */
function authBucketsIn(dataDir: string): string[] {
  const path = join(dataDir, "member", "snap", "db");
  const store = openStore({ disk: new NodeDisk(), path });
  const lines: string[] = [];
  for (const name of [Bucket.auth, Bucket.authUsers, Bucket.authRoles]) {
    forEachEntry(store.db.view, [], name, (key, value) => {
      lines.push(`${name} ${hex(key)} ${hex(value)}`);
    });
  }
  store.closeWhenUnused();
  return lines;
}

async function runAuthWorkload(cluster: ProcessCluster): Promise<void> {
  for (const [seed, member] of cluster.members.entries()) {
    await cluster.makeLeader(member);
    await member.client.auth.authEnable();
    const users = new Users();
    try {
      await users.logIn(cluster.members);
      for (const { user, call, index } of fc.sample(steps, {
        seed: seed + 1,
        numRuns: CALLS,
      })) {
        await describeCall(users.of(user, index).engine, call);
      }
      await users.of("root").auth.authDisable();
    } finally {
      users.close();
    }
    await cluster.assertEqual();
  }
}

const compositions: readonly (readonly Flavor[])[] = [
  ["ours", "3.7", "ours"],
  ["ours", "3.7", "3.7"],
  ["ours", "ours", "ours"],
];

for (const flavors of variants(compositions, 1)) {
  test(`${flavors.join(", ")}: all members have the same users and permissions`, {
    timeout: 600_000,
  }, async () => {
    const directories: string[] = [];
    await withCluster(root, flavors, FLAGS, async (cluster) => {
      await addUsers(cluster.members[0]!.client);
      await runAuthWorkload(cluster);
      for (const member of cluster.members) {
        await member.stop("SIGTERM");
        directories.push(member.config.dataDir);
      }
    });
    const [first, ...others] = directories.map(authBucketsIn);
    assert.ok(first!.some((line) => line.startsWith("authRoles")));
    for (const other of others) assert.deepEqual(other, first);
  });
}

test("a data directory with authentication enabled works with both Quorate and etcd", {
  timeout: 600_000,
}, async () => {
  const dataDir = join(root, "moves");
  const ports = await freePorts();
  const { etcd } = stockBinaries("3.7");
  let isNew = true;
  for (const program of [OUR_ETCD, etcd!, OUR_ETCD]) {
    const member = await MemberProcess.start(program, dataDir, ports, FLAGS);
    if (isNew) {
      await addUsers(member.client);
      await member.client.auth.authEnable();
      isNew = false;
    }
    const key = Buffer.from("k");
    await assert.rejects(member.client.kv.put({ key }), { message: /user name is empty/ });
    for (const username of ["ann", "root"]) {
      const client = new Client({ endpoints: [member.endpoint], username, password: PASSWORD });
      const put = client.kv.put({ key });
      await (username === "root" ? put : assert.rejects(put, { message: /permission denied/ }));
      client.close();
    }
    await member.stop();
  }
});
