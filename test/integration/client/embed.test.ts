// Members that run inside the test process.

import assert from "node:assert/strict";
import { spawnSync } from "node:child_process";
import { existsSync, mkdtempSync, readdirSync, readlinkSync, rmSync, writeFileSync } from "node:fs";
import { type AddressInfo, createServer, Server } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { test } from "node:test";
import { connect } from "../../../packages/client/src/index.ts";
import { StartedMember, startEtcd } from "../../../src/embed/start-etcd.ts";
import type { File, OpenOptions } from "../../../src/io/io.ts";
import { NodeDisk } from "../../../src/io/node-disk.ts";
import { TYPESCRIPT_ARGS } from "../../../tools/paths.ts";
import { freePort } from "../../support/ports.ts";
import { until } from "../../support/until.ts";

test("an in-memory member serves clients", async () => {
  await using etcd = await startEtcd({ memory: true });
  await using client = await connect(etcd.endpoints);
  await client.put("a", "1");
  assert.equal(await client.get("a"), "1");
});

test("an in-memory member's generated certificates are removed when it stops", async () => {
  const files: string[] = [];
  const etcd = await startEtcd({
    memory: true,
    flags: ["--auto-tls"],
    log: ({ message, fields }) => {
      if (message === "created key file") files.push(String(fields["path"]));
    },
  });
  assert.equal(files.length, 1);
  assert.ok(files[0]!.startsWith(tmpdir()), files[0]);
  await etcd.stop();
  assert.equal(existsSync(files[0]!), false);
});

test("members with --auto-join need no etcd init, neither at first nor with data", async (t) => {
  const dataDir = mkdtempSync(join(tmpdir(), "quorate-embed-"));
  t.after(() => rmSync(dataDir, { recursive: true }));
  writeFileSync(join(dataDir, "secret"), "0123456789abcdef");
  const flags = ["--auto-join", `--auto-join-secret-file=${join(dataDir, "secret")}`];
  for (const expected of [undefined, "1"]) {
    await using etcd = await startEtcd({ members: 3, dataDir, flags });
    await using client = await connect(etcd.endpoints);
    assert.equal(await client.get("a"), expected);
    await client.put("a", "1");
  }
});

test("a three-member cluster tolerates a stopped member, which rejoins with its data", async () => {
  for (const memory of [true, false]) {
    await using etcd = await startEtcd({ members: 3, memory });
    await using client = await connect(etcd.endpoints);
    await client.put("a", "1");
    const [first] = etcd.members;
    await first!.stop();
    await client.put("a", "2");
    await first!.start();
    await using direct = await connect(first!.endpoint);
    assert.equal(await direct.get("a"), "2");
  }
});

test("the data directory is preserved, and the requested port is used", async () => {
  const dataDir = mkdtempSync(join(tmpdir(), "quorate-kept-"));
  const levels = new Set<string>();
  const etcd = await startEtcd({ dataDir, log: ({ level }) => levels.add(level) });
  const port = Number(new URL(etcd.endpoints[0]!).port);
  await using client = await connect(etcd.endpoints);
  await client.put("a", "1");
  await etcd.stop();
  assert.ok(existsSync(join(dataDir, "m1", "member")));
  assert.ok(levels.has("info"));
  await using again = await startEtcd({ dataDir, port });
  assert.equal(again.endpoints[0], etcd.endpoints[0]);
  assert.equal(await client.get("a"), "1");
  rmSync(dataDir, { recursive: true });
});

test("a three-member cluster restarts from its data directory", async () => {
  const dataDir = mkdtempSync(join(tmpdir(), "quorate-kept-"));
  for (const previous of [undefined, "1", "2"]) {
    await using etcd = await startEtcd({ members: 3, dataDir });
    await using client = await connect(etcd.endpoints);
    assert.equal(await client.get("a"), previous);
    await client.put("a", String(Number(previous ?? 0) + 1));
  }
  await assert.rejects(startEtcd({ dataDir }), /contains data for 3 members, not 1/);
  rmSync(dataDir, { recursive: true });
});

test("no other process can take a port during startup", async (t) => {
  const thieves: Server[] = [];
  t.after(() => {
    for (const thief of thieves) thief.close();
  });
  const { close } = Server.prototype;
  // Takes each port as soon as it is released.
  const closing = t.mock.method(Server.prototype, "close", function (this: Server, done) {
    const address = this.address() as AddressInfo | null;
    return close.call(this, () => {
      const thief = createServer().unref().listen(address?.port, "127.0.0.1");
      thieves.push(thief);
      thief.once("listening", () => done?.());
    });
  } satisfies typeof close);
  const etcd = await startEtcd({ members: 2, memory: true });
  closing.mock.restore();
  await etcd.stop();
});

test("a failed start throws an error with the reason, and the process continues", async () => {
  await using etcd = await startEtcd({ memory: true });
  const port = Number(new URL(etcd.endpoints[0]!).port);
  await assert.rejects(startEtcd({ memory: true, port }), /address already in use/);
  for (const [flag, reason] of [
    ["--no-such-flag", /m1 has invalid flags: .*no-such-flag/],
    ["--initial-cluster-state=odd", /m1 has invalid flags: .*odd/],
  ] as const) {
    await assert.rejects(startEtcd({ memory: true, flags: [flag] }), reason);
  }
  await assert.rejects(startEtcd({ members: 0 }), RangeError);
  await assert.rejects(startEtcd({ memory: true, dataDir: "/tmp" }), TypeError);
});

