// Keeps the Bun runtime inside etcdctl and etcdutl from acting on its environment variables.
//
// Some variables make Bun run untrusted code, open a debugger or write files. That turns a sudo
// rule or an inherited shell profile into code execution with the operator's credentials. Bun reads
// them before our code runs and has no build option to ignore them. So we overwrite the first byte
// of each name in the binary with NUL, which no environment variable can contain.

import { spawnSync } from "node:child_process";
import { mkdtempSync, readdirSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";

/**
 * Names and prefixes of names. Review this list when upgrading Bun. BUN_JSC_* cannot be disabled in
 * this way; see SECURITY.md.
 */
const DISABLED_VARIABLES = [
  "BUN_BE_BUN",
  "BUN_BYTECODE_",
  "BUN_CRASH_REPORT_URL",
  "BUN_INSPECT",
  "BUN_OPTIONS",
  "BUN_TRACE",
];

/** Patches the bytes of a Bun executable in place, and returns them. */
export function hardenBun(executable: Buffer): Buffer {
  for (const name of DISABLED_VARIABLES) {
    let at = executable.indexOf(name);
    if (at < 0) throw new Error(`this version of Bun does not contain ${name}`);
    for (; at >= 0; at = executable.indexOf(name, at + 1)) {
      // In Bun's built-in JavaScript, `env.NAME` must remain valid syntax.
      executable[at] = executable[at - 1] === ".".charCodeAt(0) ? "_".charCodeAt(0) : 0;
    }
  }
  return executable;
}

/** Throws if one of the variables still has a visible effect on the compiled etcdctl. */
export function checkEnvironmentIsIgnored(etcdctl: string): void {
  const directory = mkdtempSync(join(tmpdir(), "quorate-release-"));
  try {
    writeFileSync(join(directory, "injected.js"), 'console.log("injected code ran")');
    const run = (env: NodeJS.ProcessEnv): string => {
      const options = { cwd: directory, env, encoding: "utf8", timeout: 10_000 } as const;
      const { status, stdout, stderr } = spawnSync(etcdctl, ["version"], options);
      return JSON.stringify({ status, stdout, stderr, files: readdirSync(directory) });
    };
    const expected = run({});
    for (const env of [
      { BUN_BE_BUN: "1" },
      { BUN_BYTECODE_ORDER_OUT: "order" },
      { BUN_INSPECT: "127.0.0.1:0?wait=1" },
      { BUN_INSPECT_PRELOAD: "./injected.js" },
      { BUN_OPTIONS: "--preload=./injected.js" },
      { NODE_OPTIONS: "--require=./injected.js" },
    ]) {
      const actual = run(env);
      if (actual !== expected)
        throw new Error(`etcdctl is affected by ${Object.keys(env)}: ${actual}`);
    }
  } finally {
    rmSync(directory, { recursive: true });
  }
}
