// Captures the request ID of a client's proposal, which links its response to a log entry. The API
// does not expose the ID, so this module intercepts the ID generator.

import { RequestIds } from "../../../src/server/replication/request-ids.ts";

let last: string | undefined;

const { nextLow } = RequestIds.prototype;
RequestIds.prototype.nextLow = function (this: RequestIds): number {
  const low = nextLow.call(this);
  last = `${this.high}.${low}`;
  return low;
};

/** Runs `task` and returns the id of the last request that it proposed. */
export function captureRequestId(task: () => void): string | undefined {
  last = undefined;
  task();
  return last;
}
