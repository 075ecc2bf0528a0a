// Generates random encoded requests. A request is well-formed, is two concatenated encodings (which
// protobuf merges), has an unknown field, or is corrupted.

import fc from "fast-check";
import {
  decodeDeleteRangeRequest,
  decodeRangeRequest,
  encodeDeleteRangeRequest,
  encodePutRequest,
  encodeRangeRequest,
  type SortOrder,
  type SortTarget,
} from "../../../src/wire/generated/messages/rpc-kv.ts";
import {
  encodeLeaseGrantRequest,
  encodeLeaseLeasesRequest,
  encodeLeaseRevokeRequest,
  encodeLeaseTimeToLiveRequest,
} from "../../../src/wire/generated/messages/rpc-lease.ts";
import {
  AlarmAction,
  type AlarmType,
  encodeAlarmRequest,
  encodeHashKVRequest,
} from "../../../src/wire/generated/messages/rpc-maintenance.ts";
import {
  decodeTxnRequest,
  encodeCompactionRequest,
  encodeTxnRequest,
  type TxnRequest,
} from "../../../src/wire/generated/messages/rpc-txn.ts";
import { concatBytes } from "../../../src/wire/protobuf/writer.ts";
import { deleteRange, LEASES, put, range, txn } from "../../model/arbitraries.ts";
import { withEdgeCases } from "./edge-cases.ts";

export interface Call {
  readonly path: string;
  readonly message: Uint8Array;
}

/** Numbers above all revisions of a run, and numbers that overflow in a careless implementation. */
const EDGE_NUMBERS = [-1, -7, 2 ** 31, 2 ** 53 - 1, -(2 ** 53) + 1];
const MAX_REVISION = 400;
/** Longer than a run, so that no lease expires. */
const LEASE_TTL_SECONDS = 3600;
const MAX_LEASE_TTL_SECONDS = 9_000_000_000;

/** How many typical values to draw for each edge case. */
const TYPICAL_WEIGHT = 12;
const number = (typicalMax: number): fc.Arbitrary<number> =>
  withEdgeCases(
    fc.integer({ min: 0, max: typicalMax }),
    fc.constantFrom(...EDGE_NUMBERS),
    TYPICAL_WEIGHT,
  );
const enumOf = (count: number): fc.Arbitrary<number> =>
  withEdgeCases(fc.nat(count - 1), fc.constantFrom(count, 77, -1), TYPICAL_WEIGHT);
const alarm = enumOf(3) as fc.Arbitrary<AlarmType>;
const lease = fc.constantFrom(...LEASES, 0n, 5n, -1n, 2n ** 63n - 1n, -(2n ** 63n));

const edgeCaseRange = fc
  .tuple(range, number(MAX_REVISION), number(3), enumOf(3), enumOf(5), number(40), fc.boolean())
  .map(([request, revision, limit, sortOrder, sortTarget, minModRevision, serializable]) => ({
    ...request,
    revision,
    limit,
    minModRevision,
    serializable,
    sortOrder: sortOrder as SortOrder,
    sortTarget: sortTarget as SortTarget,
  }));

const call = <T>(
  path: string,
  encode: (request: T) => Uint8Array,
  request: fc.Arbitrary<T>,
): fc.Arbitrary<Call> =>
  request.map((value) => ({ path: `/etcdserverpb.${path}`, message: encode(value) }));

const kvCalls = [
  call("KV/Put", encodePutRequest, put),
  call("KV/Put", encodePutRequest, put),
  call("KV/DeleteRange", encodeDeleteRangeRequest, deleteRange),
  call("KV/Txn", encodeTxnRequest, txn),
  call("KV/Txn", encodeTxnRequest, txn),
  call("KV/Range", encodeRangeRequest, range),
  call("KV/Range", encodeRangeRequest, edgeCaseRange),
];

