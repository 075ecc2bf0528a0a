// Checks the rules of CONTRIBUTING on the whole tree. `checks.test.ts` tests the checks themselves.

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";
import { FLAGS } from "../../src/daemon/config/flags.ts";
import { FLAG_CASES } from "../compat/flags/table.ts";
import { checkBans, checkLockFile, checkText } from "./bans.ts";
import { checkCycles, checkImports } from "./layers.ts";
import { checkFileNames, checkPage, checkSteps } from "./pages.ts";
import { checkExports, checkGenerated } from "./rooms.ts";
import { checkSizes } from "./sizes.ts";
import {
  findRoot,
  listFiles,
  readSources,
  show,
  sourceFile,
  type Violation,
} from "./source-file.ts";

const root = findRoot();
const sources = readSources(root, ["src", "test", "bench", "tools"]);

function none(violations: readonly Violation[]): void {
  assert.equal(show(violations), "");
}

test("the sources are found", () => {
  assert.ok(sources.length > 20);
  assert.ok(sources.some((file) => file.path === "src/base/assert.ts"));
});

test("files import only from lower layers", () => none(sources.flatMap(checkImports)));

test("there are no import cycles", () => {
  none(checkCycles(sources.filter((file) => file.path.startsWith("src/"))));
});

test("lines are not too long", () => none(sources.flatMap(checkSizes)));

test("generated code is in its own folder", () => none(checkGenerated(sources)));

test("what a file exports is used in another one", () => {
  const scripts = listFiles(root, ".", [".tsx", ".mjs"]).map((path) => {
    return sourceFile(path, readFileSync(join(root, path), "utf8"));
  });
  none(checkExports([...sources, ...scripts]));
});

test("no file uses banned code", () => none(sources.flatMap(checkBans)));

test("file names are words with dashes", () => {
  const odd = sources.filter(
    ({ path }) => !/^(?:[a-z0-9-]+\/)*[a-z0-9-]+(?:\.test)?\.ts$/.test(path),
  );
  none(odd.map(({ path }) => ({ path, line: 1, what: "not kebab-case" })));
});

test("the files and symbols in the documentation exist", () => {
  const everything = listFiles(root, ".", [""]);
  const folders = everything.flatMap((path) =>
    path.split("/").map((_, at, parts) => parts.slice(0, at).join("/")),
  );
  const code = [
    ...sources.map(({ text }) => text),
    ...["package.json", "deploy/alerts.yml"].map((path) => readFileSync(join(root, path), "utf8")),
  ];
  const tree = {
    paths: new Set([...everything, ...folders]),
    words: new Set(code.flatMap((text) => text.match(/\w+/g) ?? [])),
  };
  const pages = everything.filter((path) => path.endsWith(".md") && !path.startsWith("bench/"));
  none(pages.flatMap((path) => checkPage(path, readFileSync(join(root, path), "utf8"), tree)));
});

test("the files in comments exist", () => {
  const paths = listFiles(root, ".", [".ts"]);
  none(sources.flatMap((file) => checkFileNames(file, paths)));
});

test("COMPATIBILITY.md names the flags that etcd does not have", () => {
  const text = readFileSync(join(root, "docs/COMPATIBILITY.md"), "utf8");
  const ofEtcd = new Set(["version", ...FLAG_CASES.map(({ name }) => name)]);
  const ours = FLAGS.map(({ name }) => name).filter((name) => !ofEtcd.has(name));
  const missing = ours.filter((name) => !text.includes(`\`--${name}\``));
  assert.deepEqual(missing, []);
});

test("the functions in the steps of the architecture are in the named files", () => {
  const path = "docs/ARCHITECTURE.md";
  const textOf = (name: string) => sources.find((file) => file.path === `src/${name}`)?.text;
  none(checkSteps(path, readFileSync(join(root, path), "utf8"), textOf));
});

test("no text has leftover notes or local paths", () => {
  const code = [".mjs", ".cjs", ".sh", ".tsx", ".css", ".html", ".proto"];
  const endings = [...code, ".md", ".json", ".yml", ".mod"];
  const paths = listFiles(root, ".", endings).filter((path) => path !== "package-lock.json");
  const texts = paths.map((path) => ({ path, text: readFileSync(join(root, path), "utf8") }));
  none(texts.flatMap(checkText));
});

test("the lock file names no host", () => {
  const path = "package-lock.json";
  none(checkLockFile(path, readFileSync(join(root, path), "utf8")));
});

test("both packages have one version, and the programs print it", () => {
  const { version } = JSON.parse(readFileSync(join(root, "package.json"), "utf8"));
  const client = JSON.parse(readFileSync(join(root, "packages/client/package.json"), "utf8"));
  assert.equal(client.version, version);
  const text = readFileSync(join(root, "src/base/etcd-version.ts"), "utf8");
  assert.match(text, new RegExp(`PRODUCT_VERSION = "${version.replaceAll(".", "\\.")}"`));
});
