// Records a data directory whose backend has stale membership, as etcd 3.5.17 and older left it:
//
//   node --import ./tools/register.js test/integration/old-data/record-members.ts
//
// Stock etcd writes the directory while a second member is added as a learner, promoted and given
// another URL. The script then inserts a zombie member, like those that etcd 3.4 failed to delete.
// See src/server/snapshots/logged-members.ts.

import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { silentLogger } from "../../../src/base/log.ts";
import { NodeClock } from "../../../src/io/node-clock.ts";
import { NodeDisk } from "../../../src/io/node-disk.ts";
import { encodeMember } from "../../../src/state/members.ts";
import { Backend } from "../../../src/storage/backend.ts";
import { Bucket } from "../../../src/storage/schema.ts";
import { stockBinaries } from "../../../tools/stock.ts";
import { MemberProcess } from "../../support/member-process.ts";
import { packFolder } from "../../support/packed-folder.ts";
import { freePorts } from "../../support/ports.ts";
import { until } from "../../support/until.ts";

const ZOMBIE = 0xdeadn;

const { etcd } = stockBinaries("3.5.16");
const root = mkdtempSync(join(tmpdir(), "quorate-old-"));
const dataDir = join(root, "m1");
const [ports, others] = [await freePorts(), await freePorts()];
const urls = ["127.0.0.1", "localhost"].map((host) => `http://${host}:${others.peer}`);

const first = await MemberProcess.start(etcd!, dataDir, ports);
const { cluster } = first.client;
const added = await cluster.memberAdd({ peerURLs: urls.slice(0, 1), isLearner: true });
const { id } = added.member!;
const initial = `m1=http://127.0.0.1:${ports.peer},m2=${urls[0]}`;
const second = await MemberProcess.start(etcd!, join(root, "m2"), others, [
  "--name=m2",
  `--initial-cluster=${initial}`,
  "--initial-cluster-state=existing",
]);
await until(async () => {
  try {
    await cluster.memberPromote({ id });
    return true;
  } catch {
    return false;
  }
});
await cluster.memberUpdate({ id, peerURLs: urls });
await second.stop();
await first.stop();

const path = join(dataDir, "member/snap/db");
const backend = Backend.open({
  disk: new NodeDisk(),
  clock: new NodeClock(),
  log: silentLogger,
  path,
  batchIntervalMs: 1000,
  batchLimit: 1000,
  onFatal: (error) => {
    throw error;
  },
});
const zombie = { id: ZOMBIE, peerUrls: ["http://127.0.0.1:1"], name: "old", clientUrls: [] };
const key = new TextEncoder().encode(ZOMBIE.toString(16));
backend.put(Bucket.members, key, encodeMember({ ...zombie, isLearner: false }));
await new Promise<void>((resolve) => backend.close(resolve));

packFolder(dataDir, process.argv[2] ?? "test/integration/old-data/members-3.5.json.gz");
rmSync(root, { recursive: true });
