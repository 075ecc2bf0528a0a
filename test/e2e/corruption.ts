// Repeatedly corrupts the database of one member of three under read and write load. The cluster
// must keep accepting writes, the member must detect the corruption within one scrub and repair
// itself, and all members must end up with the same HashKV.
//
//   npm run test:e2e -- corruption [FAULTS] [SEED]      default: 200 faults, a random seed
//
// Half of the faults are injected while the member runs, and half while it is down. A fault in a
// free page or in the unused tail of a page changes no data, and counts as harmless.
//
// The load begins after a quarter of the faults, because it scatters the pages. Verifying a file
// whose pages are still in order reads ahead past its end, which leaves a prefetch in flight when
// the repaired member restarts.

import assert from "node:assert/strict";
import { closeSync, mkdtempSync, openSync, readFileSync, rmSync, writeSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { Client } from "../../src/client/rpc/client.ts";
import { readNewestMeta } from "../../src/storage/bolt/meta.ts";
import { PAGE_BYTES } from "../simulation/corruption.ts";
import { SimRandom } from "../simulation/sim-random.ts";
import { OUR_ETCD } from "../support/member-process.ts";
import { type ClusterMember, ProcessCluster } from "../support/process-cluster.ts";
import { SEED } from "../support/seed.ts";
import { atIntervals, until } from "../support/until.ts";

const [faultCount = 200, seed = SEED] = process.argv.slice(3).map(Number);
const FLAGS = ["--heartbeat-interval=50", "--election-timeout=1000", "--scrub-interval=1s"];
const KEYS = 1000;
const TIMEOUT_MS = 60_000;
const SCRUBBED = "database scrub found no corruption";
const DETECTED = "database is corrupted";
const REPAIRED = "replaced the corrupted database";

console.log(`seed ${seed}`);
const random = new SimRandom(seed);
const directory = mkdtempSync(join(tmpdir(), "quorate-corruption-"));
const cluster = await ProcessCluster.create(directory, [OUR_ETCD, OUR_ETCD, OUR_ETCD]);
const victim = cluster.members[0]!;
const clients = cluster.members.map(({ endpoint }) => new Client({ endpoints: [endpoint] }));
const [victimClient, writer] = clients as [Client, Client];
const counts: Record<string, number> = {};
const count = (label: string): void => void (counts[label] = (counts[label] ?? 0) + 1);

const keyOf = (n: number): Buffer => Buffer.from(`key/${n}`);
/** From 100 bytes to 6 kB, so that there are leaves with and without overflow pages. */
const valueFor = (n: number): Buffer => Buffer.alloc(100 + ((n * 997) % 6000) * (n % 2), `${n},`);
const logOf = ({ config }: ClusterMember): string => readFileSync(`${config.dataDir}.log`, "utf8");

let isStopped = false;
let longestPutMs = 0;

async function write(): Promise<void> {
  for (let round = 1; !isStopped; round++) {
    const n = random.below(KEYS);
    const startMs = performance.now();
    try {
      const { header } = await writer.kv.put({ key: keyOf(n), value: valueFor(n) });
      count("puts acknowledged");
      if (round % 500 === 0) await writer.kv.compact({ revision: header!.revision - 100 });
    } catch (error) {
      count(`writes failed: ${(error as Error).message}`);
    }
    longestPutMs = Math.max(longestPutMs, performance.now() - startMs);
    await sleep(10);
  }
}

async function read(): Promise<void> {
  while (!isStopped) {
    const n = random.below(KEYS);
    const request = { key: keyOf(n), serializable: true };
    const response = await victimClient.kv.range(request, { timeoutMs: 500 }).catch(() => {});
    if (response !== undefined) {
      count(valueFor(n).equals(response.kvs[0]!.value) ? "reads correct" : "reads WRONG");
    }
    await sleep(10);
  }
}

function corrupt(): string {
  const path = join(victim.config.dataDir, "member", "snap", "db");
  const bytes = readFileSync(path);
  const { pageCount } = readNewestMeta({
    sizeBytes: () => bytes.length,
    read: (target, position) => bytes.copy(target, 0, position),
  });
  const start = random.below(pageCount) * PAGE_BYTES;
  const at = start + random.below(PAGE_BYTES);
  const isFlip = random.oneIn(2);
  const file = openSync(path, "r+");
  if (isFlip) writeSync(file, Uint8Array.of(bytes[at]! ^ (1 << random.below(8))), 0, 1, at);
  else writeSync(file, new Uint8Array(PAGE_BYTES), 0, PAGE_BYTES, start);
  closeSync(file);
  return isFlip ? "flipped bit" : "zeroed page";
}

async function injectFault(): Promise<void> {
  if (random.oneIn(4)) {
    await victim.untilHealthy(TIMEOUT_MS);
    await cluster.makeLeader(victim);
  }
  const whileRunning = random.oneIn(2);
  if (!whileRunning) await victim.stop("SIGTERM");
  const logStart = logOf(victim).length;
  const kind = corrupt();
  if (!whileRunning) victim.start(FLAGS);
  const occurrences = (text: string): number =>
    logOf(victim).slice(logStart).split(text).length - 1;
  // On a running member, the current scrub pass may already have read the page.
  const passes = whileRunning ? 2 : 1;
  const isDetectedOrScrubbed = (): boolean => {
    assert.ok(victim.isRunning, `the member has exited; see ${directory}`);
    return occurrences(DETECTED) > 0 || occurrences(SCRUBBED) >= passes;
  };
  await until(isDetectedOrScrubbed, atIntervals);
  const isDetected = occurrences(DETECTED) > 0;
  if (isDetected) await until(() => occurrences(REPAIRED) > 0, atIntervals);
  await victim.untilHealthy(TIMEOUT_MS);
  count(
    `${kind}, ${whileRunning ? "running" : "stopped"}: ${isDetected ? "repaired" : "harmless"}`,
  );
  await assertEqualHashes();
}

/** Proves that a fault was repaired or harmless, independently of the checksums under test. */
async function assertEqualHashes(): Promise<void> {
  for (;;) {
    const { header } = await writer.kv.put({ key: keyOf(0), value: valueFor(0) });
    const hashes = await Promise.all(
      clients.map(async ({ kv, maintenance }) => {
        // A linearizable read waits until the member has applied the put.
        await kv.range({ key: keyOf(0) });
        return maintenance.hashKV({ revision: header!.revision });
      }),
    );
    // Hashes from before and after a compaction are not comparable.
    if (new Set(hashes.map(({ compactRevision }) => compactRevision)).size > 1) continue;
    assert.equal(new Set(hashes.map(({ hash }) => hash)).size, 1, `HashKV; see ${directory}`);
    return;
  }
}

try {
  for (const member of cluster.members) member.start(FLAGS);
  await cluster.untilHealthy(TIMEOUT_MS);
  for (let n = 0; n < KEYS; n++) await writer.kv.put({ key: keyOf(n), value: valueFor(n) });
  await assertEqualHashes();
  let load: Promise<unknown> | undefined;
  for (let fault = 1; fault <= faultCount; fault++) {
    if (fault > faultCount / 4) load ??= Promise.all([write(), read()]);
    await injectFault();
    if (process.stderr.isTTY) process.stderr.write(`\r${fault} of ${faultCount} faults`);
  }
  isStopped = true;
  await load;
  for (const label of Object.keys(counts).sort()) console.log(`${counts[label]}\t${label}`);
  console.log(`longest put: ${Math.round(longestPutMs)} ms`);
  assert.equal(counts["reads WRONG"], undefined);
  assert.doesNotMatch(logOf(victim), /before shutdown/, "a restart left a task or a file behind");
  assert.deepEqual((await writer.maintenance.alarm({})).alarms, []);
  for (const member of cluster.members.slice(1)) assert.ok(!logOf(member).includes(DETECTED));
  rmSync(directory, { recursive: true });
} finally {
  isStopped = true;
  for (const client of clients) client.close();
  await cluster.close();
}
