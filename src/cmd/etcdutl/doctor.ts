// `etcdutl doctor`: an offline, read-only integrity check of a data directory or snapshot, like
// fsck.
//
// It reports the inspection and the plan that startup would make (server/repair/), measures the
// database, and verifies the local records. It then runs the real startup code on an in-memory
// overlay of the directory, to catch any problem that has no dedicated check.

import { type PrefixRow, prefixRows, TopKeysScan } from "../../additions/usage/usage.ts";
import { ETCD_VERSION } from "../../base/etcd-version.ts";
import { FileError } from "../../base/file-error.ts";
import { humanSize } from "../../base/human-size.ts";
import { Job } from "../../base/job.ts";
import { latin1 } from "../../base/latin1.ts";
import { silentLogger } from "../../base/log.ts";
import { shellWord } from "../../base/printable.ts";
import { UnusableDataError } from "../../base/unusable-data-error.ts";
import type { CommandBody } from "../../cli/command.ts";
import type { Clock, Disk } from "../../io/io.ts";
import { MemoryDisk } from "../../io/memory-disk.ts";
import { NodeRandom, randomHashKey } from "../../io/node-random.ts";
import { boot } from "../../server/bootstrap/boot.ts";
import { DRY_RUN_OPTIONS } from "../../server/bootstrap/dry-run.ts";
import { FULL_STOP_ADVICE, needsFullStop } from "../../server/cluster/version-monitor.ts";
import {
  type Inspection,
  inspect,
  lastAppliedIndex,
} from "../../server/repair/inspect/inspection.ts";
import {
  lastResort,
  nextStep,
  type Plan,
  planFor,
  stepAfterRevert,
} from "../../server/repair/plan.ts";
import { membersFromWal } from "../../server/snapshots/logged-members.ts";
import { V2DataError } from "../../server/snapshots/v2-data.ts";
import { Column } from "../../state/accounting/prefix-tree.ts";
import { idText, Members } from "../../state/members.ts";
import {
  type ContentSummary,
  loadMvccFromFile,
  summarize,
} from "../../state/mvcc/content-summary.ts";
import { FileRecords } from "../../state/mvcc/file-records.ts";
import { findHashMismatch, salvageAdvice } from "../../storage/backup/backup.ts";
import { type DataDirOptions, localRecordsOf, memberPaths } from "../../storage/data-dir.ts";
import { ALL_RECORDS } from "../../storage/local-record-table.ts";
import {
  Bucket,
  MetaKey,
  readRevision,
  readUint64,
  wasLastAppliedByQuorate,
} from "../../storage/schema.ts";
import { findBrokenSnapshots } from "../../storage/snapshot/snapshots.ts";
import type { Store } from "../../storage/store.ts";
import { MAX_SMALL_ENTRY_BYTES } from "../../storage/wal/read-log.ts";
import type { WalEntry } from "../../storage/wal/record.ts";
import { reachFrom, readEntries, termAt } from "../../storage/wal/scan.ts";
import { AlarmType, decodeAlarmMember } from "../../wire/generated/messages/rpc-maintenance.ts";
import { KeyValueView, viewKeyValue } from "../../wire/key-value.ts";
import { Exit } from "../common/exit.ts";
import type { View } from "../common/printers.ts";
import { findDeniedPath } from "./as-owner.ts";
import type { UtlSession } from "./utl-session.ts";

const MAX_PREFIX_ROWS = 10;

interface CheckResult {
  readonly path: string;
  readonly report: Report;
  readonly database: DatabaseStats | undefined;
  readonly log?: LogPosition;
}

/** What an operator compares to choose among damaged members. */
interface LogPosition {
  /** Of the last entry that the WAL or the database has. Raft compares these two, in this order. */
  readonly lastTerm: number;
  readonly lastIndex: number;
  /** The last entry whose state can be rebuilt from this directory alone, without any gap. */
  readonly intactIndex: number;
}

function logText({ lastTerm, lastIndex, intactIndex }: LogPosition): string {
  return `log: last term ${lastTerm}, last index ${lastIndex}; the data is intact up to index ${intactIndex}\n`;
}

