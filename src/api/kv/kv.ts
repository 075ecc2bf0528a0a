// The etcdserverpb.KV service, which is the hot path.
//
// Put and Range are zero-copy: they parse requests as offsets into the socket's read buffer and
// encode responses directly into the output buffer. A request that has to wait allocates one small
// waiter object. The other methods use the generated codecs.

import { copyOf } from "../../base/copy-bytes.ts";
import type { Waiter } from "../../server/replication/proposals.ts";
import type { ReadWaiter } from "../../server/replication/reads.ts";
import { putCostForLengths } from "../../state/accounting/quota.ts";
import { sizeOfFound } from "../../state/mvcc/found-record.ts";
import type { ApplyOutcome } from "../../state/outcome.ts";
import { findKey, isPlainKey, loadKey, RangeResult } from "../../state/range/range.ts";
import { Errors } from "../../wire/errors.ts";
import {
  type DeleteRangeResponseInit,
  decodeDeleteRangeRequest,
  encodeDeleteRangeResponse,
  sizeDeleteRangeResponse,
  writeDeleteRangeResponse,
} from "../../wire/generated/messages/rpc-kv.ts";
import {
  type CompactionResponseInit,
  decodeCompactionRequest,
  sizeCompactionResponse,
  writeCompactionResponse,
} from "../../wire/generated/messages/rpc-txn.ts";
import { Paths } from "../../wire/generated/services.ts";
import { RequestField } from "../../wire/internal-raft-request.ts";
import { PutView, RangeView, viewPut, viewRange } from "../../wire/kv-requests.ts";
import { type Method, type UnaryCall, unary } from "../../wire/rpc.ts";
import type { RpcError } from "../../wire/status.ts";
import { type Encoder, fitsInPlace, ProposalWaiter, send } from "../common/send.ts";
import { failWrite, type KvBackend } from "./backend.ts";
import { sendBody, whenPinnable } from "./body-sender.ts";
import { RangeResponder, sendRange } from "./range-responder.ts";
import { rangeStreamMethod } from "./range-stream.ts";
import { handleTxn } from "./txn-method.ts";
import { checkPutView, checkRangeView } from "./validate.ts";

const compactionEncoder: Encoder<CompactionResponseInit> = {
  size: sizeCompactionResponse,
  write: writeCompactionResponse,
};

export class KvService {
  readonly #member: KvBackend;
  // Reused for every request, because handlers are synchronous.
  readonly #put = new PutView();
  readonly #range = new RangeView();
  readonly #result = new RangeResult();

  constructor(member: KvBackend) {
    this.#member = member;
  }

