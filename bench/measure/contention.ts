// Measures the four kinds of work that each limit their own share of the main thread: a compaction,
// a watcher that catches up, large lists, and TLS handshakes. They run one at a time and then all
// together, while another client sends a steady stream of puts.

import { cpSync, mkdtempSync, readFileSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { Client } from "../../src/client/rpc/client.ts";
import { startBackgroundProcess } from "../../test/support/background-process.ts";
import type { Put } from "../analysis/recovery.ts";
import { type Bench, type Row, rowsFor } from "../analysis/rows.ts";
import { capture } from "../harness/loads.ts";
import {
  type Certificate,
  KINDS,
  type ServerKind,
  startServer,
  untilIdle,
} from "../harness/servers.ts";

const PORT = 25790;
const KEYS = 200_000;
/** The load generator writes 100 keys per transaction. */
const REVISIONS_PER_ROUND = KEYS / 100;
/** Each key is written this often. The compaction keeps the last two rounds for the watcher. */
const ROUNDS = 5;
const COMPACT_REVISION = 1 + (ROUNDS - 2) * REVISIONS_PER_ROUND;
const LISTS = 10;
const HANDSHAKE_SECONDS = 3;
const WARM_UP_MS = 2000;

interface Target {
  readonly client: Client;
  /** Runs the load generator against the server. */
  load(...args: string[]): Promise<string>;
  /** Starts the load generator in the background. */
  start(...args: string[]): ReturnType<typeof startBackgroundProcess>;
}

interface Activity {
  readonly name: string;
  /** Without a unit, the result is the duration. */
  readonly unit?: string;
  run(target: Target): Promise<number | undefined>;
}

const ACTIVITIES: readonly Activity[] = [
  {
    name: "compaction",
    run: async ({ client }) => {
      const request = { revision: COMPACT_REVISION, physical: true };
      await client.kv.compact(request, { timeoutMs: 300_000 });
      return undefined;
    },
  },
  {
    name: "watcher's catch-up",
    run: async ({ load }) => {
      await load("replay", `--from=${COMPACT_REVISION + 1}`, `--total=${REVISIONS_PER_ROUND / 4}`);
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

export async function measureContention(bench: Bench, tls: Certificate): Promise<Row[]> {
  const templateDir = mkdtempSync(join(tmpdir(), "quorate-bench-contention-"));
  const alone = { stock: [] as Outcome[], quorate: [] as Outcome[] };
  const together = {} as Record<ServerKind, Outcome>;
  try {
    await withServer(bench, "quorate", tls, templateDir, ({ load }) =>
      load("fill", "--clients=1", `--keys=${KEYS}`, `--rounds=${ROUNDS}`, "--val-size=500"),
    );
    for (const kind of KINDS) {
      process.stderr.write(`contention, ${kind} …\n`);
      const onCopy = async (body: (target: Target) => Promise<unknown>): Promise<void> => {
        const dataDir = `${templateDir}-copy`;
        cpSync(templateDir, dataDir, { recursive: true });
        await withServer(bench, kind, tls, dataDir, body).finally(() =>
          rmSync(dataDir, { recursive: true }),
        );
      };
      await onCopy(async (target) => {
        for (const activity of ACTIVITIES) alone[kind].push(await measure(target, [activity]));
      });
      await onCopy(async (target) => (together[kind] = await measure(target, ACTIVITIES)));
    }
  } finally {
    rmSync(templateDir, { recursive: true });
  }
  const row = rowsFor("Background work during 200 puts/s");
  return [
    row("put p99, all four together", "ms", (kind) => together[kind].p99Ms),
    ...ACTIVITIES.flatMap(({ name, unit = "s" }, at) => [
      row(`put p99, only ${name}`, "ms", (kind) => alone[kind][at]!.p99Ms),
      row(`${name}, alone`, unit, (kind) => alone[kind][at]!.results[0]!),
      row(`${name}, together`, unit, (kind) => together[kind].results[at]!),
    ]),
  ];
}

async function withServer(
  { binaries, tools }: Bench,
  kind: ServerKind,
  tls: Certificate,
  dataDir: string,
  body: (target: Target) => Promise<unknown>,
): Promise<void> {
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
    await body({
      client,
      load: (...args) => capture(tools.load, [...args, ...common]),
      start: (...args) => startBackgroundProcess(tools.load, [...args, ...common]),
    });
  } finally {
    client.close();
    await server.stop();
  }
}

async function measure(target: Target, activities: readonly Activity[]): Promise<Outcome> {
  const writer = await target.start("paced", "--rate=200", "--timeout=30s");
  await sleep(WARM_UP_MS);
  const startUnixMs = Date.now();
  let firstEndUnixMs = Number.POSITIVE_INFINITY;
  let results: number[];
  let puts: Put[];
  try {
    const run = async (activity: Activity): Promise<number> => {
      const rate = await activity.run(target);
      firstEndUnixMs = Math.min(firstEndUnixMs, Date.now());
      return rate ?? (Date.now() - startUnixMs) / 1000;
    };
    results = await Promise.all(activities.map(run));
  } finally {
    puts = JSON.parse(await writer.end());
  }
  const latencies = puts
    .filter(({ sentUnixMs }) => sentUnixMs >= startUnixMs && sentUnixMs <= firstEndUnixMs)
    .map(({ latencyMs }) => latencyMs)
    .sort((a, b) => a - b);
  return { results, p99Ms: latencies[Math.floor(0.99 * latencies.length)]! };
}
