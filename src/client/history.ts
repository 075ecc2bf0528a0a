// Reconstructs the history of a key. etcdctl and the console share this module, so it uses neither
// Node.js nor the DOM.
//
// Reading a key at its mod revision minus one returns its previous version, so the history is
// walked backward until it reaches the compaction revision. If the key does not exist at some
// revision, `Admin.Changes` finds the deletion before it. Each step is a request with a definite
// response, so a page is either complete or fails.

import { countOf, numberText } from "../base/english.ts";
import { shellWord } from "../base/printable.ts";

/** Access to one key. Errors must carry the server's message. */
export interface HistorySource<Version> {
  /** Returns undefined if the key does not exist at that revision. */
  read(revision: number): Promise<Version | undefined>;
  modRevisionOf(version: Version): number;
  sizeOf(version: Version): number;
  /**
   * Returns the key's newest deletion up to a revision, or 0 if the history has none. Returns
   * undefined if the server is etcd, which cannot search for one.
   */
  lastDeletion(upTo: number): Promise<number | undefined>;
  /** Returns 0 if nothing has been compacted. */
  compactRevision(): Promise<number>;
}

export type HistoryEvent<Version> =
  | {
      readonly kind: "put";
      readonly revision: number;
      readonly version: Version;
      /** The revision at which `version` was read. `revision` itself may have been compacted. */
      readonly readRevision: number;
    }
  | { readonly kind: "delete"; readonly revision: number };

/** Why a page of history ends. */
type HistoryEnd =
  /** The page is full. The next one begins at `upTo`, and is not empty. */
  | { readonly kind: "limit"; readonly upTo: number }
  /** The page has every change after `HistoryBounds.after`. */
  | { readonly kind: "bound" }
  /** `revision` is 0 if nothing has been compacted, so that the history is complete. */
  | { readonly kind: "compaction"; readonly revision: number }
  /** There may be an earlier deletion, which etcd cannot find. */
  | { readonly kind: "unknown" };

export interface HistoryPage<Version> {
  /** Newest first. */
  readonly events: readonly HistoryEvent<Version>[];
  readonly end: HistoryEnd;
}

export interface HistoryBounds {
  readonly upTo: number;
  /** Only later changes are listed. Default: 0. */
  readonly after?: number;
  readonly maxEvents: number;
  /** The page ends with the version that reaches this total size. Default: no limit. */
  readonly maxBytes?: number;
}

export function isCompacted(error: unknown): boolean {
  return /has been compacted/.test((error as Error).message);
}

/** Returns what happened to a key. Rejects with the source's errors. */
export async function readHistory<Version>(
  source: HistorySource<Version>,
  { upTo, after = 0, maxEvents, maxBytes = Number.POSITIVE_INFINITY }: HistoryBounds,
): Promise<HistoryPage<Version>> {
  const events: HistoryEvent<Version>[] = [];
  let sizeBytes = 0;
  for (let at = upTo; at > after; at = events.at(-1)!.revision - 1) {
    const event = await lastEvent(source, at);
    if (event.kind === "compaction" || event.kind === "unknown") {
      const isCovered = after > 0 && event.kind === "compaction" && event.revision <= after;
      return { events, end: isCovered ? { kind: "bound" } : event };
    }
    if (event.revision <= after) break;
    if (events.length >= maxEvents || sizeBytes >= maxBytes) {
      return { events, end: { kind: "limit", upTo: at } };
    }
    events.push(event);
    if (event.kind === "put") sizeBytes += source.sizeOf(event.version);
  }
  return { events, end: { kind: "bound" } };
}

/** Returns the key's newest change up to a revision, or why there is none. */
async function lastEvent<Version>(
  source: HistorySource<Version>,
  upTo: number,
): Promise<HistoryEvent<Version> | Extract<HistoryEnd, { kind: "compaction" | "unknown" }>> {
  try {
    const version = await source.read(upTo);
    if (version !== undefined) {
      return { kind: "put", revision: source.modRevisionOf(version), version, readRevision: upTo };
    }
    const revision = await source.lastDeletion(upTo);
    if (revision === undefined) return { kind: "unknown" };
    if (revision !== 0) return { kind: "delete", revision };
    return { kind: "compaction", revision: await source.compactRevision() };
  } catch (error) {
    if (!isCompacted(error)) throw error;
    // The second request may reach a member that has not applied the compaction yet.
    return { kind: "compaction", revision: Math.max(upTo + 1, await source.compactRevision()) };
  }
}

/** The samples before and after a revision. See `Admin.RevisionAt`. */
export interface EnclosingSamples {
  readonly revision: number;
  readonly sampleUnixMs: number;
  readonly nextRevision: number;
  readonly nextSampleUnixMs: number;
}

/** Dates events, which must be newest first. The map's keys are their revisions. */
export async function findTimes(
  events: readonly { readonly revision: number }[],
  samplesAround: (revision: number) => Promise<EnclosingSamples>,
): Promise<Map<number, EnclosingSamples>> {
  const times = new Map<number, EnclosingSamples>();
  let samples: EnclosingSamples | undefined;
  for (const { revision } of events) {
    // One pair of samples often encloses the next revision too.
    if (samples === undefined || revision <= samples.revision)
      samples = await samplesAround(revision);
    // A lagging member has not seen the revision yet.
    if (revision <= samples.nextRevision) times.set(revision, samples);
  }
  return times;
}

/**
 * Returns the command that undoes a revision. If that only deleted keys, the command leaves the
 * existing ones alone.
 */
export function revertCommandText(
  prefix: string,
  { revision, puts }: { readonly revision: number; readonly puts: number },
): string {
  const flags = `--to-revision ${revision - 1}${puts === 0 ? " --only restore" : ""}`;
  const word = shellWord(prefix);
  return `etcdctl revert ${prefix.startsWith("-") ? `${flags} -- ${word}` : `${word} ${flags}`}`;
}

/** Explains why a history ends. `compactRevision` is 0 if nothing has been compacted. */
export function historyEndText(compactRevision: number): string {
  return compactRevision === 0
    ? "There are no earlier changes."
    : `The history was compacted at revision ${compactRevision}, so only a backup can have earlier changes.`;
}

/** Says what a list from `Admin.DeletedKeys` covers. */
export function deletedKeysText(list: {
  readonly keys: readonly unknown[];
  readonly count: number;
  readonly compactRevision: number;
}): string {
  const { keys, count, compactRevision } = list;
  return [
    `${countOf(count, "deleted key")} still in history.`,
    ...(keys.length < count ? [`The latest ${numberText(keys.length)} are listed.`] : []),
    ...(compactRevision > 0 ? [historyEndText(compactRevision)] : []),
  ].join(" ");
}
