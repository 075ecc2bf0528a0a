// Measures put latency during a compaction of 1,000,000 revisions, relative to the same server when
// idle. The result is the median of the p99 latencies of five-second intervals.

import { type Bench, type Row, rowsFor, slowdownRow } from "../analysis/rows.ts";
import { capture, median, runLoad } from "../harness/loads.ts";
import { type ServerKind, startServer } from "../harness/servers.ts";

const PORT = 25090;
const KEYS = 100_000;
const WRITES_PER_KEY = 10;
const SECONDS = 5;
const IDLE_INTERVALS = 3;

export async function measureCompaction(bench: Bench): Promise<Row[]> {
  const idle = { stock: 0, quorate: 0 };
  const busy = { stock: 0, quorate: 0 };
  for (const kind of ["stock", "quorate"] as const satisfies ServerKind[]) {
    process.stderr.write(`compaction of ${KEYS * WRITES_PER_KEY} revisions, ${kind} …\n`);
    const server = await startServer({ kind, binaries: bench.binaries, port: PORT });
    const target = `--endpoint=${server.endpoint}`;
    await capture(bench.tools.load, [
      "fill",
      target,
      `--keys=${KEYS}`,
      `--rounds=${WRITES_PER_KEY}`,
    ]);
    const puts = {
      binary: bench.tools.load,
      args: ["put", target, "--clients=10", "--conns=10", `--keys=${KEYS}`, `--seconds=${SECONDS}`],
      requests: 0,
    };
    const p99Ms = async (): Promise<number> => (await runLoad(server, puts)).p99Ms;
    await p99Ms(); // Warm up.
    const idleP99s: number[] = [];
    while (idleP99s.length < IDLE_INTERVALS) idleP99s.push(await p99Ms());
    idle[kind] = median(idleP99s);
    let isOver = false;
    const compacted = fetch(`http://${server.endpoint}/v3/kv/compaction`, {
      method: "POST",
      body: JSON.stringify({ revision: await currentRevision(server.endpoint), physical: true }),
    }).finally(() => {
      isOver = true;
    });
    const busyP99s: number[] = [];
    while (!isOver) busyP99s.push(await p99Ms());
    // Drop the last interval, because the compaction finished partway through it.
    if (busyP99s.length > 1) busyP99s.pop();
    busy[kind] = median(busyP99s);
    if (!(await compacted).ok) throw new Error("the compaction failed");
    await server.stop();
  }
  const workload = "Puts during compaction of 1M revisions";
  return [
    rowsFor(workload)("p99 latency", "ms", busy),
    slowdownRow(workload, idle, busy, /* max */ 2),
  ];
}

async function currentRevision(endpoint: string): Promise<string> {
  const response = await fetch(`http://${endpoint}/v3/maintenance/status`, {
    method: "POST",
    body: "{}",
  });
  const status = (await response.json()) as { header: { revision: string } };
  return status.header.revision;
}
