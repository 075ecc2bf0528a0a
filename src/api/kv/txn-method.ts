// The KV.Txn method. Common transactions take a fast path. All others go through `TxnCheck`, in
// time slices if they are large:
//
//   validate ─► admission control ─► propose
//          └─► read-only: serve locally

import { copyOf } from "../../base/copy-bytes.ts";
import { GeneratorJob, Job } from "../../base/job.ts";
import { memoryPlan } from "../../base/memory-plan.ts";
import type { Waiter } from "../../server/replication/proposals.ts";
import { putCostForLengths, txnCostBytes } from "../../state/accounting/quota.ts";
import type { ApplyOutcome } from "../../state/outcome.ts";
import { TxnJob, type TxnOptions } from "../../state/txn/txn.ts";
import { compareHasKey } from "../../state/txn/txn-plan.ts";
import { TxnBody, type TxnResult, writeTxnBody } from "../../state/txn/txn-result.ts";
import {
  decodeTxnRequest,
  encodeTxnRequest,
  type TxnRequest,
} from "../../wire/generated/messages/rpc-txn.ts";
import { Paths } from "../../wire/generated/services.ts";
import { RequestField } from "../../wire/internal-raft-request.ts";
import { PutView, RangeView, viewPut, viewRange } from "../../wire/kv-requests.ts";
import type { UnaryCall } from "../../wire/rpc.ts";
import { RpcError } from "../../wire/status.ts";
import { OpField, TxnCursor, TxnPart } from "../../wire/txn-cursor.ts";
import { runJobForCall } from "../common/run-for-call.ts";
import { afterReadBarrier } from "../common/send.ts";
import { failWrite, type KvBackend } from "./backend.ts";
import { sendBody, whenPinnable } from "./body-sender.ts";
import { ExplicitRevisions } from "./explicit-revisions.ts";
import { TxnCheck } from "./txn-check.ts";
import { checkPutView, checkRangeView } from "./validate.ts";

const METHOD = Paths.KV.Txn;

export function handleTxn(
  member: KvBackend,
  call: UnaryCall,
  bytes: Uint8Array,
  start: number,
  end: number,
): void {
  const { maxTxnOps } = member.options;
  const fastPathCost = fastPathTxnCost(bytes, start, end, maxTxnOps);
  if (fastPathCost >= 0) {
    propose(member, call, bytes, start, end, fastPathCost);
    return;
  }
  const job = new GeneratorJob(TxnCheck.run(bytes, start, end, maxTxnOps));
  if (job.step()) submit(member, call, job.result);
  // Start over with a copy, because `bytes` is valid only during this call.
  else checkInSlices(member, call, copyOf(bytes, start, end));
}

/**
 * The total size of the requests that are being checked in time slices. Above its limit, a request
 * is checked in one step, which applies backpressure because the member reads no input meanwhile.
 */
const slicedRequests = new WeakMap<KvBackend, { sizeBytes: number }>();

function checkInSlices(member: KvBackend, call: UnaryCall, request: Uint8Array): void {
  const job = new GeneratorJob(TxnCheck.run(request, 0, request.length, member.options.maxTxnOps));
  const sliced = slicedRequests.get(member) ?? { sizeBytes: 0 };
  slicedRequests.set(member, sliced);
  if (sliced.sizeBytes >= memoryPlan(member.options.memoryBytes).slicedRequests) {
    Job.runSync(job);
    submit(member, call, job.result);
    return;
  }
  sliced.sizeBytes += request.length;
  const close = (): void => {
    sliced.sizeBytes -= request.length;
  };
  runJobForCall(member, call, METHOD, { step: () => job.step(), close }, () =>
    submit(member, call, job.result),
  );
}

function submit(member: KvBackend, call: UnaryCall, check: TxnCheck): void {
  const { body } = check;
  if (check.error !== null) {
    call.fail(check.error);
    return;
  }
  const oldestRevision = Number.isFinite(check.oldestRevision) ? check.oldestRevision : 0;
  if (check.mayWrite && check.hasExplicitRevision && member.mayHaveEtcdPeer()) {
    proposeWithoutRevisions(member, call, decodeTxnRequest(body), oldestRevision);
    return;
  }
  if (!check.isReadOnly) {
    propose(member, call, body, 0, body.length, check.costBytes, oldestRevision);
    return;
  }
  const rejection = member.admission.checkThrottles("read", call);
  if (rejection !== null) {
    call.fail(rejection);
  } else if (check.isSerializable || member.reads.isReady) {
    readTxn(member, call, body, oldestRevision);
  } else {
    member.reads.wait({
      ready: () => readTxn(member, call, body, oldestRevision),
      fail: (reason) => call.fail(reason),
    });
  }
}