function prefixLine({ prefix, keys, liveBytes, historyBytes, records }: PrefixSize): string {
  const total = humanSize(liveBytes + historyBytes).padStart(9);
  const live = humanSize(liveBytes).padStart(9);
  const name = prefix === "" ? "(all)" : prefix;
  return `${total} ${live} live ${String(keys).padStart(8)} keys ${String(records).padStart(9)} revisions  ${name}\n`;
}

function findingLine({ severity, path, message, advice }: Finding): string {
  return `${severity.toUpperCase().padEnd(5)} ${path}\n      ${message}\n      → ${advice}\n`;
}

function databaseText(stats: DatabaseStats): string {
  const { sizeBytes, freeBytes, compactRevision, records, tombstones } = stats;
  const { revision, keyCount: keys } = stats.content;
  return (
    `database: ${humanSize(sizeBytes)}, ${humanSize(freeBytes)} free; revision ${revision}, ` +
    `compacted ${compactRevision}; ${keys} keys, ${records} records, ${tombstones} tombstones; ` +
    `${humanSize(stats.liveBytes)} live, ${humanSize(stats.historyBytes)} history\n`
  );
}

function view(result: CheckResult): View {
  const { path, report, database, log } = result;
  const errors = report.findings.filter(({ severity }) => severity === "error").length;
  const status =
    errors === 0 ? "healthy" : `FAILED: ${errors} ${errors === 1 ? "error" : "errors"}`;
  return {
    simple: () => [
      ...(!database ? [] : [databaseText(database), ...database.directories.map(prefixLine)]),
      ...(log === undefined ? [] : [logText(log)]),
      ...report.passed.map((text) => `OK    ${text}\n`),
      ...report.findings.map(findingLine),
      `${path}: ${status}\n`,
    ],
    json: () => [`${jsonText(result)}\n`],
  };
}

function jsonText({ path, report, database, log }: CheckResult): string {
  const { findings, passed, hasErrors } = report;
  const stats = database ?? null;
  return JSON.stringify({ path, healthy: !hasErrors, findings, passed, database: stats, log });
}

async function checkDatabaseFile(
  session: UtlSession,
  path: string,
  report: Report,
): Promise<DatabaseStats | undefined> {
  try {
    const store = await session.openReadOnly(path);
    try {
      const stats = checkDatabase(store, path, report);
      // In a snapshot that etcd wrote, nothing else reveals a changed value.
      if (stats !== undefined && findHashMismatch(store.file) !== undefined)
        report.corrupted(path, "the file does not match its SHA-256");
      if (
        !report.findings.some((finding) => finding.severity === "error" && finding.path === path)
      ) {
        report.ok(`database: pages, records and key index of ${path}`);
      }
      return stats;
    } finally {
      store.closeWhenUnused();
    }
  } catch (error) {
    if (error instanceof FileError || error instanceof Exit) throw error;
    // Pages may have no checksums, so corruption can surface as any kind of decoding error.
    report.corrupted(
      path,
      error instanceof UnusableDataError ? error.problem : (error as Error).message,
    );
    return undefined;
  }
}

/**
 * Startup schedules work for the running member, such as the backend's next commit. A dry run never
 * gets that far, and cannot close what a failed startup has opened, so it drops that work.
 */
function withoutTimers(clock: Clock): Clock {
  return {
    monotonicMs: () => clock.monotonicMs(),
    wallMs: () => clock.wallMs(),
    after: () => ({ cancel() {} }),
    setImmediate() {},
    jobs: clock.jobs,
  };
}

/** Runs the member's startup code on the directory, keeping all writes in memory. */
function dryRunStartup(
  { deps }: UtlSession,
  { dataDir, walDir }: DataDirOptions,
  report: Report,
): void {
  const disk = new MemoryDisk();
  disk.overlay(deps.disk, dataDir);
  if (walDir !== undefined) disk.overlay(deps.disk, walDir);
  const bootDeps = {
    io: { clock: withoutTimers(deps.clock), disk, random: new NodeRandom() },
    log: silentLogger,
    options: { ...DRY_RUN_OPTIONS, dataDir, walDir },
    onFatal(error: Error): void {
      throw error;
    },
  };
  try {
    Job.runSync(boot(bootDeps));
    report.ok("dry-run start");
  } catch (error) {
    if (error instanceof V2DataError) report.error(dataDir, error.problem, error.advice);
    else
      report.corrupted(
        dataDir,
        error instanceof UnusableDataError ? error.problem : (error as Error).message,
      );
  }
}

