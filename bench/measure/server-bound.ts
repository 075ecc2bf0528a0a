// Measures put throughput with h2load. etcd's `benchmark` tool uses more CPU per put than Quorate
// does, so on a small host it limits the result. h2load is cheap enough that the server does.

import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { encodePutRequest } from "../../src/wire/generated/messages/rpc-kv.ts";
import { type Bench, type Row, rowsFor } from "../analysis/rows.ts";
import { alternateLoads, type Load } from "../harness/loads.ts";
import {
  KINDS,
  type Server,
  type ServerKind,
  startServer,
  withBothServers,
} from "../harness/servers.ts";

const PORT: Record<ServerKind, number> = { stock: 24790, quorate: 24890 };
const WARM_UP_SECONDS = 4;
const WORKLOAD = "Put from h2load, 10 connections with 10 streams";

export async function measureServerBound(bench: Bench): Promise<Row[]> {
  process.stderr.write(`${WORKLOAD} …\n`);
  const directory = mkdtempSync(join(tmpdir(), "quorate-bench-h2load-"));
  const bodyFile = join(directory, "put");
  writeFileSync(bodyFile, putBody());
  const start = (kind: ServerKind) =>
    startServer({ kind, binaries: bench.binaries, port: PORT[kind] });
  try {
    const medianOf = await withBothServers(start, async (servers) => {
      const sent = { stock: 0, quorate: 0 };
      const targetOf = (kind: ServerKind) => ({
        server: servers[kind],
        load: (requests: number): Load => {
          sent[kind] += requests;
          return h2load(servers[kind], bodyFile, requests);
        },
      });
      const medians = await alternateLoads(bench, targetOf, WARM_UP_SECONDS);
      for (const kind of KINDS) await expectPuts(servers[kind], sent[kind]);
      return medians;
    });
    const row = rowsFor(WORKLOAD);
    return [
      row("throughput", "ops/s", medianOf("requestsPerSecond"), { minRatio: 4 }),
      row("CPU per request", "µs", medianOf("cpuMicros")),
    ];
  } finally {
    rmSync(directory, { recursive: true });
  }
}

/** Returns a PutRequest with gRPC's prefix, which is a zero byte and the length. */
function putBody(): Uint8Array {
  const message = encodePutRequest({ key: Buffer.from("abcdefgh"), value: Buffer.alloc(256, "x") });
  const prefix = Buffer.alloc(5);
  prefix.writeUInt32BE(message.length, 1);
  return Buffer.concat([prefix, message]);
}

function h2load({ endpoint }: Server, bodyFile: string, requests: number): Load {
  const args = [
    `--requests=${requests}`,
    "--clients=10",
    "--max-concurrent-streams=10",
    `--data=${bodyFile}`,
    "--header=content-type: application/grpc",
    "--header=te: trailers",
    `http://${endpoint}/etcdserverpb.KV/Put`,
  ];
  return { binary: "h2load", args, requests };
}

/** h2load ignores the gRPC status, so only the revision shows that the puts have succeeded. */
async function expectPuts({ endpoint, kind }: Server, count: number): Promise<void> {
  const url = `http://${endpoint}/v3/maintenance/status`;
  const response = await fetch(url, { method: "POST", body: "{}" });
  const { header } = (await response.json()) as { header: { revision: string } };
  const applied = Number(header.revision) - 1;
  if (applied !== count) throw new Error(`${kind} applied ${applied} of ${count} puts`);
}
