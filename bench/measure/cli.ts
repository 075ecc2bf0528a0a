// Measures the run time of etcdctl commands, which matters to scripts that call it in a loop. The
// baseline is an empty Node.js program (`node -e 0`), not etcd.

import { spawnSync } from "node:child_process";
import { type Bench, type Row, rowsFor } from "../analysis/rows.ts";
import { median } from "../harness/loads.ts";
import { type ServerKind, startServer } from "../harness/servers.ts";

const RUNS = 40;

export async function measureCli(bench: Bench): Promise<Row[]> {
  const server = await startServer({ kind: "quorate", binaries: bench.binaries, port: 26500 });
  const etcdctl = bench.binaries.quorateEtcd.replace(/etcd$/, "etcdctl");
  const endpoint = `--endpoints=${server.endpoint}`;
  const commands = [["version"], [endpoint, "put", "a", "1"], [endpoint, "get", "a"]];
  const rows = commands.map((command) => {
    const times: Record<ServerKind, number[]> = { stock: [], quorate: [] };
    run(etcdctl, command);
    for (let n = 0; n < RUNS; n++) {
      times.stock.push(run(process.execPath, ["-e", "0"]));
      times.quorate.push(run(etcdctl, command));
    }
    const args = command.filter((word) => word !== endpoint).join(" ");
    return rowsFor(`etcdctl ${args} vs. node -e 0`)("run time", "ms", (kind) =>
      median(times[kind]),
    );
  });
  await server.stop();
  return rows;
}

function run(binary: string, args: readonly string[]): number {
  const startMs = performance.now();
  const { status, stderr } = spawnSync(binary, args);
  if (status !== 0) throw new Error(`${binary} ${args.join(" ")} failed: ${stderr}`);
  return performance.now() - startMs;
}
