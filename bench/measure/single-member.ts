// Measures the throughput and latency of one member, in the scenarios of harness/scenarios.ts.

import { type Bench, type Row, rowsFor } from "../analysis/rows.ts";
import { alternateLoads, warmUp } from "../harness/loads.ts";
import { enableAuth, SCENARIOS, type Scenario, type Tools, USER } from "../harness/scenarios.ts";
import {
  type Certificate,
  KINDS,
  type ServerKind,
  startServer,
  withBothServers,
} from "../harness/servers.ts";

const PORT: Record<ServerKind, number> = { stock: 24790, quorate: 24890 };
/** V8 needs more than 30,000 requests to finish optimizing. */
const WARM_UP_SECONDS = 4;

export async function measureScenarios(
  bench: Bench,
  group: string,
  certificate: Certificate,
): Promise<Row[]> {
  const rows: Row[] = [];
  for (const scenario of SCENARIOS.filter((scenario) => scenario.group === group)) {
    rows.push(...(await compare(bench, scenario, certificate)));
  }
  return rows;
}

async function compare(bench: Bench, scenario: Scenario, certificate: Certificate): Promise<Row[]> {
  process.stderr.write(`${scenario.name} …\n`);
  const { certFile, keyFile } = certificate;
  const hasClientCert = scenario.hasClientCert === true;
  const withTls = scenario.isTls ? { tls: certificate } : {};
  const tlsFlags = scenario.isTls ? ["--cacert", certFile] : [];
  if (hasClientCert) tlsFlags.push("--cert", certFile, "--key", keyFile);
  const flags = hasClientCert ? ["--client-cert-auth", "--trusted-ca-file", certFile] : [];
  const userFlags = scenario.hasUser === true ? [`--user=${USER}`] : [];
  const tools: Tools = { ...bench.tools, clientFlags: [...tlsFlags, ...userFlags] };
  const start = (kind: ServerKind) =>
    startServer({ kind, binaries: bench.binaries, port: PORT[kind], flags, ...withTls });
  const samplesOf = await withBothServers(start, async (servers) => {
    const targetOf = (kind: ServerKind, load = scenario.load) => {
      const server = servers[kind];
      const endpoint = scenario.isTls ? `https://${server.endpoint}` : server.endpoint;
      return { server, load: (total: number) => load(tools, endpoint, total), step: scenario.step };
    };
    for (const kind of KINDS) {
      if (scenario.hasUser) await enableAuth(tools, servers[kind].endpoint, tools.clientFlags);
      if (scenario.warmUp)
        await warmUp(targetOf(kind, scenario.warmUp), WARM_UP_SECONDS * bench.scale);
    }
    return alternateLoads(bench, targetOf, scenario.warmUp ? 1 : WARM_UP_SECONDS);
  });
  const { minRateRatio, maxCpuRatio, maxP99Ratio } = scenario;
  const row = rowsFor(scenario.name);
  const rows: Row[] = [];
  if (maxP99Ratio === undefined) {
    rows.push(
      row("throughput", "ops/s", samplesOf("requestsPerSecond"), { minRatio: minRateRatio }),
    );
  }
  if (maxCpuRatio !== undefined) {
    rows.push(row("CPU per request", "µs", samplesOf("cpuMicros"), { maxRatio: maxCpuRatio }));
  }
  rows.push(row("p99 latency", "ms", samplesOf("p99Ms"), { maxRatio: maxP99Ratio }));
  return rows;
}
