// Crashes the host or kills the process at every disk call of a compaction, a defragmentation, both
// concurrently, and a defragmentation at startup. Recovery must produce the same store as an
// uninterrupted run, with valid pages and no leftover files.

import assert from "node:assert/strict";
import { test } from "node:test";
import { silentLogger } from "../../../src/base/log.ts";
import type { World } from "../../../src/io/io.ts";
import { createMember } from "../../../src/server/bootstrap/create-member.ts";
import type { Member } from "../../../src/server/member/member.ts";
import type { MemberOptions } from "../../../src/server/options.ts";
import {
  encodeDeleteRangeRequest,
  encodePutRequest,
} from "../../../src/wire/generated/messages/rpc-kv.ts";
import { encodeCompactionRequest } from "../../../src/wire/generated/messages/rpc-txn.ts";
import { RequestField } from "../../../src/wire/internal-raft-request.ts";
import { hashOf } from "../../model/hash-of.ts";
import { memberOptions } from "../../simulation/member-options.ts";
import { PowerLoss } from "../../simulation/sim-disk.ts";
import { SimWorld } from "../../simulation/world.ts";

const LIMIT_MS = 60_000;
const WRITES = 150;
const COMPACT_AT = 120;
const DATABASE = "/data/member/snap";

type Work = "compaction" | "defragmentation" | "both" | "startup";

const options = (different: Partial<MemberOptions> = {}): MemberOptions =>
  memberOptions({ backendBatchLimit: 25, compactionBatchLimit: 20, ...different });

function begin(world: SimWorld, io: World, given: MemberOptions): Member {
  let isReady = false;
  const member = createMember({
    world: io,
    log: silentLogger,
    options: given,
    onFatal: () => {},
    onAnswered: () => {},
    onReady: () => {
      isReady = true;
    },
  });
  member.start();
  assert.ok(world.runUntil(() => isReady, LIMIT_MS));
  return member;
}

/** Proposes a request and waits for the outcome. */
function ask(world: SimWorld, member: Member, field: number, body: Uint8Array): void {
  let isDone = false;
  member.proposals.propose(field, body, 0, body.length, {
    settle: () => {
      isDone = true;
    },
    fail: (error) => assert.fail(error.message),
  });
  assert.ok(world.runUntil(() => isDone, LIMIT_MS));
}

/** Writes every case that compaction handles: overwritten, deleted and recreated keys. */
function write(world: SimWorld, member: Member): void {
  for (let at = 1; at < WRITES; at++) {
    const key = Buffer.from(`key ${at % 17}`);
    if (at % 23 === 0) {
      ask(world, member, RequestField.DeleteRange, encodeDeleteRangeRequest({ key }));
    } else {
      const value = Buffer.alloc((at * 37) % 700, at);
      ask(world, member, RequestField.Put, encodePutRequest({ key, value }));
    }
  }
}

function compact(world: SimWorld, member: Member): void {
  const body = encodeCompactionRequest({ revision: COMPACT_AT });
  ask(world, member, RequestField.Compaction, body);
}

function isIdle(member: Member): boolean {
  return member.state.compaction.current === undefined;
}

function settled(world: SimWorld, member: Member): void {
  assert.ok(world.runUntil(() => isIdle(member), LIMIT_MS));
}

/** Summarizes the store in one line. */
function fingerprint(member: Member): string {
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
  assert.ok(world.runUntil(() => disk.dead || (isDone && isIdle(member)), LIMIT_MS));
}

interface Run {
  readonly fingerprint: string;
  /** How many disk calls the work takes without an interruption. */
  readonly calls: number;
}

/** Interrupts the work at the n-th disk call, then restarts the member and completes it. */
function run(work: Work, n: number, how: "crash" | "kill"): Run {
  const world = new SimWorld(11);
  const machine = world.machine(1n);
  machine.disk.fates = ["kept", "lost", "torn"];
  let member = begin(world, machine.start(), options());
  write(world, member);
  if (work === "startup") {
    compact(world, member);
    settled(world, member);
    let isStopped = false;
    member.stop(() => {
      isStopped = true;
    });
    assert.ok(world.runUntil(() => isStopped, LIMIT_MS));
    // Leaves a database with free pages and no running process.
    machine.kill();
  }
  const start = work === "startup" ? machine.start() : undefined;
  const before = machine.disk.calls.any;
  machine.disk.dieAt(n);
  try {
    if (start !== undefined) {
      begin(world, start, options({ bootstrapDefragThresholdBytes: 1 }));
    } else perform(world, member, work);
  } catch (error) {
    if (!machine.disk.dead) throw error;
  }
  const calls = machine.disk.calls.any - before;
  machine[how]();
  member = begin(world, machine.start(), options());
  assert.deepEqual(machine.disk.list(DATABASE), ["db"]);
  settled(world, member);
  if (member.mvcc.compactRevision < COMPACT_AT) compact(world, member);
  settled(world, member);
  let problems: string[] | undefined;
  member.backend.commit(() => {
    problems = member.backend.problems();
  });
  assert.ok(world.runUntil(() => problems !== undefined, LIMIT_MS));
  assert.deepEqual(problems, []);
  return { fingerprint: fingerprint(member), calls };
}

for (const work of ["compaction", "defragmentation", "both", "startup"] as const) {
  test(`${work} can be interrupted at any disk call`, () => {
    const whole = run(work, Infinity, "crash");
    assert.ok(whole.calls > 12, `${whole.calls} calls`);
    for (let n = 1; n <= whole.calls; n++) {
      const { fingerprint: found } = run(work, n, n % 2 === 0 ? "crash" : "kill");
      assert.equal(found, whole.fingerprint, `interrupted at call ${n}`);
    }
  });
}
