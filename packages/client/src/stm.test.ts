import assert from "node:assert/strict";
import { test } from "node:test";
import { text } from "../../../src/client/rpc/bytes.ts";
import { Errors } from "../../../src/wire/errors.ts";
import { Code, RpcError } from "../../../src/wire/status.ts";
import { FakeCluster } from "../../../test/support/fake-cluster.ts";
import { type Isolation, type Stm, transact } from "./stm.ts";

const UNAVAILABLE = new RpcError(Code.Unavailable, "error reading from server: EOF");

async function getNumber(stm: Stm, key: string): Promise<number> {
  const value = await stm.get(key);
  return value === undefined ? 0 : Number(text(value));
}

async function increment(stm: Stm): Promise<void> {
  stm.put("n", String((await getNumber(stm, "n")) + 1));
}

test("writes commit atomically and are visible to the transaction's later reads", async () => {
  const cluster = new FakeCluster();
  cluster.put("old", "x");
  const result = await transact(cluster.client(), async (stm) => {
    stm.put("a", "1");
    stm.put("b", "2");
    stm.delete("old");
    assert.equal(await stm.get("old"), undefined);
    assert.deepEqual(
      (await stm.getMany(["a", "c"])).map((v) => v && text(v)),
      ["1", undefined],
    );
    return getNumber(stm, "b");
  });
  assert.equal(result, 2);
  const revisions = ["a", "b"].map((key) => cluster.keys.get(key)?.modRevision);
  assert.deepEqual(revisions, [cluster.revision, cluster.revision]);
  assert.equal(cluster.keys.has("old"), false);
});

test("concurrent transactions lose no update", async () => {
  const cluster = new FakeCluster();
  const client = cluster.client();
  await Promise.all(Array.from({ length: 8 }, () => transact(client, increment)));
  assert.equal(cluster.value("n"), "8");
});

test("a conflict reports the key that changed, and the retry sees its new value", async () => {
  const cluster = new FakeCluster();
  const conflicts: string[] = [];
  const apply = async (stm: Stm): Promise<void> => {
    await stm.get("other");
    const seen = await getNumber(stm, "n");
    if (conflicts.length === 0) cluster.put("n", "5");
    stm.put("sum", String(seen + 1));
  };
  const onConflict = async (key: Uint8Array): Promise<void> => void conflicts.push(text(key));
  await transact(cluster.client(), apply, { onConflict });
  assert.deepEqual([conflicts, cluster.value("sum")], [["n"], "6"]);
});

/** Reads two keys while other transactions change both and keep their sum at 10. */
async function sum(
  isolation: Isolation,
  isReadOnly = false,
): Promise<{ sums: number[]; runs: number }> {
  const cluster = new FakeCluster();
  cluster.put("a", "5");
  cluster.put("b", "5");
  const client = cluster.client();
  const sums: number[] = [];
  const apply = async (stm: Stm): Promise<void> => {
    const a = await getNumber(stm, "a");
    if (sums.length === 0) {
      await transact(client, (other) => {
        other.put("a", "2");
        other.put("b", "8");
      });
    }
    sums.push(a + (await getNumber(stm, "b")));
    if (!isReadOnly) stm.put("sum", "10");
  };
  await transact(client, apply, { isolation });
  return { sums, runs: sums.length };
}

test("each isolation level determines what a function sees and whether it runs again", async () => {
  assert.deepEqual(await sum("serializable snapshot"), { sums: [10, 10], runs: 2 });
  assert.deepEqual(await sum("serializable"), { sums: [10, 10], runs: 2 });
  assert.deepEqual(await sum("repeatable reads"), { sums: [13, 10], runs: 2 });
  assert.deepEqual(await sum("read committed"), { sums: [13], runs: 1 });
});

test("a read-only transaction on a snapshot is never retried", async () => {
  assert.deepEqual(await sum("serializable snapshot", /* isReadOnly */ true), {
    sums: [10],
    runs: 1,
  });
  assert.deepEqual(await sum("repeatable reads", /* isReadOnly */ true), {
    sums: [13, 10],
    runs: 2,
  });
});

