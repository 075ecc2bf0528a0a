// Records a data directory written by etcd 3.5:
//
//   node --import ./tools/register.js test/integration/old-data/record.ts
//
// The first run shuts down cleanly after several snapshots. The second is killed before its backend
// commits, so the WAL ends with entries that the next version must apply. These include the v2
// store entries that etcd 3.5 writes at every startup.

import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { bytes } from "../../../src/client/rpc/bytes.ts";
import type { Client } from "../../../src/client/rpc/client.ts";
import { stockBinaries } from "../../../tools/stock.ts";
import { MemberProcess } from "../../support/member-process.ts";
import { packFolder } from "../../support/packed-folder.ts";
import { freePorts } from "../../support/ports.ts";

const LEASE_SECONDS = 1_000_000_000;

async function put(client: Client, key: string, value: string, lease = 0n): Promise<void> {
  await client.kv.put({ key: bytes(key), value: bytes(value), lease });
}

const { etcd } = stockBinaries("3.5.16");
const root = mkdtempSync(join(tmpdir(), "quorate-old-"));
const dataDir = join(root, "data");
const ports = await freePorts();

const first = await MemberProcess.start(etcd!, dataDir, ports, ["--snapshot-count", "5"]);
for (let i = 1; i <= 12; i++) await put(first.client, "often", `${i}`);
await first.client.kv.compact({ revision: 8, physical: true });
await first.stop();

const rareCommits = ["--backend-batch-interval", "1h", "--backend-batch-limit", "100000"];
const second = await MemberProcess.start(etcd!, dataDir, ports, rareCommits);
await second.client.lease.leaseGrant({ id: 77n, ttl: LEASE_SECONDS });
await put(second.client, "leased", "yes", 77n);
await put(second.client, "gone", "soon");
await second.client.kv.deleteRange({ key: bytes("gone") });
await put(second.client, "often", "last");
await second.kill();

packFolder(dataDir, process.argv[2] ?? "test/integration/old-data/etcd-3.5.json.gz");
rmSync(root, { recursive: true });