const rareCalls = [
  call(
    "KV/Compact",
    encodeCompactionRequest,
    fc.record({ revision: number(MAX_REVISION), physical: fc.constant(true) }),
  ),
  call(
    "Lease/LeaseGrant",
    encodeLeaseGrantRequest,
    fc.record({
      id: lease.filter((id) => id !== 0n),
      ttl: withEdgeCases(
        fc.constant(LEASE_TTL_SECONDS),
        fc.constant(MAX_LEASE_TTL_SECONDS + 1),
        TYPICAL_WEIGHT,
      ),
    }),
  ),
  call("Lease/LeaseRevoke", encodeLeaseRevokeRequest, fc.record({ id: lease })),
  call(
    "Lease/LeaseTimeToLive",
    encodeLeaseTimeToLiveRequest,
    fc.record({ id: lease, keys: fc.boolean() }),
  ),
  call("Lease/LeaseLeases", encodeLeaseLeasesRequest, fc.constant({})),
  call(
    "Maintenance/Alarm",
    encodeAlarmRequest,
    // Never activates an alarm, because a member that rejects writes leaves little to compare.
    fc.record({ action: fc.constantFrom(AlarmAction.GET, AlarmAction.DEACTIVATE), alarm }),
  ),
  call("Maintenance/HashKV", encodeHashKVRequest, fc.record({ revision: number(MAX_REVISION) })),
];

export const wellFormed: fc.Arbitrary<Call> = fc.oneof(
  { weight: 5, arbitrary: fc.oneof(...kvCalls) },
  { weight: 1, arbitrary: fc.oneof(...rareCalls) },
);

/** Field 999, once as a varint and once as bytes. */
const UNKNOWN_FIELDS = [Uint8Array.of(0xb8, 0x3e, 5), Uint8Array.of(0xba, 0x3e, 2, 1, 2)];

const merged = fc
  .oneof(...kvCalls.map((calls) => fc.tuple(calls, calls)))
  .map(([first, second]) => ({
    path: first.path,
    message: concatBytes([first.message, second.message]),
  }));

const extended = fc
  .tuple(wellFormed, fc.constantFrom(...UNKNOWN_FIELDS), fc.boolean())
  .map(([{ path, message }, field, isFirst]) => ({
    path,
    message: concatBytes(isFirst ? [field, message] : [message, field]),
  }));

/**
 * Requests that are never corrupted:
 * - LeaseGrant, because each server would choose its own ID if it is missing.
 * - Alarm, because etcd panics on an unknown action.
 * - HashKV, because it echoes the requested revision, and we round numbers above 2^53.
 */
const NEVER_CORRUPTED = /LeaseGrant|Alarm|HashKV/;
const corrupted = fc
  .tuple(
    wellFormed.filter(({ path }) => !NEVER_CORRUPTED.test(path)),
    fc.nat(),
    fc.nat(255),
    fc.boolean(),
  )
  .map(([{ path, message }, where, byte, isTruncated]): Call => {
    const at = message.length === 0 ? 0 : where % message.length;
    if (isTruncated) return { path, message: message.subarray(0, at) };
    const changed = Uint8Array.from(message);
    changed[at] = byte;
    return { path, message: changed };
  });

export const calls: fc.Arbitrary<Call> = fc.oneof(
  { weight: 8, arbitrary: wellFormed },
  { weight: 1, arbitrary: merged },
  { weight: 1, arbitrary: extended },
  { weight: 2, arbitrary: corrupted },
);

/** Reports whether a range ends before its start. An end of "\0" means that it has no end. */
function isReversed({ key, rangeEnd }: { key: Uint8Array; rangeEnd: Uint8Array }): boolean {
  const isBounded = Buffer.compare(rangeEnd, Buffer.of(0)) > 0;
  return isBounded && Buffer.compare(rangeEnd, key) < 0;
}

/**
 * Whether a reversed range is permitted depends on the shape of etcd's interval tree (pkg/adt).
 * etcd 3.7 and Quorate order permissions with the same start by their end, and older releases do
 * not. Either side can therefore deny a compare, read or delete that the other one permits.
 */
export function hasReversedRange({ path, message }: Call): boolean {
  if (path.endsWith("/Range")) return isReversed(decodeRangeRequest(message));
  if (path.endsWith("/DeleteRange")) return isReversed(decodeDeleteRangeRequest(message));
  return path.endsWith("/Txn") && txnHasReversedRange(decodeTxnRequest(message));
}

function txnHasReversedRange({ compare, success, failure }: TxnRequest): boolean {
  const ops = [...success, ...failure];
  const ranges = [
    ...compare,
    ...ops.flatMap((op) => op.requestRange ?? op.requestDeleteRange ?? []),
  ];
  return (
    ranges.some(isReversed) ||
    ops.some(({ requestTxn }) => requestTxn !== undefined && txnHasReversedRange(requestTxn))
  );
}