/** Returns the next step for any damage, which is the one that the member would log. */
function adviceFor(plan: Plan, inspection: Inspection): string {
  if (plan.action === "start" || plan.action === "reset WAL")
    return nextStep(lastResort({ ...inspection, ids: undefined }), inspection);
  const step = nextStep(plan.action, inspection);
  if (plan.action === "quarantine")
    return `${step}. If no Quorate peer is healthy, ${nextStep(lastResort(inspection), inspection)}`;
  return plan.isReverted ? stepAfterRevert(inspection) : step;
}

async function runChecks(
  session: UtlSession,
  path: string,
  walDir: string | undefined,
): Promise<CheckResult> {
  const { disk } = session.deps;
  if (!disk.isDirectory(path)) {
    const report = new Report(salvageAdvice(path));
    return { path, report, database: await checkDatabaseFile(session, path, report) };
  }
  const options = { dataDir: path, walDir };
  const paths = memberPaths(options);
  if (!disk.exists(paths.member)) {
    const report = new Report("pass the member's --data-dir");
    report.corrupted(path, "not a data directory: member/ is missing");
    return { path, report, database: undefined };
  }
  await session.awaitUnlocked(paths.database);
  const inspection = Job.runSync(inspect(disk, options));
  const plan = planFor(inspection);
  const report = new Report(adviceFor(plan, inspection));
  if (plan.action === "start") reportIntactLog(inspection, report);
  else if (plan.action === "reset WAL") {
    const advice =
      "no action needed for Quorate, which continues from the database. This is normal for a copy " +
      "of a running member; otherwise check the disk, because it has lost writes";
    report.note(plan.path, plan.problem, advice);
  } else report.corrupted(plan.path, plan.problem);
  const dropsV2Store = plan.action === "quarantine" || plan.action === "reset WAL";
  if (dropsV2Store && inspection.v2Keys.length > 0) {
    const { problem, advice } = new V2DataError(inspection.v2Keys);
    report.error(path, problem, advice);
  }
  reportOtherDamage(inspection.disk, inspection, report);
  const { commits, corruption, path: databasePath } = inspection.database;
  const isReadable = commits.length > 0 && corruption === undefined;
  const database = isReadable ? await checkDatabaseFile(session, databasePath, report) : undefined;
  if (database !== undefined && plan.action === "start") {
    const store = await session.openReadOnly(databasePath);
    try {
      checkMembers(disk, inspection, store, report);
    } finally {
      store.closeWhenUnused();
    }
  }
  checkLocalRecords(disk, options, report);
  if (plan.action === "start" && !report.hasErrors) dryRunStartup(session, options, report);
  await checkPermissions(options, report);
  return { path, report, database, log: logPositionOf(inspection) };
}

/** The other checks run with the caller's permissions, which for root are not the member's. */
async function checkPermissions(options: DataDirOptions, report: Report): Promise<void> {
  const denied = await findDeniedPath(options);
  if (denied === undefined) return;
  const { dataDir, walDir } = options;
  const paths = [dataDir, ...(walDir === undefined ? [] : [walDir])].map(shellWord).join(" ");
  report.error(
    denied.path,
    `permission denied for the data directory's owner, user ${denied.uid}`,
    `unless the member runs as root, run "chown -hR ${denied.uid} ${paths}"`,
  );
}

export const doctorCommand: CommandBody<UtlSession> = {
  long: `Checks a data directory or snapshot for corruption: the WAL, Raft snapshots, database pages,
records and key index. Prints a size summary, and each problem with a suggested fix.

The member must be stopped. No files are modified. Exits with 1 if any errors are found.`,
  validate: (args) => (args.length === 1 ? undefined : `accepts 1 arg(s), received ${args.length}`),
  prepare(flags) {
    const walDir = flags.string("wal-dir", "", "the member's --wal-dir, if it has one");
    return async (session, args) => {
      session.checkOutputFormat();
      const path = args[0]!;
      session.checkExists(path);
      const result = await runChecks(session, path, walDir.value || undefined);
      session.show(view(result));
      if (result.report.hasErrors) throw new Exit(1);
    };
  },
};

