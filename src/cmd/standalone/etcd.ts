// The entry point of the standalone server binary. It acts as etcdutl if its first argument is
// "etcdutl", so that the server can verify a backup by restoring it without needing a second
// binary.

import { readFileSync } from "node:fs";
import { isatty } from "node:tty";
import { crash, prepareRuntime, setTitle } from "./runtime.ts";

const ETCDUTL = "etcdutl";

async function start(): Promise<void> {
  prepareRuntime();
  // Set the size of libuv's thread pool before the first task starts the pool. See bin/load.cjs for
  // the reason for this value.
  process.env["UV_THREADPOOL_SIZE"] ??= "8";
  const isEtcdutl = process.argv[2] === ETCDUTL;
  if (isEtcdutl) process.argv.splice(2, 1);
  const words = process.argv.slice(2);
  if (isEtcdutl) {
    const { redactSecrets, main } = await import("../etcdutl/main.ts");
    setTitle(ETCDUTL, redactSecrets(words));
    process.on("uncaughtException", crash);
    return main();
  }
  if (isNohup()) process.on("SIGHUP", () => {});
  const { redactSecrets, main } = await import("../etcd/bundle.ts");
  setTitle("etcd", redactSecrets(words));
  return main();
}

/**
 * Guesses whether we were started by nohup(1): we have a controlling terminal, but our output is
 * redirected. nohup sets SIGHUP to be ignored, but Node.js resets that, so we ignore it again.
 */
function isNohup(): boolean {
  if (isatty(1) || isatty(2)) return false;
  try {
    // The fields after the command name are state, ppid, pgrp, session and tty_nr. See proc(5).
    const [, , , , terminal] = readFileSync("/proc/self/stat", "latin1").split(") ")[1]!.split(" ");
    return terminal !== "0";
  } catch {
    return false;
  }
}

void start();
