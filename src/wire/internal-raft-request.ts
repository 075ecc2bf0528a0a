// Zero-copy codec for InternalRaftRequest, the payload of a raft log entry. The embedded request is
// copied verbatim into the matching field, so it must be canonical (protobuf/canonical.ts).
//
//   field < 100 (put, txn, …)        │tag│length│ client's request │ a2 06 │length│ header │
//   field > 100 (auth, versions)     │ a2 06 │length│ header │tag│length│     request      │
//
// Fields are written in ascending order, as Go does. The header is field 100, whose tag is the
// bytes a2 06 above. It holds the request ID, the username and the auth revision. The reader
// accepts any order, and also the legacy request ID in field 1 that older members write.
//
// A request ID has two parts: `idHigh` is 16 bits of the member ID, and `idLow48` is a 48-bit
// counter. `idLow48` fits in a number and is unique per member, so the hot path needs
// no bigint.

import { TWO_TO_32 } from "../base/uint64.ts";
import { ProtoError, Reader, TWO_REQUESTS_MESSAGE } from "./protobuf/reader.ts";
import {
  copyRange,
  sizeDelimited,
  sizeNumber,
  sizeUint32,
  utf8Length,
  writeNumber,
  writeString,
  writeUint32,
  writeUint64Halves,
} from "./protobuf/writer.ts";

/** Field numbers of the requests in InternalRaftRequest. */
export const RequestField = {
  None: 0,
  V2: 2,
  Range: 3,
  Put: 4,
  DeleteRange: 5,
  Txn: 6,
  Compaction: 7,
  LeaseGrant: 8,
  LeaseRevoke: 9,
  Alarm: 10,
  LeaseCheckpoint: 11,
  AuthEnable: 1000,
  AuthDisable: 1011,
  Authenticate: 1012,
  AuthStatus: 1013,
  AuthUserAdd: 1100,
  AuthUserDelete: 1101,
  AuthUserGet: 1102,
  AuthUserChangePassword: 1103,
  AuthUserGrantRole: 1104,
  AuthUserRevokeRole: 1105,
  AuthUserList: 1106,
  AuthRoleList: 1107,
  AuthRoleAdd: 1200,
  AuthRoleDelete: 1201,
  AuthRoleGet: 1202,
  AuthRoleGrantPermission: 1203,
  AuthRoleRevokePermission: 1204,
  ClusterVersionSet: 1300,
  ClusterMemberAttrSet: 1301,
  DowngradeInfoSet: 1302,
  DowngradeVersionTest: 9900,
} as const;

const KNOWN_FIELDS: ReadonlySet<number> = new Set(Object.values(RequestField));

const ID_TAG = (1 << 3) | 0;
const HEADER_FIELD = 100;
const HEADER_TAG = (HEADER_FIELD << 3) | 2;
/** Tags inside the header. */
const HEADER_ID_TAG = (1 << 3) | 0;
const USERNAME_TAG = (2 << 3) | 2;
const AUTH_REVISION_TAG = (3 << 3) | 0;

const TWO_TO_16 = 0x1_0000;

export function sizeOfProposal(
  idHigh: number,
  idLow48: number,
  field: number,
  bodyLength: number,
  username = "",
  authRevision = 0,
): number {
  const header = sizeHeader(idHigh, idLow48, username, authRevision);
  // The 2 is the size of the header's tag.
  return sizeUint32(field << 3) + sizeDelimited(bodyLength) + 2 + sizeDelimited(header);
}

/** Writes `bytes[start … end)` as the request; returns the offset after the proposal. */
export function writeProposal(
  target: Uint8Array,
  at: number,
  idHigh: number,
  idLow48: number,
  field: number,
  bytes: Uint8Array,
  start: number,
  end: number,
  username = "",
  authRevision = 0,
): number {
  if (field < HEADER_FIELD) {
    const next = writeBody(target, at, field, bytes, start, end);
    return writeHeader(target, next, idHigh, idLow48, username, authRevision);
  }
  const next = writeHeader(target, at, idHigh, idLow48, username, authRevision);
  return writeBody(target, next, field, bytes, start, end);
}

function writeBody(
  target: Uint8Array,
  at: number,
  field: number,
  bytes: Uint8Array,
  start: number,
  end: number,
): number {
  let offset = writeUint32(target, at, (field << 3) | 2);
  offset = writeUint32(target, offset, end - start);
  return copyRange(target, offset, bytes, start, end);
}

