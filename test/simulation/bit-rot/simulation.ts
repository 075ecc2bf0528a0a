// Flips a bit in a stored record between two scrubs, and lets a client read it. A second cluster
// with the same history and no fault gives the correct response. The client may receive only the
// beginning of that response, the member must be repaired, and both clusters must end up equal.

import assert from "node:assert/strict";
import { hashOf } from "../../model/hash-of.ts";
import { require } from "../cluster/violation.ts";
import { DATABASE, flipBitIn } from "../corruption.ts";
import { SimRandom } from "../sim-random.ts";
import { TestCluster } from "../test-cluster.ts";
import type { Reader, Victim } from "./readers.ts";

export const NO_WRONG_BYTE = "no client receives a wrong byte";

const KEY_COUNT = 40;
/** With these values, a read of all keys is large enough to be streamed. */
const MIN_VALUE_BYTES = 7000;
const VICTIM_MEMBER = 2;

export function simulateBitRot(reader: Reader, seed: string): void {
  const intact = run(reader, seed, /* flipsBit */ false);
  assert.ok(intact.received.length > 0, "the reader receives nothing");
  const { cluster, received } = run(reader, seed, /* flipsBit */ true);
  const isPrefix = intact.received.subarray(0, received.length).equals(received);
  require(isPrefix, NO_WRONG_BYTE, () => `seed ${seed}`);
  const isRepaired = (): boolean =>
    cluster.diskOf(VICTIM_MEMBER).exists(`${DATABASE}.corrupted.old`) &&
    cluster.node(VICTIM_MEMBER).isReady;
  assert.ok(cluster.until(isRepaired), `seed ${seed}: the read has not started a repair`);
  assert.ok(cluster.awaitApplied());
  const expected = hashOf(intact.cluster.member(1).state, 0).hash;
  for (const { state } of cluster.running) assert.equal(hashOf(state, 0).hash, expected);
}

function run(reader: Reader, seed: string, flipsBit: boolean) {
  const random = new SimRandom(seed);
  const cluster = TestCluster.started({ size: 3 });
  cluster.elect(1);
  const records = writeHistory(cluster, random);
  // The restart empties the member's page cache, which would hide the fault.
  cluster.stop(VICTIM_MEMBER);
  const member = cluster.start(VICTIM_MEMBER);
  assert.ok(
    cluster.awaitReady() && cluster.until(() => member.integrity.scrubber.lastCompletedMs > 0),
  );
  const age = reader.age === "any" ? random.pick(["current", "old"]) : reader.age;
  const victim = random.pick(records.filter((one) => one.nextRevision > 0 === (age === "old")));
  if (flipsBit) {
    // The value begins with a unique text. The key ends about 10 bytes before it.
    const text = Buffer.from(victim.value.subarray(0, 20)).toString();
    const offset = random.oneIn(3) ? -random.between(1, 15) : random.below(victim.value.length);
    flipBitIn(cluster.diskOf(VICTIM_MEMBER), text, offset);
  }
  const chunks: Buffer[] = [];
  const receive = (bytes: Uint8Array | string): void => void chunks.push(Buffer.from(bytes));
  reader.start({ api: cluster.api(VICTIM_MEMBER), victim, receive });
  cluster.world.runFor(1000);
  return { cluster, received: Buffer.concat(chunks) };
}

/** Writes each key twice, and returns the records. */
function writeHistory(cluster: TestCluster, random: SimRandom): Victim[] {
  const records: Victim[] = [];
  const first = cluster.member(1).mvcc.currentRevision + 1;
  for (let at = 0; at < 2 * KEY_COUNT; at++) {
    const key = `/key/${at % KEY_COUNT}`;
    const value = `<value ${at}>`.padEnd(random.between(MIN_VALUE_BYTES, 2 * MIN_VALUE_BYTES), "v");
    cluster.put(cluster.member(1), key, value);
    const revision = first + at;
    const nextRevision = at < KEY_COUNT ? revision + KEY_COUNT : 0;
    records.push({ key: Buffer.from(key), value: Buffer.from(value), revision, nextRevision });
  }
  assert.ok(cluster.awaitResponses() && cluster.awaitApplied());
  return records;
}
