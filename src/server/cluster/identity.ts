// Derives member and cluster IDs from peer URLs, so that every member of a new cluster computes the
// same IDs. An ID is the first eight bytes of a SHA-1 hash, big-endian.

import { createHash } from "node:crypto";
import type { MemberRecord } from "../../state/members.ts";
import type { MemberOptions } from "../options.ts";

/**
 * Returns a member's ID. `peerUrls` must be sorted, and `token` is the value of
 * --initial-cluster-token.
 */
export function memberIdOf(peerUrls: readonly string[], token: string): bigint {
  return firstEightBytes(
    createHash("sha1")
      .update(peerUrls.join("") + token)
      .digest(),
  );
}

export function clusterIdOf(memberIds: readonly bigint[]): bigint {
  const hash = createHash("sha1");
  for (const id of [...memberIds].sort((a, b) => (a < b ? -1 : 1))) {
    const bytes = Buffer.alloc(8);
    bytes.writeBigUInt64BE(id);
    hash.update(bytes);
  }
  return firstEightBytes(hash.digest());
}

/**
 * Returns the members of a new cluster. Their IDs are derived from their URLs and the cluster
 * token.
 */
export function initialMembers(
  options: Pick<MemberOptions, "initialCluster" | "initialClusterToken">,
): MemberRecord[] {
  return [...options.initialCluster].map(([name, urls]) => {
    const peerUrls = [...urls].sort();
    const id = memberIdOf(peerUrls, options.initialClusterToken);
    return { id, peerUrls, isLearner: false, name, clientUrls: [] };
  });
}

function firstEightBytes(digest: Buffer): bigint {
  return digest.readBigUInt64BE(0);
}
