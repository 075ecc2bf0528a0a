// Measures head-of-line blocking: how long the most expensive request for each RPC delays other
// clients, on a large store. There are two metrics:
//
//   task   the longest event-loop task in CPU time, from the member's own histogram
//   wait   the maximum latency seen by a second client that reads one key every 0.5 ms
//
// Both servers run on copies of the same data. The group `stalls` finally sends a three-member
// cluster the requests that take longest to apply, which must not cause a leader election. The
// group `expensive-requests` measures only the wait, with the release binary and fewer keys.

import { type ChildProcessByStdio, spawn } from "node:child_process";
import { cpSync, mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { createInterface } from "node:readline";
import type { Readable, Writable } from "node:stream";
import { setTimeout as delay } from "node:timers/promises";
import { encodeLeaseGrantRequest } from "../../src/wire/generated/messages/rpc-lease.ts";
import { Paths } from "../../src/wire/generated/services.ts";
import { type Bench, type Row, rowsFor } from "../analysis/rows.ts";
import { BenchCluster } from "../harness/cluster-servers.ts";
import {
  type HeavyRequest,
  LEASE,
  requestLists,
  slowestToApply,
} from "../harness/heavy-requests.ts";
import { capture } from "../harness/loads.ts";
import { RawClient } from "../harness/raw-client.ts";
import { type Server, type ServerKind, startServer } from "../harness/servers.ts";

const PORT = 25690;
const STALL_KEYS = 1_000_000;
const REPORT_KEYS = 200_000;
const VALUE_BYTES = 100;
/** The target for the longest event-loop task. */
const MAX_TASK_MS = 10;
/** Time allowed for background work that continues after the response. */
const SETTLE_MS = 300;
const FLAGS = ["--quota-backend-bytes=8589934592", "--max-request-bytes=1600000"];

interface Pause {
  readonly waitMs: number;
  /** The upper bound of the longest task's histogram bucket. NaN for etcd. */
  readonly taskMs: number;
}

type Pauses = Map<string, Partial<Record<ServerKind, Pause>>>;

export async function measureStalls(bench: Bench): Promise<Row[]> {
  const keys = STALL_KEYS * bench.scale;
  const pauses = await measurePauses(
    bench,
    keys,
    new URL("../harness/cpu-clock.ts", import.meta.url),
  );
  return [...rowsOf(pauses, keys), leaderRow(await termsOfCluster(bench, keys))];
}

export async function measureExpensiveRequests(bench: Bench): Promise<Row[]> {
  const rows = rowsOf(await measurePauses(bench, REPORT_KEYS), REPORT_KEYS);
  return rows.filter(({ baseline }) => !Number.isNaN(baseline));
}

async function measurePauses(bench: Bench, keys: number, preload?: URL): Promise<Pauses> {
  const templateDir = mkdtempSync(join(tmpdir(), "quorate-bench-stalls-"));
  await fill(bench, templateDir, keys);
  const pauses: Pauses = new Map();
  const options = {
    binaries: bench.binaries,
    port: PORT,
    flags: FLAGS,
    ...(preload && { preload }),
  };
  for (const kind of ["quorate", "stock"] as const) {
    for (const heavy of requestLists(keys)) {
      const dataDir = `${templateDir}-${kind}`;
      cpSync(templateDir, dataDir, { recursive: true });
      const server = await startServer({ ...options, kind, dataDir });
      await measure(bench, server, heavy, (name, pause) => {
        pauses.set(name, { ...pauses.get(name), [kind]: pause });
      });
      await server.stop();
      rmSync(dataDir, { recursive: true });
    }
  }
  rmSync(templateDir, { recursive: true });
  return pauses;
}

function rowsOf(pauses: Pauses, keys: number): Row[] {
  return [...pauses].flatMap(([name, { stock, quorate }]) => {
    const row = rowsFor(`${name} (${keys.toLocaleString("en")} keys)`);
    const waitMs = { stock: stock?.waitMs ?? Number.NaN, quorate: quorate!.waitMs };
    const taskMs = { stock: Number.NaN, quorate: quorate!.taskMs };
    return [
      row("max latency of another client", "ms", waitMs),
      row("longest event-loop task, upper bound", "ms", taskMs, { max: MAX_TASK_MS }),
    ];
  });
}

function leaderRow({ before, after }: Terms): Row {
  const row = rowsFor("Slowest requests to apply, 3 members");
  return row(
    "leader elections",
    "terms",
    { stock: Number.NaN, quorate: after - before },
    { max: 0 },
  );
}

async function fill(bench: Bench, dataDir: string, keys: number): Promise<void> {
  process.stderr.write(`filling a store with ${keys} keys …\n`);
  const { binaries } = bench;
  const server = await startServer({
    kind: "quorate",
    binaries,
    port: PORT,
    dataDir,
    flags: FLAGS,
  });
  await fillAt(bench, server.endpoint, keys);
  await server.stop();
}

async function fillAt(bench: Bench, endpoint: string, keys: number): Promise<void> {
  const client = new RawClient(endpoint);
  const grant = encodeLeaseGrantRequest({ id: LEASE, ttl: 100_000 });
  await client.call(Paths.Lease.LeaseGrant, grant);
  client.close();
  const loadFlags = [`--keys=${keys}`, `--val-size=${VALUE_BYTES}`, `--lease=${LEASE}`];
  const target = [`--endpoint=${endpoint}`, "--clients=10", "--conns=10"];
  await capture(bench.tools.load, ["fill", ...target, ...loadFlags]);
}

interface Terms {
  readonly before: number;
  readonly after: number;
}

/** Sends a cluster the requests that take longest to apply. Returns the term before and after. */
async function termsOfCluster(bench: Bench, keys: number): Promise<Terms> {
  process.stderr.write(`filling three members with ${keys} keys …\n`);
  const cluster = await BenchCluster.start("quorate", bench.binaries, { flags: FLAGS });
  const at = await cluster.leaderIndex();
  const endpoint = cluster.endpoints[at]!;
  await fillAt(bench, endpoint, keys);
  const { term: before } = await cluster.status(at);
  const client = new RawClient(endpoint);
  for (const { name, run } of slowestToApply()) {
    process.stderr.write(`three members: ${name}\n`);
    await run(client).catch((error: unknown) => process.stderr.write(`${String(error)}\n`));
  }
  await delay(SETTLE_MS);
  const { term: after } = await cluster.status(at);
  client.close();
  await cluster.stop();
  return { before, after };
}

async function measure(
  bench: Bench,
  server: Server,
  heavy: readonly HeavyRequest[],
  record: (name: string, pause: Pause) => void,
): Promise<void> {
  const probe = new LatencyProbe(bench.tools.load, server.endpoint);
  const client = new RawClient(server.endpoint);
  const idle: HeavyRequest = { name: "No request", run: () => delay(1000) };
  await delay(1000);
  for (const { name, isQuorateOnly, run } of [idle, ...heavy]) {
    if (isQuorateOnly === true && server.kind === "stock") continue;
    const histogramBefore = await taskHistogram(server);
    await probe.longestMs(); // Resets the maximum.
    const startMs = performance.now();
    let failure = "";
    await run(client).catch((error: unknown) => {
      failure = ` (${String(error)})`;
    });
    const tookMs = performance.now() - startMs;
    await delay(SETTLE_MS);
    const waitMs = await probe.longestMs();
    const pause = { waitMs, taskMs: longestTaskMs(histogramBefore, await taskHistogram(server)) };
    const took = `${tookMs.toFixed(0)} ms${failure}`;
    const what = `${server.kind}: ${name}`;
    process.stderr.write(
      `${what}: took ${took}, wait ${waitMs.toFixed(1)} ms, task ${pause.taskMs} ms\n`,
    );
    record(name, pause);
  }
  client.close();
  probe.close();
}

const BUCKET = /quorate_event_loop_task_duration_seconds_bucket\{le="([^"]+)"\} (\d+)/g;

