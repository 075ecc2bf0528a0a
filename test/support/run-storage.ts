// Runs the stepwise operations of the storage layer to completion.

import { Job } from "../../src/base/job.ts";
import { type CheckOptions, checkStateSteps } from "../../src/storage/bolt/check.ts";
import { openStoreSteps, type Store } from "../../src/storage/store.ts";

type CheckArguments = Parameters<typeof checkStateSteps>;

export function openStore(options: Parameters<typeof openStoreSteps>[0]): Store {
  return Job.runSync(openStoreSteps(options));
}

/** Returns the problems in the committed state that `meta` describes. */
export function checkState(
  source: CheckArguments[0],
  meta: CheckArguments[1],
  free?: CheckOptions["free"],
): string[] {
  return Job.runSync(checkStateSteps(source, meta, { free }));
}
