// How the client affects the process that uses it.

import assert from "node:assert/strict";
import { spawnSync } from "node:child_process";
import { type EventEmitter, once } from "node:events";
import { mkdtempSync, rmSync } from "node:fs";
import { createServer as createWebServer } from "node:http";
import { createServer } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { after, before, test } from "node:test";
import { inspect } from "node:util";
import { connect, Etcd, type EtcdError } from "../../../packages/client/src/index.ts";
import { TYPESCRIPT_ARGS } from "../../../tools/paths.ts";
import { MemberProcess, OUR_ETCD } from "../../support/member-process.ts";
import { freePort, freePorts } from "../../support/ports.ts";

const root = mkdtempSync(join(tmpdir(), "quorate-process-"));
let member: MemberProcess;
before(async () => {
  member = await MemberProcess.start(OUR_ETCD, join(root, "data"), await freePorts());
});
after(async () => {
  await member.stop();
  rmSync(root, { recursive: true, force: true });
});

/** Runs a script with a connected client, and kills it if it does not exit on its own. */
function run(program: string): { status: number | null; stdout: string; stderr: string } {
  const entry = new URL("../../../packages/client/src/index.ts", import.meta.url).href;
  const text = `import { connect } from ${JSON.stringify(entry)};
    const etcd = await connect(${JSON.stringify(member.endpoint)});
    ${program}`;
  const args = [...TYPESCRIPT_ARGS, "--input-type=module", "-e", text];
  return spawnSync(process.execPath, args, { encoding: "utf8", timeout: 60_000 });
}

test("an idle client lets the process exit", () => {
  const { status, stdout, stderr } = run('await etcd.put("a", "1"); console.log("done");');
  assert.equal(stdout, "done\n", stderr);
  assert.equal(status, 0);
});

test("a closed client lets the process exit despite open locks and watches", () => {
  const { status, stdout, stderr } = run(`
    etcd.on("leaseLost", () => console.log("lost"));
    await etcd.register("r", "1", { ttlSeconds: 3600 });
    await etcd.lock("l", { ttlSeconds: 3600 });
    await etcd.mirror("m");
    await etcd.watch("w").started;
    etcd.close();`);
  assert.equal(stdout, "", stderr);
  assert.equal(status, 0);
});

test("the process exits after breaking out of an observe loop", () => {
  const { status, stdout, stderr } = run(`
    const election = etcd.election("left");
    await election.lead("first", async ({ proclaim }) => {
      for await (const value of election.observe()) {
        console.log(value);
        if (value === "second") break;
        await proclaim("second");
      }
    });`);
  assert.equal(stdout, "first\nsecond\n", stderr);
  assert.equal(status, 0);
});

test("a client with a password waits for the full connectTimeoutMs", async () => {
  // Longer than the default call timeout, which would report DeadlineExceeded instead.
  const options = { username: "a", password: "b", connectTimeoutMs: 10_100 };
  await assert.rejects(connect(`127.0.0.1:${await freePort()}`, options), { code: "Unavailable" });
});

test("an error in a listener is an uncaught exception, and the mirror continues", () => {
  const { stdout, stderr } = run(`
    process.on("uncaughtException", ({ message }) => console.log(message));
    const mirror = await etcd.mirror("listened/");
    const changed = new Promise((resolve) => {
      mirror.on("change", ({ value }) => { throw new Error("a bug at " + value); });
      mirror.on("change", ({ value }) => { if (value === "2") setImmediate(resolve); });
    });
    await etcd.put("listened/a", "1");
    await etcd.put("listened/a", "2");
    await changed;
    console.log(mirror.get("listened/a"));
    etcd.close();`);
  assert.equal(stdout, "a bug at 1\na bug at 2\n2\n", stderr);
});

test("many calls may share a signal", () => {
  const { stderr } = run(`
    const { signal } = new AbortController();
    const calls = Array.from({ length: 50 }, () => etcd.get("a", { signal }));
    await Promise.all(calls);
    const watches = Array.from({ length: 50 }, () => etcd.watch("a", { signal }));
    await Promise.all(watches.map(({ started }) => started));
    etcd.close();`);
  assert.equal(stderr, "");
});

test("a watch keeps the process alive until an event arrives", () => {
  // The timer does not keep the process alive, so it fires only if the watch does.
  const { status, stdout, stderr } = run(`
    const watching = etcd.watch("w/");
    await watching.started;
    setTimeout(() => etcd.put("w/1", "x"), 100).unref();
    for await (const { value } of watching) { console.log(value); break; }`);
  assert.equal(stdout, "x\n", stderr);
  assert.equal(status, 0);
});

