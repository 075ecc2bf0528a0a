// Crashes the host or kills the process at every disk call of a compaction, a defragmentation, both
// concurrently, and a defragmentation at startup. Recovery must produce the same store as an
// uninterrupted run, with valid pages and no leftover files.

import assert from "node:assert/strict";
import { test } from "node:test";
import type { Member } from "../../../src/server/member/member.ts";
import type { MemberOptions } from "../../../src/server/options.ts";
import {
  encodeDeleteRangeRequest,
  encodePutRequest,
} from "../../../src/wire/generated/messages/rpc-kv.ts";
import { encodeCompactionRequest } from "../../../src/wire/generated/messages/rpc-txn.ts";
import { RequestField } from "../../../src/wire/internal-raft-request.ts";
import { hashOf } from "../../model/hash-of.ts";
import { PowerLoss } from "../../simulation/sim-disk.ts";
import { TestCluster } from "../../simulation/test-cluster.ts";
import type { SimWorld } from "../../simulation/world.ts";
import { scaled } from "../../support/scale.ts";

const TIMEOUT_MS = 60_000;
const WRITES = 150;
const COMPACT_AT = 120;
const SNAP_DIR = "/data/member/snap";

type Work = "compaction" | "defragmentation" | "both" | "startup";

const OPTIONS = { backendBatchLimit: 25, compactionBatchLimit: 20 };

function startAndWait(cluster: TestCluster, options: Partial<MemberOptions> = {}): Member {
  const member = cluster.start(1, options);
  assert.ok(cluster.awaitReady());
  return member;
}

/** Proposes a request and waits for the outcome. */
function propose(world: SimWorld, member: Member, field: number, body: Uint8Array): void {
  let isDone = false;
  member.admission.chain.writeInternal(field, body, {
    settle: () => {
      isDone = true;
    },
    fail: (error) => assert.fail(error.message),
  });
  assert.ok(world.runUntil(() => isDone, TIMEOUT_MS));
}

/** Writes every case that compaction handles: overwritten, deleted and recreated keys. */
function write(world: SimWorld, member: Member): void {
  for (let i = 1; i < WRITES; i++) {
    const key = Buffer.from(`key ${i % 17}`);
    if (i % 23 === 0) {
      propose(world, member, RequestField.DeleteRange, encodeDeleteRangeRequest({ key }));
    } else {
      const value = Buffer.alloc((i * 37) % 700, i);
      propose(world, member, RequestField.Put, encodePutRequest({ key, value }));
    }
  }
}

function compact(world: SimWorld, member: Member): void {
  const body = encodeCompactionRequest({ revision: COMPACT_AT });
  propose(world, member, RequestField.Compaction, body);
}

function isIdle(member: Member): boolean {
  return member.state.compaction.current === undefined;
}

function awaitIdle(world: SimWorld, member: Member): void {
  assert.ok(world.runUntil(() => isIdle(member), TIMEOUT_MS));
}

/** Summarizes the store in one line. */
function summary(member: Member): string {
  const hash = hashOf(member.state, member.status.revision);
  return `${member.status.revision} ${hash.compactRevision} ${hash.hash} ${member.mvcc.index.liveCount}`;
}

function perform(world: SimWorld, member: Member, work: Work): void {
  let isDone = work === "compaction";
  if (!isDone) {
    member.backend.defragment((error) => {
      assert.ok(error === null || error instanceof PowerLoss);
      isDone = true;
    });
  }
  if (work !== "defragmentation") compact(world, member);
  const { disk } = world.machine(1n);
  assert.ok(world.runUntil(() => disk.hasLostPower || (isDone && isIdle(member)), TIMEOUT_MS));
}

interface Run {
  readonly summary: string;
  /** How many disk calls the work takes without an interruption. */
  readonly calls: number;
}

/** Interrupts the work at the n-th disk call, then restarts the member and completes it. */
function run(work: Work, n: number, how: "crash" | "kill"): Run {
  const cluster = new TestCluster({ seed: 11, size: 1, options: OPTIONS });
  const { world } = cluster;
  const { machine } = cluster.node(1);
  cluster.onFatal = (_, error) => assert.ok(machine.disk.hasLostPower, error);
  let member = startAndWait(cluster);
  write(world, member);
  if (work === "startup") {
    compact(world, member);
    awaitIdle(world, member);
    // Leaves a database with free pages and no running process.
    cluster.stop(1);
  }
  const before = machine.disk.calls.any;
  machine.disk.losePowerAt(n);
  try {
    if (work === "startup") startAndWait(cluster, { bootstrapDefragThresholdBytes: 1 });
    else perform(world, member, work);
  } catch (error) {
    if (!machine.disk.hasLostPower) throw error;
  }
  const calls = machine.disk.calls.any - before;
  cluster[how](1);
  member = startAndWait(cluster);
  assert.deepEqual(machine.disk.list(SNAP_DIR), ["db"]);
  awaitIdle(world, member);
  if (member.mvcc.compactRevision < COMPACT_AT) compact(world, member);
  awaitIdle(world, member);
  let problems: string[] | undefined;
  member.backend.commit(() => {
    problems = member.backend.checkIntegrity();
  });
  assert.ok(world.runUntil(() => problems !== undefined, TIMEOUT_MS));
  assert.deepEqual(problems, []);
  return { summary: summary(member), calls };
}

for (const work of ["compaction", "defragmentation", "both", "startup"] as const) {
  test(`${work} can be interrupted at any disk call`, () => {
    const baseline = run(work, Infinity, "crash");
    assert.ok(baseline.calls > 12, `${baseline.calls} calls`);
    // A startup makes many more calls. An odd step still alternates between the two faults.
    const step = work === "startup" ? scaled(7, 1) : 1;
    for (let n = 1; n <= baseline.calls; n += step) {
      const { summary: found } = run(work, n, n % 2 === 0 ? "crash" : "kill");
      assert.equal(found, baseline.summary, `interrupted at call ${n}`);
    }
  });
}