// Database checks. The sizes are those that `etcdctl du` would show.

/** Doctor prints a note if free pages exceed this fraction of the file. */
const FREE_RATIO_THRESHOLD = 0.4;
/** Doctor prints a note if old revisions (history) exceed this fraction of the data. */
const HISTORY_RATIO_THRESHOLD = 0.5;
const PREFIX_LEVELS = 3;

/** The size of all keys under one prefix that ends with "/", or of all keys if `prefix` is "". */
interface PrefixSize {
  readonly prefix: string;
  readonly keys: number;
  readonly liveBytes: number;
  readonly historyBytes: number;
  readonly records: number;
  readonly tombstones: number;
}

interface DatabaseStats extends Omit<PrefixSize, "prefix"> {
  readonly sizeBytes: number;
  readonly freeBytes: number;
  readonly appliedIndex: number;
  readonly term: number;
  readonly revision: number;
  readonly compactRevision: number;
  /** What a member would load from the file. */
  readonly content: ContentSummary;
  /** The largest prefixes, largest first. */
  readonly directories: readonly PrefixSize[];
  readonly mostWrittenKey: string | undefined;
}

/** Returns undefined if the pages are corrupted. */
function checkDatabase(store: Store, path: string, report: Report): DatabaseStats | undefined {
  const problems = store.checkIntegrity();
  for (const problem of problems) {
    report.corrupted(path, `page check: ${problem}`);
  }
  if (problems.length > 0) return undefined;
  const meta = store.db.view.bucket(Bucket.meta);
  const metaUint64 = (key: Uint8Array): number => readUint64(meta?.get(key) ?? new Uint8Array(8));
  const { mvcc } = loadMvccFromFile(store, randomHashKey(new NodeRandom()));
  checkRecords(store, path, report);
  const finished = meta?.get(MetaKey.finishedCompactRev);
  const scheduled = meta?.get(MetaKey.scheduledCompactRev);
  const compactRevision = finished === undefined ? 0 : readRevision(finished).main;
  if (scheduled !== undefined && readRevision(scheduled).main > compactRevision) {
    const revision = readRevision(scheduled).main;
    report.note(
      path,
      `the compaction at revision ${revision} was interrupted`,
      "no action needed; it resumes at the next startup",
    );
  }
  new FileRecords(store).forEach(Bucket.alarm, (key) => {
    const { memberID, alarm } = decodeAlarmMember(key);
    const name = alarm === AlarmType.NOSPACE ? "NOSPACE" : "CORRUPT";
    const advice =
      alarm === AlarmType.NOSPACE ? "etcdctl reclaim" : "etcdctl runbook corrupted-member";
    report.note(path, `member ${memberID.toString(16)} has an active ${name} alarm`, advice);
  });
  const { sizeBytes, freeBytes } = store.db;
  const scan = new TopKeysScan(mvcc);
  Job.runSync(scan.run());
  const sizes = prefixRows(mvcc.spaceUsage, "", PREFIX_LEVELS, scan)!.map(prefixSizeOf);
  const { prefix: _, ...totals } = sizes[0]!;
  sizes.sort((a, b) => b.liveBytes + b.historyBytes - a.liveBytes - a.historyBytes);
  const stats = {
    ...totals,
    sizeBytes,
    freeBytes,
    revision: mvcc.currentRevision,
    compactRevision,
    content: summarize(mvcc),
    appliedIndex: metaUint64(MetaKey.consistentIndex),
    term: metaUint64(MetaKey.term),
    directories: sizes.slice(0, MAX_PREFIX_ROWS),
    mostWrittenKey: (scan.largestHistory ?? scan.mostWritten()[0])?.key,
  };
  noteSizes(path, stats, report);
  return stats;
}

