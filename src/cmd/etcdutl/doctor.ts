// `etcdutl doctor`: an offline, read-only integrity check of a data directory or snapshot, like
// fsck.
//
// It checks the WAL, the .snap files and the database individually and against each other. It then
// runs the real startup code on an in-memory overlay of the directory, so that it also catches any
// problem that would prevent the member from starting but has no dedicated check.

import { ETCD_VERSION } from "../../base/etcd-version.ts";
import { FileError } from "../../base/file-error.ts";
import { humanSize } from "../../base/human-size.ts";
import { Job } from "../../base/job.ts";
import { latin1 } from "../../base/latin1.ts";
import { silentLogger } from "../../base/log.ts";
import { UnusableDataError } from "../../base/unusable-data-error.ts";
import type { Body } from "../../cli/command.ts";
import type { Disk } from "../../io/io.ts";
import { MemoryDisk } from "../../io/memory-disk.ts";
import { drawHashKey, NodeRandom } from "../../io/node-random.ts";
import { adviceFor } from "../../server/bootstrap/advice.ts";
import { type BootOptions, boot } from "../../server/bootstrap/boot.ts";
import { V2DataError } from "../../server/bootstrap/v2-data.ts";
import { loggedMembers } from "../../server/snapshots/logged-members.ts";
import { Column } from "../../state/accounting/prefix-tree.ts";
import { idText, Members } from "../../state/members.ts";
import { type ContentSummary, loadFile, summarize } from "../../state/mvcc/content-summary.ts";
import { FileRecords } from "../../state/mvcc/file-records.ts";
import type { Mvcc } from "../../state/mvcc/mvcc.ts";
import { type DataDirOptions, memberPaths } from "../../storage/data-dir.ts";
import {
  Bucket,
  MetaKey,
  readRevision,
  readUint64,
  wasLastAppliedByQuorate,
} from "../../storage/schema.ts";
import {
  databaseName,
  listSnapshots,
  readSnapshot,
  SnapError,
} from "../../storage/snapshot/snapshots.ts";
import type { Store } from "../../storage/store.ts";
import { readLog, validSnapshots, type WalSnapshot } from "../../storage/wal/read-log.ts";
import type { WalEntry } from "../../storage/wal/record.ts";
import { WalError } from "../../storage/wal/segment.ts";
import { decodeAlarmMember } from "../../wire/generated/messages/rpc-maintenance.ts";
import { KeyValueView, viewKeyValue } from "../../wire/key-value.ts";
import { Exit } from "../common/exit.ts";
import type { View } from "../common/printers.ts";
import type { UtlSession } from "./utl-session.ts";

const DIRECTORIES_MAX = 10;

/** We do not know the member's flags, but none of these affect whether it can start. */
const TRIAL_OPTIONS: Omit<BootOptions, keyof DataDirOptions> = {
  name: "default",
  initialCluster: new Map(),
  initialClusterToken: "",
  tickMs: 100,
  electionMs: 1000,
  preVote: true,
  quotaBackendBytes: 0,
  backendBatchIntervalMs: 60_000,
  backendBatchLimit: 1_000_000,
  bootstrapDefragThresholdBytes: 0,
  compactionBatchLimit: 1000,
  unsafeNoFsync: true,
  maxRequestBytes: 0,
  maxLearners: Number.POSITIVE_INFINITY,
};

interface Examination {
  readonly path: string;
  readonly report: Report;
  readonly database: DatabaseLook | undefined;
}

function directoryLine({ prefix, keys, liveBytes, historyBytes, records }: DirectorySize): string {
  const held = humanSize(liveBytes + historyBytes).padStart(9);
  const live = humanSize(liveBytes).padStart(9);
  const name = prefix === "" ? "(all)" : prefix;
  return `${held} ${live} live ${String(keys).padStart(8)} keys ${String(records).padStart(9)} revisions  ${name}\n`;
}

function foundLine({ level, where, what, advice }: Found): string {
  return `${level === "bad" ? "BAD " : "note"} ${where}\n     ${what}\n     → ${advice}\n`;
}

function databaseText(look: DatabaseLook): string {
  const { sizeBytes, freeBytes, compactRevision, records, tombstones } = look;
  const revision = look.content?.revision ?? look.revision;
  const keys = look.content?.keyCount ?? look.keys;
  return (
    `database: ${humanSize(sizeBytes)}, ${humanSize(freeBytes)} free; revision ${revision}, ` +
    `compacted ${compactRevision}; ${keys} keys, ${records} records, ${tombstones} tombstones; ` +
    `${humanSize(look.liveBytes)} live, ${humanSize(look.historyBytes)} history\n`
  );
}

