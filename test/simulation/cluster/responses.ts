// Checks each client response against the oracle. A write is matched to its log entry by request
// ID. A linearizable read must return a revision that was current at some point between the request
// and the response. A serializable read may return any committed revision.

import { HUNG_ERROR, THROTTLED_ERROR } from "../../../src/server/admission/admission.ts";
import { QUARANTINED_ERROR } from "../../../src/server/replication/internal-error.ts";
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
import { NO_CONNECTION_ERROR, RpcError } from "../../../src/wire/status.ts";
import { alarmTexts } from "./alarm-model.ts";
import type { Expected, Oracle } from "./oracle.ts";
import { require, Violation } from "./violation.ts";

/** A client request, and the oracle's state at the time it was sent. */
export interface SentRequest {
  readonly name: string;
  readonly path: string;
  readonly request: Uint8Array;
  /** Empty if the client presents no certificate. */
  readonly username: string;
  readonly sentAtMs: number;
  /** The highest revision that any member had applied when the request was sent. */
  readonly revisionBefore: number;
  readonly indexBefore: number;
  /** The highest revision that a client had compacted. */
  readonly compactRevisionBefore: number;
  /** The id of its log entry; undefined if the request was not proposed. */
  requestId: string | undefined;
}

/** Errors that are determined by the log, as opposed to the health of the cluster. */
const DETERMINISTIC_ERRORS: ReadonlySet<RpcError> = new Set([
  Errors.LeaseNotFound,
  Errors.LeaseExist,
  Errors.KeyNotFound,
  Errors.Compacted,
  Errors.FutureRev,
]);

/** Errors that are acceptable at any time, because injected faults can cause them. */
const TRANSIENT_ERRORS: ReadonlySet<RpcError> = new Set([
  Errors.Timeout,
  Errors.TimeoutDueToLeaderFail,
  Errors.TimeoutDueToConnectionLost,
  Errors.NoLeader,
  Errors.NotLeader,
  Errors.LeaderChanged,
  Errors.Stopped,
  QUARANTINED_ERROR,
  NO_CONNECTION_ERROR,
  HUNG_ERROR,
  THROTTLED_ERROR,
  Errors.RequestTooManyRequests,
  Errors.NotSupportedForLearner,
]);

/** Acceptable errors for requests that were never proposed: leadership transfer, or no leader. */
const TRANSIENT_MESSAGES: ReadonlySet<string> = new Set([
  "raft proposal dropped",
  "context deadline exceeded",
]);

const QUOTA_ERROR_PREFIX = "etcdserver: quota of prefix ";
/** The most puts that can be in flight (six clients with three each), and their maximum size. */
const MAX_PENDING_PUTS = 18;
const MAX_PUT_BYTES = 6100;

function isTransient(error: RpcError): boolean {
  return TRANSIENT_ERRORS.has(error) || TRANSIENT_MESSAGES.has(error.message);
}

