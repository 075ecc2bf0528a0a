// Gives a data directory a random past with real processes: years under some version of etcd, a
// migration, restores, recoveries, changing users, denied requests and continuous backup.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { existsSync, mkdirSync, rmSync, writeFileSync } from "node:fs";
import { bytes } from "../../../src/client/rpc/bytes.ts";
import { Client } from "../../../src/client/rpc/client.ts";
import { NodeDisk } from "../../../src/io/node-disk.ts";
import { listSegments, type SegmentName } from "../../../src/storage/wal/segment.ts";
import { CompareTarget } from "../../../src/wire/generated/enums/rpc-txn.ts";
import type { SimRandom } from "../../simulation/sim-random.ts";
import { ROOT_LOGIN } from "../large-fixture.ts";
import { MemberProcess, OUR_ETCD } from "../member-process.ts";
import { freePorts } from "../ports.ts";
import { programPath } from "../programs.ts";
import { atIntervals, until } from "../until.ts";
import { type Image, readImage } from "./images.ts";
import { FAST_FLAGS } from "./writer.ts";

export interface Past {
  readonly steps: readonly string[];
  /** The files after each clean shutdown. The last ones are the present. */
  readonly images: readonly Image[];
  /** The first image of the present history. */
  readonly firstOwn: number;
  /** What a restore of an earlier image creates. */
  readonly restored: Image;
}

/** `etcd` is the first server. The others are the same, or Quorate. */
export async function createPast(root: string, etcd: string, random: SimRandom): Promise<Past> {
  const [dataDir, backupDir] = [`${root}/data`, `${root}/backups`];
  mkdirSync(backupDir, { recursive: true });
  const ports = await freePorts();
  const images: Image[] = [];
  const steps: string[] = [];
  const etcdutl = (...args: string[]) =>
    execFileSync(programPath("etcdutl"), [...args, `--data-dir=${dataDir}`], { stdio: "pipe" });
  function restore(): string {
    const url = `http://127.0.0.1:${ports.peer}`;
    const flags = [
      `--initial-cluster-token=${random.pick(["etcd-cluster", "etcd-cluster", "new"])}`,
      ...random.pick([[], ["--bump-revision=1000000000", "--mark-compacted"]]),
    ];
    writeFileSync(`${root}/snapshot`, random.pick(images).get("snap/db")!);
    rmSync(dataDir, { recursive: true });
    etcdutl(
      "snapshot",
      "restore",
      `${root}/snapshot`,
      "--skip-hash-check",
      "--name=m1",
      `--initial-cluster=m1=${url}`,
      `--initial-advertise-peer-urls=${url}`,
      ...flags,
    );
    return `restore ${flags.join(" ")}`;
  }
  const [migration, authRound, agedRound] = [1 + random.below(3), random.below(4), random.below(8)];
  const backupFlags = random.pick([[], [`--backup-dir=${backupDir}`, "--backup-continuous"]]);
  const snapshotCount = agedRound < 3 ? 20 : random.pick([20, 20, 10_000]);
  let firstOwn = 0;
  for (let round = 0; round < 3; round++) {
    const event =
      round === 0 ? "none" : random.pick(["none", "none", "none", "restore", "restore", "recover"]);
    if (event !== "none") firstOwn = round;
    if (event === "restore") steps.push(restore());
    if (event === "recover") {
      writeFileSync(`${dataDir}/member/snap/db`, Buffer.alloc(8192), { flag: "r+" });
      etcdutl("recover", "--yes");
      steps.push(event);
    }
    const program = round < migration ? etcd : OUR_ETCD;
    const flags = [
      ...FAST_FLAGS,
      `--snapshot-count=${snapshotCount}`,
      ...(program === OUR_ETCD ? ["--auth-legacy-access=deny", ...backupFlags] : []),
    ];
    steps.push(`${program}${round === agedRound ? ", purged" : ""}`);
    const member = await MemberProcess.start(program, dataDir, ports, flags);
    const segments = () => listSegments(new NodeDisk(), `${dataDir}/member/wal`);
    const isArchiving = flags.includes("--backup-continuous");
    const purged = round === agedRound ? segments() : [];
    try {
      // A put with an unknown lease fills the WAL, but not the database.
      const filler = { key: bytes("filler"), value: Buffer.alloc(1_000_000, 1), lease: 1n };
      await work(member, random, { round, hasAuth: round >= authRound }, async ({ kv }) => {
        while (segments().length === purged.length) await assert.rejects(kv.put(filler));
        // A segment can be purged only after a later snapshot. Continuous backup delays snapshots
        // until their entries are archived, which can take longer than the rest of this round.
        if (purged.length === 0 || !isArchiving) return;
        await until(async () => {
          await assert.rejects(kv.put({ ...filler, value: bytes("") }));
          return hasSnapshotIn(segments().at(-1)!, member.log);
        }, atIntervals);
      });
      if (isArchiving) await until(() => existsSync(`${dataDir}/member/quorate-last-backup`));
    } finally {
      await member.stop();
    }
    for (const { name } of purged) rmSync(`${dataDir}/member/wal/${name}`, { force: true });
    images.push(readImage(new NodeDisk(), dataDir));
  }
  restore();
  return { steps, images, firstOwn, restored: readImage(new NodeDisk(), dataDir) };
}

