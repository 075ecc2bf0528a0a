// Differential test driver: runs each step on both a State and the Model, and compares the
// responses.

import assert from "node:assert/strict";
import { crc32c } from "../../src/base/crc32c.ts";
import { Job } from "../../src/base/job.ts";
import { silentLogger } from "../../src/base/log.ts";
import { apply, applyNextPart } from "../../src/state/apply.ts";
import { checkHashRevision, KeyValueHashJob } from "../../src/state/mvcc/hash.ts";
import type { KeyValueList } from "../../src/state/mvcc/key-value-list.ts";
import type { RecordStore } from "../../src/state/mvcc/record-store.ts";
import type { ApplyOutcome } from "../../src/state/outcome.ts";
import { openRange, RangeResult, range } from "../../src/state/range/range.ts";
import { SizedRange } from "../../src/state/range/sized-range.ts";
import { DEFAULT_STATE_SETTINGS, State, type StateOptions } from "../../src/state/state.ts";
import { TxnBody } from "../../src/state/txn/txn-result.ts";
import { writeRevision } from "../../src/storage/schema.ts";
import { Errors } from "../../src/wire/errors.ts";
import {
  decodeKeyValue,
  encodeKeyValue,
  type KeyValue,
} from "../../src/wire/generated/messages/kv.ts";
import {
  type DeleteRangeRequestInit,
  decodeDeleteRangeRequest,
  decodeDeleteRangeResponse,
  decodePutRequest,
  decodePutResponse,
  decodeRangeRequest,
  decodeRangeResponse,
  encodeDeleteRangeRequest,
  encodePutRequest,
  encodeRangeRequest,
  type PutRequestInit,
  type RangeRequestInit,
} from "../../src/wire/generated/messages/rpc-kv.ts";
import {
  encodeLeaseGrantRequest,
  encodeLeaseRevokeRequest,
} from "../../src/wire/generated/messages/rpc-lease.ts";
import {
  decodeTxnRequest,
  decodeTxnResponse,
  encodeCompactionRequest,
  encodeTxnRequest,
  type TxnRequestInit,
} from "../../src/wire/generated/messages/rpc-txn.ts";
import {
  RequestField,
  sizeOfProposal,
  writeProposal,
} from "../../src/wire/internal-raft-request.ts";
import { RangeView, viewRange } from "../../src/wire/kv-requests.ts";
import { RpcError } from "../../src/wire/status.ts";
import type { Step } from "./arbitraries.ts";
import { MemoryStore } from "./memory-store.ts";
import { Model, text } from "./model.ts";
import { readBody } from "./read-body.ts";

export function stateOptions(records: RecordStore): StateOptions {
  return {
    ...DEFAULT_STATE_SETTINGS,
    records,
    log: silentLogger,
    minLeaseTtl: 2,
    maxLearners: 1,
    compactionBatchLimit: 3,
    serverVersion: "3.7.5",
    hashKey: { low: 42, high: 0 },
    isAwaited: () => true,
    onChanges: () => {},
  };
}

/** A store that can crash. */
export interface TestStorage {
  readonly store: RecordStore;
  /** Lets time pass, so that written data may become durable. */
  save(): void;
  /** Simulates a crash. Afterward, `store` holds what a restarted process would find. */
  crash(): void;
}

/** In-memory storage that reverts to the last `save` on a crash. */
export class MemoryStorage implements TestStorage {
  store: MemoryStore = new MemoryStore();
  #saved = new MemoryStore();

  save(): void {
    // The backend commits whole entries only.
    if (!this.store.isHeld) this.#saved = this.store.copy();
  }

  crash(): void {
    this.store = this.#saved.copy();
  }
}

export class ModelChecker {
  readonly model: Model = new Model();
  state: State;
  readonly #storage: TestStorage;
  readonly #log: { index: number; data: Uint8Array }[] = [];
  readonly #compactions: { revision: number; previous: number }[] = [];
  readonly #keysPerStep: number | undefined;
  readonly #crashesAtSlice: number;
  #slices = 0;

  /**
   * With `keysPerStep`, the driver reads the state between the slices of each request and checks
   * that it is unchanged. With `crashesAtSlice`, it crashes the member once, after that many
   * slices.
   */
  constructor(storage: TestStorage, keysPerStep?: number, crashesAtSlice = 0) {
    this.#storage = storage;
    this.#keysPerStep = keysPerStep;
    this.#crashesAtSlice = crashesAtSlice;
    this.state = this.#open();
  }

