// etcd's releases read unusual protobuf encodings differently, or crash on them. Whatever a client
// sends to a Quorate member, the members of a mixed cluster must keep running and stay equal.
// @nightly: src/api/canonical-proposals.test.ts checks the same requests on every commit.

import assert from "node:assert/strict";
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { test } from "node:test";
import { stockBinaries } from "../../../tools/stock.ts";
import { SimRandom } from "../../simulation/sim-random.ts";
import { OUR_ETCD } from "../../support/member-process.ts";
import { ProcessCluster } from "../../support/process-cluster.ts";
import { scaled, variants } from "../../support/scale.ts";
import { SEED } from "../../support/seed.ts";
import { unusualWrites } from "../../support/unusual-encodings.ts";

const CALL = { timeoutMs: 10_000 };
const ALL_KEYS = { key: Uint8Array.of(0), rangeEnd: Uint8Array.of(0) };
const identity = (bytes: Uint8Array): Uint8Array => bytes;

test("unusually encoded writes have the same effect on Quorate and etcd members", async (t) => {
  const root = mkdtempSync(join(tmpdir(), "quorate-encodings-"));
  t.after(() => rmSync(root, { recursive: true, force: true }));
  const sets = variants(["3.6", "3.7", "3.6.0"] as const, 2);
  const programs = [OUR_ETCD, ...sets.map((set) => stockBinaries(set)["etcd"]!)];
  const cluster = await ProcessCluster.start(root, programs, { peerLinks: "direct" });
  try {
    const { client, endpoint } = cluster.members[0]!;
    const assertSameKeys = async (context: string): Promise<void> => {
      const [ours, ...others] = await Promise.all(
        cluster.members.map((member) => member.client.kv.range(ALL_KEYS, CALL)),
      );
      for (const { kvs } of others) assert.deepEqual(kvs, ours!.kvs, context);
    };
    const random = new SimRandom(SEED);
    for (let round = 1; round <= scaled(5, 150); round++) {
      for (const { path, unusual } of unusualWrites(random, round)) {
        const method = { path, effect: "write", encode: identity, decode: identity } as const;
        await client.engine.unary(method, unusual, CALL);
        await assertSameKeys(`${path} ${Buffer.from(unusual).toString("hex")}`);
      }
    }
    const body = JSON.stringify({ range_end: "", key: btoa("a"), prev_kv: false });
    const response = await fetch(`http://${endpoint}/v3/kv/deleterange`, { method: "POST", body });
    assert.match(await response.text(), /"deleted":"1"/);
    await assertSameKeys(body);
    await cluster.assertEqual();
  } finally {
    await cluster.close();
  }
});
