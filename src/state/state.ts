// The state of a member: the result of applying the log. It is synchronous and deterministic, so
// two members that have applied the same entries have equal states.
//
//   state
//   ├── mvcc         keys and their revisions         (bucket key)
//   ├── compaction   deletion of old revisions        (bucket meta)
//   ├── leases       times to live, attached keys     (bucket lease)
//   ├── members      the members of the cluster       (buckets members, members_removed, cluster)
//   ├── alarms       full quotas, corrupt members     (bucket alarm)
//   └── accounts     users, roles, permissions        (buckets auth, authUsers, authRoles)

import type { CorruptionError } from "../base/corruption-error.ts";
import { Job } from "../base/job.ts";
import type { HashKey } from "../base/keyed-hash.ts";
import type { Logger } from "../base/log.ts";
import { Bucket, MetaKey } from "../storage/schema.ts";
import type { ConfChange } from "../wire/generated/messages/raft.ts";
import type { RpcError } from "../wire/status.ts";
import { Alarms } from "./alarms.ts";
import { Accounts } from "./auth/accounts.ts";
import { Authoriser } from "./auth/authoriser.ts";
import { Rights } from "./auth/rights.ts";
import { type Lease, Leases } from "./lease/leases.ts";
import { type ConfState, encodeConfState, Members } from "./members.ts";
import type { ChangesHook } from "./mvcc/changes.ts";
import { Compaction, type Counted } from "./mvcc/compaction.ts";
import { hashError, type KeyValueHash, KeyValueHashJob, StoredHashes } from "./mvcc/hash.ts";
import { KeyIndex } from "./mvcc/key-index.ts";
import { Mvcc } from "./mvcc/mvcc.ts";
import type { RecordStore } from "./mvcc/record-store.ts";
import { Restore, type SavedParts } from "./mvcc/restore.ts";
import { IndexSaving } from "./mvcc/saved-index.ts";
import { Quota } from "./quota.ts";

export interface StateOptions {
  readonly records: RecordStore;
  readonly log: Logger;
  /** As in the flag: 0 is the default, a negative value means none. */
  readonly quotaBytes: number;
  /** The shortest time to live in seconds. */
  readonly minLeaseTtl: number;
  readonly maxLearners: number;
  /** Records that a compaction processes in one batch. */
  readonly compactionBatchLimit: number;
  /** As "3.7.5". */
  readonly serverVersion: string;
  /** A secret that clients cannot guess; it affects no response. */
  readonly hashKey: HashKey;
  /** Reports whether a client of this member waits for the response to the request. */
  readonly isAwaited: (idHigh: number, idLow48: number) => boolean;
  readonly onChanges: ChangesHook;
  /** Called before a CorruptionError is thrown for a record that contradicts the index. */
  readonly onCorruption?: ((error: CorruptionError) => void) | undefined;
  /** Prefixes that always have an account of their own. */
  readonly pinnedPrefixes?: readonly string[];
  /** Keys that a slice of a large request works on; tests make it small. */
  readonly sliceKeys?: number | undefined;
  /** True if a restore must not take more memory than the keys. */
  readonly savesMemory?: boolean;
}

export interface ConfChangeOutcome {
  readonly index: number;
  readonly idHigh: number;
  readonly idLow48: number;
  readonly error: RpcError | null;
  readonly isReplay: boolean;
  /** The change as raft received it, with node id 0 when it was refused. */
  readonly change: ConfChange;
}

/** Records read per step of `State.open`. */
const RESTORE_STEP_RECORDS = 10_000;

export class State {
  readonly records: RecordStore;
  readonly mvcc: Mvcc;
  readonly compaction: Compaction;
  readonly leases: Leases;
  readonly members: Members;
  readonly alarms: Alarms;
  readonly accounts: Accounts;
  /** The users' permissions for keys. */
  readonly rights: Rights;
  readonly authoriser: Authoriser;
  readonly quota: Quota;
  /** Hashes of the last compactions. */
  readonly hashes: StoredHashes = new StoredHashes();
  readonly isAwaited: (idHigh: number, idLow48: number) => boolean;
  readonly #options: StateOptions;

  private constructor(options: StateOptions) {
    const { records } = options;
    this.#options = options;
    this.records = records;
    this.isAwaited = options.isAwaited;
    this.leases = new Leases(records, options.minLeaseTtl);
    this.mvcc = newMvcc(options, records, this.leases);
    this.compaction = new Compaction(this.mvcc, this.hashes, options.compactionBatchLimit);
    this.members = new Members(records, options);
    this.alarms = new Alarms(records);
    this.accounts = new Accounts(records, options.log);
    this.rights = new Rights(this.accounts, (slot) => this.mvcc.index.keyOf(slot));
    this.authoriser = new Authoriser(this.accounts, this.rights, this.leases);
    this.quota = new Quota(options.quotaBytes, records);
  }