function sizeHeader(idHigh: number, idLow48: number, user: string, authRevision: number): number {
  let size = 1 + sizeId(idHigh, idLow48);
  if (user !== "") size += 1 + sizeDelimited(utf8Length(user));
  if (authRevision !== 0) size += 1 + sizeNumber(authRevision);
  return size;
}

function writeHeader(
  target: Uint8Array,
  at: number,
  idHigh: number,
  idLow48: number,
  user: string,
  authRevision: number,
): number {
  let offset = at;
  target[offset++] = (HEADER_TAG & 127) | 128;
  target[offset++] = HEADER_TAG >> 7;
  offset = writeUint32(target, offset, sizeHeader(idHigh, idLow48, user, authRevision));
  target[offset++] = HEADER_ID_TAG;
  const upper32 = idHigh * TWO_TO_16 + Math.floor(idLow48 / TWO_TO_32);
  offset = writeUint64Halves(target, offset, idLow48 >>> 0, upper32);
  if (user !== "") {
    target[offset++] = USERNAME_TAG;
    offset = writeString(target, offset, user);
  }
  if (authRevision !== 0) {
    target[offset++] = AUTH_REVISION_TAG;
    offset = writeNumber(target, offset, authRevision);
  }
  return offset;
}

/** Returns the ID's size as a varint: 9 bytes if the ID is at least 2^56, 10 if at least 2^63. */
function sizeId(idHigh: number, idLow48: number): number {
  if (idHigh >= 0x8000) return 10;
  if (idHigh >= 0x100) return 9;
  return sizeNumber(idHigh * TWO_TO_16 * TWO_TO_32 + idLow48);
}

/** The output of `readProposal`. Callers reuse one instance for all entries. */
export class Proposal {
  idHigh = 0;
  idLow48 = 0;
  username = "";
  authRevision = 0;
  /** One of `RequestField`, or a field number that this version does not know. */
  field = 0;
  /** The request is `bytes[start … end)` of the entry. */
  start = 0;
  end = 0;

  clear(): void {
    this.idHigh = 0;
    this.idLow48 = 0;
    this.username = "";
    this.authRevision = 0;
    this.field = 0;
    this.start = 0;
    this.end = 0;
  }
}

const reader = new Reader(new Uint8Array(0), 0, 0);

/**
 * Parses an entry into `out`. An unknown field counts as the request only if the entry has no known
 * request, because Go members ignore unknown fields.
 *
 * @throws ProtoError if `bytes` is malformed or holds more than one known request
 */
export function readProposal(
  bytes: Uint8Array,
  out: Proposal,
  start = 0,
  end: number = bytes.length,
): void {
  const r = reader;
  r.reset(bytes, start, end);
  out.clear();
  let legacyIdHigh = 0;
  let legacyIdLow48 = 0;
  while (r.at < end) {
    const tag = r.tag();
    if (tag === HEADER_TAG) {
      const outer = r.enter();
      readHeader(r, out);
      r.leave(outer);
    } else if (tag === ID_TAG) {
      // `varint` leaves the value's 32-bit halves in `r.high` and `r.low`.
      r.varint();
      legacyIdHigh = r.high >>> 16;
      legacyIdLow48 = low48(r);
    } else if ((tag & 7) === 2) {
      const length = r.length();
      const start = r.at;
      r.at += length;
      if (out.field !== 0) {
        if (!KNOWN_FIELDS.has(tag >>> 3)) continue;
        if (KNOWN_FIELDS.has(out.field)) throw new ProtoError(TWO_REQUESTS_MESSAGE);
      }
      out.field = tag >>> 3;
      out.start = start;
      out.end = r.at;
    } else {
      r.skip(tag);
    }
  }
  if (legacyIdHigh !== 0 || legacyIdLow48 !== 0) {
    out.idHigh = legacyIdHigh;
    out.idLow48 = legacyIdLow48;
  }
}

function readHeader(r: Reader, out: Proposal): void {
  while (r.at < r.end) {
    const tag = r.tag();
    switch (tag) {
      case HEADER_ID_TAG:
        r.varint();
        out.idHigh = r.high >>> 16;
        out.idLow48 = low48(r);
        break;
      case USERNAME_TAG:
        out.username = r.string();
        break;
      case AUTH_REVISION_TAG:
        out.authRevision = r.uint64();
        break;
      default:
        r.skip(tag);
    }
  }
}

function low48(r: Reader): number {
  return (r.high & 0xffff) * TWO_TO_32 + (r.low >>> 0);
}
