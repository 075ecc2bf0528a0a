// `etcdutl backup`: lists, verifies and restores the automatic backups in a directory or a bucket.
//
// A timeline is one continuous history of a cluster. A restore or --force-new-cluster starts a new
// timeline. A timeline has two kinds of files: full backups and segments. A segment contains Raft
// entries that --backup-continuous has archived.

import { dirname } from "node:path";
import {
  closedText,
  describeEnd,
  formatRestorePoint,
  type RestoreTarget,
  readCatalog,
  selectTimeline,
  type Timeline,
} from "../../additions/backup/archive-catalog.ts";
import { findRestorable, type RestorableRange } from "../../additions/backup/listing.ts";
import { type RecoveryDeps, recover, verifyTimeline } from "../../additions/backup/restore.ts";
import { isReplaced } from "../../additions/backup/timeline-succession.ts";
import { shortDurationText } from "../../base/duration-text.ts";
import { countOf } from "../../base/english.ts";
import type { CommandBody } from "../../cli/command.ts";
import type { FlagSet } from "../../cli/flag-set.ts";
import { parseTypedDuration } from "../../cli/typed-duration.ts";
import { withArchive } from "../../daemon/backup/open-archive.ts";
import { removeQuietly } from "../../io/io.ts";
import { isoTime } from "../../io/system-clock.ts";
import { badArguments, Exit, ExitCode } from "../common/exit.ts";
import { tableView, textView, type View } from "../common/printers.ts";
import { ProgressLine } from "../common/progress-line.ts";
import { PAST_TIME_HELP, parseTimeArgument } from "../common/time-argument.ts";
import { defineRestoreFlags, prepareRestore } from "./snapshot.ts";
import type { UtlSession } from "./utl-session.ts";

export const LOCATION_HELP = `LOCATION is the value of the server's --backup-dir: a directory, or
s3://BUCKET/PREFIX[?endpoint=URL&region=REGION] with the settings of the aws CLI.`;

export function locationOf(args: readonly string[]): string {
  if (args.length !== 1) throw badArguments("expected one argument: a directory or an s3:// URL");
  return args[0]!;
}

function warnAboutFile(session: UtlSession, path: string, error: Error): void {
  session.deps.console.err(`Warning: cannot use ${path}: ${error.message}\n`);
}

/**
 * Defines the flags for reading backup files. Returns a getter for --timeline and a function that
 * opens the archive.
 */
function defineArchiveFlags(flags: FlagSet) {
  const identities = flags.strings(
    "age-identity",
    [],
    "private key files, in the format of the age tool, for decrypting backups",
  );
  const timeline = flags.string(
    "timeline",
    "",
    'ID of the timeline to read, from the TIMELINE column of "backup list"',
  );
  const tempDir = flags.string(
    "temp-dir",
    "",
    "directory with space for twice the database size (default $TMPDIR or /tmp)",
  );
  return {
    timelineId: (): string | undefined => timeline.value || undefined,
    /**
     * Opens the backups at `location` and calls `use` with them. For each file that turns out to be
     * unusable, it prints a warning and adds the path to the `badFiles` set that `use` receives.
     */
    async open<Result>(
      session: UtlSession,
      location: string,
      use: (timelines: Timeline[], deps: RecoveryDeps, badFiles: Set<string>) => Promise<Result>,
    ): Promise<Result> {
      const { console, clock } = session.deps;
      const progress = new ProgressLine(console, () => clock.monotonicMs());
      const badFiles = new Set<string>();
      const options = {
        location,
        identityFiles: identities.value,
        tempDir: tempDir.value,
        onProgress: progress.update.bind(progress),
        onWarning(text: string): void {
          progress.end();
          console.err(`Warning: ${text}\n`);
        },
        onBadFile(path: string, error: Error): void {
          progress.end();
          if (!badFiles.has(path)) warnAboutFile(session, path, error);
          badFiles.add(path);
        },
      };
      try {
        return await withArchive(options, (timelines, deps) => use(timelines, deps, badFiles));
      } finally {
        progress.end();
      }
    },
  };
}

function rangesView(restorable: readonly RestorableRange[]): View {
  const ranges = restorable.map(
    ({ timeline, firstBackup, toRevision, periods, memberIds, recipients }) => ({
      timeline: timeline.id,
      clusterId: timeline.clusterId,
      fromRevision: firstBackup.revision,
      toRevision,
      fullBackup: firstBackup.name,
      fullBackupTime: isoTime(firstBackup.unixMs),
      periods: periods.map(({ fromMs, toMs }) => ({ from: isoTime(fromMs), to: isoTime(toMs) })),
      memberIds,
      recipients,
    }),
  );
  // Each restorable range of revisions gets one table row for each time period that --to-time can
  // select. If a range has none, it gets one row with the time of its full backup.
  const rows = ranges.flatMap((range) => {
    const { timeline, clusterId, fromRevision, toRevision, periods, memberIds } = range;
    const times = periods.length > 0 ? periods : [{ from: range.fullBackupTime, to: "-" }];
    const revisions = `${fromRevision}-${toRevision}`;
    return times.map(({ from, to }, at) =>
      at === 0
        ? [
            timeline,
            clusterId,
            revisions,
            from,
            to,
            `${memberIds.length}`,
            range.recipients || "none",
          ]
        : ["", "", "", from, to, "", ""],
    );
  });
  const headers = ["timeline", "cluster ID", "revisions", "from", "to", "members", "key"];
  return {
    ...tableView((table) => [table(headers, rows)]),
    json: () => [`${JSON.stringify({ ranges })}\n`],
  };
}

