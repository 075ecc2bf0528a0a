// The timers and the clock as they are when a package is loaded. tools/bundle.mjs puts them into
// the place of the global ones, because test runners replace these (`vi.useFakeTimers`), and then
// neither the client nor a member in the test's process could go on.
import { hrtime, nextTick } from "node:process";
import * as timers from "node:timers";

const realSetTimeout = timers.setTimeout;
const realClearTimeout = timers.clearTimeout;
const realSetInterval = timers.setInterval;
const realClearInterval = timers.clearInterval;
const realSetImmediate = timers.setImmediate;
const realNextTick = nextTick;
const realHrtime = hrtime;
const RealDate = /* @__PURE__ */ (() => globalThis.Date)();
const realQueueMicrotask = /* @__PURE__ */ (() => globalThis.queueMicrotask)();

export {
  RealDate as Date,
  realClearInterval as clearInterval,
  realClearTimeout as clearTimeout,
  realHrtime as "process.hrtime",
  realNextTick as "process.nextTick",
  realQueueMicrotask as queueMicrotask,
  realSetImmediate as setImmediate,
  realSetInterval as setInterval,
  realSetTimeout as setTimeout,
};
