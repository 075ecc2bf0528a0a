// Stores the same values in etcd and in Quorate, and compares the database sizes. This test samples
// value sizes. src/storage/bolt/node.test.ts covers the others with a model of bbolt's page
// splitting.

import assert from "node:assert/strict";
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { test } from "node:test";
import type { Client } from "../../src/client/rpc/client.ts";
import { stockBinaries } from "../../tools/stock.ts";
import { MemberProcess, OUR_ETCD } from "../support/member-process.ts";
import { freePorts } from "../support/ports.ts";
import { scaled } from "../support/scale.ts";

const MAX_RATIO = 1.05;
const MAX_TXN_PUTS = 128;
const MAX_TXN_BYTES = 1 << 20;
/** Enough data that the fixed size of an empty database does not matter. */
const DATA_BYTES = 2 << 20;
const MIN_KEYS = 8;
const MAX_KEYS = 5000;

/** The size of the i-th value. */
type Sizes = (i: number) => number;

/** Replaces all data, and returns the database size in use before and after a defragmentation. */
async function measure({ kv, maintenance }: Client, count: number, sizes: Sizes) {
  const all = Uint8Array.of(0);
  // The put guarantees a new revision to compact.
  await kv.put({ key: all });
  const { header } = await kv.deleteRange({ key: all, rangeEnd: all });
  await kv.compact({ revision: header!.revision, physical: true });
  await maintenance.defragment({});
  for (let i = 0; i < count; ) {
    const success = [];
    for (let bytes = 0; i < count && success.length < MAX_TXN_PUTS; i++) {
      bytes += sizes(i);
      if (bytes > MAX_TXN_BYTES) break;
      const key = Buffer.from(`/registry/objects/${i}`);
      success.push({ requestPut: { key, value: new Uint8Array(sizes(i)) } });
    }
    await kv.txn({ success });
  }
  // The Hash RPC commits the pending batch.
  await maintenance.hash({});
  const written = Number((await maintenance.status({})).dbSizeInUse);
  await maintenance.defragment({});
  return { written, defragmented: Number((await maintenance.status({})).dbSizeInUse) };
}

test("the database is at most 1.05 times as large as etcd's for values of 10 B to 1 MB", async (t) => {
  const directory = mkdtempSync(join(tmpdir(), "quorate-size-"));
  const members: MemberProcess[] = [];
  t.after(async () => {
    for (const member of members) await member.kill();
    rmSync(directory, { recursive: true, force: true });
  });
  for (const program of [stockBinaries("3.7")["etcd"]!, OUR_ETCD]) {
    const dataDir = join(directory, `m${members.length}`);
    members.push(
      await MemberProcess.start(program, dataDir, await freePorts(), ["--unsafe-no-fsync"]),
    );
  }
  // Sizes at which two values need one page fewer together than apart, then a geometric sweep.
  const sweep = [1800, 1950, 4200, 6000, 9000, 17_000, 66_000, 1_000_000];
  for (let size = 10; size < 1_000_000; size = Math.ceil(size * scaled(4, 1.1))) sweep.push(size);
  const cases = sweep.map((size): [string, number, Sizes] => [`${size} B`, size, () => size]);
  for (const limit of [4000, 20_000]) {
    cases.push([`mixed up to ${limit} B`, limit / 2, (i) => (i * i * 7919) % limit]);
  }
  const ratios: number[] = [];
  const tooLarge: string[] = [];
  for (const [name, meanBytes, sizes] of cases) {
    const count = Math.min(MAX_KEYS, Math.max(MIN_KEYS, 2 * Math.ceil(DATA_BYTES / meanBytes / 2)));
    const [etcd, ours] = await Promise.all(members.map((m) => measure(m.client, count, sizes)));
    for (const phase of ["written", "defragmented"] as const) {
      const ratio = ours![phase] / etcd![phase];
      ratios.push(ratio);
      if (!(ratio <= MAX_RATIO)) tooLarge.push(`${name}, ${phase}: ${ratio.toFixed(3)}`);
    }
  }
  const range = [Math.min(...ratios), Math.max(...ratios)].map((ratio) => ratio.toFixed(3));
  t.diagnostic(`${cases.length} cases, ${range.join(" to ")} times etcd's size`);
  assert.deepEqual(tooLarge, []);
});