export const listCommand: CommandBody<UtlSession> = {
  long: `Lists the revisions and times that can be restored. The command reads only names and sizes, so it
needs no decryption key. To check the content of the files, use "backup verify".

Each row is a range of restorable revisions. If a row shows no end time, --to-time cannot select a
point in that range, so use --to-revision. MEMBERS counts the members whose files are at this
location. KEY shows the end of each public key whose private key restores the range.

A timeline is one history of a cluster. Every restore and recovery from quorum loss starts a new
timeline, because revision numbers may repeat afterwards.

${LOCATION_HELP}`,
  prepare: () => async (session, args) => {
    const location = locationOf(args);
    session.checkOutputFormat();
    const { openDestination } = await import("../../daemon/backup/destination.ts");
    const source = await openDestination({ location });
    const timelines = await readCatalog(source, warnAboutFile.bind(null, session), {
      listedCount: Infinity,
    });
    if (timelines.length === 0) throw new Error("found no backups at this location");
    const { backups, ranges } = await findRestorable(timelines, source.measure);
    session.show(rangesView(ranges));
    const warn = (text: string): void => session.deps.console.err(`Warning: ${text}\n`);
    for (const { name, state } of backups) {
      if (state === "corrupted") warn(`cannot use ${name}: it has been truncated or overwritten`);
    }
    for (const timeline of timelines) {
      if (timeline.isClosed) warn(closedText(timeline));
      if (timeline.backups.length === 0)
        warn(`timeline ${timeline.id} has segments but no full backup`);
    }
  },
};

function ageProblem(newestMs: number, nowMs: number, maxAgeMs: number): string | undefined {
  const ageMs = nowMs - newestMs;
  if (Math.abs(ageMs) <= maxAgeMs) return undefined;
  const point = `the newest restorable point, ${isoTime(newestMs)},`;
  // Otherwise, one file from a host with a wrong clock would hide that the backups have stopped.
  if (ageMs < 0) return `${point} is in the future, so its age is unknown; check the clocks`;
  return `${point} is ${shortDurationText(ageMs)} old, which exceeds --max-age`;
}

export const verifyCommand: CommandBody<UtlSession> = {
  long: `Downloads and checks every file, and replays all archived changes. Exits with status 1 if a
file is missing or corrupted, even if a restore could use another member's files instead.

With --max-age, it also fails if the newest restorable point is too old, so that a scheduled run
notices backups that have stopped. The limit applies to each timeline, except for one that had ended
before another began, as it does at a restore.

${LOCATION_HELP}`,
  example: "  etcdutl backup verify /var/backups/etcd --max-age 25h",
  prepare(flags) {
    const archive = defineArchiveFlags(flags);
    const maxAgeNs = flags.durationNs(
      "max-age",
      0,
      "fail if the newest restorable point is older than this, such as 25h",
      parseTypedDuration,
    );
    return async (session, args) => {
      session.checkOutputFormat();
      if (maxAgeNs.changed && maxAgeNs.value <= 0) throw badArguments("--max-age must be positive");
      // Ages count from the listing, because a verification can take longer than --max-age.
      const startMs = session.deps.clock.wallMs();
      const lines: string[] = [];
      const timelines: object[] = [];
      let problemCount = 0;
      await archive.open(session, locationOf(args), async (all, deps, badFiles) => {
        const id = archive.timelineId();
        // If there are no timelines, `selectTimeline` throws the error that says so.
        const verifiesAll = id === undefined && all.length > 0;
        const selected = verifiesAll ? all : [selectTimeline(all, id, /* target */ undefined)];
        for (const timeline of selected) {
          badFiles.clear();
          const { problems, segmentCount, newestMs } = await verifyTimeline(deps, timeline);
          if (maxAgeNs.changed && newestMs !== undefined && !isReplaced(timeline, selected)) {
            const problem = ageProblem(newestMs, startMs, maxAgeNs.value / 1e6);
            if (problem !== undefined) problems.push(problem);
          }
          const count = problems.length + badFiles.size;
          const backups = countOf(timeline.backups.length, "full backup");
          const segments = countOf(segmentCount, "segment");
          const result = count === 0 ? "OK" : countOf(count, "problem");
          lines.push(`Timeline ${timeline.id}: ${backups}, ${segments}: ${result}\n`);
          for (const problem of problems) lines.push(`  ${problem}\n`);
          problemCount += count;
          timelines.push({
            timeline: timeline.id,
            fullBackups: timeline.backups.length,
            segments: segmentCount,
            newestTime: newestMs === undefined ? undefined : isoTime(newestMs),
            problems,
            unusableFiles: [...badFiles],
          });
        }
      });
      session.show(textView(lines.join(""), { ok: problemCount === 0, timelines }));
      if (problemCount > 0) {
        throw new Exit(ExitCode.Error, `found ${countOf(problemCount, "problem")}`);
      }
    };
  },
};

