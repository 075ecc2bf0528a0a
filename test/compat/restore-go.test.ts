// Checks that our etcdutl handles etcd's backups and data directories with the same results.

import assert from "node:assert/strict";
import { spawnSync } from "node:child_process";
import { mkdtempSync, rmSync } from "node:fs";
import { join } from "node:path";
import { describe, it } from "node:test";
import { runEtcdutl } from "../../src/cmd/etcdutl/root.ts";
import { NodeClock } from "../../src/io/node-clock.ts";
import { NodeDisk } from "../../src/io/node-disk.ts";
import { MemoryConsole } from "../support/fake-etcdctl.ts";
import { temporaryDirectory } from "../support/temporary-directory.ts";
import { StockEtcd, stockPrograms } from "./stock-etcd.ts";

const programs = stockPrograms("3.7");
const root = temporaryDirectory("restore");

/** Runs our etcdutl in this process. */
async function ours(...args: string[]): Promise<string> {
  const console = new MemoryConsole();
  const deps = { console, disk: new NodeDisk(), clock: new NodeClock() };
  assert.equal(await runEtcdutl(args, deps), 0, console.errors);
  return console.output.toString();
}

function stock(...args: string[]): string {
  const result = spawnSync(programs.etcdutl, args, { encoding: "utf8" });
  assert.equal(result.status, 0, result.stderr);
  return result.stdout;
}

/** Fills a stock etcd and saves a snapshot. The first argument of `ctl` is etcdctl's stdin. */
async function makeBackup(): Promise<{ etcd: StockEtcd; backup: string }> {
  const etcd = await StockEtcd.create(programs, root);
  await etcd.start();
  for (let round = 0; round < 3; round++) {
    for (let key = 0; key < 10; key++)
      etcd.ctl(`v${round}`.repeat(1 + key * 200), "put", `k${key}`);
  }
  etcd.ctl(undefined, "del", "k3");
  etcd.ctl(undefined, "lease", "grant", "10000");
  etcd.ctl(undefined, "compaction", "9");
  etcd.ctl(undefined, "put", "last", "one");
  const backup = join(mkdtempSync(join(root, "backup-")), "snapshot.db");
  etcd.ctl(undefined, "snapshot", "save", backup);
  await etcd.stop();
  return { etcd, backup };
}

describe("a backup of etcd 3.7", () => {
  it("has the same status and checksums in our tools as in etcd's", async () => {
    const { backup } = await makeBackup();
    const status = await ours("snapshot", "status", backup, "-w", "json");
    assert.equal(status, stock("snapshot", "status", backup, "-w", "json"));
    const revision = JSON.parse(status).revision as number;
    const hashes: string[] = [];
    for (let rev = 9; rev <= revision; rev++) {
      hashes.push(await ours("hashkv", backup, "--rev", String(rev)));
    }
    for (let rev = 9; rev <= revision; rev++) {
      assert.equal(hashes[rev - 9], stock("hashkv", backup, "--rev", String(rev)));
    }
  });

  it("can be restored by our etcdutl for etcd, with or without a revision bump", async () => {
    const { etcd, backup } = await makeBackup();
    const before = (await ours("hashkv", backup)).split(",")[0];
    for (const bumpFlags of [[], ["--bump-revision", "1000", "--mark-compacted"]]) {
      rmSync(etcd.dataDir, { recursive: true });
      await ours(
        "snapshot",
        "restore",
        backup,
        `--data-dir=${etcd.dataDir}`,
        "--name=m",
        `--initial-cluster=m=${etcd.peerUrl}`,
        `--initial-advertise-peer-urls=${etcd.peerUrl}`,
        ...bumpFlags,
      );
      await etcd.start();
      assert.equal(etcd.ctl(undefined, "get", "last", "--print-value-only"), "one\n");
      const hash = JSON.parse(etcd.ctl(undefined, "endpoint", "hashkv", "-w", "json"))[0].HashKV;
      if (bumpFlags.length === 0) assert.equal(String(hash.hash), before);
      else assert.equal(hash.compact_revision, hash.hash_revision);
      etcd.ctl(undefined, "put", "after", "it");
      await etcd.stop();
    }
  });

  it("can be defragmented and migrated by our etcdutl, and etcd still starts", async () => {
    const { etcd } = await makeBackup();
    await ours("defrag", "--data-dir", etcd.dataDir);
    await etcd.start();
    assert.equal(etcd.ctl(undefined, "get", "last", "--print-value-only"), "one\n");
    await etcd.stop();
    await ours("migrate", "--data-dir", etcd.dataDir, "--target-version", "3.6");
    stock("migrate", "--data-dir", etcd.dataDir, "--target-version", "3.7");
  });
});