function view({ path, report, database }: Examination): View {
  const directories = database?.directories.slice(0, DIRECTORIES_MAX) ?? [];
  const errors = report.found.filter(({ level }) => level === "bad").length;
  const verdict =
    errors === 0 ? "healthy" : `FAILED: ${errors} ${errors === 1 ? "error" : "errors"}`;
  return {
    simple: () => [
      ...(database === undefined ? [] : [databaseText(database)]),
      ...directories.map(directoryLine),
      ...report.good.map((text) => `ok   ${text}\n`),
      ...report.found.map(foundLine),
      `${path}: ${verdict}\n`,
    ],
    json: () => [`${jsonText(path, report, database)}\n`],
  };
}

function jsonText(path: string, report: Report, database: DatabaseLook | undefined): string {
  const { found, good, isBad } = report;
  const directories = database?.directories.slice(0, DIRECTORIES_MAX);
  const look = database === undefined ? null : { ...database, directories };
  return JSON.stringify({ path, healthy: !isBad, found, good, database: look });
}

async function examineFile(
  session: UtlSession,
  path: string,
  report: Report,
): Promise<DatabaseLook | undefined> {
  if (!session.world.disk.exists(path)) {
    report.damaged(path, "there is no database", "put it back");
    return undefined;
  }
  try {
    const store = await session.openToRead(path);
    try {
      const look = examineDatabase(store, path, report);
      if (!report.found.some(({ level, where }) => level === "bad" && where === path)) {
        report.ok(`pages, records and index of ${path}`);
      }
      return look;
    } finally {
      store.retire();
    }
  } catch (error) {
    if (error instanceof FileError || error instanceof Exit) throw error;
    // Pages may have no checksums, so corruption can surface as any kind of decoding error.
    report.damaged(
      path,
      error instanceof UnusableDataError ? error.problem : (error as Error).message,
    );
    return undefined;
  }
}

/** Runs the member's startup code on the directory, keeping all writes in memory. */
function tryStart(
  { world }: UtlSession,
  { dataDir, walDir }: DataDirOptions,
  report: Report,
): void {
  const disk = new MemoryDisk();
  disk.draft(world.disk, dataDir);
  if (walDir !== undefined) disk.draft(world.disk, walDir);
  const parts = {
    world: { clock: world.clock, disk, random: new NodeRandom() },
    log: silentLogger,
    options: { ...TRIAL_OPTIONS, dataDir, walDir },
    onFatal(error: Error): void {
      throw error;
    },
  };
  try {
    Job.finish(boot(parts));
    report.ok("dry-run start");
  } catch (error) {
    if (error instanceof V2DataError) report.bad(dataDir, error.problem, error.advice);
    else
      report.damaged(
        dataDir,
        error instanceof UnusableDataError ? error.problem : (error as Error).message,
      );
  }
}

async function examine(
  session: UtlSession,
  path: string,
  walDir: string | undefined,
): Promise<Examination> {
  const { disk } = session.world;
  if (!disk.isDirectory(path)) {
    const report = new Report("use another backup");
    return { path, report, database: await examineFile(session, path, report) };
  }
  const options = { dataDir: path, walDir };
  const report = new Report(adviceFor(disk, options));
  const { database: databasePath, member, snap } = memberPaths(options);
  if (!disk.exists(member)) {
    report.bad(path, "it is no data directory: there is no member/ in it", "give another path");
    return { path, report, database: undefined };
  }
  const log = examineLog(disk, options, report);
  const database = await examineFile(session, databasePath, report);
  if (log !== undefined && database !== undefined) {
    const received = `${snap}/${databaseName(log.firstIndex - 1)}`;
    if (database.appliedIndex < log.firstIndex - 1 && disk.exists(received)) {
      const text = "the member stopped while it was installing this snapshot from the leader";
      report.note(received, text, "nothing: the next startup completes the installation");
    } else compareLogAndDatabase(log, { ...database, path: databasePath }, report);
    const store = await session.openToRead(databasePath);
    examineMembers(disk, path, log, store, report);
    store.retire();
  }
  if (log !== undefined && !report.isBad) tryStart(session, options, report);
  return { path, report, database };
}

