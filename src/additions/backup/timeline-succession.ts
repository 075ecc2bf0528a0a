// Relates the timelines at one destination to each other, and finds the files of one, for
// `etcdutl backup verify --max-age` and `etcdutl backup remove`.
//
// A destination does not record which timeline is in use, so only the times of the files can tell.

import {
  type ArchiveSource,
  endMsOf,
  NAME_RESOLUTION_MS,
  OWNER_IDS,
  type Timeline,
} from "./archive-catalog.ts";
import { ARCHIVE_DIRECTORY, parseDirectoryName } from "./archive-layout.ts";
import { parseBackupName } from "./backup-files.ts";
import { closedName, parseClaims } from "./claims.ts";
import { parseSegmentName } from "./segment.ts";

/**
 * Reports whether another timeline began only after this one had ended, as it does after a restore.
 * Timelines that overlap belong to clusters that ran side by side, so either may still be in use.
 */
export function isReplaced(timeline: Timeline, all: readonly Timeline[]): boolean {
  const endMs = endMsOf(timeline);
  const isLater = ({ unixMs }: { readonly unixMs: number }): boolean =>
    unixMs + NAME_RESOLUTION_MS > endMs;
  return all.some(
    (other) => other.backups.length > 0 && other.backups.every(isLater) && endMsOf(other) > endMs,
  );
}

/** Paths at the destination. */
export interface TimelineFiles {
  readonly segments: string[];
  readonly backups: string[];
  /** See claims.ts. */
  readonly claims: string[];
}

/**
 * Lists all files of a timeline. Unlike the catalog, it includes unfinished uploads and the files
 * beyond a fork. A file whose name is not in a known format belongs to no timeline.
 */
export async function listTimelineFiles(
  source: Pick<ArchiveSource, "list">,
  id: string,
): Promise<TimelineFiles> {
  const finalName = (name: string): string => name.replace(/\.part$/, "");
  const names = await source.list("");
  const backups = names.filter((name) => {
    const [prefix, clusterId] = OWNER_IDS.exec(name) ?? [];
    const file = prefix === undefined ? undefined : parseBackupName(prefix, finalName(name));
    return file !== undefined && (file.base?.timeline ?? clusterId) === id;
  });
  const claims = [
    ...parseClaims(names).flatMap(({ name, timeline }) => (timeline === id ? name : [])),
    ...names.filter((name) => name === closedName(id)),
  ];
  const segments: string[] = [];
  for (const owner of await source.list(ARCHIVE_DIRECTORY)) {
    if (!OWNER_IDS.test(owner)) continue;
    for (const name of await source.list(`${ARCHIVE_DIRECTORY}/${owner}`)) {
      if (parseDirectoryName(name)?.timeline !== id) continue;
      const directory = `${ARCHIVE_DIRECTORY}/${owner}/${name}`;
      for (const file of await source.list(directory)) {
        if (parseSegmentName(finalName(file))?.timeline === id)
          segments.push(`${directory}/${file}`);
      }
    }
  }
  return { segments, backups, claims };
}
