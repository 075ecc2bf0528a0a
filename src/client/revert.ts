// Reverts keys to an earlier revision by writing their old values as new revisions. etcdctl and
// the console share this module, so it uses neither Node.js nor the DOM.
//
// A revert is a merge join of two sorted key streams: the keys at the target revision (the one to
// go back to), and the keys at the base revision (the current revision when the revert began). The
// join runs twice, first for the plan (a preview of the changes) and then for the writes, so that
// only a checksum per key stays in memory. Both runs read the same two revisions, so no key is
// written that the plan did not count.
//
// Invariants:
// - Only verified keys are written, because etcd serves values without verifying them, and a write
//   would copy a corrupted value to every member. The plan compares the target's keys with an
//   independent checksum, and the writes compare each key with what the plan has read.
// - Each write is guarded by the key's mod revision at the base revision. A key that a client has
//   changed since then is reported as a conflict and keeps the client's value.
// - A key that already has its old value is not written, so a revert that failed halfway can be
//   repeated with the same target revision.
// - Control keys are never written together with other keys. Only root may change them, so another
//   user's revert would fail halfway. Root's revert would remove the throttle that has just stopped
//   the faulty client.
// - A key that has a lease is never written. It belongs to a running client and may be a lock,
//   which the client would go on using after another one has acquired it. Even a key with the same
//   lease as before may have a new owner, because clients share leases between keys.
// - A key of a lock or election queue (wire/lock-queue.ts) is never recreated. Its former owner
//   would not release it, so it would block the queue.
//
// A revert is not atomic, because a transaction holds only about a hundred keys.

import { assert } from "../base/assert.ts";
import { CONTROL_PREFIX } from "../base/control-prefix.ts";
import { countOf, numberText } from "../base/english.ts";
import { addChecksum, keyChecksum } from "../base/key-checksum.ts";
import {
  emptyReport,
  FAILURE_TEXTS,
  type KeyReport,
  type KeySection,
  type OutcomeTexts,
  recordKey,
  reportSections,
} from "./key-report.ts";
import { type GuardedWrite, type WriteFailure, writeInBatches } from "./write-batcher.ts";

/** A key at one revision. */
export interface KeyVersion {
  /** One character per byte, so that keys compare in the store's order. */
  readonly key: string;
  /** One character per byte. */
  readonly value: string;
  /** 0 for no lease. */
  readonly lease: bigint;
  readonly modRevision: number;
}

/** Access to the keys that are being reverted. Errors must carry the server's message. */
export interface RevertStore {
  /** Yields the keys at the target revision, in ascending order. */
  readTarget(): AsyncIterable<KeyVersion>;
  /**
   * Returns the checksum (base/key-checksum.ts) that the keys at the target revision must have,
   * from `Admin.RangeChecksum` or from two members that agree. Returns undefined only if
   * `readTarget` itself verifies each key.
   */
  targetChecksum(): Promise<number | undefined>;
  /** Yields the keys at the base revision, in ascending order. */
  readBase(): AsyncIterable<KeyVersion>;
  leaseExists(id: bigint): Promise<boolean>;
  /** See `WriteBatcherDeps.send`. */
  write(writes: readonly GuardedWrite[]): Promise<boolean[]>;
}

/**
 * What a revert can do to a key: recreate a deleted key ("restore"), put back the old value of a
 * changed key ("overwrite"), or delete a key that was created after the target revision.
 */
export const REVERT_ACTIONS = ["restore", "overwrite", "delete"] as const;
export type RevertAction = (typeof REVERT_ACTIONS)[number];

export interface RevertOptions {
  /** The prefix of the store's keys. */
  readonly prefix: string;
  /** The allowed actions. Keys that would need any other action are left unchanged. */
  readonly actions: readonly RevertAction[];
  /**
   * If a deleted key's lease has expired, restores the key without a lease instead of skipping it.
   */
  readonly detachExpiredLeases: boolean;
  /** The maximum number of key names that a report lists for each outcome. */
  readonly maxListedKeys: number;
  /** Restricts the revert to some of the store's keys. */
  readonly isSelected?: ((key: string) => boolean) | undefined;
}

/** What happens to a key. "excluded" means that its action is not in `RevertOptions.actions`. */
export type RevertOutcome =
  | RevertAction
  | "excluded"
  | "controlKey"
  | "leased"
  | "lockKey"
  | WriteFailure;

export type RevertReport = KeyReport<RevertOutcome>;