export const body: Body<UtlSession> = {
  long: `Checks a data directory or a snapshot: the log, snapshots, pages, every record, the index made
from them, sizes and history. Prints each fault, its place and what to do. It changes nothing, and the
member must be stopped. The exit code is 1 if there is a fault.`,
  validate: (args) => (args.length === 1 ? undefined : `accepts 1 arg(s), received ${args.length}`),
  prepare(flags) {
    const walDir = flags.string("wal-dir", "", "the member's --wal-dir, if it has one");
    return async (session, args) => {
      session.checkFormat();
      const path = args[0]!;
      session.checkExists(path);
      const examination = await examine(session, path, walDir.value || undefined);
      session.show(view(examination));
      if (examination.report.isBad) throw new Exit(1);
    };
  },
};

// Database checks. Sizes are computed by a simple scan that is independent of the incremental
// accounting a running member uses, so that the two can be cross-checked.

/** A warning is reported if free pages or history exceed these fractions. */
const FREE_SHARE_NOTED = 0.4;
const HISTORY_SHARE_NOTED = 0.5;
const PREFIX_LEVELS = 3;

interface DirectorySize {
  readonly prefix: string;
  keys: number;
  liveBytes: number;
  historyBytes: number;
  records: number;
}

interface DatabaseLook {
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
  readonly directories: readonly DirectorySize[];
  /** The key with the most revisions in the file. */
  readonly mostWritten: { readonly key: string; readonly records: number } | undefined;
}

function examineDatabase(store: Store, path: string, report: Report): DatabaseLook {
  const problems = store.problems();
  for (const problem of problems) {
    report.damaged(path, `page check: ${problem}`);
  }
  const meta = store.db.view.bucket(Bucket.meta);
  const number = (key: Uint8Array): number => readUint64(meta?.get(key) ?? new Uint8Array(8));
  const scan = new RecordScan(path, report);
  let content: ContentSummary | undefined;
  if (problems.length === 0) {
    new FileRecords(store).scanRecords(1, 0, scan.visit);
    const { mvcc } = loadFile(store, drawHashKey(new NodeRandom()));
    compareWithAccount(mvcc, path, scan, report);
    content = summarize(mvcc);
  }
  const finished = meta?.get(MetaKey.finishedCompactRev);
  const scheduled = meta?.get(MetaKey.scheduledCompactRev);
  const compactRevision = finished === undefined ? 0 : readRevision(finished).main;
  if (scheduled !== undefined && readRevision(scheduled).main > compactRevision) {
    const revision = readRevision(scheduled).main;
    report.note(
      path,
      `a compaction at revision ${revision} is not finished`,
      "it goes on at start",
    );
  }
  new FileRecords(store).forEach(Bucket.alarm, (key) => {
    const { memberID, alarm } = decodeAlarmMember(key);
    const name = alarm === 1 ? "NOSPACE" : "CORRUPT";
    const advice = alarm === 1 ? "etcdctl reclaim" : "etcdctl runbook corrupted-member";
    report.note(path, `alarm ${name} of member ${memberID.toString(16)}`, advice);
  });
  const { sizeBytes, freeBytes } = store.db;
  const look = {
    sizeBytes,
    freeBytes,
    compactRevision,
    content,
    appliedIndex: number(MetaKey.consistentIndex),
    term: number(MetaKey.term),
    ...scan.result(),
  };
  noteSizes(path, look, report);
  return look;
}

function noteSizes(path: string, look: DatabaseLook, report: Report): void {
  const { sizeBytes, freeBytes, liveBytes, historyBytes, mostWritten } = look;
  if (freeBytes > FREE_SHARE_NOTED * sizeBytes && freeBytes > 1 << 20) {
    const share = Math.round((100 * freeBytes) / sizeBytes);
    report.note(path, `${share} % of the file are free pages`, "etcdutl defrag, or etcdctl defrag");
  }
  const held = liveBytes + historyBytes;
  if (historyBytes > HISTORY_SHARE_NOTED * held && historyBytes > 1 << 20) {
    const share = Math.round((100 * historyBytes) / held);
    const most = mostWritten === undefined ? "" : `; most written: ${mostWritten.key}`;
    report.note(
      path,
      `${share} % of the records are history${most}`,
      "compact: etcdctl compaction",
    );
  }
}

/** Cross-checks the key index and its size accounting against the scan. */
function compareWithAccount(mvcc: Mvcc, path: string, scan: RecordScan, report: Report): void {
  const { keys, liveBytes, historyBytes } = scan.result();
  const { index, space } = mvcc;
  const pairs = [
    ["keys", index.liveCount, keys],
    ["live bytes", space.total(Column.LiveBytes), liveBytes],
    ["history bytes", space.total(Column.HistoryBytes), historyBytes],
  ] as const;
  for (const [what, accounted, counted] of pairs) {
    if (accounted === counted) continue;
    const text = `${what}: the index has ${accounted}, a count of the records ${counted}`;
    report.bad(path, text, "report it as a bug, with the file");
  }
}

