// Signals have the same effect as on etcd, and none of them opens Node's debugger.

import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { dirname, join } from "node:path";
import { test } from "node:test";
import { bytes } from "../../../src/client/rpc/bytes.ts";
import { OUR_ETCD } from "../../support/member-process.ts";
import { atIntervals, until } from "../../support/until.ts";
import { startLogged } from "./wrapper-script.ts";

/** Signals that a Go program ignores. */
const IGNORED_SIGNALS = [
  ...(["SIGUSR1", "SIGUSR2", "SIGALRM", "SIGVTALRM"] as const),
  ...(["SIGPROF", "SIGXCPU", "SIGPWR", "SIGIO"] as const),
];

test("signals that etcd ignores have no effect", async () => {
  const { member, log } = await startLogged(OUR_ETCD);
  for (const signal of IGNORED_SIGNALS) {
    member.child.kill(signal);
    await member.client.kv.put({ key: bytes("after"), value: bytes(signal) });
  }
  assert.equal(await member.stopAndGetSignal("SIGTERM"), "SIGTERM");
  assert.doesNotMatch(log(), /debugger|inspector/i);
});

test("signals that etcdctl ignores do not end a watch", async () => {
  const { member } = await startLogged(OUR_ETCD);
  const program = join(dirname(OUR_ETCD), "etcdctl");
  const watch = spawn(program, ["--endpoints", member.endpoint, "watch", "k"]);
  let output = "";
  watch.stdout.on("data", (text: Buffer) => {
    output += text;
  });
  // The "start" round sends no signal. It waits until the watch is running.
  for (const signal of ["start", ...IGNORED_SIGNALS]) {
    if (signal !== "start") watch.kill(signal as NodeJS.Signals);
    // The watch may begin after the first puts.
    const hasEvent = async (): Promise<boolean> => {
      await member.client.kv.put({ key: bytes("k"), value: bytes(signal) });
      return output.includes(signal) || watch.signalCode !== null;
    };
    await until(hasEvent, atIntervals);
    assert.equal(watch.signalCode, null);
  }
  watch.kill();
  await member.stop();
});

test("SIGHUP shuts the member down gracefully", async () => {
  const { member, log } = await startLogged(OUR_ETCD);
  assert.equal(await member.stopAndGetSignal("SIGHUP"), "SIGHUP");
  assert.match(log(), /"hangup"[\s\S]*closed etcd server/);
});
