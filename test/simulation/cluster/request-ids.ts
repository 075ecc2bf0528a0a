// Finds the id under which a client's request goes into the log. The API does not return it, so we
// observe the id generator while the method runs.

import { RequestIds } from "../../../src/server/replication/request-ids.ts";

let last: string | undefined;

const { nextLow } = RequestIds.prototype;
RequestIds.prototype.nextLow = function (this: RequestIds): number {
  const low = nextLow.call(this);
  last = `${this.high}.${low}`;
  return low;
};

/** Runs `task` and returns the id of the last request that it proposed. */
export function noteRequestId(task: () => void): string | undefined {
  last = undefined;
  task();
  return last;
}
