// `etcdctl lock NAME COMMAND` holds the lock while the command runs, even past the lease's TTL.

import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { once } from "node:events";
import { writeFileSync } from "node:fs";
import { dirname, join } from "node:path";
import { test } from "node:test";
import { bytes } from "../../../src/client/rpc/bytes.ts";
import { MemberProcess, OUR_ETCD } from "../../support/member-process.ts";
import { freePorts } from "../../support/ports.ts";
import { temporaryDirectory } from "../../support/temporary-directory.ts";
import { atIntervals, until } from "../../support/until.ts";

/** Short, but long enough for a renewal on a busy host. */
const TTL_SECONDS = 4;

const root = temporaryDirectory("lock-program");

test("a command that runs longer than the TTL keeps its lock", async () => {
  const member = await MemberProcess.start(OUR_ETCD, join(root, "m"), await freePorts());
  const holders = async (): Promise<number> => {
    const { count } = await member.client.kv.range({ key: bytes("l/"), rangeEnd: bytes("l0") });
    return count;
  };
  const stopFile = join(root, "end");
  const program = `echo started; while [ ! -e '${stopFile}' ]; do sleep 0.1; done`;
  const etcdctl = spawn(
    join(dirname(OUR_ETCD), "etcdctl"),
    [
      `--endpoints=${member.endpoint}`,
      "lock",
      `--ttl=${TTL_SECONDS}`,
      "l",
      "--",
      "sh",
      "-c",
      program,
    ],
    { stdio: ["ignore", "pipe", "inherit"] },
  );
  const [started] = await Promise.race([once(etcdctl.stdout, "data"), once(etcdctl, "exit")]);
  assert.equal(String(started), "started\n");
  // A lease with twice the TTL expires well after an unrenewed lock would have.
  const { id } = await member.client.lease.leaseGrant({ ttl: 2 * TTL_SECONDS });
  await until(async () => (await member.client.lease.leaseTimeToLive({ id })).ttl < 0, atIntervals);
  const held = await holders();
  writeFileSync(stopFile, "");
  const [code] = await once(etcdctl, "exit");
  const left = await holders();
  await member.stop();
  assert.deepEqual({ held, code, left }, { held: 1, code: 0, left: 0 });
});
