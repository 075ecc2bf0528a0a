// The replicated state machine. It is synchronous and deterministic, so two members that have
// applied the same entries have the same state. apply.ts changes it; this module assembles and
// loads it.
//
//   state
//   ├── mvcc         keys and their revisions         (bucket key)
//   ├── compaction   deletion of old revisions        (bucket meta)
//   ├── leases       TTLs and attached keys           (bucket lease)
//   ├── members      cluster membership               (buckets members, members_removed, cluster)
//   ├── alarms       NOSPACE and CORRUPT alarms       (bucket alarm)
//   └── authStore    users, roles, permissions        (buckets auth, authUsers, authRoles)

import { assert } from "../base/assert.ts";
import { byteText } from "../base/byte-text.ts";
import type { CorruptionError } from "../base/corruption-error.ts";
import { crc32c } from "../base/crc32c.ts";
import { Job, type Steps } from "../base/job.ts";
import type { HashKey } from "../base/keyed-hash.ts";
import type { Logger } from "../base/log.ts";
import { Bucket, MetaKey } from "../storage/schema.ts";
import type { ConfChange } from "../wire/generated/messages/raft.ts";
import { AlarmType } from "../wire/generated/messages/rpc-maintenance.ts";
import type { RpcError } from "../wire/status.ts";
import { Quota } from "./accounting/quota.ts";
import { Alarms } from "./alarms.ts";
import { AuthStore } from "./auth/auth-store.ts";
import { Authorizer } from "./auth/authorizer.ts";
import { PermissionChecker } from "./auth/permissions.ts";
import { type Lease, Leases } from "./lease/leases.ts";
import { type ConfState, encodeConfState, Members } from "./members.ts";
import type { ChangesHook } from "./mvcc/changes.ts";
import { Compaction, type UnfinishedCompaction } from "./mvcc/compaction.ts";
import { HashStorage } from "./mvcc/hash.ts";
import { IndexCheckpointWriter } from "./mvcc/index-checkpoint.ts";
import type { IndexRows } from "./mvcc/index-rows.ts";
import { KeyIndex } from "./mvcc/key-index.ts";
import { Mvcc } from "./mvcc/mvcc.ts";
import type { RecordStore } from "./mvcc/record-store.ts";
import { type CheckpointSource, Restore } from "./mvcc/restore.ts";

/** The options that a member derives from its flags. */
export interface StateSettings {
  /** `--quota-backend-bytes`: 0 selects the default, and a negative value disables the quota. */
  readonly quotaBytes: number;
  /** The minimum lease TTL, in seconds. */
  readonly minLeaseTtl: number;
  readonly maxLearners: number;
  /** The number of records that a compaction processes in one batch. */
  readonly compactionBatchLimit: number;
}

/**
 * The settings for tools and tests, which have no flags. They limit nothing. A member does not use
 * them, so that the compiler reports a setting that it fails to pass on.
 */
export const DEFAULT_STATE_SETTINGS: StateSettings = {
  quotaBytes: -1,
  minLeaseTtl: 0,
  maxLearners: Number.POSITIVE_INFINITY,
  compactionBatchLimit: 10_000,
};

export interface StateOptions extends StateSettings {
  readonly records: RecordStore;
  readonly log: Logger;
  /** What counts against the quota. Default: "file", as in etcd. */
  readonly quotaMeasure?: "file" | "live data";
  /** For example "3.7.5". */
  readonly serverVersion: string;
  /** The secret key for the key index's hash table. It does not affect any response. */
  readonly hashKey: HashKey;
  /**
   * Reports whether a client of this member is waiting for the request with this ID. The 64-bit ID
   * is split into its upper 16 and lower 48 bits.
   */
  readonly isAwaited: (idHigh: number, idLow48: number) => boolean;
  readonly onChanges: ChangesHook;
  /** Called before a CorruptionError is thrown for a record that contradicts the index. */
  readonly onCorruption?: ((error: CorruptionError) => void) | undefined;
  /** Key prefixes for which storage usage is always tracked separately. */
  readonly trackedPrefixes?: readonly string[];
  /**
   * A large request runs in several steps. This is the number of keys that one step reads. Tests
   * set it low.
   */
  readonly keysPerStep?: number | undefined;
  /** Makes startup slower in exchange for lower peak memory. See the `KeyIndex` constructor. */
  readonly savesMemory?: boolean;
  /** Limits the memory of a compaction. Default: as with unlimited memory. */
  readonly compactionRoundBytes?: number;
}

