// Checks each client response against the oracle. A write is matched to its log entry by request
// ID. A linearizable read must return a revision that was current at some point between the request
// and the response. A serializable read may return any committed revision.

import { retryElsewhere } from "../../../src/server/admission/admission.ts";
import { quarantined } from "../../../src/server/replication/fault.ts";
import { Errors } from "../../../src/wire/errors.ts";
import type { ResponseHeader } from "../../../src/wire/generated/messages/rpc.ts";
import {
  decodeDeleteRangeResponse,
  decodePutResponse,
  decodeRangeRequest,
  decodeRangeResponse,
  encodeDeleteRangeResponse,
  encodePutResponse,
  encodeRangeResponse,
} from "../../../src/wire/generated/messages/rpc-kv.ts";
import {
  decodeLeaseGrantResponse,
  decodeLeaseRevokeResponse,
} from "../../../src/wire/generated/messages/rpc-lease.ts";
import { decodeAlarmResponse } from "../../../src/wire/generated/messages/rpc-maintenance.ts";
import {
  decodeCompactionResponse,
  decodeTxnResponse,
  encodeTxnResponse,
} from "../../../src/wire/generated/messages/rpc-txn.ts";
import { RequestField } from "../../../src/wire/internal-raft-request.ts";
import { RpcError } from "../../../src/wire/status.ts";
import { alarmTexts } from "./alarm-model.ts";
import type { Expected, Oracle } from "./oracle.ts";
import { require, Violation } from "./violation.ts";

/** A client request, and the oracle's state at the time it was sent. */
export interface Question {
  readonly name: string;
  readonly path: string;
  readonly request: Uint8Array;
  /** Empty if the client presents no certificate. */
  readonly username: string;
  readonly askedAtMs: number;
  /** The highest revision that any member had applied when the request was sent. */
  readonly revisionBefore: number;
  readonly indexBefore: number;
  readonly compactBefore: number;
  /** The id of its log entry; undefined if the request was not proposed. */
  requestId: string | undefined;
}

/** Errors that are determined by the log, as opposed to the health of the cluster. */
const DECIDED: ReadonlySet<RpcError> = new Set([
  Errors.LeaseNotFound,
  Errors.LeaseExist,
  Errors.KeyNotFound,
  Errors.Compacted,
  Errors.FutureRev,
]);

/** Errors that are acceptable at any time, because injected faults can cause them. */
const EXCUSED: ReadonlySet<RpcError> = new Set([
  Errors.Timeout,
  Errors.TimeoutDueToLeaderFail,
  Errors.TimeoutDueToConnectionLost,
  Errors.NoLeader,
  Errors.NotLeader,
  Errors.LeaderChanged,
  Errors.Stopped,
  quarantined,
  retryElsewhere,
  Errors.RequestTooManyRequests,
  Errors.NotSupportedForLearner,
]);

/** Acceptable errors for requests that were never proposed: leadership transfer, or no leader. */
const EXCUSED_TEXTS: ReadonlySet<string> = new Set([
  "raft proposal dropped",
  "context deadline exceeded",
]);

const QUOTA_REFUSAL = "etcdserver: quota of prefix ";
/** The most puts that can be in flight (six clients with three each), and their maximum size. */
const PENDING_PUTS_MAX = 18;
const PUT_BYTES_MAX = 6100;

function isExcused(error: RpcError): boolean {
  return EXCUSED.has(error) || EXCUSED_TEXTS.has(error.message);
}