  run(step: Step): void {
    switch (step.kind) {
      case "put":
        this.#put(step.request);
        break;
      case "delete":
        this.#delete(step.request);
        break;
      case "txn":
        this.#txn(step.request);
        break;
      case "range":
        this.range({ ...step.request, revision: this.#revision(step.revisionsAgo) });
        break;
      case "compact":
        // Skip revision 0, because neither Quorate nor etcd remembers that compaction after a
        // restart.
        this.#compact(Math.max(1, this.#revision(step.revisionsAgo)));
        break;
      case "compactStep":
        for (let i = 0; i < step.count; i++) this.state.compaction.step();
        break;
      case "grant":
        this.#grant(step.lease);
        break;
      case "revoke":
        this.#revoke(step.lease);
        break;
      case "hash":
        this.hash(this.#revision(step.revisionsAgo));
        break;
      case "save":
        this.#storage.save();
        break;
      case "crash":
        this.crash();
        break;
    }
  }

  /** Crashes, recovers by replaying the log, and compares the whole state. */
  crash(): void {
    this.#restart();
    this.checkAll();
  }

  #open(): State {
    const { store } = this.#storage;
    return State.open({ ...stateOptions(store), keysPerStep: this.#keysPerStep });
  }

  #restart(): void {
    this.#storage.crash();
    this.state = this.#open();
    const appliedIndex = this.state.appliedIndex;
    for (const { index, data } of this.#log) {
      const outcome = apply(this.state, index, 1, data);
      while (outcome.continuation !== null) applyNextPart(this.state, outcome);
      assert.equal(outcome.isReplay, index <= appliedIndex);
    }
  }

  /** Compares everything that can be read. */
  checkAll(): void {
    const { model, state } = this;
    assert.equal(state.mvcc.currentRevision, model.revision);
    assert.equal(state.mvcc.compactRevision, model.compactRevision);
    assert.equal(state.mvcc.index.liveCount, model.keys().length);
    for (let at = Math.max(1, model.compactRevision); at <= model.revision; at++) {
      this.range({ ...EVERYTHING, revision: at });
      this.range({ ...EVERYTHING, revision: at, keysOnly: true });
      this.hash(at);
    }
    this.#checkLeases();
    while (state.compaction.step() !== "idle");
    this.#checkRecords();
    this.hash(0);
    for (const { revision, previous } of this.#compactions) {
      // The state has no hash for a compaction that finished after a restart, and it keeps only the
      // last ten hashes.
      const stored = state.hashes.find(revision);
      if (stored === undefined) continue;
      const { crc, isKeepEmpty } = modelHash(model, revision, previous, /* isCompaction */ true);
      if (isKeepEmpty && previous > 0) continue;
      assert.deepEqual(stored, { hash: crc, compactRevision: previous, revision });
    }
  }

  #checkLeases(): void {
    const { model, state } = this;
    const leases = [...state.leases.all()].map(({ id }) => id);
    assert.deepEqual(new Set(leases), new Set(model.leases.keys()));
    for (const lease of state.leases.all()) {
      const everything = model.range(decodeRangeRequest(encodeRangeRequest(EVERYTHING)));
      assert.ok(!(everything instanceof RpcError));
      const keys = everything.kvs.filter((kv) => kv.lease === lease.id).map((kv) => text(kv.key));
      assert.deepEqual(state.keysOf(lease), keys);
    }
  }

  /** Checks that compaction has left exactly the records that it should keep. */
  #checkRecords(): void {
    const { records, compactRevision } = this.model;
    const keep = keepSet(this.model, compactRevision, /* withTombstones */ true);
    const expected: string[] = [];
    for (const { main, sub, keyValue } of records) {
      if (main <= compactRevision && !keep.has(`${main}.${sub}`)) continue;
      expected.push(`${main}.${sub}${keyValue === undefined ? "t" : ""}`);
    }
    assert.deepEqual([...this.#recordNames()], expected);
  }

  #recordNames(): Set<string> {
    const found = new Set<string>();
    this.#storage.store.scanRecords(0, 0, (main, sub, tombstone) => {
      found.add(`${main}.${sub}${tombstone ? "t" : ""}`);
      return true;
    });
    return found;
  }

  range(request: RangeRequestInit): void {
    const bytes = encodeRangeRequest(request);
    const view = new RangeView();
    viewRange(bytes, 0, bytes.length, view);
    const expected = this.model.range(decodeRangeRequest(bytes));
    const result = new RangeResult();
    const error = range(this.state.mvcc, bytes, view, result);
    assert.equal(error, expected instanceof RpcError ? expected : null);
    if (expected instanceof RpcError) return;
    this.#compareRange(result, expected);
    const sliced = new RangeResult();
    const { pins } = this.state.mvcc;
    // A transaction between two slices may hold pins as well.
    const otherPinCount = pins.count;
    const cursor = openRange(this.state.mvcc, bytes, view, sliced);
    while (!cursor.step(1)) assert.equal(pins.count, otherPinCount + 1);
    assert.equal(pins.count, otherPinCount);
    this.#compareRange(sliced, expected);
    this.#compareSized(new SizedRange(this.state.mvcc, bytes, view), expected);
  }

