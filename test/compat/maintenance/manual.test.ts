// Runs etcd's maintenance guide against Quorate, with the stock CLI and with ours. Apart from
// numbers, the output must be the same as with stock etcd.

import assert from "node:assert/strict";
import { spawnSync } from "node:child_process";
import { mkdirSync, readFileSync, symlinkSync } from "node:fs";
import { dirname, join } from "node:path";
import { test } from "node:test";
import { bytes } from "../../../src/client/rpc/bytes.ts";
import { MemberProcess, OUR_ETCD } from "../../support/member-process.ts";
import { freePorts } from "../../support/ports.ts";
import { findRoot } from "../../support/repository.ts";
import { temporaryDirectory } from "../../support/temporary-directory.ts";
import { stockPrograms } from "../stock-etcd.ts";

const QUOTA = ["--quota-backend-bytes", String(16 * 1024 * 1024)];
const root = temporaryDirectory("manual");

const ours = dirname(OUR_ETCD);

/** Runs the guide. `tools` is the directory that contains etcdctl and etcdutl. */
async function run(name: string, etcd: string, tools: string): Promise<string> {
  const directory = join(root, name);
  mkdirSync(directory);
  const dataDir = join(directory, "data");
  // Auto-maintenance would compact before the quota is reached.
  const flags = etcd === OUR_ETCD ? [...QUOTA, "--auto-maintenance=off"] : QUOTA;
  const member = await MemberProcess.start(etcd, dataDir, await freePorts(), flags);
  const bin = join(directory, "bin");
  mkdirSync(bin);
  for (const tool of ["etcdctl", "etcdutl"]) symlinkSync(join(tools, tool), join(bin, tool));
  const script = readFileSync(
    join(findRoot(), "test", "compat", "maintenance", "manual.sh"),
    "utf8",
  );
  try {
    const { stdout, stderr, status } = spawnSync("bash", ["-c", script], {
      cwd: directory,
      encoding: "utf8",
      env: {
        PATH: `${bin}:${process.env["PATH"]}`,
        ETCDCTL_ENDPOINTS: member.endpoint,
        // The default of five seconds may be too short on a busy host.
        ETCDCTL_COMMAND_TIMEOUT: "60s",
      },
    });
    assert.equal(status, 0, stderr);
    await checkRestored(etcd, join(directory, "restored"));
    return normalize(stdout);
  } finally {
    await member.stop();
  }
}

/** Checks that a member starts on the restored data, and that the revision was bumped. */
async function checkRestored(etcd: string, dataDir: string): Promise<void> {
  const flags = ["--force-new-cluster"];
  const member = await MemberProcess.start(etcd, dataDir, await freePorts(), flags);
  try {
    const { kvs, header } = await member.client.kv.range({ key: bytes("newkey") });
    assert.equal(Buffer.from(kvs[0]!.value).toString(), "123");
    assert.ok(header!.revision > 1e9);
    await assert.rejects(member.client.kv.range({ key: bytes("newkey"), revision: 1e9 - 1 }), {
      message: "etcdserver: mvcc: required revision has been compacted",
    });
  } finally {
    await member.stop();
  }
}

/** Removes numbers, sizes, the column widths that depend on them, and log lines. */
function normalize(text: string): string {
  return text
    .split("\n")
    .filter((line) => !/^\{|^\d{4}-\d\d-\d\d|^\s*$/.test(line))
    .map((line) => line.replace(/[│|┌┐└┘├┤┬┴┼─+-]+/g, "|").replace(/\s+/g, " "))
    .map((line) => line.replace(/\d+(\.\d+)?(ms|µs|s|m)\b/g, "TIME"))
    .map((line) => (/^(exit|rev)/.test(line) ? line : withoutNumbers(line)))
    .map((line) => line.trim())
    .join("\n");
}

/** Removes decimal and hexadecimal numbers, and sizes. */
function withoutNumbers(line: string): string {
  const plain = line.replace(/\b(?=[0-9a-f]*\d)[0-9a-f]+\b/g, "N");
  return plain.replace(/N(\.N)?( [kMG]?B|%)?/g, "N");
}

test("the commands in etcd's maintenance guide have the same output", {
  timeout: 600_000,
}, async () => {
  const stock = stockPrograms("3.7");
  const tools = dirname(stock.etcdctl);
  const expected = await run("stock", stock.etcd, tools);
  assert.match(expected, /mvcc: database space exceeded/);
  assert.match(expected, /alarm:NOSPACE/);
  assert.match(expected, /rev is a number: 1/);
  assert.equal(await run("stock-tools", OUR_ETCD, tools), expected);
  assert.equal(await run("ours", OUR_ETCD, ours), expected);
});