class RecordScan {
  readonly #path: string;
  readonly #report: Report;
  readonly #view = new KeyValueView();
  /** Size of the newest record of each live key. */
  readonly #newest = new Map<string, number>();
  readonly #counts = new Map<string, number>();
  readonly #directories = new Map<string, DirectorySize>();
  #lastMain = 0;
  #lastSub = 0;
  #records = 0;
  #tombstones = 0;

  constructor(path: string, report: Report) {
    this.#path = path;
    this.#report = report;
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
    // `snapshot restore --bump-revision` writes an empty record, in etcd as well.
    this.#check(main, sub, tombstone || end === start, key);
    this.#records++;
    if (tombstone) this.#tombstones++;
    this.#counts.set(key, (this.#counts.get(key) ?? 0) + 1);
    const sizeBytes = end - start + (tombstone ? 18 : 17);
    const previous = this.#newest.get(key) ?? 0;
    for (const directory of this.#directoriesOf(key)) {
      directory.records++;
      directory.liveBytes += (tombstone ? 0 : sizeBytes) - previous;
      directory.historyBytes += previous + (tombstone ? sizeBytes : 0);
      directory.keys += (tombstone ? 0 : 1) - (previous > 0 ? 1 : 0);
    }
    if (tombstone) this.#newest.delete(key);
    else this.#newest.set(key, sizeBytes);
    return true;
  };

  result() {
    const all = this.#directories.get("");
    let mostWritten: { key: string; records: number } | undefined;
    for (const [key, records] of this.#counts) {
      if (mostWritten === undefined || records > mostWritten.records)
        mostWritten = { key, records };
    }
    const held = (one: DirectorySize): number => one.liveBytes + one.historyBytes;
    return {
      revision: this.#lastMain,
      keys: all?.keys ?? 0,
      records: this.#records,
      tombstones: this.#tombstones,
      liveBytes: all?.liveBytes ?? 0,
      historyBytes: all?.historyBytes ?? 0,
      directories: [...this.#directories.values()].sort((a, b) => held(b) - held(a)),
      mostWritten,
    };
  }

  #check(main: number, sub: number, lacksRevision: boolean, key: string): void {
    const report = this.#report;
    const at = `revision ${main}.${sub}`;
    const isOrdered = main > this.#lastMain || (main === this.#lastMain && sub > this.#lastSub);
    if (!isOrdered && this.#records > 0) report.damaged(this.#path, `${at} is out of order`);
    if (!lacksRevision && this.#view.modRevision !== main) {
      const text = `${at} of key ${key} says it is of revision ${this.#view.modRevision}`;
      report.damaged(this.#path, text);
    }
    this.#lastMain = main;
    this.#lastSub = sub;
  }

  /** Yields the root and each parent prefix of the key, up to PREFIX_LEVELS deep. */
  *#directoriesOf(key: string): Iterable<DirectorySize> {
    let end = 0;
    for (let level = 0; level <= PREFIX_LEVELS; level++) {
      const prefix = key.slice(0, end);
      let directory = this.#directories.get(prefix);
      if (directory === undefined) {
        directory = { prefix, keys: 0, liveBytes: 0, historyBytes: 0, records: 0 };
        this.#directories.set(prefix, directory);
      }
      yield directory;
      const slash = key.indexOf("/", end);
      if (slash < 0) return;
      end = slash + 1;
    }
  }
}

// WAL and .snap file checks. These files are read without taking a lock.

const PUT_BACK = "put back the one that belongs to it";

interface LogLook {
  readonly firstIndex: number;
  readonly lastIndex: number;
  readonly commit: number;
  readonly term: number;
  readonly isTorn: boolean;
  readonly entries: readonly WalEntry[];
}

function examineLog(disk: Disk, options: DataDirOptions, report: Report): LogLook | undefined {
  const { wal } = memberPaths(options);
  if (!disk.exists(wal)) {
    report.damaged(
      wal,
      "there is no write-ahead log",
      "if the member has a --wal-dir, pass it to doctor too; otherwise put it back",
    );
    return undefined;
  }
  try {
    const recorded = validSnapshots(disk, wal);
    examineSnapFiles(disk, options.dataDir, recorded, report);
    const from = recorded.at(-1);
    if (from === undefined) {
      report.damaged(wal, "it holds no valid snapshot record, not even that of its beginning");
      return undefined;
    }
    const readOptions = { appliedIndex: Infinity, includeSmall: true };
    const { contents, tail } = readLog(disk, wal, from, readOptions);
    const { lastIndex } = contents;
    const commit = contents.hardState?.commit ?? 0;
    const term = contents.hardState?.term ?? 0;
    if (tail.torn) {
      const text = `a write at byte ${tail.offset} did not come to its end`;
      report.note(wal, text, "nothing: it was not acknowledged and is cut off at the next start");
    }
    if (commit > lastIndex) {
      const text = `entries up to ${commit} are committed, but it ends with ${lastIndex}`;
      report.damaged(wal, text);
    }
    report.ok(`log: entries ${from.index + 1} to ${lastIndex}, term ${term}, commit ${commit}`);
    const entries = [...contents.omitted, ...contents.entries];
    return { firstIndex: from.index + 1, lastIndex, commit, term, isTorn: tail.torn, entries };
  } catch (error) {
    if (!(error instanceof WalError)) throw error;
    report.damaged(error.path, error.problem);
    return undefined;
  }
}

/** Checks that the database's applied index lies within the WAL. */
function compareLogAndDatabase(
  log: LogLook,
  database: { readonly appliedIndex: number; readonly path: string },
  report: Report,
): void {
  const { appliedIndex, path } = database;
  if (appliedIndex > log.lastIndex) {
    const text = `it has applied entry ${appliedIndex}, but the log ends with ${log.lastIndex}`;
    report.damaged(path, `${text}: the log is older than the database`, PUT_BACK);
  } else if (appliedIndex < log.firstIndex - 1) {
    const text = `it has applied entry ${appliedIndex}, but the log begins with ${log.firstIndex}`;
    report.damaged(path, `${text}: the database is older than the log`, PUT_BACK);
  } else {
    const left = log.lastIndex - appliedIndex;
    report.ok(`index: the database has applied ${appliedIndex}, ${left} entries behind the log`);
  }
}

function examineSnapFiles(
  disk: Disk,
  dataDir: string,
  recorded: readonly WalSnapshot[],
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
      const isNeeded = name === names[0] && recorded.length > 1;
      if (isNeeded) report.damaged(path, error.message);
      else report.bad(path, error.message, "remove it: the log does not need it");
    }
  }
  report.ok(`${names.length} raft snapshots`);
}

