// Synchronous HashKV, for tests that compare stores.

import assert from "node:assert/strict";
import { Job } from "../../src/base/job.ts";
import { type KeyValueHash, KeyValueHashJob } from "../../src/state/mvcc/hash.ts";
import type { State } from "../../src/state/state.ts";

/** Returns the stored hash of a revision, or computes it. 0 stands for the current revision. */
export function hashOf(state: State, revision = 0): KeyValueHash {
  const found = state.startHashKv(revision);
  if (found instanceof KeyValueHashJob) return Job.runSync(found.run());
  assert.ok("hash" in found, `failed to hash revision ${revision}`);
  return found;
}
