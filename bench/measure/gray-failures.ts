// `npm run bench -- gray-failures [CASE[=ROUNDS] ...]`: measures what a stock Go client experiences
// while one of three members is half alive. gray-faults.ts injects the faults, and recovery.ts
// defines the results.
//
// Every round uses new clusters, so that no cooldown or backoff carries over. The load is light, so
// etcd's and Quorate's clusters run side by side, which also exposes both to the same host noise.

import { setTimeout as sleep } from "node:timers/promises";
import { maxOf } from "../../src/base/lists.ts";
import { startBackgroundProcess } from "../../test/support/background-process.ts";
import {
  checkFaultTools,
  type Fault,
  hungDisk,
  lossyLink,
  oneWayPartition,
  pausedProcess,
  slowDisk,
} from "../../test/support/host-faults.ts";
import { BASELINE_MS, evaluateRecovery, type Put, type Recovery } from "../analysis/recovery.ts";
import { type Bench, formatValue, type Row, rowsFor } from "../analysis/rows.ts";
import { FaultyCluster } from "../harness/gray-faults.ts";
import { median } from "../harness/loads.ts";
import { KINDS, type ServerKind, withBothServers } from "../harness/servers.ts";

const SLOW_SYNC_MS = 300;
/**
 * At 20%, TCP's exponential backoff stalls a connection for seconds about once a minute, so chance
 * decides which server fails requests.
 */
const LOSS_PERCENT = 10;
const PACKET_LOSS = lossyLink(LOSS_PERCENT);
const PUTS_PER_SECOND = 100;
/** The longest election timeout, so that a request fails only if it is lost or stuck. */
const DEADLINE_SECONDS = 2;
const WARM_UP_MS = 1000;
/** The load continues after the fault, because a member that returns can disrupt the others. */
const AFTERMATH_MS = 2000;
/**
 * An election starts after a random time between 1 and 2 s, and a split vote doubles that. Cases
 * with an election therefore report the median of several rounds. The medians of two identical
 * servers still differ by more than `TOLERANCE_SECONDS` in about 2% of runs.
 */
const ELECTION_ROUNDS = 3;
const TOLERANCE_SECONDS = 0.5;

const METRICS = {
  failed: ["failed requests", ""],
  errorsEndSeconds: ["errors end after", "s"],
  latencyNormalSeconds: ["latency is normal after", "s"],
  meanLatencyMs: ["mean latency", "ms"],
} as const satisfies Record<keyof Recovery, unknown>;

/** How much worse than etcd's result still counts as equal. */
const TOLERANCES: Recovery = {
  failed: TOLERANCE_SECONDS * PUTS_PER_SECOND,
  errorsEndSeconds: TOLERANCE_SECONDS,
  latencyNormalSeconds: TOLERANCE_SECONDS,
  // About what `failed` more timeouts add to the mean.
  meanLatencyMs: 100,
};

interface GrayFailure {
  readonly name: string;
  readonly workload: string;
  readonly fault: Fault;
  readonly role: "leader" | "follower";
  readonly seconds: number;
  readonly rounds: number;
  /** An upper bound for Quorate's worst round. */
  readonly limit?: readonly [field: keyof Recovery, max: number];
}

type RoleSettings = Partial<Pick<GrayFailure, "seconds" | "rounds" | "limit">>;

/** Returns the leader's and the follower's case. */
function onBothRoles(
  name: string,
  description: string,
  fault: Fault,
  settings: Partial<Record<GrayFailure["role"], RoleSettings>>,
): GrayFailure[] {
  return (["leader", "follower"] as const).map((role) => ({
    name: `${name}-${role}`,
    workload: `${description}, ${role}`,
    fault,
    role,
    seconds: 8,
    rounds: 1,
    ...settings[role],
  }));
}

const HUNG_DISK: RoleSettings = { seconds: 10, limit: ["errorsEndSeconds", 5] };

const CASES: readonly GrayFailure[] = [
  ...onBothRoles("hung-disk", "Hung disk", hungDisk, {
    leader: { ...HUNG_DISK, rounds: ELECTION_ROUNDS },
    follower: HUNG_DISK,
  }),
  ...onBothRoles("slow-disk", `${SLOW_SYNC_MS} ms per WAL sync`, slowDisk(SLOW_SYNC_MS), {
    leader: { seconds: 20, limit: ["latencyNormalSeconds", 15] },
    follower: { seconds: 15 },
  }),
  ...onBothRoles("paused", "Paused process", pausedProcess, {
    leader: { rounds: ELECTION_ROUNDS },
  }),
  ...onBothRoles("lossy", `${LOSS_PERCENT}% packet loss`, PACKET_LOSS, {
    leader: { rounds: ELECTION_ROUNDS },
  }),
  ...onBothRoles("one-way", "One-way partition", oneWayPartition, {
    leader: { rounds: ELECTION_ROUNDS },
  }),
];

