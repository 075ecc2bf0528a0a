// What etcd's own client sees of automatic compactions, and what is left after etcd has used the
// files.

import assert from "node:assert/strict";
import { execFileSync, spawn } from "node:child_process";
import { once } from "node:events";
import { cpSync } from "node:fs";
import { type AddressInfo, connect, createServer, type Socket } from "node:net";
import { join } from "node:path";
import { type TestContext, test } from "node:test";
import type { Client } from "../../src/client/rpc/client.ts";
import { stockBinaries } from "../../tools/stock.ts";
import { MemberProcess, OUR_ETCD } from "../support/member-process.ts";
import { freePorts } from "../support/ports.ts";
import { programPath } from "../support/programs.ts";
import { temporaryDirectory } from "../support/temporary-directory.ts";
import { atIntervals, until } from "../support/until.ts";

const root = temporaryDirectory("quiet");
const FLAGS = ["--quota-backend-bytes", "32000000"];
const VALUE = Buffer.alloc(100_000, "x");
const LIST_KEYS = 200;
const bytes = (text: string): Uint8Array => Buffer.from(text);

function etcdctl(t: TestContext, endpoint: string, ...args: string[]) {
  const child = spawn(stockBinaries("3.7")["etcdctl"]!, ["--endpoints", endpoint, ...args]);
  t.after(() => child.kill());
  const run = { out: "", err: "", exited: once(child, "close") };
  child.stdout.on("data", (chunk) => (run.out += chunk));
  child.stderr.on("data", (chunk) => (run.err += chunk));
  return run;
}

/** Overwrites a key until auto-maintenance has compacted the revisions that exist now. */
async function floodUntilCompacted({ kv }: Client, key: Uint8Array): Promise<void> {
  const { revision } = (await kv.put({ key, value: VALUE })).header!;
  for (let isCompacted = false; !isCompacted; ) {
    await kv.put({ key, value: VALUE });
    isCompacted = await kv.range({ key, revision, countOnly: true }).then(
      () => false,
      (error) => /compacted/.test(error.message) || Promise.reject(error),
    );
  }
}

test("an idle watch resumes after an automatic compaction and a restart", async (t) => {
  const [dataDir, ports] = [join(root, "watch"), await freePorts()];
  const first = await MemberProcess.start(OUR_ETCD, dataDir, ports, FLAGS);
  await first.client.kv.put({ key: bytes("/db/leader"), value: bytes("one") });
  const watch = etcdctl(t, first.endpoint, "watch", "/db/leader");
  const metrics = async () => (await fetch(`http://${first.endpoint}/metrics`)).text();
  await until(
    async () => /^etcd_debugging_mvcc_watcher_total 1$/m.test(await metrics()),
    atIntervals,
  );
  await floodUntilCompacted(first.client, bytes("/db/status"));
  await first.stop();
  const second = await MemberProcess.start(OUR_ETCD, dataDir, ports, FLAGS);
  await second.client.kv.put({ key: bytes("/db/leader"), value: bytes("two") });
  await until(() => watch.out.includes("two") || /compacted/.test(watch.err));
  // The client resumes at the revision of the first put, so etcd would send that event too.
  assert.equal(watch.out, "PUT\n/db/leader\none\nPUT\n/db/leader\ntwo\n");
  await second.stop();
});

/**
 * Returns a data directory that Quorate has compacted automatically, and in which etcd has then
 * deleted and compacted `key`. `expectCompacted` starts Quorate on it, or on a copy.
 */
async function directoryAfterEtcd(name: string) {
  const [dataDir, ports] = [join(root, name), await freePorts()];
  const key = bytes("/db/leader");
  const ours = await MemberProcess.start(OUR_ETCD, dataDir, ports, FLAGS);
  const { revision } = (await ours.client.kv.put({ key })).header!;
  await floodUntilCompacted(ours.client, bytes("/db/status"));
  assert.equal((await ours.client.kv.range({ key, revision })).count, 1);
  await ours.stop();

  const theirs = await MemberProcess.start(stockBinaries("3.7")["etcd"]!, dataDir, ports);
  await theirs.client.kv.deleteRange({ key });
  const { header } = await theirs.client.kv.put({ key: bytes("/db/status") });
  await theirs.client.kv.compact({ revision: header!.revision, physical: true });
  await theirs.stop();

  const expectCompacted = async (directory: string, flags: string[] = []): Promise<void> => {
    // At the second startup, Quorate was the last to write the file.
    for (let startup = 0; startup < 2; startup++) {
      const again = await MemberProcess.start(OUR_ETCD, directory, ports, [...FLAGS, ...flags]);
      await assert.rejects(again.client.kv.range({ key, revision }), { message: /compacted/ });
      assert.equal((await again.client.kv.range({ key: bytes("/db/status") })).count, 1);
      await again.stop();
    }
  };
  return { dataDir, expectCompacted };
}

