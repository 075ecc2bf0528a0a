import assert from "node:assert/strict";
import { test } from "node:test";
import { selectProgram } from "./select-program.ts";

/** A description, the command line, the file that it resolves to, and what should run. */
const CASES = [
  ["a hard link", "etcdctl get a", "/usr/bin/etcdctl", "etcdctl get a"],
  ["a versioned copy", "./etcdutl-3.7 version", "/opt/etcdutl-3.7", "etcdutl version"],
  ["a renamed server", "/opt/etcdctl/db --name=a", "/opt/etcdctl/db", "etcd --name=a"],
  ["a symlink with a tool's name", "etcdctl get a", "/usr/bin/etcd", "etcdctl get a"],
  ["a symlink with the server's name", "/bin/etcd --name=a", "/bin/etcdctl", "etcd --name=a"],
  ["a symlink with another name", "etcd-cli get a", "/usr/bin/etcdctl", "etcdctl get a"],
  ["a test restore", "/proc/self/exe etcdutl doctor", "/bin/etcd (deleted)", "etcdutl doctor"],
  ["a test restore through a symlink", "/proc/self/exe etcdutl a", "/bin/etcdctl", "etcdutl a"],
  ["a tool as the first argument", "etcd etcdctl get a", "/usr/bin/etcd", "etcdctl get a"],
  ["a tool's own first argument", "etcdctl etcdutl", "/usr/bin/etcdctl", "etcdctl etcdutl"],
] as const;

for (const [description, commandLine, execPath, expected] of CASES) {
  test(`the release executable selects the program for ${description}`, () => {
    const [argv0 = "", ...words] = commandLine.split(" ");
    const { program, args } = selectProgram({ argv0, execPath, args: words });
    assert.equal([program, ...args].join(" "), expected);
  });
}
