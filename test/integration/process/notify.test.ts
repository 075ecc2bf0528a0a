// Tests the sd_notify protocol (`Type=notify`) and journal logging, with a fake systemd.

import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { mkdtempSync, readFileSync } from "node:fs";
import { join } from "node:path";
import { after, test } from "node:test";
import { watchdogMs } from "../../../src/daemon/process.ts";
import { JournalSink } from "../../../src/daemon/telemetry/logger.ts";
import { MemberProcess, OUR_ETCD } from "../../support/member-process.ts";
import { freePort, freePorts } from "../../support/ports.ts";
import { temporaryDirectory } from "../../support/temporary-directory.ts";
import { NotifySocket } from "./notify-socket.ts";
import { writeWrapperScript } from "./wrapper-script.ts";

const root = temporaryDirectory("notify");

for (const name of [join(root, "notify"), `@quorate-notify-${process.pid}`]) {
  const kind = name.startsWith("@") ? "an abstract socket" : "a file system socket";
  test(`the main process reports its state to systemd on ${kind}`, async () => {
    const systemd = new NotifySocket(name);
    const dataDir = mkdtempSync(join(root, "data-"));
    const environment = `export NOTIFY_SOCKET='${name}' WATCHDOG_USEC=200000 WATCHDOG_PID=$$`;
    const program = writeWrapperScript(join(dataDir, "unit"), environment);
    const member = await MemberProcess.start(program, join(dataDir, "m"), await freePorts());
    await systemd.until(/^READY=1$/);
    await systemd.until(/^WATCHDOG=1$/);
    await member.stop();
    await systemd.until(/^STOPPING=1$/);
    systemd.close();
    const states = systemd.received.flatMap(({ lines }) => lines);
    const order = [
      /^EXTEND_TIMEOUT_USEC=\d+$/,
      /^READY=1$/,
      /^WATCHDOG_USEC=200000$/,
      /^WATCHDOG=1$/,
      /^STOPPING=1$/,
    ];
    const positions = order.map((line) => states.findIndex((state) => line.test(state)));
    assert.deepEqual(
      positions,
      positions.toSorted((a, b) => a - b),
      states.join(" "),
    );
    assert.ok(!positions.includes(-1), states.join(" "));
    for (const { pid, lines } of systemd.received) {
      assert.equal(pid, member.child.pid, `${lines} did not come from the main process`);
    }
    const log = readFileSync(join(dataDir, "m.log"), "utf8");
    assert.match(log, /"successfully notified init daemon"/);
  });
}

for (const proxy of ["gateway", "grpc-proxy"]) {
  test(`etcd ${proxy} notifies systemd when it is ready`, async () => {
    const name = join(root, proxy);
    const systemd = new NotifySocket(name);
    after(() => systemd.close());
    const args = [proxy, "start", `--listen-addr=127.0.0.1:${await freePort()}`];
    args.push(`--endpoints=127.0.0.1:${await freePort()}`);
    const env = { ...process.env, NOTIFY_SOCKET: name };
    const child = spawn(OUR_ETCD, args, { env, stdio: "ignore" });
    after(() => child.kill());
    assert.equal((await systemd.until(/^READY=1$/)).pid, child.pid);
  });
}

test("watchdog messages are sent only if systemd expects them from this process", () => {
  assert.equal(watchdogMs({ WATCHDOG_USEC: "30000000", WATCHDOG_PID: "7" }, 7), 30_000);
  assert.equal(watchdogMs({ WATCHDOG_USEC: "30000000" }, 7), 30_000);
  assert.equal(watchdogMs({ WATCHDOG_USEC: "30000000", WATCHDOG_PID: "8" }, 7), 0);
  assert.equal(watchdogMs({ WATCHDOG_USEC: "0", WATCHDOG_PID: "7" }, 7), 0);
  assert.equal(watchdogMs({}, 7), 0);
});

test("systemd's journal gets each log line with its priority", async () => {
  const path = join(root, "journal");
  const fallbackLines: string[] = [];
  const fallback = { write: (line: string) => fallbackLines.push(line), flush() {} };
  assert.throws(
    () => new JournalSink(path, fallback),
    /^Error: can't find journal \(dial unixgram/,
  );
  const journal = new NotifySocket(path);
  const sink = new JournalSink(path, fallback);
  const line = '{"level":"warn","caller":"server/member.ts:7","msg":"a"}';
  sink.write(`${line}\n`);
  const { lines } = await journal.until(/^MESSAGE=/);
  assert.deepEqual(lines, [
    "PRIORITY=4",
    "PACKAGE=server",
    "SYSLOG_IDENTIFIER=etcd",
    `MESSAGE=${line}`,
    "",
  ]);
  journal.close();
  sink.write("a plain text line\n");
  assert.deepEqual(fallbackLines, ["a plain text line\n"]);
});
