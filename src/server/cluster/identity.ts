// Derives the ids of members and clusters from their URLs, so that every member of a new cluster
// computes the same ones: the first eight bytes of a SHA-1, big-endian.

import { createHash } from "node:crypto";

/** Returns the id of a member. `peerUrls` must be sorted; `token` is the cluster's. */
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

function firstEightBytes(digest: Buffer): bigint {
  return digest.readBigUInt64BE(0);
}