  /**
   * Restores the state from the records in one go; `onProgress` receives the number of records
   * read.
   */
  static open(options: StateOptions, onProgress?: (recordCount: number) => void): State {
    const opening = new Opening(options, new State(options));
    while (!opening.step(RESTORE_STEP_RECORDS)) onProgress?.(opening.recordCount);
    return opening.state;
  }

  /**
   * Restores the state in steps, between which other work can run. With a saved index that belongs
   * to the records, it reads only those behind it; a step throws SavedIndexError if that is of no
   * use.
   */
  static opening(options: StateOptions, saved?: SavedParts): Opening {
    return new Opening(options, new State(options), saved);
  }

  /** Begins to save the index. Returns undefined while a transaction is half done. */
  savingIndex(): IndexSaving | undefined {
    if (this.mvcc.isPaused) return undefined;
    return new IndexSaving(this.mvcc, this.leases, this.compaction);
  }

  /**
   * Begins to read the keys, leases and accounts that are to replace those of this state. `records`
   * has the content that the store of this state will have then. For `saved` see `opening`.
   */
  preparing(records: RecordStore, saved?: SavedParts): KeySpace {
    const { log, minLeaseTtl } = this.#options;
    const leases = new Leases(this.records, minLeaseTtl);
    const accounts = new Accounts(this.records, log);
    return new KeySpace(newMvcc(this.#options, records, leases), leases, accounts, log, saved);
  }

  /**
   * Takes over what `preparing` has read, after the records were replaced, and restores the rest.
   * The parts stay the same objects. No reader may be active over several turns (`mvcc.pins`).
   */
  replace({ mvcc, leases, accounts, unfinished }: KeySpace): void {
    this.compaction.forget();
    this.leases.adopt(leases);
    this.mvcc.adopt(mvcc);
    this.members.forget();
    this.alarms.forget();
    this.accounts.adopt(accounts);
    this.restoreRest(unfinished);
  }

  /** Restores what is small, and continues unfinished compactions. */
  restoreRest(unfinished: readonly Counted[]): void {
    for (const compaction of unfinished) {
      this.compaction.resume(compaction);
      const fields = { "scheduled-compact-revision": compaction.revision };
      this.#options.log.info("resume scheduled compaction", fields);
    }
    this.members.restore();
    this.alarms.restore();
    this.accounts.restored();
  }

  /** The last entry whose effect is in the state. */
  get appliedIndex(): number {
    return this.records.appliedIndex;
  }

  /**
   * All entries up to this one are visible to reads without a revision (counts, leases, members …).
   * -1 while an entry is half applied. Reads at a revision need not wait for that.
   */
  get readableIndex(): number {
    return this.mvcc.isPaused ? -1 : this.records.appliedIndex;
  }

  /**
   * Applies a membership change: checks it, passes it to raft through `applyToRaft` (a refused one
   * with node id 0), and stores the new configuration and the member.
   */
  applyConfChange(
    index: number,
    term: number,
    change: ConfChange,
    applyToRaft: (change: ConfChange) => ConfState,
  ): ConfChangeOutcome {
    const ids = { idHigh: Number(change.id >> 48n), idLow48: Number(change.id & LOW_48) };
    if (index <= this.appliedIndex) return { index, ...ids, error: null, isReplay: true, change };
    const error = this.members.refusal(change);
    const given = error === null ? change : { ...change, nodeId: 0n };
    this.records.setConfState(encodeConfState(applyToRaft(given)));
    if (error === null) this.members.apply(change);
    this.records.setApplied(index, term);
    return { index, ...ids, error, isReplay: false, change: given };
  }

  /**
   * The version of members that could use this database, for example "3.7.0"; undefined before 3.6.
   */
  get storageVersion(): string | undefined {
    const version = this.records.get(Bucket.meta, MetaKey.storageVersion);
    return version === undefined ? undefined : new TextDecoder().decode(version);
  }

  setStorageVersion(version: string): void {
    this.records.put(Bucket.meta, MetaKey.storageVersion, new TextEncoder().encode(version));
  }

  /** Returns the keys of a lease in byte order, as latin1 strings. */
  keysOf(lease: Lease): string[] {
    return Array.from(lease.slots.keys(), (slot) => this.mvcc.index.keyOf(slot)).sort();
  }

  /**
   * Begins HashKV at a revision (0 for the current one). Returns the stored hash of a compaction, a
   * job that computes the hash in steps, or an error.
   */
  hashJob(revision: number): KeyValueHash | KeyValueHashJob | RpcError {
    const stored = this.hashes.find(revision);
    if (stored !== undefined) return stored;
    return hashError(this.mvcc, revision) ?? new KeyValueHashJob(this.mvcc, revision);
  }
}

function newMvcc(options: StateOptions, records: RecordStore, leases: Leases): Mvcc {
  return new Mvcc({
    records,
    leases,
    index: new KeyIndex(options.hashKey, options.savesMemory),
    onChanges: options.onChanges,
    onCorruption: options.onCorruption,
    pinnedPrefixes: options.pinnedPrefixes ?? [],
    ...(options.sliceKeys === undefined ? {} : { sliceKeys: options.sliceKeys }),
  });
}

const LOW_48 = (1n << 48n) - 1n;

/** `State.open` in steps. `state` is complete when `step` has returned true. */
export class Opening {
  readonly state: State;
  readonly #keys: KeySpace;

  constructor(options: StateOptions, state: State, saved?: SavedParts) {
    this.state = state;
    this.#keys = new KeySpace(state.mvcc, state.leases, state.accounts, options.log, saved);
  }

  get recordCount(): number {
    return this.#keys.recordCount;
  }

  /** The size of these records. */
  get readBytes(): number {
    return this.#keys.readBytes;
  }

  /** See `Restore.recordsSum`. */
  get recordsSum(): number {
    return this.#keys.recordsSum;
  }

  /** See `Restore.saving`. */
  saving(write: (part: Uint8Array) => void): Generator<undefined, void> {
    return this.#keys.saving(write);
  }

  /** Reports whether `saving` may be called now. */
  get canSave(): boolean {
    return this.#keys.canSave;
  }

  /** Reads about `budget` records. Returns true when the state is complete. */
  step(budget: number): boolean {
    if (!this.#keys.step(budget)) return false;
    this.state.restoreRest(this.#keys.unfinished);
    return true;
  }
}

// Reads the keys, leases and accounts of a store in steps: at a member's start, and while a
// follower still serves its old state and prepares the one that it has received from the leader.

export class KeySpace {
  readonly mvcc: Mvcc;
  readonly leases: Leases;
  readonly accounts: Accounts;
  readonly #restore: Restore;
  #first: Job | undefined;
  #phase: "first" | "records" | "rest" = "first";
  #rest: Job | undefined;

  /** Reads from `mvcc.records` into the other parts and `mvcc` itself, which must be empty. */
  constructor(mvcc: Mvcc, leases: Leases, accounts: Accounts, log: Logger, saved?: SavedParts) {
    this.mvcc = mvcc;
    this.leases = leases;
    this.accounts = accounts;
    this.#restore = new Restore(mvcc, log, saved);
  }

  /** Does a step of what needs only the saved index, not the records. Returns true at the end. */
  loadAhead(): boolean {
    return this.#restore.load() && this.mvcc.index.hashMore();
  }

  /** The number of records read so far. */
  get recordCount(): number {
    return this.#restore.recordCount;
  }

  get readBytes(): number {
    return this.#restore.readBytes;
  }

  get recordsSum(): number {
    return this.#restore.recordsSum;
  }

  get unfinished(): readonly Counted[] {
    return this.#restore.unfinished;
  }

  /** See `Restore.saving`. */
  saving(write: (part: Uint8Array) => void): Generator<undefined, void> {
    return this.#restore.saving(write);
  }

  get canSave(): boolean {
    return this.#phase === "records" && this.#restore.canSave;
  }

  /** Reads up to `budget` records. Returns true when all parts are complete. */
  step(budget: number): boolean {
    switch (this.#phase) {
      case "first":
        this.#first ??= this.#beforeRecords();
        if (this.#first.step()) this.#phase = "records";
        return false;
      case "records":
        if (!this.#restore.step(budget)) return false;
        this.#rest = this.#restore.finishing(this.leases, this.leases.exists);
        this.#phase = "rest";
        return false;
      case "rest":
        return this.#rest!.step();
    }
  }

  #beforeRecords(): Job {
    const leases = this.leases.restoring(this.mvcc.records);
    const accounts = this.accounts.restoring(this.mvcc.records);
    return Job.of([
      () => leases.step(),
      () => accounts.step(),
      () => this.#restore.load(),
      () => void this.#restore.checkLoaded(),
    ]);
  }
}
