// Captures the timers and clocks at load time. tools/bundle.ts injects these in place of the
// globals, because fake timers in a user's tests (`vi.useFakeTimers`) would otherwise freeze the
// client and any embedded server.

import { hrtime, nextTick } from "node:process";
import * as timers from "node:timers";

const realSetTimeout: typeof timers.setTimeout = timers.setTimeout;
const realClearTimeout: typeof timers.clearTimeout = timers.clearTimeout;
const realSetInterval: typeof timers.setInterval = timers.setInterval;
const realClearInterval: typeof timers.clearInterval = timers.clearInterval;
const realSetImmediate: typeof timers.setImmediate = timers.setImmediate;
const realNextTick: typeof nextTick = nextTick;
const realHrtime: typeof hrtime = hrtime;
const RealDate: DateConstructor = /* @__PURE__ */ (() => globalThis.Date)();
const realQueueMicrotask: typeof queueMicrotask = /* @__PURE__ */ (() =>
  globalThis.queueMicrotask)();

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