// Membership check. It compares the database's member list with the one derived from the WAL, as a
// member does when it starts on data written by etcd.

const ADVICE =
  "start the member with Quorate, which corrects it from the log; do not start etcd 3.6 or later " +
  "on it, where a learner or a removed member can cost the cluster its majority";

function examineMembers(
  disk: Disk,
  dataDir: string,
  { firstIndex, entries }: LogLook,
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
    const logged = loggedMembers({
      disk,
      snapDirectory,
      entries,
      maxLearners: options.maxLearners,
      snapshot: { index: firstIndex - 1 },
      appliedIndex: index === undefined ? 0 : readUint64(index),
    });
    if (logged === undefined) return;
    const corrections = members.corrections(logged);
    for (const { id, description: what } of corrections) {
      const text = `member ${idText(id)} is wrong here: according to the log it ${what}`;
      report.bad(database, text, ADVICE);
    }
    if (corrections.length === 0) report.ok("members: the database and the log agree");
  } catch (error) {
    // A corrupted .snap file has already been reported.
    if (!(error instanceof SnapError)) throw error;
  }
}

// The report.

interface Found {
  readonly level: "bad" | "note";
  readonly where: string;
  readonly what: string;
  readonly advice: string;
}

class Report {
  readonly found: Found[] = [];
  /** Checks that passed. */
  readonly good: string[] = [];
  /** The default advice for corruption, which depends on the size of the cluster. */
  readonly #remedy: string;

  constructor(remedy: string) {
    this.#remedy = remedy;
  }

  get isBad(): boolean {
    return this.found.some(({ level }) => level === "bad");
  }

  bad(where: string, what: string, advice: string): void {
    this.found.push({ level: "bad", where, what, advice });
  }

  /** Reports corruption. `instead` is a more specific fix to suggest before the default advice. */
  damaged(where: string, what: string, instead?: string): void {
    this.bad(where, what, instead === undefined ? this.#remedy : `${instead}; or, ${this.#remedy}`);
  }

  note(where: string, what: string, advice: string): void {
    this.found.push({ level: "note", where, what, advice });
  }

  ok(what: string): void {
    this.good.push(what);
  }
}
