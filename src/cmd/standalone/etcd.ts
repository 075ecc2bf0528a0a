// The entry of the released server. It is also etcdutl if that is its first word: the trial of a
// backup must not depend on another file.

import { readFileSync } from "node:fs";
import { isatty } from "node:tty";
import { crash, prepareRuntime, setTitle } from "./runtime.ts";

const ETCDUTL = "etcdutl";

async function start(): Promise<void> {
  prepareRuntime();
  // See bin/load.cjs. The thread pool starts with its first task.
  process.env["UV_THREADPOOL_SIZE"] ??= "8";
  const isWord = process.argv[2] === ETCDUTL;
  if (isWord) process.argv.splice(2, 1);
  const words = process.argv.slice(2);
  if (isWord) {
    const { hideSecrets, main } = await import("../etcdutl/main.ts");
    setTitle(ETCDUTL, hideSecrets(words));
    process.on("uncaughtException", crash);
    return main();
  }
  if (isNohup()) process.on("SIGHUP", () => {});
  const { hideSecrets, main } = await import("../etcd/bundle.ts");
  setTitle("etcd", hideSecrets(words));
  return main();
}

/**
 * Reports whether nohup(1) seems to have started this program: from a terminal, with its output
 * elsewhere. Node resets the signal that nohup ignores.
 */
function isNohup(): boolean {
  if (isatty(1) || isatty(2)) return false;
  try {
    // Behind the name in parentheses: state, parent, group, session, terminal.
    const [, , , , terminal] = readFileSync("/proc/self/stat", "latin1").split(") ")[1]!.split(" ");
    return terminal !== "0";
  } catch {
    return false;
  }
}

void start();
