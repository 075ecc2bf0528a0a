// A member in a container of 256 MB. It takes an import of large values at full speed, refuses small
// keys when they fill its memory, and starts again after kill -9. The system never ends it.
//
//   npm run story -- container      needs root, to make a control group

import assert from "node:assert/strict";
import { type ChildProcess, spawn } from "node:child_process";
import { once } from "node:events";
import { existsSync, mkdirSync, mkdtempSync, rmdirSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { bytes } from "../../src/client/bytes.ts";
import { Client } from "../../src/client/client.ts";
import { memoryShort } from "../../src/server/space/memory-room.ts";
import { OUR_ETCD } from "../compat/member-process.ts";
import { endWithTest } from "../end-with-test.ts";
import { freePorts } from "../ports.ts";
import { atIntervals, until, within } from "../until.ts";

const LIMIT_BYTES = 256 << 20;
const WRITERS = 10;
const KEYS_PER_TXN = 100;
const START_MS = 120_000;

const isVersion1 = existsSync("/sys/fs/cgroup/memory");
const group = `/sys/fs/cgroup/${isVersion1 ? "memory/" : ""}quorate-story-${process.pid}`;
const directory = mkdtempSync(join(tmpdir(), "quorate-container-"));
const ports = await freePorts();
const url = `http://127.0.0.1:${ports.client}`;
const client = new Client({ endpoints: [url] });
let member: ChildProcess | undefined;

async function start(): Promise<void> {
  const flags = [
    ...[`--data-dir=${directory}`, `--listen-peer-urls=http://127.0.0.1:${ports.peer}`],
    ...[`--listen-client-urls=${url}`, `--advertise-client-urls=${url}`],
  ];
  const script = `echo $$ > ${group}/cgroup.procs && exec "$@"`;
  member = spawn("sh", ["-c", script, "sh", OUR_ETCD, ...flags], { stdio: "ignore" });
  endWithTest(member);
  const isHealthy = (): Promise<boolean> =>
    fetch(`${url}/health`).then(
      ({ ok }) => ok,
      () => false,
    );
  await until(isHealthy, { ...atIntervals, waitMs: START_MS });
}

async function kill(): Promise<void> {
  if (member?.kill("SIGKILL")) await within(once(member, "exit"), "the end of the member");
}

/** Writes new keys until there are `countMax` or memory is full. Returns how many it has written. */
async function write(prefix: string, valueBytes: number, countMax: number): Promise<number> {
  const value = new Uint8Array(valueBytes);
  let [next, written] = [0, 0];
  const writer = async (): Promise<void> => {
    while (next < countMax) {
      const success = Array.from({ length: KEYS_PER_TXN }, () => {
        return { requestPut: { key: bytes(`${prefix}${next++}`), value } };
      });
      try {
        await client.kv.txn({ success });
      } catch (error) {
        if ((error as Error).message.includes(memoryShort.message)) return;
        throw error;
      }
      written += KEYS_PER_TXN;
    }
  };
  await Promise.all(Array.from({ length: WRITERS }, writer));
  return written;
}

mkdirSync(group);
try {
  writeFileSync(
    `${group}/${isVersion1 ? "memory.limit_in_bytes" : "memory.max"}`,
    `${LIMIT_BYTES}`,
  );
  await start();
  const large = await write("large/", 10_000, 100_000);
  assert.equal(large, 100_000, "keys that fit were refused");
  console.log(`${large} values of 10 KB were written`);
  const small = await write("small/", 64, Number.POSITIVE_INFINITY);
  console.log(`after ${small} small keys, new ones are refused`);
  await client.kv.put({ key: bytes("small/0"), value: bytes("changed") });
  await kill();
  await start();
  const all = { key: bytes("a"), rangeEnd: bytes("z"), countOnly: true };
  assert.equal((await client.kv.range(all)).count, large + small);
  console.log("after kill -9 it starts with all of them");
} finally {
  client.close();
  await kill();
  rmdirSync(group);
  rmSync(directory, { recursive: true });
}
