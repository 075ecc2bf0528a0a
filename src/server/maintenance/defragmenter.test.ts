import assert from "node:assert/strict";
import { test } from "node:test";
import { startSingleMember } from "../../../test/simulation/test-cluster.ts";
import { ManualClock } from "../../../test/support/manual-clock.ts";
import { Pacer } from "../../io/pacer.ts";
import { sleep, TaskScope } from "../../io/task.ts";
import { SpaceUsage } from "../../state/mvcc/space-usage.ts";
import {
  decodeDeleteRangeResponse,
  decodePutResponse,
  encodeDeleteRangeRequest,
  encodePutRequest,
} from "../../wire/generated/messages/rpc-kv.ts";
import {
  decodeDefragmentResponse,
  decodeStatusResponse,
} from "../../wire/generated/messages/rpc-maintenance.ts";
import {
  decodeCompactionResponse,
  encodeCompactionRequest,
} from "../../wire/generated/messages/rpc-txn.ts";
import { Paths } from "../../wire/generated/services.ts";
import { Defragmenter } from "./defragmenter.ts";

const STEP_MS = 10;

test("a snapshot that arrives during a defragmentation is compacted before the response", () => {
  const clock = new ManualClock();
  const steps: string[] = [];
  const backend = {
    appliedIndex: 1,
    sizeInUseBytes: 0,
    uncommittedBytes: 0,
    replacementCount: 0,
    canRepack: true,
    defragment(done: (error: null) => void): void {
      steps.push("shrink");
      clock.after(STEP_MS, () => done(null));
    },
  };
  const noLoad = { requestCount: () => 0, writtenBytes: () => 0, hasPendingWrites: () => false };
  const defragmenter = new Defragmenter({
    clock,
    backend,
    tasks: new TaskScope(),
    pacer: new Pacer(clock, noLoad),
    quota: { quotaBytes: Infinity },
    raft: { commit: 1 },
    reads: { mayBeStale: false, readyOrWait: () => true },
    mvcc: { compactRevision: 5, spaceUsage: new SpaceUsage() },
    compaction: { deletedBytes: 0 },
    compactor: {
      expedite(revision) {
        steps.push(`compact ${revision}`);
        return sleep(clock, STEP_MS);
      },
    },
    scrubber: { pauseDuring: (work) => work },
  });

  defragmenter.request((error) => steps.push(error?.message ?? "respond"));
  clock.advance(STEP_MS);
  assert.deepEqual(steps.splice(0), ["compact 5", "shrink"]);
  backend.replacementCount++;
  clock.advance(10 * STEP_MS);
  assert.deepEqual(steps, ["compact 5", "shrink", "respond"]);
});

test("near the quota, defrag reclaims deleted keys that shared their pages with others", () => {
  const server = startSingleMember({ quotaBackendBytes: 700_000 });
  const { KV, Maintenance } = Paths;
  const empty = new Uint8Array(0);
  const value = new Uint8Array(600);
  for (let at = 0; at < 900; at++) {
    const key = Buffer.from(`${at % 3 === 0 ? "a" : "b"}${at}`);
    server.invoke(KV.Put, encodePutRequest({ key, value }), decodePutResponse);
  }
  const range = encodeDeleteRangeRequest({ key: Buffer.from("a"), rangeEnd: Buffer.from("b") });
  const { revision } = server.invoke(KV.DeleteRange, range, decodeDeleteRangeResponse).header!;
  server.invoke(KV.Compact, encodeCompactionRequest({ revision }), decodeCompactionResponse);
  server.invoke(Maintenance.Defragment, empty, decodeDefragmentResponse);
  const { dbSize } = server.invoke(Maintenance.Status, empty, decodeStatusResponse);
  assert.ok(dbSize < 560_000, `${dbSize}`);
});
