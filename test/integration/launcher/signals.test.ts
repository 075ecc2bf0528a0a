// Tests how bin/ handles signals that arrive before Node.js runs the entry point.

import "./source-build.ts";
import assert from "node:assert/strict";
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";
import { bytes } from "../../../src/client/rpc/bytes.ts";
import { OUR_ETCD } from "../../support/member-process.ts";
import { temporaryDirectory } from "../../support/temporary-directory.ts";
import { startLogged, writeWrapperScript } from "../process/wrapper-script.ts";

const root = temporaryDirectory("early-signals");

test("a SIGHUP that was ignored at startup stays ignored, as nohup expects", async () => {
  const { member, log } = await startLogged(
    writeWrapperScript(join(root, "nohup"), "trap '' HUP INT TERM"),
  );
  member.child.kill("SIGHUP");
  await member.client.kv.put({ key: bytes("after"), value: bytes("SIGHUP") });
  // SIGINT and SIGTERM stop etcd even if the shell ignores them, as for "etcd &" in a script.
  assert.equal(await member.stopAndGetSignal("SIGINT"), "SIGINT");
  assert.match(log(), /closed etcd server/);
});

test("a debugger opened by an early SIGUSR1 is closed before clients are served", async () => {
  const early = join(root, "early.cjs");
  // Node.js runs this file before the entry point, which simulates an early signal.
  writeFileSync(early, `process.kill(process.pid, "SIGUSR1");`);
  const node = `'${process.execPath}' --inspect-port=0 --require '${early}' '${OUR_ETCD}'`;
  const { member, log } = await startLogged(writeWrapperScript(join(root, "early"), "", node));
  const [, address] = /Debugger listening on ws:\/\/(\S+?)\//.exec(log()) ?? [];
  assert.ok(address !== undefined, log());
  await assert.rejects(fetch(`http://${address}/json`), /fetch failed/);
  await member.stop();
});
