// The single-member throughput and latency scenarios, each with its target relative to etcd.

import { execFileSync } from "node:child_process";
import { join } from "node:path";
import { ROOT } from "../../tools/paths.ts";
import { stockBinaries } from "../../tools/stock.ts";
import { capture, type Load } from "./loads.ts";

/** A workload that runs against both servers. */
export interface Scenario {
  readonly group: string;
  readonly name: string;
  readonly isTls: boolean;
  /** True if clients have to present a certificate. */
  readonly hasClientCert?: boolean;
  /** True if authentication is enabled and clients send the token of a user. */
  readonly hasUser?: boolean;
  /** An additional warm-up, for a scenario whose own load is too slow to warm up the server. */
  readonly warmUp?: Scenario["load"];
  readonly load: (tools: Tools, endpoint: string, requests: number) => Load;
  /** The number of requests is a multiple of this. Defaults to 1,000. */
  readonly step?: number;
  /** Targets, as Quorate's result divided by etcd's: throughput, CPU per request, p99 latency. */
  readonly minRateRatio: number | undefined;
  readonly maxCpuRatio: number | undefined;
  readonly maxP99Ratio?: number;
}

export interface Tools {
  readonly benchmark: string;
  readonly load: string;
  /** TLS and authentication flags for the load generator, if the scenario needs them. */
  readonly clientFlags: readonly string[];
}

/** Builds the load generators. Ours is written to `directory`. */
export function buildTools(directory: string): Tools {
  const load = join(directory, "load");
  execFileSync("go", ["build", "-o", load, "."], { cwd: join(ROOT, "bench", "load") });
  return { benchmark: stockBinaries("benchmark")["benchmark"]!, load, clientFlags: [] };
}

const KEYS = 100_000;
/** The credentials for scenarios with `hasUser`. */
export const USER = "root:secret";

export function put(
  tools: Tools,
  endpoint: string,
  clients: number,
  conns: number,
  total: number,
): Load {
  const loadFlags = [`--clients=${clients}`, `--conns=${conns}`, `--total=${total}`];
  const keys = ["--key-size=8", "--val-size=256", `--key-space-size=${KEYS}`];
  const args = ["--precise", `--endpoints=${endpoint}`, ...tools.clientFlags, "put"];
  return { binary: tools.benchmark, args: [...args, ...loadFlags, ...keys], requests: total };
}

export function range(
  tools: Tools,
  endpoint: string,
  clients: number,
  conns: number,
  total: number,
): Load {
  const loadFlags = [`--clients=${clients}`, `--conns=${conns}`, `--total=${total}`];
  const args = ["--precise", `--endpoints=${endpoint}`, ...tools.clientFlags, "range", "foo"];
  return {
    binary: tools.benchmark,
    args: [...args, "--consistency=l", ...loadFlags],
    requests: total,
  };
}

export function txn(tools: Tools, endpoint: string, total: number): Load {
  const loadFlags = ["--clients=100", "--conns=10", `--total=${total}`, "--keys=10000"];
  return {
    binary: tools.load,
    args: ["txn", `--endpoint=${endpoint}`, ...loadFlags],
    requests: total,
  };
}

function putScenario(
  name: string,
  clients: number,
  conns: number,
  more: Partial<Scenario>,
): Scenario {
  return {
    group: "requests",
    name,
    isTls: false,
    load: (tools, endpoint, total) => put(tools, endpoint, clients, conns, total),
    minRateRatio: 2.5,
    maxCpuRatio: 0.4,
    ...more,
  };
}

function rangeScenario(name: string, more: Partial<Scenario>): Scenario {
  return {
    group: "requests",
    name,
    isTls: false,
    load: (tools, endpoint, total) => range(tools, endpoint, 100, 10, total),
    minRateRatio: 2.3,
    maxCpuRatio: 0.25,
    ...more,
  };
}

/** Each put produces one event per watcher. */
const WATCHERS = 1_000;