/** True if Quorate has logged a snapshot at or after the first entry of the WAL segment. */
function hasSnapshotIn({ firstIndex }: SegmentName, log: string): boolean {
  const saved = [...log.matchAll(/"saved snapshot to disk","snapshot-index":(\d+)/g)];
  return saved.some(([, index]) => Number(index) >= firstIndex);
}

async function work(
  { client: anonymous, endpoint }: MemberProcess,
  random: SimRandom,
  { round, hasAuth }: { round: number; hasAuth: boolean },
  age: (client: Client) => Promise<void>,
): Promise<void> {
  // An earlier round may have made the same change, and versions differ in what they permit.
  const ignore = (): void => {};
  if (hasAuth) {
    await anonymous.auth.userAdd({ name: "root", password: ROOT_LOGIN.password }).catch(ignore);
    await anonymous.auth.userGrantRole({ user: "root", role: "root" }).catch(ignore);
    await anonymous.auth.authEnable().catch(ignore);
  }
  const client = new Client({ endpoints: [endpoint], ...(hasAuth ? ROOT_LOGIN : {}) });
  const name = `user${round}`;
  const user = new Client({ endpoints: [endpoint], username: name, password: name });
  const { kv, lease, auth } = client;
  try {
    await age(client);
    // This many leases need a page of their own.
    const leases: bigint[] = [];
    for (let count = random.pick([2, 40]); count > 0; count--)
      leases.push((await lease.leaseGrant({ ttl: 36_000 })).id);
    if (hasAuth) {
      await auth.userDelete({ name: `user${round - 1}` }).catch(ignore);
      await auth.roleAdd({ name });
      await auth.roleGrantPermission({ name, perm: { key: bytes(name), permType: 2 } });
      await auth.userAdd({ name, password: name });
      await auth.userGrantRole({ user: name, role: name });
      // Only older versions permit this, because the lease also has a key outside the role.
      await kv.put({ key: bytes("owned"), lease: leases[0]! });
      await user.kv
        .txn({ success: [{ requestPut: { key: bytes(name), lease: leases[0]! } }] })
        .catch(ignore);
    }
    for (let count = 40 + random.below(80); count > 0; count--) {
      const key = bytes(`/${random.pick(["shared", round])}/${random.below(60)}`);
      const requestPut = {
        key,
        value: bytes("".padEnd(400, `<${random.below(1e9)}>`)),
        lease: random.oneIn(6) ? random.pick(leases) : 0n,
      };
      const { kvs, header } = await kv.range({ key });
      const compare = [{ key, target: CompareTarget.MOD, modRevision: kvs[0]?.modRevision ?? 0 }];
      if (random.oneIn(10)) await kv.deleteRange({ key });
      else if (random.oneIn(2)) await kv.put(requestPut);
      else await kv.txn({ compare, success: [{ requestPut }] });
      if (random.oneIn(100))
        await kv.compact({ revision: header!.revision, physical: true }).catch(ignore);
    }
    await lease.leaseRevoke({ id: leases[1]! });
    for (const intruder of hasAuth ? [anonymous, user] : []) {
      await assert.rejects(intruder.auth.authDisable());
      await assert.rejects(intruder.auth.userAdd({ name: "root", password: "intruder" }));
      await assert.rejects(intruder.auth.userGrantRole({ user: name, role: "root" }));
      await assert.rejects(intruder.kv.put({ key: bytes("denied") }));
    }
    // Every history has this write, as with Patroni's unchanging keys.
    for (const _ of [1, 2]) await kv.put({ key: bytes("heartbeat"), value: bytes("same") });
  } finally {
    client.close();
    user.close();
  }
}
