// `etcdutl doctor`: an offline, read-only integrity check of a data directory or snapshot, like
// fsck.
//
// It checks the WAL, the .snap files and the database individually and against each other, and
// verifies the local records. It then runs the real startup code on an in-memory overlay of the
// directory, so that it also catches any problem that would prevent the member from starting but
// has no dedicated check.

import { assert } from "../../base/assert.ts";
import { ETCD_VERSION } from "../../base/etcd-version.ts";
import { FileError } from "../../base/file-error.ts";
import { humanSize } from "../../base/human-size.ts";
import { Job } from "../../base/job.ts";
import { latin1 } from "../../base/latin1.ts";
import { silentLogger } from "../../base/log.ts";
import { UnusableDataError } from "../../base/unusable-data-error.ts";
import type { CommandBody } from "../../cli/command.ts";
import type { Clock, Disk } from "../../io/io.ts";
import { MemoryDisk } from "../../io/memory-disk.ts";
import { NodeRandom, randomHashKey } from "../../io/node-random.ts";
import { recoveryAdvice } from "../../server/bootstrap/advice.ts";
import { boot } from "../../server/bootstrap/boot.ts";
import { DRY_RUN_OPTIONS } from "../../server/bootstrap/dry-run.ts";
import { V2DataError } from "../../server/bootstrap/v2-data.ts";
import { membersFromWal } from "../../server/snapshots/logged-members.ts";
import { Column } from "../../state/accounting/prefix-tree.ts";
import { idText, Members } from "../../state/members.ts";
import {
  type ContentSummary,
  loadMvccFromFile,
  summarize,
} from "../../state/mvcc/content-summary.ts";
import { FileRecords } from "../../state/mvcc/file-records.ts";
import type { Mvcc } from "../../state/mvcc/mvcc.ts";
import { type DataDirOptions, localRecordsOf, memberPaths } from "../../storage/data-dir.ts";
import { ALL_RECORDS } from "../../storage/local-record-table.ts";
import {
  Bucket,
  MetaKey,
  readRevision,
  readUint64,
  wasLastAppliedByQuorate,
} from "../../storage/schema.ts";
import {
  listSnapshots,
  readSnapshot,
  SnapError,
  snapshotDbFileName,
} from "../../storage/snapshot/snapshots.ts";
import type { Store } from "../../storage/store.ts";
import { readLog, validSnapshots, type WalSnapshot } from "../../storage/wal/read-log.ts";
import type { WalEntry } from "../../storage/wal/record.ts";
import { WalError } from "../../storage/wal/segment.ts";
import { AlarmType, decodeAlarmMember } from "../../wire/generated/messages/rpc-maintenance.ts";
import { KeyValueView, viewKeyValue } from "../../wire/key-value.ts";
import { Exit } from "../common/exit.ts";
import type { View } from "../common/printers.ts";
import type { UtlSession } from "./utl-session.ts";

const MAX_PREFIX_ROWS = 10;

/**
 * Options for the dry-run startup. The member's real flags are unknown, but none of these options
 * affects whether a member can start.
 */
interface CheckResult {
  readonly path: string;
  readonly report: Report;
  readonly database: DatabaseStats | undefined;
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
  const revision = stats.content?.revision ?? stats.revision;
  const keys = stats.content?.keyCount ?? stats.keys;
  return (
    `database: ${humanSize(sizeBytes)}, ${humanSize(freeBytes)} free; revision ${revision}, ` +
    `compacted ${compactRevision}; ${keys} keys, ${records} records, ${tombstones} tombstones; ` +
    `${humanSize(stats.liveBytes)} live, ${humanSize(stats.historyBytes)} history\n`
  );
}

function view({ path, report, database }: CheckResult): View {
  const directories = database?.directories.slice(0, MAX_PREFIX_ROWS) ?? [];
  const errors = report.findings.filter(({ severity }) => severity === "error").length;
  const status =
    errors === 0 ? "healthy" : `FAILED: ${errors} ${errors === 1 ? "error" : "errors"}`;
  return {
    simple: () => [
      ...(database === undefined ? [] : [databaseText(database)]),
      ...directories.map(prefixLine),
      ...report.passed.map((text) => `OK    ${text}\n`),
      ...report.findings.map(findingLine),
      `${path}: ${status}\n`,
    ],
    json: () => [`${jsonText(path, report, database)}\n`],
  };
}