  get methods(): [string, Method][] {
    return [
      [Paths.KV.Range, unary(this.#handleRange)],
      [Paths.KV.RangeStream, rangeStreamMethod(this.#member)],
      [Paths.KV.Put, unary(this.#handlePut)],
      [Paths.KV.DeleteRange, unary(this.#handleDeleteRange)],
      [Paths.KV.Txn, unary((...request) => handleTxn(this.#member, ...request))],
      [Paths.KV.Compact, unary(this.#handleCompact)],
    ];
  }

  readonly #handlePut = (call: UnaryCall, bytes: Uint8Array, start: number, end: number): void => {
    const put = this.#put;
    viewPut(bytes, start, end, put);
    const error = checkPutView(put);
    const member = this.#member;
    const { admission } = member;
    if (error !== null) {
      admission.recordRejectedWrite(call);
      call.fail(error);
      return;
    }
    const costBytes = putCostForLengths(put.keyEnd - put.keyStart, put.valueEnd - put.valueStart);
    const waiter = new PutWaiter(member, call, end - start);
    admission.write(call, RequestField.Put, bytes, start, end, costBytes, waiter);
  };

  readonly #handleRange = (
    call: UnaryCall,
    bytes: Uint8Array,
    start: number,
    end: number,
  ): void => {
    const view = this.#range;
    viewRange(bytes, start, end, view);
    const error =
      checkRangeView(view) ?? (view.serializable ? null : this.#member.learnerRejection());
    if (error !== null) call.fail(error);
    else if (view.serializable || this.#member.reads.isReady) {
      // `isReady` is true on an up-to-date sole voter, which needs no ReadIndex round.
      this.#serveRange(call, bytes, start, end, view);
    } else {
      const copy = copyOf(bytes, start, end);
      this.#member.reads.wait(new RangeWaiter(this, call, copy));
    }
  };

  /**
   * Serves a range that had to wait for the ReadIndex check of a linearizable read. `bytes` is a
   * private copy of the request.
   */
  serveWaitingRange(call: UnaryCall, bytes: Uint8Array): void {
    viewRange(bytes, 0, bytes.length, this.#range);
    this.#serveRange(call, bytes, 0, bytes.length, this.#range);
  }

  /** Serves the request `bytes[start, end)`, which has been parsed into `view`. */
  #serveRange(
    call: UnaryCall,
    bytes: Uint8Array,
    start: number,
    end: number,
    view: RangeView,
  ): void {
    const member = this.#member;
    const rejection = member.authorizeRead(call, RequestField.Range, bytes, start, end);
    if (rejection !== null) {
      call.fail(rejection);
      return;
    }
    // Keep automatic compaction from removing a past revision that clients still read.
    if (view.revision > 0) member.recordRead(view.revision);
    if (this.#tryServeKey(call, bytes, view)) return;
    whenPinnable(member, call, bytes.subarray(start, end), (request) => {
      viewRange(request, 0, request.length, view);
      new RangeResponder(member, call).start(request, view);
    });
  }

  /** The fast path: responds synchronously with one small record, if it is in memory. */
  #tryServeKey(call: UnaryCall, bytes: Uint8Array, view: RangeView): boolean {
    const member = this.#member;
    const { metrics, clock, mvcc } = member;
    if (!isPlainKey(view) || mvcc.revisionError(view.revision) !== null) return false;
    const result = this.#result;
    const startMs = clock.monotonicMs();
    const slot = findKey(mvcc, bytes, view, result);
    if (slot >= 0) {
      if (!fitsInPlace(call, sizeOfFound(mvcc, slot))) return false;
      if (!mvcc.records.tryNonBlocking(() => loadKey(mvcc, slot, result))) return false;
    }
    member.clients.addResponse(call.clientInfo, result.kvs.count, sendRange(member, call, result));
    mvcc.metrics.ranges.value++;
    metrics.rangeSeconds.observe((clock.monotonicMs() - startMs) / 1000);
    result.clear();
    return true;
  }

  readonly #handleDeleteRange = (
    call: UnaryCall,
    bytes: Uint8Array,
    start: number,
    end: number,
  ): void => {
    const request = decodeDeleteRangeRequest(bytes, start, end);
    if (request.key.length === 0) {
      call.fail(Errors.EmptyKey);
      return;
    }
    const member = this.#member;
    const waiter = new ProposalWaiter(call, (outcome) => sendDeleted(member, call, outcome));
    const costBytes = 0; // A delete is not charged against the quota.
    member.admission.throttleAndWrite(
      call,
      RequestField.DeleteRange,
      bytes,
      start,
      end,
      costBytes,
      waiter,
    );
  };

  readonly #handleCompact = (
    call: UnaryCall,
    bytes: Uint8Array,
    start: number,
    end: number,
  ): void => {
    const member = this.#member;
    const finish = (revision: number): void =>
      send(call, compactionEncoder, { header: member.headers.encode(revision) });
    const { physical } = decodeCompactionRequest(bytes, start, end);
    const waiter: Waiter = {
      settle: ({ error, revision, compaction: job }) => {
        const respond = error === null ? () => finish(revision) : () => call.fail(error);
        // With `physical`, respond only when the compaction has finished and is on disk.
        if (!physical || job === null) respond();
        else member.awaitCompaction((stopped) => (stopped ? call.fail(stopped) : respond()));
      },
      fail: (error) => call.fail(error),
    };
    member.admission.write(
      call,
      RequestField.Compaction,
      bytes,
      start,
      end,
      /* costBytes */ 0,
      waiter,
    );
  };
}

class PutWaiter implements Waiter {
  proposedAtMs = 0;
  readonly #member: KvBackend;
  readonly #call: UnaryCall;
  readonly #requestBytes: number;

  constructor(member: KvBackend, call: UnaryCall, requestBytes: number) {
    this.#member = member;
    this.#call = call;
    this.#requestBytes = requestBytes;
  }

  settle(outcome: ApplyOutcome): void {
    if (outcome.error !== null) {
      this.fail(outcome.error);
      return;
    }
    const member = this.#member;
    const call = this.#call;
    const { previous: body, revision } = outcome;
    if (body !== null) {
      const head = member.headers.encodeField(revision);
      const onSent = (sizeBytes: number): void => this.#warnIfSlow(sizeBytes);
      sendBody(member, call, { method: Paths.KV.Put, head, body, onSent });
      return;
    }
    // The header is the response's only field.
    const { template: header, term } = member.headers;
    const sizeBytes = header.size(revision, term);
    const at = call.reserve(sizeBytes);
    header.write(call.buffer, at, revision, term);
    call.send();
    this.#warnIfSlow(sizeBytes);
  }

  fail(error: RpcError): void {
    failWrite(this.#member, this.#call, error);
  }

  #warnIfSlow(responseBytes: number): void {
    if (!this.#member.slowRequests.isSlow(this.proposedAtMs)) return;
    this.#member.slowRequests.warn(this.#call, {
      method: Paths.KV.Put,
      startedMs: this.proposedAtMs,
      requestBytes: this.#requestBytes,
      responseCount: 0,
      responseBytes,
    });
  }
}

class RangeWaiter implements ReadWaiter {
  readonly #service: KvService;
  readonly #call: UnaryCall;
  readonly #bytes: Uint8Array;

  constructor(service: KvService, call: UnaryCall, bytes: Uint8Array) {
    this.#service = service;
    this.#call = call;
    this.#bytes = bytes;
  }

  ready(): void {
    this.#service.serveWaitingRange(this.#call, this.#bytes);
  }

  fail(error: RpcError): void {
    this.#call.fail(error);
  }
}

const deleteRangeEncoder: Encoder<DeleteRangeResponseInit> = {
  size: sizeDeleteRangeResponse,
  write: writeDeleteRangeResponse,
};

function sendDeleted(
  member: KvBackend,
  call: UnaryCall,
  { revision, deleted, previous: body }: ApplyOutcome,
): void {
  const response = { header: member.headers.encode(revision), deleted };
  if (body === null || deleted === 0) {
    send(call, deleteRangeEncoder, response);
    return;
  }
  const head = encodeDeleteRangeResponse(response);
  sendBody(member, call, { method: Paths.KV.DeleteRange, head, body });
}
