import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import {
  chmodSync,
  chownSync,
  mkdirSync,
  readdirSync,
  readFileSync,
  readlinkSync,
  realpathSync,
  renameSync,
  rmSync,
  statSync,
  symlinkSync,
  writeFileSync,
} from "node:fs";
import { dirname, join } from "node:path";
import { type TestContext, test } from "node:test";
import { temporaryDirectory } from "../../test/support/temporary-directory.ts";
import { loadEmbedded } from "./addons.ts";
import { embeddedFile } from "./embedded-files.ts";

test("runtimes without node:sea have no embedded files", (t) => {
  t.mock.method(process, "getBuiltinModule", () => undefined);
  assert.equal(embeddedFile("a"), undefined);
});

/**
 * Installs an addon, lets `tamper` change it, and returns which copy is then loaded. An attacker
 * replaces the installed file just before the dynamic linker opens it.
 */
function loadedCopy(t: TestContext, tamper: (path: string) => void): string {
  const root = temporaryDirectory("addon", t);
  const installed = join(root, "lib/quorate/a.node");
  mkdirSync(dirname(installed), { recursive: true });
  writeFileSync(installed, "genuine", { mode: 0o644 });
  tamper(installed);
  let loaded = "";
  t.mock.method(process, "dlopen", (_: object, path: string) => {
    renameSync(installed, `${installed}.old`);
    writeFileSync(installed, "hostile");
    loaded = `${readFileSync(path)}, ${statSync(path).nlink === 0 ? "temporary" : "installed"}`;
  });
  const { execPath } = process;
  process.execPath = join(root, "bin/etcd");
  try {
    loadEmbedded("a.node", Buffer.from("genuine"));
  } finally {
    process.execPath = execPath;
  }
  return loaded;
}

test("the installed addon cannot be replaced between checking and loading it", (t) => {
  assert.equal(
    loadedCopy(t, () => {}),
    "genuine, installed",
  );
});

const UNTRUSTED: Record<string, (path: string) => void> = {
  "is from another release": (path) => writeFileSync(path, "earlier"),
  "is writable by its group": (path) => chmodSync(path, 0o664),
  "is writable by everyone": (path) => chmodSync(path, 0o646),
  "is a FIFO": (path) => {
    rmSync(path);
    execFileSync("mkfifo", [path]);
  },
  "is a symlink": (path) => {
    renameSync(path, `${path}.target`);
    symlinkSync(`${path}.target`, path);
  },
};
// Only root can give a file away.
if (process.geteuid!() === 0) UNTRUSTED["has another owner"] = (path) => chownSync(path, 4711, 0);

for (const [description, tamper] of Object.entries(UNTRUSTED)) {
  test(`an installed addon that ${description} is not loaded`, (t) => {
    assert.equal(loadedCopy(t, tamper), "genuine, temporary");
  });
}

test("if the other directories are noexec, an addon is loaded from the binary's", (t) => {
  const binDir = realpathSync(temporaryDirectory("bin", t));
  t.mock.method(process, "dlopen", (module: { exports: unknown }, path: string) => {
    if (dirname(readlinkSync(path)) !== binDir) throw new Error("failed to map segment");
    module.exports = readFileSync(path, "utf8");
  });
  const { execPath } = process;
  t.after(() => {
    process.execPath = execPath;
  });
  process.execPath = join(binDir, "etcd");
  assert.equal(loadEmbedded("a.node", Buffer.from("genuine")).exports, "genuine");
  assert.deepEqual(readdirSync(binDir), []);
});
