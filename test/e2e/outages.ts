// Measures how the client library behaves during network faults. Watches, mirrors, locks, an
// election, a registration, reads and writes run concurrently against three members. For each
// fault, a table shows each workload's errors and its longest silence (the time without a result or
// an error), the time until the client reported the disconnect, and the time to recover.
//
// The test fails if a workload stops, does not recover, or is silent for more than two election
// timeouts. A slow election extends that limit. If no member is reachable, the limit applies to the
// disconnect report instead. "stall" is this process's longest pause, which reveals a busy host.
//
// A write that is dropped between a healthy follower and the leader waits for the request timeout,
// as in etcd. If a fault can cause that, the calls in progress when it starts get that much extra
// time, and the table covers the calls after them.
//
//   npm run test:e2e -- outages [SECONDS] [NAME] [ETCD]
//
// SECONDS is the duration of each fault (default: 60). NAME selects faults by substring. ETCD is
// the server binary, such as stock etcd.

import { monitorEventLoopDelay } from "node:perf_hooks";
import { setTimeout as sleep } from "node:timers/promises";
import {
  DIRECT_PUT,
  OUTAGES,
  OutageFixture,
  type WorkloadStats,
} from "../integration/client/outages.ts";

const SECONDS = Number(process.argv[3] ?? 60);
const SELECTED = process.argv[4] ?? "";
/** etcd's defaults. */
const FLAGS = ["--heartbeat-interval=100", "--election-timeout=1000"];
/** The members' request timeout with these flags. */
const REQUEST_TIMEOUT_MS = 7_000;
const RECOVERY_MS = 30_000;
const SILENCE_MS = 2_000;
/** Writes that were lost with the old leader return an error 0.6 s after the election. */
const AFTER_ELECTION_MS = 750;

let hasFailed = false;
for (const [i, outage] of OUTAGES.filter(({ name }) => name.includes(SELECTED)).entries()) {
  // Use a new cluster per fault, because watches avoid a member that has failed before.
  const fixture = await OutageFixture.start(FLAGS, process.argv[5]);
  const names = [...new Set(fixture.workloads.map((workload) => workload.name))];
  const workloadsNamed = (name: string) =>
    fixture.workloads.filter((workload) => workload.name === name);
  if (i === 0) {
    console.log(`| fault | ${names.join(" | ")} | reported | recovered | stall | result |`);
    console.log(`|---|${names.map(() => "---:|").join("")}---:|---:|---:|---|`);
  }
  for (const workload of fixture.workloads) workload.reset();
  const stalls = monitorEventLoopDelay();
  stalls.enable();
  let reportedMs = Number.POSITIVE_INFINITY;
  const startMs = performance.now();
  const unsubscribe = fixture.client.once("disconnected", () => {
    reportedMs = performance.now() - startMs;
  });
  await outage.inject(fixture);
  const violations: string[] = [];
  if (outage.dropsForwardedWrites) {
    const stuck = await unrecoveredWorkloads(fixture, REQUEST_TIMEOUT_MS + SILENCE_MS);
    violations.push(...stuck.map(({ name }) => `${name} (stuck)`));
    for (const workload of fixture.workloads) workload.reset();
  }
  await sleep(SECONDS * 1000);
  unsubscribe();
  const cells = names.map((name) => cell(workloadsNamed(name)));
  const limitMs = Math.max(SILENCE_MS, worstMs(workloadsNamed(DIRECT_PUT)) + AFTER_ELECTION_MS);
  if (!outage.leavesNoMember)
    violations.push(...names.filter((name) => worstMs(workloadsNamed(name)) > limitMs));
  else if (reportedMs > SILENCE_MS) violations.push("disconnect report");
  fixture.heal();
  const healedMs = performance.now();
  for (const { name } of await unrecoveredWorkloads(fixture)) violations.push(`${name} (dead)`);
  stalls.disable();
  const times = [reportedMs, performance.now() - healedMs, stalls.max / 1e6].map(seconds);
  const result = violations.length === 0 ? "ok" : `MISSED: ${violations.join(", ")}`;
  console.log(`| ${[outage.name, ...cells, ...times, result].join(" | ")} |`);
  hasFailed ||= violations.length > 0;
  await fixture.close();
}
process.exit(hasFailed ? 1 : 0);

function worstMs(workloads: readonly WorkloadStats[]): number {
  return Math.max(...workloads.map(({ silentMs }) => silentMs));
}

/** Formats the worst silence and the errors of a workload's instances. */
function cell(workloads: readonly WorkloadStats[]): string {
  const errors = new Map<string, number>();
  for (const workload of workloads) {
    for (const [code, count] of workload.errors) errors.set(code, (errors.get(code) ?? 0) + count);
    if (workload.stopReason !== undefined)
      errors.set(workload.stopReason, (errors.get(workload.stopReason) ?? 0) + 1);
  }
  return [seconds(worstMs(workloads)), ...[...errors].map(([code, n]) => `${n} ${code}`)].join(
    ", ",
  );
}

/** Waits for every workload to make progress, and returns those that make none in time. */
async function unrecoveredWorkloads(
  fixture: OutageFixture,
  timeoutMs = RECOVERY_MS,
): Promise<WorkloadStats[]> {
  const startMs = performance.now();
  const counts = fixture.workloads.map(({ count }) => count);
  const late = () => fixture.workloads.filter(({ count }, i) => count < counts[i]! + 2);
  while (late().length > 0 && performance.now() - startMs < timeoutMs) await sleep(50);
  return late();
}

function seconds(ms: number): string {
  return Number.isFinite(ms) ? (ms / 1000).toFixed(1) : "–";
}
