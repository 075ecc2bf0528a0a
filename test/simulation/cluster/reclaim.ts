// The standard NOSPACE recovery, "compact" directly followed by "defrag". Property: once the
// defragmentation has finished, the database contains no record that the compaction made obsolete,
// unless a reader has held that record back.

import { READER_GRACE_MS } from "../../../src/server/maintenance/compactor.ts";
import { encodeCompactionRequest } from "../../../src/wire/generated/messages/rpc-txn.ts";
import { Paths } from "../../../src/wire/generated/services.ts";
import type { SimCluster } from "./cluster.ts";
import type { Result, SimClient } from "./sim-client.ts";
import type { SimNode } from "./sim-node.ts";
import { require } from "./violation.ts";

export function reclaim(client: SimClient, done: (result: Result) => void): void {
  const { cluster, node } = client;
  const { revision } = cluster.oracle;
  const operator = client.unchecked();
  const request = encodeCompactionRequest({ revision });
  client.send(`compact ${revision}`, Paths.KV.Compact, request, (compacted) => {
    if (!(compacted instanceof Uint8Array)) return done(compacted);
    const { member } = node;
    const beganMs = cluster.world.nowMs;
    const pinned = member?.mvcc.pins.oldest() ?? revision;
    operator.send("defragment", Paths.Maintenance.Defragment, new Uint8Array(0), (result) => {
      // Reading a corrupted database here would make the member notice the corruption.
      const isReadable = node.member === member && !node.isStopping && node !== cluster.corrupted;
      const isHeldBack = pinned < revision && cluster.world.nowMs - beganMs >= READER_GRACE_MS;
      if (result instanceof Uint8Array && isReadable && !isHeldBack)
        checkReclaimed(cluster, node, revision);
      done(result);
    });
  });
}

function checkReclaimed(cluster: SimCluster, node: SimNode, revision: number): void {
  if (node.member?.status.isQuarantined !== false) return;
  cluster.count("check reclaimed space");
  const overwritten = new Set<string>();
  for (const { main, sub, key, keyValue } of cluster.oracle.model.records.toReversed()) {
    if (main > revision) continue;
    const isObsolete = overwritten.has(key) && keyValue !== undefined;
    const isLeft = isObsolete && node.member.backend.findRecord(main, sub);
    require(!isLeft, "a defragmentation after a compaction frees the space", () => {
      return `m${node.number} still has revision ${main}.${sub} after compacting ${revision}`;
    });
    overwritten.add(key);
  }
}