test("a failed connection reports the reason", async () => {
  const port = await freePort();
  const options = { connectTimeoutMs: 1000 };
  await assert.rejects(connect(`127.0.0.1:${port}`, options), /connection refused/);
  const silent = createServer(() => {});
  await new Promise<void>((resolve) => silent.listen(port, "127.0.0.1", resolve));
  await assert.rejects(connect(`127.0.0.1:${port}`, options), { name: "EtcdError" });
  silent.close();
  await assert.rejects(connect("nonsense", options), {
    message:
      "cannot connect to nonsense: dial tcp: address nonsense: missing port in address " +
      "(use host:port, such as localhost:2379)",
  });
  const secure = `https://${member.endpoint.replace("http://", "")}`;
  // Loading the TLS module can take more than a second on a busy host.
  await assert.rejects(connect(secure, { connectTimeoutMs: 3000 }), /use an http:\/\/ endpoint/);
  const web = createWebServer((_, response) => response.end("hello")).listen(port, "127.0.0.1");
  await assert.rejects(
    connect(`127.0.0.1:${port}`, options),
    /responded, but is not an etcd server/,
  );
  web.close();
  await assert.rejects(connect(undefined as unknown as string), /endpoints must be a string/);
  await assert.rejects(connect([], options), /at least one endpoint/);
  await assert.rejects(connect("a:1", { username: "root" }), /requires "password"/);
});

test("a write that reached no member fails with a definite outcome", async () => {
  const ports = await freePorts();
  const other = await MemberProcess.start(OUR_ETCD, join(root, "other"), ports);
  await using etcd = await connect(other.endpoint);
  await other.stop();
  await assert.rejects(etcd.put("a", "1"), (error: EtcdError) => {
    assert.equal(error.code, "Unavailable");
    assert.equal(error.outcomeUnknown, false);
    assert.doesNotMatch(error.message, /may have been applied/);
    return true;
  });
});

test("a client can be constructed synchronously, and inspects as one line", async () => {
  await using etcd = new Etcd(member.endpoint);
  assert.equal(await etcd.count("none"), 0);
  await etcd.ready();
  assert.equal(inspect(etcd), "Etcd {}");
  await using other = new Etcd(`127.0.0.1:${await freePort()}`, { connectTimeoutMs: 500 });
  await assert.rejects(other.ready(), /connection refused/);
  await assert.rejects(other.get("a"), /connection refused/);
  assert.throws(() => new Etcd([]), /at least one endpoint/);
});

test("off, once and Node's events.once work with a client", async () => {
  await using etcd = new Etcd(member.endpoint);
  const seen: string[] = [];
  const removed = (): void => void seen.push("removed");
  etcd.on("connected", removed);
  etcd.off("connected", removed);
  etcd.once("connected", () => seen.push("once"));
  const [[event], same] = await Promise.all([
    once(etcd as unknown as EventEmitter, "connected"),
    etcd.once("connected"),
    etcd.ready(),
  ]);
  assert.deepEqual(event, { endpoint: member.endpoint });
  assert.equal(same, event);
  assert.deepEqual(seen, ["once"]);
});

test("a mirror is a map, and its events can be awaited", async () => {
  await using etcd = await connect(member.endpoint);
  await etcd.put("map/a", "1");
  const mirror = await etcd.mirror("map/");
  const map: ReadonlyMap<string, string> = mirror;
  const seen: unknown[] = [];
  map.forEach((value, key, all) => {
    seen.push(value, key, all === mirror);
  });
  assert.deepEqual(seen, ["1", "map/a", true]);
  const change = once(mirror as unknown as EventEmitter, "change");
  await etcd.put("map/b", "2");
  assert.equal((await change)[0].key, "map/b");
  assert.deepEqual(
    [...new Map(map)],
    [
      ["map/a", "1"],
      ["map/b", "2"],
    ],
  );
});

test("events report when members connect and disconnect", async () => {
  const etcd = await connect(member.endpoint);
  const gone = new Promise<string>((resolve) => {
    etcd.on("disconnected", ({ endpoint }) => resolve(endpoint));
  });
  await member.kill();
  assert.equal(await gone, member.endpoint);
  void etcd.close();
});