  #compareSized(
    sized: SizedRange,
    expected: { kvs: KeyValue[]; more: boolean; count: number },
  ): void {
    while (!sized.measure(1));
    const parts: Uint8Array[] = [];
    while (!sized.areAllKeysSent) {
      parts.push(sized.next(1 + ((parts.length * 37) % 200)).slice());
      // After a cache miss, time must pass for the records to arrive.
      if (parts.at(-1)!.length === 0) this.#storage.save();
    }
    sized.close();
    const message = Buffer.concat(parts);
    assert.equal(message.length, sized.sizeBytes);
    const { kvs } = decodeRangeResponse(message);
    assert.deepEqual(kvs.map(encodeKeyValue), expected.kvs.map(encodeKeyValue));
    assert.deepEqual(
      [sized.more, sized.total, sized.keyCount],
      [expected.more, expected.count, expected.kvs.length],
    );
  }

  /** Compares HashKV with the model's naive computation. */
  hash(revision: number): void {
    const { model, state } = this;
    if (revision > model.revision || (revision > 0 && revision < model.compactRevision)) {
      const error = revision > model.revision ? Errors.FutureRev : Errors.Compacted;
      assert.equal(checkHashRevision(state.mvcc, revision), error);
      return;
    }
    const result = Job.runSync(new KeyValueHashJob(state.mvcc, revision).run(2));
    const at = revision === 0 ? model.revision : revision;
    // As in etcd, if a compaction at this revision would keep no records, the hash depends on which
    // records have been deleted so far.
    const { crc } = modelHash(
      model,
      at,
      model.compactRevision,
      /* isCompaction */ false,
      this.#recordNames(),
    );
    assert.deepEqual(result, {
      hash: crc,
      compactRevision: model.compactRevision,
      revision: at,
    });
  }

  #compareRange(
    result: RangeResult,
    expected: { kvs: KeyValue[]; more: boolean; count: number; revision: number },
  ): void {
    assert.deepEqual(decoded(result.kvs), expected.kvs);
    const { more, total, revision } = result;
    assert.deepEqual(
      { more, count: total, revision },
      { more: expected.more, count: expected.count, revision: expected.revision },
    );
  }

  #put(init: PutRequestInit): void {
    const request = encodePutRequest(init);
    const outcome = this.#propose(RequestField.Put, request);
    const expected = this.model.put(decodePutRequest(request));
    const isRejected = expected instanceof RpcError;
    assert.equal(outcome.error, isRejected ? expected : null);
    assert.equal(outcome.revision, this.model.revision);
    const hasPrevious = !isRejected && expected !== undefined && init.prevKv === true;
    const body = outcome.previous === null ? new Uint8Array(0) : readBody(outcome.previous);
    const { prevKv } = decodePutResponse(body);
    assert.deepEqual(normalize(prevKv ? [prevKv] : []), normalize(hasPrevious ? [expected] : []));
  }

  #delete(init: DeleteRangeRequestInit): void {
    const request = encodeDeleteRangeRequest(init);
    const outcome = this.#propose(RequestField.DeleteRange, request);
    const expected = this.model.deleteRange(decodeDeleteRangeRequest(request));
    assert.equal(outcome.deleted, expected.length);
    assert.equal(outcome.revision, this.model.revision);
    const body = outcome.previous === null ? new Uint8Array(0) : readBody(outcome.previous);
    const { prevKvs } = decodeDeleteRangeResponse(body);
    assert.deepEqual(normalize(prevKvs), normalize(init.prevKv === true ? expected : []));
  }

  #txn(init: TxnRequestInit): void {
    const request = encodeTxnRequest(init);
    const outcome = this.#propose(RequestField.Txn, request);
    const expected = this.model.txn(decodeTxnRequest(request));
    assert.equal(outcome.error, expected instanceof RpcError ? expected : null);
    if (expected instanceof RpcError) return;
    const body = readBody(new TxnBody(outcome.txn!));
    assert.deepEqual(normalize(decodeTxnResponse(body)), normalize(expected.response));
    assert.equal(outcome.revision, expected.revision);
  }

  #compact(revision: number): void {
    const request = encodeCompactionRequest({ revision });
    const outcome = this.#propose(RequestField.Compaction, request);
    const previous = this.model.compactRevision;
    assert.equal(outcome.error, this.model.compact(revision));
    if (outcome.error === null) this.#compactions.push({ revision, previous });
    assert.equal(this.state.mvcc.compactRevision, this.model.compactRevision);
  }

  #grant(lease: bigint): void {
    const request = encodeLeaseGrantRequest({ id: lease, ttl: 10 });
    const outcome = this.#propose(RequestField.LeaseGrant, request);
    assert.equal(outcome.error, this.model.grant(lease, 10));
  }

  #revoke(lease: bigint): void {
    const request = encodeLeaseRevokeRequest({ id: lease });
    const outcome = this.#propose(RequestField.LeaseRevoke, request);
    assert.equal(outcome.error, this.model.revoke(lease));
    assert.equal(outcome.revision, this.model.revision);
  }

  #revision(revisionsAgo: number): number {
    return Math.max(0, this.model.revision - revisionsAgo);
  }

  #apply(index: number, data: Uint8Array): ApplyOutcome {
    let outcome = apply(this.state, index, 1, data);
    while (outcome.continuation !== null) {
      this.#checkBetweenSlices();
      if (++this.#slices === this.#crashesAtSlice) {
        this.#restart();
        outcome = apply(this.state, index, 1, data);
      } else applyNextPart(this.state, outcome);
    }
    return outcome;
  }

  #checkBetweenSlices(): void {
    const { model, state } = this;
    assert.equal(state.mvcc.currentRevision, model.revision);
    for (const revision of [0, model.revision, Math.max(1, model.compactRevision)]) {
      for (const limit of [0, 2]) this.range({ ...EVERYTHING, revision, limit });
      this.range({ ...EVERYTHING, revision, countOnly: true });
      this.hash(revision);
    }
    this.range({ key: Buffer.from("a") });
    assert.ok(isCompactionIdleOrBlocked(state), "compaction ran during a partially applied entry");
    this.#storage.save();
  }

  #propose(field: number, request: Uint8Array): ApplyOutcome {
    const index = this.state.appliedIndex + 1;
    const data = new Uint8Array(sizeOfProposal(7, index, field, request.length));
    writeProposal(data, 0, 7, index, field, request, 0, request.length);
    const outcome = this.#apply(index, data);
    this.#log.push({ index, data });
    assert.deepEqual([outcome.idHigh, outcome.idLow48, outcome.field], [7, index, field]);
    return outcome;
  }
}