test("one member's failure aborts the startup of the whole cluster", async () => {
  // A file is in the way of m2's data directory, and the other members wait for m2.
  for (const members of [2, 3]) {
    const dataDir = mkdtempSync(join(tmpdir(), "quorate-broken-"));
    writeFileSync(join(dataDir, "m2"), "");
    await assert.rejects(startEtcd({ members, dataDir }), /m2: not a directory/);
    rmSync(dataDir, { recursive: true });
  }
});

test("after a stop or a failed start, no handles or signal handlers remain", () => {
  const dataDir = mkdtempSync(join(tmpdir(), "quorate-broken-"));
  writeFileSync(join(dataDir, "m2"), "");
  // The process exits only if no ports are left open.
  const text = `import { startEtcd } from "${urlOf("src/embed/start-etcd")}";
    const etcd = await startEtcd({ members: 2 });
    await etcd.stop();
    await startEtcd({ members: 3, dataDir: "${dataDir}" }).catch(() => console.log("failed"));
    console.log(process.listenerCount("SIGTERM") + process.listenerCount("uncaughtException"));`;
  assert.equal(outputOf(text), "failed\n0\n");
  rmSync(dataDir, { recursive: true });
});

test("a fatal error stops only the member, and start rejects with the cause", async () => {
  const port = await freePort();
  // WAL writes fail either during startup or afterward.
  const text = `import { connect } from "${urlOf("packages/client/src/index")}";
    import { StartedMember } from "${urlOf("src/embed/start-etcd")}";
    import { MemoryDisk } from "${urlOf("src/io/memory-disk")}";
    let isFull = true;
    class SmallDisk extends MemoryDisk {
      open(path, options) {
        const file = super.open(path, options);
        const { write } = file;
        file.write = (bytes, position, done) =>
          isFull && path.endsWith("wal")
            ? void setImmediate(done, new Error("disk is full"))
            : write.call(file, bytes, position, done);
        return file;
      }
    }
    const client = "http://127.0.0.1:${port}";
    const flags = ["--listen-client-urls", client, "--advertise-client-urls", client,
      "--listen-peer-urls", "http://127.0.0.1:0", "--name", "default"];
    const fresh = () =>
      new StartedMember({ name: "default", endpoint: client, flags, disk: new SmallDisk() });
    const first = fresh();
    await first.start().catch((error) => console.log(error.message));
    await first.stop();
    isFull = false;
    const second = fresh();
    await second.start();
    const etcd = await connect(client);
    await etcd.put("a", "1");
    isFull = true;
    await etcd.put("a", "2", { timeoutMs: 60_000 }).catch(({ code }) => console.log(code));
    console.log(second.isRunning);
    etcd.close();`;
  const lines = ["stopping after an unrecoverable error: disk is full", "Stopped", "false", ""];
  assert.equal(outputOf(text), lines.join("\n"));
});

test("a member that stopped on a full disk restarts with its data", async () => {
  const dataDir = mkdtempSync(join(tmpdir(), "quorate-full-"));
  let isFull = false;
  class SmallDisk extends NodeDisk {
    override open(path: string, options: OpenOptions): File {
      const file = super.open(path, options);
      const write = file.write.bind(file);
      file.write = (bytes, position, done) => {
        if (isFull) setImmediate(done, new Error("disk is full"));
        else write(bytes, position, done);
      };
      return file;
    }
  }
  const endpoint = `http://127.0.0.1:${await freePort()}`;
  const client = ["--listen-client-urls", endpoint, "--advertise-client-urls", endpoint];
  const peer = ["--listen-peer-urls", "http://127.0.0.1:0", "--name", "default"];
  const flags = [...client, ...peer, "--data-dir", dataDir];
  const member = new StartedMember({
    name: "default",
    endpoint,
    flags,
    disk: new SmallDisk(),
    log: undefined,
  });
  await member.start();
  await using etcd = await connect(endpoint);
  for (const value of ["1", "2"]) {
    await etcd.put("a", value);
    isFull = true;
    await assert.rejects(etcd.put("a", "lost", { timeoutMs: 1000 }));
    await until(() => !member.isRunning);
    await assert.rejects(member.start(), /disk is full/);
    isFull = false;
    await member.start();
    assert.equal(await etcd.get("a"), value);
  }
  isFull = true;
  await assert.rejects(etcd.put("a", "lost", { timeoutMs: 1000 }));
  await member.stop();
  assert.deepEqual(openFilesUnder(dataDir), []);
  rmSync(dataDir, { recursive: true });
});

/** Returns this process's open files under `folder`, or none if /proc is not available. */
function openFilesUnder(folder: string): string[] {
  const descriptors = "/proc/self/fd";
  if (!existsSync(descriptors)) return [];
  return readdirSync(descriptors).flatMap((name) => {
    try {
      const path = readlinkSync(join(descriptors, name));
      return path.startsWith(folder) ? [path] : [];
    } catch {
      // The descriptor that readdirSync used is already closed.
      return [];
    }
  });
}

function urlOf(module: string): string {
  return new URL(`../../../${module}.ts`, import.meta.url).href;
}

/** Runs a script, which must exit on its own, and returns its output. */
function outputOf(text: string): string {
  const args = [...TYPESCRIPT_ARGS, "--input-type=module", "-e", text];
  const { status, stdout, stderr } = spawnSync(process.execPath, args, {
    encoding: "utf8",
    timeout: 120_000,
  });
  assert.equal(status, 0, stdout + stderr);
  return stdout;
}
