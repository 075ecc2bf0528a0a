// `etcdutl backup remove`: deletes an earlier timeline, which no member's retention ever does.

import { endMsOf, readCatalog, type Timeline } from "../../additions/backup/archive-catalog.ts";
import { findRestorable } from "../../additions/backup/listing.ts";
import { isReplaced, listTimelineFiles } from "../../additions/backup/timeline-succession.ts";
import { countOf } from "../../base/english.ts";
import { printable } from "../../base/printable.ts";
import type { CommandBody } from "../../cli/command.ts";
import type { FileStore } from "../../daemon/backup/file-store.ts";
import { isoTime } from "../../io/system-clock.ts";
import { confirm } from "../common/confirm.ts";
import { badArguments } from "../common/exit.ts";
import { textView } from "../common/printers.ts";
import { ProgressLine } from "../common/progress-line.ts";
import { LOCATION_HELP, locationOf } from "./backup.ts";
import type { UtlSession } from "./utl-session.ts";

/** Continuous backup can leave thousands of files, and each takes a request to S3. */
const MAX_CONCURRENT_DELETES = 16;

export const removeCommand: CommandBody<UtlSession> = {
  long: `Deletes all backups of one timeline, such as the one from before a restore. The command shows
its plan and asks for confirmation. It deletes a timeline only if another one has newer backups.
If the command is interrupted, run it again.

${LOCATION_HELP}`,
  example: "  etcdutl backup remove /var/backups/etcd --timeline 5f0c2a91be47",
  prepare(flags) {
    const timeline = flags.string(
      "timeline",
      "",
      'ID of the timeline to delete, from the TIMELINE column of "backup list"',
    );
    const dryRun = flags.boolean("dry-run", false, "show the plan and exit");
    const yes = flags.boolean("yes", false, "do not ask for confirmation");
    return async (session, args) => {
      const location = locationOf(args);
      const id = timeline.value;
      session.checkOutputFormat();
      if (id === "") throw badArguments('set --timeline to an ID from "etcdutl backup list"');
      const { openDestination } = await import("../../daemon/backup/destination.ts");
      const store = await openDestination({ location });
      const { segments, backups, claims } = await listTimelineFiles(store, id);
      // The claims go last, so that what remains after an interruption is still known to be closed.
      const groups = [segments, backups, claims];
      if (groups.every((paths) => paths.length === 0)) {
        throw new Error(`found no backups of timeline ${printable(id)} at this location`);
      }
      const counts = `${countOf(backups.length, "full backup")} and ${countOf(segments.length, "segment")}`;
      const { console } = session.deps;
      const effect = await describeEffect(store, id);
      console.err(`Plan: delete ${counts} of timeline ${id}. This cannot be undone.\n${effect}`);
      const data = { timeline: id, fullBackups: backups.length, segments: segments.length };
      if (dryRun.value) {
        session.show(textView("Dry run: nothing was deleted.\n", { ...data, removed: false }));
        return;
      }
      if (!yes.value) await confirm(console);
      for (const paths of groups) await removeAll(session, store, paths);
      session.show(textView(`Removed timeline ${id}.\n`, { ...data, removed: true }));
    };
  },
};

/** @throws Error if the removal would lose the newest backups at the destination */
async function describeEffect(store: FileStore, id: string): Promise<string> {
  const timelines = await readCatalog(store);
  const removed = timelines.find((timeline) => timeline.id === id);
  const others = timelines.filter((timeline) => timeline !== removed);
  const { ranges } = await findRestorable(others, store.measure);
  const kept = others.filter((other) => ranges.some(({ timeline }) => timeline === other));
  const lines = kept.map((timeline) => timelineText("Keep:  ", timeline));
  // Only claims or unfinished uploads are left, for example after an interrupted removal.
  if (removed === undefined) return lines.join("");
  if (!kept.some((timeline) => endMsOf(timeline) > endMsOf(removed))) {
    throw new Error(
      `cannot remove timeline ${id}, because no other timeline has newer backups; ` +
        'run "etcdctl backup" on the cluster that you want to keep, and try again',
    );
  }
  const warning = isReplaced(removed, kept)
    ? ""
    : `Warning: no other timeline began after ${id} ended, so its cluster may still be in use.\n`;
  return [timelineText("Delete:", removed), ...lines, warning].join("");
}

function timelineText(action: string, timeline: Timeline): string {
  const { id, clusterId, backups } = timeline;
  const name = `  ${action} timeline ${id} of cluster ${clusterId}`;
  if (backups.length === 0) return `${name}, which has no full backup\n`;
  const keys = countOf(backups.at(-1)!.keyCount, "key");
  const period = `${isoTime(backups[0]!.unixMs)} to ${isoTime(endMsOf(timeline))}`;
  return `${name}, ${period}, ${keys} in its last full backup\n`;
}

async function removeAll(
  { deps: { console, clock } }: UtlSession,
  store: FileStore,
  paths: readonly string[],
): Promise<void> {
  const progress = new ProgressLine(console, () => clock.monotonicMs());
  try {
    for (let at = 0; at < paths.length; at += MAX_CONCURRENT_DELETES) {
      progress.update(at, paths.length, "deleting files");
      const batch = paths.slice(at, at + MAX_CONCURRENT_DELETES);
      await Promise.all(batch.map((path) => store.remove(path)));
    }
  } catch (cause) {
    const advice = "run the command again to delete the remaining files";
    throw new Error(`failed to delete a file: ${(cause as Error).message}; ${advice}`, { cause });
  } finally {
    progress.end();
  }
}
