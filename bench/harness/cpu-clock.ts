// Preloaded into a Quorate member. Replaces `performance.now` with the main thread's CPU time, so
// that time spent descheduled does not count toward task durations. Linux only.

import { openSync, readSync } from "node:fs";
import { isMainThread } from "node:worker_threads";

const SPACE = 32;
const ZERO = 48;

if (isMainThread) {
  const file = openSync(`/proc/self/task/${process.pid}/schedstat`, "r");
  const text = new Uint8Array(64);
  performance.now = () => {
    const length = readSync(file, text, 0, text.length, 0);
    let nanoseconds = 0;
    for (let at = 0; at < length && text[at] !== SPACE; at++) {
      nanoseconds = nanoseconds * 10 + text[at]! - ZERO;
    }
    return nanoseconds / 1e6;
  };
}
