import assert from "node:assert/strict";
import { spawnSync } from "node:child_process";
import { test } from "node:test";
import { listFiles, readTextFile } from "../support/repository.ts";
import { report } from "./references.ts";
import { checkShellBlock } from "./shell-blocks.ts";

test("every block that operators paste stops at its first error", () => {
  const pages = listFiles()
    .filter((path) => /^(?:README|docs\/(?:guides|runbooks)\/.*)\.md$/.test(path))
    .map(readTextFile);
  assert.notEqual(pages.length, 0);
  const problems = pages.flatMap((page) =>
    // A block without a language has commands too, but no test runs them.
    report(page, /```(\w*)\n(.*?)```/gs, ([, language, block]) =>
      language === "sh" || language === "" ? checkShellBlock(block!) : undefined,
    ),
  );
  assert.equal(problems.join("\n"), "");
});

/** Returns what an interactive bash prints for the block, and for a command typed after it. */
function paste(block: string): string {
  // A new session keeps bash from taking over the terminal of the tests.
  const input = `${block}\necho open\n`;
  const options = { input, encoding: "utf8", env: { ...process.env, HISTFILE: "" } } as const;
  return spawnSync("setsid", ["bash", "--norc", "-i"], options).stdout;
}

test("the accepted forms stop an interactive shell's block, and leave the shell open", () => {
  for (const block of [
    "# on n1\nfalse &&\necho moved",
    "false <<END &&\na; b\nEND\necho moved",
    "false && { true || true; } && echo moved",
    "false &&\nif true; then echo moved; fi",
    "(for a in false true; do\n  $a || exit\ndone) &&\necho moved",
    "stop() {\n  false &&\n  echo moved\n} &&\nstop && echo moved",
  ]) {
    assert.equal(checkShellBlock(block), undefined, block);
    assert.equal(paste(block), "open\n", block);
  }
});

test("the rejected forms continue after an error, or close the shell", () => {
  for (const block of [
    "false\necho moved",
    "false; echo moved",
    "false && true\necho moved",
    "false <<END\na &&\nEND\necho moved",
    "false && true || echo moved",
    "(false; true) && echo moved",
    "for a in false true; do $a; done && echo moved",
    "for a in false true; do $a || break; done && echo moved",
    "for a in false true; do $a || exit; done && echo moved",
  ]) {
    assert.notEqual(checkShellBlock(block), undefined, block);
    assert.notEqual(paste(block), "open\n", block);
  }
});

test("commands that only read or define things need no chain", () => {
  const setup = "export A=1\ndata=/var/lib/etcd\nstop() { systemctl stop etcd && ls; }\n";
  assert.equal(checkShellBlock(`${setup}etcdctl status\netcdctl alarm list`), undefined);
  assert.equal(checkShellBlock("etcdutl doctor a\nmv a b"), "no && after: etcdutl doctor a");
  assert.notEqual(checkShellBlock("echo a > b\necho c >> b"), undefined);
});