/** Yields the rows of each case when it ends. Sets the exit code if a case cannot be measured. */
export async function* measureGrayFailures(
  bench: Bench,
  args: readonly string[],
): AsyncGenerator<Row[]> {
  const cases = selectCases(args.slice(args.indexOf("gray-failures") + 1));
  checkFaultTools();
  for (const failure of cases) {
    process.stderr.write(`${failure.name} …\n`);
    try {
      yield toRows(failure, await measureCase(bench, failure));
    } catch (error) {
      process.stderr.write(`${failure.name} FAILED: ${(error as Error).stack}\n`);
      process.exitCode = 1;
    }
  }
}

/** @throws Error if an argument is not a case */
function selectCases(args: readonly string[]): readonly GrayFailure[] {
  if (args.length === 0) return CASES;
  return args.map((arg) => {
    const [, name, rounds] = /^([\w-]+)(?:=([1-9]\d*))?$/.exec(arg) ?? [];
    const failure = CASES.find((candidate) => candidate.name === name);
    if (failure !== undefined) return { ...failure, rounds: Number(rounds ?? failure.rounds) };
    throw new Error(`unknown case ${arg}; use ${CASES.map((known) => known.name).join(", ")}`);
  });
}

type Rounds = Record<ServerKind, Recovery[]>;

async function measureCase(bench: Bench, failure: GrayFailure): Promise<Rounds> {
  const rounds: Rounds = { stock: [], quorate: [] };
  for (let round = 0; round < failure.rounds; round++) {
    await withBothServers(
      (kind) => FaultyCluster.start(kind, bench.binaries),
      async (clusters) => {
        const running = KINDS.map(async (kind) => {
          rounds[kind].push(await runRound(bench, clusters[kind], failure));
        });
        // If one round fails, the other must still end its fault before the clusters stop.
        await Promise.allSettled(running);
        await Promise.all(running);
      },
    );
  }
  return rounds;
}

async function runRound(
  { tools }: Bench,
  faulty: FaultyCluster,
  { fault, role, seconds }: GrayFailure,
): Promise<Recovery> {
  const { cluster } = faulty;
  const leader = role === "leader" ? 0 : 1;
  await cluster.makeLeader(leader);
  const load = await startBackgroundProcess(tools.load, [
    "paced",
    `--endpoint=${cluster.endpoints.join()}`,
    `--rate=${PUTS_PER_SECOND}`,
    `--timeout=${DEADLINE_SECONDS}s`,
  ]);
  const period = { startUnixMs: 0, endUnixMs: 0, member: String(cluster.members[0]!.config.id) };
  let puts: Put[];
  try {
    await sleep(WARM_UP_MS + BASELINE_MS);
    if ((await cluster.leaderIndex()) !== leader) throw new Error("the leader changed too early");
    period.startUnixMs = Date.now();
    const injected = await faulty.inject(fault);
    await sleep(1000 * seconds);
    period.endUnixMs = Date.now();
    await injected.end();
    await sleep(AFTERMATH_MS);
  } finally {
    puts = JSON.parse(await load.end());
  }
  const exited = cluster.members.find(({ isRunning }) => !isRunning);
  if (exited !== undefined) throw new Error(`a member of ${cluster.kind} exited:\n${exited.log}`);
  const recovery = evaluateRecovery(puts, period);
  printRound(cluster.kind, recovery, puts);
  return recovery;
}

const FIELDS = Object.keys(METRICS) as (keyof Recovery)[];

function printRound(kind: ServerKind, recovery: Recovery, puts: readonly Put[]): void {
  const results = FIELDS.map((field) => {
    const [metric, unit] = METRICS[field];
    return `${metric}: ${formatValue(recovery[field], unit)}`;
  });
  const errors = new Map<string, number>();
  for (const { error } of puts) if (error !== "") errors.set(error, (errors.get(error) ?? 0) + 1);
  process.stderr.write(`  ${kind === "stock" ? "etcd   " : "Quorate"} ${results.join(", ")}\n`);
  for (const [error, count] of errors) process.stderr.write(`    ${count} × ${error}\n`);
}

function toRows({ workload, fault, seconds, limit }: GrayFailure, rounds: Rounds): Row[] {
  const row = rowsFor(`${workload}, ${seconds} s`);
  const column = (kind: ServerKind, field: keyof Recovery): number[] =>
    rounds[kind].map((recovery) => recovery[field]);
  const rows = FIELDS.map((field) => {
    const [metric, unit] = METRICS[field];
    // Under constant loss, latency crosses the threshold at random, which is not a recovery.
    const isRandom = fault === PACKET_LOSS && field === "latencyNormalSeconds";
    const target = isRandom ? {} : { maxExcess: TOLERANCES[field] };
    return row(metric, unit, (kind) => median(column(kind, field)), target);
  });
  if (limit === undefined) return rows;
  const [field, max] = limit;
  const [metric, unit] = METRICS[field];
  const worst = (kind: ServerKind): number => maxOf(column(kind, field));
  return [...rows, row(`${metric} (worst round)`, unit, worst, { max })];
}