export interface ConfChangeOutcome {
  readonly index: number;
  readonly idHigh: number;
  readonly idLow48: number;
  readonly error: RpcError | null;
  /** True if the entry had already been applied before a restart. */
  readonly isReplay: boolean;
  /** The change as passed to raft. Its node ID is 0 if the change was rejected. */
  readonly change: ConfChange;
}

export class State {
  readonly records: RecordStore;
  readonly mvcc: Mvcc;
  readonly compaction: Compaction;
  readonly leases: Leases;
  readonly members: Members;
  readonly alarms: Alarms;
  readonly authStore: AuthStore;
  readonly permissions: PermissionChecker;
  readonly authorizer: Authorizer;
  readonly quota: Quota;
  /** Hashes of the most recent compactions. */
  readonly hashes: HashStorage = new HashStorage();
  readonly isAwaited: (idHigh: number, idLow48: number) => boolean;
  readonly #options: StateOptions;

  private constructor(options: StateOptions) {
    const { records } = options;
    this.#options = options;
    this.records = records;
    this.isAwaited = options.isAwaited;
    this.leases = new Leases(records, options.minLeaseTtl, options.hashKey);
    this.mvcc = newMvcc(options, records, this.leases);
    this.compaction = new Compaction(
      this.mvcc,
      this.hashes,
      options.compactionBatchLimit,
      options.compactionRoundBytes,
    );
    this.members = new Members(records, options);
    this.alarms = new Alarms(records);
    this.authStore = new AuthStore(records, options.log);
    this.permissions = new PermissionChecker(this.authStore, (slot) => this.mvcc.index.keyOf(slot));
    this.authorizer = new Authorizer(this.authStore, this.permissions, this.leases);
    this.quota = new Quota(
      options.quotaBytes,
      records,
      options.quotaMeasure === "live data" ? () => this.mvcc.spaceUsage.liveBytes : undefined,
    );
  }

  /** Loads the state synchronously. */
  static open(options: StateOptions): State {
    const loader = State.startLoading(options);
    Job.runSync(loader.load());
    return loader.state;
  }

  /**
   * Starts loading the state incrementally. If an index checkpoint (a saved copy of the key index)
   * is given, only the records written after it are read. `load` throws IndexCheckpointError if the
   * checkpoint is unusable.
   */
  static startLoading(options: StateOptions, checkpoint?: CheckpointSource): StateLoader {
    return new StateLoader(options, new State(options), checkpoint);
  }

  /**
   * Starts writing an index checkpoint. Returns undefined while a large write transaction is paused
   * between two of its steps.
   */
  startIndexCheckpoint(): IndexCheckpointWriter | undefined {
    if (this.mvcc.isTxnPaused) return undefined;
    return new IndexCheckpointWriter(this.mvcc, this.leases, this.compaction.finishedRevision);
  }

