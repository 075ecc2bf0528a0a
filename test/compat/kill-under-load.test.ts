// Kills a member with SIGKILL at random points under load. After the restart, every acknowledged
// write must be present at its reported revision. QUORATE_KILL_ROUNDS sets the number of rounds.

import assert from "node:assert/strict";
import { join } from "node:path";
import { test } from "node:test";
import { bytes } from "../../src/client/rpc/bytes.ts";
import type { Client } from "../../src/client/rpc/client.ts";
import { MemberProcess, OUR_ETCD } from "../support/member-process.ts";
import { Lcg } from "../support/mixed-load.ts";
import { freePorts } from "../support/ports.ts";
import { scaled } from "../support/scale.ts";
import { SEED } from "../support/seed.ts";
import { temporaryDirectory } from "../support/temporary-directory.ts";
import { atIntervals, until } from "../support/until.ts";

const ROUNDS = Number(process.env["QUORATE_KILL_ROUNDS"] ?? scaled(8, 25));
/** Above --snapshot-count, so that kills also hit snapshots. */
const MAX_WRITES_BEFORE_KILL = 4000;
/** Far more than the usual duration, so that a hang fails the test instead of blocking CI. */
const TIMEOUT_MS = 60_000 + ROUNDS * 20_000;
const WRITERS = 40;
const KEYS_PER_WRITER = 20;
const root = temporaryDirectory("kill");

/**
 * The values that a key may have: the last acknowledged one, or one whose response never arrived.
 */
interface Expected {
  revision: number;
  value: string;
  /** Values sent after the acknowledged one that may or may not have been written. */
  unknown: string[];
}

class Writer {
  readonly expected: Map<string, Expected>;
  acknowledged = 0;
  #isStopped = false;

  constructor(expected: Map<string, Expected>) {
    this.expected = expected;
  }

  /** Writes until the connection breaks. */
  async run(client: Client, name: string, random: Lcg): Promise<void> {
    for (let count = 0; !this.#isStopped; count++) {
      const key = `/kill/${name}/${random.below(KEYS_PER_WRITER)}`;
      const value = `${count}-${random.below(2 ** 30)}-${"x".repeat(random.below(300))}`;
      const known = this.expected.get(key) ?? { revision: 0, value: "", unknown: [] };
      this.expected.set(key, known);
      known.unknown.push(value);
      const response = await client.kv
        .put({ key: bytes(key), value: bytes(value) })
        .catch(() => {});
      if (response === undefined) return;
      const { revision } = response.header!;
      assert.ok(revision > known.revision, "the revision did not increase");
      known.revision = revision;
      known.value = value;
      known.unknown = [];
      this.acknowledged++;
    }
  }

  stop(): void {
    this.#isStopped = true;
  }
}

async function verify(client: Client, expected: Map<string, Expected>): Promise<void> {
  const prefix = { key: bytes("/kill/"), rangeEnd: bytes("/kill0") };
  const { kvs } = await client.kv.range(prefix);
  const found = new Map(kvs.map((kv) => [Buffer.from(kv.key).toString(), kv]));
  for (const [key, { revision, value, unknown }] of expected) {
    const kv = found.get(key);
    if (kv === undefined) {
      assert.equal(revision, 0, `${key} was acknowledged at revision ${revision} and is gone`);
      continue;
    }
    const text = Buffer.from(kv.value).toString();
    assert.ok(kv.modRevision >= revision, `${key} went back from revision ${revision}`);
    const isKnown = kv.modRevision === revision ? text === value : unknown.includes(text);
    assert.ok(isKnown, `${key} at ${kv.modRevision} is ${text}, which was never written`);
    Object.assign(expected.get(key)!, { revision: kv.modRevision, value: text, unknown: [] });
  }
}

test("no acknowledged write is lost after kill -9", { timeout: TIMEOUT_MS }, async () => {
  const dataDir = join(root, "data");
  const ports = await freePorts();
  const random = new Lcg(SEED);
  const expected = new Map<string, Expected>();
  const flags = ["--snapshot-count", "2000", "--backend-batch-limit", "300"];
  let acknowledged = 0;
  for (let round = 0; round < ROUNDS; round++) {
    const member = await MemberProcess.start(OUR_ETCD, dataDir, ports, flags);
    await verify(member.client, expected);
    const writer = new Writer(expected);
    const running = Array.from({ length: WRITERS }, (_, i) =>
      writer.run(member.client, `w${i}`, random),
    );
    const killAfterWrites = 1 + random.below(MAX_WRITES_BEFORE_KILL);
    await until(() => writer.acknowledged >= killAfterWrites, atIntervals);
    const killed = member.kill();
    writer.stop();
    await Promise.all([killed, ...running]);
    acknowledged += writer.acknowledged;
  }
  const last = await MemberProcess.start(OUR_ETCD, dataDir, ports, flags);
  await verify(last.client, expected);
  await last.stop();
  assert.ok(acknowledged > ROUNDS * 10, `only ${acknowledged} writes were acknowledged`);
  console.log(`# ${ROUNDS} kills, ${acknowledged} acknowledged writes, all found`);
});
