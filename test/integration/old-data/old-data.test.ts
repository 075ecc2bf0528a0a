// Tests startup on data directories written by older etcd versions. See record.ts.

import assert from "node:assert/strict";
import { spawnSync } from "node:child_process";
import { join } from "node:path";
import { test } from "node:test";
import { bytes } from "../../../src/client/rpc/bytes.ts";
import { Client } from "../../../src/client/rpc/client.ts";
import { startEtcd } from "../../../src/embed/start-etcd.ts";
import { unpackFolder } from "../../support/packed-folder.ts";
import { programPath } from "../../support/programs.ts";
import { findRoot } from "../../support/repository.ts";
import { temporaryDirectory } from "../../support/temporary-directory.ts";

const LAST_REVISION = 17;

test("a member starts on the data directory of a killed etcd 3.5", async (t) => {
  const dataDir = temporaryDirectory("old", t);
  unpackFolder(join(findRoot(), "test/integration/old-data/etcd-3.5.json.gz"), join(dataDir, "m1"));
  const read = async (client: Client, key: string, revision = 0): Promise<string[]> => {
    const { kvs } = await client.kv.range({ key: bytes(key), revision });
    return kvs.map(({ value, version }) => `${Buffer.from(value)}, version ${version}`);
  };

  for (const start of [1, 2]) {
    await using etcd = await startEtcd({ dataDir });
    const client = new Client({ endpoints: [...etcd.endpoints] });
    t.after(() => client.close());
    assert.deepEqual(await read(client, "often"), ["last, version 13"]);
    assert.deepEqual(await read(client, "often", 9), ["8, version 8"]);
    assert.deepEqual(await read(client, "gone"), []);
    assert.deepEqual(await read(client, "gone", 15), ["soon, version 1"]);
    await assert.rejects(read(client, "often", 7), { code: /* OutOfRange: compacted */ 11 });
    const lease = await client.lease.leaseTimeToLive({ id: 77n, keys: true });
    assert.deepEqual(
      lease.keys.map((key) => `${Buffer.from(key)}`),
      ["leased"],
    );
    assert.ok(lease.ttl > 0);
    const { header } = await client.kv.put({ key: bytes(`new ${start}`), value: bytes("1") });
    assert.equal(header!.revision, LAST_REVISION + start);
    // The data stays at version 3.5, which has no storage version.
    assert.equal((await client.maintenance.status()).storageVersion, "");
    // The gateway keeps the errors of 3.5, too.
    const response = await fetch(new URL("/v3/kv/put", etcd.endpoints[0]), { method: "POST" });
    assert.match(await response.text(), /^\{"error":"etcdserver: key is not provided"/);
  }
});

// Recorded from etcd 3.4.23 with --enable-v2 --snapshot-count=10. The .snap file has the v2 keys
// /service/pg/config, /gone/a, /gone/b and /old. The log after it adds /service/pg/leader, and
// deletes /gone (recursively) and /old.
test("v2 keys prevent startup and fail doctor, unless the operator discards them", async (t) => {
  const parent = temporaryDirectory("old", t);
  const dataDir = join(parent, "m1");
  unpackFolder(join(findRoot(), "test/integration/old-data/etcd-3.4-v2.json.gz"), dataDir);
  const problem = /2 v2 keys would be lost \("\/service\/pg\/config", "\/service\/pg\/leader"\)/;

  const doctor = spawnSync(programPath("etcdutl"), ["doctor", dataDir], { encoding: "utf8" });
  assert.equal(doctor.status, 1);
  assert.match(doctor.stdout, problem);
  assert.doesNotMatch(doctor.stdout, /snapshot restore|member remove/);
  // A rejected startup must not make the next one skip the check.
  for (const _ of [1, 2]) await assert.rejects(startEtcd({ dataDir: parent }), problem);

  for (const flags of [["--v2-deprecation=write-only-skip-check"], []]) {
    await using etcd = await startEtcd({ dataDir: parent, flags });
    const client = new Client({ endpoints: [...etcd.endpoints] });
    t.after(() => client.close());
    const { kvs } = await client.kv.range({ key: bytes("v3") });
    assert.equal(`${Buffer.from(kvs[0]!.value)}`, "kept");
  }
});