/** Returns the member's task duration histogram: upper bound in seconds → cumulative count. */
async function taskHistogram({ kind, endpoint }: Server): Promise<Map<number, number>> {
  if (kind === "stock") return new Map();
  const text = await (await fetch(`http://${endpoint}/metrics`)).text();
  return new Map([...text.matchAll(BUCKET)].map(([, le, count]) => [boundOf(le!), Number(count)]));
}

function boundOf(le: string): number {
  return le === "+Inf" ? Number.POSITIVE_INFINITY : Number(le);
}

/** Returns the upper bound, in milliseconds, of the highest bucket that received new samples. */
function longestTaskMs(before: Map<number, number>, after: Map<number, number>): number {
  const last = [...after.values()].at(-1);
  if (last === undefined) return Number.NaN;
  const grown = last - [...before.values()].at(-1)!;
  for (const [bound, count] of after) {
    if (count - before.get(bound)! === grown) return Math.round(bound * 1000);
  }
  return Number.POSITIVE_INFINITY;
}

/** Runs `load pauses`, which reads one key continuously from a separate process. */
class LatencyProbe {
  readonly #child: ChildProcessByStdio<Writable, Readable, null>;
  readonly #lines: AsyncIterator<string>;

  constructor(load: string, endpoint: string) {
    const args = ["pauses", `--endpoint=${endpoint}`, "--conns=1"];
    this.#child = spawn(load, args, { stdio: ["pipe", "pipe", "inherit"] });
    this.#lines = createInterface(this.#child.stdout)[Symbol.asyncIterator]();
  }

  /** Returns the longest response time since the last call. */
  async longestMs(): Promise<number> {
    this.#child.stdin.write("\n");
    const line = await this.#lines.next();
    if (line.done === true) throw new Error("the latency probe exited");
    return Number(line.value);
  }

  close(): void {
    this.#child.stdin.end();
  }
}
