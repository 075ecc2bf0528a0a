// Go's own pprof tool reads the profiles of --enable-pprof over HTTP.
//
// @nightly because Go compiles the tool on first use, which takes more than a minute.

import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { join } from "node:path";
import { test } from "node:test";
import { MemberProcess, OUR_ETCD } from "../support/member-process.ts";
import { freePorts } from "../support/ports.ts";
import { temporaryDirectory } from "../support/temporary-directory.ts";

const root = temporaryDirectory("pprof");

function top(url: string): Promise<string> {
  const path = `${process.env["PATH"]}:/usr/local/go/bin`;
  const env = { ...process.env, PATH: path, PPROF_TMPDIR: root };
  const tool = spawn("go", ["tool", "pprof", "-top", url], { env });
  let text = "";
  for (const stream of [tool.stdout, tool.stderr]) {
    stream.setEncoding("utf8").on("data", (chunk: string) => {
      text += chunk;
    });
  }
  return new Promise((resolve, reject) => {
    tool.once("error", reject);
    tool.once("close", (code) => (code === 0 ? resolve(text) : reject(new Error(text))));
  });
}

test("go tool pprof -top shows where time and memory are used", async () => {
  const dataDir = join(root, "m");
  const member = await MemberProcess.start(OUR_ETCD, dataDir, await freePorts(), [
    "--enable-pprof",
  ]);
  const pprofUrl = `http://${member.endpoint}/debug/pprof`;
  let isDone = false;
  const work = async (): Promise<void> => {
    while (!isDone) await (await fetch(`http://${member.endpoint}/metrics`)).text();
  };
  const working = work();
  try {
    assert.match(await top(`${pprofUrl}/profile?seconds=2`), /Type: cpu[\s\S]*\brenderMetric/);
    assert.match(await top(`${pprofUrl}/heap`), /Type: inuse_space[\s\S]*\(off-heap buffers/);
  } finally {
    isDone = true;
    await working;
    await member.stop();
  }
});
