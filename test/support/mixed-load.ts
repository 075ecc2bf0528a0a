// A deterministic workload of puts, deletes, transactions and compactions. The same seed produces
// the same requests, so two servers that run it must end up with identical stores.

import { bytes } from "../../src/client/rpc/bytes.ts";
import type { Client } from "../../src/client/rpc/client.ts";
import type { RequestOpInit } from "../../src/wire/generated/messages/rpc-txn.ts";
import { CompareResult, CompareTarget } from "../../src/wire/generated/messages/rpc-txn.ts";

const KEYS = 500;
const BATCH_SIZE = 50;

/** The linear congruential generator of Numerical Recipes, which is good enough here. */
export class Lcg {
  #state: number;
  constructor(seed: number) {
    this.#state = seed >>> 0;
  }
  below(bound: number): number {
    this.#state = (Math.imul(this.#state, 1664525) + 1013904223) >>> 0;
    return Math.floor((this.#state / 2 ** 32) * bound);
  }
  /**
   * Stratified sampling: draws from stratum `part` of `count` equal strata of [0, bound). For
   * `part >= count`, returns values that approach 0 exponentially.
   */
  spread(part: number, count: number, bound: number): number {
    if (part >= count) return bound / 2 ** (part - count + 2);
    return ((part + this.below(1000) / 1000) / count) * bound;
  }
}

/** Sends about `count` requests sequentially, in batches on adjacent keys. */
export async function runMixedLoad(client: Client, seed: number, count: number): Promise<void> {
  const random = new Lcg(seed);
  for (let done = 0; done < count; done += BATCH_SIZE) {
    const first = random.below(KEYS);
    for (let i = 0; i < BATCH_SIZE; i++) await operation(client, random, (first + i) % KEYS);
    if (random.below(20) === 0) await compactSome(client, random);
  }
}

function key(number: number): Uint8Array {
  return bytes(`/mixed/${String(number).padStart(4, "0")}`);
}

async function operation(client: Client, random: Lcg, number: number): Promise<void> {
  const value = bytes("v".repeat(random.below(random.below(50) === 0 ? 8000 : 200)));
  switch (random.below(10)) {
    case 0:
      await client.kv.deleteRange({ key: key(number) });
      return;
    case 1:
      await client.kv.deleteRange({ key: key(number), rangeEnd: key(number + 3) });
      return;
    case 2:
    case 3: {
      const put = (at: number): RequestOpInit => ({ requestPut: { key: key(at), value } });
      await client.kv.txn({
        compare: [
          {
            key: key(number),
            target: CompareTarget.VERSION,
            result: CompareResult.GREATER,
            version: random.below(3),
          },
        ],
        success: [put(number), put(number + 1), { requestDeleteRange: { key: key(number + 2) } }],
        failure: [put(number), { requestRange: { key: key(0), rangeEnd: key(10) } }],
      });
      return;
    }
    default:
      await client.kv.put({ key: key(number), value });
  }
}

async function compactSome(client: Client, random: Lcg): Promise<void> {
  const { header } = await client.kv.range({ key: key(0), countOnly: true });
  const revision = header!.revision - random.below(100);
  // This fails, on every server alike, if the store has already been compacted further.
  await client.kv.compact({ revision, physical: true }).catch(() => {});
}
