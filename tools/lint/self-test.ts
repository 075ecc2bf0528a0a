// Verifies that each custom lint rule rejects a planted violation and accepts similar valid code. A
// rule whose pattern or glob stops matching would otherwise pass silently.

import assert from "node:assert/strict";
import { spawnSync } from "node:child_process";
import { cpSync, mkdirSync, mkdtempSync, rmSync, symlinkSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { dirname, join } from "node:path";
import { type TestContext, test } from "node:test";
import { ROOT } from "../paths.ts";

/** Creates a temporary project that contains `files`, keyed by path. */
function createProject(t: TestContext, files: Record<string, string>): string {
  const directory = mkdtempSync(join(tmpdir(), "quorate-lint-"));
  t.after(() => rmSync(directory, { recursive: true }));
  for (const [path, text] of Object.entries(files)) {
    mkdirSync(dirname(join(directory, path)), { recursive: true });
    writeFileSync(join(directory, path), text);
  }
  symlinkSync(join(ROOT, "node_modules"), join(directory, "node_modules"));
  return directory;
}

function runJson(cwd: string, command: string, args: string[]) {
  const { stdout, stderr } = spawnSync(join(ROOT, command), args, { cwd, encoding: "utf8" });
  assert.ok(stdout.startsWith("{"), stdout + stderr);
  return JSON.parse(stdout);
}

const SYSTEM_ACCESS = [
  ["Date.now();", "noRestrictedGlobals"],
  ["new Date();", "noRestrictedGlobals"],
  ["performance.now();", "noRestrictedGlobals"],
  ["setTimeout(f, 1);", "noRestrictedGlobals"],
  ["setImmediate(f);", "noRestrictedGlobals"],
  ["queueMicrotask(f);", "noRestrictedGlobals"],
  ["Math.random();", "plugin"],
  ["crypto.randomBytes(8);", "plugin"],
  ['import { randomUUID } from "node:crypto"; randomUUID();', "noRestrictedImports"],
  ['import "node:fs";', "noRestrictedImports"],
  ['import "node:fs/promises";', "noRestrictedImports"],
  ['import "node:child_process";', "noRestrictedImports"],
  ['import("node:tls");', "noRestrictedImports"],
] as const;

const ASYNCHRONOUS = [
  ["export async function f() {}", "plugin"],
  ["f(async () => 1);", "plugin"],
  ["export class A { async f() {} }", "plugin"],
  ["await g();", "plugin"],
  ["Promise.resolve();", "noRestrictedGlobals"],
  ["export const p: Promise<void> = h();", "noRestrictedGlobals"],
] as const;

/** `*` in the path is replaced by a unique name. Without a rule, the code must pass. */
type BiomeCase = readonly [path: string, code: string, rule?: string];

const BIOME_CASES: readonly BiomeCase[] = [
  ...SYSTEM_ACCESS.flatMap(([code, rule]): BiomeCase[] => [
    ["src/api/*.ts", code, rule],
    ["src/additions/*.ts", code, rule],
    ["src/state/*.ts", code, rule],
    ["src/io/*.ts", code],
    ["src/net/*.ts", code],
    ["src/api/*.test.ts", code],
  ]),
  ...ASYNCHRONOUS.flatMap(([code, rule]): BiomeCase[] => [
    ["src/raft/*.ts", code, rule],
    ["src/state/b/*.ts", code, rule],
    ["src/storage/bolt/*.ts", code, rule],
    ["src/storage/wal/*.ts", code],
  ]),
  ["src/api/*.ts", 'clock.setTimeout(f, { Date: "new Date()" }); // Date.now()'],
  ["src/api/*.ts", 'import "net";', "useNodejsImportProtocol"],
  ["src/base/*.ts", "export default 1;", "noDefaultExport"],
  ["src/base/*.ts", 'export * from "./b.ts";', "noBarrelFile"],
  ["src/base/*.ts", 'export { a } from "./b.ts";', "noBarrelFile"],
  ["src/state/*.ts", "new TextDecoder();", "noRestrictedGlobals"],
  ["src/net/*.ts", "new WeakRef(x);", "noRestrictedGlobals"],
  ["src/base/*.ts", "f(a as any);", "noExplicitAny"],
  ["src/base/*camelCase.ts", "f();", "useFilenamingConvention"],
  ["src/net/*.ts", "Math.max(0, ...a);", "plugin"],
  ["src/state/*.ts", "b\n.push(...a.map((x) => f(x)));", "plugin"],
  ["src/base/*.ts", "String.fromCharCode(...a);", "plugin"],
  ["src/base/*.ts", "f(...a); b.push([...a], { ...a }, f(...a));"],
  ["src/base/*.test.ts", "Math.max(0, ...a);"],
  ["test/*.test.ts", 'test.only("a", () => {});', "noFocusedTests"],
  ["test/*.test.ts", 'test.skip("a", () => {});', "noSkippedTests"],
  ["test/*.test.ts", 'test.todo("a");', "plugin"],
  ["test/*.test.ts", 'test("a", { only: true }, () => {});', "plugin"],
  ["test/*.test.ts", 'test("a", { skip: "later" }, () => {});', "plugin"],
  ["test/*.test.ts", 'test("a", { skip }, () => list.skip(3));'],
];

test("Biome rules", (t) => {
  const cases = BIOME_CASES.map(([path, code, rule], index) => {
    return { path: path.replace("*", `case${index}`), code, rule };
  });
  const directory = createProject(t, Object.fromEntries(cases.map((c) => [c.path, c.code])));
  for (const path of ["biome.json", ".gitignore", "tools/lint"]) {
    const filter = (source: string) => !source.endsWith("node_modules");
    cpSync(join(ROOT, path), join(directory, path), { recursive: true, filter });
  }
  const args = ["lint", "--reporter=json", "--max-diagnostics=none", "src", "test"];
  const diagnostics: { category: string; severity: string; location: { path: string } }[] = runJson(
    directory,
    "node_modules/.bin/biome",
    args,
  ).diagnostics;
  const failures = cases.flatMap(({ path, code, rule = "" }) => {
    const found = diagnostics
      .filter(({ severity, location }) => severity === "error" && location.path === path)
      .map(({ category }) => category.split("/").at(-1))
      .join();
    return found === rule ? [] : [`${path}: ${code}: expected [${rule}], got [${found}]`];
  });
  assert.deepEqual(failures, []);
});

/** An import in a file under src/. Without a rule, it must pass. */
const IMPORT_CASES: readonly (readonly [from: string, specifier: string, rule?: string])[] = [
  ["wire/ok.ts", "../base/b.ts"],
  ["raft/ok.test.ts", "../../test/b.ts"],
  ["cli/ok.ts", "yaml"],
  ["base/up.ts", "../cmd/b.ts", "layer-base"],
  ["wire/other.ts", "../other/b.ts", "layer-wire"],
  ["raft/io.ts", "../io/b.ts", "restricted-raft"],
  ["storage/bolt/io.ts", "../../io/b.ts", "restricted-storage/bolt"],
  ["state/io.ts", "../io/b.ts", "restricted-state"],
  ["server/cli.ts", "../cli/b.ts", "restricted-server"],
  ["server/leader/ok.ts", "../snapshots/b.ts"],
  ["server/leader/shared.ts", "../b.ts"],
  ["server/snapshots/up.ts", "../member/b.ts", "order-server/snapshots"],
  ["server/bootstrap/other.ts", "../other/b.ts", "order-server/bootstrap"],
  ["server/down.ts", "./member/b.ts", "order-server"],
  ["server/other/a.ts", "./b.ts", "unlisted-server-folder"],
  ["api/net.ts", "../net/b.ts", "restricted-api"],
  ["additions/ok.ts", "../server/member/b.ts"],
  ["additions/net.ts", "../net/b.ts", "restricted-additions"],
  ["client/up.ts", "../../packages/client/src/index.ts", "layer-client"],
  ["embed/internal.ts", "../../packages/client/src/b.ts", "client-package-internals"],
  ["wire/yaml.ts", "yaml", "package-yaml"],
  ["cmd/package.ts", "fast-check", "unlisted-package"],
  ["wire/test.ts", "../../test/b.ts", "test-code-in-production"],
  ["wire/unit.ts", "./b.test.ts", "test-code-in-production"],
  ["wire/missing.ts", "./gone.ts", "unresolvable"],
];

const CYCLES = {
  "src/cli/a.ts": 'import "./b.ts";',
  "src/cli/b.ts": 'import "./a.ts";',
  // Allowed: a cycle of types within one folder.
  "src/client/a.ts": 'import "./b.ts";',
  "src/client/b.ts": 'import type { A } from "./a.ts";',
  "src/proxy/a.ts": 'import "./x/b.ts";',
  "src/proxy/x/b.ts": 'import type { A } from "../a.ts";',
  "src/api/x/a.ts": 'import "../y/b.ts";',
  "src/api/x/b.ts": "",
  "src/api/y/a.ts": 'import "../x/b.ts";',
  "src/api/y/b.ts": "",
};

test("dependency-cruiser rules", (t) => {
  const files: Record<string, string> = { ...CYCLES, "test/b.ts": "", "src/wire/b.test.ts": "" };
  for (const layer of ["base", "io", "net", "cmd", "other"]) files[`src/${layer}/b.ts`] = "";
  for (const folder of ["server", "server/snapshots", "server/member", "server/other"])
    files[`src/${folder}/b.ts`] = "";
  for (const name of ["index", "b"]) files[`packages/client/src/${name}.ts`] = "";
  for (const [from, specifier] of IMPORT_CASES) files[`src/${from}`] = `import("${specifier}");`;
  files["packages/client/src/deep.ts"] = 'import "../../../src/base/b.ts";';
  // The core may not even import the additions' types.
  files["src/server/member/added.ts"] = 'import type { B } from "../../additions/c/b.ts";';
  files["src/api/added.ts"] = 'import type { B } from "../additions/c/b.ts";';
  files["src/additions/c/b.ts"] = "";
  const config = join(ROOT, "tools/lint/dependency-cruiser.js");
  const args = ["--config", config, "-T", "json", "src", "packages/client/src"];
  const violations: { from: string; rule: { name: string } }[] = runJson(
    createProject(t, files),
    "tools/lint/node_modules/.bin/depcruise",
    args,
  ).summary.violations;
  const expected = [
    ...IMPORT_CASES.flatMap(([from, , rule]) => (rule === undefined ? [] : `src/${from} ${rule}`)),
    "packages/client/src/deep.ts core-internals",
    "src/server/member/added.ts layer-server",
    "src/server/member/added.ts restricted-server",
    "src/api/added.ts layer-api",
    "src/api/added.ts restricted-api",
    "src/cli/a.ts runtime-cycle",
    "src/proxy/a.ts type-cycle",
    "src/api/x folder-cycle",
    "src/api/y folder-cycle",
  ];
  const found = violations.map(({ from, rule }) => `${from} ${rule.name}`);
  assert.deepEqual(found.sort(), expected.sort());
});

test("a task that never runs, a wait in a finally block and a floodable table are rejected", (t) => {
  const lines = [
    "interface Wait { start(): void }",
    "function* step(): Generator<Wait, void, unknown> {}",
    "declare function later(callback: () => void): void;",
    "export function* run(): Generator<Wait, void, unknown> {",
    "  step(); // rejected",
    "  later(() => step()); // rejected",
    "  try {",
    "    yield* step();",
    "  } finally {",
    "    yield* step(); // rejected",
    "  }",
    "}",
    'export const CONSTANT = new Set<string>(["a"]);',
    "export const byId = new Map<bigint, number>(); // rejected",
    "export const inferred: Map<string, number> = new Map(); // rejected",
    "export const unique = (names: string[]) => new Set(names); // rejected",
    "export const byIndex: Map<number, string> = new Map();",
    'export const byKind = new Map<"a" | "b", string>();',
    "export const objects = new Set<Wait>();",
  ];
  const cwd = createProject(t, {
    "tsconfig.json": JSON.stringify({ compilerOptions: { types: [], lib: ["es2023"] } }),
    "src/server/a.ts": lines.join("\n"),
  });
  const script = join(ROOT, "tools/lint/typed.js");
  const { stdout, status } = spawnSync(process.execPath, [script], { cwd, encoding: "utf8" });
  const rejected = lines.flatMap((line, at) => (line.endsWith("rejected") ? [`${at + 1}`] : []));
  assert.deepEqual([stdout.match(/(?<=a\.ts:)\d+/g), status], [rejected, 1]);
});

test("oxlint's type-aware rules", (t) => {
  const lines = [
    "interface Stream { abort(): void }",
    "declare function later(callback: () => void): void;",
    "declare function load(): Promise<void>;",
    'export function run(stream: Stream, kind: "a" | "b"): void {',
    "  later(stream.abort); // rejected",
    "  later(() => stream.abort());",
    "  load(); // rejected",
    "  later(load); // rejected",
    '  switch (kind) { case "a": } // rejected',
    '  switch (kind) { case "a": default: }',
    "}",
  ];
  const cwd = createProject(t, {
    "tsconfig.json": JSON.stringify({ compilerOptions: { types: [], lib: ["es2023"] } }),
    "src/a.ts": lines.join("\n"),
  });
  const PATH = `${join(ROOT, "tools/lint/node_modules/.bin")}:${process.env["PATH"]}`;
  const args = ["--type-aware", "-c", join(ROOT, "tools/lint/oxlint.json"), "-f", "unix", "src"];
  const { stdout, status } = spawnSync("oxlint", args, { cwd, env: { PATH }, encoding: "utf8" });
  const rejected = lines.flatMap((line, at) => (line.endsWith("rejected") ? [`${at + 1}`] : []));
  assert.deepEqual([stdout.match(/(?<=a\.ts:)\d+/g)?.sort(), status], [rejected, 1]);
});
