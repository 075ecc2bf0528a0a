// Measures how a flood from unauthenticated clients affects the p99 latency of puts on established
// connections. A real attacker would run on another host, so the flood generator runs at the lowest
// CPU priority.

import { setTimeout as sleep } from "node:timers/promises";
import { startBackgroundProcess } from "../../test/support/background-process.ts";
import { type Bench, type Row, rowsFor, slowdownRow } from "../analysis/rows.ts";
import { capture, type Load, runLoad } from "../harness/loads.ts";
import { enableAuth, USER } from "../harness/scenarios.ts";
import { type Certificate, type ServerKind, startServer } from "../harness/servers.ts";

const PORT = 25290;
const KEYS = 10_000;
const SECONDS = 5;
const WARM_SECONDS = 4;
/** Lets the writers connect before the flood starts. */
const HEAD_START_MS = 500;

interface Flood {
  readonly name: string;
  /** True if authentication is enabled and the writers log in. */
  readonly hasUser: boolean;
  /**
   * Returns the arguments of a load generator that prints a line once it has started, and runs
   * until it reads a line from stdin.
   */
  load(endpoint: string, tlsFlags: readonly string[]): readonly string[];
}

const FLOODS: readonly Flood[] = [
  {
    name: "1,000 failed logins/s",
    hasUser: true,
    load: (endpoint, tlsFlags) => ["login-flood", endpoint, ...tlsFlags, "--rate=1000"],
  },
  {
    name: "1,000 TLS handshakes/s",
    hasUser: false,
    load: (endpoint, tlsFlags) => ["connect", endpoint, ...tlsFlags, "--rate=1000"],
  },
];

export async function measureFloods(bench: Bench, certificate: Certificate): Promise<Row[]> {
  const rows: Row[] = [];
  for (const flood of FLOODS) rows.push(...(await measureFlood(bench, flood, certificate)));
  return rows;
}

async function measureFlood(bench: Bench, flood: Flood, tls: Certificate): Promise<Row[]> {
  const idle = { stock: 0, quorate: 0 };
  const busy = { stock: 0, quorate: 0 };
  const tlsFlags = [`--cacert=${tls.certFile}`];
  for (const kind of ["stock", "quorate"] as const satisfies ServerKind[]) {
    process.stderr.write(`puts during ${flood.name}, ${kind} …\n`);
    const server = await startServer({ kind, binaries: bench.binaries, port: PORT, tls });
    const endpoint = `--endpoint=${server.endpoint}`;
    const userFlags = flood.hasUser ? [`--user=${USER}`] : [];
    const clientFlags = [...tlsFlags, ...userFlags];
    if (flood.hasUser) await enableAuth(bench.tools, server.endpoint, clientFlags);
    const puts = (seconds: number): Load => ({
      binary: bench.tools.load,
      args: [
        "put",
        endpoint,
        ...clientFlags,
        "--clients=10",
        "--conns=10",
        `--keys=${KEYS}`,
        `--seconds=${seconds}`,
      ],
      requests: 0,
    });
    await capture(bench.tools.load, puts(WARM_SECONDS * bench.scale).args);
    idle[kind] = (await runLoad(server, puts(SECONDS))).p99Ms;
    const measured = runLoad(server, puts(SECONDS));
    await sleep(HEAD_START_MS);
    const floodCommand = [bench.tools.load, ...flood.load(endpoint, tlsFlags)];
    const background = await startBackgroundProcess("nice", ["-n", "19", ...floodCommand]);
    busy[kind] = (await measured).p99Ms;
    process.stderr.write(`${await background.end()}`);
    await server.stop();
  }
  const workload = `Puts during ${flood.name}`;
  return [
    rowsFor(workload)("p99 latency", "ms", busy),
    slowdownRow(workload, idle, busy, /* max */ 3),
  ];
}