/** Checks one response. @throws Violation */
export function checkResponse(
  oracle: Oracle,
  member: { readonly id: bigint },
  question: Question,
  response: Uint8Array | RpcError,
): void {
  if (response instanceof RpcError && isExcused(response)) return;
  // Rejected before being proposed, so the oracle has no expected response.
  const isEarly = question.requestId === undefined && question.username === "";
  if (isEarly && response === Errors.UserEmpty && oracle.accounts.isEnabled) return;
  if (response instanceof RpcError && response.message.startsWith(QUOTA_REFUSAL)) {
    checkQuotaRefusal(question, response);
    return;
  }
  // NOSPACE depends on each member's file size, and can be returned before or after the write.
  if (response === Errors.NoSpace && oracle.hasQuota) return;
  // Members, users and roles are compared at the end of the run.
  if (/^\/etcdserverpb\.(Cluster|Auth)\//.test(question.path)) return;
  if (question.path === "/etcdserverpb.Maintenance/Downgrade") return;
  if (question.path === "/etcdserverpb.KV/Range") {
    checkRange(oracle, member, question, response);
    return;
  }
  const expected = expectedFor(oracle, question, response);
  if (response instanceof RpcError) {
    require(response === expected.error, "errors match the model", () => {
      return `${question.name} fails with ${response.message}, not ${expected.error?.message}`;
    });
    return;
  }
  require(expected.error === null, "errors match the model", () => {
    return `${question.name} succeeds instead of ${expected.error?.message}`;
  });
  const header = checkWrite(question, response, expected);
  require(header !== undefined &&
    header.revision === expected.revision, "revisions match the model", () => {
    return `${question.name} gets revision ${header?.revision}, not ${expected.revision}`;
  });
  require(header.memberId === member.id, "the response header has the member's ID", () =>
    question.name);
}

/** A prefix quota may reject a put only if it would be full counting all puts in flight. */
function checkQuotaRefusal({ name, requestId }: Question, { message }: RpcError): void {
  const [, used, most, unit] = /exceeded: (\d+) of (\d+) (keys|bytes)$/.exec(message) ?? [];
  const pending = PENDING_PUTS_MAX * (unit === "keys" ? 1 : PUT_BYTES_MAX);
  const isFull = requestId === undefined && Number(used) + pending >= Number(most);
  require(isFull, "a quota rejects writes only when it is full", () => `${name}: ${message}`);
}

function expectedFor(
  oracle: Oracle,
  question: Question,
  response: Uint8Array | RpcError,
): Expected {
  const { requestId, name } = question;
  const expected = requestId === undefined ? undefined : oracle.expected(requestId);
  if (expected === undefined) {
    const text = response instanceof RpcError ? response.message : "ok";
    throw new Violation("a response comes after its entry was applied", `${name}: ${text}`);
  }
  require(expected.index > question.indexBefore, "writes are ordered in real time", () => {
    return `${name} has index ${expected.index}, but ${question.indexBefore} was applied before it was sent`;
  });
  return expected;
}

/** Compares the response byte for byte, except for header fields that may differ. */
function checkWrite(
  question: Question,
  response: Uint8Array,
  expected: Expected,
): ResponseHeader | undefined {
  switch (expected.field) {
    case RequestField.Put: {
      const { header } = decodePutResponse(response);
      same(question, response, encodePutResponse({ header, prevKv: expected.prevKv }));
      return header;
    }
    case RequestField.DeleteRange: {
      const { header } = decodeDeleteRangeResponse(response);
      same(question, response, encodeDeleteRangeResponse({ ...expected.deletion, header }));
      return header;
    }
    case RequestField.Txn: {
      const { header } = decodeTxnResponse(response);
      same(question, response, encodeTxnResponse({ ...expected.txn, header }));
      return header;
    }
    case RequestField.LeaseGrant: {
      const { header, id, ttl } = decodeLeaseGrantResponse(response);
      const isRight = id === expected.leaseId && ttl === expected.leaseTtl;
      require(isRight, "responses match the model", () => `${question.name}: ${id} ${ttl}`);
      return header;
    }
    case RequestField.Alarm: {
      const { header, alarms } = decodeAlarmResponse(response);
      const [actual, right] = [alarms, expected.alarms ?? []].map((one) => alarmTexts(one).join());
      require(actual === right, "responses match the model", () => {
        return `${question.name}: ${actual} instead of ${right}`;
      });
      return header;
    }
    case RequestField.LeaseRevoke:
      return decodeLeaseRevokeResponse(response).header;
    default:
      return decodeCompactionResponse(response).header;
  }
}

function same(question: Question, response: Uint8Array, expected: Uint8Array): void {
  require(Buffer.compare(response, expected) === 0, "responses match the model", () => {
    const [got, right] = [response, expected].map((bytes) => Buffer.from(bytes).toString("latin1"));
    return `${question.name}: ${JSON.stringify(got)} instead of ${JSON.stringify(right)}`;
  });
}

function checkRange(
  oracle: Oracle,
  member: { readonly id: bigint },
  question: Question,
  response: Uint8Array | RpcError,
): void {
  const request = decodeRangeRequest(question.request);
  const { name } = question;
  if (response instanceof RpcError) {
    checkRangeError(oracle, question, request, response);
    return;
  }
  const { header } = decodeRangeResponse(response);
  require(header?.memberId === member.id, "the response header has the member's ID", () => name);
  const at = header.revision;
  require(at <= oracle.revision, "reads return committed data only", () => {
    return `${name} returned revision ${at}, but the latest is ${oracle.revision}`;
  });
  if (!request.serializable) {
    require(at >= question.revisionBefore, "a read sees all earlier writes", () => {
      return `${name} returned revision ${at}, but ${question.revisionBefore} was applied before it was sent`;
    });
    const isGone = request.revision > 0 && request.revision < question.compactBefore;
    require(!isGone, "compacted revisions cannot be read", () =>
      `${name} at revision ${request.revision}`);
  }
  require(request.revision <= at, "future revisions cannot be read", () =>
    `${name}: ${request.revision}`);
  const { kvs, more, count } = oracle.range(request, request.revision > 0 ? request.revision : at);
  same(question, response, encodeRangeResponse({ header, kvs, more, count }));
}

function checkRangeError(
  oracle: Oracle,
  question: Question,
  request: { readonly revision: number; readonly serializable: boolean },
  error: RpcError,
): void {
  const { revision, serializable } = request;
  const isKnown = DECIDED.has(error);
  require(isKnown, "errors match the model", () => `${question.name}: ${error.message}`);
  const isFuture = error === Errors.FutureRev;
  const isRight = isFuture
    ? serializable || revision > question.revisionBefore
    : error === Errors.Compacted && revision < oracle.model.compactRevision;
  require(isRight && revision > 0, "errors match the model", () => {
    return `${question.name} at revision ${revision}: ${error.message}`;
  });
}
