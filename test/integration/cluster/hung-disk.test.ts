// Freezes the file system that holds one member's data and log, with real processes. It needs root,
// a loop device and fsfreeze. The decisions are tested in test/simulation/disk-hang.test.ts.
//
// @nightly because it has to wait for real hangs.

import assert from "node:assert/strict";
import { execFileSync, spawnSync } from "node:child_process";
import { mkdirSync, mkdtempSync, readFileSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";
import { bytes } from "../../../src/client/rpc/bytes.ts";
import { OUR_ETCD } from "../../support/member-process.ts";
import { RawClient } from "../../support/net/raw-client.ts";
import { type ClusterMember, ProcessCluster } from "../../support/process-cluster.ts";
import { programPath } from "../../support/programs.ts";
import { temporaryDirectory } from "../../support/temporary-directory.ts";
import { atIntervals, until, within } from "../../support/until.ts";

/** Generous, because members wait for up to 20 s if the host's own disk has been hanging. */
const REACTION_MS = 40_000;
const RESPONSE_MS = 10_000;

const root = temporaryDirectory("hung-disk");

/** Mounts a new file system. Returns false if this host does not allow that. */
function mountImage(mountPoint: string): boolean {
  const image = `${mountPoint}.image`;
  mkdirSync(mountPoint);
  const script = 'truncate -s 600M "$0" && mkfs.ext4 -q "$0" && mount -o loop "$0" "$1"';
  return spawnSync("sh", ["-c", script, image, mountPoint]).status === 0;
}

function get({ endpoint }: ClusterMember, path: string): Promise<Response> {
  return fetch(`http://${endpoint}${path}`, { signal: AbortSignal.timeout(RESPONSE_MS) });
}

async function isLeader(member: ClusterMember): Promise<boolean> {
  return /^etcd_server_is_leader 1$/m.test(await (await get(member, "/metrics")).text());
}

function etcdctl(endpoints: readonly string[], ...words: readonly string[]): string {
  const args = [`--endpoints=${endpoints}`, ...words];
  return spawnSync(programPath("etcdctl"), args, { encoding: "utf8" }).stdout;
}

for (const role of ["follower", "leader"]) {
  test(`a ${role} on a frozen file system sheds its clients and keeps reporting`, async (t) => {
    const directory = mkdtempSync(join(root, role));
    const programs = [OUR_ETCD, OUR_ETCD, OUR_ETCD];
    const options = { hasDefaultTimeouts: true, peerLinks: "direct" } as const;
    const cluster = await ProcessCluster.create(directory, programs, options);
    const [victim, healthy] = cluster.members as [ClusterMember, ClusterMember];
    const volume = victim.config.dataDir;
    if (!mountImage(volume)) return t.skip("cannot mount a loop device");
    const writer = healthy.connect();
    t.after(async () => {
      writer.close();
      spawnSync("fsfreeze", ["--unfreeze", volume]);
      await cluster.close();
      execFileSync("umount", [volume]);
    });
    const logPath = join(volume, "etcd.log");
    for (const member of cluster.members) {
      member.start(member === victim ? [`--log-outputs=${logPath}`] : []);
    }
    await cluster.untilHealthy();
    const leader = role === "leader" ? victim : healthy;
    etcdctl(cluster.endpoints, "move-leader", leader.config.id.toString(16));
    assert.ok(await isLeader(leader));
    const connection = new RawClient(victim.endpoint).handshake();

    execFileSync("fsfreeze", ["--freeze", volume]);
    await writer.kv.put({ key: bytes("key"), value: bytes("value") });
    await within(connection.closed(), "the member to close the connection", REACTION_MS);
    const rejected = new RawClient(victim.endpoint).handshake();
    await within(rejected.closed(), "the member to reject a connection", RESPONSE_MS);
    assert.deepEqual(rejected.frames, []);
    assert.equal((await get(victim, "/readyz")).status, 503);
    assert.equal((await get(victim, "/livez")).status, 200);
    assert.match(etcdctl([victim.endpoint], "status"), /m1's disk is hung/);
    await until(async () => !(await isLeader(victim)), { ...atIntervals, waitMs: REACTION_MS });

    execFileSync("fsfreeze", ["--unfreeze", volume]);
    await victim.untilHealthy(REACTION_MS);
    assert.match(readFileSync(logPath, "utf8"), /disk is hung.*shedding clients/s);
  });
}
