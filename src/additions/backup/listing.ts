// Lists what a destination can restore, and with which key, for `etcdutl backup list` and for
// Admin.BackupList. It reads the same catalog as a restore, and judges a file by the same rule as
// the member that reports it (`stateOf`).

import { numberText } from "../../base/english.ts";
import { KeyedSet } from "../../base/keyed-map.ts";
import type { Clock } from "../../io/io.ts";
import { type Task, toPromise, waitFor } from "../../io/task.ts";
import type { ListedBackup, RestorablePeriod } from "../../wire/generated/messages/quorate.ts";
import {
  type OnBadFile,
  type RecoverableRange,
  readCatalog,
  recoverableRanges,
  type Timeline,
} from "./archive-catalog.ts";
import { stateOf } from "./backup-files.ts";
import { type BackupStore, listNames, type MeasureFiles } from "./backup-store.ts";
import { recipientsText } from "./encryption.ts";

const MAX_LISTED_BACKUPS = 1000;
/** Per member. The summaries describe older directories, because S3 charges for every listing. */
const MAX_LISTED_DIRECTORIES = 16;
/** Shorter than the time that a peer or the console waits for the result. */
const LISTING_TIMEOUT_MS = 7000;

/** A range that one key restores, and that starts at no backup that is known to be corrupted. */
export interface RestorableRange extends RecoverableRange {
  readonly timeline: Timeline;
  readonly recipients: string;
}

/** Returns the backups newest first. `measure` is like `MeasureFiles`. */
export async function findRestorable(
  timelines: readonly Timeline[],
  measure: (names: string[]) => Promise<number[]>,
): Promise<{ backups: ListedBackup[]; ranges: RestorableRange[] }> {
  const files = timelines.flatMap(({ backups }) => backups).sort((a, b) => b.unixMs - a.unixMs);
  const sizes = await measure(files.map(({ name }) => name));
  const backups = files.map((file, at) => {
    const { name, unixMs, revision, sizeBytes: verifiedSizeBytes = 0 } = file;
    const sizeBytes = sizes[at] ?? -1;
    const [state, recipients] = [stateOf(file, sizeBytes), recipientsText(file)];
    const clusterId = idOf(name);
    return { name, unixMs, revision, sizeBytes, state, verifiedSizeBytes, recipients, clusterId };
  });
  const corrupted = new Set(files.filter((_, at) => backups[at]!.state === "corrupted"));
  const ranges = timelines.flatMap((timeline) => {
    const intact = timeline.backups.filter((file) => !corrupted.has(file));
    return [...new KeyedSet(intact.map(({ key }) => key ?? ""))].flatMap((label) => {
      const hasKey = ({ key = "" }: { readonly key?: string | undefined }): boolean =>
        key === label;
      const files = { backups: intact.filter(hasKey), runs: timeline.runs.filter(hasKey) };
      return recoverableRanges({ ...timeline, ...files }).map((range) => ({
        ...range,
        timeline,
        recipients: recipientsText(range.firstBackup),
      }));
    });
  });
  return { backups, ranges };
}

/** Returns the cluster ID at the start of a backup's name. */
function idOf(name: string): bigint {
  return BigInt.asUintN(64, BigInt(`0x${name.slice(0, name.indexOf("-"))}`));
}

interface Listing {
  readonly backups: ListedBackup[];
  readonly periods: RestorablePeriod[];
  readonly omissions: string[];
}

interface ListingDeps {
  readonly clock: Pick<Clock, "after">;
  readonly store: Pick<BackupStore, "list">;
  readonly measureBackups: MeasureFiles;
}

export class BackupListing {
  readonly #deps: ListingDeps;
  readonly #waiters = new Set<(result: Listing | Error) => void>();
  /** Callers share one listing, because each listing of a hung mount would block a thread. */
  #isRunning = false;

  constructor(deps: ListingDeps) {
    this.#deps = deps;
  }

  /** @throws Error if the destination fails or does not respond */
  read(): Task<Listing> {
    return waitFor((resume) => {
      const leave = (): void => {
        timer.cancel();
        this.#waiters.delete(finish);
      };
      const finish = (result: Listing | Error): void => {
        leave();
        resume(result);
      };
      const timer = this.#deps.clock.after(LISTING_TIMEOUT_MS, () =>
        finish(new Error("the destination is not responding")),
      );
      this.#waiters.add(finish);
      if (!this.#isRunning) void this.#run();
      return leave;
    });
  }

  async #run(): Promise<void> {
    this.#isRunning = true;
    const result = await this.#list().catch((error: Error) => error);
    this.#isRunning = false;
    for (const finish of [...this.#waiters]) finish(result);
  }

  async #list(): Promise<Listing> {
    const { store, measureBackups } = this.#deps;
    const source = { list: (path: string) => toPromise(listNames(store, path)) };
    const omissions: string[] = [];
    const onBadFile: OnBadFile = (path, { message }) =>
      void omissions.push(`${path} is not listed: ${message}.`);
    const timelines = await readCatalog(source, onBadFile, { listedCount: MAX_LISTED_DIRECTORIES });
    const { backups, ranges } = await findRestorable(timelines, (names) =>
      toPromise(waitFor((done) => measureBackups(names, done))),
    );
    const periods = ranges.flatMap(({ periods, timeline: { id }, recipients, firstBackup }) =>
      periods.map(({ fromMs, toMs }) => ({
        timeline: id,
        fromUnixMs: fromMs,
        toUnixMs: toMs,
        recipients,
        clusterId: idOf(firstBackup.name),
      })),
    );
    if (Math.max(backups.length, periods.length) > MAX_LISTED_BACKUPS) {
      const limit = numberText(MAX_LISTED_BACKUPS);
      omissions.push(`Only the newest ${limit} entries are listed. "etcdutl backup list" has all.`);
    }
    return {
      omissions,
      backups: backups.slice(0, MAX_LISTED_BACKUPS),
      periods: periods.sort((a, b) => b.toUnixMs - a.toUnixMs).slice(0, MAX_LISTED_BACKUPS),
    };
  }
}
