import assert from "node:assert/strict";
import { spawnSync } from "node:child_process";
import { test } from "node:test";
import { TYPESCRIPT_ARGS } from "../../../tools/paths.ts";

test("a pipe can be read repeatedly", { skip: process.platform === "win32" }, () => {
  const module = new URL("./read-tls-file.ts", import.meta.url);
  const script = `import { readTlsFile as read } from "${module}";
    console.log(read("/dev/stdin") + "," + read("/dev/stdin"));`;
  const node = [process.execPath, ...TYPESCRIPT_ARGS, "--input-type=module", "-e", script];
  const { stdout } = spawnSync("sh", ["-c", 'printf pem | "$@"', "sh", ...node], {
    encoding: "utf8",
  });
  assert.equal(stdout, "pem,pem\n");
});
