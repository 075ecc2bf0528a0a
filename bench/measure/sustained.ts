// `npm run bench -- sustained [SCENARIO[=SECONDS[/ETCD_SECONDS]] ...] [--range-stream] [--small]`:
// measures both servers under Kubernetes traffic that never pauses, so that maintenance has to keep
// up while it runs. sustained-scenarios.ts has the scenarios.
//
// A full run takes hours. Therefore scenarios share a loaded cluster where that is fair, each
// verdict is printed immediately, and an error ends only the scenario in which it occurs.

import { mkdtempSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { Cgroup } from "../../test/support/cgroups.ts";
import { type Bench, formatValue, type Row, round, rowsFor } from "../analysis/rows.ts";
import { BenchCluster } from "../harness/cluster-servers.ts";
import {
  type Certificate,
  freeBytes,
  KINDS,
  type ServerKind,
  untilIdle,
} from "../harness/servers.ts";
import { LoadedCluster } from "../harness/sustained-cluster.ts";
import {
  type Outcome,
  type Scenario,
  type Settings,
  SUSTAINED_SCENARIOS,
} from "./sustained-scenarios.ts";

/** 1 GB. */
const OBJECTS = 100_000;
const QUOTA_BYTES = 16e9;
const PERIOD_SECONDS = 30;
/** The settings of `--small`. */
const SMALL = { scale: 0.02, periodSeconds: 2, seconds: 8 };
/** With less free space, the members are killed, so that a benchmark cannot fill the disk. */
const MIN_FREE_BYTES = 4e9;
const DISK_POLL_MS = 1000;

interface Selection {
  readonly scenario: Scenario;
  /** 0 skips a server. */
  readonly seconds: Readonly<Record<ServerKind, number>>;
  readonly settings: Omit<Settings, "seconds">;
}

/** The group `overload` is the scenario `unlimited-1` with less data and shorter periods. */
const OVERLOAD = { scale: 0.2, periodSeconds: 10, seconds: 60 };

export async function measureOverload(bench: Bench, certificate: Certificate): Promise<Row[]> {
  const { scale, periodSeconds, seconds } = bench.scale < 1 ? SMALL : OVERLOAD;
  const selection: Selection = {
    scenario: SUSTAINED_SCENARIOS.find(({ name }) => name === "unlimited-1")!,
    seconds: { stock: seconds, quorate: seconds },
    settings: { scale, periodSeconds, lists: "paged Range" },
  };
  const clusters = new Clusters(bench, certificate);
  try {
    const stock = await clusters.measure("stock", selection);
    const quorate = await clusters.measure("quorate", selection);
    const objects = (OBJECTS * scale).toLocaleString("en");
    const workload = `Unlimited updates of ${objects} objects for ${seconds} s`;
    // A run this short says nothing about growth, which only Quorate's rows describe.
    return toRows(selection, quorate, stock)
      .filter(({ baseline }) => !Number.isNaN(baseline))
      .map((row) => ({ ...row, workload }));
  } finally {
    await clusters.close();
  }
}

/** Sets the exit code if a scenario fails. */
export async function measureSustained(
  bench: Bench,
  certificate: Certificate,
  args: readonly string[],
): Promise<Row[]> {
  const results: Row[] = [];
  const selections = parseSelections(args);
  const clusters = new Clusters(bench, certificate);
  try {
    for (const selection of selections) {
      const { name } = selection.scenario;
      const obstacle = findObstacle(selection);
      const note = obstacle === undefined ? "…" : `is SKIPPED, because ${obstacle}`;
      process.stderr.write(`${new Date().toTimeString().slice(0, 8)} ${name} ${note}\n`);
      if (obstacle !== undefined) continue;
      const outcomes: Partial<Record<ServerKind, Outcome>> = {};
      for (const kind of KINDS.filter((kind) => selection.seconds[kind] > 0)) {
        try {
          outcomes[kind] = await clusters.measure(kind, selection);
        } catch (error) {
          process.stderr.write(`${name} FAILED on ${kind}: ${(error as Error).stack}\n`);
          process.exitCode = 1;
        }
      }
      const { stock, quorate } = outcomes;
      if (quorate === undefined) continue;
      const rows = toRows(selection, quorate, stock);
      printVerdict(name, rows);
      results.push(...rows);
    }
    return results;
  } finally {
    await clusters.close();
  }
}

/** @throws Error if an argument after "sustained" is not a scenario */
function parseSelections(args: readonly string[]): Selection[] {
  const isSmall = args.includes("--small");
  const named = new Map<string, (string | undefined)[]>();
  for (const arg of args.slice(args.indexOf("sustained") + 1)) {
    if (arg === "--small" || arg === "--range-stream") continue;
    const [, name = "", ...durations] = /^([\w-]+)(?:=(\d+)(?:\/(\d+))?)?$/.exec(arg) ?? [];
    const names = SUSTAINED_SCENARIOS.map((scenario) => scenario.name);
    if (!names.includes(name)) throw new Error(`unknown scenario ${arg}; use ${names.join(", ")}`);
    named.set(name, durations);
  }
  const selected = SUSTAINED_SCENARIOS.filter(({ name }) => named.size === 0 || named.has(name));
  return selected.map((scenario) => {
    const defaults = { scale: 1, periodSeconds: PERIOD_SECONDS, seconds: 1, ...scenario };
    const { scale, periodSeconds, seconds } = isSmall ? SMALL : defaults;
    const [quorate = seconds, stock = quorate] = named.get(scenario.name) ?? [];
    const wholePeriods = (text: string | number) =>
      Math.ceil(Number(text) / periodSeconds) * periodSeconds;
    const lists = args.includes("--range-stream") ? "RangeStream" : "paged Range";
    return {
      scenario,
      seconds: {
        quorate: wholePeriods(quorate),
        stock: scenario.isQuorateOnly ? 0 : wholePeriods(stock),
      },
      settings: { scale, periodSeconds, lists },
    };
  });
}

/** Returns the reason why a scenario cannot run on this host, if there is one. */
function findObstacle({ scenario, settings }: Selection): string | undefined {
  if (scenario.needsCgroups && !Cgroup.isAvailable()) {
    return "it needs root and a memory cgroup controller to limit the members' memory";
  }
  const neededBytes = (scenario.diskBytes ?? 0) * settings.scale + MIN_FREE_BYTES;
  if (freeBytes() >= neededBytes) return undefined;
  return `it needs ${Math.ceil(neededBytes / 1e9)} GB of free space in ${tmpdir()}`;
}

/** Holds at most one loaded cluster per server. */
class Clusters {
  readonly #bench: Bench;
  readonly #certificate: Certificate;
  readonly #loaded = new Map<ServerKind, LoadedCluster>();
  readonly #logDirectory = mkdtempSync(join(tmpdir(), "quorate-bench-logs-"));
  readonly #diskTimer = setInterval(() => this.#protectDisk(), DISK_POLL_MS);

  constructor(bench: Bench, certificate: Certificate) {
    this.#bench = bench;
    this.#certificate = certificate;
    process.stderr.write(`The members' logs are saved in ${this.#logDirectory}\n`);
  }

  async measure(kind: ServerKind, { scenario, seconds, settings }: Selection): Promise<Outcome> {
    for (const [other, { cluster }] of this.#loaded) {
      const isSuitable =
        cluster.members.length === scenario.members &&
        !scenario.needsCgroups &&
        !scenario.isQuorateOnly;
      // The other server's cluster waits for the next scenario, and must not use the cores.
      await (isSuitable ? untilIdle(cluster) : this.#stop(other));
    }
    let isReusable = false;
    try {
      const loaded = this.#loaded.get(kind) ?? (await this.#start(kind, scenario));
      if (loaded.objects === 0) await loaded.growTo(OBJECTS * settings.scale);
      const outcome = await scenario.measure(loaded, { ...settings, seconds: seconds[kind] });
      isReusable = scenario.leavesClusterReusable === true;
      return outcome;
    } finally {
      for (const { config, log } of this.#loaded.get(kind)?.cluster.members ?? []) {
        writeFileSync(join(this.#logDirectory, `${scenario.name}-${kind}-${config.name}.log`), log);
      }
      if (!isReusable) await this.#stop(kind);
    }
  }

  async #start(
    kind: ServerKind,
    { members, quotaBytes = QUOTA_BYTES }: Scenario,
  ): Promise<LoadedCluster> {
    const { binaries, tools } = this.#bench;
    const tls = members === 1 ? this.#certificate : undefined;
    const flags = [`--quota-backend-bytes=${quotaBytes}`];
    // Quorate's log explains a missed target. etcd's would cost it a line per slow request.
    if (kind === "quorate") flags.push("--log-level=info");
    const cluster = await BenchCluster.start(kind, binaries, {
      members,
      flags,
      ...(tls && { tls }),
    });
    const loaded = new LoadedCluster(cluster, tools.load, tls);
    this.#loaded.set(kind, loaded);
    return loaded;
  }

  async #stop(kind: ServerKind): Promise<void> {
    const loaded = this.#loaded.get(kind);
    this.#loaded.delete(kind);
    await loaded?.cluster.stop();
  }

  #protectDisk(): void {
    if (freeBytes() >= MIN_FREE_BYTES) return;
    process.stderr.write("killing the members, because the disk is almost full\n");
    for (const { cluster } of this.#loaded.values()) {
      for (const member of cluster.members) member.signal("SIGKILL");
    }
  }

  async close(): Promise<void> {
    clearInterval(this.#diskTimer);
    for (const kind of KINDS) await this.#stop(kind);
  }
}

function toRows(
  { scenario, seconds, settings }: Selection,
  quorate: Outcome,
  stock?: Outcome,
): Row[] {
  let { workload } = scenario;
  if (scenario.hasLists) {
    workload += `, ${settings.lists}, ${durationText(seconds.quorate)}`;
    if (stock && seconds.stock !== seconds.quorate)
      workload += ` (etcd: ${durationText(seconds.stock)})`;
  }
  if (settings.scale !== 1) workload += ", TRIAL RUN";
  return quorate.measurements.map(([metric, unit, value, target = {}]) => {
    const baseline = stock?.measurements.find(([name]) => name === metric)?.[2] ?? Number.NaN;
    // Without etcd's result, a ratio is neither met nor missed.
    const { minRatio, maxRatio, ...absolute } = target;
    const values = { stock: baseline, quorate: value };
    return rowsFor(workload)(metric, unit, values, Number.isNaN(baseline) ? absolute : target);
  });
}

function printVerdict(name: string, rows: readonly Row[]): void {
  const checked = rows.filter(({ target }) => target !== "");
  for (const { metric, unit, baseline, quorate, target, missesTarget } of checked) {
    const etcd = Number.isNaN(baseline) ? "" : `, etcd ${formatValue(baseline, unit)}`;
    const values = `${formatValue(quorate, unit)}${etcd}, target ${target}`;
    process.stderr.write(`  ${missesTarget ? "MISSED" : "met   "} ${name}: ${metric} ${values}\n`);
  }
}

function durationText(seconds: number): string {
  return seconds < 120 ? `${seconds} s` : `${round(seconds / 60)} min`;
}
