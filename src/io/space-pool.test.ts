import assert from "node:assert/strict";
import { symlinkSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";
import { temporaryDirectory } from "../../test/support/temporary-directory.ts";
import { parseSpacePool, spacePoolOf } from "./space-pool.ts";

const MOUNTINFO = `\
2 1 254:0 / / rw,relatime shared:1 - ext4 /dev/vda rw
20 2 254:0 /srv/wal /bound rw,relatime - ext4 /dev/vda rw
21 2 254:16 / /a\\040-\\040b rw,relatime shared:2 master:1 - xfs /dev/vdb rw,attr2
30 2 0:41 /data /btrfs/data rw - btrfs /dev/vdc rw,subvolid=256,subvol=/data
31 2 0:41 /wal /btrfs/wal rw - btrfs /dev/vdc rw,subvolid=257,subvol=/wal
32 2 0:45 / /btrfs/other rw - btrfs /dev/vdd rw,subvolid=5,subvol=/
40 2 0:50 / /tank rw - zfs tank rw,xattr
41 40 0:51 / /tank/etcd/wal rw - zfs tank/etcd/wal rw,xattr
42 2 0:52 / /fast/wal rw - zfs fast/wal rw,xattr
50 2 0:60 / /merged rw - overlay overlay rw,lowerdir=/l,upperdir=/u,workdir=/w
51 2 0:61 / /remote rw - nfs4 host:/export rw,vers=4.2
52 2 0:62 / /fused rw - fuse.sshfs host: rw
`;

const poolOf = (mountId: number) =>
  parseSpacePool(`pos:\t0\nflags:\t0100000\nmnt_id:\t${mountId}\nino:\t2\n`, MOUNTINFO);

test("mounts have the same pool exactly if they share their free space", () => {
  const pools = [[2, 20], [21], [30, 31], [32], [40, 41], [42]].map(
    (ids) => new Set(ids.map(poolOf)),
  );
  assert.deepEqual(
    pools.map((names) => [...names]),
    [["254:0"], ["254:16"], ["0:41"], ["0:45"], ["zfs tank"], ["zfs fast"]],
  );
});

test("the pool of an overlay, a network file system, FUSE or an unlisted mount is unknown", () => {
  for (const mountId of [50, 51, 52, 3]) assert.equal(poolOf(mountId), undefined, `${mountId}`);
  assert.equal(parseSpacePool("pos:\t0\n", MOUNTINFO), undefined);
});

test("a symbolic link has its target's pool", { skip: process.platform !== "linux" }, (context) => {
  const link = join(temporaryDirectory("space-pool", context), "wal");
  assert.equal(spacePoolOf(link), undefined);
  symlinkSync("/dev/shm", link);
  assert.match(spacePoolOf(link)!, /^\d+:\d+$/);
  assert.equal(spacePoolOf(link), spacePoolOf("/dev/shm"));
});
