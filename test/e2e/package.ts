// Installs the packed npm packages in a new project and uses them as a consumer would: from Vitest,
// Jest and node:test, with the oldest and newest supported TypeScript, and on the newest Node.js
// and Deno. Also runs publint and attw. Needs npm and its registry.
//
//   npm run test:e2e -- package

import { spawnSync } from "node:child_process";
import { mkdirSync, mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { PRODUCT_VERSION } from "../../src/base/etcd-version.ts";
import { releaseDirectory } from "../support/programs.ts";

const TOOLS = [
  "vitest@3",
  "vite@7",
  "jest@30",
  "publint@0",
  "@arethetypeswrong/cli@0",
  "oldest@npm:typescript@5.2",
  "before-5.6@npm:typescript@5.5",
  "newest@npm:typescript",
  "@types/node@20",
  "valibot",
];
/** The platform packages that contain the binaries. `node` and `deno` only wrap them. */
const RUNTIMES = {
  node: `node-linux-${process.arch}`,
  deno: denoPackage(),
};

const TESTS = `
const store = useEtcd();
test("a value can be read", async () => {
  await store.put("a", "1");
  if ((await store.get("a")) !== "1") throw new Error("the value is missing");
});
test("each test begins with an empty store", async () => {
  if ((await store.count()) !== 0) throw new Error("the store is not empty");
});
`;

/** For Vitest and Jest, whose `vi` and `jest` have the same methods. */
const MOCK_TESTS = `
timers.useFakeTimers();
test("a member keeps working with fake timers", async () => {
  await store.put("a", "1");
  timers.advanceTimersByTime(3_600_000);
  if ((await store.lock("l", () => store.get("a"))) !== "1") throw new Error("no lock");
});
test("a store method can be mocked", async () => {
  const spy = timers.spyOn(store, "get").mockResolvedValue("replaced");
  if ((await store.get("a")) !== "replaced") throw new Error("it was not replaced");
  spy.mockRestore();
  if ((await store.get("a")) !== undefined) throw new Error("it was not restored");
});
`;

/** Fails to compile if one of the types is `any`, or if a store cannot be faked. */
const TYPES = `
import { connect, json, type Store } from "quorate-client";
import { connect as connectToo } from "quorate";
import { startEtcd } from "quorate/embed";
import { useEtcd } from "quorate/testing";
import * as v from "valibot";
type Known<T> = 0 extends 1 & T ? never : unknown;
const check = <T>(_value: T & Known<T>): void => {};
export async function all(): Promise<void> {
  const etcd = await connect("localhost:2379");
  const same: Store = await connectToo("localhost:2379");
  for await (const change of etcd.watch("a")) check(change);
  for await (const entry of etcd.typed("a", json<number>()).list()) check(entry);
  for await (const leader of etcd.election("a").observe()) check(leader);
  const users = etcd.typed("users/", json(v.object({ since: v.string() })));
  check((await users.update("1", ({ since }) => ({ since }))).since.length);
  const text = v.pipe(v.string(), v.transform((value) => new Date(value)));
  await etcd.typed("dates/", json(text)).put("a", "2026-01-02");
  check((await etcd.typed("dates/", json(text)).get("a"))?.getTime());
  for (const pair of await same.mirror("a")) check(pair);
  check(await etcd.raw.kv.range({ key: new Uint8Array() }));
  check(await startEtcd());
  check(useEtcd());
}
export const fake: Pick<Store, "get"> = { get: async () => "1" };
export const whole = (methods: Pick<Store, keyof Store>): Store => methods;
`;

const PROGRAM = `
import { connect, json } from "quorate-client";
import { startEtcd } from "quorate/embed";
const cluster = await startEtcd({ memory: true });
const etcd = await connect(cluster.endpoints);
const users = etcd.typed("users/", json());
await users.put("1", { logins: 0 });
await users.update("1", ({ logins }) => ({ logins: logins + 1 }));
const value = await etcd.lock("name", () => etcd.get("users/1"));
etcd.close();
await cluster.stop();
if (value !== '{"logins":1}') throw new Error(value);
`;

function denoPackage(): string {
  return process.arch === "arm64" ? "@deno/linux-arm64-glibc" : "@deno/linux-x64-glibc";
}

const project = mkdtempSync(join(tmpdir(), "quorate-package-"));
let failures = 0;

function run(label: string, program: string, ...args: readonly string[]): void {
  const result = spawnSync(program, args, { cwd: project, encoding: "utf8", timeout: 300_000 });
  const passed = result.status === 0;
  if (!passed) failures++;
  console.log(`${passed ? "✔" : "✖"} ${label}`);
  if (!passed) console.log(result.error ?? result.stdout + result.stderr);
}

try {
  const release = releaseDirectory();
  const archives = ["quorate", "quorate-client"].map((name) =>
    join(release, `${name}-${PRODUCT_VERSION}.tgz`),
  );
  writeFileSync(join(project, "package.json"), '{ "type": "module" }');
  for (const name of ["vitest", "jest", "node"]) mkdirSync(join(project, name));
  const imports = 'import { useEtcd } from "quorate/testing";\nimport { test } from';
  const vitest = `${imports} "vitest";\nimport { vi as timers } from "vitest";${TESTS}${MOCK_TESTS}`;
  writeFileSync(join(project, "vitest", "a.test.ts"), vitest);
  writeFileSync(join(project, "node", "a.test.js"), `${imports} "node:test";${TESTS}`);
  const required = 'const { useEtcd } = require("quorate/testing");';
  const jest = `${required}\nconst timers = jest;${TESTS}${MOCK_TESTS}`;
  writeFileSync(join(project, "jest", "a.test.cjs"), jest);
  writeFileSync(join(project, "types.ts"), TYPES);
  writeFileSync(join(project, "program.js"), PROGRAM);
  const packages = [...archives, ...TOOLS, ...Object.values(RUNTIMES)];
  run("npm install", "npm", "install", "--no-audit", "--no-fund", ...packages);
  const tool = (name: string): string => join(project, "node_modules", ".bin", name);
  run("node:test", process.execPath, "--test", "node/a.test.js");
  run("Vitest", tool("vitest"), "run", "vitest");
  run("Jest", tool("jest"), "--rootDir", "jest", "--testMatch", "**/*.test.cjs");
  for (const version of ["oldest", "before-5.6", "newest"]) {
    const compiler = join(project, "node_modules", version, "bin", "tsc");
    const options = ["--strict", "--noEmit", "--target", "es2022", "--module", "nodenext"];
    const library = ["--lib", "es2023,esnext.disposable", "--types", "node"];
    run(`TypeScript, ${version}`, process.execPath, compiler, ...options, ...library, "types.ts");
  }
  run("Node", process.execPath, "program.js");
  run("the newest Node", join(project, "node_modules", RUNTIMES.node, "bin", "node"), "program.js");
  run("Deno", join(project, "node_modules", RUNTIMES.deno, "deno"), "run", "-A", "program.js");
  for (const name of ["quorate", "quorate-client"]) {
    run(`publint ${name}`, tool("publint"), `node_modules/${name}`, "--strict");
  }
  for (const archive of archives) run(`attw ${archive}`, tool("attw"), archive);
} finally {
  rmSync(project, { recursive: true, force: true });
}
process.exit(failures === 0 ? 0 : 1);
