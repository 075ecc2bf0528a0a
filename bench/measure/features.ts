// Times every feature through every interface, at a usual size and at ten times that size. The
// features are rows in the tables of features/, grouped by the data that they need.
//
// Each dataset gets one member of each kind. The large size comes first, so that the member is at
// least as warm at the small size, and compilation cannot hide a cost that grows too fast.

import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { fileURLToPath } from "node:url";
import { buildSync } from "esbuild";
import { SMALLEST_KEY } from "../../src/client/rpc/key-range.ts";
import { FEATURE_METRICS, featureWorkload } from "../analysis/feature-table.ts";
import { type Bench, type Row, rowsFor } from "../analysis/rows.ts";
import { alternate, median, type SamplesOf } from "../harness/loads.ts";
import { KINDS, type ServerKind, withBothServers } from "../harness/servers.ts";
import { ACCESS_FILE } from "./features/access-file.ts";
import type { Context, Dataset, Feature, ServerFeature, ToolFeature } from "./features/feature.ts";
import { DELETIONS, QUEUE, VERSIONS, WRITES } from "./features/history.ts";
import { compactAll, currentRevision } from "./features/requests.ts";
import { LEASES, ROLES, WAITERS, WATCHERS } from "./features/sessions.ts";
import { Side } from "./features/side.ts";
import { STORED_KEYS } from "./features/stored-keys.ts";
import { resetPeakBytes, type Usage, usageOf } from "./features/usage.ts";

const DATASETS = [
  STORED_KEYS,
  WRITES,
  DELETIONS,
  QUEUE,
  VERSIONS,
  LEASES,
  WAITERS,
  WATCHERS,
  ...ROLES,
  ACCESS_FILE,
];

const SCALE = 10;
const MAX_GROWTH = 12;
/** V8 optimizes the code that it has seen running. Go needs no warm-up. */
const WARM_UP_MS = { large: 1500, small: 200 };
/** A round repeats a shorter feature, so that a single timer or collection does not decide it. */
const MIN_ROUND_MS = 40;
/** Both servers commit their writes to the database after 100 ms. */
const COMMIT_DELAY_MS = 110;
const IDLE_INTERVAL_MS = 20;
const IDLE_CPU_MS = 2;
const MAX_IDLE_INTERVALS = 250;
const STARTUP_RUNS = 9;

/** The least that each tool can do. Its CPU time is subtracted from the tool's other rows. */
const STARTUP: Record<ToolFeature["via"], (side: Side) => Promise<Usage>> = {
  etcdctl: (side) => side.etcdctl("get", "missing"),
  etcdutl: (side) => side.etcdutl("version"),
  "client library": (side) => side.application("get", "missing", 1),
};

type Samples = SamplesOf<Usage>;
const NOT_MEASURED: Usage = { cpuMs: Number.NaN, peakBytes: Number.NaN };

/** `filter` selects features by their interface and name, as the table shows them. */
export async function measureFeatures(bench: Bench, filter: RegExp): Promise<Row[]> {
  const directory = mkdtempSync(join(tmpdir(), "quorate-bench-application-"));
  const outfile = join(directory, "application.mjs");
  const entryPoints = [fileURLToPath(new URL("features/application.ts", import.meta.url))];
  const startups = new Map<string, Samples>();
  const rows: Row[] = [];
  try {
    buildSync({ entryPoints, outfile, bundle: true, platform: "node", format: "esm" });
    for (const dataset of DATASETS) {
      const features = dataset.features.filter((one) => filter.test(workloadOf(one, dataset)));
      if (features.length === 0) continue;
      const start = (kind: ServerKind) => Side.start(kind, bench, outfile, dataset.flags);
      await withBothServers(start, async (sides) => {
        for (const feature of features) {
          if (!("command" in feature) || startups.has(feature.via)) continue;
          const run = (kind: ServerKind) => STARTUP[feature.via](sides[kind]);
          startups.set(feature.via, await alternate(STARTUP_RUNS, run));
        }
        const selected = { ...dataset, features };
        const large = await measureDataset(sides, selected, {
          ...bench,
          size: SCALE * dataset.size,
        });
        const small = await measureDataset(sides, selected, { ...bench, size: dataset.size });
        for (const [index, feature] of features.entries()) {
          const samples = { small: small[index]!, large: large[index]! };
          rows.push(...rowsOf(workloadOf(feature, dataset), samples, startups.get(feature.via)));
        }
      });
    }
  } finally {
    rmSync(directory, { recursive: true });
  }
  for (const [tool, samples] of startups) {
    const row = rowsFor(`Startup of ${tool}`);
    rows.push(row("CPU time", "ms", samples("cpuMs")));
  }
  return rows;
}

function workloadOf({ via, name }: Feature, { size }: Dataset): string {
  return featureWorkload(via, name, size);
}

