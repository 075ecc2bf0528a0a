import assert from "node:assert/strict";
import { spawnSync } from "node:child_process";
import { test } from "node:test";

test("a pipe can be read repeatedly", { skip: process.platform === "win32" }, () => {
  const module = new URL("./read-credentials.js", import.meta.url);
  const script = `import { readCredentials as read } from "${module}";
    console.log(read("/dev/stdin") + "," + read("/dev/stdin"));`;
  const shell = 'printf pem | "$0" --input-type=module -e "$1"';
  const { stdout } = spawnSync("sh", ["-c", shell, process.execPath, script], { encoding: "utf8" });
  assert.equal(stdout, "pem,pem\n");
});