function noteSizes(path: string, stats: DatabaseStats, report: Report): void {
  const { sizeBytes, freeBytes, liveBytes, historyBytes, mostWrittenKey } = stats;
  if (freeBytes > FREE_RATIO_THRESHOLD * sizeBytes && freeBytes > 1 << 20) {
    const percent = Math.round((100 * freeBytes) / sizeBytes);
    report.note(
      path,
      `${percent}% of the file is free pages`,
      "run etcdutl defrag or etcdctl defrag",
    );
  }
  const total = liveBytes + historyBytes;
  if (historyBytes > HISTORY_RATIO_THRESHOLD * total && historyBytes > 1 << 20) {
    const percent = Math.round((100 * historyBytes) / total);
    const most = mostWrittenKey ? `; most-written key: ${mostWrittenKey}` : "";
    report.note(path, `${percent}% of the data is history${most}`, "run etcdctl compaction");
  }
}

function prefixSizeOf({ prefix, sums }: PrefixRow): PrefixSize {
  return {
    prefix,
    keys: sums[Column.Keys]!,
    liveBytes: sums[Column.LiveBytes]!,
    historyBytes: sums[Column.HistoryBytes]!,
    records: sums[Column.Keys]! + sums[Column.HistoryRecords]!,
    tombstones: sums[Column.Tombstones]!,
  };
}

/** Checks that each record is stored under its own revision. The page check covers their order. */
function checkRecords(store: Store, path: string, report: Report): void {
  const record = new KeyValueView();
  new FileRecords(store).scanRecords(1, 0, (main, sub, isTombstone, bytes, start, end) => {
    viewKeyValue(bytes, start, end, record);
    const { keyStart, keyEnd, modRevision } = record;
    // `snapshot restore --bump-revision` writes an empty record, in etcd as well.
    if (isTombstone || end === start || modRevision === main) return true;
    const key = latin1(bytes, keyStart, keyEnd);
    report.corrupted(path, `revision ${main}.${sub} of key ${key} has mod revision ${modRevision}`);
    return true;
  });
}

// The findings of the inspection.

function reportIntactLog({ options, wal, database, received }: Inspection, report: Report): void {
  const { term = 0, commit = 0 } = wal.hardState ?? {};
  const snapshotIndex = wal.snapshots.at(-1)?.index ?? 0;
  const appliedIndex = lastAppliedIndex(database.commits);
  report.ok(
    `WAL: entries ${snapshotIndex + 1} to ${wal.lastIndex}, term ${term}, commit ${commit}`,
  );
  if (received !== undefined && appliedIndex < snapshotIndex) {
    const text = "the member stopped while it was installing this snapshot from the leader";
    report.note(
      received.path,
      text,
      "no action needed; the installation completes at the next startup",
    );
  } else {
    report.ok(
      `applied index: ${appliedIndex}, ${wal.lastIndex - appliedIndex} entries behind the WAL`,
    );
  }
  if (wal.tornOffset === undefined) return;
  report.note(
    memberPaths(options).wal,
    `torn write at offset ${wal.tornOffset}`,
    "no action needed; nothing shows that the write was acknowledged, and startup discards it",
  );
}

/** Reports the damage that has not decided the plan. */
function reportOtherDamage(
  disk: Disk,
  { options, wal, database }: Inspection,
  report: Report,
): void {
  const isNew = (path: string): boolean => report.findings.every((other) => other.path !== path);
  const { path, corruption } = database;
  if (corruption !== undefined && isNew(path)) report.corrupted(path, corruption);
  for (const { error, isObsolete } of wal.holes.filter((hole) => isNew(hole.error.path))) {
    const advice = "check the disk; Quorate starts without this old segment, but etcd may not";
    if (isObsolete) report.note(error.path, error.problem, advice);
    else report.corrupted(error.path, error.problem);
  }
  const { snap } = memberPaths(options);
  for (const error of disk.isDirectory(snap) ? findBrokenSnapshots(disk, snap) : []) {
    report.note(error.path, error.message, "check the disk; the member starts without this file");
  }
}

