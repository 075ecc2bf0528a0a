// Synchronous HashKV, for tests that compare stores.

import assert from "node:assert/strict";
import { Job } from "../../src/base/job.ts";
import {
  checkHashRevision,
  type KeyValueHash,
  KeyValueHashJob,
} from "../../src/state/mvcc/hash.ts";
import type { State } from "../../src/state/state.ts";

/** Returns the stored hash of a revision, or computes it. 0 stands for the current revision. */
export function hashOf(state: State, revision = 0): KeyValueHash {
  const stored = state.hashes.find(revision);
  if (stored !== undefined) return stored;
  assert.equal(checkHashRevision(state.mvcc, revision), null);
  return Job.runSync(new KeyValueHashJob(state.mvcc, revision).run());
}
