// etcdserverpb.KV/Txn. The usual kinds of transactions are checked in place and proposed at once.
// All others are decoded:
//
//   decode ─► check ─► admission control ─► propose
//                 └─► only ranges: read

import { IntervalTree } from "../../base/interval-tree.ts";
import { latin1 } from "../../base/latin1.ts";
import type { Waiter } from "../../server/replication/proposals.ts";
import { WriteKind } from "../../server/usage/writers.ts";
import { putCostOf } from "../../state/accounting/quota.ts";
import type { ApplyOutcome } from "../../state/outcome.ts";
import { MAX_TXN_READ_BYTES, TxnJob, type TxnOptions } from "../../state/txn/txn.ts";
import { hasKey, txnCostBytes } from "../../state/txn/txn-plan.ts";
import { TxnResponseEncoder, type TxnResult, writeTxnBody } from "../../state/txn/txn-result.ts";
import { isLargeTxn } from "../../wire/element-limits.ts";
import { Errors } from "../../wire/errors.ts";
import type { DeleteRangeRequest } from "../../wire/generated/messages/rpc-kv.ts";
import {
  decodeTxnRequest,
  encodeTxnRequest,
  type RequestOp,
  type TxnRequest,
} from "../../wire/generated/messages/rpc-txn.ts";
import { Paths } from "../../wire/generated/services.ts";
import { RequestField } from "../../wire/internal-raft-request.ts";
import { PutView, RangeView, readPut, readRange } from "../../wire/kv-requests.ts";
import { Reader } from "../../wire/protobuf/reader.ts";
import type { UnaryCall } from "../../wire/rpc.ts";
import { Code, RpcError } from "../../wire/status.ts";
import { runForCall } from "../common/run-for-call.ts";
import { fits, IN_PLACE_BYTES, sendChunks } from "../common/send.ts";
import { failWrite, type KvBackend } from "./backend.ts";
import { checkPut, checkRange, checkRangeView } from "./validate.ts";

const METHOD = Paths.KV.Txn;

export function handleTxn(
  member: KvBackend,
  call: UnaryCall,
  bytes: Uint8Array,
  start: number,
  end: number,
): void {
  const { maxTxnOps } = member.options;
  const usualCost = usualTxnCost(bytes, start, end, maxTxnOps);
  if (usualCost >= 0) {
    propose(member, call, bytes, start, end, usualCost);
    return;
  }
  if (isLargeTxn(bytes, start, end, ELEMENTS_PER_OP * Math.max(TXN_OPS_MAX, maxTxnOps))) {
    call.fail(Errors.TooManyOps);
    return;
  }
  const request = decodeTxnRequest(bytes, start, end);
  const check = new TxnCheck(request, maxTxnOps);
  if (check.error !== null) {
    call.fail(check.error);
    return;
  }
  // Protects the old revisions that the transaction reads from compaction, as for Range.
  if (check.oldestRevision < Number.POSITIVE_INFINITY) {
    member.noteRead(check.oldestRevision);
  }
  // Every field once and in order: the log must not need a decoder that merges them.
  const body = encodeTxnRequest(request);
  if (!check.isReadOnly) {
    propose(member, call, body, 0, body.length, txnCostBytes(body, 0, body.length));
  } else if (check.isSerializable || member.reads.isReady) {
    readTxn(member, call, body);
  } else {
    member.reads.wait({
      ready: () => readTxn(member, call, body),
      fail: (reason) => call.fail(reason),
    });
  }
}

/** `costBytes`: how much the transaction may add to the database. */
function propose(
  member: KvBackend,
  call: UnaryCall,
  bytes: Uint8Array,
  start: number,
  end: number,
  costBytes: number,
): void {
  const { admission } = member;
  const throttled = admission.checkThrottles(call);
  if (throttled !== null) {
    call.fail(throttled);
    return;
  }
  admission.recordWrite(call, WriteKind.Txn, end - start);
  const response = new TxnWaiter(member, call, end - start);
  admission.write(call, RequestField.Txn, bytes, start, end, costBytes, response);
}

class TxnWaiter implements Waiter {
  proposedAtMs = 0;
  entryBytes = 0;
  readonly #member: KvBackend;
  readonly #call: UnaryCall;
  readonly #requestBytes: number;

