// Reads a range of keys as it was at an earlier time or revision, from continuous backup files.

import { type RestoreTarget, selectTimeline } from "../../additions/backup/archive-catalog.ts";
import { recover } from "../../additions/backup/restore.ts";
import { readKeys } from "../../state/range/read-keys.ts";
import type { KeyValue } from "../../wire/generated/messages/kv.ts";
import { type ArchiveOptions, withArchive } from "./open-archive.ts";

export interface ArchivedRangeOptions extends Omit<ArchiveOptions, "onBadFile"> {
  /**
   * The ID of the timeline to read. A timeline is one history of a cluster. The backups can hold
   * several, because a restore starts a new one. If undefined, the only timeline that contains
   * `target` is used.
   */
  readonly timeline: string | undefined;
  readonly target: RestoreTarget;
  /** `key` and `rangeEnd` have the same meaning as in a RangeRequest. */
  readonly key: Uint8Array;
  readonly rangeEnd: Uint8Array;
}

export interface ArchivedRange {
  readonly revision: number;
  /** Iterates over the keys in order, in bounded memory. It can be called repeatedly. */
  readonly read: () => Iterable<KeyValue>;
}

/**
 * Calls `use` with the range, which is readable until the promise that `use` returns has settled.
 * @throws Error that names the last recoverable point and, if there is one, the first unusable file
 */
export function withArchivedRange<Result>(
  options: ArchivedRangeOptions,
  use: (range: ArchivedRange) => Promise<Result>,
): Promise<Result> {
  const { timeline, target, key, rangeEnd } = options;
  let badFile = "";
  const onBadFile = (path: string, error: Error): void => {
    badFile ||= ` (${path}: ${error.message})`;
  };
  return withArchive({ ...options, onBadFile }, async (timelines, deps) => {
    const selected = selectTimeline(timelines, timeline, target);
    const replayer = await recover(deps, selected, target).catch((error: Error) => {
      throw new Error(error.message + badFile);
    });
    const { revision, state } = replayer;
    const read = () => readKeys(state.mvcc, { key, rangeEnd });
    return use({ revision, read }).finally(() => replayer.close());
  });
}