test("a key that etcd has deleted and compacted does not make its range look quiet", async () => {
  const { dataDir, expectCompacted } = await directoryAfterEtcd("swap");
  await expectCompacted(dataDir);
});

test("every offline command works on a file that etcd has used after Quorate", async (t) => {
  const { dataDir, expectCompacted } = await directoryAfterEtcd("offline");
  const copy = (name: string): string => {
    const directory = join(root, `offline-${name}`);
    cpSync(dataDir, directory, { recursive: true });
    return directory;
  };
  const database = (directory: string): string => join(directory, "member/snap/db");
  const commands: Record<string, (directory: string) => string[]> = {
    defrag: (directory) => ["defrag", "--data-dir", directory],
    doctor: (directory) => ["doctor", directory],
    hashkv: (directory) => ["hashkv", database(directory)],
    migrate: (directory) => ["migrate", "--data-dir", directory, "--target-version", "3.6"],
    recover: (directory) => ["recover", "--data-dir", directory, "--yes"],
    status: (directory) => ["snapshot", "status", database(directory)],
  };
  const etcdutl = (args: string[]) => execFileSync(programPath("etcdutl"), args, { stdio: "pipe" });
  for (const [name, argsFor] of Object.entries(commands)) {
    await t.test(name, async () => {
      const directory = copy(name);
      etcdutl(argsFor(directory));
      await expectCompacted(directory);
    });
  }
  await t.test("restore", async () => {
    const target = join(root, "offline-restored");
    etcdutl(["snapshot", "restore", database(dataDir), "--skip-hash-check", "--data-dir", target]);
    await expectCompacted(target);
  });
  await t.test("defragmentation at startup", () =>
    expectCompacted(copy("startup"), ["--bootstrap-defrag-threshold-megabytes", "1"]),
  );
});

/**
 * Forwards connections to `port`, but stops at the first large response until `resume` is called.
 */
async function stallingProxy(t: TestContext, port: number) {
  let stalled: Socket | undefined;
  const server = createServer((client) => {
    const member = connect(port, "127.0.0.1");
    for (const socket of [client, member]) socket.on("error", () => {});
    t.after(() => member.destroy());
    client.pipe(member);
    member.on("data", (chunk) => {
      client.write(chunk);
      if (stalled === undefined && member.bytesRead > 50_000) stalled = member.pause();
    });
  });
  await once(server.listen(0, "127.0.0.1"), "listening");
  t.after(() => server.close());
  return {
    endpoint: `127.0.0.1:${(server.address() as AddressInfo).port}`,
    isStalled: () => stalled !== undefined,
    resume: () => stalled!.resume(),
  };
}

for (const [outcome, floodedKey] of [
  ["completes if its range is quiet", "/other"],
  ["fails once as compacted if its range has changed", "/list/99"],
] as const) {
  test(`a slow list that holds back needed space ${outcome}`, async (t) => {
    const dataDir = join(root, floodedKey.replaceAll("/", ""));
    const member = await MemberProcess.start(OUR_ETCD, dataDir, await freePorts(), FLAGS);
    const { kv } = member.client;
    for (let n = 0; n < LIST_KEYS; n++) await kv.put({ key: bytes(`/list/${n}`), value: VALUE });
    const proxy = await stallingProxy(t, Number(member.endpoint.split(":").at(-1)));
    const timeouts = ["--command-timeout", "60s", "--keepalive-timeout", "60s"];
    const list = etcdctl(t, proxy.endpoint, ...timeouts, "get", "--prefix", "/list/");
    await until(proxy.isStalled);
    // More history than fits beside the list, so the member cannot keep the list's revision.
    for (let n = 0; n < LIST_KEYS; n++) await kv.put({ key: bytes(floodedKey), value: VALUE });
    proxy.resume();
    const [exitCode] = await list.exited;
    if (floodedKey === "/other") {
      assert.deepEqual([exitCode, list.err], [0, ""]);
      assert.equal(list.out.trimEnd().split("\n").length, 2 * LIST_KEYS);
    } else {
      assert.deepEqual([exitCode, list.out], [1, ""]);
      assert.match(list.err, /^Error: etcdserver: mvcc: required revision has been compacted$/m);
      assert.doesNotMatch(list.err, /"attempt":1/);
    }
    await member.stop();
  });
}