  constructor(member: KvBackend, call: UnaryCall, requestBytes: number) {
    this.#member = member;
    this.#call = call;
    this.#requestBytes = requestBytes;
  }

  settle({ error, txn }: ApplyOutcome): void {
    if (error !== null) {
      this.fail(error);
      return;
    }
    sendTxn(this.#member, this.#call, txn!, (responseBytes) => {
      if (!this.#member.slowRequests.isSlow(this.proposedAtMs)) return;
      this.#member.slowRequests.warn(this.#call, {
        method: METHOD,
        startedMs: this.proposedAtMs,
        requestBytes: this.#requestBytes,
        responseCount: txn!.ops.length,
        responseBytes,
      });
    });
  }

  fail(error: RpcError): void {
    failWrite(this.#member, this.#call, error);
  }
}

// Validates a transaction before it is proposed, and finds out what the member needs to know about
// it. The rules, and the order in which they are checked, are etcd's; see also `changesOf`.

/**
 * Limits all operations of a request, nested ones included, unless `--max-txn-ops` is higher. etcd
 * limits only those along one path through the nested transactions, which lets 98,000 pass. This
 * many take a few milliseconds.
 */
export const TXN_OPS_MAX = 10_000;
/** `TxnCheck` counts only the longest of three lists, and no operation twice. */
const ELEMENTS_PER_OP = 4;
/**
 * Operations are compared once for each transaction around them. So those below this many levels
 * count twice, those below twice as many three times.
 */
const FREE_LEVELS = 4;

export class TxnCheck {
  /** Why the transaction cannot be proposed, or null. */
  readonly error: RpcError | null;
  /** True if the transaction has only ranges and no nested transactions. */
  isReadOnly = true;
  /** True if all ranges may be answered from the member's own state. */
  isSerializable = true;
  /** The oldest revision that is read explicitly, or Infinity. */
  oldestRevision: number = Number.POSITIVE_INFINITY;
  /** How many operations are left of all. */
  #left: number;

  /** `opsMax` is `--max-txn-ops`; nested transactions share it with the outer ones. */
  constructor(request: TxnRequest, opsMax: number) {
    this.#left = Math.max(TXN_OPS_MAX, opsMax);
    this.error = this.#refuse(request, opsMax, 1);
    if (this.error !== null || this.isReadOnly) return;
    const isClear = changesOf(request.success) !== null && changesOf(request.failure) !== null;
    if (!isClear) this.error = Errors.DuplicateKey;
  }

  #refuse(request: TxnRequest, opsMax: number, level: number): RpcError | null {
    const { compare, success, failure } = request;
    const count = Math.max(compare.length, success.length, failure.length);
    this.#left -= count * Math.ceil(level / FREE_LEVELS);
    if (count > opsMax || this.#left < 0) return Errors.TooManyOps;
    for (const { key } of compare) if (key.length === 0) return Errors.EmptyKey;
    for (const branch of [success, failure]) {
      for (const op of branch) {
        const error =
          op.requestTxn === undefined
            ? this.#refuseOp(op)
            : this.#refuse(op.requestTxn, opsMax - count, level + 1);
        if (error !== null) return error;
      }
    }
    this.isReadOnly &&= level === 1;
    return null;
  }

  #refuseOp({ requestRange, requestPut, requestDeleteRange }: RequestOp): RpcError | null {
    if (requestRange !== undefined) {
      const { key, sortOrder, sortTarget, serializable, revision } = requestRange;
      this.isSerializable &&= serializable;
      if (revision > 0) this.oldestRevision = Math.min(this.oldestRevision, revision);
      return checkRange(key.length, sortOrder, sortTarget);
    }
    this.isReadOnly = false;
    if (requestPut !== undefined) {
      const { key, value, lease, ignoreValue, ignoreLease } = requestPut;
      const keyLength = key.length;
      const valueLength = value.length;
      return checkPut({ keyLength, valueLength, lease, ignoreValue, ignoreLease });
    }
    if (requestDeleteRange === undefined) return Errors.KeyNotFound;
    return requestDeleteRange.key.length === 0 ? Errors.EmptyKey : null;
  }
}

interface Deletion {
  readonly from: string;
  readonly to: string | undefined;
}

