// Compares Quorate's client with the npm package `etcd3`, which is the baseline here. Both use the
// same Quorate server. Its data directory is on tmpfs if available, because fsync latency would
// dominate sequential puts and hide the difference between the clients.

import { execFileSync } from "node:child_process";
import { existsSync, mkdirSync, mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { dirname, join } from "node:path";
import { fileURLToPath } from "node:url";
import { TYPESCRIPT_ARGS } from "../tools/paths.ts";
import { capture, median } from "./loads.ts";
import { type Bench, type Row, rowsFor } from "./rows.ts";
import { type ServerKind, startServer } from "./servers.ts";

const VERSION = "1.1.2";
const TMPFS = "/dev/shm";

interface Measurements {
  readonly rate: number;
  readonly cpuMicros: number;
}

const LOADS = [
  { name: "sequential puts", minRatio: 1.5 },
  { name: "sequential gets", minRatio: 2 },
  { name: "100 concurrent puts", minRatio: 2 },
  { name: "100 concurrent gets", minRatio: 2 },
  { name: "watch events", minRatio: 3 },
] as const;

export async function measureClient(bench: Bench): Promise<Row[]> {
  const folder = installEtcd3();
  const dataDir = mkdtempSync(join(existsSync(TMPFS) ? TMPFS : tmpdir(), "quorate-bench-client-"));
  const { binaries } = bench;
  const server = await startServer({ kind: "quorate", binaries, port: 26600, dataDir });
  const script = join(dirname(fileURLToPath(import.meta.url)), "client-load.ts");
  const results: Record<ServerKind, Measurements[][]> = { stock: [], quorate: [] };
  for (let round = 0; round < bench.rounds; round++) {
    for (const kind of ["stock", "quorate"] as const) {
      process.stderr.write(`${kind === "stock" ? "etcd3" : "our client"} …\n`);
      const args = [script, kind, server.endpoint, folder];
      results[kind].push(
        JSON.parse(
          await capture(process.execPath, [...TYPESCRIPT_ARGS, ...args]),
        ) as Measurements[],
      );
    }
  }
  await server.stop();
  rmSync(dataDir, { recursive: true });
  return LOADS.flatMap(({ name, minRatio }, at) => {
    const medianOf = (of: (measurements: Measurements) => number) => (kind: ServerKind) =>
      median(results[kind].map((measurements) => of(measurements[at]!)));
    const row = rowsFor(`Client library vs. etcd3, ${name}`);
    const rate = medianOf((measurements) => measurements.rate);
    const cpu = medianOf((measurements) => measurements.cpuMicros);
    return [
      row("throughput", "ops/s", rate, { minRatio }),
      row("CPU per request", "µs", cpu, { maxRatio: 0.4 }),
    ];
  });
}

/** Installs etcd3 in a temporary directory, so that it is not a dependency of the repository. */
function installEtcd3(): string {
  const folder = join(tmpdir(), `quorate-etcd3-${VERSION}`);
  if (!existsSync(join(folder, "node_modules", "etcd3"))) {
    mkdirSync(folder, { recursive: true });
    writeFileSync(join(folder, "package.json"), "{}");
    execFileSync("npm", ["install", `etcd3@${VERSION}`], { cwd: folder, stdio: "ignore" });
  }
  return folder;
}