function watch(tools: Tools, endpoint: string, events: number): Load {
  const loadFlags = ["--streams=10", "--watch-per-stream=100", "--watched-key-total=1"];
  const args = ["--precise", `--endpoints=${endpoint}`, "--clients=10", "--conns=10", "watch"];
  const puts = `--put-total=${events / WATCHERS}`;
  return { binary: tools.benchmark, args: [...args, ...loadFlags, puts], requests: events };
}

function watchLatency(tools: Tools, endpoint: string, puts: number): Load {
  const args = ["--precise", `--endpoints=${endpoint}`, "--clients=10", "--conns=10"];
  const loadFlags = ["watch-latency", `--put-total=${puts}`, "--put-rate=200"];
  return { binary: tools.benchmark, args: [...args, ...loadFlags], requests: puts };
}

function keepAlive(tools: Tools, endpoint: string, total: number): Load {
  const args = ["--precise", `--endpoints=${endpoint}`, "--clients=100", "--conns=10"];
  const loadFlags = ["lease-keepalive", `--total=${total}`];
  return { binary: tools.benchmark, args: [...args, ...loadFlags], requests: total };
}

/** All clients log in as the same user, like the replicas of one application. */
function login(tools: Tools, endpoint: string, total: number): Load {
  const loadFlags = ["--clients=16", "--conns=16", `--total=${total}`, `--user=${USER}`];
  return {
    binary: tools.load,
    args: ["login", `--endpoint=${endpoint}`, ...loadFlags],
    requests: total,
  };
}

const WATCH_SCENARIOS: readonly Scenario[] = [
  {
    group: "watch-latency",
    name: "Watch delivery, 100 watchers, 200 puts/s",
    isTls: false,
    load: watchLatency,
    minRateRatio: undefined,
    maxCpuRatio: undefined,
    maxP99Ratio: 1,
  },
  {
    group: "watch-fanout",
    name: "Watch events, 1,000 watchers of one key",
    isTls: false,
    load: watch,
    step: 100 * WATCHERS,
    minRateRatio: 1.2,
    maxCpuRatio: 0.4,
  },
  {
    group: "keep-alive",
    name: "Lease keep-alive, 100 clients",
    isTls: false,
    load: keepAlive,
    minRateRatio: 2.5,
    maxCpuRatio: undefined,
  },
];

export const SCENARIOS: readonly Scenario[] = [
  putScenario("Put, 100 clients", 100, 10, {}),
  putScenario("Put, 1 client", 1, 1, {
    warmUp: (tools, endpoint, total) => put(tools, endpoint, 100, 10, total),
    minRateRatio: 1,
    maxCpuRatio: undefined,
  }),
  {
    group: "requests",
    name: "Txn (compare and put), 100 clients",
    isTls: false,
    load: txn,
    minRateRatio: 2.5,
    maxCpuRatio: 0.4,
  },
  rangeScenario("Linearizable range, 100 clients", {}),
  putScenario("Put over TLS, 100 clients", 100, 10, {
    group: "tls",
    isTls: true,
    minRateRatio: 4,
  }),
  rangeScenario("Linearizable range over TLS, 100 clients", {
    group: "tls",
    isTls: true,
    minRateRatio: 5,
  }),
  putScenario("Put over mutual TLS with auth, 100 clients", 100, 10, {
    group: "auth",
    isTls: true,
    hasClientCert: true,
    hasUser: true,
    minRateRatio: 3,
  }),
  {
    group: "auth",
    name: "Repeated logins as one user, 16 clients",
    isTls: false,
    hasUser: true,
    load: login,
    step: 50,
    minRateRatio: 10,
    maxCpuRatio: undefined,
  },
  ...WATCH_SCENARIOS,
];

/** Creates `USER` with the root role and enables authentication. `clientFlags` must set --user. */
export async function enableAuth(
  { load }: Tools,
  endpoint: string,
  clientFlags: readonly string[],
): Promise<void> {
  await capture(load, ["enable-auth", `--endpoint=${endpoint}`, "--conns=1", ...clientFlags]);
}