const OUTCOME_TEXTS: OutcomeTexts<RevertOutcome> = {
  restore: ["Restore", "deleted since then"],
  overwrite: ["Overwrite", "changed since then"],
  delete: ["DELETE", "created since then"],
  excluded: ["Keep", "because you did not select the action"],
  controlKey: ["Keep", `for cluster settings (revert the prefix ${CONTROL_PREFIX} separately)`],
  leased: ["Keep", "with a live lease, whose owner may hold a lock"],
  lockKey: ["Skip", "of a former lock holder or election candidate"],
  ...FAILURE_TEXTS,
};

/** Bounds the memory of the lease cache to a few megabytes. */
const MAX_CACHED_LEASES = 100_000;

interface Change extends GuardedWrite {
  readonly outcome: RevertOutcome;
}

export class Revert {
  /** What `apply` has done so far. Writes whose response was lost are not included. */
  readonly result: RevertReport = emptyReport(OUTCOME_TEXTS);
  readonly #store: RevertStore;
  readonly #options: RevertOptions;
  readonly #leaseExists = new Map<bigint, boolean>();
  /** The checksum of each key at the target revision, once `plan` has verified them. */
  #verifiedChecksums: readonly number[] | undefined;

  constructor(store: RevertStore, options: RevertOptions) {
    this.#store = store;
    this.#options = options;
  }

  /**
   * Returns what `apply` would do. Rejects with the store's errors, or if the keys at the target
   * revision cannot be verified.
   */
  async plan(): Promise<RevertReport> {
    const report = emptyReport(OUTCOME_TEXTS);
    const checksums: number[] = [];
    for await (const { key, outcome } of this.#changes(recordChecksums(this.#store, checksums))) {
      this.#record(report, outcome, key);
    }
    await this.verifyTarget(checksums.reduce(addChecksum, 0));
    this.#verifiedChecksums = checksums;
    return report;
  }

  /** Rejects unless `checksum` is the checksum of the keys at the target revision. */
  async verifyTarget(checksum: number): Promise<void> {
    const expected = await this.#store.targetChecksum();
    if (expected !== undefined && checksum !== expected) throw new CorruptedReadError();
  }