/** See explicit-revisions.ts. */
function proposeWithoutRevisions(
  member: KvBackend,
  call: UnaryCall,
  request: TxnRequest,
  oldestRevision: number,
): void {
  const revisions = new ExplicitRevisions(request);
  const checkAndPropose = (): void => {
    const error = revisions.addGuards(member.mvcc);
    const body = encodeTxnRequest(request);
    const { length } = body;
    if (error !== null) {
      call.fail(member.authorizeRead(call, RequestField.Txn, body, 0, length) ?? error);
      return;
    }
    if (oldestRevision > 0) member.recordRead(oldestRevision);
    const waiter = new TxnWaiter(member, call, length, oldestRevision, revisions);
    const costBytes = txnCostBytes(body, 0, length);
    member.admission.throttleAndWrite(call, RequestField.Txn, body, 0, length, costBytes, waiter);
  };
  // A revision may only seem to be in the future, because this member lags.
  if (revisions.newest > member.mvcc.currentRevision)
    afterReadBarrier(member, call, checkAndPropose);
  else checkAndPropose();
}

/**
 * Proposes a transaction. `costBytes` is the maximum size that it can add to the database, and
 * `oldestRevision` is the oldest explicit revision that it reads, or 0.
 */
function propose(
  member: KvBackend,
  call: UnaryCall,
  bytes: Uint8Array,
  start: number,
  end: number,
  costBytes: number,
  oldestRevision = 0,
): void {
  const waiter = new TxnWaiter(member, call, end - start, oldestRevision);
  member.admission.throttleAndWrite(call, RequestField.Txn, bytes, start, end, costBytes, waiter);
}

class TxnWaiter implements Waiter {
  proposedAtMs = 0;
  readonly #member: KvBackend;
  readonly #call: UnaryCall;
  readonly #requestBytes: number;
  readonly #oldestRevision: number;
  readonly #removedRevisions: ExplicitRevisions | undefined;

  constructor(
    member: KvBackend,
    call: UnaryCall,
    requestBytes: number,
    oldestRevision: number,
    removedRevisions?: ExplicitRevisions,
  ) {
    this.#member = member;
    this.#call = call;
    this.#requestBytes = requestBytes;
    this.#oldestRevision = oldestRevision;
    this.#removedRevisions = removedRevisions;
  }