test("a blind write conflicts only under serializable snapshot isolation", async () => {
  const runsOf = async (isolation: Isolation): Promise<number> => {
    const cluster = new FakeCluster();
    let runs = 0;
    const apply = async (stm: Stm): Promise<void> => {
      await stm.get("other");
      if (runs++ === 0) cluster.put("blind", "theirs");
      stm.put("blind", "ours");
    };
    await transact(cluster.client(), apply, { isolation });
    assert.equal(cluster.value("blind"), "ours");
    return runs;
  };
  assert.equal(await runsOf("serializable snapshot"), 2);
  assert.equal(await runsOf("serializable"), 1);
});

test("a callback that throws aborts the transaction without writing", async () => {
  const cluster = new FakeCluster();
  const failure = new Error("no");
  const attempt = transact(cluster.client(), (stm) => {
    stm.put("a", "1");
    throw failure;
  });
  await assert.rejects(attempt, (error) => error === failure);
  assert.deepEqual(cluster.calls, []);
});

test("a commit with unknown outcome is sent again if it cannot be applied twice", async () => {
  for (const [isApplied, isUnknown] of [
    [false, false],
    [true, true],
  ] as const) {
    const cluster = new FakeCluster();
    cluster.put("n", "1");
    const attempt = transact(cluster.client(), async (stm) => {
      stm.put("n", String((await getNumber(stm, "n")) + 1));
      cluster.fail("Txn", UNAVAILABLE, { isApplied });
    });
    if (isUnknown) await assert.rejects(attempt, (error) => error === UNAVAILABLE);
    else await attempt;
    assert.deepEqual([cluster.value("n"), cluster.calls.length], ["2", 3]);
  }
});

test("a commit with unknown outcome is not retried if it could be applied twice", async () => {
  const cluster = new FakeCluster();
  const attempt = transact(cluster.client(), (stm) => {
    cluster.fail("Txn", UNAVAILABLE, { isApplied: true });
    stm.put("a", "1");
  });
  await assert.rejects(attempt, (error) => error === UNAVAILABLE);
  assert.deepEqual([cluster.value("a"), cluster.calls.length], ["1", 1]);
});

test("a transaction whose read revision was compacted starts again", async () => {
  const cluster = new FakeCluster();
  let runs = 0;
  const result = await transact(cluster.client(), async (stm) => {
    const a = await getNumber(stm, "a");
    if (runs++ === 0) {
      cluster.put("a", "1");
      cluster.fail("Txn", Errors.Compacted, { isApplied: false });
    }
    return a + (await getNumber(stm, "b"));
  });
  assert.deepEqual([runs, result], [2, 1]);
});

test("concurrent reads in one transaction see the same revision", async () => {
  const cluster = new FakeCluster();
  cluster.onCall = () => {
    const value = `${cluster.revision}`;
    for (const key of ["a", "b"]) cluster.put(key, value);
  };
  const result = await transact(cluster.client(), (stm) =>
    Promise.all([getNumber(stm, "a"), getNumber(stm, "b")]),
  );
  assert.equal(result[0], result[1]);
});

test("a large commit that was lost is resent", async () => {
  const cluster = new FakeCluster();
  const keys = Array.from({ length: 300 }, (_, n) => `k${n}`);
  await transact(cluster.client(), async (stm) => {
    await stm.getMany(keys);
    for (const key of keys) stm.put(key, "1");
    cluster.fail("Txn", UNAVAILABLE, { isApplied: false });
  });
  assert.equal(cluster.keys.size, keys.length);
});

test("a transaction whose read fails reports that nothing was written", async () => {
  const cluster = new FakeCluster();
  cluster.fail("Txn", new RpcError(Code.Internal, "broken"), { isApplied: false });
  const expected = { name: "EtcdError", code: "Internal", outcomeUnknown: false };
  const attempt = cluster.store().transaction(async (tx) => {
    const value = tx.get("a");
    await assert.rejects(value, expected);
    return value;
  });
  await assert.rejects(attempt, expected);
});
