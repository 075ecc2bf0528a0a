// Tests the npm package on a host for which the CRC addon has no binary.

import assert from "node:assert/strict";
import { cpSync, existsSync, mkdirSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";
import { ROOT } from "../../../tools/paths.ts";
import { MemberProcess, OUR_ETCD } from "../../support/member-process.ts";
import { freePorts } from "../../support/ports.ts";
import { temporaryDirectory } from "../../support/temporary-directory.ts";

const root = temporaryDirectory("without-crcs");

test("a member without the addon reads the same files, and its workers do not search for it", async (t) => {
  const copy = join(root, "package");
  for (const path of ["bin", "dist/programs", "node_modules/koffi", "node_modules/@koromix"])
    cpSync(join(ROOT, path), join(copy, path), { recursive: true });
  const planted = join(root, "work/node_modules/@node-rs/crc32");
  const marker = join(root, "loaded");
  mkdirSync(planted, { recursive: true });
  writeFileSync(join(planted, "index.js"), `require("fs").writeFileSync("${marker}", "");`);
  process.chdir(join(root, "work"));
  t.after(() => process.chdir(ROOT));

  const ports = await freePorts();
  const hashes: number[] = [];
  for (const program of [OUR_ETCD, join(copy, "bin/etcd")]) {
    const member = await MemberProcess.start(program, join(root, "data"), ports);
    t.after(() => member.stop());
    // Enough for a worker thread.
    for (let n = 0; n < 20 && program === OUR_ETCD; n++)
      await member.client.kv.put({ key: Buffer.from(`${n}`), value: Buffer.alloc(1e6, n) });
    hashes.push((await member.client.maintenance.hashKV()).hash);
    await member.stop();
  }
  assert.equal(hashes[1], hashes[0]);
  assert.equal(existsSync(marker), false);
});
