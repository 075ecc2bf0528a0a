// The peer endpoint through which members exchange checksums (consistency-check.ts):
//
//   GET /quorate/checksums?index=n  ─►  JSON, with the cluster ID and member ID in headers
//
// The samples are the member's revision and checksum now, at its newest sample, and at log index n.
// The other fields keep their meaning when `CHECKSUM_FORMAT` changes, because the comparison of
// HashKV, which then takes over, needs them too.

import type { PeerResponse } from "../../io/io.ts";
import { idText } from "../../state/members.ts";
import {
  checkResponder,
  jsonResponse,
  parseIdText,
  type Responder,
  responderHeaders,
} from "../peer-http.ts";
import { CHECKSUM_FORMAT, type ChecksumSample } from "./checksum-history.ts";

export const CHECKSUMS_PATH = "/quorate/checksums";
/** A response has three samples and a few member IDs, which take less than a kilobyte. */
const MAX_RESPONSE_BYTES = 16 * 1024;

export interface ChecksumResponse {
  /** Empty during a quarantine. Undefined if the member's checksums cannot be compared. */
  readonly samples: readonly ChecksumSample[] | undefined;
  /** The state that the member was restored to, if it was restored from a backup. */
  readonly restored: ChecksumSample | undefined;
  readonly isQuarantined: boolean;
  /** See `Provenance`. */
  readonly copies: readonly bigint[];
  readonly disputedBy: readonly bigint[];
}

/** Stands in for the response of a member that runs etcd. */
const ETCD_RESPONSE: ChecksumResponse = {
  samples: undefined,
  restored: undefined,
  isQuarantined: false,
  copies: [],
  disputedBy: [],
};

export function encodeChecksumResponse(content: ChecksumResponse, from: Responder): PeerResponse {
  const body = JSON.stringify({
    format: CHECKSUM_FORMAT,
    ...content,
    copies: content.copies.map(idText),
    disputedBy: content.disputedBy.map(idText),
  });
  const response = jsonResponse(200, body);
  return { ...response, headers: { ...response.headers, ...responderHeaders(from) } };
}

/** @throws Error if the response is invalid or does not come from the expected member */
export function decodeChecksumResponse(response: PeerResponse, from: Responder): ChecksumResponse {
  if (response.status === 404) return ETCD_RESPONSE;
  checkResponder(response, from, MAX_RESPONSE_BYTES);
  const body: Record<string, unknown> = JSON.parse(Buffer.from(response.body).toString());
  const { format, samples, restored, isQuarantined, copies, disputedBy } = body;
  const isComparable = format === CHECKSUM_FORMAT;
  return {
    samples: isComparable ? decodeList(samples, decodeSample) : undefined,
    restored: isComparable && restored !== undefined ? decodeSample(restored) : undefined,
    isQuarantined: isQuarantined === true,
    copies: decodeList(copies, parseIdText),
    disputedBy: decodeList(disputedBy, parseIdText),
  };
}

function decodeList<Item>(list: unknown, decodeItem: (item: unknown) => Item): Item[] {
  if (!Array.isArray(list)) throw new SyntaxError("the response lacks a required list");
  return list.map(decodeItem);
}

function decodeSample(sample: unknown): ChecksumSample {
  const { index, revision, fingerprint } = sample as ChecksumSample;
  if (![index, revision, fingerprint].every(Number.isSafeInteger)) {
    throw new SyntaxError("the response contains an invalid checksum");
  }
  return { index, revision, fingerprint };
}