  settle({ error, txn }: ApplyOutcome): void {
    const failure = error ?? this.#removedRevisions?.restoreTo(txn!, this.#member.mvcc) ?? null;
    if (failure !== null) {
      this.fail(failure);
      return;
    }
    if (this.#oldestRevision > 0) this.#member.recordRead(this.#oldestRevision);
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

// The fast path validates the most common kind of transaction, such as a Kubernetes object update,
// without allocating. Such a transaction may have any compares. Each of its branches contains at
// most one put, and otherwise only ranges at the current revision. The fast path parses fields
// exactly as apply does, and txn-fast-path.test.ts checks that it agrees with `TxnCheck`.

/** The fast path runs in one step, even if `--max-txn-ops` is high. */
const MAX_FAST_PATH_OPS = 128;

const cursor = new TxnCursor();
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
 * Returns the most bytes that the TxnRequest `bytes[start, end)` can add to the database, if it is
 * a valid write that qualifies for the fast path. Returns -1 if it needs a `TxnCheck`.
 *
 * @throws ProtoError as decodeTxnRequest would
 */
export function fastPathTxnCost(
  bytes: Uint8Array,
  start: number,
  end: number,
  maxOps: number,
): number {
  success.ops = success.puts = success.costBytes = 0;
  failure.ops = failure.puts = failure.costBytes = 0;
  const maxFastOps = Math.min(maxOps, MAX_FAST_PATH_OPS);
  let compares = 0;
  cursor.reset(bytes, start, end);
  while (cursor.next() !== TxnPart.End && !cursor.hasSkippedFields) {
    if (cursor.part === TxnPart.Compare) {
      if (!compareHasKey(bytes, cursor.start, cursor.end)) return -1;
      compares++;
    } else if (!isFastPathOp(cursor.part === TxnPart.Success ? success : failure)) return -1;
    if (Math.max(compares, success.ops, failure.ops) > maxFastOps) return -1;
  }
  // Decoding merges a repeated request, so it could yield something that was not validated here.
  if (cursor.hasSkippedFields) return -1;
  if (success.puts + failure.puts === 0) return -1;
  return Math.max(success.costBytes, failure.costBytes);
}

/** Reads the cursor's operation. Returns true if it is a valid range or its branch's only put. */
function isFastPathOp(branch: Branch): boolean {
  const field = cursor.readOp();
  if (field !== OpField.Put && field !== OpField.Range) return false;
  const { bytes, start, end } = cursor;
  branch.ops++;
  if (field === OpField.Range) {
    viewRange(bytes, start, end, range);
    return range.revision === 0 && checkRangeView(range) === null;
  }
  viewPut(bytes, start, end, put);
  branch.costBytes += putCostForLengths(put.keyEnd - put.keyStart, put.valueEnd - put.valueStart);
  return ++branch.puts === 1 && checkPutView(put) === null;
}

// Read-only transactions bypass the Raft log. All their ranges read at the same revision, which is
// protected from compaction if the transaction is too long to finish in one step.

// `isAwaited` means that a client is waiting for the response.
const READ_ONLY_OPTIONS: TxnOptions = { isAwaited: true, isReadOnly: true };

/** Runs the transaction if the caller may read its keys. `bytes` must not change meanwhile. */
function readTxn(
  member: KvBackend,
  call: UnaryCall,
  bytes: Uint8Array,
  oldestRevision: number,
): void {
  whenPinnable(member, call, bytes, (request) => {
    const rejection = member.authorizeRead(call, RequestField.Txn, request, 0, request.length);
    if (rejection !== null) {
      call.fail(rejection);
      return;
    }
    // As for Range, keep automatic compaction from removing the revisions that are being read.
    if (oldestRevision > 0) member.recordRead(oldestRevision);
    read(member, call, request);
  });
}

function read(member: KvBackend, call: UnaryCall, bytes: Uint8Array): void {
  const { mvcc } = member;
  const startedMs = member.clock.monotonicMs();
  const recordStats = (sizeBytes: number): void => {
    const durationMs = member.clock.monotonicMs() - startedMs;
    member.activity.finishRead(call.clientInfo, {
      method: METHOD,
      keys: 0,
      bytes: sizeBytes,
      durationMs,
    });
  };
  const job = new TxnJob(mvcc, member.leaseExists, bytes, 0, bytes.length, READ_ONLY_OPTIONS);
  const respond = (): void => {
    if (job.result instanceof RpcError) {
      call.fail(job.result);
      return;
    }
    call.onEffect?.({ createdRevision: 0, succeeded: job.result.succeeded });
    sendTxn(member, call, job.result, recordStats);
  };
  if (job.step()) {
    respond();
    return;
  }
  // The transaction continues in later event-loop iterations, and its remaining ranges may read any
  // revision that has not been compacted yet. Keep compaction from removing those revisions.
  const pin = mvcc.pins.acquire(job.oldestRevision);
  const pinnedJob = { step: () => job.step(), close: () => pin.release() };
  runJobForCall(member, call, METHOD, pinnedJob, respond);
}

/** Sends the response and then calls `onSent` with its size in bytes. */
function sendTxn(
  member: KvBackend,
  call: UnaryCall,
  result: TxnResult,
  onSent: (sizeBytes: number) => void,
): void {
  const { template: header, term } = member.headers;
  const headBytes = header.size(result.revision, term);
  const body = new TxnBody(result);
  // Most transactions read nothing. Their response is encoded directly into the output buffer.
  if (!Number.isFinite(result.oldestRevision) && body.measure()) {
    const at = call.reserve(headBytes + body.sizeBytes);
    writeTxnBody(result, call.buffer, header.write(call.buffer, at, result.revision, term));
    call.send();
    onSent(headBytes + body.sizeBytes);
    return;
  }
  const head = member.headers.encodeField(result.revision);
  sendBody(member, call, { method: METHOD, head, body, onSent });
}
