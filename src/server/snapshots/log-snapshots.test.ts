import assert from "node:assert/strict";
import { test } from "node:test";
import { ManualClock } from "../../../test/support/manual-clock.ts";
import { TaskScope } from "../../io/task.ts";
import { RaftLog } from "../../raft/log.ts";
import { EntryType } from "../../raft/ready.ts";
import { type LogSnapshotDeps, LogSnapshots } from "./log-snapshots.ts";

const ENTRIES = 1000;

/** Returns how many entries of `dataBytes` each remain in memory after the log is compacted. */
function keptEntries(dataBytes: number): number {
  const confState = {
    voters: [1n, 2n, 3n],
    learners: [],
    votersOutgoing: [],
    learnersNext: [],
    autoLeave: false,
  };
  const data = new Uint8Array(dataBytes);
  const entries = Array.from({ length: ENTRIES }, (_, at) => {
    return { term: 1, index: at + 1, type: EntryType.Normal, data };
  });
  const log = new RaftLog({ index: 0, term: 0, confState }, entries);
  let compacted = 0;
  const raft = {
    status: () => ({ confState }),
    termAt: log.term.bind(log),
    createSnapshot() {},
    compactIndexForSize: log.compactIndexForSize.bind(log),
    compact: (index: number) => {
      compacted = index;
    },
  };
  const options = { snapshotCount: 1e6, snapshotCatchupEntries: 500, maxSnapshots: 5, maxWals: 5 };
  const deps = {
    clock: new ManualClock(),
    tasks: new TaskScope(),
    wal: { sizeBytes: 0, purge() {} },
    raft,
    options,
    snapshotIndex: 0,
  };
  new LogSnapshots(deps as unknown as LogSnapshotDeps).recordIfDue(ENTRIES);
  return ENTRIES - compacted;
}

test("the log in memory keeps entries for slow followers, but fewer if they are large", () => {
  assert.equal(keptEntries(1000), 500);
  assert.equal(keptEntries(1.5e6), Math.floor((16 * 1024 * 1024) / 1.5e6));
});

test("a log snapshot is due after a number of entries, or of bytes", () => {
  const wal = { sizeBytes: 0, purge() {} };
  const raft = {
    termAt: () => 1,
    createSnapshot() {},
    compactIndexForSize: () => 0,
  };
  const options = { snapshotCount: 100, snapshotCatchupEntries: 5, maxSnapshots: 5, maxWals: 5 };
  const deps = {
    clock: new ManualClock(),
    tasks: new TaskScope(),
    raft,
    wal,
    options,
    snapshotIndex: 0,
  };
  const confState = { voters: [1n], learners: [] };
  Object.assign(raft, { status: () => ({ confState }), compact() {} });
  const snapshots = new LogSnapshots(deps as unknown as LogSnapshotDeps);
  const saved: number[] = [];
  snapshots.saveNow = (index) => {
    saved.push(index);
    snapshots.onLeaderSnapshotRecorded(index);
    snapshots.onSnapshotInstalled(index);
  };
  Object.assign(deps, { catchUp: { onSnapshotRecorded() {} } });
  Object.assign(deps, { dataDir: { removeReceivedDbsBefore() {} } });
  const largeWalBytes = 300 * 1024 * 1024;
  for (const [index, sizeBytes] of [
    [50, 1e6],
    [101, 2e6],
    [102, largeWalBytes],
    [103, largeWalBytes + 1e6],
  ]) {
    wal.sizeBytes = sizeBytes!;
    snapshots.recordIfDue(index!);
  }
  assert.deepEqual(saved, [101, 102]);
});

test("no snapshot is recorded at an index that a snapshot from the leader has superseded", () => {
  const confState = {
    voters: [1n, 2n, 3n],
    learners: [],
    votersOutgoing: [],
    learnersNext: [],
    autoLeave: false,
  };
  const log = new RaftLog({ index: 115, term: 9, confState }, []);
  const deps = {
    clock: new ManualClock(),
    tasks: new TaskScope(),
    wal: { sizeBytes: 0, purge() {} },
    raft: { termAt: log.term.bind(log) },
    options: { snapshotCount: 10, maxWals: 5 },
    snapshotIndex: 47,
  };
  const snapshots = new LogSnapshots(deps as unknown as LogSnapshotDeps);
  snapshots.saveNow = (index, term) => assert.fail(`recorded index ${index} with term ${term}`);
  snapshots.recordIfDue(59);
});
