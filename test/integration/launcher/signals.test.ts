// What bin/ does with signals that arrive before Node runs the program.

import assert from "node:assert/strict";
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { after, test } from "node:test";
import { bytes } from "../../../src/client/rpc/bytes.ts";
import { OUR_ETCD } from "../../support/member-process.ts";
import { scripted, startLogged } from "../process/scripted.ts";

const root = mkdtempSync(join(tmpdir(), "quorate-early-signals-"));
after(() => rmSync(root, { recursive: true, force: true }));

test("a SIGHUP that was ignored at the start stays ignored, as nohup expects", async () => {
  const { member, log } = await startLogged(scripted(join(root, "nohup"), "trap '' HUP INT TERM"));
  member.child.kill("SIGHUP");
  await member.client.kv.put({ key: bytes("after"), value: bytes("SIGHUP") });
  // These two end etcd even when the shell ignores them, as it does for "etcd &" in a script.
  assert.equal(await member.endedBy("SIGINT"), "SIGINT");
  assert.match(log(), /closed etcd server/);
});

test("a debugger opened by an early SIGUSR1 is closed when clients are served", async () => {
  const early = join(root, "early.cjs");
  // Node runs this file before the program, which simulates a signal that arrives that early.
  writeFileSync(early, `process.kill(process.pid, "SIGUSR1");`);
  const node = `'${process.execPath}' --inspect-port=0 --require '${early}' '${OUR_ETCD}'`;
  const { member, log } = await startLogged(scripted(join(root, "early"), "", node));
  const [, address] = /Debugger listening on ws:\/\/(\S+?)\//.exec(log()) ?? [];
  assert.ok(address !== undefined, log());
  await assert.rejects(fetch(`http://${address}/json`), /fetch failed/);
  await member.stop();
});
