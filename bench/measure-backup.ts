// Measures what continuous backup costs a member under a full put load. The destination is a
// directory on the same disk as the WAL, and the CPU time includes the worker thread.

import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { generateIdentity, identityToRecipient } from "age-encryption";
import { listBackups } from "../test/support/backup-directory.ts";
import { atIntervals, until } from "../test/support/until.ts";
import { median, type Result, runLoad } from "./loads.ts";
import { type Bench, type Row, rowsFor } from "./rows.ts";
import { put } from "./scenarios.ts";
import { startServer } from "./servers.ts";

const PORT = 25310;
/** Few keys, because a new cluster takes a full backup whenever its key count has doubled. */
const KEYS = 1000;
const WARM_UP_REQUESTS = 100_000;
const REQUESTS = 300_000;
const MAX_LOSS_PERCENT = 10;

export async function measureBackup(bench: Bench): Promise<Row[]> {
  const recipient = await identityToRecipient(await generateIdentity());
  const variants = new Map([
    ["Put with continuous backup", ["--backup-continuous"]],
    [
      "Put with encrypted continuous backup",
      ["--backup-continuous", `--backup-age-recipients=${recipient}`],
    ],
  ]);
  const rounds: { baseline: Result; results: Map<string, Result> }[] = [];
  for (let round = 0; round < bench.rounds; round++) {
    const baseline = await measurePuts(bench, []);
    const results = new Map<string, Result>();
    for (const [name, flags] of variants) results.set(name, await measurePuts(bench, flags));
    rounds.push({ baseline, results });
  }
  return [...variants.keys()].flatMap((name) => {
    const ratio = (metric: keyof Result): number =>
      median(rounds.map(({ baseline, results }) => results.get(name)![metric] / baseline[metric]));
    const percent = (fraction: number) => ({ stock: Number.NaN, quorate: 100 * fraction });
    const row = rowsFor(name);
    const loss = percent(1 - ratio("requestsPerSecond"));
    return [
      row("throughput lost", "%", loss, { max: MAX_LOSS_PERCENT }),
      row("extra CPU per request", "%", percent(ratio("cpuMicros") - 1)),
    ];
  });
}

/** The baseline also takes full backups, so that only the cost of continuous backup is measured. */
async function measurePuts({ binaries, tools }: Bench, flags: readonly string[]): Promise<Result> {
  const directory = mkdtempSync(join(tmpdir(), "quorate-bench-backup-"));
  const allFlags = [`--backup-dir=${directory}`, ...flags];
  const server = await startServer({ kind: "quorate", binaries, port: PORT, flags: allFlags });
  const load = (total: number): Promise<Result> => {
    const puts = put(tools, server.endpoint, /* clients */ 1000, /* conns */ 100, total);
    return runLoad(server, { ...puts, args: [...puts.args, `--key-space-size=${KEYS}`] });
  };
  try {
    await load(WARM_UP_REQUESTS);
    // A new cluster takes another full backup once it has keys. Keep that out of the measurement.
    await until(() => listBackups(directory).some(({ keyCount }) => keyCount > 0), atIntervals);
    const result = await load(REQUESTS);
    const { requestsPerSecond, cpuMicros } = result;
    const summary = `${Math.round(requestsPerSecond)} puts/s, ${cpuMicros.toFixed(1)} µs each`;
    process.stderr.write(`${flags.join(" ").slice(0, 45) || "full backups only"}: ${summary}\n`);
    return result;
  } finally {
    await server.stop();
    rmSync(directory, { recursive: true });
  }
}