function isCompactionIdleOrBlocked(state: State): boolean {
  return state.compaction.current === undefined || state.compaction.step() === "blocked";
}

const EVERYTHING = { key: new Uint8Array(0), rangeEnd: new Uint8Array([0]) };

/** Converts views and buffers, so that they compare by content. */
function normalize<T>(value: T): T {
  if (value instanceof Uint8Array) return Uint8Array.from(value) as T;
  if (Array.isArray(value)) return value.map(normalize) as T;
  if (typeof value !== "object" || value === null) return value;
  return Object.fromEntries(
    Object.entries(value).map(([name, part]) => [name, normalize(part)]),
  ) as T;
}

function decoded(list: KeyValueList): KeyValue[] {
  const kvs: KeyValue[] = [];
  for (let i = 0; i < list.count; i++) kvs.push(normalize(decodeKeyValue(list.at(i))));
  return kvs;
}

/** Returns the revisions up to `at` that a compaction at `at` keeps. */
function keepSet(model: Model, at: number, withTombstones: boolean): Set<string> {
  const newest = new Map<string, string>();
  for (const { main, sub, key, keyValue } of model.records) {
    if (main > at) continue;
    if (keyValue !== undefined || (withTombstones && main === at)) {
      newest.set(key, `${main}.${sub}`);
    } else {
      newest.delete(key);
    }
  }
  return new Set(newest.values());
}

function modelHash(
  model: Model,
  at: number,
  compactRevision: number,
  isCompaction: boolean,
  storedRecords?: ReadonlySet<string>,
): { crc: number; isKeepEmpty: boolean } {
  const keep = keepSet(model, at, isCompaction);
  let crc = crc32c(Buffer.from("key"));
  for (const { main, sub, key, keyValue } of model.records) {
    if (main > at) continue;
    const name = `${main}.${sub}${keyValue === undefined ? "t" : ""}`;
    if (keep.size === 0 && storedRecords !== undefined && !storedRecords.has(name)) continue;
    if (main <= compactRevision && keep.size > 0 && !keep.has(`${main}.${sub}`)) continue;
    if (keyValue === undefined && main === compactRevision) continue;
    const revision = new Uint8Array(18);
    const length = writeRevision(revision, 0, main, sub, keyValue === undefined);
    crc = crc32c(revision, 0, length, crc);
    const value = encodeKeyValue(keyValue ?? { key: Buffer.from(key, "latin1") });
    crc = crc32c(value, 0, value.length, crc);
  }
  return { crc, isKeepEmpty: keep.size === 0 };
}
