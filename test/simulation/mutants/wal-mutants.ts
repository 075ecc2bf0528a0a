// Faulty replacements for `Wal` methods, used by mutants.ts.

import type { WalSnapshot } from "../../../src/storage/wal/read-log.ts";
import type { Wal, WalOptions } from "../../../src/storage/wal/wal.ts";

type Append = Wal["append"];
type OpenSteps = (options: WalOptions, from: WalSnapshot) => ReturnType<typeof Wal.openSteps>;

/** Acknowledges an append when it starts instead of when it is durable. */
export function ackBeforeWritten(append: Append): Append {
  const queues = new WeakMap<Wal, (() => void)[]>();
  return function (this: Wal, entries, hardState, mustSync, done) {
    const queue = queues.get(this) ?? [];
    queues.set(this, queue);
    const next = (): void => {
      append.call(this, entries, hardState, mustSync, (error) => {
        if (error !== null) return;
        queue.shift();
        queue[0]?.();
      });
    };
    queue.push(next);
    if (queue.length === 1) next();
    done(null);
  };
}

/** Recovers the term but not the vote. */
export function openWithoutVote(openSteps: OpenSteps): OpenSteps {
  return function* (options, from) {
    const opened = yield* openSteps(options, from);
    const { hardState } = opened.contents;
    if (hardState === undefined) return opened;
    const contents = { ...opened.contents, hardState: { ...hardState, vote: 0n } };
    return { ...opened, contents };
  };
}

/** Recovers a torn record as an empty entry instead of discarding it. */
export function openWithTornEntry(openSteps: OpenSteps): OpenSteps {
  return function* (options, from) {
    let isTorn = false;
    const warn = (message: string, fields?: object): void => {
      isTorn ||= message.startsWith("repaired the write-ahead log");
      options.log.warn(message, fields as Record<string, unknown>);
    };
    const opened = yield* openSteps({ ...options, log: { ...options.log, warn } }, from);
    const last = opened.contents.entries.at(-1);
    if (!isTorn || last === undefined) return opened;
    const torn = { ...last, index: last.index + 1, data: new Uint8Array(0) };
    const contents = { ...opened.contents, entries: [...opened.contents.entries, torn] };
    return { ...opened, contents };
  };
}
