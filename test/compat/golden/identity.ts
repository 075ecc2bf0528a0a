// Chooses a cluster token for a transcript, so that IDs always print at the same width.

import { createHash } from "node:crypto";

export interface Identity {
  readonly token: string;
  /** In ascending order, so that listings show m1, m2, m3 in this order. */
  readonly memberIds: readonly bigint[];
  readonly clusterId: bigint;
}

/** The initial members' IDs are below this, so that added members can get higher IDs. */
const INITIAL_ID_LIMIT = 3n << 60n;

/**
 * Finds a cluster token for which all IDs have 16 hex and 19 decimal digits, so that tables keep
 * their widths. The member IDs are also low enough that a member added later can sort last: its ID
 * depends on the time, and about one second in three yields a higher one.
 */
export function chooseIdentity(...peerPorts: number[]): Identity {
  for (let attempt = 1; ; attempt++) {
    const token = `golden${attempt}`;
    const memberIds = peerPorts.map((port) =>
      digest(Buffer.from(`http://127.0.0.1:${port}${token}`)),
    );
    const isOrdered = memberIds.every((id, at) => at === 0 || id > memberIds[at - 1]!);
    const isGood = (id: bigint) =>
      hasStandardWidth(id) && id < INITIAL_ID_LIMIT && hasStandardLeaseWidth(id);
    if (!isOrdered || !memberIds.every(isGood)) continue;
    const clusterId = digest(Buffer.concat(memberIds.map(bigEndian)));
    if (hasStandardWidth(clusterId)) return { token, memberIds, clusterId };
  }
}

/** Returns the ID of a member that is added in this second. The cluster token is not part of it. */
export function addedMemberId(peerUrls: readonly string[], second: number): bigint {
  return digest(Buffer.from(`${[...peerUrls].sort().join("")}${second}`));
}

/** Reports whether the id has 16 hex and 19 decimal digits. */
export function hasStandardWidth(id: bigint): boolean {
  return id >= 1n << 60n && id < 1n << 63n && id >= 10n ** 18n;
}

/**
 * Checks the width of the member's lease IDs, which start with the last two bytes of its own ID.
 */
function hasStandardLeaseWidth(memberId: bigint): boolean {
  return (memberId & 0x7fffn) > 0x1000n;
}

function digest(bytes: Uint8Array): bigint {
  return createHash("sha1").update(bytes).digest().readBigUInt64BE();
}

function bigEndian(id: bigint): Buffer {
  const bytes = Buffer.alloc(8);
  bytes.writeBigUInt64BE(id);
  return bytes;
}
