import assert from "node:assert/strict";
import { test } from "node:test";
import fc from "fast-check";
import { AppliedState } from "../../../test/model/applied-state.ts";
import { GeneratorJob, Job } from "../../base/job.ts";
import { decodeLeaseTimeToLiveResponse } from "../../wire/generated/messages/rpc-lease.ts";
import { BLOCK_SLOTS } from "../mvcc/slot-blocks.ts";
import { encodeLeaseKeys, sortLeaseKeys } from "./lease-keys.ts";

const KEYS = 5000;
const LIMITS = { headBytes: 3, maxBytes: 1 << 20 };

test("a lease's keys are encoded in order even if they change between steps", () => {
  const s = new AppliedState();
  s.grant(1n);
  const names = Array.from({ length: KEYS }, (_, n) => `key ${(n * 2003) % KEYS}`);
  for (const name of names) s.put(name, "", { lease: 1n });
  const job = new GeneratorJob(encodeLeaseKeys(s.state.mvcc, s.state.leases.find(1n)!, LIMITS));
  job.step();
  // Detach and reattach one key, delete a key that is not collected yet, and add a new key.
  s.put(names[0]!, "");
  s.put(names[0]!, "", { lease: 1n });
  s.delete(names.at(-1)!);
  s.put("new", "", { lease: 1n });
  let steps = 2;
  while (!job.step()) steps++;
  assert.ok(steps > 10, `${steps} steps`);
  const { keys } = decodeLeaseTimeToLiveResponse(job.result!.subarray(3));
  const expected = [...names.slice(0, -1), "new"].sort();
  assert.deepEqual(
    keys.map((key) => Buffer.from(key).toString("latin1")),
    expected,
  );
});

test("a lease without keys has an empty list", () => {
  const s = new AppliedState();
  s.grant(1n);
  const job = new GeneratorJob(encodeLeaseKeys(s.state.mvcc, s.state.leases.find(1n)!, LIMITS));
  while (!job.step());
  assert.equal(job.result!.length, 3);
});

test("keys that exceed the limit are not encoded, and nothing stays pinned", () => {
  const s = new AppliedState();
  const { mvcc, leases } = s.state;
  s.grant(1n);
  s.put("12345", "", { lease: 1n });
  const encode = (maxBytes: number) =>
    Job.runSync(encodeLeaseKeys(mvcc, leases.find(1n)!, { headBytes: 3, maxBytes }))?.length;
  assert.deepEqual([encode(10), encode(9), mvcc.pins.count], [10, undefined, 0]);
});

test("keys of any length and with any common prefix are sorted by their bytes", () => {
  const part = fc.constantFrom("a", "b", "\0", "p".repeat(200), "p".repeat(990));
  const names = fc.uniqueArray(fc.string({ unit: part, minLength: 1, maxLength: 4 }));
  const property = fc.property(fc.option(part, { nil: "" }), names, (prefix, suffixes) => {
    const s = new AppliedState();
    const { mvcc, leases } = s.state;
    s.grant(1n);
    const keys = suffixes.map((suffix) => prefix + suffix);
    for (const key of keys) s.put(key, "", { lease: 1n });
    const slots = Job.runSync(sortLeaseKeys(mvcc.index, leases.find(1n)!));
    assert.deepEqual(
      Array.from(slots, (slot) => mvcc.index.keyOf(slot)),
      keys.sort(),
    );
  });
  fc.assert(property, { numRuns: 150 });
});

test("keys in different blocks of the index are sorted by their bytes", () => {
  const s = new AppliedState();
  const { mvcc, leases } = s.state;
  s.grant(1n);
  const count = BLOCK_SLOTS + 500;
  const keys = Array.from({ length: count }, (_, n) => `/app/${(n * 2003) % 10_007}`);
  for (const key of keys) s.put(key, "", { lease: 1n });
  const slots = Job.runSync(sortLeaseKeys(mvcc.index, leases.find(1n)!));
  assert.deepEqual(
    Array.from(slots, (slot) => mvcc.index.keyOf(slot)),
    keys.sort(),
  );
});
