// Client behavior during member failures, and when a watch resumes into compacted history.

import assert from "node:assert/strict";
import { after, before, type TestContext, test } from "node:test";
import { connect, type Etcd, EtcdError } from "../../../packages/client/src/index.ts";
import type { EmbeddedCluster, EmbeddedMember } from "../../../src/embed/embedded.ts";
import { startEtcd } from "../../../src/embed/start-etcd.ts";
import { freePort } from "../../support/ports.ts";
import { atIntervals, until } from "../../support/until.ts";
import { LinkProxy } from "../cluster/link-proxy.ts";

let cluster: EmbeddedCluster;
let etcd: Etcd;
before(async () => {
  cluster = await startEtcd({ members: 3, memory: true });
  etcd = await connect(cluster.endpoints);
});
after(async () => {
  void etcd.close();
  await cluster.stop();
});

/** Returns the leader, or undefined during an election. */
async function findLeader(): Promise<EmbeddedMember | undefined> {
  for (const member of cluster.members) {
    await using client = await connect(member.endpoint);
    const { leader, header } = await client.raw.maintenance.status();
    if (leader === header?.memberId) return member;
  }
  return undefined;
}

/** Stops the leader, and restarts it when `run` finishes. */
async function withoutLeader<Result>(run: () => Promise<Result>): Promise<Result> {
  let member = await findLeader();
  await until(async () => (member ??= await findLeader()) !== undefined, atIntervals);
  const stopping = member!.stop();
  try {
    return await run();
  } finally {
    await stopping;
    await member!.start();
  }
}

/** Retries a write even if its outcome is unknown, which is safe only for idempotent writes. */
async function retryWrite<Result>(write: () => Promise<Result>): Promise<Result> {
  for (let attempt = 0; ; attempt++) {
    try {
      return await write();
    } catch (error) {
      assert.ok(error instanceof EtcdError);
      if (attempt === 20) throw error;
    }
  }
}

test("a bulk write and a list continue when the leader stops in the middle", async () => {
  const app = etcd.namespace("bulk/");
  const pairs = Array.from({ length: 3000 }, (_, n) => [`k${10_000 + n}`, `v${n}`] as const);
  await withoutLeader(() => retryWrite(() => app.putAll(pairs)));
  const seen: string[] = [];
  for await (const { key } of app.list()) {
    if (seen.push(key) === 150) await withoutLeader(async () => {});
  }
  assert.deepEqual(
    seen,
    pairs.map(([key]) => key),
  );
});

test("transactions and locks survive the loss of the leader", async () => {
  const app = etcd.namespace("survive/");
  await app.put("count", "0");
  await withoutLeader(() =>
    app.lock("l", async ({ token }) => {
      assert.ok(token > 0);
      await retryWrite(() =>
        app.transaction(async (tx) => {
          tx.put("count", String(Number(await tx.get("count")) + 1));
        }),
      );
    }),
  );
  // A transaction whose response was lost may have been applied, and then ran twice.
  assert.ok(Number(await app.get("count")) >= 1);
});

/** Returns a dedicated client, and a function that partitions it while a callback runs. */
async function partitionableClient(t: TestContext): Promise<{
  client: Etcd;
  whilePartitioned: (run: () => Promise<void>) => Promise<void>;
}> {
  const port = await freePort();
  const link = await LinkProxy.listen(port, Number(new URL(cluster.endpoints[0]!).port));
  const client = await connect(`127.0.0.1:${port}`);
  t.after(async () => {
    await client.close();
    link.close();
  });
  const whilePartitioned = async (run: () => Promise<void>): Promise<void> => {
    link.fail("cut");
    await run();
    link.heal();
  };
  return { client, whilePartitioned };
}

test("a mirror that missed compacted changes reads all keys again", async (t) => {
  const app = etcd.namespace("mirrored/");
  await app.putAll({ a: "1", b: "1" });
  const { client, whilePartitioned } = await partitionableClient(t);
  using mirror = await client.namespace("mirrored/").mirror();
  const seen: unknown[] = [];
  mirror.on("change", () => seen.push(mirror.toJSON()));
  await whilePartitioned(async () => {
    await app.delete("b");
    await etcd.raw.kv.compact({ revision: await app.put("a", "2") });
  });
  await until(() => mirror.get("a") === "2" && !mirror.has("b"), atIntervals);
  assert.deepEqual([...mirror], [["a", "2"]]);
  assert.deepEqual(seen, [{ a: "2" }, { a: "2" }], "listeners see no intermediate state");
});

test("a watch fails if changes that it missed are compacted, even if they cancel out", async (t) => {
  const app = etcd.namespace("watched/");
  const { client, whilePartitioned } = await partitionableClient(t);
  const watch = client.namespace("watched/").watch("jobs/");
  await watch.started;
  await whilePartitioned(async () => {
    await app.put("jobs/1", "1");
    await app.delete("jobs/1");
    await etcd.raw.kv.compact({ revision: await app.put("other", "1") });
    await app.put("jobs/2", "after the compaction");
  });
  await assert.rejects(watch[Symbol.asyncIterator]().next(), { code: "Compacted" });
});

test("a mirror is stale for as long as its only member has no leader", async (t) => {
  await using client = await connect(cluster.endpoints[0]!);
  using mirror = await client.mirror("stale/");
  const others = cluster.members.slice(1);
  const startOthers = () => Promise.all(others.splice(0).map((member) => member.start()));
  t.after(startOthers);
  for (const member of others) await member.stop();
  // The member accepts the watch on a new connection, but receives no changes without a leader.
  await client.once("connected");
  await client.count("stale/", { serializable: true });
  await until(() => mirror.staleMs > 4_000, atIntervals);
  await startOthers();
  await until(() => mirror.staleMs === 0, atIntervals);
});