/** Checks one response. @throws Violation */
export function checkResponse(
  oracle: Oracle,
  member: { readonly id: bigint },
  sent: SentRequest,
  response: Uint8Array | RpcError,
): void {
  if (response instanceof RpcError && isTransient(response)) return;
  // A request that is rejected before it is proposed has no expected response in the oracle.
  const isAnonymousAndUnproposed = sent.requestId === undefined && sent.username === "";
  if (isAnonymousAndUnproposed && response === Errors.UserEmpty && oracle.authStore.isEnabled)
    return;
  if (response instanceof RpcError && response.message.startsWith(QUOTA_ERROR_PREFIX)) {
    checkQuotaError(sent, response);
    return;
  }
  // The quota rejects a write before it is proposed. The model covers the rejections by an alarm.
  const isUnproposed = sent.requestId === undefined;
  if (response === Errors.NoSpace && isUnproposed && mayExceedQuota(oracle, sent)) return;
  // Members, users and roles are compared at the end of the run.
  if (/^\/etcdserverpb\.(Cluster|Auth)\//.test(sent.path)) return;
  if (sent.path === "/etcdserverpb.Maintenance/Downgrade") return;
  if (sent.path === "/etcdserverpb.KV/Range") {
    checkRange(oracle, member, sent, response);
    return;
  }
  const expected = expectedFor(oracle, sent, response);
  if (response instanceof RpcError) {
    require(response === expected.error, "errors match the model", () => {
      return `${sent.name} fails with ${response.message}, not ${expected.error?.message}`;
    });
    return;
  }
  require(expected.error === null, "errors match the model", () => {
    return `${sent.name} succeeds instead of ${expected.error?.message}`;
  });
  const header = checkWrite(sent, response, expected);
  require(header !== undefined &&
    header.revision === expected.revision, "revisions match the model", () => {
    return `${sent.name} gets revision ${header?.revision}, not ${expected.revision}`;
  });
  require(header.memberId === member.id, "the response header has the member's ID", () =>
    sent.name);
}

/** Reports whether live data and the request have reached 90% of the quota during the call. */
function mayExceedQuota(oracle: Oracle, { revisionBefore, request }: SentRequest): boolean {
  const maxBytes = 0.9 * oracle.quotaBytes - request.length;
  return oracle.liveBytes.slice(revisionBefore).some((bytes) => bytes >= maxBytes);
}

/** A prefix quota may reject a put only if the usage plus all puts in flight reaches the limit. */
function checkQuotaError({ name, requestId }: SentRequest, { message }: RpcError): void {
  const pattern = /exceeded: (\d+) of (\d+) (keys|bytes are in use, and the write does not fit)$/;
  const [, used, limit, unit] = pattern.exec(message) ?? [];
  const pending = MAX_PENDING_PUTS * (unit === "keys" ? 1 : MAX_PUT_BYTES);
  const isFull = requestId === undefined && Number(used) + pending >= Number(limit);
  require(isFull, "a quota rejects writes only when it is full", () => `${name}: ${message}`);
}

function expectedFor(oracle: Oracle, sent: SentRequest, response: Uint8Array | RpcError): Expected {
  const { requestId, name } = sent;
  const expected = requestId === undefined ? undefined : oracle.expected(requestId);
  if (expected === undefined) {
    const text = response instanceof RpcError ? response.message : "ok";
    throw new Violation("a response comes after its entry was applied", `${name}: ${text}`);
  }
  require(expected.index > sent.indexBefore, "writes are ordered in real time", () => {
    return `${name} has index ${expected.index}, but ${sent.indexBefore} was applied before it was sent`;
  });
  return expected;
}

/** Compares the response byte for byte, except for header fields that may differ. */
function checkWrite(
  sent: SentRequest,
  response: Uint8Array,
  expected: Expected,
): ResponseHeader | undefined {
  switch (expected.field) {
    case RequestField.Put: {
      const { header } = decodePutResponse(response);
      requireSameBytes(sent, response, encodePutResponse({ header, prevKv: expected.prevKv }));
      return header;
    }
    case RequestField.DeleteRange: {
      const { header } = decodeDeleteRangeResponse(response);
      requireSameBytes(sent, response, encodeDeleteRangeResponse({ ...expected.deletion, header }));
      return header;
    }
    case RequestField.Txn: {
      const { header } = decodeTxnResponse(response);
      requireSameBytes(sent, response, encodeTxnResponse({ ...expected.txn, header }));
      return header;
    }
    case RequestField.LeaseGrant: {
      const { header, id, ttl } = decodeLeaseGrantResponse(response);
      const isExpected = id === expected.leaseId && ttl === expected.leaseTtl;
      require(isExpected, "responses match the model", () => `${sent.name}: ${id} ${ttl}`);
      return header;
    }
    case RequestField.Alarm: {
      const { header, alarms } = decodeAlarmResponse(response);
      const [actual, want] = [alarms, expected.alarms ?? []].map((list) => alarmTexts(list).join());
      require(actual === want, "responses match the model", () => {
        return `${sent.name}: ${actual} instead of ${want}`;
      });
      return header;
    }
    case RequestField.LeaseRevoke:
      return decodeLeaseRevokeResponse(response).header;
    default:
      return decodeCompactionResponse(response).header;
  }
}

function requireSameBytes(sent: SentRequest, response: Uint8Array, expected: Uint8Array): void {
  require(Buffer.compare(response, expected) === 0, "responses match the model", () => {
    const [got, want] = [response, expected].map((bytes) => Buffer.from(bytes).toString("latin1"));
    return `${sent.name}: ${JSON.stringify(got)} instead of ${JSON.stringify(want)}`;
  });
}

function checkRange(
  oracle: Oracle,
  member: { readonly id: bigint },
  sent: SentRequest,
  response: Uint8Array | RpcError,
): void {
  const request = decodeRangeRequest(sent.request);
  const { name } = sent;
  if (response instanceof RpcError) {
    checkRangeError(oracle, sent, request, response);
    return;
  }
  const { header } = decodeRangeResponse(response);
  require(header?.memberId === member.id, "the response header has the member's ID", () => name);
  const readRevision = header.revision;
  require(readRevision <= oracle.revision, "reads return committed data only", () => {
    return `${name} returned revision ${readRevision}, but the latest is ${oracle.revision}`;
  });
  if (!request.serializable) {
    require(readRevision >= sent.revisionBefore, "a read sees all earlier writes", () => {
      return `${name} returned revision ${readRevision}, but ${sent.revisionBefore} was applied before it was sent`;
    });
    const isCompacted = request.revision > 0 && request.revision < sent.compactRevisionBefore;
    require(!isCompacted, "compacted revisions cannot be read", () =>
      `${name} at revision ${request.revision}`);
  }
  require(request.revision <= readRevision, "future revisions cannot be read", () =>
    `${name}: ${request.revision}`);
  const { kvs, more, count } = oracle.range(
    request,
    request.revision > 0 ? request.revision : readRevision,
  );
  requireSameBytes(sent, response, encodeRangeResponse({ header, kvs, more, count }));
}

function checkRangeError(
  oracle: Oracle,
  sent: SentRequest,
  request: { readonly revision: number; readonly serializable: boolean },
  error: RpcError,
): void {
  const { revision, serializable } = request;
  const isKnown = DETERMINISTIC_ERRORS.has(error);
  require(isKnown, "errors match the model", () => `${sent.name}: ${error.message}`);
  // A list at the current revision fails too, if its client is slower than a compaction for space.
  const oldestRevision = revision || sent.revisionBefore;
  const isFuture = error === Errors.FutureRev;
  const isExpected = isFuture
    ? serializable || revision > sent.revisionBefore
    : error === Errors.Compacted && oldestRevision < oracle.model.compactRevision;
  require(isExpected && (revision > 0 || !isFuture), "errors match the model", () => {
    return `${sent.name} at revision ${revision}: ${error.message}`;
  });
}
