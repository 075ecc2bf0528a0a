import assert from "node:assert/strict";
import { test } from "node:test";
import { selectProgram } from "./select-program.ts";

/** A description, the command, the file that it resolves to, and what should run. */
const CASES = [
  ["a hard link", "etcdctl", "/usr/bin/etcdctl", "etcdctl"],
  ["a versioned copy", "./etcdutl-3.7", "/opt/etcdutl-3.7", "etcdutl"],
  ["a renamed server", "/opt/etcdctl/db", "/opt/etcdctl/db", "etcd"],
  ["a symlink with a tool's name", "etcdctl", "/usr/bin/etcd", "etcdctl"],
  ["a symlink with the server's name", "/bin/etcd", "/bin/etcdctl", "etcd"],
  ["a symlink with another name", "etcd-cli", "/usr/bin/etcdctl", "etcdctl"],
] as const;

for (const [description, argv0, execPath, expected] of CASES) {
  test(`the release executable selects the program for ${description}`, () => {
    assert.equal(selectProgram(argv0, execPath), expected);
  });
}
