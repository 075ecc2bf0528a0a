// Programs with `quorate-client/core`, bundled in one file and run against a member. Only these
// tests see the short property names of scripts/small-client.mjs.

import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { mkdtempSync, rmSync, statSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { createInterface } from "node:readline";
import { after, type TestContext, test } from "node:test";
import { build } from "esbuild";
import { MemberProcess, OUR_ETCD } from "../compat/member-process.ts";
import { freePorts } from "../ports.ts";
import { findRoot } from "../tidy/source-file.ts";

/** docs/client.md names both sizes. */
const SIZE_MAX_BYTES = 60_000;
const WITH_TLS_MAX_BYTES = 65_000;
/** Ends a program that hangs, so that its test fails. */
const RUN_MAX_MS = 60_000;

const folder = mkdtempSync(join(tmpdir(), "quorate-core-"));
after(() => rmSync(folder, { recursive: true, force: true }));

/** Bundles and starts a program. Returns its size, and a function that reads its next line. */
async function start(t: TestContext, contents: string) {
  const outfile = join(folder, "program.mjs");
  await build({
    stdin: { contents, resolveDir: join(findRoot(), "packages", "client") },
    ...{ bundle: true, minify: true, platform: "node", format: "esm", outfile },
  });
  const child = spawn(process.execPath, [outfile], {
    stdio: ["ignore", "pipe", "inherit"],
    timeout: RUN_MAX_MS,
  });
  t.after(() => child.kill());
  const lines = createInterface(child.stdout)[Symbol.asyncIterator]();
  const sizeBytes = statSync(outfile).size;
  t.diagnostic(`${sizeBytes} bytes`);
  return { sizeBytes, line: async () => (await lines.next()).value };
}

test("a program of 60 kB logs in, reads, writes, and watches through outages", async (t) => {
  const [data, ports] = [join(folder, "plain"), await freePorts()];
  let member = await MemberProcess.start(OUR_ETCD, data, ports);
  t.after(() => member.stop("SIGKILL"));
  const { auth } = member.client;
  await auth.userAdd({ name: "root", password: "secret" });
  await auth.userGrantRole({ user: "root", role: "root" });
  await auth.authEnable();
  const { sizeBytes, line } = await start(
    t,
    `import { connect } from "quorate-client/core";
    const login = { username: "root", password: "secret" };
    const etcd = await connect("${member.endpoint}", { ...login, connectTimeoutMs: 5e4 });
    const changes = etcd.watch("a");
    await changes.started;
    await etcd.put("a", "1");
    console.log(await etcd.get("a"));
    const { reason } = await new Promise((resolve) => etcd.on("disconnected", resolve));
    console.log(reason);
    await etcd.put("a", "2", { retry: "idempotent", timeoutMs: 0 });
    for await (const { value } of changes) console.log(value);`,
  );
  assert.equal(await line(), "1");
  // The connection stays open, so only the member checks can notice this.
  member.child.kill("SIGSTOP");
  assert.equal(await line(), "the member does not respond");
  await member.stop("SIGKILL");
  member = await MemberProcess.start(OUR_ETCD, data, ports);
  assert.deepEqual([await line(), await line()], ["1", "2"]);
  assert.ok(sizeBytes <= SIZE_MAX_BYTES, `${sizeBytes} bytes`);
});

test("TLS works with loadTls, and is refused without it", async (t) => {
  const [ports, other] = [await freePorts(), await freePorts()];
  const url = `https://127.0.0.1:${other.client}`;
  const flags = ["--auto-tls", "--listen-client-urls", `http://127.0.0.1:${ports.client},${url}`];
  const member = await MemberProcess.start(OUR_ETCD, join(folder, "tls"), ports, flags);
  t.after(() => member.stop("SIGKILL"));
  const { sizeBytes, line } = await start(
    t,
    `import { connect, loadTls } from "quorate-client/core";
    const show = (error) => console.log(error.message);
    await connect("${url}").catch(show);
    await connect("${member.endpoint}", { ca: "any" }).catch(show);
    await connect("${url}", { loadTls }).catch(show);
    const etcd = await connect("${url}", { loadTls, rejectUnauthorized: false });
    console.log(await etcd.count());`,
  );
  assert.match(await line(), /needs the option loadTls/);
  assert.match(await line(), /needs the option loadTls/);
  assert.match(await line(), /x509: /);
  assert.equal(await line(), "0");
  assert.ok(sizeBytes <= WITH_TLS_MAX_BYTES, `${sizeBytes} bytes`);
});

test("results and errors are those of the whole client", async (t) => {
  const member = await MemberProcess.start(OUR_ETCD, join(folder, "both"), await freePorts());
  t.after(() => member.stop("SIGKILL"));
  const { line } = await start(
    t,
    `import * as core from "quorate-client/core";
    import * as whole from "quorate-client";
    const [small, large] = [new core.CoreEtcd("${member.endpoint}"), new whole.Etcd("${member.endpoint}")];
    const revision = await small.put("n/a", "1");
    await small.put("n/bad", "{");
    await small.put("n/a", "2");
    await large.raw.kv.compact({ revision });
    const first = async (changes) => { for await (const change of changes) return change; };
    for (const etcd of [small, large]) {
      const store = etcd.typed("n/", core.json()).with({ onInvalid: "skip" });
      await store.put("x/1", 1);
      await store.put("x/2", 2);
      console.log(JSON.stringify(await Promise.allSettled([
        store.prefix, await store.delete("x/1"), await store.namespace("x/").deleteAll(""),
        store.count(), store.entry("a", { revision, serializable: true }), store.get("bad"),
        first(store.watch("", { from: revision + 1, previous: true })),
        first(store.watchKey("a", { from: 1 })),
        store.get("a", { revision: 1 }),
      ])));
      await etcd.close();
    }
    await small.put("a", "1", { ttlSeconds: 1 }).catch(({ name }) => console.log(name));`,
  );
  const results = await line();
  assert.match(results, /InvalidValue.*"previous":1.*Compacted/);
  assert.equal(results, await line());
  assert.equal(await line(), "TypeError");
});
