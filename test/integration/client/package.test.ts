// Tests the packed npm packages in a separate project.

import assert from "node:assert/strict";
import { execFileSync, spawnSync } from "node:child_process";
import { once } from "node:events";
import {
  cpSync,
  mkdirSync,
  mkdtempSync,
  readdirSync,
  readFileSync,
  rmSync,
  symlinkSync,
  writeFileSync,
} from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { before, test } from "node:test";
import WebSocket from "ws";
import { MemberProcess } from "../../support/member-process.ts";
import { freePorts } from "../../support/ports.ts";
import { findRoot } from "../../support/repository.ts";
import { temporaryDirectory } from "../../support/temporary-directory.ts";

interface Packed {
  readonly filename: string;
  readonly size: number;
  readonly files: readonly { readonly path: string }[];
}

/** The commands, which bundle their dependencies, make up about 90%. The S3 client is 620 kB. */
const MAX_PACKAGE_BYTES = 3_500_000;
/** The client's package has two entry points, each as an ES module and as CommonJS. */
const MAX_CLIENT_PACKAGE_BYTES = 310_000;
const repository = findRoot();
const project = temporaryDirectory("package");
const modules = join(project, "node_modules");
let packed: Packed;

before(() => {
  const args = ["pack", "--ignore-scripts", "--json", "--pack-destination", project];
  const output = execFileSync("npm", args, { cwd: repository, encoding: "utf8" });
  [packed] = JSON.parse(output) as [Packed];
  execFileSync("tar", ["-xzf", packed.filename], { cwd: project });
  mkdirSync(modules);
  cpSync(join(project, "package"), join(modules, "quorate"), { recursive: true });
  // npm installs koffi, which cannot be bundled.
  symlinkSync(join(repository, "node_modules", "koffi"), join(modules, "koffi"));
});

/** Runs a script in the project, outside of this test runner's context. */
function run(file: string, text: string, ...flags: readonly string[]) {
  writeFileSync(join(project, file), text);
  const { NODE_TEST_CONTEXT: _, ...env } = process.env;
  const options = { cwd: project, env, encoding: "utf8", timeout: 120_000 } as const;
  return spawnSync(process.execPath, [...flags, file], options);
}

