// Cuts the power of a single member whose disk acknowledges flushes too early. After at most one
// `etcdutl recover`, the member must serve, and every key must be at least as new as its last
// durable state, or be covered by the report.
//
//   npm run test:e2e -- power-cuts [CUTS] [WRITERS] [FUZZ]      default: 100 quorate,etcd 5
//
// Each cut has its own stretch of the workload, during which the files are copied four times. Every
// page is then taken from one of the copies. The program that wrote the files also serves them
// afterward; for "etcd" that is 3.5, 3.6 and 3.7 in turn. Half of the members have a WAL that no
// longer begins at index 1. Each stretch also feeds FUZZ in-memory runs of `doctor` and `recover`.

import assert from "node:assert/strict";
import { mkdtempSync, readFileSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { bytes, text } from "../../src/client/rpc/bytes.ts";
import { Client } from "../../src/client/rpc/client.ts";
import { NodeDisk } from "../../src/io/node-disk.ts";
import { stockBinaries } from "../../tools/stock.ts";
import { SimRandom } from "../simulation/sim-random.ts";
import { cutPower, type Image, writeImage } from "../support/damage/images.ts";
import { fuzzOnce } from "../support/damage/offline.ts";
import { FAST_FLAGS, ROOT_LOGIN, Writer } from "../support/damage/writer.ts";
import { MemberProcess, memberFlags, OUR_ETCD } from "../support/member-process.ts";
import { freePorts } from "../support/ports.ts";
import { runRecoverCommand } from "../support/recover-command.ts";
import { SEED } from "../support/seed.ts";
import { within } from "../support/until.ts";

const [cutCount = "100", writers = "quorate,etcd", fuzzCount = "5"] = process.argv.slice(3);
const MEMBER_COUNT = 6;
const random = new SimRandom(SEED);
const root = mkdtempSync(join(tmpdir(), "quorate-power-cuts-"));
const dataDir = join(root, "cut");
const disk = new NodeDisk();
const ports = await freePorts();
const counts: Record<string, Record<string, number>> = {};
let column = "";
let failureCount = 0;

function count(label: string, amount = 1): void {
  const row = (counts[label] ??= {});
  row[column] = (row[column] ?? 0) + amount;
}

/** Starts a member on the directory, checks that it accepts a write, and returns its keys. */
async function serve(program: string): Promise<Map<string, string>> {
  const member = new MemberProcess({
    command: [program, ...memberFlags(dataDir, ports), ...FAST_FLAGS],
    endpoint: `127.0.0.1:${ports.client}`,
    logPath: `${dataDir}.log`,
  });
  const client = new Client({ endpoints: [member.endpoint], ...ROOT_LOGIN });
  try {
    // etcd neither exits nor serves if its database is ahead of its WAL.
    await within(
      member.untilReady(() => member.isHealthy()),
      "the member to serve",
      program === OUR_ETCD ? 30_000 : 5000,
    );
    const call = { signal: AbortSignal.timeout(10_000) };
    const { kvs } = await client.kv.range({ key: bytes("\0"), rangeEnd: bytes("\0") }, call);
    // A transaction without an effect leaves the keys as the model knows them.
    await client.kv.deleteRange({ key: bytes("none") }, call);
    return new Map(kvs.map(({ key, value }) => [text(key), text(value)]));
  } finally {
    client.close();
    await member.kill();
  }
}

async function trial(
  program: string,
  writer: Writer,
  image: Image,
  durable: number,
): Promise<void> {
  writeImage(disk, dataDir, image);
  const unaided = await serve(program).catch(() => undefined);
  if (unaided !== undefined && writer.wrongKeys(unaided, durable).length === 0)
    return count("automatic");
  if (unaided !== undefined) {
    assert.notEqual(program, OUR_ETCD, "Quorate has served wrong data");
    count("(etcd served wrong data)");
    writeImage(disk, dataDir, image);
  }
  let { code, output } = await runRecoverCommand(dataDir, "--yes");
  if (output.includes("pass --disable-auth")) {
    count("(root user lost)");
    ({ code, output } = await runRecoverCommand(dataDir, "--yes", "--disable-auth"));
  } else assert.match(output, /Authentication stays enabled/);
  assert.equal(code, 0, output);
  const found = await serve(program);
  const hasLosses = !output.includes("No loss was found");
  const report = hasLosses ? readFileSync(`${dataDir}/member/recovery-report.txt`, "utf8") : "";
  const keys = new Set([...report.matchAll(/^ {2}"(.*)"$/gm)].map((match) => match[1]!));
  const gaps = [...report.matchAll(/^ {2}(\d+)(?: to (\d+)|( and later.*))?$/gm)].map(
    ([, from, to = from, open]) => ({ from: Number(from), to: open ? Infinity : Number(to) }),
  );
  assert.deepEqual(writer.unreportedKeys(found, durable, { keys, gaps }), [], output);
  const lostCount = writer.wrongKeys(found, durable).length;
  count(hasLosses ? "recover: losses found" : "recover: no loss found");
  count("recover: with durable keys lost", Number(lostCount > 0));
  count("keys: recovered", found.size);
  count("keys: listed", keys.size);
  count("keys: older than durable", lostCount);
  count("keys: older than acknowledged", writer.wrongKeys(found, writer.revision).length);
}

for (const name of writers.split(",")) {
  for (let number = 0; number < MEMBER_COUNT; number++) {
    const version = (["3.7", "3.6", "3.5"] as const)[number % 3]!;
    const program = name === "quorate" ? OUR_ETCD : stockBinaries(version)["etcd"]!;
    const isAged = number % 2 === 0;
    column = `${name}, ${isAged ? "aged" : "whole"} WAL`;
    if (number >= Number(cutCount)) break;
    const writer = await Writer.start({
      program,
      dataDir: join(root, "writer"),
      random,
      keyCount: 1000,
      isAged,
    });
    for (let cut = number; cut < Number(cutCount); cut += MEMBER_COUNT) {
      const durable = writer.revision;
      const images = [await writer.image()];
      while (images.length < 4) {
        await writer.work(random.pick([2, 20, 80]));
        images.push(await writer.image());
      }
      let image = cutPower(images, random);
      const keep = (error: Error): void => {
        const path = join(root, `failure-${++failureCount}`);
        writeImage(disk, path, image);
        writeImage(disk, `${path}-intact`, images.at(-1)!);
        console.error(`${path} (${program}, durable revision ${durable}):`, error);
      };
      await trial(program, writer, image, durable).catch(keep);
      for (let run = 0; run < Number(fuzzCount); run++) {
        await fuzzOnce(writer, images, durable, random, (fuzzed) => (image = fuzzed)).then(
          (outcome) => count(`~ in memory, ${outcome}`),
          keep,
        );
      }
    }
    await writer.stop();
    console.log(`${name}: ${number + 1} of ${MEMBER_COUNT} members done`, JSON.stringify(counts));
    rmSync(join(root, "writer"), { recursive: true });
  }
}
console.table(Object.fromEntries(Object.entries(counts).sort()));
assert.equal(failureCount, 0);
rmSync(root, { recursive: true });
