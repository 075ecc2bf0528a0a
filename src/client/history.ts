// Reconstructs the history of a key from etcd's API. etcdctl and the console share this module, so
// it uses neither Node.js nor the DOM.
//
// Reading a key at its mod revision minus one returns its previous version, so the history is
// walked backward until it reaches the compaction revision. If the key does not exist at some
// revision, it may have been deleted earlier. The API has no other way to find that deletion than
// a watch that replays the whole retained history, which is expensive and therefore done only once.

import { shellWord } from "../base/printable.ts";

export interface Deletion {
  /** One character per byte. */
  readonly key: string;
  readonly revision: number;
}

/** One response of a watch for deletions. */
interface ReplayBatch {
  /** If not 0, the watch was canceled, because its start is before this compaction revision. */
  readonly compactRevision: number;
  readonly deletions: readonly Deletion[];
}

/** Watches for deletions from `startRevision` on, and ends once it has caught up. */
export type Replay = (startRevision: number) => AsyncIterable<ReplayBatch>;

/** Access to one key. Errors must carry the server's message. */
interface HistoryStore<Version> {
  /** Returns undefined if the key does not exist at that revision. */
  read(revision: number): Promise<Version | undefined>;
  modRevisionOf(version: Version): number;
  readonly replay: Replay;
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

export type HistoryStep<Version> =
  | HistoryEvent<Version>
  /** The next step starts the replay, so a caller that wants to avoid its cost can stop here. */
  | { readonly kind: "replay" }
  /** Always the last step. `compactRevision` is 0 if no part of the history has been compacted. */
  | { readonly kind: "end"; readonly compactRevision: number };

/** Yields what happened to a key up to `revision`, newest first. */
export async function* walkHistory<Version>(
  store: HistoryStore<Version>,
  revision: number,
): AsyncGenerator<HistoryStep<Version>, void> {
  let replayed: ReplayedDeletions | undefined;
  for (let at = revision; ; ) {
    let version: Version | undefined;
    try {
      version = await store.read(at);
    } catch (error) {
      if (!/has been compacted/.test((error as Error).message)) throw error;
      // The watch may reach a member that has not applied the compaction yet.
      const compactRevision = Math.max(at + 1, await findCompactRevision(store.replay));
      yield { kind: "end", compactRevision };
      return;
    }
    if (version !== undefined) {
      const modRevision = store.modRevisionOf(version);
      yield { kind: "put", revision: modRevision, version, readRevision: at };
      at = modRevision - 1;
      continue;
    }
    if (replayed === undefined) {
      yield { kind: "replay" };
      replayed = await collectDeletions(store.replay);
    }
    const deletedAt = replayed.revisions.findLast((deletion) => deletion <= at);
    if (deletedAt === undefined) {
      yield { kind: "end", compactRevision: replayed.compactRevision };
      return;
    }
    yield { kind: "delete", revision: deletedAt };
    at = deletedAt - 1;
  }
}

/** Returns the command that undoes a revision. After a deletion, it leaves existing keys alone. */
export function revertCommandText(
  prefix: string,
  { revision, deletes }: { readonly revision: number; readonly deletes: number },
): string {
  const flags = `--to-revision ${revision - 1}${deletes > 0 ? " --only restore" : ""}`;
  const word = shellWord(prefix);
  return `etcdctl revert ${prefix.startsWith("-") ? `${flags} -- ${word}` : `${word} ${flags}`}`;
}

/** Explains the "end" step of a history. */
export function historyEndText(compactRevision: number): string {
  return compactRevision === 0
    ? "There are no earlier changes."
    : `The history was compacted at revision ${compactRevision}, so only a backup can have earlier changes.`;
}

/** Yields the responses of `replay` for all of the history that has not been compacted. */
export async function* replayRetained(replay: Replay): AsyncGenerator<ReplayBatch, void> {
  for (let startRevision = 1; startRevision !== 0; ) {
    const batches = replay(startRevision);
    startRevision = 0;
    for await (const batch of batches) {
      yield batch;
      startRevision = batch.compactRevision;
      if (startRevision !== 0) break;
    }
  }
}

interface ReplayedDeletions {
  /** Ascending. */
  readonly revisions: readonly number[];
  readonly compactRevision: number;
}

async function collectDeletions(replay: Replay): Promise<ReplayedDeletions> {
  let revisions: number[] = [];
  let compactRevision = 0;
  for await (const batch of replayRetained(replay)) {
    // A compaction that overtakes the replay leaves a gap after the deletions found so far.
    if (batch.compactRevision !== 0) [revisions, compactRevision] = [[], batch.compactRevision];
    for (const { revision } of batch.deletions) revisions.push(revision);
  }
  return { revisions, compactRevision };
}

async function findCompactRevision(replay: Replay): Promise<number> {
  for await (const { compactRevision } of replay(/* startRevision */ 1)) {
    if (compactRevision !== 0) return compactRevision;
  }
  return 0;
}
