import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { test } from "node:test";
import { TYPESCRIPT_ARGS } from "../../tools/paths.ts";

/** Returns what is left of an unreachable buffer when a process exits. */
function lengthAtExit(allocatedBytes: number): string {
  const script = `
    const { preventExitDeadlock } = await import("${new URL("garbage-collector.ts", import.meta.url)}");
    preventExitDeadlock();
    const buffers = new WeakRef([Buffer.alloc(${allocatedBytes})]);
    await new Promise(setImmediate);
    process.on("exit", () => console.log(buffers.deref()?.[0].length));
    process.exit(0);`;
  const args = [...TYPESCRIPT_ARGS, "--input-type=module", "--eval", script];
  return execFileSync(process.execPath, args, { encoding: "utf8" }).trim();
}

// The deadlock itself is a race between threads, so this checks for what rules it out.
test("a process collects its heap before it exits, unless it has hardly allocated anything", () => {
  assert.equal(lengthAtExit(16 << 20), "undefined");
  assert.equal(lengthAtExit(100), "100");
});