function jsonText(path: string, report: Report, database: DatabaseStats | undefined): string {
  const { findings, passed, hasErrors } = report;
  const directories = database?.directories.slice(0, MAX_PREFIX_ROWS);
  const stats = database === undefined ? null : { ...database, directories };
  return JSON.stringify({ path, healthy: !hasErrors, findings, passed, database: stats });
}

async function checkDatabaseFile(
  session: UtlSession,
  path: string,
  report: Report,
): Promise<DatabaseStats | undefined> {
  if (!session.deps.disk.exists(path)) {
    report.corrupted(path, "the database file is missing", "restore the missing file");
    return undefined;
  }
  try {
    const store = await session.openReadOnly(path);
    try {
      const stats = checkDatabase(store, path, report);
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

async function runChecks(
  session: UtlSession,
  path: string,
  walDir: string | undefined,
): Promise<CheckResult> {
  const { disk } = session.deps;
  if (!disk.isDirectory(path)) {
    const report = new Report("use another backup");
    return { path, report, database: await checkDatabaseFile(session, path, report) };
  }
  const options = { dataDir: path, walDir };
  const report = new Report(recoveryAdvice(disk, options));
  const { database: databasePath, member, snap } = memberPaths(options);
  if (!disk.exists(member)) {
    report.error(path, "not a data directory: member/ is missing", "pass the member's --data-dir");
    return { path, report, database: undefined };
  }
  const wal = checkWal(disk, options, report);
  const database = await checkDatabaseFile(session, databasePath, report);
  if (wal !== undefined && database !== undefined) {
    const receivedSnapshotPath = `${snap}/${snapshotDbFileName(wal.firstIndex - 1)}`;
    if (database.appliedIndex < wal.firstIndex - 1 && disk.exists(receivedSnapshotPath)) {
      const text = "the member stopped while it was installing this snapshot from the leader";
      report.note(
        receivedSnapshotPath,
        text,
        "no action needed; the installation completes at the next startup",
      );
    } else checkAppliedIndex(wal, { ...database, path: databasePath }, report);
    const store = await session.openReadOnly(databasePath);
    checkMembers(disk, path, wal, store, report);
    store.closeWhenUnused();
  }
  checkLocalRecords(disk, options, report);
  if (wal !== undefined && !report.hasErrors) dryRunStartup(session, options, report);
  return { path, report, database };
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

// Database checks. Sizes are computed by a simple scan of all records. The scan does not use the
// code with which a running member tracks sizes, so that the two results can be cross-checked.

/** Doctor prints a note if free pages exceed this fraction of the file. */
const FREE_RATIO_THRESHOLD = 0.4;
/** Doctor prints a note if old revisions (history) exceed this fraction of the data. */
const HISTORY_RATIO_THRESHOLD = 0.5;
const PREFIX_LEVELS = 3;
/** Bounds the memory for statistics, because every key may have a prefix of its own. */
const MAX_PREFIXES_PER_LEVEL = 100_000;

/** The size of all keys under one prefix that ends with "/", or of all keys if `prefix` is "". */
interface PrefixSize {
  readonly prefix: string;
  keys: number;
  liveBytes: number;
  historyBytes: number;
  records: number;
}

interface DatabaseStats {
  readonly sizeBytes: number;
  readonly freeBytes: number;
  readonly appliedIndex: number;
  readonly term: number;
  readonly revision: number;
  readonly compactRevision: number;
  /** What a member would load from the file; undefined if its pages are corrupted. */
  readonly content: ContentSummary | undefined;
  readonly keys: number;
  readonly records: number;
  readonly tombstones: number;
  readonly liveBytes: number;
  readonly historyBytes: number;
  /** Sorted by size, largest first. */
  readonly directories: readonly PrefixSize[];
  /** The key with the most revisions in the file. */
  readonly mostWritten: { readonly key: string; readonly records: number } | undefined;
}

function checkDatabase(store: Store, path: string, report: Report): DatabaseStats {
  const problems = store.checkIntegrity();
  for (const problem of problems) {
    report.corrupted(path, `page check: ${problem}`);
  }
  const meta = store.db.view.bucket(Bucket.meta);
  const metaUint64 = (key: Uint8Array): number => readUint64(meta?.get(key) ?? new Uint8Array(8));
  let scan = new RecordScan(path, report, /* mvcc */ undefined);
  let content: ContentSummary | undefined;
  if (problems.length === 0) {
    const { mvcc } = loadMvccFromFile(store, randomHashKey(new NodeRandom()));
    scan = new RecordScan(path, report, mvcc);
    new FileRecords(store).scanRecords(/* fromMain */ 1, /* fromSub */ 0, scan.visit);
    checkAccounting(mvcc, path, scan, report);
    content = summarize(mvcc);
    if (scan.hasOmittedPrefixes) {
      const text = `sizes cover only the first ${MAX_PREFIXES_PER_LEVEL} prefixes of each depth`;
      report.note(path, text, "no action needed; the totals are complete");
    }
  }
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
  const stats = {
    sizeBytes,
    freeBytes,
    compactRevision,
    content,
    appliedIndex: metaUint64(MetaKey.consistentIndex),
    term: metaUint64(MetaKey.term),
    ...scan.result(),
  };
  noteSizes(path, stats, report);
  return stats;
}

function noteSizes(path: string, stats: DatabaseStats, report: Report): void {
  const { sizeBytes, freeBytes, liveBytes, historyBytes, mostWritten } = stats;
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
    const most = mostWritten === undefined ? "" : `; most-written key: ${mostWritten.key}`;
    report.note(path, `${percent}% of the data is history${most}`, "run etcdctl compaction");
  }
}

/** Cross-checks the key index and its size accounting against the scan. */
function checkAccounting(mvcc: Mvcc, path: string, scan: RecordScan, report: Report): void {
  const { keys, liveBytes, historyBytes } = scan.result();
  const { index, spaceUsage } = mvcc;
  const pairs = [
    ["keys", index.liveCount, keys],
    ["live bytes", spaceUsage.total(Column.LiveBytes), liveBytes],
    ["history bytes", spaceUsage.total(Column.HistoryBytes), historyBytes],
  ] as const;
  for (const [what, indexValue, scanValue] of pairs) {
    if (indexValue === scanValue) continue;
    const text = `${what}: the index reports ${indexValue}, but the scan found ${scanValue}`;
    report.error(path, text, "this is a bug; please report it and keep the file");
  }
}

class RecordScan {
  hasOmittedPrefixes = false;
  readonly #path: string;
  readonly #report: Report;
  readonly #view = new KeyValueView();
  readonly #index: Mvcc["index"] | undefined;
  // These two are indexed by slot, a key's ID in the index. A Map holds only 2^24 entries.
  /** Size of the newest record of each live key. */
  readonly #liveRecordBytes: Uint32Array;
  readonly #recordCounts: Uint32Array;
  #mostWritten: DatabaseStats["mostWritten"];
  readonly #prefixCountsByLevel = new Uint32Array(PREFIX_LEVELS + 1);
  readonly #prefixSizes = new Map<string, PrefixSize>();
  #lastRevision = 0;
  #lastSub = 0;
  #records = 0;
  #tombstones = 0;

  /** `mvcc` was loaded from the same file. Without it, no record may be visited. */
  constructor(path: string, report: Report, mvcc: Mvcc | undefined) {
    this.#path = path;
    this.#report = report;
    this.#index = mvcc?.index;
    const slotCount = mvcc?.spaceUsage.slotCount ?? 0;
    this.#liveRecordBytes = new Uint32Array(slotCount);
    this.#recordCounts = new Uint32Array(slotCount);
  }

  readonly visit = (
    main: number,
    sub: number,
    tombstone: boolean,
    bytes: Uint8Array,
    start: number,
    end: number,
  ): boolean => {
    const view = this.#view;
    viewKeyValue(bytes, start, end, view);
    const key = latin1(bytes, view.keyStart, view.keyEnd);
    // `snapshot restore --bump-revision` writes an empty record, in etcd as well. Like a tombstone,
    // it has no mod revision to check.
    this.#check(main, sub, tombstone || end === start, key);
    this.#records++;
    if (tombstone) this.#tombstones++;
    const slot = this.#index!.find(bytes, view.keyStart, view.keyEnd);
    assert(slot >= 0, "a record's key is not in the index (revision)", main);
    const records = ++this.#recordCounts[slot]!;
    if (records > (this.#mostWritten?.records ?? 0)) this.#mostWritten = { key, records };
    // The record's key in the database is its revision: 17 bytes, plus a marker for a tombstone.
    const sizeBytes = end - start + (tombstone ? 18 : 17);
    const previous = this.#liveRecordBytes[slot]!;
    for (const prefixSize of this.#prefixSizesOf(key)) {
      prefixSize.records++;
      prefixSize.liveBytes += (tombstone ? 0 : sizeBytes) - previous;
      prefixSize.historyBytes += previous + (tombstone ? sizeBytes : 0);
      prefixSize.keys += (tombstone ? 0 : 1) - (previous > 0 ? 1 : 0);
    }
    this.#liveRecordBytes[slot] = tombstone ? 0 : sizeBytes;
    return true;
  };

  result() {
    const all = this.#prefixSizes.get("");
    const total = (entry: PrefixSize): number => entry.liveBytes + entry.historyBytes;
    return {
      revision: this.#lastRevision,
      keys: all?.keys ?? 0,
      records: this.#records,
      tombstones: this.#tombstones,
      liveBytes: all?.liveBytes ?? 0,
      historyBytes: all?.historyBytes ?? 0,
      directories: [...this.#prefixSizes.values()].sort((a, b) => total(b) - total(a)),
      mostWritten: this.#mostWritten,
    };
  }

  #check(main: number, sub: number, lacksModRevision: boolean, key: string): void {
    const report = this.#report;
    const at = `revision ${main}.${sub}`;
    const isOrdered =
      main > this.#lastRevision || (main === this.#lastRevision && sub > this.#lastSub);
    if (!isOrdered && this.#records > 0) report.corrupted(this.#path, `${at} is out of order`);
    if (!lacksModRevision && this.#view.modRevision !== main) {
      const text = `${at} of key ${key} has mod revision ${this.#view.modRevision}`;
      report.corrupted(this.#path, text);
    }
    this.#lastRevision = main;
    this.#lastSub = sub;
  }

  /**
   * Yields the statistics of the empty prefix and of each of the key's prefixes that end with "/",
   * up to PREFIX_LEVELS deep.
   */
  *#prefixSizesOf(key: string): Iterable<PrefixSize> {
    let end = 0;
    for (let level = 0; level <= PREFIX_LEVELS; level++) {
      const prefix = key.slice(0, end);
      let prefixSize = this.#prefixSizes.get(prefix);
      if (prefixSize === undefined) {
        if (this.#prefixCountsByLevel[level] === MAX_PREFIXES_PER_LEVEL) {
          this.hasOmittedPrefixes = true;
          return;
        }
        this.#prefixCountsByLevel[level]!++;
        prefixSize = { prefix, keys: 0, liveBytes: 0, historyBytes: 0, records: 0 };
        this.#prefixSizes.set(prefix, prefixSize);
      }
      yield prefixSize;
      const slash = key.indexOf("/", end);
      if (slash < 0) return;
      end = slash + 1;
    }
  }
}

// WAL and .snap file checks. These files are read without taking a lock.

const MISMATCH_ADVICE = "restore the matching WAL or database file";

interface WalSummary {
  readonly firstIndex: number;
  readonly lastIndex: number;
  readonly entries: readonly WalEntry[];
}

function checkWal(disk: Disk, options: DataDirOptions, report: Report): WalSummary | undefined {
  const { wal } = memberPaths(options);
  if (!disk.exists(wal)) {
    report.corrupted(
      wal,
      "the WAL is missing",
      "if the member has a --wal-dir, pass it to doctor too; otherwise restore the missing files",
    );
    return undefined;
  }
  try {
    const walSnapshots = validSnapshots(disk, wal);
    checkSnapFiles(disk, options.dataDir, walSnapshots, report);
    const from = walSnapshots.at(-1);
    if (from === undefined) {
      report.corrupted(wal, "the WAL has no valid snapshot record, not even the initial one");
      return undefined;
    }
    // Treat every entry as applied, so that only the newest entries and the small ones are kept.
    // The small ones include the conf changes that `checkMembers` needs.
    const readOptions = { appliedIndex: Infinity, includeSmallApplied: true };
    const { contents, tail } = readLog(disk, wal, from, readOptions);
    const { lastIndex } = contents;
    const commit = contents.hardState?.commit ?? 0;
    const term = contents.hardState?.term ?? 0;
    if (tail.torn) {
      const text = `torn write at offset ${tail.offset}`;
      report.note(
        wal,
        text,
        "no action needed; the write was never acknowledged and is truncated at startup",
      );
    }
    if (commit > lastIndex) {
      const text = `entries up to ${commit} are committed, but the WAL ends at ${lastIndex}`;
      report.corrupted(wal, text);
    }
    report.ok(`WAL: entries ${from.index + 1} to ${lastIndex}, term ${term}, commit ${commit}`);
    const entries = [...contents.smallAppliedEntries, ...contents.entries];
    return { firstIndex: from.index + 1, lastIndex, entries };
  } catch (error) {
    if (!(error instanceof WalError)) throw error;
    report.corrupted(error.path, error.problem);
    return undefined;
  }
}

/** Checks that the database's applied index lies within the WAL. */
function checkAppliedIndex(
  wal: WalSummary,
  database: { readonly appliedIndex: number; readonly path: string },
  report: Report,
): void {
  const { appliedIndex, path } = database;
  if (appliedIndex > wal.lastIndex) {
    const text = `the applied index is ${appliedIndex}, but the WAL ends at ${wal.lastIndex}`;
    report.corrupted(path, `${text}: the WAL is older than the database`, MISMATCH_ADVICE);
  } else if (appliedIndex < wal.firstIndex - 1) {
    const text = `the applied index is ${appliedIndex}, but the WAL starts at ${wal.firstIndex}`;
    report.corrupted(path, `${text}: the database is older than the WAL`, MISMATCH_ADVICE);
  } else {
    const unappliedCount = wal.lastIndex - appliedIndex;
    report.ok(`applied index: ${appliedIndex}, ${unappliedCount} entries behind the WAL`);
  }
}

function checkSnapFiles(
  disk: Disk,
  dataDir: string,
  walSnapshots: readonly WalSnapshot[],
  report: Report,
): void {
  const { snap } = memberPaths({ dataDir, walDir: undefined });
  const names = listSnapshots(disk, snap);
  for (const name of names) {
    const path = `${snap}/${name}`;
    try {
      readSnapshot(disk, path);
    } catch (error) {
      if (!(error instanceof SnapError)) throw error;
      // `names` is sorted newest first. The WAL's initial snapshot record has no .snap file.
      const isNeeded = name === names[0] && walSnapshots.length > 1;
      if (isNeeded) report.corrupted(path, error.message);
      else report.error(path, error.message, "delete the file; the WAL does not depend on it");
    }
  }
  report.ok(`Raft snapshots: ${names.length}`);
}

// Membership check. It compares the database's member list with the one derived from the WAL, as a
// member does when it starts on data written by etcd.

const MEMBERSHIP_ADVICE =
  "start the member with Quorate, which repairs it from the WAL; do not start etcd 3.6 or later " +
  "on this data, because a stale learner or removed member could cause quorum loss";

function checkMembers(
  disk: Disk,
  dataDir: string,
  { firstIndex, entries }: WalSummary,
  store: Store,
  report: Report,
): void {
  const records = new FileRecords(store);
  if (wasLastAppliedByQuorate(records)) return;
  const { snap: snapDirectory, database } = memberPaths({ dataDir, walDir: undefined });
  const options = { maxLearners: Number.POSITIVE_INFINITY, serverVersion: ETCD_VERSION };
  const members = new Members(records, options);
  members.restore();
  const index = records.get("meta", MetaKey.consistentIndex);
  try {
    const walMembers = membersFromWal({
      disk,
      snapDirectory,
      entries,
      maxLearners: options.maxLearners,
      snapshot: { index: firstIndex - 1 },
      appliedIndex: index === undefined ? 0 : readUint64(index),
    });
    if (walMembers === undefined) return;
    const corrections = members.findCorrections(walMembers);
    for (const { id, description: what } of corrections) {
      const text = `member ${idText(id)} is out of date in the database: according to the WAL, it ${what}`;
      report.error(database, text, MEMBERSHIP_ADVICE);
    }
    if (corrections.length === 0) report.ok("members: the database and the WAL agree");
  } catch (error) {
    // A corrupted .snap file has already been reported.
    if (!(error instanceof SnapError)) throw error;
  }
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
    if (policy.action === "refuse to start") report.corrupted(path, file.problem, policy.remedy);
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
  /** The default advice for corruption, which depends on the size of the cluster. */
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

  /** Reports corruption. `specificAdvice` is suggested before the default advice. */
  corrupted(path: string, message: string, specificAdvice?: string): void {
    this.error(
      path,
      message,
      specificAdvice === undefined
        ? this.#defaultAdvice
        : `${specificAdvice}; or, ${this.#defaultAdvice}`,
    );
  }

  note(path: string, message: string, advice: string): void {
    this.findings.push({ severity: "note", path, message, advice });
  }

  ok(check: string): void {
    this.passed.push(check);
  }
}
