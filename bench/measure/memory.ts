// Measures resident memory after a restart with 1,000,000 keys and 64-byte values.

import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { type Bench, type Row, rowsFor } from "../analysis/rows.ts";
import { capture } from "../harness/loads.ts";
import { type ServerKind, startServer } from "../harness/servers.ts";

const KEYS = 1_000_000;
const PORT = 24990;

export async function measureMemory(bench: Bench): Promise<Row[]> {
  const resident = { stock: 0, quorate: 0 };
  for (const kind of ["stock", "quorate"] as const satisfies ServerKind[]) {
    process.stderr.write(`memory with ${KEYS} keys, ${kind} …\n`);
    const dataDir = mkdtempSync(join(tmpdir(), "quorate-bench-memory-"));
    const options = { kind, binaries: bench.binaries, port: PORT, dataDir };
    const first = await startServer(options);
    await capture(bench.tools.load, [
      "fill",
      `--endpoint=${first.endpoint}`,
      `--keys=${KEYS}`,
      "--val-size=64",
      "--clients=10",
      "--conns=10",
    ]);
    await first.stop();
    const second = await startServer(options);
    resident[kind] = second.memoryBytes().resident;
    await second.stop();
    rmSync(dataDir, { recursive: true, force: true });
  }
  const row = rowsFor("1M keys of 64 B");
  return [row("RSS", "MB", (kind) => resident[kind] / 1e6, { maxRatio: 1.3 })];
}
