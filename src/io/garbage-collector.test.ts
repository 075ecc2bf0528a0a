import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { test } from "node:test";
import { TYPESCRIPT_ARGS } from "../../tools/paths.ts";

test("a process with a large heap collects it before it exits", () => {
  // The deadlock itself is a race between threads, so this checks for what rules it out.
  const script = `
    const { preventExitDeadlock } = await import("${new URL("garbage-collector.ts", import.meta.url)}");
    const buffers = new WeakRef([Buffer.alloc(16 << 20)]);
    await new Promise(setImmediate);
    preventExitDeadlock();
    process.on("exit", () => console.log(buffers.deref()?.length));
    process.exit(0);`;
  const args = [...TYPESCRIPT_ARGS, "--input-type=module", "--eval", script];
  assert.equal(execFileSync(process.execPath, args, { encoding: "utf8" }), "undefined\n");
});
