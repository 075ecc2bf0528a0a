import assert from "node:assert/strict";
import { test } from "node:test";
import { addChecksum } from "../base/key-checksum.ts";
import {
  CorruptedReadError,
  checksumOf,
  type KeyVersion,
  REVERT_ACTIONS,
  Revert,
} from "./revert.ts";

const version = (key: string, value: string, lease = 0n): KeyVersion => ({
  key,
  value,
  lease,
  modRevision: 2,
});
const [A, B] = [version("a", "old"), version("b", "old")];
const CORRUPTED_READS = {
  value: [A, version("b", "olf")],
  key: [A, version("c", "old")],
  lease: [A, version("b", "old", 1n)],
  "missing first key": [B],
  "missing last key": [A],
};

/** Reverts two changed keys. Each read of the target revision returns the next of `reads`. */
function revertOf(reads: KeyVersion[][]) {
  const written: string[] = [];
  const store = {
    async *readTarget() {
      yield* reads.shift()!;
    },
    async *readBase() {
      yield* [version("a", "new"), version("b", "new")];
    },
    targetChecksum: async () => [A, B].map(checksumOf).reduce(addChecksum),
    leaseExists: async () => true,
    write: async (writes: readonly { key: string }[]) =>
      writes.map(({ key }) => written.push(key) > 0),
  };
  const options = { actions: REVERT_ACTIONS, detachExpiredLeases: false, maxListedKeys: 10 };
  return { revert: new Revert(store, { ...options, prefix: "" }), written };
}

for (const [name, corrupted] of Object.entries(CORRUPTED_READS)) {
  test(`a revert writes nothing after a corrupted read: ${name}`, async () => {
    await assert.rejects(revertOf([corrupted]).revert.plan(), CorruptedReadError);

    // The second read may come from another member than the one that the plan has verified.
    const { revert, written } = revertOf([[A, B], corrupted]);
    assert.equal((await revert.plan()).overwrite.count, 2);
    await assert.rejects(
      revert.apply(() => {}),
      CorruptedReadError,
    );
    assert.deepEqual(written, []);
  });
}