  /**
   * Starts loading the keys, leases and auth state of a snapshot while this state keeps serving.
   * `records` is the snapshot's database. By the time `replace` is called, `this.records` must have
   * the same content.
   */
  prepareReplacement(records: RecordStore): KeySpaceLoader {
    const { log, minLeaseTtl } = this.#options;
    // The loader fills `leases` and `authStore` from the snapshot's `records`. Their constructors
    // get `this.records`, because that is the store in use after `replace`.
    const leases = new Leases(this.records, minLeaseTtl, this.#options.hashKey);
    const authStore = new AuthStore(this.records, log);
    return new KeySpaceLoader(newMvcc(this.#options, records, leases), leases, authStore, log);
  }

  /**
   * Switches to the state that `prepareReplacement` loaded, after the records have been replaced.
   * The components are updated in place, so references to them stay valid. The caller must ensure
   * that no reader still has a revision pinned (`mvcc.pins`).
   */
  replace({ mvcc, leases, authStore, unfinishedCompactions }: KeySpaceLoader): void {
    this.compaction.clear();
    this.leases.adopt(leases);
    this.mvcc.adopt(mvcc);
    this.members.clear();
    this.alarms.clear();
    this.authStore.adopt(authStore);
    this.finishRestore(unfinishedCompactions);
  }

  /**
   * Resumes unfinished compactions, loads the tombstone summary, the members and the alarms, and
   * finishes loading the auth state.
   */
  finishRestore(unfinishedCompactions: readonly UnfinishedCompaction[]): void {
    for (const compaction of unfinishedCompactions) {
      this.compaction.resume(compaction);
      if (compaction.isDeleted) continue;
      const fields = { "scheduled-compact-revision": compaction.revision };
      this.#options.log.info("resume scheduled compaction", fields);
    }
    this.mvcc.tombstoneSummary.load(this.records, this.mvcc.compactRevision);
    this.members.restore();
    this.alarms.restore();
    this.authStore.finishRestore();
  }

  /** The index of the last fully applied entry. */
  get appliedIndex(): number {
    return this.records.appliedIndex;
  }

  /**
   * A checksum of everything besides the revision that decides the effect of a client's request.
   * It takes constant time, and is valid only between entries.
   */
  get checksum(): number {
    const { mvcc, leases, authStore, alarms } = this;
    const parts = [
      mvcc.checksums.sum,
      // A restart turns a compact revision of 0 into -1.
      Math.max(0, mvcc.compactRevision),
      leases.checksum,
      authStore.checksum,
      alarms.isActive(AlarmType.NOSPACE),
      alarms.isActive(AlarmType.CORRUPT),
    ];
    return crc32c(Buffer.from(parts.join()));
  }

  /**
   * Like `appliedIndex`, but -1 while an entry is partially applied. Reads of unversioned state
   * (counts, leases, members) wait on this index, because they would otherwise see partial changes.
   * Reads at a revision are not affected by a partially applied entry.
   */
  get readableIndex(): number {
    return this.mvcc.isTxnPaused ? -1 : this.records.appliedIndex;
  }

  /**
   * Validates a membership change, passes it to raft, and stores the result. As in etcd, a rejected
   * change is still passed to `applyToRaft`, with node ID 0.
   */
  applyConfChange(
    index: number,
    term: number,
    change: ConfChange,
    applyToRaft: (change: ConfChange) => ConfState,
  ): ConfChangeOutcome {
    const ids = { idHigh: Number(change.id >> 48n), idLow48: Number(change.id & LOW_48) };
    if (index <= this.appliedIndex) return { index, ...ids, error: null, isReplay: true, change };
    const applied = this.appliedIndex;
    assert(index === applied + 1, "gap in applied entries (index, last applied)", index, applied);
    const error = this.members.validate(change);
    const forRaft = error === null ? change : { ...change, nodeId: 0n };
    this.records.setConfState(encodeConfState(applyToRaft(forRaft)));
    if (error === null) this.members.apply(change);
    this.records.setApplied(index, term, this.mvcc.checksums.sum);
    return { index, ...ids, error, isReplay: false, change: forRaft };
  }

  /** The database's storage version, such as "3.7.0". Undefined for databases older than 3.6. */
  get storageVersion(): string | undefined {
    const version = this.records.get(Bucket.meta, MetaKey.storageVersion);
    return version === undefined ? undefined : byteText(version);
  }

  setStorageVersion(version: string): void {
    this.records.put(Bucket.meta, MetaKey.storageVersion, new TextEncoder().encode(version));
  }

  /** Returns the keys of a lease in byte order, as latin1 strings. */
  keysOf(lease: Lease): string[] {
    return Array.from(lease.keySlots.keys(), (slot) => this.mvcc.index.keyOf(slot)).sort();
  }
}

function newMvcc(options: StateOptions, records: RecordStore, leases: Leases): Mvcc {
  return new Mvcc({
    records,
    leases,
    index: new KeyIndex(options.hashKey, options.savesMemory),
    onChanges: options.onChanges,
    onCorruption: options.onCorruption,
    trackedPrefixes: options.trackedPrefixes ?? [],
    ...(options.keysPerStep === undefined ? {} : { keysPerStep: options.keysPerStep }),
  });
}

const LOW_48 = (1n << 48n) - 1n;

/** Loads a State incrementally. `state` is complete once `load` has returned. */
export class StateLoader {
  readonly state: State;
  readonly #keySpaceLoader: KeySpaceLoader;

  constructor(options: StateOptions, state: State, checkpoint?: CheckpointSource) {
    this.state = state;
    this.#keySpaceLoader = new KeySpaceLoader(
      state.mvcc,
      state.leases,
      state.authStore,
      options.log,
      checkpoint,
    );
  }

  get recordCount(): number {
    return this.#keySpaceLoader.recordCount;
  }

  /** The size of the records read so far. */
  get readBytes(): number {
    return this.#keySpaceLoader.readBytes;
  }

  /** The sum of the checksums of the records read so far. See `Restore.recordsSum`. */
  get recordsSum(): number {
    return this.#keySpaceLoader.recordsSum;
  }

  /** Passes a checkpoint of the index built so far to `write` (see `Restore`). */
  writeCheckpoint(write: (section: Uint8Array) => void): Steps {
    return this.#keySpaceLoader.writeCheckpoint(write);
  }

  /** True if `writeCheckpoint` may be called now. */
  get canCheckpoint(): boolean {
    return this.#keySpaceLoader.canCheckpoint;
  }

  *load(recordsPerStep?: number): Steps {
    yield* this.#keySpaceLoader.load(recordsPerStep);
    this.state.finishRestore(this.#keySpaceLoader.unfinishedCompactions);
  }
}

// Incrementally loads the keys, leases and auth state of a store. It is used at startup, and by a
// follower that prepares a snapshot from the leader while it still serves its old state.

export class KeySpaceLoader {
  readonly mvcc: Mvcc;
  readonly leases: Leases;
  readonly authStore: AuthStore;
  readonly #restore: Restore;

  /** Loads `mvcc.records` into `mvcc`, `leases` and `authStore`, which must all be empty. */
  constructor(
    mvcc: Mvcc,
    leases: Leases,
    authStore: AuthStore,
    log: Logger,
    checkpoint?: CheckpointSource,
  ) {
    this.mvcc = mvcc;
    this.leases = leases;
    this.authStore = authStore;
    this.#restore = new Restore(mvcc, log, checkpoint);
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

  get unfinishedCompactions(): readonly UnfinishedCompaction[] {
    return this.#restore.unfinishedCompactions;
  }

  /** Passes a checkpoint of the index built so far to `write` (see `Restore`). */
  writeCheckpoint(write: (section: Uint8Array) => void): Steps {
    return this.#restore.writeCheckpoint(write);
  }

  get canCheckpoint(): boolean {
    return this.#restore.canCheckpoint;
  }

  /** See `Restore.addRows`. */
  addRows(rows: IndexRows, recordsPerStep: number): Steps {
    return this.#restore.addRows(rows, recordsPerStep);
  }

  *load(recordsPerStep?: number): Steps {
    const restore = this.#restore;
    yield* this.leases.restore(this.mvcc.unverifiedRecords);
    yield* this.authStore.restore(this.mvcc.unverifiedRecords);
    yield* restore.load(recordsPerStep);
    yield* restore.finish(this.leases, this.leases.exists);
  }
}