function logPositionOf({ wal, database, received }: Inspection): LogPosition {
  const appliedIndex = lastAppliedIndex(database.commits);
  const isIntact = database.corruption === undefined && appliedIndex > 0;
  const startsEmpty = !wal.mayBeRestored;
  return {
    lastTerm: Math.max(termAt(wal, wal.lastIndex) ?? 0, isIntact ? database.commits[0]!.term : 0),
    lastIndex: Math.max(wal.lastIndex, appliedIndex),
    intactIndex: Math.max(
      isIntact ? reachFrom(wal, appliedIndex) : 0,
      received?.appliedIndex ? reachFrom(wal, received.appliedIndex) : 0,
      startsEmpty ? reachFrom(wal, 0) : 0,
    ),
  };
}

// Membership check. It compares the database's member list with the one derived from the WAL, as a
// member does when it starts on data written by etcd.

const MEMBERSHIP_ADVICE =
  "no action needed for Quorate, which corrects it at startup; etcd 3.6 and later would use the " +
  "outdated record";

function checkMembers(
  disk: Disk,
  { options: directories, wal }: Inspection,
  store: Store,
  report: Report,
): void {
  const records = new FileRecords(store);
  if (wasLastAppliedByQuorate(records)) return;
  const { snap: snapDirectory, database } = memberPaths(directories);
  const options = { maxLearners: Number.POSITIVE_INFINITY, serverVersion: ETCD_VERSION };
  const members = new Members(records, options);
  members.restore();
  const index = records.get("meta", MetaKey.consistentIndex);
  const snapshot = wal.snapshots.at(-1)!;
  const entries: WalEntry[] = [];
  for (const entry of readEntries(disk, wal, { after: snapshot.index, last: wal.lastIndex })) {
    if (entry.data.length <= MAX_SMALL_ENTRY_BYTES) entries.push(entry);
  }
  const walMembers = membersFromWal({
    disk,
    snapDirectory,
    entries,
    maxLearners: options.maxLearners,
    snapshot,
    appliedIndex: index === undefined ? 0 : readUint64(index),
  });
  if (walMembers === undefined) return;
  if (walMembers.all().length > 1 && needsFullStop(members.clusterVersion)) {
    report.note(database, `the cluster version is ${members.clusterVersion}`, FULL_STOP_ADVICE);
  }
  const corrections = members.findCorrections(walMembers);
  for (const { id, description: what } of corrections) {
    const text = `member ${idText(id)} is out of date in the database: according to the WAL, it ${what}`;
    report.note(database, text, MEMBERSHIP_ADVICE);
  }
  if (corrections.length === 0) report.ok("members: the database and the WAL agree");
}

// Local records.

function checkLocalRecords(disk: Disk, options: DataDirOptions, report: Report): void {
  const records = localRecordsOf(disk, options);
  const valid: string[] = [];
  for (const record of ALL_RECORDS) {
    const file = records.inspect(record);
    if (file.kind === "valid") valid.push(record.fileName);
    if (file.kind !== "corrupted") continue;
    const path = records.pathOf(record);
    const policy = record.ifCorrupted;
    if (policy.action === "refuse to start") report.error(path, file.problem, policy.remedy);
    else report.note(path, file.problem, `check the disk; ${policy.effect}`);
  }
  if (valid.length > 0) report.ok(`local records: ${valid.join(", ")}`);
}

// The report.

interface Finding {
  readonly severity: "error" | "note";
  readonly path: string;
  readonly message: string;
  readonly advice: string;
}

class Report {
  readonly findings: Finding[] = [];
  /** Checks that passed. */
  readonly passed: string[] = [];
  /** The next step for any corruption. */
  readonly #defaultAdvice: string;

  constructor(defaultAdvice: string) {
    this.#defaultAdvice = defaultAdvice;
  }

  get hasErrors(): boolean {
    return this.findings.some(({ severity }) => severity === "error");
  }

  error(path: string, message: string, advice: string): void {
    this.findings.push({ severity: "error", path, message, advice });
  }

  corrupted(path: string, message: string): void {
    this.error(path, message, this.#defaultAdvice);
  }

  note(path: string, message: string, advice: string): void {
    this.findings.push({ severity: "note", path, message, advice });
  }

  ok(check: string): void {
    this.passed.push(check);
  }
}
