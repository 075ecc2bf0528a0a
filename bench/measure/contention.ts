// Measures the four kinds of work that each limit their own share of the main thread: a compaction,
// a watcher that catches up, large lists, and TLS handshakes. They run one at a time and then all
// together, while another client sends a steady stream of puts. The results are medians of rounds
// that alternate between the servers.

import { execFileSync } from "node:child_process";
import { cpSync, mkdtempSync, readFileSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { Client } from "../../src/client/rpc/client.ts";
import { startBackgroundProcess } from "../../test/support/background-process.ts";
import { type Bench, type Row, rowsFor } from "../analysis/rows.ts";
import { capture, startPacedPuts } from "../harness/loads.ts";
import {
  type Certificate,
  KINDS,
  type ServerKind,
  startServer,
  untilIdle,
} from "../harness/servers.ts";

const PORT = 25790;
const KEYS = 50_000;
/** The load generator writes 100 keys per transaction. */
const REVISIONS_PER_PASS = KEYS / 100;
/** The compaction keeps the last two passes over the keys for the watcher. */
const WRITES_PER_KEY = 5;
const COMPACT_REVISION = 1 + (WRITES_PER_KEY - 2) * REVISIONS_PER_PASS;
const LISTS = 10;
const HANDSHAKE_SECONDS = 3;
const WARM_UP_MS = 2000;

interface Target {
  readonly client: Client;
  /** Runs the load generator against the server. */
  load(...args: string[]): Promise<string>;
  /** Starts the load generator in the background. */
  start(...args: string[]): ReturnType<typeof startBackgroundProcess>;
  startPuts(): ReturnType<typeof startPacedPuts>;
}

interface Activity {
  readonly name: string;
  /** Without a unit, the result is the duration. */
  readonly unit?: string;
  /** The target for the puts' p99 latency, relative to etcd. */
  readonly maxP99Ratio?: number;
  run(target: Target): Promise<number | undefined>;
}

const ACTIVITIES: readonly Activity[] = [
  {
    name: "compaction",
    maxP99Ratio: 1,
    run: async ({ client }) => {
      const request = { revision: COMPACT_REVISION, physical: true };
      await client.kv.compact(request, { timeoutMs: 300_000 });
      return undefined;
    },
  },
  {
    name: "watcher's catch-up",
    run: async ({ load }) => {
      await load("replay", `--from=${COMPACT_REVISION + 1}`, `--total=${REVISIONS_PER_PASS / 4}`);
      return undefined;
    },
  },
  {
    name: "lists",
    run: async ({ load }) => {
      await load("range", "--clients=1", `--total=${LISTS}`);
      return undefined;
    },
  },
  {
    name: "TLS handshakes",
    unit: "ops/s",
    maxP99Ratio: 1.2,
    run: async ({ start }) => {
      const flood = await start("connect", "--rate=300");
      await sleep(1000 * HANDSHAKE_SECONDS);
      return (JSON.parse(await flood.end()) as { rate: number }).rate;
    },
  },
];

interface Outcome {
  /** Each activity's duration in seconds, or its rate. */
  readonly results: readonly number[];
  /** Of the puts that were sent while all the activities were running. */
  readonly p99Ms: number;
}

interface Round {
  readonly alone: readonly Outcome[];
  readonly together: Outcome;
}

export async function measureContention(bench: Bench, tls: Certificate): Promise<Row[]> {
  const templateDir = mkdtempSync(join(tmpdir(), "quorate-bench-contention-"));
  const rounds: Record<ServerKind, Round[]> = { stock: [], quorate: [] };
  try {
    await withServer(bench, "quorate", tls, templateDir, ({ load }) =>
      load("fill", "--clients=1", `--keys=${KEYS}`, `--rounds=${WRITES_PER_KEY}`, "--val-size=500"),
    );
    for (let round = 1; round <= bench.rounds; round++) {
      for (const kind of KINDS) {
        process.stderr.write(`contention, round ${round}, ${kind} …\n`);
        rounds[kind].push(await measureRound(bench, kind, tls, templateDir));
      }
    }
  } finally {
    rmSync(templateDir, { recursive: true });
  }
  const rowOf = rowsFor("Background work on 50,000 keys of 500 B during 200 puts/s");
  const row = (metric: string, unit: string, read: (round: Round) => number, maxRatio?: number) =>
    rowOf(metric, unit, (kind) => rounds[kind].map(read), { maxRatio });
  return [
    row("put p99, all four together", "ms", ({ together }) => together.p99Ms),
    ...ACTIVITIES.flatMap(({ name, unit = "s", maxP99Ratio }, at) => [
      row(`put p99, only ${name}`, "ms", ({ alone }) => alone[at]!.p99Ms, maxP99Ratio),
      row(`${name}, alone`, unit, ({ alone }) => alone[at]!.results[0]!),
      row(`${name}, together`, unit, ({ together }) => together.results[at]!),
    ]),
  ];
}

async function measureRound(
  bench: Bench,
  kind: ServerKind,
  tls: Certificate,
  templateDir: string,
): Promise<Round> {
  const onCopy = <Result>(body: (target: Target) => Promise<Result>): Promise<Result> => {
    const dataDir = `${templateDir}-copy`;
    cpSync(templateDir, dataDir, { recursive: true });
    // Otherwise, the kernel would write the copy to the disk during the measurement.
    execFileSync("sync");
    return withServer(bench, kind, tls, dataDir, body).finally(() =>
      rmSync(dataDir, { recursive: true }),
    );
  };
  const alone: Outcome[] = [];
  await onCopy(async (target) => {
    for (const activity of ACTIVITIES) alone.push(await measure(target, [activity]));
  });
  return { alone, together: await onCopy((target) => measure(target, ACTIVITIES)) };
}

async function withServer<Result>(
  { binaries, tools }: Bench,
  kind: ServerKind,
  tls: Certificate,
  dataDir: string,
  body: (target: Target) => Promise<Result>,
): Promise<Result> {
  const flags = ["--quota-backend-bytes=8589934592"];
  const server = await startServer({ kind, binaries, port: PORT, dataDir, tls, flags });
  const { endpoint } = server;
  const common = [`--endpoint=${endpoint}`, `--cacert=${tls.certFile}`, "--conns=1"];
  const client = new Client({
    endpoints: [`https://${endpoint}`],
    tls: { ca: readFileSync(tls.certFile) },
  });
  try {
    await untilIdle(server);
    return await body({
      client,
      load: (...args) => capture(tools.load, [...args, ...common]),
      start: (...args) => startBackgroundProcess(tools.load, [...args, ...common]),
      startPuts: () => startPacedPuts(tools.load, ["--rate=200", ...common]),
    });
  } finally {
    client.close();
    await server.stop();
  }
}

async function measure(target: Target, activities: readonly Activity[]): Promise<Outcome> {
  const stopPuts = await target.startPuts();
  await sleep(WARM_UP_MS);
  const startUnixMs = Date.now();
  let firstEndUnixMs = Number.POSITIVE_INFINITY;
  const run = async (activity: Activity): Promise<number> => {
    const rate = await activity.run(target);
    firstEndUnixMs = Math.min(firstEndUnixMs, Date.now());
    return rate ?? (Date.now() - startUnixMs) / 1000;
  };
  const results = await Promise.all(activities.map(run));
  return { results, p99Ms: await stopPuts(startUnixMs, firstEndUnixMs) };
}
