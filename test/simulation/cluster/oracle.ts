// The test oracle: the committed log, and the response that each entry must produce.
//
// The oracle records an entry when the first member is about to apply it. Every other member must
// then apply the same entry at that index (raft's State Machine Safety). A new entry is applied to
// a reference model immediately, so the expected response is known before any member sends one:
//
//   apply ─► first at this index? ─► model ─► expected response, by request ID
//                                         └─► change history, for checking watchers
//
// Because the log gives the serialization order, no linearizability search is needed.

import type { Entry } from "../../../src/raft/ready.ts";
import { EntryType } from "../../../src/raft/ready.ts";
import type { AuthStore } from "../../../src/state/auth/auth-store.ts";
import { REVISION_BYTES } from "../../../src/storage/schema.ts";
import { Errors } from "../../../src/wire/errors.ts";
import { type KeyValue, sizeKeyValue } from "../../../src/wire/generated/messages/kv.ts";
import { decodeCompactionEntry } from "../../../src/wire/generated/messages/quorate.ts";
import {
  type DeleteRangeResponseInit,
  decodeDeleteRangeRequest,
  decodePutRequest,
  type PutRequest,
  type RangeRequest,
} from "../../../src/wire/generated/messages/rpc-kv.ts";
import {
  decodeLeaseGrantRequest,
  decodeLeaseRevokeRequest,
} from "../../../src/wire/generated/messages/rpc-lease.ts";
import {
  type AlarmMember,
  decodeAlarmRequest,
} from "../../../src/wire/generated/messages/rpc-maintenance.ts";
import {
  decodeTxnRequest,
  type TxnResponse,
} from "../../../src/wire/generated/messages/rpc-txn.ts";
import { Proposal, RequestField, readProposal } from "../../../src/wire/internal-raft-request.ts";
import { ProtoError } from "../../../src/wire/protobuf/reader.ts";
import { RpcError } from "../../../src/wire/status.ts";
import { Model, type ModelRange } from "../../model/model.ts";
import type { Change } from "../watch/history.ts";
import { AlarmModel } from "./alarm-model.ts";
import { AuthModel } from "./auth-model.ts";
import { require } from "./violation.ts";

/** In seconds. */
const MAX_LEASE_TTL = 9_000_000_000;

/** The expected response to the request in one entry. */
export interface Expected {
  readonly index: number;
  readonly field: number;
  readonly error: RpcError | null;
  /** The store's revision after the entry. */
  readonly revision: number;
  readonly prevKv?: KeyValue | undefined;
  readonly deletion?: DeleteRangeResponseInit;
  readonly txn?: TxnResponse;
  readonly alarms?: readonly AlarmMember[];
  readonly leaseId?: bigint;
  readonly leaseTtl?: number;
}

interface Committed {
  readonly term: number;
  readonly type: number;
  readonly data: Uint8Array;
  /** The store's revision after this entry is applied. */
  readonly revision: number;
  readonly atMs: number;
}

export class Oracle {
  readonly model: Model = new Model();
  /** Finite if the run has a small backend quota, so that writes may fail with NOSPACE. */
  quotaBytes: number = Infinity;
  /** The size of the live data after each revision. */
  readonly liveBytes: number[] = [0, 0];
  /** All changes in revision order, for checking watchers. */
  readonly changes: Change[] = [];
  /** The entry with index n is at position n − 1. */
  readonly #committed: Committed[] = [];
  /** The content of the backup that the members were restored from. */
  readonly #initialPuts: PutRequest[] = [];
  readonly #expected = new Map<string, Expected>();
  readonly #latest = new Map<string, KeyValue>();
  readonly #proposal = new Proposal();
  readonly #alarms = new AlarmModel();
  readonly #auth = new AuthModel(this.model);
  /** The last revision that a client compacted, if auto-maintenance has since compacted further. */
  #clientCompactRevision: number | undefined;
  readonly #nowMs: () => number;
  readonly #minLeaseTtl: number;
  /** Called when an entry revokes or grants a lease. */
  onRevoke: ((lease: bigint) => void) | undefined;
  onGrant: ((lease: bigint) => void) | undefined;

