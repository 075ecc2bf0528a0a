// Test fixture: an in-memory State with helpers that apply requests to it.

import assert from "node:assert/strict";
import { apply, applyNextPart } from "../../src/state/apply.ts";
import { type AuthInfo, NO_USER } from "../../src/state/auth/permissions.ts";
import type { ApplyOutcome } from "../../src/state/outcome.ts";
import { RangeResult, range } from "../../src/state/range/range.ts";
import { State, type StateOptions } from "../../src/state/state.ts";
import { decodeKeyValue, type KeyValue } from "../../src/wire/generated/messages/kv.ts";
import {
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
  type AlarmRequestInit,
  encodeAlarmRequest,
} from "../../src/wire/generated/messages/rpc-maintenance.ts";
import {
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
import type { RpcError } from "../../src/wire/status.ts";
import { MemoryStore } from "./memory-store.ts";
import { stateOptions } from "./model-checker.ts";

export const bytes = (text: string): Uint8Array => Uint8Array.from(Buffer.from(text, "latin1"));

export class AppliedState {
  readonly store: MemoryStore;
  readonly state: State;

  constructor(options: Partial<StateOptions> = {}, store: MemoryStore = new MemoryStore()) {
    this.store = store;
    this.state = State.open({ ...stateOptions(store), ...options });
  }

  /** Returns the state after a clean restart, in which no write is lost. */
  restarted(options: Partial<StateOptions> = {}): AppliedState {
    return new AppliedState(options, this.store.copy());
  }

  /** The user for subsequent requests. */
  authInfo: AuthInfo = NO_USER;

  /** Makes subsequent requests as this user, authenticated at the current auth revision. */
  as(username: string): this {
    this.authInfo = { username, authRevision: this.state.authStore.revision };
    return this;
  }

  /** Called after each part of an entry is applied. An entry may take several parts. */
  onStep: () => void = () => {};

  apply(field: number, request: Uint8Array = new Uint8Array(0), term = 1): ApplyOutcome {
    const index = this.state.appliedIndex + 1;
    const { username, authRevision } = this.authInfo;
    const size = sizeOfProposal(1, index, field, request.length, username, authRevision);
    const data = new Uint8Array(size);
    const { length } = request;
    writeProposal(data, 0, 1, index, field, request, 0, length, username, authRevision);
    return this.applyEntry(index, term, data);
  }

  applyEntry(index: number, term: number, data: Uint8Array): ApplyOutcome {
    const outcome = apply(this.state, index, term, data);
    this.onStep();
    while (outcome.continuation !== null) {
      applyNextPart(this.state, outcome);
      this.onStep();
    }
    return outcome;
  }

  put(key: string, value = "", options: Omit<PutRequestInit, "key" | "value"> = {}): ApplyOutcome {
    const request = { key: bytes(key), value: bytes(value), ...options };
    return this.apply(RequestField.Put, encodePutRequest(request));
  }

  delete(key: string, rangeEnd = ""): ApplyOutcome {
    const request = { key: bytes(key), rangeEnd: bytes(rangeEnd), prevKv: true };
    return this.apply(RequestField.DeleteRange, encodeDeleteRangeRequest(request));
  }

  txn(request: TxnRequestInit): ApplyOutcome {
    return this.apply(RequestField.Txn, encodeTxnRequest(request));
  }

  compact(revision: number): ApplyOutcome {
    return this.apply(RequestField.Compaction, encodeCompactionRequest({ revision }));
  }

  /** Runs all scheduled compactions to completion. */
  finishCompaction(): void {
    while (this.state.compaction.step() !== "idle");
  }

  grant(id: bigint, ttl = 10): ApplyOutcome {
    return this.apply(RequestField.LeaseGrant, encodeLeaseGrantRequest({ id, ttl }));
  }

  revoke(id: bigint): ApplyOutcome {
    return this.apply(RequestField.LeaseRevoke, encodeLeaseRevokeRequest({ id }));
  }

  alarm(request: AlarmRequestInit): ApplyOutcome {
    return this.apply(RequestField.Alarm, encodeAlarmRequest(request));
  }

  range(request: RangeRequestInit): RangeResult | RpcError {
    const encoded = encodeRangeRequest(request);
    const view = new RangeView();
    viewRange(encoded, 0, encoded.length, view);
    const result = new RangeResult();
    return range(this.state.mvcc, encoded, view, result) ?? result;
  }

  /** Returns the KeyValues of a range request that must succeed. */
  kvs(key: string, rangeEnd = "", options: RangeRequestInit = {}): KeyValue[] {
    const result = this.range({ key: bytes(key), rangeEnd: bytes(rangeEnd), ...options });
    assert.ok(result instanceof RangeResult);
    return Array.from({ length: result.kvs.count }, (_, at) => decodeKeyValue(result.kvs.at(at)));
  }

  /** Returns all keys in the order of the response. */
  keys(options: RangeRequestInit = {}): string[] {
    return this.kvs("", "\0", options).map(({ key }) => Buffer.from(key).toString("latin1"));
  }

  value(key: string, revision = 0): string | undefined {
    const [kv] = this.kvs(key, "", { revision });
    return kv === undefined ? undefined : Buffer.from(kv.value).toString("latin1");
  }
}
