// Checks that our concurrency recipes interoperate with clientv3/concurrency. Both compete for the
// same locks, elections and STM keys, on Quorate and on etcd.

import assert from "node:assert/strict";
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { after, describe, test } from "node:test";
import { transact } from "../../packages/client/src/stm.ts";
import { bytes, text } from "../../src/client/rpc/bytes.ts";
import { Candidate, firstInQueue, observeElection } from "../../src/client/rpc/candidate.ts";
import type { Client } from "../../src/client/rpc/client.ts";
import { Session } from "../../src/client/rpc/session.ts";
import { stockBinaries } from "../../tools/stock.ts";
import { MemberProcess, OUR_ETCD } from "../support/member-process.ts";
import { freePorts } from "../support/ports.ts";
import { atIntervals, until } from "../support/until.ts";
import { GoProgram, goProgram } from "./go-program.ts";

const TTL_SECONDS = 30;
const TIMES = 20;

const root = mkdtempSync(join(tmpdir(), "quorate-concurrency-"));
const program = goProgram();
const cleanUp: (() => Promise<void>)[] = [];
after(async () => {
  for (const task of cleanUp.reverse()) await task();
  rmSync(root, { recursive: true, force: true });
});

async function startGo(member: MemberProcess): Promise<GoProgram> {
  const started = await GoProgram.start(program, member.endpoint, TTL_SECONDS);
  cleanUp.push(() => started.kill());
  return started;
}

async function open(client: Client): Promise<Session> {
  const session = await Session.open(client, { ttlSeconds: TTL_SECONDS });
  cleanUp.push(async () => session.orphan());
  return session;
}

async function numberAt(client: Client, key: string): Promise<number> {
  const { kvs } = await client.kv.range({ key: bytes(key) });
  return kvs[0] === undefined ? 0 : Number(text(kvs[0].value));
}

/** Resolves when a second client is queued behind the holder. */
async function untilQueued(client: Client, prefix: string): Promise<void> {
  const range = { key: bytes(`${prefix}/`), rangeEnd: bytes(`${prefix}0`), countOnly: true };
  const isQueued = async (): Promise<boolean> => (await client.kv.range(range)).count === 2;
  await until(isQueued, { ...atIntervals, what: `two keys under ${prefix}/` });
}

const servers = { ours: OUR_ETCD, stock: stockBinaries("3.7")["etcd"]! };
for (const [name, etcd] of Object.entries(servers)) {
  describe(`on ${name}`, async () => {
    const member = await MemberProcess.start(etcd, join(root, name), await freePorts());
    cleanUp.push(() => member.stop());
    const { client } = member;

    test("a lock held by one client excludes the other, and can be handed over", async () => {
      const go = await startGo(member);
      const session = await open(client);
      const lock = new Candidate(session, "lock");
      const [status, key, revision] = (await go.request("lock lock")).split(" ");
      assert.deepEqual([status, key], ["locked", `lock/${go.lease}`]);
      assert.equal(await lock.tryEnter(), false);
      const ours = lock.enter();
      await untilQueued(client, "lock");
      assert.equal(await go.request("unlock"), "unlocked");
      await ours;
      assert.equal(text(lock.key), `lock/${session.name}`);
      assert.ok(lock.revision > Number(revision));
      assert.equal(await go.request("trylock lock"), "held");
      go.send("lock lock");
      await untilQueued(client, "lock");
      const before = lock.revision;
      await lock.leave();
      const [, , again] = (await go.next()).split(" ");
      assert.ok(Number(again) > before);
      await go.request("unlock");
    });

    test("two clients never hold the lock at the same time under contention", async () => {
      const programs = [await startGo(member), await startGo(member)];
      const sessions = [await open(client), await open(client)];
      const go = programs.map((peer) => peer.request(`contend busy counter ${TIMES}`));
      const ours = sessions.map(async (session) => {
        const lock = new Candidate(session, "busy");
        for (let i = 0; i < TIMES; i++) {
          await lock.enter();
          const value = bytes(String((await numberAt(client, "counter")) + 1));
          const success = [{ requestPut: { key: bytes("counter"), value } }];
          const { succeeded } = await client.kv.txn({
            compare: [lock.ownershipCondition()],
            success,
          });
          assert.ok(succeeded);
          await lock.leave();
        }
      });
      await Promise.all(ours);
      assert.deepEqual(await Promise.all(go), ["done", "done"]);
      assert.equal(await numberAt(client, "counter"), 4 * TIMES);
    });

    test("leadership alternates between the clients, and both observe every change", async () => {
      const [go, watching] = [await startGo(member), await startGo(member)];
      const election = new Candidate(await open(client), "election");
      const controller = new AbortController();
      const options = { signal: controller.signal };
      const leaders = observeElection(client, "election", options);
      const seen = async (): Promise<string> => text((await leaders.next()).value!.kv.value);
      watching.send("observe election");
      const goSees = async (): Promise<string> => (await watching.next()).split(" ")[2]!;

      assert.match(await go.request("campaign election go"), /^leads election\/[0-9a-f]+ \d+$/);
      assert.deepEqual([await seen(), await goSees()], ["go", "go"]);
      assert.equal(text((await firstInQueue(client, "election"))!.value), "go");
      assert.equal(await go.request("proclaim go2"), "ok");
      assert.deepEqual([await seen(), await goSees()], ["go2", "go2"]);
      const campaign = election.enter(bytes("ours"));
      await untilQueued(client, "election");
      assert.equal(await go.request("resign"), "ok");
      await campaign;
      assert.deepEqual([await seen(), await goSees()], ["ours", "ours"]);
      await election.proclaim(bytes("ours2"));
      assert.deepEqual([await seen(), await goSees()], ["ours2", "ours2"]);
      go.send("campaign election go3");
      await untilQueued(client, "election");
      await election.leave();
      assert.match(await go.next(), /^leads /);
      assert.deepEqual([await seen(), await goSees()], ["go3", "go3"]);
      controller.abort();
      assert.equal((await leaders.next()).done, true);
    });

    test("concurrent transactions of both clients lose no update", async () => {
      const programs = [await startGo(member), await startGo(member)];
      const go = programs.map((peer) => peer.request(`increment stm ${TIMES}`));
      const ours = [0, 1].map(async () => {
        for (let i = 0; i < TIMES; i++) {
          await transact(client, async (stm) => {
            const value = await stm.get("stm");
            stm.put("stm", String(Number(value === undefined ? 0 : text(value)) + 1));
          });
        }
      });
      await Promise.all([...ours, ...go]);
      assert.equal(await numberAt(client, "stm"), 4 * TIMES);
    });
  });
}