  constructor(nowMs: () => number, minLeaseTtl: number) {
    this.#nowMs = nowMs;
    this.#minLeaseTtl = minLeaseTtl;
  }

  /** The highest index that any member has applied. */
  get index(): number {
    return this.#committed.length;
  }

  /** The active alarms. */
  get alarms(): AlarmMember[] {
    return this.#alarms.list(0);
  }

  get authStore(): AuthStore {
    return this.#auth.authStore;
  }

  /** Reads below this revision fail. Auto-maintenance may have compacted further. */
  get clientCompactRevision(): number {
    return this.#clientCompactRevision ?? this.model.compactRevision;
  }

  get revision(): number {
    return this.model.revision;
  }

  revisionAt(index: number): number {
    return this.#committed[index - 1]?.revision ?? 1;
  }

  termAt(index: number): number | undefined {
    return this.#committed[index - 1]?.term;
  }

  expected(requestId: string): Expected | undefined {
    return this.#expected.get(requestId);
  }

  /** Called when a member is about to apply `entry`. */
  apply(member: string, entry: Entry): void {
    const { index, term, type, data } = entry;
    const known = this.#committed[index - 1];
    if (known !== undefined) {
      const isSame = known.term === term && known.type === type && equal(known.data, data);
      require(isSame, "committed entries never change", () => {
        return `${member} applied ${term}/${index}, but another member applied ${known.term}/${index}`;
      });
      return;
    }
    require(index === this.index + 1, "entries are applied in order", () => {
      return `${member} applied ${index} before any member applied ${this.index + 1}`;
    });
    if (type === EntryType.Normal && data.length > 0) this.#applyToModel(index, data);
    const { revision } = this.model;
    this.#committed.push({ term, type, data: data.slice(), revision, atMs: this.#nowMs() });
  }

  /**
   * Initializes the oracle for members that were restored from a backup. `puts` produce the
   * backup's contents, and the members' logs begin after `index`.
   */
  initFromBackup(index: number, puts: readonly PutRequest[]): void {
    this.#applyInitialPuts(puts);
    const { revision } = this.model;
    const added = {
      term: 1,
      type: EntryType.ConfChange,
      data: new Uint8Array(0),
      revision,
      atMs: 0,
    };
    for (let at = 1; at <= index; at++) this.#committed.push(added);
  }

  /** Like `initFromBackup`, for a backup of the cluster of `previous` at `backupIndex`. */
  initFromHistory(index: number, previous: Oracle, backupIndex: number): void {
    this.#applyInitialPuts(previous.#initialPuts);
    for (const [at, { type, data }] of previous.#committed.slice(0, backupIndex).entries()) {
      if (type === EntryType.Normal && data.length > 0) this.#applyToModel(at + 1, data);
    }
    this.#expected.clear();
    this.initFromBackup(index, []);
  }