  /**
   * Writes the changes and records them in `result`. Calls `onProgress` with the number of keys
   * that it has attempted. Rejects with the store's errors. `plan` must have succeeded.
   */
  async apply(onProgress: (keyCount: number) => void): Promise<void> {
    const checksums = this.#verifiedChecksums;
    assert(checksums !== undefined, "a revert was applied without a verified plan");
    await writeInBatches(this.#writes(expectChecksums(this.#store, checksums)), {
      send: (writes) => this.#store.write(writes),
      onResult: ({ key, outcome }, failure) => this.#record(this.result, failure ?? outcome, key),
      onProgress,
    });
  }

  /** Yields the changes that need a write, and records the others in `result`. */
  async *#writes(target: AsyncIterable<KeyVersion>): AsyncGenerator<Change> {
    for await (const change of this.#changes(target)) {
      if (isAction(change.outcome)) yield change;
      else this.#record(this.result, change.outcome, change.key);
    }
  }

  async *#changes(target: AsyncIterable<KeyVersion>): AsyncGenerator<Change> {
    for await (const [old, current] of mergeJoin(target, this.#store.readBase())) {
      if (this.#options.isSelected?.((old ?? current)!.key) === false) continue;
      const change = await this.#planChange(old, current);
      if (change !== undefined) yield change;
    }
  }

  async #planChange(
    old: KeyVersion | undefined,
    current: KeyVersion | undefined,
  ): Promise<Change | undefined> {
    const isSameValue = old?.value === current?.value;
    if (isSameValue && old?.lease === current?.lease) return undefined;
    const isLeaseGone = old !== undefined && !(await this.#isLeaseUsable(old.lease));
    // The key's owner, or an earlier revert, has recreated the key without its old lease.
    if (isSameValue && isLeaseGone) return undefined;
    const write = { key: (old ?? current)!.key, modRevision: current?.modRevision ?? 0, put: old };
    const action = old === undefined ? "delete" : current === undefined ? "restore" : "overwrite";
    if (!this.#options.actions.includes(action)) return { ...write, outcome: "excluded" };
    if (write.key.startsWith(CONTROL_PREFIX) && !this.#options.prefix.startsWith(CONTROL_PREFIX)) {
      return { ...write, outcome: "controlKey" };
    }
    if (current !== undefined && current.lease !== 0n) return { ...write, outcome: "leased" };
    if (old !== undefined && isQueueKey(old)) return { ...write, outcome: "lockKey" };
    if (!isLeaseGone) return { ...write, outcome: action };
    return action === "restore" && this.#options.detachExpiredLeases
      ? { ...write, put: { value: old.value, lease: 0n }, outcome: action }
      : { ...write, outcome: "leaseExpired" };
  }

  async #isLeaseUsable(id: bigint): Promise<boolean> {
    if (id === 0n) return true;
    if (this.#leaseExists.size > MAX_CACHED_LEASES) this.#leaseExists.clear();
    const exists = this.#leaseExists.get(id) ?? (await this.#store.leaseExists(id));
    this.#leaseExists.set(id, exists);
    return exists;
  }

  #record(report: RevertReport, outcome: RevertOutcome, key: string): void {
    recordKey(report[outcome], key, this.#options.maxListedKeys);
  }
}

/** A member has returned old keys that differ from the ones that were written. */
export class CorruptedReadError extends Error {
  constructor() {
    super(
      "the old keys do not match their checksum, so the member that served them may have a " +
        "corrupted database; try another member",
    );
  }
}

/** Reports whether the key is a place in a lock or election queue. */
export function isQueueKey({ key, lease }: Pick<KeyVersion, "key" | "lease">): boolean {
  return lease !== 0n && key.endsWith(`/${lease.toString(16)}`);
}

export function checksumOf({ key, value, lease }: Omit<KeyVersion, "modRevision">): number {
  return keyChecksum(bytesOf(key), bytesOf(value), lease);
}

/** Like `latin1Bytes`, which needs Node.js. */
function bytesOf(text: string): Uint8Array {
  const bytes = new Uint8Array(text.length);
  for (let i = 0; i < text.length; i++) bytes[i] = text.charCodeAt(i);
  return bytes;
}

/** Yields the keys at the target revision, and appends the checksum of each to `checksums`. */
async function* recordChecksums(
  store: RevertStore,
  checksums: number[],
): AsyncGenerator<KeyVersion> {
  for await (const version of store.readTarget()) {
    checksums.push(checksumOf(version));
    yield version;
  }
}

/** Yields the keys at the target revision, and throws before the first one that has changed. */
async function* expectChecksums(
  store: RevertStore,
  checksums: readonly number[],
): AsyncGenerator<KeyVersion> {
  let count = 0;
  for await (const version of store.readTarget()) {
    if (checksumOf(version) !== checksums[count++]) throw new CorruptedReadError();
    yield version;
  }
  // Otherwise the revert would delete the missing keys.
  if (count < checksums.length) throw new CorruptedReadError();
}

/** Pairs the versions of each key in two sorted streams. At least one of a pair is defined. */
async function* mergeJoin(
  left: AsyncIterable<KeyVersion>,
  right: AsyncIterable<KeyVersion>,
): AsyncGenerator<[KeyVersion | undefined, KeyVersion | undefined]> {
  const lefts = left[Symbol.asyncIterator]();
  const rights = right[Symbol.asyncIterator]();
  try {
    let a: KeyVersion | undefined = (await lefts.next()).value;
    let b: KeyVersion | undefined = (await rights.next()).value;
    while (a !== undefined || b !== undefined) {
      const takesLeft = a !== undefined && (b === undefined || a.key <= b.key);
      const takesRight = b !== undefined && (a === undefined || b.key <= a.key);
      yield [takesLeft ? a : undefined, takesRight ? b : undefined];
      if (takesLeft) a = (await lefts.next()).value;
      if (takesRight) b = (await rights.next()).value;
    }
  } finally {
    await lefts.return?.();
    await rights.return?.();
  }
}

export function isAction(name: string): name is RevertAction {
  return REVERT_ACTIONS.some((action) => action === name);
}

/** Returns the number of keys that a plan would write, or that a revert has written. */
export function writeCount(report: RevertReport): number {
  return REVERT_ACTIONS.reduce((sum, action) => sum + report[action].count, 0);
}

export type ReportSection = KeySection<RevertOutcome>;

/** Returns a section for each outcome that has keys. */
export function planSections(plan: RevertReport): ReportSection[] {
  return reportSections(plan, OUTCOME_TEXTS);
}

/** Returns the sections for the keys that a revert has not written. */
export function skipSections(result: RevertReport): ReportSection[] {
  return planSections(result).filter(({ outcome }) => !isAction(outcome));
}

/** Says what is left to do if a compaction has interrupted a revert. */
export function compactedText(targetRevision: number): string {
  return (
    `The cluster no longer has revision ${targetRevision}, so only a continuous backup can ` +
    `complete the revert, through etcdctl revert --to-revision=${targetRevision}.`
  );
}

/** Returns a sentence such as "Reverted 6 keys: 3 restored, 2 overwritten, 1 deleted." */
export function resultText(result: RevertReport): string {
  const { restore, overwrite, delete: deleted } = result;
  return (
    `Reverted ${countOf(writeCount(result), "key")}: ${numberText(restore.count)} restored, ` +
    `${numberText(overwrite.count)} overwritten, ${numberText(deleted.count)} deleted.`
  );
}
