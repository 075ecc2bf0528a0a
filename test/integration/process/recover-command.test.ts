// What `etcdutl recover` tells an operator, for a member without authentication.

import assert from "node:assert/strict";
import { existsSync, readFileSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";
import { bytes } from "../../../src/client/rpc/bytes.ts";
import { runEtcdutl } from "../../../src/cmd/etcdutl/root.ts";
import { NodeClock } from "../../../src/io/node-clock.ts";
import { NodeDisk } from "../../../src/io/node-disk.ts";
import { Records } from "../../../src/storage/local-record-table.ts";
import { readImage, writeImage } from "../../support/damage/images.ts";
import { FAST_FLAGS } from "../../support/damage/writer.ts";
import { MemoryConsole } from "../../support/fake-etcdctl.ts";
import { MemberProcess, OUR_ETCD } from "../../support/member-process.ts";
import { freePorts } from "../../support/ports.ts";
import { temporaryDirectory } from "../../support/temporary-directory.ts";
import { until } from "../../support/until.ts";

const root = temporaryDirectory("recover-command");
const dataDir = join(root, "data");
const disk = new NodeDisk();
const ports = await freePorts();
const writer = await MemberProcess.start(OUR_ETCD, dataDir, ports, FAST_FLAGS);
for (let at = 0; at < 30; at++)
  await writer.client.kv.put({ key: bytes(`k${at}`), value: bytes(`<value ${at}>`) });
await writer.stop();
const intact = readImage(disk, dataDir);

/** Destroys the database and the WAL entry of one key. Returns what a terminal receives. */
async function recoverWithout(number: number, source = intact): Promise<string> {
  const image = new Map([...source].map(([name, file]) => [name, Buffer.from(file)]));
  image.get("snap/db")!.fill(0);
  const [, segment] = [...image].find(([, file]) => file.includes(`<value ${number}>`))!;
  segment[segment.indexOf(`<value ${number}>`)]! ^= 1;
  writeImage(disk, dataDir, image);
  const console = new MemoryConsole("", /* isStderrTerminal */ true);
  const args = ["recover", "--data-dir", dataDir, "--yes"];
  assert.equal(
    await runEtcdutl(args, { disk, clock: new NodeClock(), console }),
    0,
    console.errors,
  );
  return console.errors;
}

test("a short report follows the erased progress line, and has only warnings that apply", async () => {
  const output = await recoverWithout(27);
  assert.match(
    output,
    /\rverifying the files.*\r +\r29 keys can be recovered.*\] +\d+% copying the old/s,
  );
  assert.doesNotMatch(output, /recovery-report|CHECK THE USERS/);
});

test("the report's file is mentioned if it has more than the screen", async () => {
  const output = await recoverWithout(2);
  const [, path] =
    /and 17 more.*The complete lists are in (\S+)\./s.exec(output) ?? assert.fail(output);
  assert.equal(readFileSync(path!, "utf8").match(/"k\d+"/g)!.length, 27);
});

test("a backup directory is only mentioned, even if its path begins like the data directory's", async () => {
  writeImage(disk, dataDir, intact);
  const flags = [...FAST_FLAGS, `--backup-dir=${dataDir}-backups`, "--backup-continuous"];
  const member = await MemberProcess.start(OUR_ETCD, dataDir, ports, flags);
  await until(() => existsSync(`${dataDir}/member/${Records.lastBackup.fileName}`));
  await member.stop();
  const output = await recoverWithout(2, readImage(disk, dataDir));
  assert.match(
    output,
    /29 keys can be recovered.*last backup was \S+-backups\/\S+, which was not used/s,
  );
});
