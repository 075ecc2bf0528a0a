// Runs `etcdctl export` and `import` in-process against an embedded member with low request limits.

import assert from "node:assert/strict";
import { readdirSync, readFileSync, statSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { after, before, test } from "node:test";
import { gzipSync } from "node:zlib";
import { bytes, text } from "../../../src/client/rpc/bytes.ts";
import type { CallEngine } from "../../../src/client/rpc/call-engine.ts";
import { Client } from "../../../src/client/rpc/client.ts";
import { prefixEnd } from "../../../src/client/rpc/key-range.ts";
import type { EmbeddedCluster } from "../../../src/embed/embedded.ts";
import { startEtcd } from "../../../src/embed/start-etcd.ts";
import { Paths } from "../../../src/wire/generated/services.ts";
import { type LiveSetup, runLive } from "../../support/live-etcdctl.ts";
import { temporaryDirectory } from "../../support/temporary-directory.ts";

const root = temporaryDirectory("export");
let cluster: EmbeddedCluster;
let client: Client;

before(async () => {
  const flags = ["--max-txn-ops=16", "--max-request-bytes=20000"];
  cluster = await startEtcd({ memory: true, flags });
  client = new Client({ endpoints: cluster.endpoints });
});

after(async () => {
  client.close();
  await cluster.stop();
});

const etcdctl = (args: string, setup?: LiveSetup) =>
  runLive([`--endpoints=${cluster.endpoints}`, ...args.split(" ")], setup);

async function put(key: string, value: string, lease = 0n): Promise<number> {
  return (await client.kv.put({ key: bytes(key), value: bytes(value), lease })).header!.revision;
}

async function list(prefix: string): Promise<string[]> {
  const { kvs } = await client.kv.range({ key: bytes(prefix), rangeEnd: prefixEnd(bytes(prefix)) });
  return kvs.map(({ key, value }) => `${text(key).slice(prefix.length)}=${text(value)}`);
}

/** `pairs` have the form that `list` returns. */
function fileOf(prefix: string, pairs: readonly string[]): string {
  const keys = pairs
    .map((pair) => pair.split("="))
    .map(([name, value]) => ({ key: prefix + name, value }));
  const lines = [{ format: "quorate-export", version: 1, prefix }, ...keys, { end: true }];
  return lines.map((line) => `${JSON.stringify(line)}\n`).join("");
}

const manyPairs = Array.from({ length: 300 }, (_, at) => `${1000 + at}=${at}`);

/** Calls `hook` with the path of each unary call that has succeeded. */
function afterCalls(hook: (path: string) => Promise<unknown>): (engine: CallEngine) => void {
  return (engine) => {
    const unary = engine.unary.bind(engine);
    engine.unary = async (method, request, options) => {
      const response = await unary(method, request, options);
      await hook(method.path);
      return response;
    };
  };
}

test("an export has the keys of one revision, and a failed one keeps the old file", async () => {
  const revision = await put("/a/1", "old");
  const path = join(root, "a.jsonl");
  const onOpen = afterCalls(() => Promise.all([put("/a/1", "new"), put("/a/2", "new")]));
  const { out } = await etcdctl(`export /a/ ${path} -w json`, { onOpen });
  assert.deepEqual(JSON.parse(out), { revision, keys: 1, leasedKeys: 0 });
  const expected = `{"format":"quorate-export","version":1,"encoding":"✓ UTF-8","prefix":"/a/","revision":${revision}}
{"key":"/a/1","value":"old"}
{"end":true,"keys":1}
`;
  assert.equal(readFileSync(path, "utf8"), expected);
  assert.equal(statSync(path).mode & 0o777, 0o600);
  assert.equal((await etcdctl(`export /a/ --rev=${revision}`)).out, expected);

  const compact = async () => client.kv.compact({ revision: await put("/a/1", "newer") });
  const failed = await etcdctl(`export /a/ ${path}`, { onOpen: afterCalls(compact) });
  assert.match(failed.err, /the export failed: .*compacted/);
  assert.equal(readFileSync(path, "utf8"), expected);
  assert.deepEqual(readdirSync(root), ["a.jsonl"]);
});

test("a snapshot gives the same export as the cluster, unless it is corrupted", async () => {
  const revision = await put("/snap/0", "old");
  await Promise.all(manyPairs.map((pair) => put(`/snap/${pair}`, pair)));
  const path = join(temporaryDirectory("export"), "saved.db");
  assert.equal((await etcdctl(`snapshot save ${path}`)).code, 0);
  const offline = (flags: string[]) =>
    runLive(["export", "/snap/", `--snapshot=${path}`, ...flags]);
  for (const flags of [[], [`--rev=${revision}`]]) {
    const { code, out } = await offline(flags);
    assert.equal(code, 0);
    assert.equal(out, (await etcdctl(["export /snap/", ...flags].join(" "))).out);
  }
  assert.match((await offline(["--rev=99999"])).err, /future revision/);

  const saved = readFileSync(path);
  const outputs = async () => [
    await offline([]),
    await runLive(["history", "/snap/0", `--snapshot=${path}`]),
  ];
  const expected = await outputs();
  assert.match(expected[1]!.out, /old/);
  writeFileSync(path, gzipSync(saved));
  assert.deepEqual(await outputs(), expected);

  const changed = Buffer.from(
    saved.toString("latin1").replaceAll("1299=299", "1299=298"),
    "latin1",
  );
  const withoutHash = changed.subarray(0, -32);
  for (const [content, reason] of [
    [changed, /failed to read a snapshot: expected sha256/],
    [withoutHash, /checksum mismatch in keys and values.*etcdutl recover/],
    ["age-encryption.org/v1\n", /is encrypted; decrypt it first/],
  ] as const) {
    writeFileSync(path, content);
    for (const { code, out, err } of await outputs()) {
      assert.deepEqual([code, out], [1, ""]);
      assert.match(err, reason);
    }
  }
});

test("an import renames, shows its plan, and asks only before it overwrites", async () => {
  const run = (pairs: string[], flags = "", setup?: LiveSetup) =>
    etcdctl(`import - --dest-prefix=/b/${flags}`, { stdin: fileOf("/old/", pairs), ...setup });
  assert.equal((await run(["1=a", "2=a", "4=a"])).code, 0);

  const pairs = ["3=b", "1=a", "2=b"];
  const unconfirmed = await run(pairs);
  assert.equal(
    unconfirmed.out,
    `Importing 3 keys from "/old/" into "/b/".

Create 1 key missing from the cluster:
  "/b/3"

OVERWRITE 1 key with a different value:
  "/b/2"

Keep 1 key with the same value:
  "/b/1"

`,
  );
  assert.match(unconfirmed.err, /confirmation required/);
  assert.equal(JSON.parse((await run(pairs, " --dry-run -w json")).out).result, "dry-run");
  assert.deepEqual(await list("/b/"), ["1=a", "2=a", "4=a"]);

  const raced = await run(pairs, "", { atPrompt: () => put("/b/3", "theirs") });
  assert.equal(raced.code, 1);
  assert.match(raced.out, /another client changed .*\n {2}"\/b\/3"/);
  assert.deepEqual(await list("/b/"), ["1=a", "2=b", "3=theirs", "4=a"]);

  const { result, applied } = JSON.parse((await run(pairs, " --yes -w json")).out);
  assert.deepEqual([result, applied.overwrite], ["imported", { count: 1, keys: [btoa("/b/3")] }]);
});

test("an import writes nothing if the end of a long file is wrong", async () => {
  const file = fileOf("/c/", manyPairs);
  for (const [stdin, error] of [
    [file.replace('{"end":true}\n', ""), /line 301: the file is truncated/],
    [file.slice(0, -20), /line 301: not a complete JSON object/],
    [fileOf("/c/", [...manyPairs, "1001=x"]), /line 302: the key "\/c\/1001" is also in line 3\./],
  ] as const) {
    const { code, err } = await etcdctl("import -", { stdin });
    assert.equal(code, 1);
    assert.match(err, error);
  }
  assert.match((await etcdctl(`import ${root}/none`)).err, /no such file or directory/);
  const emptyKey = await etcdctl("import - --dest-prefix=", { stdin: fileOf("/c/", ["=1"]) });
  assert.match(emptyKey.err, /line 2: the key would be empty/);
  assert.deepEqual(await list("/c/"), []);
});

test("a repeated import writes only what an interrupted one has not", async () => {
  const stdin = fileOf("/d/", manyPairs);
  const onOpen = afterCalls(async (path) => {
    if (path === Paths.KV.Txn) throw new Error("the response was lost");
  });
  assert.match((await etcdctl("import -", { stdin, onOpen })).err, /incomplete: the response was/);
  const done = (await list("/d/")).length;
  assert.ok(done > 0 && done < manyPairs.length);

  const { out, err } = await etcdctl("import -", { stdin, isStderrTerminal: true });
  assert.match(out, new RegExp(`Imported ${manyPairs.length - done} keys`));
  assert.match(err, /% \d+ keys written/);
  assert.deepEqual(await list("/d/"), manyPairs);
  assert.match((await etcdctl("import -", { stdin })).out, /There is nothing to import/);
});

test("an import lists a key that is too large, and writes the others", async () => {
  const stdin = fileOf("/e/", ["1=a", `2=${"x".repeat(30_000)}`, "3=a"]);
  const { code, out } = await etcdctl("import -", { stdin });
  assert.equal(code, 1);
  assert.match(out, /too large for a transaction:\n {2}"\/e\/2"/);
  assert.deepEqual(await list("/e/"), ["1=a", "3=a"]);
});

test("keys with a lease are listed, and imported only on request", async () => {
  const { id } = await client.lease.leaseGrant({ ttl: 600 });
  await put(`/f/lock/${id.toString(16)}`, "", id);
  await put("/f/service", "up", id);
  await put("/f/taken", "ours");
  await put("/g/taken", "theirs", id);
  const { out: stdin, err } = await etcdctl("export /f/");
  assert.match(err, /Exported 3 keys .* 2 of them with a lease/);

  const { out } = await etcdctl("import - --dest-prefix=/g/ --yes", { stdin });
  assert.match(out, /live lease.*\n {2}"\/g\/taken"\n\n.*had a lease.*\n {2}"\/g\/service"/);
  assert.deepEqual(await list("/g/"), ["taken=theirs"]);
  await etcdctl("import - --dest-prefix=/g/ --yes --detach-leases", { stdin });
  await client.lease.leaseRevoke({ id });
  assert.deepEqual(await list("/g/"), ["service=up"]);
});

test("a control key is imported only if --dest-prefix selects it", async () => {
  for (const [stdin, flags] of [
    [fileOf("", ["quorate.io/test=1"]), ""],
    [fileOf("quorate.io/", ["test=1"]), ""],
    [fileOf("/h/", ["quorate.io/test=1"]), " --dest-prefix="],
  ] as const) {
    const { out } = await etcdctl(`import - --yes${flags}`, { stdin });
    assert.match(out, /Skip 1 key for cluster settings.*\n {2}"quorate.io\/test"/);
  }
  assert.deepEqual(await list("quorate.io/test"), []);
  await etcdctl("import - --dest-prefix=quorate.io/", { stdin: fileOf("quorate.io/", ["test=1"]) });
  assert.deepEqual(await list("quorate.io/test"), ["=1"]);
});