export const restoreCommand: CommandBody<UtlSession> = {
  long: `Rebuilds the data as it was at a time or revision, from a full backup and the later changes that
continuous backup (--backup-continuous) has archived. The default is the newest recoverable point.

With --output, the command writes a snapshot file that either Quorate or etcd can
restore. With --data-dir, it creates one member's data directory. Unless you pass --bump-revision,
that member starts at a revision derived from the time, so that clients list their keys again. To
restore several members, write one snapshot file and restore that file on every host, so that all
members get identical data.

${LOCATION_HELP}`,
  example: `  etcdutl backup restore /var/backups/etcd --to-time 10m --output snapshot.db
  etcdutl backup restore s3://backups/prod --to-revision 4711 --data-dir /var/lib/etcd`,
  prepare(flags) {
    const archive = defineArchiveFlags(flags);
    const toTime = flags.string("to-time", "", `time to restore to: ${PAST_TIME_HELP}`);
    const toRevision = flags.unsigned("to-revision", 0n, "revision to restore");
    const output = flags.string("output", "", "snapshot file to create");
    const dataDirFlags = defineRestoreFlags(flags);
    return async (session, args) => {
      const { disk, clock } = session.deps;
      const location = locationOf(args);
      session.checkOutputFormat();
      if (toTime.changed && toRevision.changed) {
        throw badArguments("--to-time and --to-revision cannot be used together");
      }
      let target: RestoreTarget | undefined;
      if (toTime.changed) {
        const { unixMs, explanation } = parseTimeArgument(toTime.value, clock.wallMs());
        session.deps.console.err(`${explanation}\n`);
        target = { unixMs };
      }
      if (toRevision.changed) target = { revision: Number(toRevision.value) };
      const hasOutput = output.value !== "";
      if (!hasOutput && dataDirFlags.dataDir.value === "")
        throw badArguments("set --output or --data-dir");
      const conflict = hasOutput && Object.values(dataDirFlags).find(({ changed }) => changed);
      if (conflict) throw badArguments(`--${conflict.name} cannot be used with --output`);
      if (hasOutput && disk.exists(output.value)) throw new Error(`${output.value} already exists`);
      const createDataDir = hasOutput
        ? undefined
        : await prepareRestore(session, dataDirFlags, { bumpsByDefault: true });

      const restored = await archive.open(session, location, async (timelines, deps) => {
        const timeline = selectTimeline(timelines, archive.timelineId(), target);
        const replayer = await recover(deps, timeline, target);
        const { revision, unixMs } = replayer;
        const tempPath = hasOutput
          ? `${output.value}.${crypto.randomUUID()}.part`
          : `${deps.scratchDir}/snapshot.db`;
        try {
          await replayer.save(tempPath).finally(() => replayer.close());
          if (createDataDir !== undefined) await createDataDir(tempPath);
          else {
            disk.rename(tempPath, output.value);
            disk.syncDirectory(dirname(output.value));
          }
        } finally {
          removeQuietly(disk, tempPath);
        }
        return { timeline, revision, unixMs };
      });
      const path = output.value || dataDirFlags.dataDir.value;
      showRestored(session, { ...restored, path, isNewest: target === undefined });
    };
  },
};

interface Restored {
  readonly timeline: Timeline;
  readonly revision: number;
  /** 0 if the time is unknown. */
  readonly unixMs: number;
  readonly path: string;
  /** True if no time or revision was requested. */
  readonly isNewest: boolean;
}

function showRestored(session: UtlSession, restored: Restored): void {
  const { timeline, revision, unixMs, path, isNewest } = restored;
  const { console, clock } = session.deps;
  const point = formatRestorePoint(revision, unixMs);
  const text = `Restored ${point} of timeline ${timeline.id} to ${path}\n`;
  const time = unixMs > 0 ? isoTime(unixMs) : undefined;
  const data = { timeline: timeline.id, revision, time, path };
  if (!isNewest) {
    session.show(textView(text, data));
    return;
  }
  // Lets the operator check that the newest state at the location is as recent as expected.
  const { endMs, doubts } = describeEnd(timeline);
  const backupsEnd = isoTime(endMs);
  const age = shortDurationText(clock.wallMs() - endMs);
  const end = `The backups end at ${backupsEnd}, ${age} ago. Later changes are not included.\n`;
  session.show(textView(text + end, { ...data, backupsEnd, warnings: doubts }));
  for (const doubt of doubts) console.err(`Warning: ${doubt}\n`);
}
