import assert from "node:assert/strict";
import { spawnSync } from "node:child_process";
import { readdirSync } from "node:fs";
import { dirname } from "node:path";
import { test } from "node:test";
import { programPath } from "../../support/programs.ts";
import { temporaryDirectory } from "../../support/temporary-directory.ts";

test("etcdctl receives non-UTF-8 arguments unchanged", () => {
  // Node cannot pass such an argument itself.
  const script = `exec "$0" "$(printf 'k\\377')"`;
  const args = ["-c", script, programPath("etcdctl")];
  const { stderr } = spawnSync("sh", args, { encoding: "utf8" });
  assert.match(stderr, /^Error: unknown command "k\\xff" for "etcdctl"/);
});

test("a path that is not UTF-8 is rejected by name, and no other file is created", () => {
  const cwd = temporaryDirectory("latin1");
  const env = { PATH: `${dirname(programPath("etcd"))}:${process.env["PATH"]}` };
  for (const command of [
    "etcd validate --data-dir $dir",
    "ETCD_CONFIG_FILE=$dir/file etcd validate",
    "cd $dir && etcd validate --backup-dir backups",
    "cd $dir && etcd validate --auto-tls",
    "etcdctl export /a/ $dir.jsonl --snapshot file",
    "etcdctl export /a/ --snapshot $dir/file",
    "etcdutl snapshot restore file --data-dir $dir.etcd",
    "cd $dir && etcdutl defrag --data-dir .",
  ]) {
    const script = `dir=$(printf 'caf\\351') && mkdir -p $dir && touch $dir/file && ${command}`;
    const { status, stdout, stderr } = spawnSync("sh", ["-c", script], {
      cwd,
      env,
      encoding: "utf8",
    });
    assert.match(stdout + stderr, /caf.*not valid UTF-8/, command);
    assert.notEqual(status, 0, command);
  }
  assert.deepEqual(readdirSync(cwd, "latin1"), ["caf\xe9"]);
});