  #applyInitialPuts(puts: readonly PutRequest[]): void {
    for (const put of puts) {
      const records = this.model.records.length;
      this.model.put(put);
      this.#recordChanges(records);
      this.#initialPuts.push(put);
    }
  }

  /** Returns the result of a range at `revision`, even if that revision has been compacted. */
  range(request: RangeRequest, revision: number): ModelRange {
    const { model } = this;
    const { compactRevision } = model;
    model.compactRevision = -1;
    const result = model.range({ ...request, revision });
    model.compactRevision = compactRevision;
    if (result instanceof RpcError) throw result;
    return result;
  }

  #applyToModel(index: number, data: Uint8Array): void {
    const proposal = this.#proposal;
    readProposal(data, proposal);
    const { idHigh, idLow48, field, start, end } = proposal;
    const requestId = `${idHigh}.${idLow48}`;
    const records = this.model.records.length;
    const request = data.subarray(start, end);
    const result = this.#checkAndApply(proposal, request, index);
    this.#recordChanges(records);
    const earlier = this.#expected.get(requestId);
    require(earlier === undefined, "a request is applied at most once", () => {
      return `${requestId} is at ${earlier?.index} and ${index}`;
    });
    const { revision } = this.model;
    this.#expected.set(requestId, { index, field, error: null, revision, ...result });
  }

  /** All members skip an entry that cannot be decoded. */
  #checkAndApply(proposal: Proposal, request: Uint8Array, index: number): Partial<Expected> {
    const { field } = proposal;
    try {
      const rejection =
        this.#auth.checkAdmin(proposal, field) ??
        this.#alarms.check(field, request) ??
        this.#auth.check(proposal, field, request);
      if (rejection !== null) return { error: rejection };
      const error = this.#auth.apply(field, request, index);
      return error === null ? this.#perform(field, request) : { error };
    } catch (error) {
      if (!(error instanceof ProtoError)) throw error;
      return {};
    }
  }

  #perform(field: number, request: Uint8Array): Partial<Expected> {
    const { model } = this;
    switch (field) {
      case RequestField.Put: {
        const put = decodePutRequest(request);
        const old = model.put(put);
        if (old instanceof RpcError) return { error: old };
        return { prevKv: put.prevKv ? old : undefined };
      }
      case RequestField.DeleteRange: {
        const deletion = decodeDeleteRangeRequest(request);
        const old = model.deleteRange(deletion);
        const prevKvs = deletion.prevKv ? old : [];
        return { deletion: { deleted: old.length, prevKvs } };
      }
      case RequestField.Txn: {
        const result = model.txn(decodeTxnRequest(request));
        if (result instanceof RpcError) return { error: result };
        return { txn: result.response, revision: result.revision };
      }
      case RequestField.Compaction:
        return { error: this.#compact(decodeCompactionEntry(request)) };
      case RequestField.LeaseGrant: {
        const { id, ttl } = decodeLeaseGrantRequest(request);
        if (ttl > MAX_LEASE_TTL) return { error: Errors.LeaseTTLTooLarge };
        const leaseTtl = Math.max(ttl, this.#minLeaseTtl);
        const error = model.grant(id, leaseTtl);
        if (error === null) this.onGrant?.(id);
        return { error, leaseId: id, leaseTtl };
      }
      case RequestField.LeaseRevoke: {
        const { id } = decodeLeaseRevokeRequest(request);
        if (model.leases.has(id)) this.onRevoke?.(id);
        return { error: model.revoke(id) };
      }
      case RequestField.Alarm:
        return { alarms: this.#alarms.apply(decodeAlarmRequest(request)) };
      default:
        return {};
    }
  }

  /**
   * A client's compaction succeeds even if auto-maintenance has already compacted that revision.
   */
  #compact({
    revision,
    autoMaintenance,
  }: ReturnType<typeof decodeCompactionEntry>): RpcError | null {
    const { model } = this;
    const requested = this.clientCompactRevision;
    const isAutoCompacted =
      !autoMaintenance && revision > requested && revision <= model.compactRevision;
    const error = isAutoCompacted ? null : model.compact(revision);
    if (error !== null) return error;
    const newest = autoMaintenance ? Math.max(0, requested) : revision;
    this.#clientCompactRevision = newest < model.compactRevision ? newest : undefined;
    return null;
  }

  #recordChanges(from: number): void {
    const records = this.model.records.slice(from);
    for (const { main, key, keyValue } of records) {
      const isCreation = keyValue?.createRevision === main;
      const previous = isCreation ? undefined : this.#latest.get(key);
      this.changes.push({ revision: main, key, kv: keyValue, previous });
    }
    for (const { key, keyValue } of records) {
      if (keyValue === undefined) this.#latest.delete(key);
      else this.#latest.set(key, keyValue);
    }
    if (records.length === 0 || this.quotaBytes === Infinity) return;
    const sizes = [...this.#latest.values()].map((kv) => REVISION_BYTES + sizeKeyValue(kv));
    this.liveBytes[this.revision] = sizes.reduce((sum, bytes) => sum + bytes, 0);
  }
}

function equal(left: Uint8Array, right: Uint8Array): boolean {
  return Buffer.compare(left, right) === 0;
}