test("the package is small and contains no tests", () => {
  assert.ok(packed.size < MAX_PACKAGE_BYTES, `${packed.size} bytes`);
  assert.deepEqual(
    packed.files.filter(({ path }) => /\.test\.|^(test|src|bench|scripts)\//.test(path)),
    [],
  );
});

test("the client's package is small, complete and has no dependencies", () => {
  const folder = join(repository, "packages", "client");
  const clientProject = join(project, "alone");
  const installed = join(clientProject, "node_modules", "quorate-client");
  mkdirSync(installed, { recursive: true });
  const args = ["pack", "--ignore-scripts", "--json", "--pack-destination", clientProject];
  const output = execFileSync("npm", args, { cwd: folder, encoding: "utf8" });
  const [{ filename, size }] = JSON.parse(output) as [Packed];
  assert.ok(size < MAX_CLIENT_PACKAGE_BYTES, `${size} bytes`);
  execFileSync("tar", [
    "-xzf",
    join(clientProject, filename),
    "-C",
    installed,
    "--strip-components=1",
  ]);
  const manifest = JSON.parse(readFileSync(join(installed, "package.json"), "utf8"));
  assert.equal(
    manifest.dependencies ?? manifest.optionalDependencies ?? manifest.peerDependencies,
    undefined,
  );
  // esbuild adds this error if a bundled package calls `require`, as on the first DNS query.
  assert.doesNotMatch(readFileSync(join(installed, "dist/index.js"), "utf8"), /Dynamic require of/);
  assert.match(readFileSync(join(installed, "dist/LICENSES.txt"), "utf8"), /^dns-packet /m);
  const text = `import { createRequire } from "node:module";
    const calls = [await import("quorate-client"), createRequire(import.meta.url)("quorate-client")];
    for (const { connect } of calls) {
      const options = { connectTimeoutMs: 100, ca: "none" };
      console.log(await connect("https://127.0.0.1:1", options).catch(({ name }) => name));
    }`;
  const { stdout, stderr } = run(join("alone", "program.mjs"), text);
  assert.equal(stdout, "EtcdError\nEtcdError\n", stderr);
});

test("the guide's example test file passes as ESM and as CommonJS", () => {
  const guide = readFileSync(join(repository, "docs", "client.md"), "utf8");
  const [, text = ""] = /\n## Testing\n.*?```js\n(.*?)```/s.exec(guide) ?? [];
  assert.match(text, /useEtcd\(\)/);
  const commonJs = text.replace(/^import (.*) from (.*);$/gm, "const $1 = require($2);");
  for (const [file, content] of Object.entries({ "a.test.mjs": text, "b.test.cjs": commonJs })) {
    const { status, stdout } = run(file, content, "--test", "--test-reporter=tap");
    assert.equal(status, 0, stdout);
    assert.match(stdout, /^# pass 2$/m);
  }
});

test("tests can use fake timers and mock their store's methods", () => {
  const text = `import assert from "node:assert/strict";
    import { mock, test } from "node:test";
    import { useEtcd } from "quorate/testing";
    mock.timers.enable();
    const store = useEtcd();
    test("fakes", async () => {
      await store.put("a", "1");
      mock.timers.tick(3_600_000);
      assert.equal(await store.lock("l", () => store.get("a")), "1");
      const { mock: get } = mock.method(store, "get", async () => "replaced");
      assert.equal(await store.get("a"), "replaced");
      get.restore();
      assert.equal(await store.get("a"), "1");
    });`;
  const { status, stdout } = run("fakes.test.mjs", text, "--test", "--test-reporter=tap");
  assert.equal(status, 0, stdout);
});

test("an uncaught error prints its name, without a line of bundled source", () => {
  const text = `import { connect } from "quorate";
    await connect("127.0.0.1:1", { connectTimeoutMs: 100 });`;
  const { stderr } = run("fails.mjs", text);
  assert.match(stderr, /^EtcdError: cannot connect to 127\.0\.0\.1:1: /m);
  const longest = Math.max(...stderr.split("\n").map((line) => line.length));
  assert.ok(longest < 500, `a line has ${longest} characters`);
});

test("two copies of the client in one process recognize each other's errors", () => {
  const text = `import { createRequire } from "node:module";
    import { connect, EtcdError } from "quorate";
    const other = createRequire(import.meta.url)("quorate");
    const error = await connect("127.0.0.1:1", { connectTimeoutMs: 100 }).catch((e) => e);
    console.log(EtcdError !== other.EtcdError);
    console.log(error instanceof EtcdError, error instanceof other.EtcdError);
    console.log(other.isEtcdError(error), other.isEtcdError(error, error.code));`;
  const { stdout, stderr } = run("copies.mjs", text);
  assert.equal(stdout, "true\ntrue true\ntrue true\n", stderr);
});

test("the quorate command runs etcd, etcdctl and etcdutl, and creates symlinks for them", () => {
  const quorate = join(modules, "quorate", "bin", "quorate");
  const linkDir = join(project, "names");
  mkdirSync(linkDir);
  execFileSync(quorate, ["link", linkDir]);
  const commands = {
    etcd: ["--version"],
    etcdctl: ["ctl", "version"],
    etcdutl: ["utl", "version"],
  };
  for (const [name, args] of Object.entries(commands)) {
    const output = execFileSync(quorate, args, { encoding: "utf8" });
    assert.match(output, new RegExp(`^${name} version: `, "i"));
    assert.equal(execFileSync(join(linkDir, name), args.slice(-1), { encoding: "utf8" }), output);
  }
});

test("quorate's help names its subcommands, and link can be repeated or fails with a message", () => {
  const quorate = (...args: string[]) =>
    spawnSync(join(modules, "quorate", "bin", "quorate"), args, { cwd: project, encoding: "utf8" });
  for (const args of [["--help"], ["link", "--help"]]) {
    const { status, stdout } = quorate(...args);
    assert.equal(status, 0);
    assert.match(stdout, /quorate ctl .*quorate utl .*quorate link /s);
  }
  for (const name of ["twice", "taken"]) mkdirSync(join(project, name));
  const first = quorate("link", "twice");
  const second = quorate("link", "twice");
  assert.deepEqual([second.status, second.stdout], [0, first.stdout]);
  writeFileSync(join(project, "taken", "etcdutl"), "stock");
  for (const [argument, code, message] of [
    ["taken", 1, /^quorate link: \S+etcdutl exists and is not a link to this .*\n$/],
    ["absent", 1, /^quorate link: \S+absent is not a directory; create it first\n$/],
    ["--force", 2, /^quorate link: expected one directory and no flags\n/],
  ] as const) {
    const { status, stderr } = quorate("link", argument);
    assert.equal(status, code);
    assert.match(stderr, message);
  }
  assert.deepEqual(readdirSync(join(project, "taken")), ["etcdutl"]);
});

test("the commands are self-contained, and a running member survives their removal", async () => {
  // Use a separate directory, because Node searches all parent directories for packages.
  const quorate = mkdtempSync(join(tmpdir(), "quorate-alone-"));
  cpSync(join(project, "package"), quorate, { recursive: true });
  mkdirSync(join(quorate, "node_modules"), { recursive: true });
  symlinkSync(join(repository, "node_modules", "koffi"), join(quorate, "node_modules", "koffi"));
  const [ports, data] = [await freePorts(), join(project, "member")];
  const settings = { name: "m1", "data-dir": data, "log-level": "warn" };
  const urls = {
    client: `http://127.0.0.1:${ports.client}`,
    peer: `http://127.0.0.1:${ports.peer}`,
  };
  const lines = [
    ...Object.entries(settings).map(([name, value]) => `${name}: ${value}`),
    ...Object.entries(urls).map(([kind, url]) => `listen-${kind}-urls: ${url}`),
    `advertise-client-urls: ${urls.client}`,
    `initial-advertise-peer-urls: ${urls.peer}`,
    `initial-cluster: m1=${urls.peer}`,
  ];
  const file = join(project, "member.yaml");
  writeFileSync(file, lines.join("\n"));
  const flags = ["--config-file", file];
  const member = await MemberProcess.start(join(quorate, "bin", "etcd"), data, ports, flags);
  rmSync(quorate, { recursive: true });
  await member.client.auth.userAdd({ name: "ann", password: "secret" });
  const gateway = new WebSocket(`ws://${member.endpoint}/v3/watch`);
  await once(gateway, "open");
  gateway.close();
  await member.stop();
});
