// An application that uses the published quorate-client. load/application.go does the same with
// etcd's Go client. Usage: application ENDPOINT OPERATION PREFIX TOTAL CLIENTS VALUE_BYTES REVISION

import assert from "node:assert/strict";
import { connect } from "../../../packages/client/src/index.ts";

const [endpoint = "", operation = "", prefix = "", ...numbers] = process.argv.slice(2);
const [total = 0, clients = 1, valueBytes = 0, from = 0] = numbers.map(Number);
const value = "v".repeat(valueBytes);
const etcd = await connect(endpoint);

async function concurrently(request: (n: number) => Promise<unknown>): Promise<void> {
  const work = async (worker: number): Promise<void> => {
    for (let n = worker; n < total; n += clients) await request(n);
  };
  await Promise.all(Array.from({ length: clients }, (_, worker) => work(worker)));
}

const OPERATIONS: Record<string, () => Promise<void>> = {
  get: () => concurrently(() => etcd.get(prefix)),
  put: () => concurrently((n) => etcd.put(prefix + n, value)),
  transaction: () =>
    concurrently((n) =>
      etcd.transaction(async (tx) => {
        tx.put(prefix + n, String((await tx.get(prefix + n))?.length ?? 0));
      }),
    ),
  lock: () => concurrently((n) => etcd.lock(prefix + n, () => {})),
  list: async () => assert.equal((await etcd.list(prefix).toArray()).length, total),
  watch: async () => {
    let seen = 0;
    for await (const _ of etcd.watch(prefix, { from })) if (++seen === total) break;
    assert.equal(seen, total);
  },
};

await OPERATIONS[operation]!();
await etcd.close();
