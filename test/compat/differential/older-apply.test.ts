// Finds the requests that an older etcd applies differently. Random requests from several users go
// through both members of a mixed cluster, whose states must be equal after each of them. The
// exceptions below are listed in docs/guides/migration.md.

// @nightly because it needs several releases of etcd.

import assert from "node:assert/strict";
import { test } from "node:test";
import fc from "fast-check";
import { Client } from "../../../src/client/rpc/client.ts";
import { decodeTxnRequest, type TxnRequest } from "../../../src/wire/generated/messages/rpc-txn.ts";
import { variants } from "../../support/scale.ts";
import { SEED } from "../../support/seed.ts";
import { temporaryDirectory } from "../../support/temporary-directory.ts";
import { ETCD_35, withCluster } from "../cluster/mixed-cluster.ts";
import { authCalls, USERS } from "./auth-requests.ts";
import { type Call, hasReversedRange, wellFormed } from "./requests.ts";
import { describeCall, hex } from "./responses.ts";

const CALLS = 1500;
const CALL = { timeoutMs: 15_000 };
const FLAGS = ["--bcrypt-cost=4", "--unsafe-no-fsync"];
const root = temporaryDirectory("older-apply");

const steps = fc.oneof(
  { weight: 1, arbitrary: fc.tuple(fc.constant("root"), authCalls) },
  { weight: 3, arbitrary: fc.tuple(fc.constantFrom(...USERS), wellFormed) },
);

/** If such a read fails, only the etcd member that received it skips the writes (etcd #18667). */
function readsAtRevision({ success, failure }: TxnRequest): boolean {
  return [...success, ...failure].some(({ requestRange }) => Boolean(requestRange?.revision));
}

/** Quorate rejects these before it proposes them, but an older etcd proposes and executes them. */
function isUncheckedByEtcd({ path }: Call, ourResponse: string): boolean {
  if (path.endsWith("/Txn")) return ourResponse.includes("permission denied");
  return path.endsWith("/RoleGrantPermission") && ourResponse.includes("invalid auth management");
}

async function stateOf({ kv, auth, lease }: Client): Promise<unknown> {
  const { header, kvs } = await kv.range({ key: Buffer.of(0), rangeEnd: Buffer.of(0) }, CALL);
  const { authRevision } = await auth.authStatus(CALL);
  const leases = (await lease.leaseLeases(CALL)).leases.map(({ id }) => id).sort();
  return { revision: header!.revision, kvs, authRevision, leases };
}

for (const version of variants([...ETCD_35, "3.6.0"] as const, 1)) {
  test(`etcd ${version} and Quorate apply requests alike`, {
    timeout: 600_000,
  }, async (context) => {
    await withCluster(root, ["ours", version], FLAGS, async ({ members }) => {
      const { auth } = members[0]!.client;
      for (const name of USERS) await auth.userAdd({ name, password: name });
      await auth.userGrantRole({ user: "root", role: "root" });
      await auth.authEnable();
      const connect = (username: string): Client[] =>
        members.map(({ endpoint }) => {
          const client = new Client({ endpoints: [endpoint], username, password: username });
          context.after(() => client.close());
          return client;
        });
      const clients = new Map<string, Client[]>(USERS.map((name) => [name, connect(name)]));
      for (const [user, call] of fc.sample(steps, { seed: SEED, numRuns: CALLS })) {
        if (call.path.endsWith("/Txn")) {
          if (readsAtRevision(decodeTxnRequest(call.message))) continue;
          if (user !== "root" && hasReversedRange(call)) continue;
        }
        for (const [at, { engine }] of clients.get(user)!.entries()) {
          const response = await describeCall(engine, call);
          const what = `${user} on m${at + 1}: ${call.path} ${hex(call.message)}: ${response}`;
          const [ours, theirs] = await Promise.all(clients.get("root")!.map(stateOf)).catch(
            (error) =>
              assert.fail(
                `${error.message} after ${what}\n${members.map(({ log }) => log.slice(-3000)).join("\n")}`,
              ),
          );
          assert.deepEqual(ours, theirs, what);
          // A read is not applied, and one with an invalid sort order crashes etcd 3.5.
          if (call.path.endsWith("/Range") || isUncheckedByEtcd(call, response)) break;
        }
      }
    });
  });
}
