// Compares polling for a lock with watching it. One Go process holds the lock while another calls
// TryLock repeatedly. Each failed TryLock is a put and a delete, so the log of an otherwise idle
// cluster grows, whereas a watching client adds nothing. If the holder dies, the waiter gets the
// lock when the lease expires, and no earlier.

import assert from "node:assert/strict";
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { after, before, test } from "node:test";
import { Candidate } from "../../src/client/rpc/candidate.ts";
import { Session } from "../../src/client/rpc/session.ts";
import { MemberProcess, OUR_ETCD } from "../support/member-process.ts";
import { freePorts } from "../support/ports.ts";
import { GoProgram, goProgram } from "./go-program.ts";

/** The test counts polls rather than time, so it can poll much faster than a real client. */
const POLL_EVERY_MS = 50;
const POLLS = 10;
/** Short, but long enough for a few renewals, which happen at a third of the TTL. */
const TTL_SECONDS = 3;

const root = mkdtempSync(join(tmpdir(), "quorate-polling-"));
const program = goProgram();
let member: MemberProcess;
let holder: GoProgram;
const waiters: GoProgram[] = [];
before(async () => {
  member = await MemberProcess.start(OUR_ETCD, join(root, "data"), await freePorts());
});
after(async () => {
  for (const waiter of [holder, ...waiters]) await waiter.kill();
  await member.stop();
  rmSync(root, { recursive: true, force: true });
});

async function appliedIndex(): Promise<number> {
  return (await member.client.maintenance.status()).raftAppliedIndex;
}

function remainingTtl(lease: string): Promise<number> {
  const request = { id: BigInt(`0x${lease}`) };
  return member.client.lease.leaseTimeToLive(request).then(({ ttl }) => ttl);
}

/** Resolves when the lease's remaining TTL increases, which means that it was renewed. */
async function untilRenewed(lease: string): Promise<void> {
  for (let left = await remainingTtl(lease), next = left; next <= left; ) {
    left = next;
    next = await remainingTtl(lease);
  }
}

test("each failed TryLock in Go adds a put and a delete to the log", async () => {
  holder = await GoProgram.start(program, member.endpoint, TTL_SECONDS);
  assert.match(await holder.request("lock job"), /^locked /);
  const poller = await GoProgram.start(program, member.endpoint, TTL_SECONDS);
  waiters.push(poller);
  const applied = await appliedIndex();
  poller.send(`poll job ${POLL_EVERY_MS}`);
  for (let poll = 1; poll <= POLLS; poll++) {
    assert.equal(await poller.next(), "polled");
    const now = await appliedIndex();
    assert.ok(now >= applied + 2 * poll, `${applied}, and after ${poll} polls ${now}`);
  }
  await poller.kill();
  // The poller may have died between its put and its delete. The key's expiry would then wake up
  // the next test's waiter.
  await member.client.lease.leaseRevoke({ id: BigInt(`0x${poller.lease}`) });
});

test("a waiter that watches adds nothing to the log, and neither does our tryLock", async () => {
  const waiter = await GoProgram.start(program, member.endpoint, TTL_SECONDS);
  waiters.push(waiter);
  assert.equal(await waiter.request("await job"), "waiting");
  const session = await Session.open(member.client);
  const ours = new Candidate(session, "job");
  const applied = await appliedIndex();
  // tryEnter implements our tryLock.
  for (let i = 0; i < POLLS; i++) assert.equal(await ours.tryEnter(), false);
  // Let some time pass while all clients are alive: two renewals of the holder's lease.
  for (let i = 0; i < 2; i++) await untilRenewed(holder.lease);
  assert.equal(await appliedIndex(), applied);
  await session.close();
});

test("a waiter gets the lock after the holder has died and its lease has expired", async () => {
  const [waiter] = waiters.slice(-1);
  let isLocked = false;
  const locked = waiter!.next().then((line) => {
    isLocked = true;
    return line;
  });
  await untilRenewed(holder.lease);
  await holder.kill();
  // No other client may hold the lock while the holder's lease is alive. Sample isLocked before
  // reading the TTL, so that the lease cannot expire between the two unnoticed.
  for (
    let left = await remainingTtl(holder.lease);
    left > 0;
    left = await remainingTtl(holder.lease)
  ) {
    const wasLocked: boolean = isLocked;
    if ((await remainingTtl(holder.lease)) > 0) assert.equal(wasLocked, false);
  }
  assert.match(await locked, new RegExp(`^locked job/${waiter!.lease} \\d+$`));
  assert.equal(await remainingTtl(holder.lease), -1);
});
