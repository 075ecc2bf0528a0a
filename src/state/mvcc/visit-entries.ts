// Reads a bbolt bucket incrementally, because it may be large. For example, there may be a million
// leases.

import { STEP_US, type Steps } from "../../base/job.ts";
import type { BucketName } from "../../storage/schema.ts";
import type { RecordStore } from "./record-store.ts";

/** The number of bytes of entries to visit per step. Decoding them takes about 0.5 ms. */
const STEP_BYTES = 50_000;
/** Each entry counts toward `STEP_BYTES` with this many bytes plus the size of its value. */
const ENTRY_OVERHEAD_BYTES = 100;

/** Visits all entries of the bucket in key order. */
export function* visitEntries(
  records: Pick<RecordStore, "forEach">,
  bucket: BucketName,
  visit: (key: Uint8Array, value: Uint8Array) => void,
): Steps {
  let resumeAfterKey: Uint8Array | undefined;
  for (;;) {
    let remaining = STEP_BYTES;
    /** Returns false to stop `forEach` when this step's bytes are used up. */
    const visitOne = (key: Uint8Array, value: Uint8Array): false | undefined => {
      visit(key, value);
      remaining -= ENTRY_OVERHEAD_BYTES + value.length;
      if (remaining > 0) return undefined;
      // Copy the key, because it is a view into a page that may be reused before the next step.
      resumeAfterKey = new Uint8Array(key);
      return false;
    };
    records.forEach(bucket, visitOne, resumeAfterKey);
    yield STEP_US;
    if (remaining > 0) return;
  }
}
