import assert from "node:assert/strict";
import { test } from "node:test";
import { SimWorld } from "../../../test/simulation/world.ts";
import { silentLogger } from "../../base/log.ts";
import { TaskScope } from "../../io/task.ts";
import { type Entry, EntryType } from "../../raft/ready.ts";
import { TermHistory } from "../../raft/term-history.ts";
import { Wal } from "../../storage/wal/wal.ts";
import { ServerMetrics } from "../server-metrics.ts";
import { WalCatchUp } from "./wal-catch-up.ts";

test("a follower that goes back while the WAL is being read gets the entries from there", () => {
  const world = new SimWorld(1);
  const machine = world.machine(1n);
  const env = { clock: machine.start().clock, disk: machine.disk, log: silentLogger };
  const wal = Wal.create({ ...env, directory: "/wal", segmentBytes: 4096 }, new Uint8Array(1));
  const compactedTerms = new TermHistory(0, 0);
  const entries: Entry[] = [];
  for (let index = 1; index <= 8; index++) {
    entries.push({ type: EntryType.Normal, index, term: 1, data: Uint8Array.of(index) });
    compactedTerms.append(index, 1);
  }
  wal.append(entries, undefined, true, assert.ifError);
  world.runFor(1000);

  const sent: number[] = [];
  const sendFrom = (next: number): void => {
    const follower = { id: 2n, next, isCatchingUpFromSnapshot: false };
    for (const { index } of catchUp.take(follower)) sent.push(index);
  };
  const raft = {
    isLeader: true,
    firstIndex: 6,
    compactedTerms,
    // During the first read, more entries were compacted and an earlier append was lost.
    resumeAppends(): void {
      raft.firstIndex = 9;
      if (sent.length === 0) sendFrom(2);
    },
  };
  const deps = { ...env, tasks: new TaskScope(), metrics: new ServerMetrics(), raft, wal };
  type Deps = ConstructorParameters<typeof WalCatchUp>[0];
  const catchUp: WalCatchUp = new WalCatchUp({ ...deps, wake() {} } as unknown as Deps);
  sendFrom(4);
  assert.ok(world.runUntil(() => sent.length > 0, 1000));
  assert.deepEqual(sent, [2, 3, 4, 5, 6, 7, 8]);
});
