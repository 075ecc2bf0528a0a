// Transactions with more keys than --max-txn-ops allows. The same checks run against Quorate and
// against a cluster with stock etcd members.

import assert from "node:assert/strict";
import type { Store } from "../../../packages/client/src/index.ts";
import { WAIT_MS } from "../../support/until.ts";

/** The maximum number of keys that docs/client.md promises. */
const KEYS = 4096;

export async function checkLargeTransactions(store: Store): Promise<void> {
  // The default timeout covers all attempts of a transaction, which a busy host can exceed.
  const app = store.with({ timeoutMs: WAIT_MS });
  const keys = Array.from({ length: KEYS }, (_, n) => `k${10_000 + n}`);
  await app.putAll(keys.slice(1).map((key) => [key, "1"] as const));
  // Every attempt but the last hits a different kind of conflict, at a different position.
  const conflicts = [
    () => app.put(keys[0]!, "1"),
    () => app.put(keys[2000]!, "2"),
    () => app.delete(keys.at(-1)!),
    () => app.put("k12000-between", "not read"),
  ];
  let runs = 0;
  await app.transaction(async (tx) => {
    const values = await tx.getMany(keys);
    await conflicts[runs++]!();
    for (const [at, key] of keys.entries()) tx.put(key, `${values[at]}+`);
  });
  assert.equal(runs, conflicts.length);
  // The last attempt found key 2000 changed and the last key deleted.
  const expected = keys.map((_, at) => ({ 2000: "2+", [KEYS - 1]: "undefined+" })[at] ?? "1+");
  assert.deepEqual(await app.getMany(keys), expected);

  const { revision } = (await app.entry(keys[0]!))!;
  const unchanged = keys.slice(0, 300).map((key) => [key, revision] as const);
  await using lock = await app.lock("lock");
  const changes = { delete: keys.slice(0, 200) };
  assert.equal(await lock.store.writeIf([...unchanged, ["absent", 1]], changes), false);
  assert.equal(await lock.store.writeIf(unchanged, changes), true);
  assert.equal(await app.count("k"), KEYS + 1 - 200);

  await lock.release();
  const rest = keys.slice(200, 500);
  const lost = { code: "LockLost" };
  await assert.rejects(lock.store.writeIf({}, { delete: rest }), lost);
  const rewrite = (target: Store, some: readonly string[]): Promise<void> =>
    target.transaction(async (tx) => {
      await tx.getMany(some);
      tx.delete(rest[0]!);
    });
  await assert.rejects(rewrite(lock.store, rest), lost);
  const tooMany = { code: "TooManyOps", outcomeUnknown: false };
  await assert.rejects(rewrite(app, [...keys, "one more"]), tooMany);
  assert.equal(await app.count("k"), KEYS + 1 - 200);
}