interface Changes {
  readonly puts: ReadonlySet<string>;
  readonly deletions: readonly Deletion[];
}

/**
 * Returns what a branch changes. Returns null if it puts a key twice, or deletes and puts it,
 * because the result would depend on an order that the client did not specify. Nested transactions
 * count as part of the branch. Only the two branches of one transaction may change the same key,
 * since just one of them runs. Deletions may overlap; and as in etcd, a nested transaction may
 * delete what an earlier one has put.
 */
function changesOf(ops: readonly RequestOp[]): Changes | null {
  const puts = new Set<string>();
  const deletions: Deletion[] = [];
  const tree = new IntervalTree<null>();
  const isChanged = (key: string): boolean => puts.has(key) || tree.has(key);
  const remove = (deletion: Deletion): void => {
    deletions.push(deletion);
    tree.set(deletion.from, deletion.to, null);
  };
  for (const { requestDeleteRange } of ops) {
    if (requestDeleteRange !== undefined) remove(deletionOf(requestDeleteRange));
  }
  for (const { requestTxn } of ops) {
    if (requestTxn === undefined) continue;
    const branches: Changes[] = [];
    for (const branch of [requestTxn.success, requestTxn.failure]) {
      const changes = changesOf(branch);
      if (changes === null) return null;
      for (const key of changes.puts) if (isChanged(key)) return null;
      branches.push(changes);
    }
    for (const changes of branches) {
      for (const key of changes.puts) puts.add(key);
      for (const deletion of changes.deletions) remove(deletion);
    }
  }
  for (const { requestPut } of ops) {
    if (requestPut === undefined) continue;
    const key = latin1(requestPut.key);
    if (isChanged(key)) return null;
    puts.add(key);
  }
  return { puts, deletions };
}

function deletionOf({ key, rangeEnd }: DeleteRangeRequest): Deletion {
  const from = latin1(key);
  if (rangeEnd.length === 0) return { from, to: `${from}\0` };
  const to = latin1(rangeEnd);
  return { from, to: to === "\0" ? undefined : to };
}

// Checks the most common kind of transaction (Kubernetes' update of an object) in place:
// comparisons, and in each branch at most one put and some ranges at the current revision. It reads
// the fields as apply will, without creating an object for each part. All other transactions are
// decoded. A test compares the two ways.

const COMPARE_TAG = (1 << 3) | 2;
const SUCCESS_TAG = (2 << 3) | 2;
const FAILURE_TAG = (3 << 3) | 2;
const RANGE_TAG = (1 << 3) | 2;
const PUT_TAG = (2 << 3) | 2;

const reader = new Reader(new Uint8Array(0), 0, 0);
const put = new PutView();
const range = new RangeView();

interface Branch {
  ops: number;
  puts: number;
  costBytes: number;
}

const success: Branch = { ops: 0, puts: 0, costBytes: 0 };
const failure: Branch = { ops: 0, puts: 0, costBytes: 0 };

/**
 * Returns how many bytes the TxnRequest `bytes[start … end)` may add to the database if it is
 * valid, of the common kind and changes something. Returns -1 if it must be decoded.
 *
 * @throws ProtoError as decodeTxnRequest would
 */
export function usualTxnCost(
  bytes: Uint8Array,
  start: number,
  end: number,
  opsMax: number,
): number {
  success.ops = success.puts = success.costBytes = 0;
  failure.ops = failure.puts = failure.costBytes = 0;
  let compares = 0;
  const r = reader;
  r.reset(bytes, start, end);
  while (r.at < end) {
    const tag = r.tag();
    if (tag === COMPARE_TAG) {
      const length = r.length();
      if (!hasKey(bytes, r.at, r.at + length)) return -1;
      r.at += length;
      compares++;
    } else if (tag === SUCCESS_TAG || tag === FAILURE_TAG) {
      const outer = r.enter();
      if (!isUsualOp(r, tag === SUCCESS_TAG ? success : failure)) return -1;
      r.leave(outer);
    } else return -1;
  }
  if (success.puts + failure.puts === 0) return -1;
  if (Math.max(compares, success.ops, failure.ops) > opsMax) return -1;
  return Math.max(success.costBytes, failure.costBytes);
}