function rowsOf(
  workload: string,
  { small, large }: Record<"small" | "large", Samples>,
  startup: Samples | undefined,
): Row[] {
  const netCpu = (samples: Samples) => (kind: ServerKind) => {
    const startupMs = startup === undefined ? 0 : median(startup("cpuMs")[kind]);
    return samples("cpuMs")[kind].map((cpuMs) => Math.max(0, cpuMs - startupMs));
  };
  // The growth includes a tool's startup, because what remains without it can be mere noise.
  const growth = (kind: ServerKind) => median(large("cpuMs")[kind]) / median(small("cpuMs")[kind]);
  const peak = (kind: ServerKind) => median(large("peakBytes")[kind]) / 1e6;
  const target = Number.isNaN(peak("stock")) ? {} : { maxRatio: 1 };
  const row = rowsFor(workload);
  return [
    row(FEATURE_METRICS.small, "ms", netCpu(small), target),
    row(FEATURE_METRICS.large, "ms", netCpu(large), target),
    row(FEATURE_METRICS.growth, "×", growth, { max: MAX_GROWTH }),
    row(FEATURE_METRICS.peak, "MB", peak),
  ];
}

/** Fills both members, measures each of the dataset's features, and empties the members again. */
async function measureDataset(
  sides: Record<ServerKind, Side>,
  dataset: Dataset,
  { size, rounds }: { size: number; rounds: number },
): Promise<Samples[]> {
  const contexts = {} as Record<ServerKind, Context>;
  const cleanups = [];
  for (const kind of KINDS) {
    const side = sides[kind];
    const firstRevision = (await currentRevision(side.member.client)) + 1;
    contexts[kind] = { side, size, firstRevision };
    cleanups.push(await dataset.fill?.(contexts[kind]));
    await untilSettled(side.member.pid);
  }
  const results: Samples[] = [];
  for (const feature of dataset.features) {
    process.stderr.write(`${featureWorkload(feature.via, feature.name, size)} …\n`);
    const run = async (kind: ServerKind, minMs = MIN_ROUND_MS): Promise<Usage> => {
      if (kind === "stock" && feature.isQuorateOnly) return NOT_MEASURED;
      if ("run" in feature) return measureServer(feature, contexts[kind], minMs);
      await feature.prepare?.(contexts[kind]);
      return feature.command(contexts[kind]);
    };
    if ("run" in feature) await run("quorate", WARM_UP_MS[size > dataset.size ? "large" : "small"]);
    results.push(await alternate(rounds * (feature.roundsFactor ?? 1), run));
  }
  if (size === dataset.size) return results;
  for (const cleanup of cleanups) await cleanup?.();
  for (const kind of KINDS) {
    const { client } = sides[kind].member;
    await client.kv.deleteRange({ key: SMALLEST_KEY, rangeEnd: SMALLEST_KEY });
    await compactAll(client);
    await client.maintenance.defragment();
  }
  return results;
}

/** Repeats a feature for at least `minMs`, and returns the mean of its CPU time. */
async function measureServer(
  { via, prepare, run, hasBackgroundWork }: ServerFeature,
  context: Context,
  minMs: number,
): Promise<Usage> {
  const { side } = context;
  const isProxy = via === "grpc-proxy" || via === "gateway";
  const endpoint = isProxy ? await side.proxy(via) : side.member;
  const endMs = performance.now() + minMs;
  let [repetitions, cpuMs, peakBytes] = [0, 0, 0];
  while (repetitions === 0 || performance.now() < endMs) {
    if (prepare !== undefined) {
      await prepare(context);
      await untilSettled(endpoint.pid);
    }
    resetPeakBytes(endpoint.pid);
    const before = usageOf(endpoint.pid);
    // Without a preparation, the repetitions share the wait for the background work.
    do {
      await run(endpoint, context);
      repetitions++;
    } while (prepare === undefined && performance.now() < endMs);
    if (hasBackgroundWork && !isProxy) await untilSettled(endpoint.pid);
    const after = usageOf(endpoint.pid);
    cpuMs += after.cpuMs - before.cpuMs;
    peakBytes = Math.max(peakBytes, after.peakBytes);
  }
  return { cpuMs: cpuMs / repetitions, peakBytes };
}

/** Waits until a member has committed its writes and is idle. */
async function untilSettled(pid: number): Promise<void> {
  await sleep(COMMIT_DELAY_MS - IDLE_INTERVAL_MS);
  for (let interval = 0; interval < MAX_IDLE_INTERVALS; interval++) {
    const before = usageOf(pid).cpuMs;
    await sleep(IDLE_INTERVAL_MS);
    if (usageOf(pid).cpuMs - before < IDLE_CPU_MS) return;
  }
}