/** Reads one operation; reports whether it is a range or the only put of its branch. */
function isUsualOp(r: Reader, branch: Branch): boolean {
  if (r.at === r.end) return false;
  const tag = r.tag();
  if (tag !== PUT_TAG && tag !== RANGE_TAG) return false;
  const length = r.length();
  const start = r.at;
  const end = start + length;
  r.at = end;
  if (end !== r.end) return false;
  branch.ops++;
  if (tag === RANGE_TAG) {
    readRange(r.bytes, start, end, range);
    return range.revision === 0 && checkRangeView(range) === null;
  }
  readPut(r.bytes, start, end, put);
  const keyLength = put.keyEnd - put.keyStart;
  const valueLength = put.valueEnd - put.valueStart;
  const { lease, ignoreValue, ignoreLease } = put;
  branch.costBytes += putCostOf(keyLength, valueLength);
  if (++branch.puts > 1) return false;
  return checkPut({ keyLength, valueLength, lease, ignoreValue, ignoreLease }) === null;
}

// Answers a transaction that changes nothing, which needs no log entry. All its ranges read at one
// revision, in slices if that takes long; the revision is protected from compaction meanwhile.

const OPTIONS: TxnOptions = { isAwaited: true, isReadOnly: true };

/** Runs the transaction if the caller may read its keys. `bytes` must not change meanwhile. */
function readTxn(member: KvBackend, call: UnaryCall, bytes: Uint8Array): void {
  const refusal = member.authorizeRead(call, RequestField.Txn, bytes, 0, bytes.length);
  if (refusal === null) read(member, call, bytes);
  else call.fail(refusal);
}

function read(member: KvBackend, call: UnaryCall, bytes: Uint8Array): void {
  const { mvcc } = member;
  const startedMs = member.clock.monotonicMs();
  const record = (sizeBytes: number): void => {
    const durationMs = member.clock.monotonicMs() - startedMs;
    member.activity.finishRead(call.origin, {
      method: METHOD,
      keys: 0,
      bytes: sizeBytes,
      durationMs,
    });
  };
  const job = new TxnJob(mvcc, member.leaseExists, bytes, 0, bytes.length, OPTIONS);
  const answer = (): void => {
    if (job.result instanceof RpcError) call.fail(job.result);
    else sendTxn(member, call, job.result, record);
  };
  if (job.step()) {
    answer();
    return;
  }
  // Its later ranges may ask for any revision that is not compacted yet.
  const { compactRevision } = mvcc;
  mvcc.pins.add(compactRevision);
  const pinned = {
    step: () => job.step(),
    get heldBytes() {
      return job.heldBytes;
    },
    close: () => {
      job.close();
      mvcc.pins.remove(compactRevision);
    },
  };
  runForCall(member, call, METHOD, pinned, answer);
}

// Writes the response to a transaction from the records: a small one in place, a large one in
// slices.

const tooLarge = new RpcError(
  Code.ResourceExhausted,
  `grpc: trying to send message larger than max (more than ${MAX_TXN_READ_BYTES})`,
);

/** Sends the response, perhaps in a later turn; then calls `sent` with its size in bytes. */
function sendTxn(
  member: KvBackend,
  call: UnaryCall,
  result: TxnResult,
  sent: (sizeBytes: number) => void,
): void {
  if (result.isTooLarge) {
    call.fail(tooLarge);
    return;
  }
  const { template: header, term } = member.headers;
  const headBytes = header.size(result.revision, term);
  const body = new TxnResponseEncoder(result);
  if (body.size() && body.sizeBytes <= IN_PLACE_BYTES) {
    const at = call.reserve(headBytes + body.sizeBytes);
    writeTxnBody(result, call.buffer, header.write(call.buffer, at, result.revision, term));
    call.send();
    sent(headBytes + body.sizeBytes);
    return;
  }
  runForCall(member, call, METHOD, { step: () => body.size() }, () => {
    const sizeBytes = headBytes + body.sizeBytes;
    if (!fits(call, sizeBytes)) return;
    runForCall(member, call, METHOD, body, () => {
      const head = new Uint8Array(headBytes);
      header.write(head, 0, result.revision, term);
      sendChunks(call, [head, ...body.chunks], sizeBytes);
      sent(sizeBytes);
    });
  });
}
